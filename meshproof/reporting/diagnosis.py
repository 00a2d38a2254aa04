"""Load a run's facts and build the root cause and contradiction sections of its reports."""

from contextlib import suppress
from typing import Any, TypeVar

from meshproof.analysis.diagnosis.contradictions import Contradiction, MeshFacts, find_contradictions
from meshproof.analysis.diagnosis.policy_disagreements import find_disagreements
from meshproof.analysis.routing.expected import is_reflector, planned_nodes
from meshproof.model.facts import (
    Addressing,
    Enforcement,
    Federation,
    Forwarding,
    Inventory,
    Policies,
    ReachabilityMatrix,
    Routing,
)
from meshproof.model.fleet import Fleet
from meshproof.model.subjects import Place
from meshproof.reporting.aggregation import RunResults
from meshproof.reporting.loader import read_optional
from meshproof.storage.facts import facts_file
from meshproof.storage.run_folder import Run

F = TypeVar("F")


def contradictions_of(run: Run, fleet: Fleet) -> tuple[Contradiction, ...]:
    """Return control plane and policy state that contradicts the probes. Missing or unreadable facts are ignored."""
    found: list[Contradiction] = []
    if _gathered(run, "inventory", "addressing", "reachability"):
        observed = MeshFacts(
            read_family(run, "inventory", Inventory((), (), ())),
            read_family(run, "addressing", Addressing((), ())),
            read_family(run, "reachability", ReachabilityMatrix((), (), ())),
            read_family(run, "routing", Routing((), ())),
            read_family(run, "forwarding", Forwarding((), ())),
            read_family(run, "federation", Federation()),
        )
        found += find_contradictions(fleet.plan, observed)
    if _gathered(run, "policies", "enforcement"):
        policies = read_family(run, "policies", Policies((), ()))
        with suppress(ValueError, TypeError, LookupError):  # NET-POL-022 reports invalid policy objects
            found += find_disagreements(fleet.plan, policies, read_family(run, "enforcement", Enforcement((), ())))
    return tuple(found)


def leaf_nodes(run: Run, fleet: Fleet | None) -> frozenset[Place]:
    """Return the nodes that are not route reflectors; empty if the run has no inventory."""
    if fleet is None:
        return frozenset()
    nodes = planned_nodes(fleet.plan, read_family(run, "inventory", Inventory((), (), ())))
    leaves = (node for node in nodes if not is_reflector(fleet.plan.region(node.region), node))
    return frozenset(Place(node.region, node.name) for node in leaves)


def _gathered(run: Run, *families: str) -> bool:
    return all(facts_file(run.facts, family).exists() for family in families)


def read_family(run: Run, family: str, default: F) -> F:
    """Return a family of facts, or the default if it is missing or unreadable."""
    return read_optional(facts_file(run.facts, family), type(default)) or default


def root_cause_data(results: RunResults) -> dict[str, Any] | None:
    """Return the `root_cause` object of compliance.json."""
    cause = results.root_cause
    if cause is None:
        return None
    row = results.row(cause.requirement)
    check = row.deciding_check
    return {
        "layer": cause.layer.value,
        "requirement": cause.requirement,
        "text": (check.cause if check else "") or row.reason,
        "title": row.requirement.title,
        "observed": row.reason,
        "where": list(check.subjects) if check else [],
        "remedy": check.remedy if check else "",
        "explains": list(cause.explains),
    }
