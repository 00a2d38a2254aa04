"""The order in which checks run, so that none delays another. The findings of a requirement keep it."""

from enum import IntEnum, auto

from meshproof.judge.checks import CHURN, OUTAGES, Check
from meshproof.probes.observers.observer import Phase, families, predecessors


class _Stage(IntEnum):
    FIRST_FACTS = auto()
    NEW_PODS = auto()
    OTHER_FACTS = auto()
    DISRUPTION = auto()


def position(check: Check) -> tuple[int, int]:
    """Return the key by which checks are sorted.

    1. Checks that need only the facts that are gathered first, so that a broken mesh is reported at once.
    2. Checks that create pods, which run while the remaining facts are gathered.
    3. The other non-disruptive checks, in the order in which their facts are gathered.
    4. Disruptive checks, with region outages last.
    """
    if check.is_disruptive:
        return _Stage.DISRUPTION, OUTAGES in check.fixtures
    names = {"performance" if name == "database" else name for name in check.awaited_families}  # it ends late
    waits = max((1 + len(predecessors(name)) for name in names - {"reachability"}), default=0)
    if "exclusive" in check.marks:  # not first: it would delay the test pods
        waits += 1
    if CHURN in check.fixtures:
        return _Stage.NEW_PODS, waits
    if not check.needs_live_environment and all(map(_is_gathered_first, names)):
        return _Stage.FIRST_FACTS, waits
    return _Stage.OTHER_FACTS, waits


def _is_gathered_first(name: str) -> bool:
    return name == "reachability" or families()[name].phase is Phase.SNAPSHOT
