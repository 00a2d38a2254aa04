"""Create and delete the temporary test pods, with and without role labels, that probe network policy.

They listen on allowed and denied ports, so that an arrival is recorded even if the reply is lost. Test pods with the
database's labels are used for what must not touch the real pods, and instead of them without `probes.workload_access`.
"""

import re
import secrets
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from itertools import chain
from threading import Lock

from meshproof.analysis.policy.conformance.observed import intent_of
from meshproof.analysis.policy.probe_policies import UNDECLARED_PORT, undeclared_port
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ApiError, ProbeError
from meshproof.kube.pods import with_settings
from meshproof.model.facts import Gap, PeerKind
from meshproof.model.facts.policy import INGRESS_SCANS
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.agent_client import start_port_listeners
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.selectors import pod_selectors
from meshproof.probes.runtime.workloads import namespace_of_test_pod

NODE_PORTS = "node-ports"
"""The gap part for NodePorts that could not be created."""

TEST_POD_ROLE = "policy"
"""The value of the `meshproof/probe` label on test pods."""

LISTENER_SUFFIX = "policy"
"""Appended to the pod name to form the agent's name for the test listeners."""

POD_TTL = timedelta(minutes=15)
START_TIMEOUT = timedelta(seconds=60)


WELL_KNOWN_PORTS = (22, 53, 80, 443, 2379, 5432, 6443, 10250, 26258)
"""SSH, DNS, HTTP, HTTPS, etcd, PostgreSQL, the Kubernetes API, the kubelet and CockroachDB's separate RPC port."""

_NEVER_READY = {"conditionType": "meshproof/never-ready"}
"""A readiness gate that nothing sets. It guards against a Service or disruption budget created after the pod."""

