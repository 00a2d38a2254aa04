"""Generate a fault from a seed: a class of traffic between two nodes, a direction, a place and an action."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network
from random import Random

from meshproof.analysis.trace import Hop
from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.layer import Layer
from meshproof.model.subjects import NodeRef, PodRef
from tests.trials.faults.model import Fault, NftFilter, Step
from tests.trials.faults.steps.cloud import router_location
from tests.trials.faults.steps.database_client import pod_location
from tests.trials.faults.steps.node import RunProcess, chain, ip_add, python
from tests.trials.faults.steps.tunnel import tunnel_of

PREFIX = "seed-"
DATABASE_PORT = 8080
"""A declared port on which the lab's database does not depend."""

CLIENT_PORTS = "32768-60999"
PROBE_PORTS = "20000-25999"
"""The listeners of the probe pods, and no Service."""

HEADER_LENGTHS = 20, 24
"""Of an IPv4 header without and with the option that traces use, in bytes. A firewall finds the ports after either."""

_FLOW = {"name": "database-to-peers", "from": "database", "to": "database", "port": DATABASE_PORT}
_ECHO = """
import socket, sys
tcp, udp = socket.create_server(("", int(sys.argv[1])), backlog=4096), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(tcp.getsockname())
while True:
    udp.sendto(*udp.recvfrom(1))
"""
_COUNT_FAILURES = """
import socket, sys
from concurrent.futures import ThreadPoolExecutor
protocol, address, port = sys.argv[1:]
def exchange():
    with socket.socket(type=socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM) as sock:
        sock.settimeout(0.9)
        sock.connect((address, int(port)))
        if protocol == "udp":
            sock.send(b"x"), sock.recv(1)
with ThreadPoolExecutor(4) as pool:
    print(sum(bool(future.exception()) for future in [pool.submit(exchange) for _ in range(4)]))
"""


def generate(lab: LabTopology, seed: int) -> Fault:
    """Return the random network fault "seed-N" between two regions. The same seed and profile give the same fault."""
    random = Random(f"{lab.profile}/{seed}")  # noqa: S311 - it must be reproducible
    regions, action = random.sample(lab.regions, 2), random.choice(("drop", "reject", "lose", "misroute", "rewrite"))
    database, reply = random.choice((True, False)), random.choice((True, False))
    # The probe pods do not exist yet when a fault is planted.
    hops = list(Hop) if database else [Hop.SOURCE_NODE, Hop.NETWORK, Hop.TARGET_NODE]
    if database and action == "misroute":  # a pod routes only what it sends
        hops.remove(Hop.SOURCE_POD if reply else Hop.TARGET_POD)
    source, target = (region.nodes[-1] if database else random.choice(region.nodes) for region in regions)
    return _Choice(
        lab=lab,
        seed=seed,
        source=source,
        target=target,
        router=random.choice(regions),
        protocol="tcp" if database else random.choice(("tcp", "udp")),
        database=database,
        reply=reply,
        hop=random.choice(hops),
        action=action,
        in_flows=database and (action == "lose" or random.choice((True, False))),  # no policy check measures loss
    ).fault()


