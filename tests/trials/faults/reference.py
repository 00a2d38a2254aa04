"""Measure what works in a lab with plain sockets and the administrator's access, without any code of the suites."""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from urllib3.exceptions import HTTPError

from meshproof.analysis.formation.members import database_of
from meshproof.concurrency import map_concurrently
from meshproof.kube.transport import Transport
from meshproof.lab import state
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.admin import FaultError, RunningLabAdmin
from meshproof.lab.topology import LabNode, LabRegion
from tests.trials.faults.steps.database_client import call_patroni, pod_address, pod_location, run_sql
from tests.trials.faults.steps.node import node_is_not_ready, node_path, python, start_process, stop_process
from tests.trials.faults.steps.objects import PODS, pause_pod

ECHO_PORT = 26000
TIMEOUT = timedelta(seconds=3)

_ECHO = """
import socket, sys, threading
def echo(connection):
    with connection:
        while data := connection.recv(65536):
            connection.sendall(data)
def echo_datagrams():
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.bind(("", int(sys.argv[1])))
    while True:
        udp.sendto(*udp.recvfrom(1))
threading.Thread(target=echo_datagrams).start()
tcp = socket.create_server(("", int(sys.argv[1])))
while True:
    threading.Thread(target=echo, args=tcp.accept()[:1]).start()
"""
_MEASURE = """
import fcntl, json, socket, struct, subprocess, sys
from concurrent.futures import ThreadPoolExecutor
addresses, port, resolver, names, timeout = json.loads(sys.argv[1])
def transfer(address):
    with socket.create_connection((address, port), timeout) as tcp:
        tcp.sendall(bytes(30000))
        assert len(tcp.makefile("rb").read(30000)) == 30000
def exchange(address, port, request):
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(timeout)
        udp.connect((address, port))
        udp.send(request)
        return udp.recv(512)
def send_full_size(address):
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.IPPROTO_IP, 10, 3)  # IP_MTU_DISCOVER, IP_PMTUDISC_PROBE: DF, whatever PMTU is cached
        mtu = struct.unpack_from("i", fcntl.ioctl(udp, 0x8921, struct.pack("40s", b"eth0")), 16)[0]  # SIOCGIFMTU
        route = subprocess.check_output(["ip", "route", "show", "default"], text=True).split()
        mtu = int(route[route.index("mtu") + 1]) if "mtu" in route else mtu  # Cilium subtracts the tunnel header there
        udp.settimeout(timeout)
        udp.connect((address, port))
        udp.send(bytes(mtu - 28))
        udp.recv(1)
def exchange_over_tcp(address, port, request):
    with socket.create_connection((address, port), timeout) as tcp:
        tcp.sendall(struct.pack("!H", len(request)) + request)
        return tcp.makefile("rb").read(14)[2:]
def resolve(name, send):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    response = send(resolver, 53, struct.pack("!6H", 1, 256, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1))
    assert response[3] & 15 == 0 and response[7]
probes = {
    "tcp": (transfer, addresses),
    "udp": (lambda address: exchange(address, port, b"x"), addresses),
    "full-size": (send_full_size, addresses),
    # Several times, because the Service has several backends.
    "dns": (lambda name: resolve(name, exchange), names * 4),
    "dns-over-tcp": (lambda name: resolve(name, exchange_over_tcp), names * 4),
}
with ThreadPoolExecutor(48) as pool:
    sent = [(kind, to, pool.submit(probe, to)) for kind, (probe, targets) in probes.items() for to in targets]
print(json.dumps([(kind, target, not future.exception()) for kind, target, future in sent]))
"""
_CONNECT = """
import json, socket, sys
from concurrent.futures import ThreadPoolExecutor
targets, timeout = json.loads(sys.argv[1])
with ThreadPoolExecutor(48) as pool:
    sent = {name: pool.submit(socket.create_connection, tuple(target), timeout) for name, target in targets.items()}
print(json.dumps([name for name, future in sent.items() if not future.exception()]))
"""


@dataclass(frozen=True)
class LabHealth:
    """A snapshot of what works in a lab (pod traffic, DNS, database, API servers), measured without the checks.

    Attributes:
        traffic: TCP with full-sized segments, and UDP, pass between the pods of all nodes.
        dns: those pods resolve the database's name in every region, over UDP.
        members: the number of database members that a Patroni majority lists as running and that answer a query.
        silent_clusters: the regions whose API servers do not answer.
        is_observable: every API server answers, admits a pod and reaches all its kubelets.
        is_ready: the lab passes its start-up readiness checks: all pods are Ready, and all routes and sessions exist.
        dns_over_tcp: the names of `dns` also resolve over TCP, which only large answers need.
        full_size: datagrams of the pods' MTU arrive. TCP can miss their loss: a veth passes a GSO packet of any size.
        are_nodes_ready: no API server reports a node as not Ready. The pods of such a node leave their Services.
    """

    traffic: bool
    dns: bool
    members: int
    silent_clusters: tuple[str, ...]
    is_observable: bool
    is_ready: bool
    dns_over_tcp: bool = True
    full_size: bool = True
    are_nodes_ready: bool = True


