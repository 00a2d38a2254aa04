"""The file of what a cloud says of its networks: read as the facts that judges know, and written from its answers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import TypeAdapter, ValidationError

from analysis.facts import Networks
from provision.cloud.aws_facts import networks_of
from provision.cloud.clients import ANSWERING, ask_cloud
from provision.environment.errors import EnvironmentFileError, Problem, one_of, translate
from provision.environment.sections.cloud import CloudFacts
from provision.environment.yaml_document import read_yaml
from provision.errors import ProvisionError
from provision.json_documents import json_documents

if TYPE_CHECKING:
    from provision.environment.model import Environment

SAMPLE = "networks: with the networks of all regions; docs/guides/cloud-facts.md has an example"


def read_cloud_file(path: Path, regions: Collection[str]) -> Networks:
    """Read and check the file.

    Args:
        path: the file, YAML or JSON.
        regions: names of the environment's regions; the file speaks of no others.

    Raises:
        EnvironmentFileError: anything is wrong with it.
    """
    document = read_yaml(path, sample=SAMPLE)
    try:
        facts = CloudFacts.model_validate(document.data)
    except ValidationError as error:
        problems = [translate(details, CloudFacts) for details in error.errors()]
    else:
        problems = list(_strange_regions(facts, regions))
    if problems:
        raise EnvironmentFileError(
            path,
            [replace(problem, line=document.line(problem.location)) for problem in problems],
            guide="docs/guides/cloud-facts.md",
        )
    return TypeAdapter(Networks).validate_python(facts.model_dump())


def _strange_regions(facts: CloudFacts, regions: Collection[str]) -> Iterator[Problem]:
    """A region that is misspelt would count as one of which nothing is known."""
    for kind in CloudFacts.model_fields:
        for index, item in enumerate(getattr(facts, kind)):
            for key in ("region", "peer_region"):
                name = getattr(item, key, "")
                if name and name not in regions:
                    yield Problem((kind, index, key), "is no region of the environment", one_of(name, regions), name)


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
