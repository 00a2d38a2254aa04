"""Notice that a pod of a surviving region goes away during an outage. One more loss can cost the quorum."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum

from meshproof.model.facts import DatabasePod, PodSample


class SurvivorState(Enum):
    """How a database pod that should survive an outage has failed. The value continues "the pod ..."."""

    DELETED = "was deleted"
    RESTARTED = "has restarted"
    UNREADY = "is not Ready"


@dataclass(frozen=True)
class SurvivorLoss:
    """A database pod that should have survived an outage, but was deleted, restarted or became unready."""

    pod: DatabasePod
    state: SurvivorState

    def __str__(self) -> str:
        """Format as "the surviving pod us-east-2/cockroachdb-1 was deleted"."""
        return f"the surviving pod {self.pod.region}/{self.pod.name} {self.state.value}"


def lost_survivor(
    survivors: Iterable[DatabasePod], samples: Sequence[PodSample], *, must_be_ready: bool
) -> SurvivorLoss | None:
    """Return the first of `survivors` that the latest sample shows as deleted, restarted or unready; else None.

    Args:
        survivors: the pods that the outage leaves, as they were before it.
        samples: the listings of the database's pods since the outage began, in order.
        must_be_ready: count an unready pod as lost, because the outage itself should not fail its readiness probe.
    """
    latest = {sample.region: sample for sample in samples}
    for before in survivors:
        if before.region not in latest:
            continue
        now = next((pod for pod in latest[before.region].pods if pod.uid == before.uid), None)
        if now is None or now.terminating:
            return SurvivorLoss(before, SurvivorState.DELETED)
        if now.restarts > before.restarts:
            return SurvivorLoss(before, SurvivorState.RESTARTED)
        if must_be_ready and not now.ready:
            return SurvivorLoss(before, SurvivorState.UNREADY)
    return None
