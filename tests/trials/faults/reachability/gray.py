"""Gray failures on any CNI (NET-POD-015 to NET-POD-023): every ping works, and a database suffers."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import (
    DATABASE_POD_DOWN,
    DNS_SAMPLES,
    MESH_PATHS,
    OVERLAY_DOWN,
    PATH_QUALITY,
    ids,
)
from tests.trials.faults.model import Fault, NftFilter
from tests.trials.faults.steps.cloud import drop_in_vpc, router_location
from tests.trials.faults.steps.database_client import pod_address
from tests.trials.faults.steps.node import (
    chain,
    command_succeeds,
    drop_in_region,
    drop_on_node,
    ip_add,
    kernel_routes,
    limit_rate,
    match_pod_traffic,
    python,
)
from tests.trials.faults.steps.tunnel import TunRelay, tunnel_of

_THROUGHPUT = frozenset({"NET-POD-013", "NET-POD-019", "NET-MTU-003"})
_RANDOM_LOSS = (
    MESH_PATHS | DNS_SAMPLES | _THROUGHPUT | {"NET-POD-006", "NET-POD-008", "NET-POD-022", "NET-MTU-004", "NET-MTU-009"}
)
"""The requirements that random loss can fail now and then, because their checks send only a few packets."""

_LOSSY_UNDERLAY = _RANDOM_LOSS | ids("NET-UNDR", 6, 7, 8, 10, 11, 14)

_CONNTRACK = "/proc/sys/net/netfilter/nf_conntrack_"


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the gray failures, which leave ping working: packet loss, delay, rate limits, conntrack and port faults."""
    for kind in (_loss, _blackouts, _ecmp, _delay, _shaping, _state_tables, _database_ports, _database_routes):
        yield from kind(lab)
    yield from _real_clients(lab)


def _percent(share: int) -> str:
    return f"numgen random mod 100 < {share}"


def _link(a: object, b: object) -> str:
    return " <-> ".join(sorted((str(a), str(b))))


def _filtered(
    name: str, summary: str, requirement: str, layer: Layer, place: str, *steps: NftFilter, follows: frozenset[str]
) -> Fault:
    return Fault(name, summary, layer, requirement, steps, follows=follows, place=place)


