"""Create probe pods, start their listeners and delete them, including those left by a crashed run.

Every pod has the labels `meshproof/owned=true` and `meshproof/run`, and the annotation `meshproof/expires`. When
they expire, Kubernetes deletes them with their owner. Pods without the ownership label are never deleted.
"""

import hashlib
import re
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from http import HTTPStatus
from ipaddress import IPv4Address, IPv6Address
from itertools import chain, pairwise
from threading import Lock

from meshproof.concurrency import map_concurrently
from meshproof.kube.absence import read_unavailable_nodes
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ApiError, PodGone, PodUnusable, ProbeError, suppress_status
from meshproof.kube.labels import OWNED as OWNED
from meshproof.kube.labels import ROLE as ROLE
from meshproof.kube.labels import RUN as RUN
from meshproof.kube.nodes import became_unschedulable, is_cordoned, is_leaving, is_new, list_nodes
from meshproof.kube.objects import is_ready
from meshproof.kube.owners import delete_owner, ensure_owner
from meshproof.kube.pod_status import node_problem, pod_problem, warning_events
from meshproof.kube.pods import PROBE_RESOURCES, explained_refusal, pull_failure, with_settings
from meshproof.kube.transport import IDLE_CONNECTIONS
from meshproof.logs import ignore_errors
from meshproof.model.facts import Gap
from meshproof.model.facts.availability import Problem, State
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import NodeKey, grouped
from meshproof.model.verdict import GapReason
from meshproof.polling import poll
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_without_control
from meshproof.probes.runtime.clusters import Clusters, region_pool
from meshproof.probes.runtime.kubelets import watching_kubelet
from meshproof.probes.runtime.namespace import ensure_namespace, release_namespace
from meshproof.probes.runtime.permissions import own_priority_class
from meshproof.probes.runtime.probe_pods import POD_TTL as POD_TTL
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, UnprobedNode
from meshproof.probes.runtime.workloads import (
    client_namespace,
    client_role,
    flow_sources,
    namespace_of_test_pod,
    nodes_to_enter,
)

StartHandler = Callable[[ProbePod], object]
"""Called in any thread with each probe pod whose listeners have started."""

EXPIRES = "meshproof/expires"
CONTAINER = "probe"
PROBE_ROLES = ("pod", "host")
"""The values of the label `ROLE` that distinguish probe pods from test pods."""

EVICTION_TIMEOUT = timedelta(seconds=30)
"""How long after its cordon a drain may take to evict a probe pod. kubectl limits the rate of its requests."""

POD_READY_TIMEOUT = timedelta(seconds=90)
STALL_TIMEOUTS = {
    State.KUBELET_SILENT: timedelta(seconds=20),
    State.NO_SANDBOX: timedelta(seconds=30),
    State.CANNOT_START: timedelta(seconds=30),
    State.CRASHING: timedelta(seconds=30),
}
"""The shorter waits for a pod in these states. A kubelet posts a status before it pulls an image, and tries a sandbox
again every 10 to 15 s."""

NODE_FAULTS = (State.KUBELET_SILENT, State.NO_SANDBOX)
"""The states of a probe pod that no key of the section `probes` can cause."""

SERVICE_ACCOUNT_TIMEOUT = timedelta(seconds=10)
GRACE_SECONDS = 1
UNPRIVILEGED_USER = 65532
TCP_PORT, UDP_PORT, SINK_PORT = 20257, 20257, 20258
"""The listeners' ports, below the NodePort and ephemeral ranges. One that is in use is replaced by a free one."""

# A new namespace lacks its default ServiceAccount.
_TRANSIENT_REFUSAL = re.compile(r'serviceaccount "[^"]*" not found')

# PID 1 of the pod: reaps the agent's daemons, and exits on SIGTERM or at expiry. Only expiry exits with 0, which
# prevents a restart.
INIT_SCRIPT = (
    "import signal as s,sys;e=lambda n,_:sys.exit(n==s.SIGTERM);s.signal(s.SIGTERM,e);s.signal(s.SIGALRM,e);"
    "s.signal(s.SIGCHLD,s.SIG_IGN);s.alarm(int(sys.argv[1]))\nwhile True:s.pause()"
)


class PodNotStarted(ProbeError):  # noqa: N818
    """Kubernetes reports that a pod has not started, for the reason in `problem`."""

    def __init__(self, message: str, problem: Problem) -> None:
        super().__init__(message)
        self.problem = problem


