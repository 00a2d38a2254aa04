"""Load and validate an environment file, and the file that its `underlay.cloud_facts` names."""

from collections.abc import Collection, Iterable
from dataclasses import replace
from pathlib import Path

from pydantic import ValidationError

from meshproof.model.facts import CloudNetworks
from meshproof.model.section import Section, keys
from meshproof.provision.environment.checks import check_key_files, check_kubeconfigs, check_plan
from meshproof.provision.environment.errors import GUIDE, EnvironmentFileError, Problem, one_of, problem_from_pydantic
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.yaml_document import YamlDocument, read_yaml

CLOUD_GUIDE = '"Verify the cloud network" in the manual'


def load_environment(path: Path, *, kubeconfigs: bool = True) -> Environment:
    """Parse and validate an environment file. Contacts no cluster.

    Args:
        path: the YAML file. Relative paths in it are resolved against its directory.
        kubeconfigs: also check the kubeconfigs, key files and cloud facts that it references.

    Raises:
        EnvironmentFileError: a file is unreadable or invalid.
    """
    document = read_yaml(path)
    environment = _parse(Environment, document)
    _refuse(document, check_plan(environment))
    if kubeconfigs:
        _refuse(document, [*check_kubeconfigs(environment), *check_key_files(environment)])
        if isinstance(facts := environment.underlay.cloud_facts, Path):
            read_cloud_file(facts, [region.name for region in environment.regions])
    return environment


def read_cloud_file(path: Path, regions: Collection[str]) -> CloudNetworks:
    """Parse a YAML or JSON file of cloud facts that refers only to `regions`.

    Raises:
        EnvironmentFileError: the file is unreadable or invalid.
    """
    document = read_yaml(path, sample=f"networks: with the VPCs of all regions; see {CLOUD_GUIDE}")
    facts = _parse(CloudNetworks, document, CLOUD_GUIDE)
    # A misspelt region would look like a region without facts.
    problems = (
        Problem((kind, index, key), "is not in the environment file", one_of(name, regions), name)
        for kind in keys(CloudNetworks)
        for index, item in enumerate(getattr(facts, kind))
        for key in ("region", "peer_region")
        if (name := getattr(item, key, "")) and name not in regions
    )
    _refuse(document, problems, CLOUD_GUIDE)
    return facts


def _parse[S: Section](kind: type[S], document: YamlDocument, guide: str = GUIDE) -> S:
    try:
        return kind.parse(document.data, document.path.absolute().parent)
    except ValidationError as error:
        problems = [_locate(document, problem_from_pydantic(details, kind)) for details in error.errors()]
    raise EnvironmentFileError(document.path, problems, guide=guide)


def _refuse(document: YamlDocument, problems: Iterable[Problem], guide: str = GUIDE) -> None:
    if located := [_locate(document, problem) for problem in problems]:
        raise EnvironmentFileError(document.path, located, guide=guide)


def _locate(document: YamlDocument, problem: Problem) -> Problem:
    """Return a validation error with its line number in the YAML file and the name of its region added."""
    name = None
    match problem.location:
        case ("regions", int(index), _, *_) if isinstance(region := document.data["regions"][index], dict):
            name = region.get("name")
    return replace(problem, line=document.line(problem.location), region=name if isinstance(name, str) else None)
