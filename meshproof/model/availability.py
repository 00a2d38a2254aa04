"""What is not running, with the reasons that Kubernetes gives."""

import re
from dataclasses import dataclass
from enum import Enum

MISSING_SECRET = re.compile(r'volume "(?P<volume>[^"]+)"\s*: secrets? "(?P<secret>[^"]+)" not found')
"""Matches a missing Secret in the message of the kubelet's event FailedMount."""

_QUOTES = str.maketrans('`"', "''")
"""Replaces backticks, which mark a command in the reports, and quotation marks, which would end a quotation."""


def quoted(text: str) -> str:
    """Put untrusted text from a cluster in quotation marks, and replace the quotation marks within it."""
    return f'"{text.translate(_QUOTES)}"'


def without_markup(text: str) -> str:
    """Return text from a cluster with its backticks replaced, so that no report shows a part of it as a command."""
    return text.replace("`", "'")


class State(str, Enum):
    """Why a node, a pod or a workload is not working. Each value can follow the object's name: "has no pods"."""

    NODE_NOT_READY = "is not Ready"
    NODE_DOWN = "is on a node that is not Ready"
    MISSING = "does not exist"
    ZERO_REPLICAS = "has 0 replicas"
    NO_NODES = "selects no node"
    NO_PODS = "has no pods"
    UNSCHEDULABLE = "cannot be scheduled"
    REJECTED = "was rejected or evicted by its node"
    IMAGE_NOT_PULLED = "cannot pull its image"
    VOLUME_MISSING = "lacks a volume, Secret or ConfigMap"
    NO_SANDBOX = "has no pod sandbox"
    OUT_OF_MEMORY = "runs out of memory"
    CANNOT_START = "cannot start a container"
    CRASHING = "crashes"
    INITIALIZING = "waits for an init container"
    NOT_READY = "is running, but not Ready"
    UNINITIALIZED = "waits for the initialization of the database"
    NO_ROUTING_DAEMON = "gets no answer from its BIRD"
    STARTING = "has not started"
    KUBELET_SILENT = "gets no status from the kubelet"
    TERMINATING = "is terminating"

    @property
    def may_follow_from_network(self) -> bool:
        """Whether a fault of the network between the pods can put a pod in this state."""
        return self in (State.CRASHING, State.INITIALIZING, State.NOT_READY, State.UNINITIALIZED)

    @property
    def may_follow_from_node(self) -> bool:
        """Whether a node that is down can put a pod in this state, other than through the network."""
        waits_for_kubelet = self in (State.NODE_DOWN, State.NO_SANDBOX, State.STARTING, State.TERMINATING)
        return waits_for_kubelet or self in (State.UNSCHEDULABLE, State.REJECTED)

    @property
    def is_stuck(self) -> bool:
        """Whether a pod in this state keeps failing to run its containers."""
        cannot_start = self in (State.IMAGE_NOT_PULLED, State.VOLUME_MISSING, State.CANNOT_START)
        return cannot_start or self in (State.CRASHING, State.OUT_OF_MEMORY)

    @property
    def is_transitional(self) -> bool:
        """Whether a pod passes through this state in a normal restart."""
        return self in (State.STARTING, State.INITIALIZING, State.NOT_READY, State.TERMINATING)


@dataclass(frozen=True)
class Problem:
    """A state, with the `reason` and `message` of the condition, container state or event that shows it.

    `since` is a time in RFC 3339, or "" if Kubernetes records none. `container` is the one that has exited, if any,
    with `exit_code`. `str()` of a problem completes a sentence about the object.
    """

    state: State
    reason: str = ""
    message: str = ""
    since: str = ""
    container: str = ""
    exit_code: int | None = None

    @property
    def quotation(self) -> str:
        """The message, in quotation marks unless it is about an exited container; "" if there is none.

        It is untrusted text: whoever can create an Event chooses the words.
        """
        return quoted(self.message) if self.message and not self.container else self.message

    def __str__(self) -> str:
        since = f" since {self.since}" if self.since else ""
        details = ": ".join(filter(None, (self.reason.translate(_QUOTES), self.quotation)))
        return f"{self.state.value}{since}" + (f" ({details})" if details else "")


@dataclass(frozen=True)
class Down:
    """A pod that is not Ready, or a workload without pods.

    Attributes:
        kind: "pod", "Deployment", "DaemonSet" or "StatefulSet".
        workload: the name of the pod's workload, or its own.
        node: the name of the pod's node, if it has one.
        during_run: it went down during the run, or so shortly before that its Services may still have used it.
    """

    region: str
    kind: str
    namespace: str
    name: str
    problem: Problem
    workload: str = ""
    node: str = ""
    during_run: bool = False

    def __str__(self) -> str:
        on_node = f" on {self.node}" if self.node else ""
        return f"{self.kind} {self.namespace}/{self.name}{on_node} {self.problem}"
