"""Create and delete the temporary test pods, with and without role labels, that probe network policy.

They listen on allowed and denied ports, since a timeout proves a denial only if a listener is bound. The run's regular
probe pods act as database clients.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from threading import Lock

from analysis.core.fleet import Capability, Fleet
from analysis.core.plan import CLIENT, DATABASE, PolicyPlan
from analysis.facts import Gap, Party
from kube.cluster import Cluster, KubeObject
from kube.errors import ApiError, ProbeError
from probes.observers.policy.node_ports import SELECTED, NodePorts, open_node_ports
from probes.runtime import deploy
from probes.runtime.listeners import open_doors
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet
from probes.runtime.selectors import pod_selectors

NODE_PORTS = "node-ports"
"""The gap part for NodePorts that could not be created."""

PART = "policy"
"""The value of the `meshproof/probe` label on test pods."""

DOORS = "policy"
"""Appended to the pod name to form the agent's name for the test listeners."""

LIFE = timedelta(minutes=15)
READY_WITHIN = timedelta(seconds=60)
DOORS_WITHIN = timedelta(seconds=10)

ARBITRARY = 5432
"""The port that represents undeclared ports in tests that probe only a few."""

SPREAD = (22, 53, 80, 443, 2379, 5432, 6443, 10250, 26258)
"""SSH, DNS, HTTP, HTTPS, etcd, PostgreSQL, the Kubernetes API, the kubelet and CockroachDB's separate RPC port."""

_NEVER_READY = {"conditionType": "meshproof/never-ready"}
"""Nothing sets this condition. It guards against a Service or PodDisruptionBudget that is created after the pod."""

