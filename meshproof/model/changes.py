"""Changes of the clusters during a run, and the observations that were repeated because of them."""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import IntEnum
from typing import Self

from meshproof.model.subjects import Location, Subject, locate
from meshproof.model.verdict import Finding, Verdict, with_findings

RECOVERY_TIME = timedelta(seconds=20)
"""How long sessions, routes and endpoints may still show the effects of a completed change."""

REPORTING_DELAY = timedelta(seconds=2)
"""How long after a change the API may report it."""

RESUME_TIME = timedelta(seconds=2)
"""A Kubernetes watch that resumes within this time was only slow. No API server restarts so fast."""


class Dependency(IntEnum):
    """The group of cluster objects whose changes can affect an observation. Each member includes those before it."""

    NETWORK = 1
    """Nodes, API servers, the pods of the CNI, and the probe pods."""
    DATABASE = 2
    """The pods of the database."""
    SERVICES = 3
    """The pods of cluster DNS and of kube-proxy, and the IPAM blocks."""
    WORKLOADS = 4
    """The pods of declared roles and flows, and the test pods."""


@dataclass(frozen=True)
class ClusterChange:
    """A cluster object that appeared, disappeared or restarted during a run. Times are those of the runner.

    Attributes:
        description: such as "pod kube-system/coredns-1 was deleted".
        end: when the change was completed; otherwise when it counts as stuck, which may be in the future.
        crash_loop: a pod was Ready between two crashes. This does not explain a failed check, but can make the check
            pass when it is repeated.
        node: the node of the object, if it has one.
        node_only: no path between other nodes depends on the object.
        services_only: it is a pod of kube-proxy, on which no packet to a pod's address depends.
        tentative: a lost connection to the API server, which is no change if it is restored within `RESUME_TIME`.
    """

    region: str
    description: str
    dependency: Dependency
    start: datetime
    end: datetime
    completed: bool = True
    crash_loop: bool = False
    node: str = ""
    node_only: bool = False
    tentative: bool = False
    services_only: bool = False

    def is_at(self, location: Location) -> bool:
        """Return whether the changed object may be in a region or on a node of `location`; True if that is empty."""
        places = (*location.places, *location.targets)
        if not places:
            return True
        local_nodes = {place.node for place in places if place.region == self.region}
        if not self.node:
            return bool(local_nodes)
        return self.node in local_nodes or "" in local_nodes

    def is_on_path(self, location: Location) -> bool:
        """Return whether the change may affect traffic on the path in `location`; True if `location` is no path."""
        if not location.has_both_ends:
            return True
        to_pods = all(target.node or target.pod for target in location.targets)
        bypasses_services = to_pods and location.traffic  # a probe of a NodePort names no traffic
        if self.services_only and bypasses_services:
            return False
        affected = self if self.node_only else replace(self, node="")
        return affected.is_at(location)

    def __str__(self) -> str:
        return f"{self.region}: {self.description}"


@dataclass(frozen=True)
class Observation:
    """The period in which the clusters were observed, and the kinds of change that could have affected the result.

    `direct` means that probes go straight to an address, so that a path depends only on its ends. A name, a Service,
    a route or a quorum can involve any region.
    """

    start: datetime
    end: datetime
    dependency: Dependency
    direct: bool = True

    def affected_by(self, changes: Iterable[ClusterChange]) -> list[ClusterChange]:
        """Return the cluster changes whose kind and time allow them to have influenced this observation."""
        related = (change for change in changes if change.dependency <= self.dependency and not change.crash_loop)
        return list(filter(self._overlaps, related))

    def _overlaps(self, change: ClusterChange) -> bool:
        effects_end = change.end + RECOVERY_TIME if change.completed else change.end
        return change.start - REPORTING_DELAY <= self.end and self.start <= effects_end


@dataclass(frozen=True)
class DiscardedResult:
    """A check's result that was discarded because the clusters changed meanwhile. `check` is the pytest node id."""

    check: str
    observed: str
    changes: tuple[str, ...]


@dataclass(frozen=True)
class FinalViolation:
    """A check's violations that no change in the clusters explains, and that stand even if it is repeated."""

    check: str
    verdict: Verdict
    locations: tuple[Location, ...]
    """The locations of the findings, whose subjects are stored as text."""

    @classmethod
    def of(cls, check: str, verdict: Verdict) -> Self:
        """Return the record of a check's verdict, with the locations of its findings stored separately."""
        return cls(check, verdict, tuple(locate(finding.subject) for finding in verdict.findings))

    def located_verdict(self) -> Verdict:
        """Return the verdict with the stored locations attached again to the subjects of its findings."""
        findings = []
        for finding, location in zip(self.verdict.findings, self.locations, strict=True):
            subject = Subject(finding.subject)
            subject.location = location
            findings.append(replace(finding, subject=subject))
        return replace(self.verdict, findings=tuple(findings))


def merge_violations(later: Verdict, earlier: Verdict) -> Verdict:
    """Return the `later` verdict plus the violations of the `earlier` one that it does not repeat.

    Violations are compared by subject and not by location, because a waiver may cover the later subject only.
    """
    known = {(finding.subject, finding.advisory, finding.controls) for finding in later.violations}
    missing = [
        finding for finding in earlier.violations if (finding.subject, finding.advisory, finding.controls) not in known
    ]
    return with_findings(later, (*later.violations, *missing), later.gaps) if missing else later


def recurrence_key(finding: Finding) -> Hashable:
    """Return a key that is equal for recurrences of a violation, even with other figures or probe pod addresses."""
    location = locate(finding.subject)
    names_node = any(place.node for place in (*location.places, *location.targets))
    path = replace(location, traffic=()), frozenset(traffic.port for traffic in location.traffic)
    return path if names_node and location.has_both_ends else finding.subject, finding.advisory, finding.controls
