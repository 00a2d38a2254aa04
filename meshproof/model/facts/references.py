"""Facts about the objects that pods need in order to start, such as Secrets. They hold names, and no content."""

from dataclasses import dataclass
from enum import Enum

from meshproof.model.facts.gap import FactFamily, Gap


class Presence(str, Enum):
    """What a run has learnt about an object that a pod refers to."""

    EXISTS = "exists"
    MISSING = "missing"
    LACKS_KEY = "lacks-key"
    DELETING = "deleting"
    """A finalizer keeps it for now, as it keeps a claim until its pod has gone."""
    UNSEEN = "unseen"
    """The run may not read it, and no kubelet reports it as missing."""


@dataclass(frozen=True)
class Reference:
    """An object, or a key of one, without which a pod cannot start.

    Attributes:
        namespace: "" if the kind has none.
        key: the key of a Secret or ConfigMap; "" if any content will do.
        volume: the volume that refers to it, if one does.
    """

    kind: str
    namespace: str
    name: str
    key: str = ""
    volume: str = ""

    @property
    def resource(self) -> str:
        """The kind's name in API paths and RBAC rules."""
        return self.kind.lower() + ("es" if self.kind.endswith("s") else "s")

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}"


@dataclass(frozen=True)
class WorkloadNeeds:
    """What the next pod of a workload refers to, and whether that exists.

    Attributes:
        kind: that of the workload, or "Pod" for a pod whose template is unknown.
    """

    region: str
    kind: str
    namespace: str
    name: str
    references: tuple[tuple[Reference, Presence], ...] = ()


@dataclass(frozen=True)
class References(FactFamily):
    """The workloads of the database, DNS and the CNI that have a Ready pod. Empty in recordings that predate it."""

    database: tuple[WorkloadNeeds, ...] = ()
    dns: tuple[WorkloadNeeds, ...] = ()
    cni: tuple[WorkloadNeeds, ...] = ()
    gaps: tuple[Gap, ...] = ()
