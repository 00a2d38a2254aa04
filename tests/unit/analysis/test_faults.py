"""Test that each fault in a Calico mesh violates exactly the expected requirements and names the affected object."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from meshproof.model.facts import (
    AddressPool,
    BgpPeering,
    BgpSession,
    FibRoute,
    FilterSet,
    IpamBlock,
    Node,
    NodeOverride,
    Pod,
    Probe,
    ProbeEndpoint,
    ProbeOutcome,
    ProbeProtocol,
    RibRoute,
)
from meshproof.model.verdict import Outcome
from tests.unit.analysis.judges import FaultCase, ids_with_outcome, verdicts
from tests.unit.analysis.world import TUNNEL, address, fail_probes, healthy_world, network, remove_item, where

HEALTHY = healthy_world()
EAST, OHIO, WEST = "us-east-1", "us-east-2", "us-west-1"
OHIO_BLOCK, OHIO_OWNER = network("192.168.64.128/26"), address("10.1.1.11")
OHIO_REFLECTOR, EAST_REFLECTOR = address("10.1.1.10"), address("10.0.1.10")


def session_end(node: str, peer: str, **change):
    return lambda w: w.edit(
        "routing", "sessions", lambda s: replace(s, **change), where(node=node, peer_address=address(peer))
    )


def fib(change, **attributes):
    return lambda w: w.edit("forwarding", "routes", change, where(**attributes))


def on_pods(
    test: Callable[[ProbeEndpoint, ProbeEndpoint, Probe], bool],
) -> Callable[[ProbeEndpoint, ProbeEndpoint, Probe], bool]:
    return lambda s, t, p: not s.on_host and test(s, t, p)


ADDRESSING = [
    FaultCase(
        "VPCs overlap",
        lambda w: w.edit("networks", "networks", lambda n: replace(n, cidr=network("10.0.0.0/8")), where(region=WEST)),
        ("NET-ADDR-001", "NET-ADDR-002"),
        ("us-west-1", "10.0.0.0/8 and 10.0.0.0/16 overlap"),
    ),
    FaultCase(
        "node subnet missing",
        lambda w: w.edit(
            "networks", "networks", lambda n: replace(n, subnets=(network("10.2.9.0/24"),)), where(region=WEST)
        ),
        ("NET-ADDR-002",),
        ("us-west-1", "10.2.9.0/24"),
    ),
    FaultCase(
        "subnet outside its VPC",
        lambda w: w.edit(
            "networks",
            "networks",
            lambda n: replace(n, subnets=(*n.subnets, network("10.9.9.0/24"))),
            where(region=EAST),
        ),
        ("NET-ADDR-002",),
        ("10.9.9.0/24", "outside"),
    ),
    FaultCase(
        "overlapping pools",
        lambda w: w.add(
            "addressing",
            "pools",
            AddressPool(EAST, "greedy", network("192.168.64.0/19"), False, False, "vxlan", "always", 26),
        ),
        ("NET-ADDR-005",),
        ("us-east-2", "192.168.64.0/18 (pool default-ipv4-ippool) and 192.168.64.0/19 (pool greedy) overlap"),
    ),
    FaultCase(
        "service CIDR advertised twice",
        lambda w: w.edit(
            "configuration",
            "identities",
            lambda i: replace(i, advertised_service_cidrs=(network("172.20.0.0/16"), network("172.21.0.0/16"))),
            where(region=OHIO),
        ),
        ("NET-ADDR-005",),
        ("us-east-1", "us-east-2", "172.20.0.0/16"),
    ),
    FaultCase(
        "pod CIDR inside a node CIDR",
        lambda w: w.add(
            "addressing",
            "pools",
            AddressPool(EAST, "odd", network("10.2.1.128/25"), False, False, "vxlan", "always", 26),
        ),
        ("NET-ADDR-005",),
        ("node CIDR of us-west-1", "pod CIDR of us-east-1", "10.2.1.128/25"),
    ),
    FaultCase(
        "pod outside the pool",
        lambda w: w.add(
            "inventory",
            "pods",
            Pod(OHIO, "default", "early-bird", "us-east-2-node-2", address("10.42.0.7"), False, "Running", True),
        ),
        ("NET-ADDR-006",),
        ("default/early-bird", "us-east-2-node-2", "10.42.0.7", "192.168.64.0/18"),
    ),
    FaultCase(
        "kube-dns at another address",
        lambda w: w.edit(
            "inventory",
            "services",
            lambda s: replace(s, cluster_ip=address("172.22.0.11")),
            where(region=WEST, name="kube-dns"),
        ),
        ("NET-ADDR-007",),
        ("kube-dns", "172.22.0.10", "172.22.0.11"),
    ),
    FaultCase(
        "no kube-dns",
        lambda w: w.edit("inventory", "services", remove_item, where(region=WEST, name="kube-dns")).edit(
            "inventory",
            "pods",
            lambda pod: replace(pod, region=WEST, namespace="kube-system", labels=(("k8s-app", "kube-dns"),)),
            where(name="pending"),
        ),
        ("NET-ADDR-007",),
        ("us-west-1", "Service not found"),
    ),
    FaultCase(
        "ClusterIP outside the service CIDR",
        lambda w: w.edit(
            "inventory",
            "services",
            lambda s: replace(s, cluster_ip=address("10.96.0.1")),
            where(region=EAST, name="kubernetes"),
        ),
        ("NET-ADDR-007",),
        ("default/kubernetes", "172.20.0.0/16", "10.96.0.1"),
    ),
    FaultCase(
        "node in another region's subnet",
        lambda w: w.add("inventory", "nodes", Node(EAST, "us-east-1-node-9", address("10.1.1.99"), True)).edit(
            "inventory", "nodes", remove_item, where(name="us-east-1-node-4")
        ),
        ("NET-ADDR-008", "NET-ROUTE-005", "NET-ROUTE-008", "MESH-CP-015"),
        ("us-east-1-node-9", "10.0.1.0/24", "10.1.1.99", "us-east-2"),
    ),
    FaultCase(
        "block from another cluster's CIDR",
        lambda w: w.add("addressing", "blocks", IpamBlock(EAST, network("192.168.100.0/26"), "us-east-1-node-2")),
        ("NET-ADDR-006",),
        ("192.168.100.0/26", "us-east-1-node-2", "pod CIDR 192.168.64.0/18 of us-east-2"),
    ),
    FaultCase(
        "block owned twice",
        lambda w: w.add("addressing", "blocks", IpamBlock(OHIO, OHIO_BLOCK, "us-east-2-node-4")),
        ("NET-ADDR-010",),
        ("192.168.64.128/26", "us-east-2-node-2 and us-east-2-node-4"),
    ),
    FaultCase(
        "node missing",
        lambda w: w.edit("inventory", "nodes", remove_item, where(name="us-west-1-node-4")).edit(
            "addressing", "blocks", remove_item, where(node="us-west-1-node-4")
        ),
        ("NET-ADDR-013", "NET-ROUTE-008", "NET-ROUTE-016", "MESH-CP-015"),
        ("us-west-1", "4 nodes", "3 nodes registered"),
    ),
    FaultCase(
        "node not ready",
        lambda w: w.edit("inventory", "nodes", lambda n: replace(n, ready=False), where(name="us-west-1-node-4")),
        ("NET-ADDR-013",),
        ("us-west-1-node-4", "not Ready"),
    ),
]

SESSIONS = [
    FaultCase(
        "wrong AS of a cluster",
        lambda w: w.edit("configuration", "identities", lambda i: replace(i, as_number=64999), where(region=OHIO)),
        ("NET-ROUTE-001",),
        ("us-east-2", "AS 64513", "AS 64999"),
    ),
    FaultCase(
        "AS of another cluster",
        lambda w: w.edit("configuration", "identities", lambda i: replace(i, as_number=64512), where(region=OHIO)),
        ("NET-ROUTE-001",),
        ("us-east-2", "AS 64513", "AS 64512"),
    ),
    FaultCase(
        "AS of one node",
        lambda w: w.add("configuration", "node_overrides", NodeOverride(OHIO, "us-east-2-node-3", 64999)),
        ("NET-ROUTE-001",),
        ("us-east-2-node-3", "overridden with AS 64999"),
    ),
    FaultCase(
        "full mesh on",
        lambda w: w.edit("configuration", "identities", lambda i: replace(i, full_node_mesh=True), where(region=OHIO)),
        ("NET-ROUTE-002",),
        ("us-east-2", "node-to-node mesh"),
    ),
    FaultCase(
        "mesh sessions left",
        lambda w: w.add(
            "routing",
            "sessions",
            BgpSession(EAST, "us-east-1-node-2", "Mesh_10_0_1_12", address("10.0.1.12"), 64512, "Established"),
        ),
        ("NET-ROUTE-002", "MESH-CP-015"),
        ("us-east-1-node-2", "1 mesh session"),
    ),
    FaultCase(
        "duplicate cluster id",
        lambda w: w.edit(
            "configuration",
            "node_overrides",
            lambda o: replace(o, reflector_cluster_id="244.0.0.1"),
            where(region=OHIO),
        ),
        ("NET-ROUTE-003",),
        ("us-east-2-node-1", "244.0.0.2", "244.0.0.1"),
    ),
    FaultCase(
        "reflector without cluster id",
        lambda w: w.edit("configuration", "node_overrides", remove_item, where(node="us-east-2-node-1")),
        ("NET-ROUTE-003",),
        ("us-east-2-node-1", "no cluster id"),
    ),
    FaultCase(
        "session down",
        session_end("us-east-1-node-3", "10.0.1.10", state="Active", error="Socket: Connection timed out"),
        ("NET-ROUTE-005", "MESH-CP-015"),
        ("us-east-1-node-3 -> us-east-1-node-1 (10.0.1.10)", "Active (Socket: Connection timed out)", "TCP 179"),
    ),
    FaultCase(
        "session down, reported only by the reflector",
        lambda w: session_end("us-east-1-node-1", "10.0.1.12", state="Connect")(
            w.edit("routing", "sessions", remove_item, where(node="us-east-1-node-3")).edit(
                "routing", "routes", lambda r: r, where(node="us-east-1-node-3")
            )
        ),
        ("NET-ROUTE-005", "MESH-CP-015"),
        ("us-east-1-node-3", "us-east-1-node-1"),
    ),
    FaultCase(
        "reflector lost",
        lambda w: w.edit(
            "routing",
            "sessions",
            lambda s: replace(s, state="Connect", error="BGP Error: Hold timer expired"),
            where(peer_address=EAST_REFLECTOR),
        ).edit("routing", "sessions", remove_item, where(node="us-east-1-node-1")),
        ("NET-ROUTE-005", "NET-ROUTE-006", "MESH-CP-015"),
        ("us-east-1-node-2, us-east-1-node-3 and us-east-1-node-4 -> us-east-1-node-1", "Hold timer expired"),
    ),
    FaultCase(
        "peering gone",
        lambda w: w.edit(
            "routing", "sessions", remove_item, where(node="us-east-1-node-1", peer_address=OHIO_REFLECTOR)
        ).edit("configuration", "peerings", remove_item, where(region=EAST, name="remote-rr-us-east-2")),
        ("NET-ROUTE-006", "NET-ROUTE-007"),
        ("us-east-1-node-1 -> us-east-2-node-1 (10.1.1.10)", "no BGPPeer of us-east-1 selects these two nodes"),
    ),
    FaultCase(
        "wrong AS of a peering",
        lambda w: w.edit(
            "routing",
            "sessions",
            lambda s: replace(s, peer_as=64999, state="Idle", error="BGP Error: Bad peer AS"),
            where(node="us-east-1-node-1", peer_address=OHIO_REFLECTOR),
        ).edit(
            "configuration",
            "peerings",
            lambda p: replace(p, as_number=64999),
            where(region=EAST, peer_ip=OHIO_REFLECTOR),
        ),
        ("NET-ROUTE-006", "MESH-CP-015"),
        ("configured for AS 64999", "the peer ASN is 64999, but 64513 is planned"),
    ),
    FaultCase(
        "peer refuses our AS",
        session_end("us-east-2-node-1", "10.0.1.10", state="Idle", error="Received: Bad peer AS"),
        ("NET-ROUTE-006", "MESH-CP-015"),
        ("us-east-2-node-1 -> us-east-1-node-1", "ASN mismatch between the peers"),
    ),
    FaultCase(
        "session administratively down",
        session_end("us-west-1-node-1", "10.1.1.10", state="Down"),
        ("NET-ROUTE-006", "MESH-CP-015"),
        ("us-west-1-node-1", "administratively down"),
    ),
    FaultCase(
        "peerIP of a dead reflector",
        lambda w: w.edit(
            "configuration",
            "peerings",
            lambda p: replace(p, peer_ip=address("10.1.1.99")),
            where(region=EAST, peer_ip=OHIO_REFLECTOR),
        ),
        ("NET-ROUTE-007", "MESH-CP-015"),
        ("remote-rr-us-east-2 of us-east-1", "10.1.1.99, which belongs to no node"),
    ),
    FaultCase(
        "peerIP of a client node",
        lambda w: w.edit(
            "configuration",
            "peerings",
            lambda p: replace(p, peer_ip=address("10.1.1.12")),
            where(region=EAST, peer_ip=OHIO_REFLECTOR),
        ),
        ("NET-ROUTE-007", "MESH-CP-015"),
        ("10.1.1.12 is node us-east-2-node-3, not a remote reflector",),
    ),
    FaultCase(
        "peerIP left empty",
        lambda w: w.add("configuration", "peerings", BgpPeering(WEST, "remote-rr-new", as_number=64515)),
        ("NET-ROUTE-007",),
        ("remote-rr-new of us-west-1", "peerIP is empty"),
    ),
]

ROUTES = [
    FaultCase(
        "route withdrawn on one node only",
        fib(remove_item, node="us-west-1-node-2", prefix=OHIO_BLOCK),
        ("NET-ROUTE-008",),
        ("us-west-1-node-2 -> 192.168.64.128/26 (us-east-2-node-2)", "no route", "in BIRD's RIB but not in the FIB"),
    ),
    FaultCase(
        "block not announced",
        lambda w: w.edit(
            "forwarding", "routes", remove_item, lambda r: r.prefix == OHIO_BLOCK and r.region != OHIO and r.gateways
        ).edit("routing", "routes", remove_item, where(prefix=OHIO_BLOCK, from_bgp=True)),
        ("NET-ROUTE-008",),
        ("all 4 nodes of us-east-1", "all 4 nodes of us-west-1", "us-east-2-node-2 may not advertise the block"),
    ),
    FaultCase(
        "two clusters exchange nothing",
        lambda w: w.edit(
            "forwarding",
            "routes",
            remove_item,
            lambda r: r.region == EAST and r.prefix.subnet_of(network("192.168.64.0/18")) and r.protocol == "bird",
        ).edit("routing", "routes", remove_item, where(region=EAST, as_path=(64513,))),
        ("NET-ROUTE-008",),
        (
            "all 4 nodes of us-east-1 -> all 4 blocks of us-east-2",
            "us-east-1 may not receive or accept the route from us-east-2",
        ),
    ),
    FaultCase(
        "unreachable route",
        fib(
            lambda r: replace(r, kind="unreachable", gateways=(), tunnel_endpoints=()),
            node="us-west-1-node-2",
            prefix=OHIO_BLOCK,
        ),
        ("NET-ROUTE-008",),
        ("us-west-1-node-2", "an unreachable route", "cannot resolve"),
    ),
    FaultCase(
        "part of a block blackholed",
        lambda w: w.add(
            "forwarding",
            "routes",
            FibRoute(WEST, "us-west-1-node-2", network("192.168.64.160/27"), "blackhole", "static"),
        ),
        ("NET-ROUTE-008",),
        ("us-west-1-node-2", "192.168.64.128/26", "a blackhole route"),
    ),
    FaultCase(
        "next hop rewritten to the reflector",
        lambda w: w.edit(
            "forwarding",
            "routes",
            lambda r: replace(r, tunnel_endpoints=(OHIO_REFLECTOR,)),
            lambda r: (
                r.region == EAST
                and r.prefix.prefixlen == 26
                and r.tunnel_endpoints
                and r.prefix.subnet_of(network("192.168.64.0/18"))
            ),
        ),
        ("NET-ROUTE-008",),
        ("all 4 nodes of us-east-1", "us-east-2-node-1 (10.1.1.10)", "keepOriginalNextHop"),
    ),
    FaultCase(
        "more specific hijack",
        lambda w: w.add(
            "forwarding",
            "routes",
            FibRoute(
                WEST,
                "us-west-1-node-2",
                network("192.168.64.128/27"),
                "unicast",
                "bird",
                ((address("192.168.0.128"), TUNNEL),),
                (address("10.0.1.11"),),
            ),
        ).add(
            "routing",
            "routes",
            RibRoute(
                WEST,
                "us-west-1-node-2",
                network("192.168.64.128/27"),
                "Node_10_2_1_10",
                "unicast",
                True,
                True,
                address("10.0.1.11"),
                (64512,),
                address("10.2.1.10"),
            ),
        ),
        ("NET-ROUTE-008", "NET-ROUTE-016"),
        ("more specific route 192.168.64.128/27 has next hop us-east-1-node-2 (10.0.1.11)",),
    ),
    FaultCase(
        "stale route in the kernel",
        lambda w: w.add(
            "forwarding",
            "routes",
            FibRoute(
                WEST,
                "us-west-1-node-2",
                network("192.168.99.0/26"),
                "unicast",
                "bird",
                ((address("192.168.99.0"), TUNNEL),),
                (address("10.1.1.99"),),
            ),
        ),
        ("NET-ROUTE-008",),
        ("us-west-1-node-2 -> 192.168.99.0/26", "10.1.1.99 (not a node)", "stale"),
    ),
    FaultCase(
        "route bypasses the tunnel",
        fib(
            lambda r: replace(r, gateways=((address("10.2.1.1"), "eth0"),), tunnel_endpoints=()),
            node="us-west-1-node-2",
            prefix=OHIO_BLOCK,
        ),
        ("NET-ROUTE-008",),
        ("us-west-1-node-2", "output device eth0"),
    ),
    FaultCase(
        "service CIDR not advertised",
        lambda w: w.edit(
            "configuration", "identities", lambda i: replace(i, advertised_service_cidrs=()), where(region=OHIO)
        ),
        ("NET-ROUTE-011",),
        ("us-east-2", "172.21.0.0/16", "no service CIDR"),
    ),
    FaultCase(
        "service route missing",
        fib(remove_item, node="us-west-1-node-3", prefix=network("172.21.0.0/16")),
        ("NET-ROUTE-011",),
        ("us-west-1-node-3 -> 172.21.0.0/16, service CIDR of us-east-2", "no route"),
    ),
    FaultCase(
        "service route to a wrong region",
        fib(
            lambda r: replace(r, tunnel_endpoints=(EAST_REFLECTOR,)),
            node="us-west-1-node-3",
            prefix=network("172.21.0.0/16"),
        ),
        ("NET-ROUTE-011",),
        ("10.0.1.10, outside us-east-2",),
    ),
    FaultCase(
        "own service CIDR from BGP",
        lambda w: w.add(
            "forwarding",
            "routes",
            *(
                FibRoute(
                    EAST, f"us-east-1-node-{n}", network("172.20.0.0/16"), "unicast", "12", ((EAST_REFLECTOR, "eth0"),)
                )
                for n in (2, 3)
            ),
        ),
        ("NET-ROUTE-011",),
        ("us-east-1-node-2 and us-east-1-node-3 -> 172.20.0.0/16",),
    ),
    FaultCase(
        "missing disabled pool",
        lambda w: w.edit("addressing", "pools", remove_item, where(region=EAST, cidr=network("192.168.64.0/18"))),
        ("NET-ROUTE-013", "NET-ROUTE-014"),
        ("us-east-1: pool for 192.168.64.0/18, the pod CIDR of us-east-2", "IPPool not found"),
    ),
    FaultCase(
        "remote pool enabled",
        lambda w: w.edit(
            "addressing", "pools", lambda p: replace(p, disabled=False), where(region=EAST, name="fed-ipv4-us-east-2")
        ),
        ("NET-ROUTE-013", "NET-ADDR-005"),
        ("fed-ipv4-us-east-2", "disabled: true", "enabled"),
    ),
    FaultCase(
        "remote pool not encapsulated",
        lambda w: w.edit(
            "addressing",
            "pools",
            lambda p: replace(p, encapsulation="none", encapsulation_mode="never"),
            where(region=EAST, name="fed-ipv4-us-east-2"),
        ),
        ("NET-ROUTE-013",),
        ("vxlan in mode Always, as in the environment file", "no encapsulation"),
    ),
    FaultCase(
        "encapsulated pool over a node subnet",
        lambda w: w.add(
            "addressing",
            "pools",
            AddressPool(EAST, "old", network("10.1.1.0/24"), True, False, "vxlan", "always", 26),
        ),
        ("NET-ROUTE-013",),
        ("pool old, 10.1.1.0/24",),
    ),
    FaultCase(
        "NAT on a remote pool",
        lambda w: w.edit(
            "addressing",
            "pools",
            lambda p: replace(p, nat_outgoing=True),
            where(region=EAST, name="fed-ipv4-us-east-2"),
        ),
        ("NET-ROUTE-014", "NET-ROUTE-013"),
        ("fed-ipv4-us-east-2", "natOutgoing: true"),
    ),
    FaultCase(
        "tunnel source missing",
        lambda w: w.edit(
            "configuration",
            "identities",
            lambda i: replace(i, accepted_tunnel_sources=(network("10.2.1.0/24"),)),
            where(region=EAST),
        ),
        ("NET-ROUTE-015",),
        ("us-east-1", "10.1.1.0/24, the node subnet of us-east-2"),
    ),
    FaultCase(
        "tunnel sources too wide",
        lambda w: w.edit(
            "configuration",
            "identities",
            lambda i: replace(i, accepted_tunnel_sources=(network("10.0.0.0/8"),)),
            where(region=EAST),
        ),
        ("NET-ROUTE-015",),
        ("us-east-1", "unplanned tunnel source 10.0.0.0/8"),
    ),
    FaultCase(
        "packet filter of one node out of date",
        lambda w: w.edit(
            "forwarding",
            "filter_sets",
            lambda s: FilterSet(s.region, s.node, s.name, (network("10.0.1.0/24"), network("10.2.1.0/24"))),
            where(node="us-east-1-node-3"),
        ),
        ("NET-ROUTE-015",),
        ("the packet filter of us-east-1-node-3", "10.1.1.0/24"),
    ),
]


def leaked(prefix: str):
    """Return a fault in which us-east-2 leaks a prefix to all nodes of us-east-1."""
    return lambda w: w.add(
        "routing",
        "routes",
        *(
            RibRoute(
                EAST,
                f"us-east-1-node-{n}",
                network(prefix),
                "Node_10_1_1_10",
                "unicast",
                True,
                True,
                OHIO_REFLECTOR,
                (64513,),
                OHIO_REFLECTOR if n == 1 else EAST_REFLECTOR,
            )
            for n in (1, 2, 3, 4)
        ),
    )


LEAKS = {
    "prefix leaked": (
        "203.0.113.0/24",
        "203.0.113.0/24 on all 4 nodes of us-east-1",
        "outside all planned CIDRs",
        "AS 64513",
    ),
    "default route exchanged": ("0.0.0.0/0", "the default route", "us-east-2-node-1"),
    "underlay leaked": ("10.1.0.0/16", "overlaps the VPC CIDR 10.1.0.0/16 of us-east-2"),
    "part of a block": ("192.168.64.128/27", "a subnet of block 192.168.64.128/26, owned by us-east-2-node-2"),
    "unowned block": ("192.168.99.0/26", "a block of us-east-2 that no node owns"),
    "part of a service CIDR": ("172.21.3.0/24", "overlaps the service CIDR 172.21.0.0/16"),
    "block announced by another cluster": ("192.168.128.128/26", "belongs to us-west-1", "AS 64513"),
}
EXCHANGE = [
    *(FaultCase(name, leaked(prefix), ("NET-ROUTE-016",), tuple(texts)) for name, (prefix, *texts) in LEAKS.items()),
    FaultCase(
        "transit through the third cluster",
        lambda w: w.edit(
            "routing",
            "routes",
            lambda r: replace(r, as_path=(64514, 64513)),
            lambda r: r.region == EAST and r.as_path == (64513,),
        ),
        ("NET-ROUTE-018",),
        ("all 4 nodes of us-east-1", "us-east-2", "64514 64513"),
    ),
]

PODS = [
    FaultCase(
        "one direction between regions dropped",
        lambda w: fail_probes(w, on_pods(lambda s, t, p: s.region == EAST and t.region == OHIO)),
        ("NET-POD-002",),
        ("all 4 pods of us-east-1 -> all 4 pods of us-east-2", "48 x no answer", "the reverse direction works"),
    ),
    FaultCase(
        "region cut off",
        lambda w: fail_probes(w, on_pods(lambda s, t, p: (s.region == WEST) != (t.region == WEST))),
        ("NET-POD-002",),
        ("us-west-1", "node-to-node probes succeed"),
    ),
    FaultCase(
        "underlay between regions cut",
        lambda w: fail_probes(w, lambda s, t, p: {s.region, t.region} == {EAST, OHIO}),
        ("NET-POD-002",),
        ("us-east-1", "us-east-2", "node-to-node probes also fail"),
    ),
    FaultCase(
        "one pair of nodes dropped",
        lambda w: fail_probes(w, on_pods(lambda s, t, p: {s.node, t.node} == {"us-east-1-node-2", "us-east-2-node-3"})),
        ("NET-POD-002",),
        ("pod on us-east-1-node-2 (192.168.0.130) -> pod on us-east-2-node-3 (192.168.64.194)",),
    ),
    FaultCase(
        "UDP only blocked",
        lambda w: fail_probes(
            w,
            on_pods(lambda s, t, p: p.protocol is ProbeProtocol.UDP and {s.region, t.region} == {EAST, WEST}),
        ),
        ("NET-POD-002",),
        ("us-east-1", "us-west-1", "the same pods connect over ICMP and TCP, which indicates a packet filter"),
    ),
    FaultCase(
        "TCP refused",
        lambda w: fail_probes(
            w,
            on_pods(
                lambda s, t, p: (
                    p.protocol is ProbeProtocol.TCP and s.region != t.region and t.node == "us-west-1-node-3"
                )
            ),
            ProbeOutcome.REFUSED,
        ),
        ("NET-POD-002",),
        ("-> pod on us-west-1-node-3 (192.168.128.194)", "refused"),
    ),
    FaultCase(
        "prohibited by ICMP",
        lambda w: fail_probes(
            w, on_pods(lambda s, t, p: s.region != t.region and s.node == "us-west-1-node-3"), ProbeOutcome.PROHIBITED
        ),
        ("NET-POD-002",),
        (
            "pod on us-west-1-node-3 (192.168.128.194) -> all 4 pods of us-east-1 and all 4 pods of us-east-2",
            "prohibited",
        ),
    ),
    FaultCase(
        "intra-cluster traffic dropped",
        lambda w: fail_probes(
            w, on_pods(lambda s, t, p: s.region == t.region == EAST and t.node == "us-east-1-node-4")
        ),
        ("NET-POD-006",),
        ("-> pod on us-east-1-node-4 (192.168.1.2)", "9 x no answer"),
    ),
    FaultCase(
        "source NAT",
        lambda w: w.edit(
            "reachability",
            "probes",
            lambda p: replace(p, seen_source=address("10.0.1.11")),
            lambda p: (
                w.reachability.endpoints[p.source].name == "probe-node-2-0"
                and w.reachability.endpoints[p.source].region == EAST
                and w.reachability.endpoints[p.target].region == OHIO
                and p.seen_source is not None
            ),
        ),
        ("NET-POD-004",),
        ("pod on us-east-1-node-2 (192.168.0.130) -> us-east-2", "SNAT to its node IP"),
    ),
    FaultCase(
        "remote service unreachable",
        lambda w: w.edit(
            "paths", "services", lambda p: replace(p, outcome=ProbeOutcome.DROPPED), where(target_region=WEST)
        ),
        ("NET-POD-008",),
        ("kube-dns of us-west-1 (172.22.0.10:53)", "no answer over"),
    ),
    FaultCase(
        "another cluster responds at a routed ClusterIP",
        lambda w: w.edit("paths", "services", lambda p: replace(p, answered_by=EAST), where(target_region=WEST)),
        ("NET-POD-008",),
        ("answered by the DNS of us-east-1",),
    ),
    FaultCase(
        "egress dropped",
        lambda w: w.edit("paths", "egress", lambda p: replace(p, outcome=ProbeOutcome.DROPPED, seen_source=None)),
        ("NET-POD-009",),
        ("198.51.100.10:80", "no answer"),
    ),
    FaultCase(
        "pod address seen outside",
        lambda w: w.edit("paths", "egress", lambda p: replace(p, seen_source=p.source.address)),
        ("NET-POD-009",),
        ("no SNAT: the source address is the pod IP 192.168.0.66", "natOutgoing"),
    ),
    FaultCase(
        "another node's address seen outside",
        lambda w: w.edit("paths", "egress", lambda p: replace(p, seen_source=address("10.0.1.11"))),
        ("NET-POD-009",),
        ("SNAT to 10.0.1.11",),
    ),
    FaultCase(
        "slow pods",
        lambda w: w.edit(
            "performance", "pairs", lambda p: replace(p, pod_rtt=0.0101), where(source_region=EAST, target_region=WEST)
        ),
        ("NET-POD-012",),
        ("us-east-1 -> us-west-1", "pod RTT 10.10 ms", "overhead 9.70 ms"),
    ),
    FaultCase(
        "throttled pods",
        lambda w: w.edit("performance", "pairs", lambda p: replace(p, pod_throughput=2e8), where(target_region=WEST)),
        ("NET-POD-013",),
        ("us-east-1 -> us-west-1", "200 MB/s, 20%"),
    ),
]

FAULTS = [*ADDRESSING, *SESSIONS, *ROUTES, *EXCHANGE, *PODS]


def test_healthy_mesh_has_no_violations():
    results = verdicts(HEALTHY)
    assert (
        set(results) - ids_with_outcome(Outcome.MET, results)
        == ids_with_outcome(Outcome.WAIVED, results)
        == {"NET-ROUTE-004"}
    )


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name.replace(" ", "-"))
def test_fault_violates_expected_requirements(fault):
    results = verdicts(fault.inject(HEALTHY))
    assert ids_with_outcome(Outcome.VIOLATED, results) == set(fault.violates)
    findings = results[fault.violates[0]].findings
    assert len(findings) <= 24
    text = "\n".join(
        f"{finding.subject}: {finding.expected}; {finding.observed}; {finding.cause}" for finding in findings
    )
    assert [message for message in fault.messages if message not in text] == []
