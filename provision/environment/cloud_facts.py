"""Read and validate the file that `underlay.cloud_facts` names."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import asdict, replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from meshproof.model.facts import CloudNetworks
from meshproof.provision.environment.errors import EnvironmentFileError, Problem, one_of, problem_from_pydantic
from meshproof.provision.environment.sections.cloud import CloudFactsFile
from meshproof.provision.environment.yaml_document import read_yaml

SAMPLE = 'networks: with the VPCs of all regions; "Verify the cloud network" in the manual has an example'


def read_cloud_file(path: Path, regions: Collection[str]) -> CloudNetworks:
    """Parse a YAML or JSON file of cloud facts that refers only to `regions`.

    Raises:
        EnvironmentFileError: the file is unreadable or invalid.
    """
    document = read_yaml(path, sample=SAMPLE)
    try:
        facts = CloudFactsFile.parse(document.data)
    except ValidationError as error:
        problems = [problem_from_pydantic(details, CloudFactsFile) for details in error.errors()]
    else:
        problems = list(_check_region_names(facts, regions))
    if problems:
        raise EnvironmentFileError(
            path,
            [replace(problem, line=document.line(problem.location)) for problem in problems],
            guide='"Verify the cloud network" in the manual',
        )
    return TypeAdapter(CloudNetworks).validate_python(asdict(facts))


def _check_region_names(facts: CloudFactsFile, regions: Collection[str]) -> Iterator[Problem]:
    """Report misspelt regions, which would otherwise look like regions without facts."""
    for kind, items in vars(facts).items():
        for index, item in enumerate(items):
            for key in ("region", "peer_region"):
                name = getattr(item, key, "")
                if name and name not in regions:
                    yield Problem((kind, index, key), "is not in the environment file", one_of(name, regions), name)