def deploy(clusters: Clusters, per_node: int = 1) -> ProbeSet:
    """Create probe pods on every Ready node and wait for their listeners. See `start_pods` for failures.

    Each node gets `per_node` pods, a hostNetwork pod if node probes are enabled, and a client pod if the client role
    names another namespace.

    Raises:
        ProbeError: no pod became ready in time. The created objects are deleted first.
    """
    probe_set = create_probe_pods(clusters, per_node)
    try:
        return wait_ready(clusters, probe_set)
    except BaseException:
        with ignore_errors("deleting the probe pods", ProbeError):  # report the original error
            remove(clusters, probe_set)
        raise


def create_probe_pods(
    clusters: Clusters, per_node: int = 1, ttl: timedelta = POD_TTL, only: Container[NodeKey] | None = None
) -> ProbeSet:
    """Create probe pods that exit after `ttl`, without waiting for them. Raises ProbeError if none can be created.

    `only` limits the pods to these (region, node) pairs, where the node "" means the region's first node. With `only`,
    an empty probe set is not an error.
    """
    run = run_label(clusters.run_id)
    expires = (datetime.now(UTC) + ttl).isoformat(timespec="seconds")
    gaps: list[Gap] = []
    planned: list[ProbePod] = []
    unprobed: list[UnprobedNode] = []
    for region, prepared in clusters.observe_regions(
        lambda cluster: prepare_cluster(clusters.fleet, cluster, partial(_needed_nodes, clusters.fleet, cluster)),
        gaps,
        "probe pods",
    ).items():
        unprobed += prepared.unready
        for node in prepared.nodes:
            if only is None or (region, node) in only or ((region, "") in only and node == prepared.nodes[0]):
                planned += pods_for(clusters.fleet, region, node, run, per_node, may_enter=node in prepared.to_enter)
    probe_set = ProbeSet(
        run=run,
        namespace=clusters.fleet.probe_namespace,
        expires=expires,
        pods=tuple(planned),
        gaps=tuple(gaps),
        ttl=ttl,
        unprobed=tuple(unprobed),
    )
    probe_set = create_pods(clusters, probe_set, ttl)
    all_nodes_are_down = unprobed and not planned
    if not (probe_set.pods or all_nodes_are_down) and only is None:
        with ignore_errors("deleting the probe pods", ProbeError):
            remove(clusters, probe_set)
        reason = probe_set.gaps[0].error if probe_set.gaps else "there is no node"
        raise ProbeError(f"no probe pod could be created anywhere: {reason}")
    return probe_set


def create_pods(clusters: Clusters, probe_set: ProbeSet, ttl: timedelta) -> ProbeSet:
    """Create the set's probe pods that are not `ready` yet, to exit after `ttl`, and return the updated set.

    A pod that cannot be created is replaced by a gap.
    """
    batch = PodBatch(clusters, probe_set)

    def create_pod(cluster: Cluster, pod: ProbePod) -> None:
        if not pod.ready:
            batch.create(cluster, pod_manifest(clusters.fleet, pod, probe_set.run, probe_set.expires, ttl))

    errors = clusters.each(probe_set.pods, lambda pod: pod.region, create_pod)
    created = tuple(pod for pod, error in errors if error is None)
    gaps = tuple(_pod_gap(pod, error) for pod, error in errors if error)
    return replace(probe_set, pods=created, gaps=probe_set.gaps + gaps)


def wait_ready(
    clusters: Clusters,
    probe_set: ProbeSet,
    within: timedelta = POD_READY_TIMEOUT,
    on_started: StartHandler = lambda _pod: None,
) -> ProbeSet:
    """Wait for a set's probe pods to run, start their listeners, and return the set with the ready pods.

    Raises:
        ProbeError: no pod became ready in time, and the state of the nodes does not account for that.
    """
    if all(pod.ready for pod in probe_set.pods):
        return _with_region_gaps(probe_set)
    started = start_pods(clusters, probe_set, within, on_started)
    if not started.pods and any(pod.node not in started.problems(pod.region) for pod in probe_set.pods):
        none = Gap("", "probe pods", "none was created")
        gap = max(reversed(started.gaps), key=lambda gap: bool(gap.node), default=none)
        raise ProbeError(f"no probe pod became ready (timeout {within.total_seconds():g} s): {gap.error}", gap.reason)
    return started


def start_pods(
    clusters: Clusters,
    probe_set: ProbeSet,
    within: timedelta = POD_READY_TIMEOUT,
    on_started: StartHandler = lambda _pod: None,
) -> ProbeSet:
    """Wait until the set's newly created probe pods run, start their listeners, and return the updated set.

    A node on which a pod does not start becomes `unprobed`. A failed request or a wrong setting becomes a gap.
    """
    gaps = list(probe_set.gaps)
    ready = {pod.identity: pod for pod in probe_set.pods if pod.ready}
    failed: dict[ProbePod, ProbeError] = {}
    start_region = partial(_start_region, probe_set=probe_set, within=within, on_started=on_started)
    outcomes = clusters.observe_regions(start_region, gaps, "probe pods")
    for pod, outcome in chain.from_iterable(outcomes.values()):
        if isinstance(outcome, ProbePod):
            ready[pod.identity] = outcome
        else:
            failed[pod] = outcome
    return with_outcomes(replace(probe_set, gaps=tuple(gaps)), ready, failed)


