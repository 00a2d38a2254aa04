"""Validate `scope` and `waivers` against the requirement catalogue."""

from collections.abc import Iterator

from meshproof.model.catalogue import ALL, EXPECTED_KEYS, load_catalogue
from meshproof.model.suggestions import did_you_mean
from meshproof.provision.environment.errors import Problem
from meshproof.provision.environment.model import Environment


def check_gate(environment: Environment) -> Iterator[Problem]:
    """Report unknown and contradictory entries: a misspelt one would silently change what the gate requires."""
    scope = environment.scope
    if not (scope.include or scope.exclude or environment.waivers):
        return
    catalogue = load_catalogue()
    requirements = catalogue.requirements
    ids = {requirement.id for requirement in requirements}
    known = {ALL, *ids, *(requirement.area for requirement in requirements)}
    for key, names in (("include", scope.include), ("exclude", scope.exclude)):
        for index, name in enumerate(names):
            if former := catalogue.describe_former(name):
                yield Problem(("scope", key, index), former, catalogue.merged.get(name, "no entry for it"), name)
            elif name not in (known | EXPECTED_KEYS if key == "exclude" else known):
                advice = f"a requirement id, an area or {ALL}{did_you_mean(name, known)}"
                yield Problem(("scope", key, index), "is not in the requirement catalogue", advice, name)
            elif key == "exclude" and name in scope.include:
                yield Problem(("scope", key, index), "is also in scope.include", "each entry in one list only", name)
    for index, waiver in enumerate(environment.waivers):
        location, name = ("waivers", index, "requirement"), waiver.requirement
        if former := catalogue.describe_former(name):
            yield Problem(location, former, catalogue.merged.get(name, "no waiver for it"), name)
        elif name not in ids:
            yield Problem(location, "is not a requirement", f"the id of one requirement{did_you_mean(name, ids)}", name)
