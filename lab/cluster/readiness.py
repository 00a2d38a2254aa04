"""Wait until a lab's API servers, dataplane, pods, DNS and egress work.

Runs inside the lab, at start-up or as `python -m meshproof.lab.cluster.readiness FOLDER [SECONDS]`.
Checks must be cheap because they compete with start-up for CPU.
"""

import math
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.cluster.profiles import profile_of
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.kube.reader import AdminReader, UnreadableError
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import API_SERVER_PORT, EGRESS, LabNode, LabRegion, LabTopology
from meshproof.polling import poll

START_TIMEOUT = timedelta(minutes=4)

_POLL_INTERVAL = timedelta(milliseconds=500)
_RESPONSE_TIMEOUT_S = 0.5
_RTF_REJECT = 0x0200
_PROBE_LABEL = "meshproof/run"


class NotReadyError(Exception):
    """A readiness condition does not hold."""


class Deadline:
    """A deadline shared by consecutive waits."""

    def __init__(self, timeout: timedelta) -> None:
        self._end = time.monotonic() + timeout.total_seconds()

    def wait_for(self, check: Callable[..., Any], *arguments: Any) -> None:
        """Retry a check until it passes; at the deadline, raise its last error."""
        poll(
            lambda: check(*arguments),
            until=lambda _: True,
            within=timedelta(seconds=self._end - time.monotonic()),
            wait=_POLL_INTERVAL,
            transient=lambda error: isinstance(error, NotReadyError | UnreadableError),
        )


def await_mesh(folder: LabFolder, topology: LabTopology, timeout: timedelta = START_TIMEOUT) -> None:
    """Wait for the CNI on every node, and for pods, DNS and egress in every region.

    Raises:
        NotReadyError: a condition does not hold at the deadline.
        UnreadableError: an API server does not respond.
    """
    deadline = Deadline(timeout)
    mesh = profile_of(topology).readiness
    plan = database_of(topology.plan)
    for node in topology.nodes:
        deadline.wait_for(mesh.check_node, topology, node)
    for region in topology.regions:
        cluster = AdminReader(folder, region.name, f"https://127.0.0.1:{API_SERVER_PORT + region.index}")
        if plan.operator:
            deadline.wait_for(check_operator, cluster, plan.namespace(region.name))
        deadline.wait_for(check_pods, cluster)
        deadline.wait_for(check_workloads, cluster)
        deadline.wait_for(check_dns, region)
        deadline.wait_for(check_egress, region)


def main_table(node: LabNode) -> frozenset[IPv4Network]:
    """Return the prefixes in the node's main routing table, except reject routes."""
    with netns.inside(node.netns), open("/proc/thread-self/net/route") as table:  # noqa: PTH123 - procfs
        return frozenset(parse_routes(table.read()))


def parse_routes(table: str) -> Iterator[IPv4Network]:
    """Yield the prefixes in /proc/net/route (hexadecimal, host byte order), except reject routes."""
    for line in table.splitlines()[1:]:
        _, destination, _, flags, _, _, _, mask, *_ = line.split()
        if not int(flags, 16) & _RTF_REJECT:
            yield IPv4Network((_host_order(destination), str(_host_order(mask))))


def check_operator(cluster: AdminReader, namespace: str) -> None:
    """Raise NotReadyError until the operator has created the database pod, which no workload's status counts."""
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
        for item in cluster.items(f"/apis/apps/v1/{kind}"):
            _check_replicas(cluster, item, item["spec"]["replicas"], item.get("status", {}).get("readyReplicas", 0))


def _check_replicas(cluster: AdminReader, workload: dict[str, Any], desired: int, ready: int) -> None:
    metadata, status = workload["metadata"], workload.get("status", {})
    name = f"{metadata['namespace']}/{metadata['name']}"
    outdated = status.get("currentRevision") != status.get("updateRevision") or status.get("replicas", 0) > desired
    if outdated or status.get("observedGeneration", math.inf) < metadata.get("generation", 0):
        raise NotReadyError(f"{cluster.region}: {name} is rolling out")
    if not 0 < desired <= ready:
        raise NotReadyError(f"{cluster.region}: {name} has {ready} of {desired} replicas ready")


def check_dns(region: LabRegion) -> None:
    """Raise NotReadyError unless a node can resolve a name through the DNS ClusterIP."""
    name = region.plan.api_service_name
    address = region.plan.dns_address
    with netns.open_socket(region.nodes[-1].netns, socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(_RESPONSE_TIMEOUT_S)
        try:
            client.connect((str(address), 53))
            client.send(_dns_query(name))
            response = client.recv(512)
        except OSError as error:
            raise NotReadyError(f"{region.name}: DNS query to {address} failed: {error}") from None
    rcode = response[3] & 0x0F
    if rcode:
        raise NotReadyError(f"{region.name}: DNS at {address} returned RCODE {rcode} for {name}")


def check_egress(region: LabRegion) -> None:
    """Raise NotReadyError unless a node reaches the egress target, SNATed to its public address."""
    node = region.nodes[-1]
    with netns.open_socket(node.netns, socket.AF_INET, socket.SOCK_STREAM) as client:
        client.settimeout(_RESPONSE_TIMEOUT_S)
        try:
            client.connect((str(EGRESS.address), EGRESS.port))
            source = client.recv(64).decode().strip()
        except OSError as error:
            raise NotReadyError(f"{node.name} cannot connect to {EGRESS.address}: {error}") from None
    if source != str(node.public_address):
        raise NotReadyError(f"{node.name} reached {EGRESS.address} from {source}, expected {node.public_address}")


def _host_order(digits: str) -> IPv4Address:
    return IPv4Address(struct.pack("=I", int(digits, 16)))


def _dns_query(name: str) -> bytes:
    """Encode an A query (RFC 1035, section 4.1)."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack("!6H", 1, 0x0100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1)


def main(folder: LabFolder, timeout: timedelta = START_TIMEOUT) -> int:
    """Wait for the lab and return the exit code; on timeout, print the unmet condition to stderr."""
    try:
        await_mesh(folder, folder.topology(), timeout)
    except (NotReadyError, UnreadableError) as error:
        print(error, file=sys.stderr)  # noqa: T201
        return 1
    return 0


if __name__ == "__main__":
    # Profiles raise the NotReadyError of the imported module, which `__main__` would not catch.
    from meshproof.lab.cluster import readiness

    sys.exit(readiness.main(LabFolder(Path(sys.argv[1])), *(timedelta(seconds=float(each)) for each in sys.argv[2:])))