def with_outcomes(
    probe_set: ProbeSet, ready: Mapping[str, ProbePod], failed: Mapping[ProbePod, ProbeError]
) -> ProbeSet:
    """Return the probe set with only the `ready` pods, and a gap or an unprobed node for each `failed` one."""
    faulty = _faulty_nodes(failed, ready.values())
    gaps = (*probe_set.gaps, *(_pod_gap(pod, error) for pod, error in failed.items() if pod.node_key not in faulty))
    pods = tuple(ready[pod.identity] for pod in probe_set.pods if pod.identity in ready and pod.node_key not in faulty)
    unprobed = (*probe_set.unprobed, *faulty.values())
    return _with_region_gaps(replace(probe_set, pods=pods, gaps=gaps, unprobed=unprobed))


def _faulty_nodes(failed: Mapping[ProbePod, ProbeError], ready: Iterable[ProbePod]) -> dict[NodeKey, UnprobedNode]:
    """Return the nodes that are to blame for a probe pod not starting, as opposed to a setting in `probes`.

    A node is to blame if the pod's state is a node fault, or if a pod of the same kind runs elsewhere.
    """
    working_kinds = {(pod.on_host, pod.client_only) for pod in ready}
    nodes: dict[NodeKey, UnprobedNode] = {}
    for pod, error in failed.items():
        works_elsewhere = (pod.on_host, pod.client_only) in working_kinds
        if isinstance(error, PodNotStarted) and (works_elsewhere or error.problem.state in NODE_FAULTS):
            nodes.setdefault(pod.node_key, UnprobedNode(pod.region, pod.node, error.problem))
    return nodes


def _with_region_gaps(probe_set: ProbeSet) -> ProbeSet:
    """Return the probe set with a gap added for each region in which no node has a working probe pod."""
    covered = {pod.region for pod in probe_set.pods} | {gap.region for gap in probe_set.gaps}
    first = {node.region: node for node in reversed(probe_set.unprobed) if node.region not in covered}
    gaps = tuple(Gap(region, "probe pods", str(node)) for region, node in first.items())
    return replace(probe_set, gaps=probe_set.gaps + gaps) if gaps else probe_set


def _pod_gap(pod: ProbePod, error: ProbeError) -> Gap:
    gap = Gap.of(pod.region, f"probe pod {pod.name} on node {pod.node}", error, node=pod.node)
    if isinstance(error, PodUnusable):
        return replace(gap, next_check=error.next_check)
    return replace(gap, reason=GapReason.UNOBSERVED) if isinstance(error, PodGone) else gap


def restore(clusters: Clusters, probe_set: ProbeSet) -> ProbeSet:
    """Return the probe set with current pod addresses and restarted listeners, for use after a node reboot.

    A pod that does not recover is left out. Raises ProbeError if none does, unless the nodes' state explains that.
    """
    pending = replace(probe_set, pods=tuple(replace(pod, address=None) for pod in probe_set.pods))
    # Until its kubelet reports again, the API shows a pod as ready at its old address.
    return poll(
        lambda: wait_ready(clusters, pending),
        until=lambda restored: len(restored.pods) == len(probe_set.pods),
        within=POD_READY_TIMEOUT,
    )


def remove(clusters: Clusters, probe_set: ProbeSet, *, keep_namespace: bool = False) -> None:
    """Delete a run's pods in every reachable cluster, and an unused temporary namespace, unless `keep_namespace`.

    Raises:
        ProbeError: a deletion failed. The remaining pods exit when they expire.
    """

    def clear(cluster: Cluster) -> None:
        # List by label: a create request whose response was lost may still have succeeded.
        for namespace in namespaces(clusters.fleet, cluster.region):
            pods = list_run_pods(cluster, namespace, probe_set.run)
            map_concurrently(partial(_delete_pod, cluster, namespace), pods, limit=IDLE_CONNECTIONS)
            delete_owner(cluster, namespace, probe_set.run)
        if not keep_namespace:
            release_namespace(cluster, probe_set.namespace)

    failures = [error for _region, error in clusters.each_reachable(clear) if isinstance(error, ProbeError)]
    if failures:
        raise failures[0]


def _delete_pod(cluster: Cluster, namespace: str, pod: KubeObject) -> None:
    """Delete a pod. One that is not Ready gets no grace period: if its kubelet is down, it would stay Terminating."""
    cluster.delete(_pod_path(namespace, pod["metadata"]["name"]), grace_seconds=GRACE_SECONDS if is_ready(pod) else 0)


