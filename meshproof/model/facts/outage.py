"""Facts recorded during an injected outage: timeline, SQL history, network samples and pod states."""

from collections.abc import Iterable
from dataclasses import dataclass, fields
from enum import Enum

from meshproof.model.facts.database import ReplicationCount
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.operation import Operation
from meshproof.model.facts.workloads import DatabasePod
from meshproof.model.fleet import OutageMode
from meshproof.model.subjects import InOutage, RegionRef, Subject


class Milestone(str, Enum):
    """The milestones of an outage, in chronological order."""

    STEADY = "steady"
    """The baseline starts: the database is fully replicated and serves clients."""

    INJECTING = "injecting"
    """Fault injection starts."""

    EFFECTIVE = "effective"
    """The fault has taken effect."""

    HEALING = "healing"
    """Removal of the fault starts."""

    HEALING_REMAINDER = "healing-remainder"
    """One failed region is restored and the others follow. Absent if all are restored at once."""

    HEALED = "healed"
    """The fault is removed."""

    RECOVERED = "recovered"
    """All nodes are live and all data is fully replicated. Absent if recovery timed out."""

    ENDED = "ended"
    """The workload has stopped."""


@dataclass(frozen=True)
class OutageEvent:
    """The time at which a milestone was reached. `at` is in monotonic seconds."""

    milestone: Milestone
    at: float
    detail: str = ""


class HeldState(str, Enum):
    """Whether the data of a connection that is held open was acknowledged since the previous sample."""

    UNOPENED = "unopened"
    FLOWING = "flowing"
    STALLED = "stalled"


@dataclass(frozen=True)
class PathSample:
    """The result of a TCP connect probe from one region to another. `at` is in monotonic seconds.

    Attributes:
        delayed: (from, until) of a period in which the agent was not scheduled, or the sample was in transit to the
            runner. The SQL clients' traffic takes the same path, and so may have been delayed too.
        held: the state of an established connection between the same pods; None in recordings that predate it.
    """

    at: float
    source: str
    target: str
    answered: bool
    delayed: tuple[float, float] | None = None
    held: HeldState | None = None


@dataclass(frozen=True)
class RouteSample:
    """The number of routes (Calico) or tunnel map entries (Cilium) that a region has for a remote region.

    `at` is in monotonic seconds.
    """

    at: float
    region: str
    remote: str
    routes: int


@dataclass(frozen=True)
class DnsSample:
    """The response of cluster DNS in `region` to a query for the database's Service in `remote`.

    `at` is in monotonic seconds.

    Attributes:
        code: the RCODE, such as "NXDOMAIN"; "" without a response.
        addresses: the number of A records.
    """

    at: float
    region: str
    remote: str
    code: str
    addresses: int


@dataclass(frozen=True)
class ReadinessSample:
    """The readiness that a database pod reports on its HTTP port, probed from its own region.

    `at` is in monotonic seconds.

    Attributes:
        ready: None if the pod did not respond.
        role: a `NodeRole` value; "" if not reported.
    """

    at: float
    region: str
    pod: str
    ready: bool | None
    role: str = ""


@dataclass(frozen=True)
class RangeSample:
    """A CockroachDB node's replication metrics, read from `region`, as in `ReplicationCount`. None is unknown.

    `at` is in monotonic seconds.
    """

    at: float
    region: str
    node: str
    unavailable: int | None
    ranges: int | None = None
    leaders: int | None = None
    tripped: int | None = None
    slow_raft: int | None = None
    live_nodes: int | None = None
    quiescent: int | None = None
    replicas: int | None = None
    underreplicated: int | None = None
    broken_links: int | None = None

    @classmethod
    def of(cls, at: float, region: str, count: ReplicationCount) -> RangeSample:
        """Return a node's replication metrics in `count` as a sample, read from `region` at the time `at`."""
        return cls(at, region, **{attribute.name: getattr(count, attribute.name) for attribute in fields(cls)[2:]})


@dataclass(frozen=True)
class PodState:
    """The identity, readiness and restart count of a database pod in one sample during an outage."""

    name: str
    uid: str
    ready: bool
    restarts: int
    terminating: bool = False


@dataclass(frozen=True)
class PodSample:
    """The database pods that a region's API server lists. `at` is in monotonic seconds."""

    at: float
    region: str
    pods: tuple[PodState, ...]

    @classmethod
    def of(cls, at: float, region: str, pods: Iterable[DatabasePod]) -> PodSample:
        """Sample the database pods that are in the region. One that is terminating does not count as Ready."""
        own = (pod for pod in pods if pod.region == region)
        states = (
            PodState(pod.name, pod.uid, pod.ready and not pod.terminating, pod.restarts, pod.terminating) for pod in own
        )
        return cls(at, region, tuple(states))

    @property
    def ready(self) -> int:
        """The number of Ready pods."""
        return sum(pod.ready for pod in self.pods)


