"""Wait until a lab's API servers, CNI, pods, DNS and egress work.

Runs inside the lab, at start-up or as `python -m meshproof.lab.kubeadm.readiness FOLDER [SECONDS]`.
Checks must be cheap because they compete with start-up for CPU.

Every check raises NotReadyError until its condition holds.
"""

import json
import math
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.calico import bird
from meshproof.lab.calico.control_plane import TYPHA_LOGS, remote_cluster_name, remote_log_name
from meshproof.lab.cilium.datapath import tunnel_map
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.kube.reader import AdminReader, UnreadableError
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.kernel import KernelError
from meshproof.lab.runtime.paths import LabFolder, host_tree
from meshproof.lab.topology import API_SERVER_PORT, EGRESS, LabNode, LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.plan import DATABASE
from meshproof.polling import poll
from meshproof.provision.lab_options import PolicyPeers

START_TIMEOUT = timedelta(minutes=4)

SCALED_TO_ZERO = "lab.test/scaled-to-zero"
"""Labels a workload that is meant to have no pods."""

_POLL_INTERVAL = timedelta(milliseconds=500)
_RESPONSE_TIMEOUT_S = 0.5
_RTF_REJECT = 0x0200
_PROBE_LABEL = "meshproof/run"

_BIRD_TIMEOUT = timedelta(seconds=0.5)
_IN_SYNC = "in-sync"

_SYNCED = ("nodes", "endpoints", "identities", "services")


class NotReadyError(Exception):
    """A readiness condition does not hold."""


def await_mesh(folder: LabFolder, topology: LabTopology, timeout: timedelta = START_TIMEOUT) -> None:
    """Wait for the CNI on every node, and for pods, DNS and egress in every region.

    Raises:
        NotReadyError: a condition does not hold after `timeout` times the lab's slowdown.
        UnreadableError: an API server does not respond.
    """
    deadline = time.monotonic() + timeout.total_seconds() * topology.slowdown

    def wait_for(check: Callable[..., None], *arguments: object) -> None:
        poll(
            lambda: check(*arguments),
            until=lambda _: True,
            within=timedelta(seconds=deadline - time.monotonic()),
            wait=_POLL_INTERVAL,
            transient=lambda error: isinstance(error, NotReadyError | UnreadableError),
        )

    by_cni = {Cni.CALICO_BGP: check_calico_node, Cni.CILIUM_CLUSTERMESH: check_cilium_node}
    check_node = by_cni[topology.cni] if topology.simulated_cni else check_native_node
    plan = database_of(topology.plan)
    for node in topology.nodes:
        wait_for(check_node, topology, node)
    for region in topology.regions:
        cluster = AdminReader(folder, region.name, f"https://127.0.0.1:{API_SERVER_PORT + region.index}")
        if plan.operator:
            wait_for(check_operator, cluster, plan.namespace(region.name))
        wait_for(check_pods, cluster)
        wait_for(check_workloads, cluster)
        wait_for(check_dns, region)
        wait_for(check_egress, region)