def delete_expired(clusters: Clusters) -> tuple[str, ...]:
    """Delete the expired pods of earlier runs, but not their namespace. Return them as "REGION/NAMESPACE/POD".

    Raises:
        ProbeError: listing or deleting failed.
    """

    def clear(cluster: Cluster) -> list[str]:
        removed = []
        for pod_namespace in namespaces(clusters.fleet, cluster.region):
            for pod in cluster.items(pods_path(pod_namespace), labelSelector=f"{OWNED}=true"):
                if expired(pod):
                    cluster.delete(_pod_path(pod_namespace, pod["metadata"]["name"]), grace_seconds=0)
                    removed.append(f"{cluster.region}/{pod_namespace}/{pod['metadata']['name']}")
        return removed

    deleted: list[str] = []
    for _region, outcome in clusters.each_reachable(clear):
        if isinstance(outcome, ProbeError):
            raise outcome
        deleted += outcome
    return tuple(deleted)


def namespaces(fleet: Fleet, region: str) -> tuple[str, ...]:
    """Return the namespaces of a region's probe pods, client pods and test pods."""
    own = sorted(namespace_of_test_pod(fleet, role) for role in (None, *flow_sources(fleet.plan, region)))
    return tuple(dict.fromkeys((fleet.probe_namespace, client_namespace(fleet, region), *own)))


def expired(resource: KubeObject) -> bool:
    """Return whether the expiry annotation of an object that a run created is in the past, missing or invalid."""
    text = (resource["metadata"].get("annotations") or {}).get(EXPIRES, "")
    try:
        expires = datetime.fromisoformat(text)
    except ValueError:
        return True
    return expires.tzinfo is None or expires < datetime.now(UTC)


def run_label(run_id: str) -> str:
    """Convert a run ID to a label value: at most 63 characters, alphanumeric at both ends."""
    return re.sub(r"[^A-Za-z0-9._-]", "-", run_id)[-63:].strip("._-")


def pod_name(run: str, node: str, suffix: str) -> str:
    """Return a pod name that includes the node, is unique in the run and is a valid DNS label (RFC 1123)."""
    short = re.sub(r"[^a-z0-9]", "", run.lower())[-6:]
    name = f"probe-{short}-{re.sub(r'[^a-z0-9-]', '-', node.lower())}-{suffix}"
    if len(name) <= 63 and "." not in node:
        return name
    digest = hashlib.sha256(node.encode()).hexdigest()[:6]
    return f"probe-{short}-{re.sub(r'[^a-z0-9-]', '-', node.lower())[:36].strip('-')}-{digest}-{suffix}"


def grant_net_raw(spec: KubeObject) -> None:
    """Modify a pod spec to run as root with only CAP_NET_RAW, for raw sockets."""
    spec["securityContext"] |= {"runAsNonRoot": False, "runAsUser": 0, "runAsGroup": 0}
    spec["containers"][0]["securityContext"]["capabilities"]["add"] = ["NET_RAW"]


def _grant_setns(spec: KubeObject) -> None:
    """Modify the spec of a hostNetwork pod so that it can find and enter the network namespaces of other pods."""
    spec["hostPID"] = True
    spec["securityContext"]["seLinuxOptions"] = {"type": "spc_t"}  # SELinux hides other containers' processes
    context = spec["containers"][0]["securityContext"]
    context["capabilities"]["add"] = ["SYS_ADMIN", "SYS_PTRACE", "NET_RAW"]
    del context["allowPrivilegeEscalation"]  # the API rejects `false` together with SYS_ADMIN


def pod_manifest(fleet: Fleet, pod: ProbePod, run: str, expires: str, ttl: timedelta = POD_TTL) -> KubeObject:
    """Build a probe Pod that is bound to its node and, unless it uses hostNetwork, meets Pod Security "restricted".

    A hostNetwork pod cannot set `ping_group_range`, so it needs CAP_NET_RAW for ICMP.
    """
    container: KubeObject = {
        "name": CONTAINER,
        "image": fleet.probe_image,
        "command": ["python3", "-I", "-S", "-c", INIT_SCRIPT, str(int(ttl.total_seconds()))],
        "resources": deepcopy(PROBE_RESOURCES),
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": True,
        },
    }
    spec: KubeObject = {
        "nodeName": pod.node,
        "restartPolicy": "OnFailure",  # restarts after a node reboot
        "activeDeadlineSeconds": int(ttl.total_seconds()),
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
    }
    seccomp = {"seccompProfile": {"type": "RuntimeDefault"}}
    if pod.on_host:
        spec["hostNetwork"] = True
        spec["dnsPolicy"] = "Default"
        spec["securityContext"] = seccomp
        grant_net_raw(spec)
        if pod.may_enter:
            _grant_setns(spec)
    else:
        spec["securityContext"] = {
            "runAsNonRoot": True,
            "runAsUser": UNPRIVILEGED_USER,
            "runAsGroup": UNPRIVILEGED_USER,
            "sysctls": [{"name": "net.ipv4.ping_group_range", "value": "0 2147483647"}],
            **seccomp,
        }
    role = client_role(fleet) if pod.namespace == client_namespace(fleet, pod.region) else None
    if role and role.service_account:
        spec["serviceAccountName"] = role.service_account
    manifest = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": pod.name,
            "namespace": pod.namespace,
            "labels": (role.labels if role else {}) | {OWNED: "true", RUN: run, ROLE: "host" if pod.on_host else "pod"},
            "annotations": {EXPIRES: expires},
        },
        "spec": spec,
    }
    return with_settings(manifest, fleet.pod_settings)


