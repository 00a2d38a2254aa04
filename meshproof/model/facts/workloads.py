"""Facts about the database's Kubernetes objects: StatefulSets, pods, Services and disruption budgets."""

from dataclasses import dataclass, replace
from typing import Self

from meshproof.model.availability import Down, State
from meshproof.model.facts.gap import FactFamily, Gap


@dataclass(frozen=True)
class StatefulSet:
    """The database's StatefulSet in one region.

    Attributes:
        replicas: `spec.replicas`.
        ready: `status.readyReplicas`.
        image: the database container's image.
        command: that container's `command` and `args`; a shell script is one element.
        service: the headless Service.
        grace: `terminationGracePeriodSeconds`.
        variables: the environment variables in the join list and cluster name, if literal or from a ConfigMap. Others
            may be secret.
        liveness_timeout: `timeoutSeconds` of the database container's liveness probe; None without one.
        liveness_path: the URL path of that probe; "" unless it is an HTTP probe. `readiness_path` is alike.
        pod_management: `podManagementPolicy`; "" if it was not recorded.
        deletes_claims: its retention policy deletes the volume claims when it is scaled down or deleted.
        spreads_pods: the template has pod anti-affinity or a topology spread constraint; None if not recorded.
    """

    region: str
    namespace: str
    name: str
    replicas: int
    ready: int
    image: str
    command: tuple[str, ...]
    service: str
    grace: float
    variables: tuple[tuple[str, str], ...] = ()
    liveness_timeout: float | None = None
    liveness_path: str = ""
    readiness_path: str = ""
    pod_management: str = ""
    deletes_claims: bool = False
    spreads_pods: bool | None = None


@dataclass(frozen=True)
class DatabasePod:
    """A database pod.

    Attributes:
        uid: changes when the pod is recreated.
        ready: its Ready condition, unless it has a `node_state`: a pod on a node that is down can keep that for good.
        restarts: the database container's restart count.
        started: that container's start time (RFC 3339); "" if it is not running.
        cpu: the pod's request in millicores, if any.
        memory: the pod's request in bytes, if any.
        command: the database container's `command` and `args`; a shell script is one element.
        variables: the environment variables in the join list and cluster name, if literal or from a ConfigMap.
        terminating: it has been deleted. It may still be Ready.
        ephemeral_store: a store of `cockroach start` is known to be lost when the pod is deleted.
        node_state: `State.NODE_NOT_READY` or `State.KUBELET_SILENT` if its node is down.
        proxy: the proxy of a service mesh through which its traffic passes, if any.
    """

    region: str
    namespace: str
    name: str
    uid: str
    node: str
    phase: str
    ready: bool
    restarts: int
    image: str
    started: str = ""
    cpu: int | None = None
    memory: int | None = None
    command: tuple[str, ...] = ()
    variables: tuple[tuple[str, str], ...] = ()
    terminating: bool = False
    ephemeral_store: bool = False
    node_state: State | None = None
    proxy: str = ""

    def on_down_node(self, state: State) -> Self:
        """Return a copy of the pod that is not Ready, with `state` as the state of its node."""
        return replace(self, ready=False, node_state=state)


@dataclass(frozen=True)
class NonMember:
    """A pod that has the database's labels but is not a database node, such as a client or the pod of a Job.

    Attributes:
        services: the database's Services that select it.
        has_role: it matches the role `database` of the `policy` section.
    """

    region: str
    namespace: str
    name: str
    services: tuple[str, ...]
    has_role: bool


@dataclass(frozen=True)
class DisruptionBudget:
    """A PodDisruptionBudget in the database's namespace.

    Attributes:
        max_unavailable: as written ("1", "10%"); "" if unset.
        min_available: in the same format.
        covers: the database pods that its selector matches.
        others: the other pods that it matches, except those that have ended or are terminating.
        unmanaged: how many of those have no controller.
        reported: `status.disruptionsAllowed`; None unless the status is that of the current spec.
    """

    region: str
    namespace: str
    name: str
    max_unavailable: str
    min_available: str
    covers: tuple[str, ...]
    others: tuple[str, ...] = ()
    unmanaged: int = 0
    reported: int | None = None


@dataclass(frozen=True)
class NodeCapacity:
    """A node's allocatable CPU (millicores) and memory (bytes), and the total requests of its non-database pods."""

    region: str
    node: str
    cpu: int
    memory: int
    cpu_requested: int = 0
    memory_requested: int = 0


@dataclass(frozen=True)
class Workloads(FactFamily):
    """The database's StatefulSets, pods, PodDisruptionBudgets and Services, and the nodes' capacity.

    Attributes:
        services: (region, name) of every Service that selects a database pod.
        service_ports: (region, Service, port name, port) of the named TCP ports of those Services.
    """

    stateful_sets: tuple[StatefulSet, ...] = ()
    pods: tuple[DatabasePod, ...] = ()
    budgets: tuple[DisruptionBudget, ...] = ()
    capacities: tuple[NodeCapacity, ...] = ()
    services: tuple[tuple[str, str], ...] = ()
    service_ports: tuple[tuple[str, str, str, int], ...] = ()
    gaps: tuple[Gap, ...] = ()
    non_members: tuple[NonMember, ...] = ()
    down: tuple[Down, ...] = ()
    """The pods that are not Ready, and the StatefulSets of a region without pods."""
