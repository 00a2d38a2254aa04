"""Load an environment file and run all validation on it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from pydantic import ValidationError

from meshproof.provision.environment.checks import check_key_files, check_kubeconfigs, check_plan
from meshproof.provision.environment.cloud_facts import read_cloud_file
from meshproof.provision.environment.errors import EnvironmentFileError, Problem, problem_from_pydantic
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.yaml_document import YamlDocument, read_yaml


def load_environment(path: Path, *, kubeconfigs: bool = True) -> Environment:
    """Parse and validate an environment file. Contacts no cluster.

    Args:
        path: the YAML file. Relative paths in it are resolved against its directory.
        kubeconfigs: also check the kubeconfigs, key files and cloud facts that it references.

    Raises:
        EnvironmentFileError: a file is unreadable or invalid.
    """
    document = read_yaml(path)
    try:
        environment = Environment.parse(document.data, path.absolute().parent)
    except ValidationError as error:
        raise _error(document, [problem_from_pydantic(details, Environment) for details in error.errors()]) from None
    if problems := list(check_plan(environment)):
        raise _error(document, problems)
    if kubeconfigs and (problems := [*check_kubeconfigs(environment), *check_key_files(environment)]):
        raise _error(document, problems)
    if kubeconfigs and isinstance(facts := environment.underlay.cloud_facts, Path):
        read_cloud_file(facts, [region.name for region in environment.regions])
    return environment


def _error(document: YamlDocument, problems: Iterable[Problem]) -> EnvironmentFileError:
    return EnvironmentFileError(
        document.path,
        [
            replace(problem, line=document.line(problem.location), region=_region_name(document, problem))
            for problem in problems
        ],
    )


def _region_name(document: YamlDocument, problem: Problem) -> str | None:
    match problem.location:
        case ("regions", int(index), _, *_):
            region = document.data["regions"][index]
            name = region.get("name") if isinstance(region, dict) else None
            return name if isinstance(name, str) else None
        case _:
            return None