@dataclass(frozen=True)
class PreparedCluster:
    """A cluster's nodes for probing: the `nodes` that get probe pods, and the `unready` ones.

    `to_enter` names the nodes on which a probe pod must be able to enter the network namespaces of other pods.
    """

    nodes: tuple[str, ...]
    unready: tuple[UnprobedNode, ...]
    to_enter: set[str]


def prepare_cluster(fleet: Fleet, cluster: Cluster, needed: Callable[[], Collection[str]]) -> PreparedCluster:
    """Select the nodes that get probe pods, and create the probe namespace if necessary. Raises ProbeError.

    A cordoned node is selected only if `needed` returns its name, or if the cluster has no other.
    """
    nodes: list[str] = []
    cordoned: set[str] = set()
    unready: list[UnprobedNode] = []
    region = fleet.plan.region(cluster.region)
    for node in list_nodes(cluster, region.exclude_nodes):
        is_joining = is_new(node, datetime.now(UTC)) and not is_ready(node)
        if not region.has_fixed_size and (is_joining or is_leaving(node)):
            continue
        if problem := node_problem(node):
            unready.append(UnprobedNode(region.name, node["metadata"]["name"], problem))
            continue
        nodes.append(node["metadata"]["name"])
        if is_cordoned(node):
            cordoned.add(node["metadata"]["name"])
    if cordoned and not cordoned.issuperset(nodes):
        vacated = cordoned.difference(needed())
        nodes = [name for name in nodes if name not in vacated]
    to_enter = nodes_to_enter(fleet, cluster)
    ensure_namespace(fleet, cluster)
    return PreparedCluster(tuple(sorted(nodes)), tuple(unready), to_enter)


def _needed_nodes(fleet: Fleet, cluster: Cluster) -> set[str]:
    cordoned = [node["metadata"]["name"] for node in list_nodes(cluster) if is_cordoned(node)]
    return {name for name, reason in read_unavailable_nodes(cluster, fleet.plan, cordoned).items() if reason}


def _cordoned_node(cluster: Cluster, name: str) -> KubeObject | None:
    """Return the Node object if it is cordoned, or else None. It bypasses the cache, which may lack the cordon."""
    nodes = cluster.items("/api/v1/nodes", fieldSelector=f"metadata.name={name}")
    return next((node for node in nodes if node["metadata"]["name"] == name and is_cordoned(node)), None)


def pods_for(fleet: Fleet, region: str, node: str, run: str, per_node: int, *, may_enter: bool) -> Iterable[ProbePod]:
    """Yield the probe pods to create on a node: `per_node` ordinary ones, and a hostNetwork and a client pod if needed.

    `may_enter` lets the hostNetwork pod enter the network namespaces of other pods.
    """
    namespace = client_namespace(fleet, region)
    shared = namespace == fleet.probe_namespace
    for number in range(1, per_node + 1):
        yield ProbePod(region, node, fleet.probe_namespace, pod_name(run, node, str(number)), False, is_client=shared)
    if Capability.NODE_PROBES in fleet.effective_capabilities:
        yield ProbePod(
            region, node, fleet.probe_namespace, pod_name(run, node, "host"), on_host=True, may_enter=may_enter
        )
    if not shared:
        yield ProbePod(region, node, namespace, pod_name(run, node, "client"), on_host=False, client_only=True)


def default_priority(fleet: Fleet, cluster: Cluster) -> KubeObject:
    """Return {"priorityClassName": NAME} if the class from `meshproof rbac` exists and no other is set, or else {}.

    Raises ApiError.
    """
    if not fleet.pod_settings.priority_class:
        with suppress_status(HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN):
            cluster.get(f"/apis/scheduling.k8s.io/v1/priorityclasses/{own_priority_class(fleet)}")
            return {"priorityClassName": own_priority_class(fleet)}
    return {}


