"""Decide which updates of pods and nodes are changes that a run has to allow for. Pure.

A pod that merely stops being Ready has not changed in this sense, nor has one in a crash loop: those are faults.
Source: "Pod Lifecycle" and "Node Status" in the Kubernetes manual.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from enum import Enum
from ipaddress import IPv4Network

from meshproof.kube.cluster import KubeObject
from meshproof.kube.database import STATEFUL_SET, STATELESS_CONTROLLERS, controller_of, is_member
from meshproof.kube.labels import OWNED, ROLE, RUN, churn_prefix
from meshproof.kube.nodes import is_leaving, is_unreachable
from meshproof.kube.objects import is_ready
from meshproof.kube.pod_status import pod_problem
from meshproof.kube.pods import has_terminated, pull_failure
from meshproof.model.changes import Dependency
from meshproof.model.cni import Cni
from meshproof.model.disruption import TIGERA_OPERATOR
from meshproof.model.flows import FlowEnd
from meshproof.model.plan import Plan
from meshproof.probes.runtime.deploy import PROBE_ROLES, ipv4_of, restart_count
from meshproof.probes.runtime.permissions import CALICO_NAMESPACES
from meshproof.probes.runtime.workloads import has_role

PROGRESS_DEADLINE = timedelta(seconds=90)
"""A pod, node or API server that is not ready after this time is stuck, and is evaluated as it is."""

CRASH_LOOP_RESET = timedelta(minutes=10)
"""The kubelet forgets the earlier crashes of a container that has run for this long."""

NODE_MONITOR_GRACE_PERIOD = timedelta(seconds=50)
"""How long a node that has gone down remains Ready. The default of kube-controller-manager since 1.32; before, 40 s."""

_SYSTEM_NAMESPACES = {"kube-system", "calico-apiserver", TIGERA_OPERATOR[0], *CALICO_NAMESPACES}
_NETWORK_PODS = ("calico-", "tigera-", "cilium", "clustermesh-", "konnectivity-", "svclb-")
"""The name prefixes of the network's components that may run without hostNetwork."""


class Event(str, Enum):
    """What happened to a pod, node or API server during a run. The value completes a sentence about it."""

    CREATED = "was created"
    DELETED = "was deleted"
    TERMINATED = "terminated"
    RESTARTED = "restarted"
    CRASH_LOOP = "became Ready in a crash loop"
    NOT_READY = "was not Ready"
    UNREACHABLE = "became unreachable"
    READY = "became Ready"
    LEAVING = "began to leave"
    FIRST_USE = "got its first pod"
    DISCONNECTED = "was disconnected"

    @property
    def delay(self) -> timedelta:
        """How much earlier than its report by Kubernetes the event may have happened; 0 except for UNREACHABLE."""
        return NODE_MONITOR_GRACE_PERIOD if self is Event.UNREACHABLE else timedelta(0)


def is_kube_proxy(pod: KubeObject) -> bool:
    """Return whether the pod is kube-proxy, whose labels differ between distributions."""
    return bool(pod["metadata"]["name"].startswith("kube-proxy"))


def dependency_of(pod: KubeObject, plan: Plan, region: str, run: str) -> Dependency | None:
    """Return the group of objects (network, database, Services or workloads) to which a pod belongs.

    The group decides which observations a change of the pod can affect. It is None for unrelated pods, and for the pods
    of runs other than `run`.
    """
    metadata = pod["metadata"]
    labels = metadata.get("labels") or {}
    if OWNED in labels:
        if labels.get(RUN) == run:
            return Dependency.NETWORK if labels.get(ROLE) in PROBE_ROLES else Dependency.WORKLOADS
        return Dependency.WORKLOADS if labels.get(RUN, "").startswith(churn_prefix(run)) else None
    if controller_of(pod)[0] != "Job":
        if metadata["namespace"] == plan.dns.namespace and "dns" in metadata["name"]:
            return Dependency.SERVICES
        if _is_network_component(pod, plan):
            return Dependency.SERVICES if is_kube_proxy(pod) else Dependency.NETWORK
        if _is_database(pod, plan, region):
            return Dependency.DATABASE
    return Dependency.WORKLOADS if _is_declared(pod, plan) else None


def _is_network_component(pod: KubeObject, plan: Plan) -> bool:
    if pod["metadata"]["namespace"] not in {*_SYSTEM_NAMESPACES, plan.cni_namespace}:
        return False
    return bool(pod["spec"].get("hostNetwork") or pod["metadata"]["name"].startswith(_NETWORK_PODS))


def _is_database(pod: KubeObject, plan: Plan, region: str) -> bool:
    if plan.database is None or pod["metadata"]["namespace"] != plan.database.namespace(region):
        return False
    has_operator = controller_of(pod)[0] not in ("", STATEFUL_SET, *STATELESS_CONTROLLERS)
    return has_operator or is_member(pod, plan.database, region)


def _is_declared(pod: KubeObject, plan: Plan) -> bool:
    roles = plan.policy.roles if plan.policy else ()
    if any(has_role(pod, role) for role in roles if not role.external):
        return True
    ends = (FlowEnd.parse(end) for flow in plan.flows for end in (flow.source, flow.target))
    return pod["metadata"]["namespace"] in map(_namespace_of, ends)


def _namespace_of(end: FlowEnd) -> str:
    """Return the namespace of a flow's end: its own, its Service's, or the one in a host NAME.NAMESPACE[.svc...]."""
    return end.namespace or end.service.partition("/")[0] or end.host.partition(".svc")[0].rpartition(".")[2]