FIRST_UNPRIVILEGED = 1024
_PORT_START = {"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}
"""Allows binding ports below 1024. Every Pod Security level permits this sysctl."""

POD_NAME_LABEL = "meshproof/pod"
"""A label whose value is unique to each test pod."""

NodePorts = tuple[tuple[int, int], ...]
"""(pod port, NodePort) pairs."""


@dataclass(frozen=True)
class PolicyPod:
    """A test pod that sends and receives probes.

    Attributes:
        role: its role in the policy intent, or "".
        listeners: (protocol, port) of each started listener.
        exposed_ports: TCP ports to expose through a NodePort Service.
        node_ports: the (port, NodePort) pairs allocated for `exposed_ports`.
        net_raw: grant CAP_NET_RAW, to spoof source addresses.
        labels: custom labels, such as for probing a witness flow; only used without a role.
        unrestricted: it is one of the run's regular probe pods.
        scan_only: it is an endpoint only to scan the database pods of its node.
        relabelled: its database labels are removed and added again, after all other probes.
    """

    pod: ProbePod
    kind: PeerKind
    role: str = ""
    listeners: tuple[tuple[str, int], ...] = ()
    exposed_ports: tuple[int, ...] = ()
    node_ports: NodePorts = ()
    net_raw: bool = False
    labels: tuple[tuple[str, str], ...] = ()
    unrestricted: bool = False
    scan_only: bool = False
    relabelled: bool = False

    @property
    def gap_parts(self) -> tuple[str, ...]:
        """The `Gap.parts` to record if this pod does not start; empty means that all policy probes are affected."""
        return (INGRESS_SCANS,) if self.scan_only else ()

    @property
    def listener_name(self) -> str:
        """The agent's name for the test listeners, distinct from that of a probe pod's regular listeners."""
        return f"{self.pod.listener_name}-{LISTENER_SUFFIX}"


@dataclass(frozen=True)
class RegionNeeds:
    """The test pods that a region needs, because its existing pods cannot send or receive some policy probes.

    Attributes:
        roles: the policy roles that no existing pod represents; the database's if no real database pod can send.
        scan_nodes: the nodes with a database pod that no probe pod can scan.
        database: whether policy treats test pods with the database labels like the real ones, so that they are useful.
    """

    roles: Collection[str]
    scan_nodes: Collection[str] = ()
    database: bool = True


def may_spoof(fleet: Fleet) -> bool:
    """Return whether test pods may have CAP_NET_RAW: only with `probes.capture`, and only in the probe namespace."""
    policy = fleet.plan.policy
    in_probe_namespace = policy is not None and policy.namespace in (None, fleet.probe_namespace)
    return in_probe_namespace and Capability.PACKET_CAPTURE in fleet.capabilities


def ports_to_probe(policy: PolicyPlan) -> tuple[int, ...]:
    """Return the ports for policy probes, sorted: those of the allowed flows, their neighbours and well-known ones."""
    allowed = {port for flow in policy.allow for port in flow.ports}
    neighbours = {port + step for port in allowed for step in (-1, 1) if 0 < port + step < 1 << 16}
    return tuple(sorted(allowed | neighbours | set(WELL_KNOWN_PORTS)))


def unprivileged_ports(policy: PolicyPlan) -> tuple[int, ...]:
    """Return the policy probe ports from 1024 up, which can be bound without privilege in any pod."""
    return tuple(port for port in ports_to_probe(policy) if port >= FIRST_UNPRIVILEGED)


@contextmanager
def deployed_test_pods(
    clusters: Clusters, probe_set: ProbeSet, needs: Mapping[str, RegionNeeds]
) -> Iterator[tuple[tuple[PolicyPod, ...], tuple[Gap, ...]]]:
    """Run the test pods that the regions need. Yield (running pods, a gap for each pod that did not start).

    Raises:
        ProbeError: no test pod started.
    """
    fleet = clusters.fleet
    planned = [pod for region, needed in needs.items() for pod in plan_test_pods(fleet, probe_set, region, needed)]
    try:
        running, gaps = start_test_pods(clusters, probe_set, planned, ports_to_probe(intent_of(fleet.plan)))
        if not running:
            raise ProbeError(gaps[0].error if gaps else "no probe pod is running, so no test pod was created")
        yield running, gaps
    finally:
        delete_test_pods(clusters, [test_pod.pod for test_pod in planned])


def delete_test_pods(clusters: Clusters, pods: Sequence[ProbePod]) -> None:
    """Delete the pods, ignoring errors: a leftover pod stops at its deadline and the next run deletes it."""
    clusters.each(
        pods,
        lambda pod: pod.region,
        lambda cluster, pod: cluster.delete(deploy.pod_path(pod), grace_seconds=deploy.GRACE_SECONDS),
    )


def define_test_pod(fleet: Fleet, region: str, node: str, role: str, *, kind: PeerKind = PeerKind.ROLE) -> PolicyPod:
    """Define a test pod with a unique name, without creating it."""
    suffix = re.sub(r"[^a-z0-9]+", "-", (role or "no-role").lower())[:12].strip("-")
    name = deploy.pod_name(secrets.token_hex(3), node, suffix)
    return PolicyPod(ProbePod(region, node, namespace_of_test_pod(fleet, None), name, on_host=False), kind, role)


def start_test_pods(
    clusters: Clusters, probe_set: ProbeSet, test_pods: Sequence[PolicyPod], ports: Sequence[int]
) -> tuple[tuple[PolicyPod, ...], tuple[Gap, ...]]:
    """Create the pods and start their listeners. Return (running pods, gaps); the caller must delete the pods."""
    last_nodes = {pod.region: pod.node for pod in probe_set.on_pods()}
    on_last_node = any(test_pod.pod.node_key in last_nodes.items() for test_pod in test_pods)
    with clusters.pod_ip_lock() if on_last_node else nullcontext():
        return _start_test_pods(clusters, probe_set, test_pods, ports)


def _start_test_pods(
    clusters: Clusters, probe_set: ProbeSet, test_pods: Sequence[PolicyPod], ports: Sequence[int]
) -> tuple[tuple[PolicyPod, ...], tuple[Gap, ...]]:
    policy = intent_of(clusters.fleet.plan)
    expires = (datetime.now(UTC) + POD_TTL).isoformat(timespec="seconds")
    selectors, locks = cache(pod_selectors), {region: Lock() for region in clusters.regions}
    batch = deploy.PodBatch(clusters, probe_set)

    def create(cluster: Cluster, test_pod: PolicyPod) -> tuple[NodePorts, ApiError | None]:
        manifest = _manifest(clusters.fleet, policy, test_pod, probe_set.run, expires)
        with locks[cluster.region]:
            selectors(cluster, test_pod.pod.namespace).refuse(manifest["metadata"]["labels"])
        return _expose(cluster, test_pod, batch.create_test_pod(cluster, manifest))

    gaps, created = [], []
    for test_pod, result in clusters.each(test_pods, lambda test_pod: test_pod.pod.region, create):
        if isinstance(result, ProbeError):
            gaps.append(
                Gap.of(test_pod.pod.region, f"{test_pod.role or 'no-role'} test pod", result, test_pod.gap_parts)
            )
            continue
        node_ports, failure = result
        created.append(replace(test_pod, node_ports=node_ports))
        if failure:
            gaps.append(Gap.of(test_pod.pod.region, "NodePorts", failure, (NODE_PORTS,)))
    by_pod = {test_pod.pod.identity: test_pod for test_pod in created}
    running = []

    def start(cluster: Cluster) -> list[tuple[ProbePod, tuple[ProbePod, tuple[tuple[str, int], ...]] | ProbeError]]:
        pods = [test_pod.pod for test_pod in created if test_pod.pod.region == cluster.region]
        timeout = clusters.fleet.plan.budgets.extend(START_TIMEOUT)
        return deploy.start_when_ready(cluster, pods, probe_set.run, timeout, partial(listen_in_new_pod, ports=ports))

    for pod, started in chain.from_iterable(clusters.observe_regions(start, gaps, "policy test pods").values()):
        test_pod = by_pod[pod.identity]
        if isinstance(started, ProbeError):
            subject = f"{test_pod.role or 'no-role'} test pod on node {pod.node}"
            gaps.append(Gap.of(pod.region, subject, started, test_pod.gap_parts, node=pod.node))
        else:
            running.append(replace(test_pod, pod=started[0], listeners=started[1]))
    order = {test_pod.pod.identity: index for index, test_pod in enumerate(test_pods)}
    running.sort(key=lambda test_pod: order[test_pod.pod.identity])
    return tuple(running), tuple(gaps)


def pick_nodes(probe_set: ProbeSet, region: str) -> list[str]:
    """Return the names of two of the region's nodes with probe pods; one name twice if there is one, [] if none."""
    nodes = list(dict.fromkeys(pod.node for pod in probe_set.on_pods() if pod.region == region))
    return [nodes[0], nodes[1 % len(nodes)]] if nodes else []


def matrix_manifests(fleet: Fleet, policy: PolicyPlan, probe_set: ProbeSet) -> list[KubeObject]:
    """Return the Pod manifests of the policy test pods for all roles and regions, without creating them."""
    regions = dict.fromkeys(pod.region for pod in probe_set.on_pods())
    needs = RegionNeeds(roles_with_test_pods(policy))
    planned = [test_pod for region in regions for test_pod in plan_test_pods(fleet, probe_set, region, needs)]
    return [_manifest(fleet, policy, test_pod, probe_set.run, probe_set.expires) for test_pod in planned]


def roles_with_test_pods(policy: PolicyPlan) -> list[str]:
    """Return the names of the policy roles that get test pods: the database, and the roles that name no namespace.

    The client role gets none, because the probe pods act as clients.
    """
    others = (role.name for role in policy.roles if role.name not in (DATABASE, CLIENT) and not role.namespaces)
    return [DATABASE, *others]


def plan_test_pods(fleet: Fleet, probe_set: ProbeSet, region: str, needs: RegionNeeds) -> list[PolicyPod]:
    """Define the test pods of a region, on two nodes that have probe pods; none if there is no such node.

    The pod without a role runs on the same node as the database test pod whose NodePort it probes. There are two
    reasons: a firewall may close the NodePorts of other nodes, and policy always admits traffic from a pod's own node.
    """
    policy, nodes = intent_of(fleet.plan), pick_nodes(probe_set, region)
    if not nodes:
        return []
    node, other_node = sorted(nodes, key=lambda node: node not in needs.scan_nodes)
    no_role = replace(define_test_pod(fleet, region, node, "", kind=PeerKind.NO_ROLE), net_raw=may_spoof(fleet))
    database = replace(define_test_pod(fleet, region, node, DATABASE), relabelled=True)
    scanners = (
        replace(define_test_pod(fleet, region, scan_node, "", kind=PeerKind.NO_ROLE), scan_only=True)
        for scan_node in sorted(set(needs.scan_nodes) - {node})
    )
    pods = [
        *(define_test_pod(fleet, region, other_node, role) for role in needs.roles),
        _with_node_ports(fleet, no_role, (undeclared_port(policy),)),
        _with_node_ports(fleet, database, _exposed_ports(policy)),
        *scanners,
    ]
    return pods if needs.database else [replace(pod, exposed_ports=()) for pod in pods if pod.role != DATABASE]


def _with_node_ports(fleet: Fleet, test_pod: PolicyPod, ports: tuple[int, ...]) -> PolicyPod:
    """Return the test pod with `exposed_ports` set to `ports`, or to () if host-network probes are disabled."""
    return replace(test_pod, exposed_ports=ports if Capability.NODE_PROBES in fleet.effective_capabilities else ())


def _exposed_ports(policy: PolicyPlan) -> tuple[int, ...]:
    """Return the ports to expose as NodePorts: one that policy allows to the database, and one that it does not."""
    declared = next((port for flow in policy.allow if flow.target == DATABASE for port in flow.ports), UNDECLARED_PORT)
    return tuple(dict.fromkeys((declared, undeclared_port(policy))))


def _expose(cluster: Cluster, test_pod: PolicyPod, created: KubeObject) -> tuple[NodePorts, ApiError | None]:
    """Create a test pod's NodePort Service, if it needs one. Return its (port, NodePort) pairs and any API error."""
    try:
        return (
            open_node_ports(cluster, test_pod.pod, created, test_pod.exposed_ports) if test_pod.exposed_ports else ()
        ), None
    except ApiError as error:
        return (), error


def _manifest(fleet: Fleet, policy: PolicyPlan, test_pod: PolicyPod, run: str, expires: str) -> KubeObject:
    manifest = deploy.pod_manifest(fleet, test_pod.pod, run, expires)
    labels = policy.labels(test_pod.role, test_pod.pod.region) if test_pod.role else dict(test_pod.labels)
    run_labels = {deploy.OWNED: "true", deploy.RUN: run, deploy.ROLE: TEST_POD_ROLE, POD_NAME_LABEL: test_pod.pod.name}
    manifest["metadata"]["labels"] = labels | run_labels
    manifest["spec"].pop("serviceAccountName", None)  # that of the client role
    manifest["spec"]["securityContext"]["sysctls"].append(_PORT_START)
    manifest["spec"] |= {"readinessGates": [_NEVER_READY], "activeDeadlineSeconds": int(POD_TTL.total_seconds())}
    if test_pod.net_raw:
        deploy.grant_net_raw(manifest["spec"])
    return with_settings(manifest, fleet.pod_settings)


def listen_in_new_pod(
    cluster: Cluster, pod: ProbePod, *, ports: Sequence[int]
) -> tuple[ProbePod, tuple[tuple[str, int], ...]]:
    """Start listeners on `ports` in a new test pod, and return (pod, the bound (protocol, port) pairs).

    The returned pod has its first bound TCP port as `tcp_port`, for self-checks.
    """
    listeners = start_listeners(cluster, pod, ports)
    return replace(pod, tcp_port=next(port for protocol, port in listeners if protocol == "TCP")), listeners


def start_listeners(cluster: Cluster, pod: ProbePod, ports: Sequence[int]) -> tuple[tuple[str, int], ...]:
    """Listen on `ports` in a pod with TCP, UDP and SCTP; return the bound (protocol, port) pairs. Raises ProbeError."""
    by_protocol = dict.fromkeys(("tcp", "udp", "sctp"), ports)
    return start_port_listeners(cluster, pod, LISTENER_SUFFIX, by_protocol, ttl=POD_TTL)


def open_node_ports(cluster: Cluster, pod: ProbePod, created: KubeObject, ports: Sequence[int]) -> NodePorts:
    """Create a NodePort Service for TCP ports of a pod, which is garbage-collected with the pod. Raises ApiError.

    `created` is the pod's API object.
    """
    spec = {
        "type": "NodePort",
        "publishNotReadyAddresses": True,  # the pod has a readiness gate
        "selector": {POD_NAME_LABEL: pod.name},
        "ports": [{"name": f"tcp-{port}", "protocol": "TCP", "port": port, "targetPort": port} for port in ports],
    }
    service = cluster.create(
        f"/api/v1/namespaces/{pod.namespace}/services", deploy.owned_service(created, pod.name, spec)
    )
    return tuple((int(port["port"]), int(port["nodePort"])) for port in service["spec"]["ports"])
