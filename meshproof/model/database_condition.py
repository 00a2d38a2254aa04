"""What a run may ask of the database, and the readings that decide it (docs/reference/service.md)."""

from dataclasses import dataclass

from meshproof.model.facts import Database, DatabasePod, Gap
from meshproof.model.unreachable import UnreachableCluster
from meshproof.model.verdict import GapReason

Endpoint = tuple[str, str, int]
"""(the client's region, host, port)."""


@dataclass(frozen=True)
class DatabaseCondition:
    """The state of the database before the run's first write, bulk transfer or port scan.

    Attributes:
        problem: why the database is not known to be healthy, or "".
        degraded: the database is impaired, so the run sends no DDL, writes, full port scan or bulk transfers. A refused
            login or a missing metric is a `problem`, but does not set this flag.
        explained: something is down or unreachable, so no bulk transfer is needed to find the cause of `problem`.
        silent: the endpoints that did not answer, and are not waited for again.
    """

    problem: str = ""
    degraded: bool = False
    explained: bool = False
    silent: frozenset[Endpoint] = frozenset()

    def withheld(self, subject: str, *parts: str) -> Gap:
        """Return a `Gap` that records that `subject` was not measured, in order to spare a degraded database.

        `parts` names the parts of the `FactFamily` that are therefore incomplete; none means all.
        """
        return Gap("", subject, f"withheld to spare the database: {self.problem}", parts, GapReason.WITHHELD)


HEALTHY = DatabaseCondition()


@dataclass(frozen=True)
class PodListing:
    """The database pods that the Kubernetes API lists, and the regions that were listed. Empty by default.

    Attributes:
        regions: the regions whose pods were listed, so that a pod which is not in `pods` does not exist.
        unreachable: the clusters that the run has given up on.
    """

    pods: tuple[DatabasePod, ...] = ()
    regions: tuple[str, ...] = ()
    unreachable: tuple[UnreachableCluster, ...] = ()


@dataclass(frozen=True)
class DatabaseReading:
    """The database and its pods at one time.

    Attributes:
        database: None if it was not queried, or if there is a `failure`.
        failure: why its present state is unknown, as a clause: "it could not be read again: ...".
    """

    database: Database | None = None
    listing: PodListing = PodListing()
    failure: str = ""