class PodBatch:
    """A thread-safe creator of a run's pods, which gives each the run's owner reference and PriorityClass."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet) -> None:
        self._clusters = clusters
        self._probe_set = probe_set
        self._locks = {region: Lock() for region in clusters.regions}
        self._priority = cache(partial(default_priority, clusters.fleet))
        self._owners: dict[tuple[str, str], KubeObject] = {}

    def create(self, cluster: Cluster, manifest: KubeObject) -> KubeObject:
        """Create a Pod and return the API object. Raises AdmissionError or ApiError."""

        def transient(error: BaseException) -> bool:
            return isinstance(error, ApiError) and bool(_TRANSIENT_REFUSAL.search(error.reason))

        def create() -> KubeObject:
            return cluster.create(pods_path(manifest["metadata"]["namespace"]), self._completed(cluster, manifest))

        with explained_refusal(manifest):
            return poll(create, until=lambda _: True, within=SERVICE_ACCOUNT_TIMEOUT, wait=0.2, transient=transient)

    def create_test_pod(self, cluster: Cluster, manifest: KubeObject) -> KubeObject:
        """Create a Pod as `create` does, but raise PodGone if its node is being drained.

        A pod with a `nodeName` ignores a cordon, and `kubectl drain` lists the pods only once, right after its cordon.
        So the node is read again after the creation: if it is still not cordoned, any drain will list the pod.
        """
        node, metadata = manifest["spec"]["nodeName"], manifest["metadata"]
        if _cordoned_node(cluster, node):
            self._require_undrained(cluster, node)
            return self.create(cluster, manifest)
        created = self.create(cluster, manifest)
        try:
            self._require_undrained(cluster, node)
        except PodGone:
            cluster.delete(_pod_path(metadata["namespace"], metadata["name"]), grace_seconds=0)
            raise
        return created

    def _require_undrained(self, cluster: Cluster, node: str) -> None:
        """Raise PodGone if the node is being drained: it is cordoned, and its probe pod is evicted.

        The eviction is the only sign that distinguishes a drain from a plain cordon.
        """
        path, selector = pods_path(self._probe_set.namespace), f"{RUN}={self._probe_set.run},{ROLE}=pod"

        def eviction_may_follow() -> bool:
            if not (cordoned := _cordoned_node(cluster, node)):
                return False
            if self._clusters.cancelled:
                raise CancelledError
            pods = (pod for pod in cluster.items(path, labelSelector=selector) if pod["spec"]["nodeName"] == node)
            if all(pod["metadata"].get("deletionTimestamp") for pod in pods):
                raise PodGone(f"node {node} has been drained")
            return became_unschedulable(cordoned, after=datetime.now(UTC) - EVICTION_TIMEOUT)

        poll(eviction_may_follow, until=lambda may_follow: not may_follow, within=EVICTION_TIMEOUT)

    def _completed(self, cluster: Cluster, pod: KubeObject) -> KubeObject:
        key = cluster.region, pod["metadata"]["namespace"]
        with self._locks[cluster.region]:
            pod = pod | {"spec": pod["spec"] | self._priority(cluster)}
            if key not in self._owners:
                self._owners[key] = ensure_owner(cluster, pod, self._probe_set.run, self._probe_set.ttl)
        return pod | {"metadata": pod["metadata"] | {"ownerReferences": [self._owners[key]]}}


def owned_service(pod: KubeObject, name: str, spec: KubeObject, **annotations: str) -> KubeObject:
    """Build a Service that is garbage-collected with a probe pod, so cleanup needs no `delete` permission."""
    spec = {"ipFamilies": ["IPv4"], **spec}  # the default is the cluster's primary family, which may be IPv6
    return {"apiVersion": "v1", "kind": "Service", "metadata": owned_by(pod, name, **annotations), "spec": spec}


def owned_by(pod: KubeObject, name: str, **annotations: str) -> KubeObject:
    """Build the metadata of an object that is garbage-collected with a probe pod."""
    metadata = pod["metadata"]
    return {
        "name": name,
        "namespace": metadata["namespace"],
        "labels": {label: metadata["labels"][label] for label in (OWNED, RUN)},
        "annotations": {EXPIRES: metadata["annotations"][EXPIRES], **annotations},
        "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": metadata["name"], "uid": metadata["uid"]}],
    }


def _start_region(
    cluster: Cluster, probe_set: ProbeSet, within: timedelta, on_started: StartHandler
) -> list[tuple[ProbePod, ProbePod | ProbeError]]:
    pods = [pod for pod in probe_set.pods if pod.region == cluster.region and not pod.ready]
    ttl = min(datetime.fromisoformat(probe_set.expires) - datetime.now(UTC), probe_set.ttl)

    def start(cluster: Cluster, pod: ProbePod) -> ProbePod:
        with nullcontext() if probe_set.is_temporary else watching_kubelet(cluster, pod):
            started = _start_listeners(cluster, pod, ttl=ttl)
        on_started(started)
        return started

    for pod in pods:
        cluster.unreachable_kubelets.pop(pod.node, None)
    by_namespace = grouped((pod.namespace, pod) for pod in pods)
    start_namespace = partial(start_when_ready, cluster, run=probe_set.run, within=within, start=start)
    return [outcome for _, outcomes in map_concurrently(start_namespace, by_namespace.values()) for outcome in outcomes]


def start_when_ready[T](
    cluster: Cluster,
    pods: Sequence[ProbePod],
    run: str,
    within: timedelta,
    start: Callable[[Cluster, ProbePod], T],
) -> list[tuple[ProbePod, T | ProbeError]]:
    """Call `start` for each pod as soon as it is ready and has an address.

    The pods share one namespace and the run label `run`. Returns each pod with the result of `start`, or with an error.
    That is PodNotStarted if the pod has failed, or was not ready after `within` or its entry in `STALL_TIMEOUTS`.
    """
    waiting = {pod.name: pod for pod in pods}
    if not waiting:
        return []
    states = dict.fromkeys(waiting, PodState("the API does not list the pod yet"))
    starting: list[tuple[ProbePod, Future[T]]] = []
    pool = region_pool()
    for resource, state in _follow_pods(cluster, pods[0].namespace, _run_selector(run), within):
        name = resource["metadata"]["name"]
        if name in waiting:
            if not state.omits_cause_of(states[name]):
                states[name] = state
            if state.address is not None:
                pod = replace(waiting.pop(name), address=state.address, ipv6_address=ipv6_of(resource))
                starting.append((pod, pool.submit(start, cluster, pod)))
        if all(states[name].final for name in waiting):
            break
    pool.shutdown()
    outcomes: list[tuple[ProbePod, T | ProbeError]] = [(pod, states[name].as_error()) for name, pod in waiting.items()]
    for pod, future in starting:
        try:
            outcomes.append((pod, future.result()))
        except ProbeError as error:
            outcomes.append((pod, error))
    return outcomes


def _follow_pods(
    cluster: Cluster, namespace: str, selector: str, within: timedelta
) -> Iterator[tuple[KubeObject, PodState]]:
    """Yield pods with their states: at each update, and at each timeout, since a pod that is stuck has no updates."""
    timeouts = sorted({within, *(timeout for timeout in STALL_TIMEOUTS.values() if timeout < within)})
    for start, end in pairwise((timedelta(0), *timeouts)):
        for kind, resource in _watch_pods(cluster, namespace, selector, end - start):
            yield resource, _DELETED if kind == "DELETED" else pod_state(resource)
        events = warning_events(cluster, namespace)
        for resource in cluster.items(pods_path(namespace), labelSelector=selector):
            yield resource, _state_after(resource, events, waited=end, within=within)


def state_if_kubelet_is_silent(resource: KubeObject) -> PodState:
    """Return the startup state that a Pod would have at its timeout if its kubelet reported nothing further."""
    return _state_after(resource, (), waited=POD_READY_TIMEOUT, within=POD_READY_TIMEOUT)


def _state_after(
    resource: KubeObject, events: Sequence[KubeObject], *, waited: timedelta, within: timedelta
) -> PodState:
    state, problem = pod_state(resource), pod_problem(resource, events)
    if state.address or problem is None or state is _DELETED:
        return state
    if problem.state is State.STARTING and not resource.get("status", {}).get("containerStatuses"):
        problem = replace(problem, state=State.KUBELET_SILENT)
    if waited < min(within, STALL_TIMEOUTS.get(problem.state, within)):
        return state
    return PodState(state.text if state.final else f"the pod {problem}", final=True, problem=problem)


def _watch_pods(cluster: Cluster, namespace: str, selector: str, within: timedelta) -> Iterator[tuple[str, KubeObject]]:
    """Yield the watch events of pods. They are listed once more if an API server's restart has ended the watch."""
    watch = partial(cluster.watch, pods_path(namespace), within=within, labelSelector=selector)
    with suppress_status(HTTPStatus.GONE):
        yield from watch()
        return
    yield from watch()


