"""AWS itself, asked what it says of its networks. Nothing is changed there: `ec2:Describe*` is all that it takes."""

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

_PATIENT = Config(connect_timeout=5, read_timeout=20, retries={"mode": "standard", "total_max_attempts": 4})


def ask_aws(regions: Sequence[str]) -> dict[str, dict[str, list[Any]]]:
    """The lists of `COMMANDS` for each region, by its name, all regions at once.

    Credentials come from where boto3 looks for them: AWS_PROFILE, ~/.aws, the machine's role.

    Args:
        regions: by their names in AWS ("us-east-1").

    Raises:
        ProvisionError: there are no credentials, they do not suffice, or a region does not answer.
    """
    session = boto3.session.Session()
    # Made one after the other: a session is not for several threads, its clients are.
    clients = [session.client("ec2", region_name=region, config=_PATIENT) for region in regions]
    with ThreadPoolExecutor(max_workers=len(regions), thread_name_prefix="aws") as pool:
        return dict(zip(regions, pool.map(_ask_region, clients), strict=True))


def _ask_region(client: Any) -> dict[str, list[Any]]:
    where, lists = client.meta.region_name, {}
    try:
        for kind, command in COMMANDS.items():
            pages = client.get_paginator(command.replace("-", "_")).paginate()
            lists[kind] = [item for page in pages for item in page[kind]]
    except NoCredentialsError:
        raise ProvisionError(
            "there are no credentials for AWS", where=where, remedy="set AWS_PROFILE, or run `aws configure`"
        ) from None
    except ClientError as error:
        told = error.response["Error"]
        raise ProvisionError(
            f"AWS refuses {error.operation_name}",
            where=where,
            observed=f"{told['Code']}: {told['Message']}",
            remedy="give these credentials the right to ec2:Describe*, and see that they are still good",
        ) from None
    except BotoCoreError as error:
        raise ProvisionError(
            "AWS does not answer", where=where, observed=str(error), cause="no way there, or AWS has no such region"
        ) from None
    return lists