@dataclass(frozen=True)
class _Choice:
    """The random parameters of a generated network fault.

    If `database` is set, the fault affects traffic between database pods, and otherwise traffic to `PROBE_PORTS`. The
    environment file declares the database traffic under `policy` and, with `in_flows`, also under `flows`.
    """

    lab: LabTopology
    seed: int
    source: LabNode
    target: LabNode
    router: LabRegion
    protocol: str
    database: bool
    reply: bool
    hop: Hop
    action: str
    in_flows: bool

    def fault(self) -> Fault:
        """Build the fault from these parameters. Unless it targets the database, it also starts an echo server."""
        echo = RunProcess(self._pod(self.target), lambda _admin: python(_ECHO, str(self._port)))
        flow = f"{self.protocol} {self._ports} from {self.source.name} to {self.target.name}"
        region, pod = self._node.region, self._location.rpartition("/")[2]
        place = PodRef(region, pod) if self._in_pod else NodeRef(region, self._node.name)
        return Fault(
            name=f"{PREFIX}{self.seed}",
            summary=f"{self.action} at {self._location}: {'replies' if self.reply else 'requests'} of {flow}",
            layer=Layer.FIB if self.action == "misroute" else Layer.POLICY,
            requirement=self._requirement,
            steps=(*(() if self.database else (echo,)), *self._steps()),
            confirm=self._confirm,
            database=self.database,
            flows=(_FLOW,) if self.in_flows else (),
            hop=Hop.NETWORK.value if self.hop is Hop.NETWORK else place,
        )

    @property
    def _requirement(self) -> str:
        if self.database:
            return "NET-FLOW-001" if self.in_flows else "NET-POL-005"
        return "NET-POD-015" if self.action == "lose" else "NET-POD-002"

    @property
    def _port(self) -> int:
        return DATABASE_PORT if self.database else 21000 + self.seed % 4000

    @property
    def _ports(self) -> str:
        return str(DATABASE_PORT) if self.database else PROBE_PORTS

    @property
    def _node(self) -> LabNode:
        return self.source if self.hop in (Hop.SOURCE_POD, Hop.SOURCE_NODE) else self.target

    @property
    def _in_pod(self) -> bool:
        return self.hop in (Hop.SOURCE_POD, Hop.TARGET_POD)

    @property
    def _location(self) -> str:
        if self.hop is Hop.NETWORK:
            return router_location(self.router)
        return self._pod(self._node) if self._in_pod else node_location(self._node)

    def _pod(self, node: LabNode) -> str:
        database = self.lab.plan.database if self.database else None
        return pod_location(database, node.region) if database else f"{node.region}/demo-{node.number}-1"

    def _steps(self) -> Iterator[Step]:
        sender, receiver = (self.target, self.source) if self.reply else (self.source, self.target)
        if self.action != "misroute" or self.hop is Hop.NETWORK:
            hook = "forward" if not self._in_pod else "output" if self._node == sender else "input"
            if (hook, self.action) == ("input", "rewrite"):
                hook = "prerouting"  # by the input hook, early demux has found a reply's socket
            rules = (self._nft_rule(sender, receiver, length) for length in HEADER_LENGTHS)
            yield NftFilter(self._location, chain(hook, "; ".join(rules)))
            return
        table, gateway = 1000 + self.seed, self.lab.region(self._node.region).gateway
        sport, dport = (self._ports, CLIENT_PORTS) if self.reply else (CLIENT_PORTS, self._ports)
        selectors = f"from {sender.block} to {receiver.block} ipproto {self.protocol} sport {sport} dport {dport}"
        next_hop = "dev lo" if self._in_pod else f"via {gateway}"
        yield ip_add(self._location, "route", f"default {next_hop} table {table}")
        yield ip_add(self._location, "rule", f"{selectors} lookup {table}")

    def _nft_rule(self, sender: LabNode, receiver: LabNode, header_length: int) -> str:
        """Return the nftables rule that applies the fault's `action`, such as "drop", from `sender` to `receiver` pods.

        It matches packets with an IP header of `header_length` bytes. It finds header fields by offset, which also
        works inside the tunnel.
        """
        tunnel = tunnel_of(self.lab) if self.hop is Hop.NETWORK else None
        start = 0 if tunnel is None else 50 if tunnel.port else 20

        def field(offset: int, size: int) -> str:
            return f"@nh,{8 * (start + offset)},{8 * size}"

        server_port, client_port = (field(header_length, 2), field(header_length + 2, 2))[:: 1 if self.reply else -1]
        matches = (
            tunnel.nft_match if tunnel else "meta nfproto ipv4",
            f"{field(0, 1)} {0x40 + header_length // 4}",  # the version and the length in words
            f"{field(9, 1)} {socket.IPPROTO_TCP if self.protocol == 'tcp' else socket.IPPROTO_UDP}",
            f"{field(12, 4)} {_as_range(sender.block)} {field(16, 4)} {_as_range(receiver.block)}",
            f"{server_port} {self._ports} {client_port} {CLIENT_PORTS}",
        )
        ports_offset = start + header_length - 20 if tunnel else 0  # from the outer transport header
        server_port_offset = ports_offset + (0 if self.reply else 2)
        statements = {
            "drop": "drop",
            "reject": "reject with icmpx admin-prohibited",
            "lose": "numgen random mod 2 0 drop",
            "misroute": f"ip daddr set {receiver.address + 100}",
            "rewrite": f"@th,{8 * server_port_offset},16 set 9",  # @nh may write only the IP header
        }
        return " ".join((*matches, statements[self.action]))

    def _confirm(self, admin: LabAdmin) -> bool:
        """Return whether the fault is in effect: at least two probes from the source pod to the target pod fail.

        As a positive control, all probes from the target pod to itself must succeed.
        """
        client, server = self._pod(self.source), self._pod(self.target)
        address = admin.run(server, ["hostname", "-I"]).out.split()[0]
        count = python(_COUNT_FAILURES, self.protocol, address, str(self._port))
        return int(admin.run(server, count).out) == 0 and int(admin.run(client, count).out) >= 2


def _as_range(block: IPv4Network) -> str:
    return f"{int(block[0])}-{int(block[-1])}"