def node_of(item: KubeObject, *, is_node: bool) -> tuple[str, bool]:
    """Return the node name of a Pod or Node, and whether a change of that object affects only that node's traffic.

    The caller must make an exception for route reflectors, on which other nodes depend.
    """
    if is_node:  # the pods of a node that fails, such as Typha, stop without an update of their own
        return item["metadata"]["name"], is_ready(item) or is_leaving(item)
    serves_node = controller_of(item)[0] == "DaemonSet" and item["spec"].get("hostNetwork")
    return item["spec"].get("nodeName", ""), bool(serves_node) or OWNED in (item["metadata"].get("labels") or {})


def block_of(pod: KubeObject, plan: Plan, region: str) -> tuple[str, IPv4Network] | None:
    """Return (node name, Calico IPAM block) of a pod; None unless its address is from such a block.

    Calico claims blocks as pods need them.
    """
    planned, address = plan.region(region), ipv4_of(pod)
    if plan.cni is not Cni.CALICO_BGP or planned.allocates_per_pod or pod["spec"].get("hostNetwork") or not address:
        return None
    return pod["spec"].get("nodeName", ""), IPv4Network((address, max(planned.block_sizes)), strict=False)


def pod_event(before: KubeObject | None, after: KubeObject | None) -> Event | None:
    """Return the event, such as a deletion, that a pod's update shows, or None. An absent pod is given as None."""
    if before and (is_terminating(before) or has_terminated(before)):
        return None
    if after is None or is_terminating(after):
        return Event.DELETED
    if has_terminated(after):
        return Event.TERMINATED if before and before["status"].get("phase") == "Running" else None
    if before is None:
        return Event.CREATED
    if restart_count(after) > restart_count(before) and not is_failing(after):
        return Event.RESTARTED
    return None


def node_event(before: KubeObject | None, after: KubeObject | None) -> Event | None:
    """Return the event, such as becoming Ready, that a node's update shows, or None. An absent node is None."""
    if after is None:
        return Event.DELETED
    if before is None:
        return Event.CREATED
    if is_unreachable(after) and is_ready(before):
        return Event.UNREACHABLE
    if is_leaving(after) and not is_leaving(before):
        return Event.LEAVING
    if is_ready(before) == is_ready(after):
        return None
    return Event.READY if is_ready(after) else Event.NOT_READY


def event_in_progress(item: KubeObject, now: datetime, *, is_node: bool) -> tuple[Event, datetime] | None:
    """Return (event, deadline) for a pod or node that is already changing when first seen; otherwise None.

    After the deadline, the change counts as stuck.
    """
    if is_complete(item) or is_failing(item):
        return None
    event = Event.NOT_READY if is_node else Event.CREATED
    since = item["metadata"].get("creationTimestamp")
    if is_terminating(item):
        event = Event.DELETED
        since = item["metadata"]["deletionTimestamp"]  # the end of the grace period
    elif is_node and is_ready(item):
        return Event.LEAVING, now + PROGRESS_DEADLINE  # the taint does not say since when
    return (event, datetime.fromisoformat(since) + PROGRESS_DEADLINE) if since else None


def is_complete(item: KubeObject | None) -> bool:
    """Return whether a pod or node has finished changing: it is gone, has terminated, or is Ready and not leaving."""
    return (
        item is None or has_terminated(item) or (is_ready(item) and not is_terminating(item) and not is_leaving(item))
    )


def is_failing(pod: KubeObject) -> bool:
    """Return whether waiting for a pod to start is futile: it is in a crash loop, or its image cannot be pulled."""
    status = pod.get("status", {})
    containers = (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ()))
    return not is_terminating(pod) and (bool(pull_failure(pod)) or any(map(_is_in_crash_loop, containers)))


def is_stuck(pod: KubeObject, events: Sequence[KubeObject]) -> bool:
    """Return whether a pod has a problem that a normal start does not pass through, such as a missing volume."""
    problem = pod_problem(pod, events)
    return problem is not None and not problem.state.is_transitional


def resumes_crash_loop(before: KubeObject | None, after: KubeObject | None, now: datetime) -> bool:
    """Return whether a pod becomes Ready soon after one of repeated crashes, so that it may only seem healthy."""
    if before is None or after is None or not (is_ready(after) and is_failing(after)):
        return False
    if restart_count(after) > restart_count(before):
        return True
    # The status keeps the last crash for good, so a readiness probe may recover long after it.
    running = (
        (status.get("state") or {}).get("running") or {} for status in after["status"].get("containerStatuses") or ()
    )
    starts = (datetime.fromisoformat(state["startedAt"]) for state in running if state.get("startedAt"))
    return not is_ready(before) and any(now - start < PROGRESS_DEADLINE for start in starts)


def _is_in_crash_loop(container: KubeObject) -> bool:
    if container.get("restartCount", 0) < 2:  # a component may exit once while the API server is away
        return False
    last = (container.get("lastState") or {}).get("terminated") or {}
    if not (last.get("startedAt") and last.get("finishedAt")):
        return True
    return datetime.fromisoformat(last["finishedAt"]) - datetime.fromisoformat(last["startedAt"]) < CRASH_LOOP_RESET


def is_terminating(item: KubeObject) -> bool:
    """Return whether the deletion of an object has begun."""
    return bool(item["metadata"].get("deletionTimestamp"))