def check_native_node(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless the node reaches kube-dns in every region, through kube-proxy and the VPC routes."""
    for region in topology.regions:
        with _client(node, socket.SOCK_STREAM, f"{node.name} cannot connect to kube-dns of {region.name}") as client:
            client.connect((str(region.plan.dns_address), 53))


@contextmanager
def _client(node: LabNode, kind: int, failure: str) -> Iterator[socket.socket]:
    """Yield a socket of type `kind`, such as SOCK_STREAM, in a node's network namespace.

    An OSError in the block becomes a NotReadyError whose message starts with `failure`.
    """
    with netns.open_socket(node.netns, socket.AF_INET, kind) as client:
        client.settimeout(_RESPONSE_TIMEOUT_S)
        try:
            yield client
        except OSError as error:
            raise NotReadyError(f"{failure}: {error}") from None


def check_routes(node: LabNode, expected: Sequence[IPv4Network]) -> None:
    """Raise NotReadyError if the node's main routing table lacks a route to a prefix in `expected`.

    Reject routes, such as `unreachable`, do not count.
    """
    with netns.inside(node.netns):
        rows = [line.split() for line in Path("/proc/thread-self/net/route").read_text().splitlines()[1:]]
    routes = {
        IPv4Network((_host_order(destination), str(_host_order(mask))))
        for _, destination, _, flags, _, _, _, mask, *_ in rows
        if not int(flags, 16) & _RTF_REJECT
    }
    if missing := [cidr for cidr in expected if cidr not in routes]:
        raise NotReadyError(f"{node.name} has no route to {missing[0]} ({len(missing)}/{len(expected)} missing)")


def check_operator(cluster: AdminReader, namespace: str) -> None:
    """Raise NotReadyError unless the stand-in for the CockroachDB operator has created a database pod.

    `check_workloads` would miss that pod, because no StatefulSet or Deployment owns it.
    """
    if not cluster.items(f"/api/v1/namespaces/{namespace}/pods?labelSelector=app=cockroachdb"):
        raise NotReadyError(f"{cluster.region}: the operator has created no pod in namespace {namespace}")


def check_pods(cluster: AdminReader) -> None:
    """Raise NotReadyError unless all pods are Ready, except probe pods."""
    for pod in cluster.items(f"/api/v1/pods?labelSelector=!{_PROBE_LABEL}"):
        if not is_ready(pod) or "deletionTimestamp" in pod["metadata"]:
            name = f"{pod['metadata']['namespace']}/{pod['metadata']['name']}"
            phase = pod.get("status", {}).get("phase", "unknown")
            reason = pod.get("status", {}).get("message", "")
            raise NotReadyError(f"{cluster.region}: pod {name} is {phase}, not ready{reason and f': {reason}'}")


def check_workloads(cluster: AdminReader) -> None:
    """Raise NotReadyError unless all workloads report every replica ready."""
    for item in cluster.items("/apis/apps/v1/daemonsets"):
        status = item.get("status", {})
        _check_replicas(cluster, item, status.get("desiredNumberScheduled", 0), status.get("numberReady", 0))
    for kind in ("deployments", "statefulsets"):
        for item in cluster.items(f"/apis/apps/v1/{kind}?labelSelector=!{SCALED_TO_ZERO}"):
            _check_replicas(cluster, item, item["spec"]["replicas"], item.get("status", {}).get("readyReplicas", 0))


def _check_replicas(cluster: AdminReader, workload: dict[str, Any], desired: int, ready: int) -> None:
    metadata, status = workload["metadata"], workload.get("status", {})
    name = f"{metadata['namespace']}/{metadata['name']}"
    outdated = status.get("currentRevision") != status.get("updateRevision") or status.get("replicas", 0) > desired
    outdated |= status.get("updatedNumberScheduled", 0) < status.get("desiredNumberScheduled", 0)
    if outdated or status.get("observedGeneration", math.inf) < metadata.get("generation", 0):
        raise NotReadyError(f"{cluster.region}: {name} is rolling out")
    if not 0 < desired <= ready:
        raise NotReadyError(f"{cluster.region}: {name} has {ready} of {desired} replicas ready")


def check_dns(region: LabRegion) -> None:
    """Raise NotReadyError unless a node can resolve a name through the DNS ClusterIP."""
    name = region.plan.api_service_name
    address = region.plan.dns_address
    with _client(region.nodes[-1], socket.SOCK_DGRAM, f"{region.name}: DNS query to {address} failed") as client:
        client.connect((str(address), 53))
        client.send(_dns_query(name))
        response = client.recv(512)
    rcode = response[3] & 0x0F
    if rcode:
        raise NotReadyError(f"{region.name}: DNS at {address} returned RCODE {rcode} for {name}")


def check_egress(region: LabRegion) -> None:
    """Raise NotReadyError unless a node reaches the egress target, SNATed to its public address."""
    node = region.nodes[-1]
    with _client(node, socket.SOCK_STREAM, f"{node.name} cannot connect to {EGRESS.address}") as client:
        client.connect((str(EGRESS.address), EGRESS.port))
        source = client.recv(64).decode().strip()
    if source != str(node.public_address):
        raise NotReadyError(f"{node.name} reached {EGRESS.address} from {source}, expected {node.public_address}")


def _host_order(digits: str) -> IPv4Address:
    return IPv4Address(struct.pack("=I", int(digits, 16)))


def _dns_query(name: str) -> bytes:
    """Encode an A query (RFC 1035, section 4.1)."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack("!6H", 1, 0x0100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1)


def check_calico_node(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless a node's routes, BGP sessions and (on a control plane node) federation are up."""
    blocks = [other.block for other in topology.nodes if other is not node]
    services = [region.plan.service_cidr for region in topology.regions if region.name != node.region]
    check_routes(node, blocks + services)
    check_sessions(topology, node)
    if node.is_control_plane and topology.policy_peers is PolicyPeers.FEDERATION:
        check_federation(topology, topology.region(node.region))


def check_sessions(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless the node's BGP sessions with reflectors and their clients are Established."""
    region = topology.region(node.region)
    remote_reflectors = sum(len(other.reflectors) for other in topology.neighbours(region.name))
    expected = len(region.nodes) - 1 + remote_reflectors if node.is_reflector else len(region.reflectors)
    try:
        reply = bird.query(host_tree(node.name) / bird.BIRD_SOCKET.lstrip("/"), "show protocols", _BIRD_TIMEOUT)
    except bird.BirdError as error:
        raise NotReadyError(f"BIRD on {node.name} does not respond: {error}") from None
    sessions = [line for line in reply.lines if " BGP " in line]
    established = sum("Established" in line for line in sessions)
    if established != expected:
        raise NotReadyError(f"{node.name} has {established} of {expected} BGP sessions established")


def check_federation(topology: LabTopology, region: LabRegion) -> None:
    """Raise NotReadyError unless the region's most recent Typha log reports every remote cluster as in sync."""
    logs = [log for node in region.nodes for log in (host_tree(node.name) / TYPHA_LOGS).glob("*.log")]
    text = max(logs, key=lambda log: log.stat().st_mtime).read_text() if logs else ""
    for other in topology.regions:
        name = remote_log_name(remote_cluster_name(other.name))
        lines = [line for line in text.splitlines() if name in line]
        if other is not region and not (lines and _IN_SYNC in lines[-1]):
            raise NotReadyError(
                f"Typha in {region.name} is not in sync with {other.name}: {lines[-1] if lines else 'no log entry'}"
            )


def check_cilium_node(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless a node's routes, tunnels, remote clusters and policy enforcement are ready."""
    check_routes(node, [other.block for other in topology.nodes])
    check_tunnels(topology, node)
    check_remote_clusters(topology, node)
    check_policy(topology, node)


def check_tunnels(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless the tunnel map has every other node's pod CIDR, with that node's IP."""
    expected = {other.block: other.address for other in topology.nodes if other is not node}
    try:
        tunnels = {entry.prefix: entry.endpoint for entry in tunnel_map(node.netns)}
    except KernelError as error:
        raise NotReadyError(str(error)) from None
    missing = [block for block, address in expected.items() if tunnels.get(block) != address]
    if missing:
        raise NotReadyError(f"{node.name} has no tunnel for {missing[0]} ({len(missing)}/{len(expected)} missing)")


def check_remote_clusters(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless the agent reports every remote cluster as ready and fully synced."""
    status = _query_json(node, "status")
    clusters = {cluster["name"]: cluster for cluster in status.get("cluster-mesh", {}).get("clusters", ())}
    for region in topology.regions:
        if region.name != node.region:
            name = str(region.plan.cluster_name)
            if not _is_synced(clusters.get(name, {})):
                message = clusters.get(name, {}).get("status", "not configured")
                raise NotReadyError(f"the agent on {node.name} is not in sync with cluster {name}: {message}")


def check_policy(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless the agent enforces ingress and egress policy on the node's database pods."""
    intent = topology.plan.policy
    if intent is None:
        return
    expected = {f"k8s:{key}={value}" for key, value in intent.labels(DATABASE, node.region).items()}
    for endpoint in _query_json(node, "endpoint", "list"):
        status = endpoint["status"]
        if expected <= set(status["identity"]["labels"]) and status["policy"]["realized"]["policy-enabled"] != "both":
            pod = status["external-identifiers"]["k8s-pod-name"]
            raise NotReadyError(f"the agent on {node.name} does not enforce policy on {pod}")


def _query_json(node: LabNode, *args: str) -> Any:
    """Send a `cilium-dbg` command to the socket of the node's agent, and return its parsed JSON output."""
    try:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(_RESPONSE_TIMEOUT_S)
            sock.connect(str(host_tree(node.name) / "var/run/cilium/cilium.sock"))
            sock.sendall(json.dumps({"argv": ["cilium-dbg", *args, "-o", "json"]}).encode() + b"\n")
            with sock.makefile("rb") as stream:
                return json.loads(json.loads(stream.readline())["out"])
    except (OSError, ValueError) as error:
        raise NotReadyError(f"the agent on {node.name} does not respond: {error}") from None


def _is_synced(cluster: dict[str, Any]) -> bool:
    synced = cluster.get("synced") or {}
    return bool(cluster.get("ready")) and all(synced.get(resource) for resource in _SYNCED)


def main(folder: LabFolder, timeout: timedelta = START_TIMEOUT) -> int:
    """Wait until the lab is ready and return 0; on timeout, print the unmet condition to stderr and return 1."""
    try:
        await_mesh(folder, folder.topology(), timeout)
    except (NotReadyError, UnreadableError) as error:
        print(error, file=sys.stderr)  # noqa: T201
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(LabFolder(Path(sys.argv[1])), *(timedelta(seconds=float(argument)) for argument in sys.argv[2:])))