FIRST_UNPRIVILEGED = 1024
_PORT_START = {"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}
"""Allows binding ports below 1024. Every Pod Security level permits this sysctl."""


@dataclass(frozen=True)
class Actor:
    """A test pod that sends and receives probes.

    Attributes:
        role: its role in the policy intent, or "".
        listeners: (protocol, port) of each started listener.
        exposed_ports: TCP ports to expose through a NodePort Service.
        node_ports: the NodePorts allocated for them.
        net_raw: grant CAP_NET_RAW, to spoof source addresses.
        labels: custom labels for probing a witness flow; only used without a role.
    """

    pod: ProbePod
    party: Party
    role: str = ""
    doors: tuple[tuple[str, int], ...] = ()
    entrances: tuple[int, ...] = ()
    node_ports: NodePorts = ()
    crafts: bool = False
    labels: tuple[tuple[str, str], ...] = ()

    @property
    def doors_name(self) -> str:
        """The agent's name for the test listeners, distinct from that of a probe pod's regular listeners."""
        return f"{self.pod.name}-{DOORS}"


@dataclass(frozen=True)
class Cast:
    """The running test pods.

    Attributes:
        test_pods: the pods of the test matrix by region, followed by the regular probe pods.
        to_relabel: one pod per region that gets the database labels later.
        to_recreate: one database test pod per region that is deleted and recreated.
        gaps: pods, listeners and NodePorts that could not be set up.
    """

    actors: tuple[Actor, ...]
    newcomers: tuple[Actor, ...] = ()
    leaving: tuple[Actor, ...] = ()
    gaps: tuple[Gap, ...] = ()


def may_craft(fleet: Fleet) -> bool:
    """Return whether test pods may have CAP_NET_RAW: only with `probes.capture`, and only in the probe namespace."""
    policy = fleet.plan.policy
    in_probe_namespace = policy is not None and policy.namespace in ("", fleet.probe_namespace)
    return in_probe_namespace and Capability.PACKET_CAPTURE in fleet.capabilities


def ports_to_try(policy: PolicyPlan) -> tuple[int, ...]:
    """Return the declared ports, their adjacent ports and some well-known ports."""
    allowed = {port for flow in policy.allow for port in flow.ports}
    neighbours = {port + step for port in allowed for step in (-1, 1) if 0 < port + step < 1 << 16}
    return tuple(sorted(allowed | neighbours | set(SPREAD)))


@contextmanager
def cast(mesh: Mesh, probe_set: ProbeSet) -> Iterator[Cast]:
    """Run the test pods for the duration of the context. A pod that does not start becomes a gap.

    Each region uses two nodes, each with a database pod and a probe pod. The first also has a pod without a role, the
    second a pod of every other role.

    Raises:
        ProbeError: no test pod started.
    """
    policy = mesh.fleet.plan.policy
    assert policy is not None
    planned, extras = _wanted(mesh.fleet, policy, probe_set), _extras(mesh.fleet, probe_set)
    try:
        yield _opened(mesh, policy, probe_set, planned, extras)
    finally:
        remove(mesh, [test_pod.pod for test_pod in (*planned, *extras)])


def remove(mesh: Mesh, pods: Sequence[ProbePod]) -> None:
    """Delete the pods, ignoring errors: a leftover pod stops at its deadline and the next run deletes it."""
    for _pod, _error in mesh.each(
        pods,
        lambda pod: pod.region,
        lambda cluster, pod: cluster.delete(deploy.pod_path(pod), grace_seconds=deploy.GRACE_SECONDS),
    ):
        pass


def new_actor(fleet: Fleet, region: str, node: str, role: str, *, party: Party = Party.ROLE) -> Actor:
    """Define a test pod with a unique name, without creating it."""
    policy = fleet.plan.policy
    assert policy is not None
    suffix = re.sub(r"[^a-z0-9]+", "-", (role or "no-role").lower())[:12].strip("-")
    name = deploy.pod_name(secrets.token_hex(3), node, suffix)
    return Actor(ProbePod(region, node, policy.namespace or fleet.probe_namespace, name, on_host=False), party, role)


def enter(
    mesh: Mesh, probe_set: ProbeSet, test_pods: Sequence[Actor], ports: Sequence[int]
) -> tuple[tuple[Actor, ...], tuple[Gap, ...]]:
    """Create the pods and start their listeners. Return (running pods, gaps); the caller must delete the pods."""
    policy = mesh.fleet.plan.policy
    assert policy is not None
    expires = (datetime.now(UTC) + LIFE).isoformat(timespec="seconds")
    selectors, locks = cache(pod_selectors), {region: Lock() for region in mesh.regions}

    def create(cluster: Cluster, test_pod: Actor) -> tuple[NodePorts, str]:
        manifest = _manifest(mesh.fleet, policy, test_pod, probe_set.run, expires)
        with locks[cluster.region]:
            selectors(cluster, test_pod.pod.namespace).refuse(manifest["metadata"]["labels"])
        return _create(cluster, test_pod, manifest)

    gaps, created = [], []
    for test_pod, result in mesh.each(test_pods, lambda test_pod: test_pod.pod.region, create):
        if isinstance(result, ProbeError):
            gaps.append(Gap(test_pod.pod.region, f"{test_pod.role or 'no-role'} test pod", str(result)))
            continue
        node_ports, failure = result
        created.append(replace(test_pod, node_ports=node_ports))
        if failure:
            gaps.append(Gap(test_pod.pod.region, "NodePorts", failure, (NODE_PORTS,)))
    by_pod = {test_pod.pod.identity: test_pod for test_pod in created}
    running = []
    for region, outcome in mesh.each_region(
        lambda cluster: deploy.start_in(
            cluster,
            mesh,
            [test_pod.pod for test_pod in created if test_pod.pod.region == cluster.region],
            probe_set.run,
            READY_WITHIN,
            partial(_open_in_new, ports=ports),
        )
    ):
        if isinstance(outcome, ProbeError):
            gaps.append(Gap(region, "policy test pods", str(outcome)))
            continue
        for pod, started in outcome:
            test_pod = by_pod[pod.identity]
            if isinstance(started, str):
                gaps.append(Gap(pod.region, f"{test_pod.role or 'no-role'} test pod on node {pod.node}", started))
            else:
                running.append(replace(test_pod, pod=started[0], doors=started[1]))
    order = {test_pod.pod.identity: index for index, test_pod in enumerate(test_pods)}
    running.sort(key=lambda test_pod: order[test_pod.pod.identity])
    return tuple(running), tuple(gaps)


def nodes_of(probe_set: ProbeSet, region: str) -> list[str]:
    """Return two nodes of the region that run probe pods: the same node twice if there is only one, or none."""
    nodes = list(dict.fromkeys(pod.node for pod in probe_set.on_pods() if pod.region == region))
    return [nodes[0], nodes[1 % len(nodes)]] if nodes else []


def _wanted(fleet: Fleet, policy: PolicyPlan, probe_set: ProbeSet) -> list[Actor]:
    planned = []
    others = [role.name for role in policy.roles if role.name not in (DATABASE, CLIENT)]
    for region in (handle.region for handle in fleet.clusters):
        nodes = nodes_of(probe_set, region)
        if not nodes:
            continue
        first, *rest = (new_actor(fleet, region, node, DATABASE) for node in nodes)
        no_role = new_actor(fleet, region, nodes[0], "", party=Party.STRANGER)
        no_role = replace(no_role, entrances=(ARBITRARY,), crafts=may_craft(fleet))
        planned += [replace(first, entrances=_entrances(policy)), *rest, no_role]
        planned += [new_actor(fleet, region, nodes[1], role) for role in others]
    return planned


def _entrances(policy: PolicyPlan) -> tuple[int, ...]:
    """Return one declared and one undeclared database port."""
    declared = next((port for flow in policy.allow if flow.target == DATABASE for port in flow.ports), ARBITRARY)
    return tuple(dict.fromkeys((declared, ARBITRARY)))


def _extras(fleet: Fleet, probe_set: ProbeSet) -> list[Actor]:
    """Define a pod to relabel and a pod to recreate in each region that has probe pods."""
    return [
        test_pod
        for region in (handle.region for handle in fleet.clusters)
        for node in nodes_of(probe_set, region)[1:]
        for test_pod in (
            new_actor(fleet, region, node, "", party=Party.STRANGER),
            new_actor(fleet, region, node, DATABASE),
        )
    ]


def _opened(
    mesh: Mesh, policy: PolicyPlan, probe_set: ProbeSet, planned: Sequence[Actor], extras: Sequence[Actor]
) -> Cast:
    ports = ports_to_try(policy)
    started, gaps = enter(mesh, probe_set, [*planned, *extras], ports)
    extra_ids = {test_pod.pod.identity for test_pod in extras}
    running = [test_pod for test_pod in started if test_pod.pod.identity not in extra_ids]
    changing = [test_pod for test_pod in started if test_pod.pod.identity in extra_ids]
    if not running:
        raise ProbeError(gaps[0].error if gaps else "no probe pod is running, so no test pod was created")
    has_client_role = any(role.name == CLIENT for role in policy.roles)
    probes = []
    for region in mesh.regions:
        for node in dict.fromkeys(nodes_of(probe_set, region)):
            pod = next(pod for pod in probe_set.on_pods() if (pod.region, pod.node) == (region, node))
            probes.append(
                Actor(pod, Party.ROLE if has_client_role else Party.STRANGER, CLIENT if has_client_role else "")
            )
    missing = list(gaps)
    clients = []
    for test_pod, listeners in mesh.each(
        probes,
        lambda test_pod: test_pod.pod.region,
        lambda cluster, test_pod: _open(cluster, test_pod.pod, [port for port in ports if port >= FIRST_UNPRIVILEGED]),
    ):
        if isinstance(listeners, ProbeError):
            missing.append(Gap(test_pod.pod.region, f"listeners of {test_pod.pod.name}", str(listeners)))
        else:
            clients.append(replace(test_pod, doors=listeners))
    return Cast(
        (*running, *clients),
        newcomers=tuple(test_pod for test_pod in changing if test_pod.party is Party.STRANGER),
        leaving=tuple(test_pod for test_pod in changing if test_pod.party is Party.ROLE),
        gaps=tuple(missing),
    )


def _create(cluster: Cluster, test_pod: Actor, manifest: KubeObject) -> tuple[NodePorts, str]:
    """Create the pod and its Service. Return (NodePorts, Service error); raise ApiError if the pod is rejected."""
    created = deploy.create(cluster, test_pod.pod, manifest)
    try:
        return (open_node_ports(cluster, test_pod.pod, created, test_pod.entrances) if test_pod.entrances else ()), ""
    except ApiError as error:
        return (), str(error)


def _manifest(fleet: Fleet, policy: PolicyPlan, test_pod: Actor, run: str, expires: str) -> KubeObject:
    manifest = deploy.pod_manifest(fleet, test_pod.pod, run, expires)
    labels = policy.labels(test_pod.role, test_pod.pod.region) if test_pod.role else dict(test_pod.labels)
    run_labels = {deploy.OWNED: "true", deploy.RUN: run, deploy.ROLE: PART, SELECTED: test_pod.pod.name}
    manifest["metadata"]["labels"] = labels | run_labels
    manifest["spec"]["securityContext"]["sysctls"].append(_PORT_START)
    manifest["spec"] |= {"readinessGates": [_NEVER_READY], "activeDeadlineSeconds": int(LIFE.total_seconds())}
    if test_pod.crafts:
        deploy.let_craft(manifest["spec"])
    return manifest


def _open_in_new(
    cluster: Cluster, pod: ProbePod, *, ports: Sequence[int]
) -> tuple[ProbePod, tuple[tuple[str, int], ...]]:
    """Start the listeners of a new pod and use one of them for its loopback self-check."""
    listeners = _open(cluster, pod, ports)
    return replace(pod, tcp_port=next(port for protocol, port in listeners if protocol == "TCP")), listeners


def _open(cluster: Cluster, pod: ProbePod, ports: Sequence[int]) -> tuple[tuple[str, int], ...]:
    by_protocol = dict.fromkeys(("tcp", "udp", "sctp"), ports)
    return open_doors(cluster, pod, DOORS, by_protocol, life=LIFE, within=DOORS_WITHIN)
