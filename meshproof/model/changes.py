"""Changes of the clusters during a run, and the observations that were repeated because of them."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import IntEnum
from typing import Self

from meshproof.model.subjects import Location, Subject, locate
from meshproof.model.verdict import Verdict

RECOVERY_TIME = timedelta(seconds=20)
"""How long sessions, routes and endpoints may still show the effects of a completed change."""

REPORTING_DELAY = timedelta(seconds=2)
"""How long after a change the API may report it."""


class Dependency(IntEnum):
    """The objects on which an observation depends. Each member includes those before it."""

    NETWORK = 1
    """Nodes, API servers, the pods of the CNI and of kube-proxy, and the probe pods."""
    SERVICES = 2
    """The pods of cluster DNS and of the database, and the IPAM blocks."""
    WORKLOADS = 3
    """The pods of declared roles and flows, and the test pods."""


@dataclass(frozen=True)
class ClusterChange:
    """One object that came, went or restarted. Times are those of the runner.

    Attributes:
        description: such as "pod kube-system/coredns-1 was deleted".
        end: when it was completed; otherwise the time from which it counts as stuck, which may be in the future.
        crash_loop: a pod was Ready between two crashes. That explains no failure, but may hide one from a repetition.
    """

    region: str
    description: str
    dependency: Dependency
    start: datetime
    end: datetime
    completed: bool = True
    crash_loop: bool = False

    def __str__(self) -> str:
        return f"{self.region}: {self.description}"


@dataclass(frozen=True)
class Observation:
    """When facts were gathered, and what they depend on."""

    start: datetime
    end: datetime
    dependency: Dependency

    def affected_by(self, changes: Iterable[ClusterChange]) -> list[ClusterChange]:
        """Return the changes that may have influenced the facts."""
        related = (change for change in changes if change.dependency <= self.dependency and not change.crash_loop)
        return list(filter(self._overlaps, related))

    def _overlaps(self, change: ClusterChange) -> bool:
        effects_end = change.end + RECOVERY_TIME if change.completed else change.end
        return change.start - REPORTING_DELAY <= self.end and self.start <= effects_end


@dataclass(frozen=True)
class DiscardedResult:
    """What a check (by its pytest node id) observed while these changes took place."""

    check: str
    observed: str
    changes: tuple[str, ...]


@dataclass(frozen=True)
class FinalViolation:
    """A violation that no change explains. It stands even if its facts are gathered again for another check."""

    check: str
    verdict: Verdict
    locations: tuple[Location, ...]
    """Those of the findings, whose subjects are stored as text."""

    @classmethod
    def of(cls, check: str, verdict: Verdict) -> Self:
        """Prepare a verdict for storage."""
        return cls(check, verdict, tuple(locate(finding.subject) for finding in verdict.findings))

    def located_verdict(self) -> Verdict:
        """Return the verdict with the places of its findings."""
        findings = []
        for finding, location in zip(self.verdict.findings, self.locations, strict=True):
            subject = Subject(finding.subject)
            subject.location = location
            findings.append(replace(finding, subject=subject))
        return replace(self.verdict, findings=tuple(findings))
