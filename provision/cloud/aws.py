"""Read VPCs, routes, peerings, security groups and instances from AWS. Requires only `ec2:Describe*`."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from provision.cloud.aws_facts import COMMANDS
from provision.errors import ProvisionError
from provision.extras import missing_extra

try:
    import boto3
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError
except ModuleNotFoundError as error:
    raise missing_extra("aws") from error

_CLIENT_CONFIG = Config(connect_timeout=5, read_timeout=20, retries={"mode": "standard", "total_max_attempts": 4})


def query_aws(regions: Sequence[str]) -> dict[str, dict[str, list[Any]]]:
    """Query the regions concurrently with boto3's default credentials; return {region: {key of `COMMANDS`: items}}.

    Raises:
        ProvisionError: the credentials are missing or insufficient, or a region is unreachable.
    """
    session = boto3.session.Session()
    # Clients are thread-safe but sessions are not, so create the clients up front.
    clients = [session.client("ec2", region_name=region, config=_CLIENT_CONFIG) for region in regions]
    with ThreadPoolExecutor(max_workers=len(regions), thread_name_prefix="aws") as pool:
        return dict(zip(regions, pool.map(_query_region, clients), strict=True))


def _query_region(client: Any) -> dict[str, list[Any]]:
    where, resources = client.meta.region_name, {}
    try:
        for kind, command in COMMANDS.items():
            pages = client.get_paginator(command.replace("-", "_")).paginate()
            resources[kind] = [item for page in pages for item in page[kind]]
    except NoCredentialsError:
        raise ProvisionError(
            "no AWS credentials found", where=where, remedy="set AWS_PROFILE, or run `aws configure`"
        ) from None
    except ClientError as error:
        details = error.response["Error"]
        raise ProvisionError(
            f"AWS rejected {error.operation_name}",
            where=where,
            observed=f"{details['Code']}: {details['Message']}",
            remedy="check that the credentials are valid and allow ec2:Describe*",
        ) from None
    except BotoCoreError as error:
        raise ProvisionError(
            "no response from AWS", where=where, observed=str(error), cause="no connectivity, or an unknown region"
        ) from None
    return resources