def _start_listeners(cluster: Cluster, pod: ProbePod, *, ttl: timedelta) -> ProbePod:
    operation = ops.listen(
        name=pod.listener_name,
        identity=pod.identity,
        address=str(pod.address),
        tcp=[TCP_PORT],
        udp=[UDP_PORT],
        sink=[SINK_PORT],
        lifetime=ttl.total_seconds(),
    )
    result = run_without_control(cluster, pod, operation)
    ports = {kind: bound[0] for kind, bound in result["ports"].items()}
    return replace(pod, tcp_port=ports["tcp"], udp_port=ports["udp"], sink_port=ports["sink"])


@dataclass(frozen=True)
class PodState:
    """A pod's startup state. `address` is set once it is ready; `final` means that it never will be."""

    text: str
    final: bool = False
    address: IPv4Address | None = None
    waiting: tuple[str, ...] = ()
    """The kubelet's `reason` for each container that waits."""
    error: type[ProbeError] = ProbeError
    problem: Problem | None = None
    """Kubernetes' reason for a final state."""

    @property
    def is_ignored(self) -> bool:
        """Whether the kubelet has posted no status for the pod."""
        return self.problem is not None and self.problem.state is State.KUBELET_SILENT

    def omits_cause_of(self, earlier: PodState) -> bool:
        """Return whether this is ImagePullBackOff after an `earlier` ErrImagePull.

        Older kubelets then omit the pull error from the status, so only the earlier state has the cause.
        """
        return "ImagePullBackOff" in self.waiting and "ErrImagePull" in earlier.waiting

    def as_error(self) -> ProbeError:
        """Return the error to report for a pod that did not get beyond this startup state."""
        return PodNotStarted(self.text, self.problem) if self.problem else self.error(self.text)