@dataclass(frozen=True)
class Impact:
    """The loss of quorum that the replica placement predicts for an outage.

    Attributes:
        lost: (database, its ranges that lose quorum). All system ranges count as the database "system".
        ranges: the number of ranges that lose quorum and keep a replica, including those of dropped tables.
        unknown: why the prediction is incomplete, or "".
        exempt: the databases in `lost` that lose only data in `database.single_region`.
    """

    lost: tuple[tuple[str, tuple[str, ...]], ...] = ()
    ranges: int = 0
    unknown: str = ""
    exempt: tuple[str, ...] = ()

    @property
    def databases(self) -> tuple[str, ...]:
        """The names of the databases that are predicted to lose quorum in some range."""
        return tuple(name for name, _ in self.lost)


@dataclass(frozen=True)
class PodTermination:
    """The termination of a database pod.

    Attributes:
        seconds: the time from the request to the exit; None if not observed.
        exit_code: the exit code of the database container; None if not observed.
        grace: the termination grace period (s).
    """

    region: str
    pod: str
    seconds: float | None
    exit_code: int | None
    grace: float


@dataclass(frozen=True)
class CheckedHistory:
    """The consistency result of an SQL operation history that was checked in parts, being too long to keep.

    Attributes:
        acknowledged: the number of acknowledged writes.
        indeterminate: the number of indeterminate operations.
        anomalies: the value of the `AnomalyKind`, and the explanation.
    """

    acknowledged: int = 0
    indeterminate: int = 0
    anomalies: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True)
class Outage(FactFamily):
    """The record of one outage.

    Timestamps are seconds on the runner's monotonic clock; `wall` is the Unix time at monotonic `origin`.

    Attributes:
        name: the experiment's name, such as "pods-us-east-1".
        regions: the regions that the fault targets.
        primary: the primary region of the user's data, or else of the workload, before the fault; "" if unknown.
        operations: the history of all clients, from the baseline until after recovery.
        finals: the final reads of every key from every region.
        rereads: later reads, from every region, of the rows that clients appended during earlier outages.
        before: the database pods before the fault.
        after: the database pods at the end.
        seconds: the duration of the experiment.
        remarks: notes shown below the timeline.
        edits: the changes that others made to objects during the outage, as found by the rollback.
        impact: the prediction made just before the fault; None in older recordings.
        canaries: the history of the queries in `database.canaries`.
        watched: `meshproof watch` recorded it and injected nothing. Mode and milestones are inferred, and `regions`
            may be empty.
        checked: the consistency result, if the history was checked in parts. `operations` then lack their outputs.
        pods: the database pods throughout; None in older recordings.
        misplaced: the ranges that kept the database from recovering, as they depend on a region and did not before.
    """

    name: str
    engine: str
    version: str
    mode: OutageMode
    regions: tuple[str, ...]
    primary: str
    origin: float
    wall: float
    events: tuple[OutageEvent, ...]
    operations: tuple[Operation, ...]
    finals: tuple[Operation, ...]
    rereads: tuple[Operation, ...] = ()
    paths: tuple[PathSample, ...] = ()
    routes: tuple[RouteSample, ...] = ()
    names: tuple[DnsSample, ...] = ()
    readiness: tuple[ReadinessSample, ...] = ()
    before: tuple[DatabasePod, ...] = ()
    after: tuple[DatabasePod, ...] = ()
    ends: tuple[PodTermination, ...] = ()
    seconds: float = 0.0
    remarks: tuple[str, ...] = ()
    gaps: tuple[Gap, ...] = ()
    impact: Impact | None = None
    ranges: tuple[RangeSample, ...] = ()
    canaries: tuple[Operation, ...] = ()
    edits: tuple[str, ...] = ()
    watched: bool = False
    checked: CheckedHistory | None = None
    pods: tuple[PodSample, ...] | None = None
    misplaced: str = ""

    def about(self, detail: str = "", *, anomaly: str = "") -> Subject:
        """Return the subject "NAME", "NAME: DETAIL" or "NAME: ANOMALY", which refers to the outage and its regions."""
        text = ": ".join(filter(None, (self.name, detail, anomaly)))
        return Subject(text, detail, InOutage(self.name, anomaly), *map(RegionRef, self.regions))

    def at(self, milestone: Milestone) -> float | None:
        """Return the time of a milestone, or None if it was not reached."""
        return next((event.at for event in self.events if event.milestone is milestone), None)

    def times(self, *milestones: Milestone) -> list[float]:
        """Return the time (monotonic seconds) of each milestone. Raises KeyError if one was not reached."""
        reached = {event.milestone: event.at for event in self.events}
        return [reached[milestone] for milestone in milestones]
