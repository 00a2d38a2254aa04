"""Choose the faults of a proof, and those that one narrow run can try together.

Most of a narrow run is the start of its probe pods, so a batch takes little longer than one of its faults.
"""

from collections import deque
from collections.abc import Iterable
from functools import cache

from meshproof.judge.checks import all_checks, checks_of
from meshproof.model.catalogue import load_catalogue
from meshproof.model.fleet import Capability
from tests.trials.faults.generated import PREFIX
from tests.trials.faults.model import Fault, NftFilter
from tests.trials.faults.steps.database import ReconfigureMember, TagStandbys
from tests.trials.faults.steps.objects import EditSecret

_WITHHELD_IF_DEGRADED = ("NET-POL-011", "NET-MTU-003", "NET-POD-013", "NET-POD-019")
_DATABASE_HEALTH = ("DB-FORM-001", "DB-FORM-004", "DB-FORM-010")
_DATABASE_PREREQUISITES = ("NET-POD-002", "NET-DNS-006", "NET-POL-005")

_POD_AREA, _POD_REACHABILITY = "NET-POD", "NET-POD-006"

_NOT_IN_THE_CLUSTERS = frozenset(
    {
        Capability.DISRUPTION,
        Capability.CLOUD_NETWORK,
        Capability.NODE_SHELL,
        Capability.OUTSIDE,
        Capability.EGRESS_TARGET,
        Capability.FLOWS,
    }
)
"""The capabilities that no access tier gives, because the user must provide or declare them."""


def suits_default_tier(fault: Fault) -> bool:
    """Return whether a fault is harmful, and detectable with the unedited environment file from `meshproof init`.

    Detecting it may need a higher tier of access than the default.
    """
    if fault.name.startswith(PREFIX):
        return not fault.database  # only a higher tier sends from the database's pods
    return fault.is_harmful and any(map(_needs_only_clusters, fault.must_violate))


def _needs_only_clusters(requirement: str) -> bool:
    needs = load_catalogue().get(requirement).needs
    return any(_NOT_IN_THE_CLUSTERS.isdisjoint(needs | check.needs) for check in checks_of(requirement))


def one_per_requirement(faults: Iterable[tuple[str, Fault]]) -> list[tuple[str, Fault]]:
    """Return the first (profile, fault) of each requirement, preferring a fault with an expected location (`place`)."""
    chosen: dict[str, tuple[str, Fault]] = {}
    for profile, fault in faults:
        if fault.requirement not in chosen or (fault.place and not chosen[fault.requirement][1].place):
            chosen[fault.requirement] = profile, fault
    return list(chosen.values())


def take_batch(queue: deque[Fault], size: int) -> list[Fault]:
    """Remove and return up to `size` mutually independent faults from the queue, starting with its first."""
    batch = [queue.popleft()]
    for fault in list(queue):
        if len(batch) < size and all(are_independent(fault, other) for other in batch):
            batch.append(fault)
            queue.remove(fault)
    return batch


def are_independent(one: Fault, other: Fault) -> bool:
    """Return whether neither fault is expected to affect the other's requirement, steps or run."""
    return not (
        _needs_own_run(one)
        or _needs_own_run(other)
        or _area(one) == _area(other)  # these often edit the same object
        or _affects(one, other)
        or _affects(other, one)
        or _restarts_with_secret_of(one, other)
        or _restarts_with_secret_of(other, one)
        or _filtered_locations(one) & _filtered_locations(other)
    )


def _area(fault: Fault) -> str:
    return fault.requirement.rpartition("-")[0]


def _affects(fault: Fault, other: Fault) -> bool:
    failing = {fault.requirement, *fault.follows}
    needed = set(other.must_violate)
    if other.database:  # the `follows` of a fault that needs no database leave out the database's requirements
        needed.update(_DATABASE_PREREQUISITES)
    if _area(other) == _POD_AREA:  # these are confirmed and detected by traffic to pods
        needed.add(_POD_REACHABILITY)
    if not needed.isdisjoint(_WITHHELD_IF_DEGRADED):
        needed.update(_DATABASE_HEALTH)
    return not failing.isdisjoint(needed)


def _restarts_with_secret_of(fault: Fault, other: Fault) -> bool:
    """The restarted database member would load the certificates that `other` edits, and keep them."""
    restarts_member = any(isinstance(step, ReconfigureMember | TagStandbys) for step in fault.steps)
    return restarts_member and any(isinstance(step, EditSecret) for step in other.steps)


def _needs_own_run(fault: Fault) -> bool:
    # The guard refuses a disruption after another fault's violation.
    return bool(fault.options or fault.waived or fault.parts) or fault.requirement in _disruptive_requirements()


def _filtered_locations(fault: Fault) -> set[str]:
    """Each location has only one nftables table for faults."""
    return {step.location for step in fault.steps if isinstance(step, NftFilter)}


@cache
def _disruptive_requirements() -> frozenset[str]:
    return frozenset(check.requirement for check in all_checks() if "disruptive" in check.marks)