_DELETED = PodState("the pod was deleted by another client", final=True, error=PodGone)


def pod_state(resource: KubeObject) -> PodState:
    """Return a Pod's startup state: ready with its address, still starting, or failed for good, with a description."""
    if resource["metadata"].get("deletionTimestamp"):
        return _DELETED
    status = resource.get("status", {})
    phase = status.get("phase", "Pending")
    containers = status.get("containerStatuses") or []
    waiting = tuple((container.get("state") or {}).get("waiting", {}).get("reason", "") for container in containers)
    if failure := pull_failure(resource):
        return PodState(failure, final=True, waiting=waiting, problem=pod_problem(resource))
    unscheduled = [
        f"{condition.get('reason')}: {condition.get('message')}"
        for condition in status.get("conditions") or []
        if condition["type"] == "PodScheduled" and condition["status"] == "False"
    ]
    reasons = unscheduled + [
        f"{state.get('reason', kind)}: {state.get('message', '')}".rstrip(": ")
        for container in containers
        for kind, state in (container.get("state") or {}).items()
        if kind != "running"
    ]
    if phase == "Running" and containers and all(container.get("ready") for container in containers):
        address = ipv4_of(resource)
        return PodState("ready", address=address) if address else PodState("the pod has no IPv4 address yet")
    if phase in ("Failed", "Succeeded"):
        reason = "; ".join(reasons) or status.get("message") or status.get("reason") or "no reason given"
        problem = pod_problem(resource)
        if problem and problem.state is State.REJECTED:
            reason = f"{problem.message}; reduce probes.resources, or set regions[].exclude_nodes"
        return PodState(f"the pod terminated ({phase}): {reason}", final=True, problem=problem)
    return PodState(f"the pod is {phase}" + (f": {'; '.join(reasons)}" if reasons else ""), waiting=waiting)


def restart_count(pod: KubeObject) -> int:
    """Return how often the pod's containers have restarted."""
    return sum(container.get("restartCount", 0) for container in pod.get("status", {}).get("containerStatuses") or ())


def ipv4_of(pod: KubeObject) -> IPv4Address | None:
    """Return the pod's first IPv4 address."""
    status = pod.get("status", {})
    for text in [*(entry.get("ip") for entry in status.get("podIPs") or []), status.get("podIP")]:
        if text and ":" not in text:
            return IPv4Address(text)
    return None


def ipv6_of(pod: KubeObject) -> IPv6Address | None:
    """Return the pod's first IPv6 address."""
    texts = (entry.get("ip", "") for entry in pod.get("status", {}).get("podIPs") or ())
    return next((IPv6Address(text) for text in texts if ":" in text), None)


def pods_path(namespace: str) -> str:
    """Return the API path of a namespace's pods."""
    return f"/api/v1/namespaces/{namespace}/pods"


def list_run_pods(cluster: Cluster, namespace: str, run: str) -> list[KubeObject]:
    """Return the pods that a run has created in a namespace. Raises ProbeError."""
    return cluster.items(pods_path(namespace), labelSelector=_run_selector(run))


def _run_selector(run: str) -> str:
    return f"{OWNED}=true,{RUN}={run}"


def _pod_path(namespace: str, name: str) -> str:
    return f"{pods_path(namespace)}/{name}"


def pod_path(pod: ProbePod) -> str:
    """Return the pod's API path."""
    return _pod_path(pod.namespace, pod.name)
