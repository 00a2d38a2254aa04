"""Generate the file for `underlay.cloud_facts` from the cloud API, or from saved AWS CLI output."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import TypeAdapter

from analysis.facts import Networks
from provision.cloud.aws_facts import networks_of
from provision.cloud.clients import ANSWERING, ask_cloud
from provision.environment.errors import one_of
from provision.errors import ProvisionError
from provision.json_documents import json_documents

if TYPE_CHECKING:
    from provision.environment.model import Environment


def cloud_file_of(environment: Environment, answers: Mapping[str, Path]) -> str:
    """The text of such a file, from what the environment's cloud answers.

    Args:
        environment: whose cloud it is.
        answers: for each region a file of what `aws ec2 describe-...` has written, one answer after the other; the
            cloud is asked where there are none.

    Raises:
        ProvisionError: the cloud cannot be asked, or a file cannot be read or is not what AWS writes.
    """
    regions = environment.plan().regions
    if environment.cloud not in ANSWERING:
        raise ProvisionError(
            f"the cloud of {environment.name} cannot be asked",
            expected="underlay.cloud to be aws or azure",
            remedy="write the file by hand, as docs/guides/cloud-facts.md explains",
        )
    if not answers:
        return _written(ask_cloud(environment.cloud, regions))
    if environment.cloud != "aws":
        raise ProvisionError("only answers of AWS are read from files", remedy="name none, and az is asked")
    lists: dict[str, dict[str, list[Any]]] = {}
    for region, path in answers.items():
        if region not in (known := [each.name for each in regions]):
            raise ProvisionError(f"{region} is no region of {environment.name}", expected=one_of(region, known))
        lists[region] = _answers(path)
    return _written(networks_of(regions, lists))


def _written(facts: Networks) -> str:
    return TypeAdapter(Networks).dump_json(facts, indent=1).decode() + "\n"


def _answers(path: Path) -> dict[str, list[Any]]:
    """The lists in all documents of the file, by name."""
    lists: defaultdict[str, list[Any]] = defaultdict(list)
    try:
        for document in json_documents(path.read_text(encoding="utf-8")):
            for name, items in document.items():
                lists[name] += items
    except OSError as error:
        raise ProvisionError(f"cannot be read: {error.strerror}", where=str(path)) from error
    except (ValueError, AttributeError, TypeError) as error:
        raise ProvisionError(
            "is not what aws writes", where=str(path), observed=str(error), remedy="add --output json to its commands"
        ) from error
    return lists
