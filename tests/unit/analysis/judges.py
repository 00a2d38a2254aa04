"""Map requirement ids to checks, and run them on a set of synthetic facts."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields

from meshproof.model.catalogue import load_catalogue
from meshproof.model.cni import Cni
from meshproof.model.verdict import Outcome, Verdict
from tests.checks import by_requirement, checks_on, with_waivers
from tests.unit.analysis.world import World

Judges = Mapping[str, Callable[[World], Verdict]]


@dataclass(frozen=True)
class FaultCase:
    """A change to healthy facts, with its expected verdicts.

    Attributes:
        violates: exactly the requirements that must be violated.
        messages: substrings expected in the findings of the first of them.
    """

    name: str
    inject: Callable[[World], World]
    violates: tuple[str, ...]
    messages: tuple[str, ...] = ()


_UNSAMPLED = {"NET-POD-017", "NET-POD-018", "NET-POD-019", "NET-POL-014"}
"""These need samples for each node pair, or policies, which a `World` lacks."""


def _judges(cni: Cni, *, without: set[str]) -> Judges:
    """Return the unconditional checks of a CNI above the underlay that need none of the capabilities `without`."""
    selected = []
    for check in checks_on(*(field.name for field in fields(World))):
        entry = load_catalogue().get(check.requirement)
        if ".underlay." in check.name or entry.id in _UNSAMPLED or "tested_if" in check.marks:
            continue
        if entry.cni and not cni.value.startswith(entry.cni):
            continue
        if without.isdisjoint([*check.marks.get("needs", ()), *(capability.value for capability in entry.needs)]):
            selected.append(check)
    return by_requirement(selected, vars)


JUDGES = _judges(Cni.CALICO_BGP, without={"native-routing", "cilium", "federation"})
CILIUM_JUDGES = _judges(Cni.CILIUM_CLUSTERMESH, without={"native-routing", "bgp"})


def ids_with_outcome(outcome: Outcome, results: Mapping[str, Verdict]) -> set[str]:
    """Return the ids of the requirements with this outcome."""
    return {requirement for requirement, verdict in results.items() if verdict.outcome is outcome}


def verdicts(world: World) -> dict[str, Verdict]:
    """Run all judges for the plan's CNI, then apply the plan's waivers."""
    judges = JUDGES if world.plan.cni is Cni.CALICO_BGP else CILIUM_JUDGES
    return {name: with_waivers(name, judge(world), world.plan.waivers) for name, judge in judges.items()}
