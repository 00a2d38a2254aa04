"""Refuse an outage soon after a surviving member has restarted: a rolling restart looks healthy in its pauses."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from math import ceil
from pathlib import Path
from typing import Self

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.survival.availability import HITLESS_MODES
from meshproof.analysis.survival.outages import REGION_LOSS_MODES
from meshproof.model.facts import COCKROACHDB, POSTGRESQL, DatabasePod
from meshproof.model.fleet import Fleet, OutageMode
from meshproof.model.plan import Plan
from meshproof.model.preconditions import Established, PreconditionError, reading
from meshproof.storage.files import write_text
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json, to_json

MIN_UPTIME = {COCKROACHDB: timedelta(minutes=5), POSTGRESQL: timedelta(minutes=1)}
"""Longer than the pause between two pods of a rolling restart or node upgrade. The stand-in restarts in seconds."""


@dataclass(frozen=True)
class _OwnRestarts:
    """The containers, as (pod UID, start time), that ran before the last outage, and the regions that it hit."""

    containers: tuple[tuple[str, str], ...]
    regions: tuple[str, ...]

    def explains(self, pod: DatabasePod) -> bool:
        return pod.region in self.regions or (pod.uid, pod.started) in self.containers


class RestartHistory:
    """Tells the restarts that a run has caused from those of others.

    Args:
        file: shares the history between the processes of a run.
        started_regions: the regions whose pods meshproof may have started before the first outage.
    """

    def __init__(self, file: Path | None = None, started_regions: Sequence[str] = ()) -> None:
        self._file = file
        self._own = _OwnRestarts((), tuple(started_regions))

    @classmethod
    def of(cls, fleet: Fleet, run: Run | None = None) -> Self:
        """Return the history of a run, or of a plan. In a lab or a provisioned environment, all pods may be new."""
        regions = [] if fleet.provider == "attach" else [region.name for region in fleet.plan.regions]
        return cls(run.folder / ".restarts.json" if run else None, regions)

    def require_uptime(
        self, plan: Plan, pods: Sequence[DatabasePod], mode: OutageMode, regions: Sequence[str]
    ) -> Established:
        """Establish that nobody else has lately restarted a pod that must survive. Raises PreconditionError."""
        if mode in HITLESS_MODES:
            return Established("Uptime", "does not matter, because the outage stops no database pod")
        if self._file and self._file.exists():
            self._own = from_json(_OwnRestarts, self._file.read_text(encoding="utf-8"))
        lost = regions if mode in REGION_LOSS_MODES else ()
        minimum = MIN_UPTIME[database_of(plan).engine].total_seconds()
        for pod in sorted(pods, key=lambda pod: str(pod.started), reverse=True):
            if pod.region not in lost and not self._own.explains(pod):
                _require_uptime(pod, minimum)
        return Established("Uptime", f"no surviving pod was restarted in the last {minimum:g} s, unless by meshproof")

    def expect_restarts(self, pods: Sequence[DatabasePod], mode: OutageMode, regions: Sequence[str]) -> None:
        """Record that these pods have passed `require_uptime`, and that the outage follows."""
        if mode in HITLESS_MODES:
            return
        self._own = _OwnRestarts(tuple((pod.uid, pod.started) for pod in pods), tuple(regions))
        if self._file:
            write_text(self._file, to_json(self._own))


def _require_uptime(pod: DatabasePod, minimum: float) -> None:
    with reading(f"the start time of pod {pod.region}/{pod.name}"):
        uptime = time.time() - datetime.fromisoformat(pod.started).timestamp()
    if uptime < minimum:
        raise PreconditionError(
            "no fault was injected: a rolling restart may be in progress",
            observed=f"pod {pod.region}/{pod.name} started {max(0, uptime):.0f} s ago",
            remedy=f"try again in {ceil(minimum - uptime)} s, when it has run for {minimum:g} s",
        )
