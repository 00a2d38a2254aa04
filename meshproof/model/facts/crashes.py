"""Facts about containers of the database and of the CNI that have exited abnormally."""

from dataclasses import dataclass
from enum import Enum

from meshproof.model.facts.gap import FactFamily, Gap


class PodPurpose(str, Enum):
    """Whether a pod belongs to the database or to the CNI."""

    DATABASE = "database"
    CNI = "CNI"


@dataclass(frozen=True)
class Crash:
    """An abnormal exit of a container.

    Attributes:
        reason: the kubelet's termination reason, such as "OOMKilled" or "Error".
        finished: the time of the exit (RFC 3339), by the node's clock.
        restarts: the container's restart count.
        during_run: the run had seen the container Ready before.
    """

    container: str
    exit_code: int
    reason: str
    finished: str
    restarts: int
    during_run: bool = False


@dataclass(frozen=True)
class PodCrashes:
    """A pod, with its crashes during the run and in the hour before."""

    region: str
    name: str
    purpose: PodPurpose
    crashes: tuple[Crash, ...] = ()


@dataclass(frozen=True)
class Crashes(FactFamily):
    """The recent container crashes of the database and CNI pods. Empty in recordings that predate these facts."""

    pods: tuple[PodCrashes, ...] = ()
    gaps: tuple[Gap, ...] = ()