def _loss(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    a, b, control_plane = first.nodes[1], third.nodes[1], second.nodes[0]
    yield _filtered(
        "loss-between-regions",
        f"3% of the packets from {first.name} to {second.name} are lost",
        "NET-POD-015",
        Layer.UNDERLAY,
        f"{first.name} -> {second.name}",
        drop_in_vpc(first, f"ip daddr {second.plan.network} {_percent(3)}"),
        follows=_LOSSY_UNDERLAY,
    )
    yield _filtered(
        "loss-on-one-node-pair",
        f"5% of the pod packets from {a.ref} to {b.ref} are lost",
        "NET-POD-015",
        Layer.ENCAPSULATION,
        f"{a.ref} -> {b.ref}",
        drop_on_node(a, f"ip saddr {a.block} ip daddr {b.block} {_percent(5)}"),
        follows=_RANDOM_LOSS,
    )
    yield _filtered(
        "tcp-loss-to-control-plane-node",
        f"4% of the TCP packets to the pods of {control_plane.ref} are lost; ICMP and UDP are not",
        "NET-POD-015",
        Layer.ENCAPSULATION,
        f"any node -> {control_plane.ref}",
        drop_on_node(control_plane, f"ip daddr {control_plane.block} meta l4proto tcp {_percent(4)}"),
        follows=_THROUGHPUT | {"NET-POD-022"},
    )
    yield _filtered(
        "udp-loss-between-regions",
        f"5% of the UDP packets from the pods of {third.name} to those of {first.name} are lost",
        "NET-POD-015",
        Layer.ENCAPSULATION,
        _link(first.name, third.name),
        *drop_in_region(third, f"{match_pod_traffic(third, first)} meta l4proto udp {_percent(5)}"),
        follows=_RANDOM_LOSS - _THROUGHPUT,
    )
    yield _filtered(
        "new-connections-dropped",
        f"{b.ref} drops 10% of the new pod connections, as with a conntrack table at its limit",
        "NET-POD-015",
        Layer.ENCAPSULATION,
        b.ref,
        drop_on_node(b, f"meta l4proto tcp ct state new {_percent(10)}"),
        follows=frozenset({"NET-POD-002", "NET-POD-006", "NET-POD-022"}),
    )


def _blackouts(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    node, regions = second.nodes[1], _link(first.name, third.name)
    for name, location, match, period, milliseconds, place in (
        ("between-regions", router_location(first), f"ip daddr {third.plan.network}", 7, 800, regions),
        ("of-one-node", node_location(node), f"ip daddr {node.block}", 5, 700, node.ref),
    ):
        # The first packet after an element of `period` has expired starts the next blackout.
        timer = "  set {} {{ typeof meta nfproto; flags dynamic, timeout; timeout {}; size 64; }}\n".format
        start = f"{match} meta nfproto != @period add @period {{ meta nfproto }} add @blackout {{ meta nfproto }}"
        rules = chain("forward", f"{start}; {match} meta nfproto @blackout counter drop")
        yield Fault(
            name=f"periodic-blackout-{name}",
            summary=f"{place} drops all packets for {milliseconds} ms every {period} s",
            layer=Layer.ENCAPSULATION,
            requirement="NET-POD-015",
            steps=(
                NftFilter(location, timer("period", f"{period}s") + timer("blackout", f"{milliseconds}ms") + rules),
            ),
            follows=_LOSSY_UNDERLAY,
            place=place,
            options=("--soak", "10s"),
        )


def _ecmp(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    a, b = second.nodes[1], first.nodes[0]
    tunnel = tunnel_of(lab)
    # IP-in-IP has no ports. It is spread only by devices that hash the inner header, which follows 20 outer bytes.
    flow, inner_protocol = ("udp sport", "@th,312,8") if tunnel.port else ("@nh,256,64 . @nh,320,32", "@nh,232,8")
    # Only TCP is dropped: a check of the underlay that sends one packet would otherwise fail in one run of 16.
    bad_path = f"{tunnel.nft_match} {inner_protocol} 6 jhash ip saddr . ip daddr . {flow} mod 16 seed 7 == 3"
    for name, source, target, ends in (
        ("between-regions", second.name, third.name, f"ip daddr {third.plan.network}"),
        ("of-one-node-pair", a.ref, b.ref, f"ip saddr {a.address} ip daddr {b.address}"),
    ):
        yield _filtered(
            f"ecmp-path-{name}",
            f"one path in 16 from {source} to {target} drops its TCP flows",
            "NET-POD-015",
            Layer.ENCAPSULATION,
            _link(source, target),
            drop_in_vpc(second, f"{ends} {bad_path}"),
            follows=OVERLAY_DOWN | PATH_QUALITY,
        )


def _delay(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    tunnel = tunnel_of(lab)
    slow, jittery = second.nodes[1], third.nodes[0]
    small_ms, large_ms = 12 * lab.slowdown, 40 * lab.slowdown  # they grow with the budgets
    yield Fault(
        name="delay-on-one-node",
        summary=f"the tunnels of {slow.ref} add {small_ms:g} ms, which is within the budget but far above its peers",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-017",
        steps=(TunRelay(slow, f"iif lo {tunnel.selector}", delay=timedelta(milliseconds=small_ms)),),
        follows=frozenset({"NET-POD-018", "NET-POD-019"}),
        place=slow.ref,
    )
    yield Fault(
        name="delay-between-regions",
        summary=f"all traffic from {first.name} to {third.name} takes {large_ms:g} ms longer",
        layer=Layer.UNDERLAY,
        requirement="NET-POD-017",
        steps=tuple(
            TunRelay(node, f"iif lo to {third.plan.node_cidr}", delay=timedelta(milliseconds=large_ms))
            for node in first.nodes
        ),
        follows=_THROUGHPUT | {"NET-POD-012", "NET-POD-018", "NET-UNDR-011"},
        place=_link(first.name, third.name),
    )
    yield Fault(
        name="jitter-on-one-link",
        summary=f"the tunnels from {jittery.ref} to {second.name} add 0 to {large_ms:g} ms at random",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-018",
        steps=(TunRelay(jittery, tunnel.selector_to(second), jitter=timedelta(milliseconds=large_ms)),),
        follows=frozenset({"NET-POD-015", "NET-POD-017", "NET-POD-019"}),
        place=f"{jittery.ref} <-> {second.name}",
    )


def _shaping(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    worker, control_plane = first.nodes[1], third.nodes[0]
    limits = [("uplink-shaped", node_location(worker), "eth0", "1mbit", f"{worker.ref} -> any node")]
    # This one is above the budget, so only the comparison with its peers finds it. They must exceed 140 Mbit/s, and
    # the relay that stands in for a missing IP-in-IP module carries about 50.
    if lab.cni is not Cni.CALICO_BGP:
        place = f"any node -> {control_plane.ref}"
        rate = f"{2 * lab.budgets.throughput_mbps}mbit"
        limits.append(("downlink-shaped", router_location(third), control_plane.alias, rate, place))
    for name, location, device, rate, place in limits:
        yield Fault(
            name=name,
            summary=f"{place} is limited to {rate.removesuffix('mbit')} Mbit/s",
            layer=Layer.UNDERLAY,
            requirement="NET-POD-019",
            steps=(limit_rate(location, device, rate),),
            follows=PATH_QUALITY if rate == "1mbit" else frozenset({"NET-POD-017", "NET-POD-018"}),
            place=place,
        )
    node = second.nodes[0]
    yield _filtered(
        "large-tcp-segments-dropped",
        f"{node.ref} drops TCP packets over 1200 bytes to its pods; large pings and datagrams pass",
        "NET-POD-019",
        Layer.MTU,
        f"any node -> {node.ref}",
        drop_on_node(node, f"ip daddr {node.block} meta l4proto tcp meta length > 1200"),
        follows=DATABASE_POD_DOWN | {"NET-POD-022"},
    )


@dataclass(frozen=True)
class SetConntrack:
    """A fault step that sets conntrack sysctls at a location.

    `values` are (name, value) pairs. Each name is that of a sysctl without its prefix "nf_conntrack_".
    """

    location: str
    values: tuple[tuple[str, object], ...]

    def apply(self, admin: LabAdmin) -> list[tuple[str, object]]:
        """Set the conntrack sysctls and return their previous (name, value) pairs."""
        saved: list[tuple[str, object]] = [
            (name, admin.run(self.location, ["cat", _CONNTRACK + name]).out.strip()) for name, _ in self.values
        ]
        self.heal(admin, list(self.values))
        return saved

    def heal(self, admin: LabAdmin, saved: list[tuple[str, object]]) -> None:
        """Set the conntrack sysctls to the (name, value) pairs in `saved`."""
        admin.run(self.location, ["sh", "-ec", "; ".join(f"echo {v} > {_CONNTRACK}{name}" for name, v in saved)])


@dataclass(frozen=True)
class FillConntrack:
    """A fault step that fills 85% of a node's conntrack table with UDP flows over loopback.

    Lowering the table's limit instead is possible only on the host.
    """

    location: str

    def apply(self, admin: LabAdmin) -> None:
        """Send UDP datagrams to distinct loopback addresses, enough to fill 85% of the node's conntrack table."""
        admin.run(self.location, python(_FILL_SCRIPT))

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the conntrack entries that `apply` created, identified by their connection mark."""
        admin.run(self.location, python(_FLUSH_SCRIPT))


_MARK = 99
_FILL_SCRIPT = f"""
import socket
sink, sock = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
sink.bind(("", 9))
for n in range(int(open("{_CONNTRACK}max").read()) * 85 // 100):
    sock.sendto(b"", ("127.%d.%d.%d" % (64 + (n >> 16), n >> 8 & 255, n & 255), 9))
"""
_FLUSH_SCRIPT = f"""
import socket, struct
sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12)  # NETLINK_NETFILTER
body = struct.pack("=BxxxHH", socket.AF_INET, 8, 8) + struct.pack("!I", {_MARK})  # CTA_MARK
sock.send(struct.pack("=IHHII", 16 + len(body), 0x102, 5, 1, 0) + body)  # IPCTNL_MSG_CT_DELETE
raise SystemExit(struct.unpack_from("=i", sock.recv(4096), 16)[0])
"""


def _state_tables(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions

    def forget(location: str, seconds: int) -> SetConntrack:
        return SetConntrack(location, (("tcp_timeout_established", seconds), ("tcp_loose", 0)))

    node = first.nodes[1]
    yield Fault(
        name="conntrack-timeout-short",
        summary=f"conntrack on {node.ref} forgets idle connections after 20 s",
        layer=Layer.UNDERLAY,
        requirement="NET-POD-021",
        steps=(forget(node_location(node), 20),),
        follows=frozenset({"NET-POD-020"}),
        place=node.ref,
    )
    node = third.nodes[0]
    location, mark = node_location(node), f"udp dport 9 ip daddr 127.0.0.0/8 ct mark set {_MARK}"
    yield Fault(
        name="conntrack-table-nearly-full",
        summary=f"the conntrack table of {node.ref} is 85% full",
        layer=Layer.UNDERLAY,
        requirement="NET-POD-021",
        steps=(
            SetConntrack(location, (("udp_timeout", 600),)),
            NftFilter(location, chain("output", mark, priority=0)),
            FillConntrack(location),
        ),
        confirm=command_succeeds(
            location, ("sh", "-c", f"[ $(cat {_CONNTRACK}count) -gt $(($(cat {_CONNTRACK}max) * 4 / 5)) ]")
        ),
        place=node.ref,
    )
    node = second.nodes[0]
    yield Fault(
        name="idle-pod-connections-dropped",
        summary=f"{node.ref} drops pod connections that were idle for 3 s",
        layer=Layer.UNDERLAY,
        requirement="NET-POD-020",
        steps=(forget(node_location(node), 3), drop_on_node(node, "ct state invalid")),
        follows=frozenset({"NET-POD-021", "NET-DNS-012"}),  # the watch of a DNS pod is such a connection
        place=node.ref,
        options=("--soak", "5s"),
    )
    # The lab's own long-lived connections between the regions are exempt, so that it stays healthy.
    match = f"ip daddr {third.plan.network} tcp dport > 20000 tcp sport > 20000"
    flow = "ip saddr . tcp sport . ip daddr . tcp dport"
    middlebox = (
        f"  set flows {{ typeof {flow}; flags dynamic, timeout; timeout 3s; size 65536; }}\n"
        f"  chain inspect {{ tcp flags & syn == 0 {flow} != @flows counter drop; update @flows {{ {flow} }}; }}\n"
        + chain("forward", f"{match} jump inspect")
    )
    yield Fault(
        name="stateful-middlebox",
        summary=f"a firewall between {second.name} and {third.name} drops connections that were idle for 3 s",
        layer=Layer.UNDERLAY,
        requirement="NET-POD-020",
        steps=(NftFilter(router_location(second), middlebox),),
        place=_link(second.name, third.name),
        options=("--soak", "5s"),
    )


def _database_ports(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    database = database_of(lab.plan)
    sql, http = database.sql_port, database.console_port
    a, b, client = second.nodes[1], third.nodes[1], first.nodes[0]  # a region's first worker runs its database
    for name, node, match, layer, place, summary in (
        (
            "large-packets-to-sql-port",
            a,
            f"tcp dport {sql} meta length > 1200",
            Layer.MTU,
            a.ref,
            f"packets over 1200 bytes to port {sql}",
        ),
        (
            "large-packets-from-sql-port",
            b,
            f"ip saddr {b.block} tcp sport {sql} meta length > 1200",
            Layer.MTU,
            f"any node -> {b.ref}",
            f"packets over 1200 bytes from port {sql}",
        ),
        (
            "loss-on-http-port",
            b,
            f"ip daddr {b.block} tcp dport {http} {_percent(6)}",
            Layer.POLICY,
            f"any node -> {b.ref}",
            f"6% of the packets to port {http}",
        ),
        (
            "sql-port-blocked-on-one-client-node",
            client,
            f"ip saddr {client.block} tcp dport {sql}",
            Layer.POLICY,
            f"{client.ref} -> any node",
            f"its pods' packets to port {sql}",
        ),
    ):
        yield Fault(
            name=name,
            summary=f"{node.ref} drops {summary}",
            layer=layer,
            requirement="NET-POD-022",
            steps=(drop_on_node(node, match),),
            follows=DATABASE_POD_DOWN | MESH_PATHS,
            database=True,
            place=place,
        )
    service = f"ip daddr {lab.plan.region(client.region).service_cidr} tcp dport {sql}"
    for name, summary, match in (
        ("sql-service-dropped-on-one-node", "all connections", service),
        ("sql-service-backend-dead-on-one-node", "one connection in three", f"{service} jhash tcp sport mod 3 == 0"),
    ):
        yield Fault(
            name=name,
            summary=f"{client.ref} drops {summary} to the ClusterIP of the database",
            layer=Layer.POLICY,
            requirement="NET-POD-022",
            steps=(drop_on_node(client, match, "prerouting"),),
            follows=DATABASE_POD_DOWN,
            database=True,
            place=client.ref,
        )
    yield Fault(
        name="loss-from-one-database-pod",
        summary=f"{a.ref} drops 10% of the packets from its database pod to {third.name}",
        layer=Layer.POLICY,
        requirement="NET-POD-022",
        steps=(DropFromDatabasePod(a, f"ip daddr {third.plan.pod_cidr} {_percent(10)}"),),
        follows=DATABASE_POD_DOWN,
        database=True,
        place=f"{a.ref} -> {b.ref}",
    )
    tunnel, delay_ms = tunnel_of(lab).device, 15 * lab.slowdown
    yield Fault(
        name="delay-on-sql-port",
        summary=f"{b.ref} delays the packets from other nodes to port {sql} by {delay_ms:g} ms",
        layer=Layer.POLICY,
        requirement="NET-POD-022",
        steps=(TunRelay(b, f"iif {tunnel} ipproto tcp dport {sql}", delay=timedelta(milliseconds=delay_ms)),),
        database=True,
        place=f"any node -> {b.ref}",
    )


@dataclass(frozen=True)
class DropFromDatabasePod:
    """Drop the matching packets of a region's first database pod, on its node."""

    node: LabNode
    match: str

    def apply(self, admin: LabAdmin) -> None:
        """Load an nftables rule on the node that drops the matching packets from the region's first database pod."""
        drop_on_node(self.node, f"ip saddr {pod_address(admin, self.node.region)} {self.match}").apply(admin)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the injected nftables table, with its drop rule, from the node."""
        drop_on_node(self.node, self.match).heal(admin, saved)


@dataclass(frozen=True)
class RuleForDatabasePod:
    """Add a policy routing rule on a node. `{}` in `rule` stands for the address of a region's first database pod."""

    node: LabNode
    region: str
    rule: str

    def apply(self, admin: LabAdmin) -> None:
        """Add the policy routing rule (`ip rule`) on the node, ahead of the CNI's rules."""
        rule = self.rule.format(pod_address(admin, self.region)).split()
        admin.run(node_location(self.node), ["ip", "rule", "add", "preference", "1", *rule])

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the policy routing rule that `apply` added on the node."""
        admin.run(node_location(self.node), ["ip", "rule", "del", "preference", "1"])


def _database_routes(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    database = database_of(lab.plan)
    a, b, c = second.nodes[1], third.nodes[1], first.nodes[0]
    detour = ip_add(node_location(c), "route", f"default via {first.gateway} table {_MARK}")
    for name, node, region, rule, target in (
        ("rule-blackholes-database-pod", a, first, "to {} blackhole", first),
        ("rule-prohibits-database-source", b, third, f"from {{}} to {second.plan.pod_cidr} prohibit", second),
        ("rule-diverts-sql-port", c, third, f"to {{}} ipproto tcp dport {database.sql_port} lookup {_MARK}", third),
    ):
        yield Fault(
            name=name,
            summary=f"{node.ref} has the routing rule `{rule.format('DATABASE_POD')}`",
            layer=Layer.FIB,
            requirement="NET-POD-023",
            steps=(*([detour] if "lookup" in rule else []), RuleForDatabasePod(node, region.name, rule)),
            follows=DATABASE_POD_DOWN | {"NET-POD-022", "NET-ROUTE-008"},
            database=True,
            place=f"{node.ref} -> {target.name}/{database.service}-0",
        )


@dataclass(frozen=True)
class ShrinkDatabaseVeth:
    """Lower the MTU of the node's end of a database pod's veth by 100 bytes."""

    node: LabNode

    def apply(self, admin: LabAdmin) -> tuple[str, int]:
        """Lower the MTU of the database pod's host-side veth by 100 bytes; return the device and its previous MTU."""
        location = node_location(self.node)
        device = kernel_routes(admin, location, pod_address(admin, self.node.region))[0]["dev"]
        mtu = json.loads(admin.run(location, ["ip", "-j", "link", "show", device]).out)[0]["mtu"]
        self.heal(admin, (device, mtu - 100))
        return device, mtu

    def heal(self, admin: LabAdmin, saved: tuple[str, int]) -> None:
        """Set the MTU of the database pod's host-side veth from `saved`, which is (device, MTU)."""
        admin.run(node_location(self.node), ["ip", "link", "set", saved[0], "mtu", str(saved[1])])


def _real_clients(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    database, node = database_of(lab.plan), third.nodes[1]
    replies = f"{match_pod_traffic(second, first)} tcp flags & (syn | ack) == syn | ack"
    yield _filtered(
        "source-port-range-dropped",
        f"SYN-ACKs from {second.name} to the ports 32768-35000 of {first.name} are dropped, as by a stateless ACL",
        "NET-POD-015",
        Layer.ENCAPSULATION,
        f"{first.name} -> {second.name}",
        *drop_in_region(first, f"{replies} tcp dport 32768-35000"),
        follows=OVERLAY_DOWN | PATH_QUALITY | DATABASE_POD_DOWN | {"MESH-CP-018", "NET-POL-009"},
    )
    yield Fault(
        name="database-veth-too-small",
        summary=f"the node's end of the veth of the database pod on {node.ref} has a smaller MTU than the pod's",
        layer=Layer.MTU,
        requirement="NET-POD-022",
        steps=(ShrinkDatabaseVeth(node),),
        follows=DATABASE_POD_DOWN | {"NET-MTU-002"},
        database=True,
        place=f"{third.name}/{database.service}-0",
    )
    # After 32 bytes of TCP header: a TLS handshake record, its length, and the type ClientHello.
    large_hello = "@th,256,16 0x1603 @th,280,16 > 1400 @th,296,8 1"
    for name, summary, layer, match in (
        ("large-client-hello-dropped", "a ClientHello that spans two segments", Layer.POLICY, large_hello),
        ("medium-packets-to-sql-port", "packets of 800 to 950 bytes", Layer.MTU, "meta length 800-950"),
    ):
        yield Fault(
            name=name,
            summary=f"{node.ref} drops {summary} to port {database.sql_port}",
            layer=layer,
            requirement="NET-POD-022",
            steps=(drop_on_node(node, f"ip daddr {node.block} tcp dport {database.sql_port} {match}"),),
            follows=DATABASE_POD_DOWN,
            database=True,
            place=f"any node -> {node.ref}",
        )