class Reference:
    """Measures a lab's health independently of meshproof's checks.

    Create it while the lab is healthy. It then looks up a sample pod on each node, and can later run commands in these
    pods without an API server.
    """

    def __init__(self, admin: RunningLabAdmin) -> None:
        self._admin = admin
        access = LabAccess(state.find_lab(admin.topology.name))
        self._entries = {
            node: access.command(_sample_pod(node), (), network_only=True) for node in admin.topology.nodes
        }
        self._addresses = [admin.run(_sample_pod(node), ["hostname", "-I"]).out.split()[0] for node in self._entries]

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Run a TCP and UDP echo server in one sample pod of each node for the duration of the block."""
        with ExitStack() as cleanup:
            for node in self._entries:
                pid = start_process(self._admin, _sample_pod(node), python(_ECHO, str(ECHO_PORT)))
                cleanup.callback(stop_process, self._admin, pid)
            yield

    def measure(self) -> LabHealth:
        """Probe pod traffic, DNS, the API servers and the database, and return what works. Call within `listening`.

        Each of its three stages can take about `TIMEOUT`.
        """
        regions = self._admin.topology.regions
        failed = {
            kind for _, sent in map_concurrently(self._send_from, self._entries) for kind, _, ok in sent if not ok
        }
        lists_nodes = partial(self._succeeds, method="GET", path="/api/v1/nodes")
        answering = [region for region, answers in map_concurrently(lists_nodes, regions) if answers]
        is_observable = len(answering) == len(regions)
        is_observable = is_observable and all(result for _, result in map_concurrently(self._can_probe, regions))
        traffic, dns = failed.isdisjoint(("tcp", "udp")), "dns" not in failed
        return LabHealth(
            traffic=traffic,
            dns=dns,
            members=self._count_members(answering),
            silent_clusters=tuple(region.name for region in regions if region not in answering),
            is_observable=is_observable,
            is_ready=is_observable and traffic and dns and self._is_ready(),
            dns_over_tcp="dns-over-tcp" not in failed,
            full_size="full-size" not in failed,
            are_nodes_ready=not any(self._is_not_ready(node) for region in answering for node in region.nodes),
        )

    def connections(self) -> set[str]:
        """Return the probes of `measure` that succeed, and those between database pods. Call within `listening`."""
        works: dict[str, bool] = {}
        for node, sent in map_concurrently(self._send_from, self._entries):
            for kind, target, ok in sent:
                name = f"{node.name} -> {target} ({kind})"
                works[name] = ok and works.get(name, True)
        return {name for name, ok in works.items() if ok} | set(self._database_connections())

    def _database_connections(self) -> Iterator[str]:
        database = database_of(self._admin.plan)
        addresses = {region.name: pod_address(self._admin, region.name) for region in self._admin.plan.regions}
        for source in filter(addresses.get, addresses):
            targets = {
                f"the database pod of {source} -> that of {region} (TCP {port})": (address, port)
                for region, address in addresses.items()
                for port in (database.sql_port, database.console_port)
                if address and region != source
            }
            command = python(_CONNECT, json.dumps([targets, TIMEOUT.total_seconds()]))
            with suppress(FaultError):  # the pod is not running
                yield from json.loads(self._admin.run(pod_location(database, source), command).out)

    def _send_from(self, node: LabNode) -> list[tuple[str, str, bool]]:
        """Return the kind, the target and the success of each probe from a node's sample pod."""
        plan, database = self._admin.plan, database_of(self._admin.plan)
        names = [database.pod_fqdn(region.name, f"{database.service}-0") for region in plan.regions]
        resolver = str(plan.region(node.region).dns_address)
        arguments = json.dumps([self._addresses, ECHO_PORT, resolver, names, TIMEOUT.total_seconds()])
        command = [*self._entries[node], sys.executable, "-I", "-S", "-c", _MEASURE, arguments]
        result = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)
        if result.returncode:
            raise FaultError(f"the reference cannot measure from {node.name}: {result.stderr.strip()[-500:]}")
        return list(json.loads(result.stdout))

    def _can_probe(self, region: LabRegion) -> bool:
        if not all(self._succeeds(region, "GET", f"{node_path(node)}/proxy/healthz") for node in region.nodes):
            return False
        return self._succeeds(region, "POST", PODS, pause_pod(region.nodes[0], "reference"))

    def _succeeds(self, region: LabRegion, method: str, path: str, body: object = None) -> bool:
        transport = Transport(str(self._admin.folder.admin_kubeconfig), region.name)
        query = {"dryRun": "All"} if body else {}
        try:
            return transport.request(method, path, query, body, timeout=TIMEOUT.total_seconds()).status < 300
        except HTTPError:
            return False
        finally:
            transport.close()

    def _count_members(self, regions: Sequence[LabRegion]) -> int:
        """Count the database members that most Patroni instances in `regions` list as running, and that answer a query.

        `regions` are those whose API servers respond. A member in another region cannot be queried, so it counts if it
        is listed as running.
        """
        votes: Counter[str] = Counter()
        views = 0
        for region in regions:
            with suppress(FaultError):  # it has no pod
                members = call_patroni(self._admin, region.name, "/cluster").get("members", ())
                views += bool(members)
                votes.update(member["name"] for member in members if member.get("state") in ("running", "streaming"))
        # A member that is cut off keeps its last list.
        running = {name.partition(".")[2] for name, count in votes.items() if 2 * count > views}
        silent = [name for name, answers in map_concurrently(self._answers_query, running) if not answers]
        return len(running - {region.name for region in regions if region.name in silent})

    def _answers_query(self, region: str) -> bool:
        with suppress(FaultError):
            return run_sql(self._admin, region, "SELECT 1", check=False).code == 0
        return False

    def _is_not_ready(self, node: LabNode) -> bool:
        with suppress(FaultError):
            return node_is_not_ready(node)(self._admin)
        return False

    def _is_ready(self) -> bool:
        with suppress(FaultError):
            self._admin.wait_healthy(TIMEOUT)
            return True
        return False


def _sample_pod(node: LabNode) -> str:
    return f"{node.region}/demo-{node.number}-1"
