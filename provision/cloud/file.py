"""Generate the file for `underlay.cloud_facts` from the cloud API, or from saved AWS CLI output."""

from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from meshproof.model.facts import CloudNetworks
from meshproof.provision.cloud.aws_facts import parse_networks
from meshproof.provision.cloud.clients import SUPPORTED_CLOUDS, query_cloud
from meshproof.provision.environment.errors import one_of
from meshproof.provision.errors import ProvisionError
from meshproof.provision.json_documents import json_documents
lazy from meshproof.provision.environment.model import Environment


def generate_cloud_file(environment: Environment, saved: Mapping[str, Path]) -> str:
    """Return the cloud facts file as JSON text.

    Args:
        environment: selects the cloud and the regions.
        saved: by region, a file of concatenated `aws ec2 describe-...` output. If empty, the cloud API is queried.

    Raises:
        ProvisionError: the query failed, or a file is unreadable or malformed.
    """
    regions = environment.plan().regions
    if environment.underlay.cloud not in SUPPORTED_CLOUDS:
        raise ProvisionError(
            f"the cloud of {environment.name} cannot be queried",
            expected="underlay.cloud to be aws or azure",
            remedy='write the file by hand; see "Verify the cloud network" in the manual',
        )
    if not saved:
        return _serialize(query_cloud(environment.underlay.cloud, regions))
    if environment.underlay.cloud != "aws":
        raise ProvisionError("saved responses are supported for AWS only", remedy="omit the files to query Azure")
    resources: dict[str, dict[str, list[Any]]] = {}
    for region, path in saved.items():
        if region not in (known := [region.name for region in regions]):
            raise ProvisionError(f"{region} is not a region of {environment.name}", expected=one_of(region, known))
        resources[region] = _read_responses(path)
    return _serialize(parse_networks(regions, resources))


def _serialize(facts: CloudNetworks) -> str:
    return TypeAdapter(CloudNetworks).dump_json(facts, indent=1).decode() + "\n"


def _read_responses(path: Path) -> dict[str, list[Any]]:
    """Merge the lists of all JSON documents in the file, by key."""
    resources: defaultdict[str, list[Any]] = defaultdict(list)
    try:
        for document in json_documents(path.read_text(encoding="utf-8")):
            for name, items in document.items():
                resources[name] += items
    except OSError as error:
        raise ProvisionError(f"cannot be read: {error.strerror}", where=str(path)) from error
    except (ValueError, AttributeError, TypeError) as error:
        raise ProvisionError(
            "is not AWS CLI JSON", where=str(path), observed=str(error), remedy="add --output json to its commands"
        ) from error
    return resources
