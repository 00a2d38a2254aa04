"""Test the routing checks on captured Calico output. Each former false alarm is paired with a real fault."""

from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.analysis.parsers.bird import BirdParseError, parse_protocols, parse_routes
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import Gap, Pod, ProbeProtocol, RibRoute
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.calico.components import read_datapath
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.suites.mtu.test_encapsulation import check_encapsulated
from meshproof.suites.routing.test_convergence import claim_and_release, find_borrowable_address
from tests.cases.real_calico.captured_mesh import EAST, NODES, OHIO, PLAN, SYNTHETIC, capture, mesh
from tests.topologies import vary
from tests.unit.analysis.judges import JUDGES
from tests.unit.analysis.mtu import test_encapsulation as on_wire
from tests.unit.analysis.world import address, fail_probes, network, remove_item, where

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
BORROWED, CLUSTER_IP = "192.168.69.60", "172.22.251.34"


def outcome(requirement, world):
    return JUDGES[requirement](world).outcome


def setting(**changes):
    return lambda item: replace(item, **changes)


def advertised(world, prefix, node):
    """Return the facts after r0n1 has learned a prefix from `node`."""
    path = (PLAN.region(NODES[node].region).as_number,)
    route = RibRoute(
        EAST, "r0n1", network(prefix), "Node_10_0_1_10", "unicast", True, True, NODES[node].internal_ip, path
    )
    return world.add("routing", "routes", route)


def with_pod(world, node):
    return world.add("inventory", "pods", Pod(OHIO, "default", "web", node, address(BORROWED), False, "Running", True))


@pytest.mark.parametrize("ip_route", ["ip-route.txt", "ip-route-cross-subnet.txt"])
def test_healthy_mesh_is_met(ip_route):
    world = mesh(ip_route)
    for node in world.inventory.nodes:
        agent = Pod(node.region, "calico-system", "calico-node", node.name, node.internal_ip, True, "Running", True)
        world = world.add("inventory", "pods", agent)
    routing = {name for name in JUDGES if name.startswith("NET-ROUTE")} - {"NET-ROUTE-004"}
    others = {"NET-ADDR-005", "NET-ADDR-006", "NET-ADDR-010", "MESH-CP-015"}
    assert {name for name in routing | others if outcome(name, world) is not MET} == set()


def test_additional_paths_keep_their_own_attributes():
    routes = parse_routes(capture("bird-route-all-services.txt"))
    assert [(route.best, route.as_path, str(route.next_hop)) for route in routes] == [
        (True, (64513,), "10.1.1.11"),
        (False, (64514, 64513), "10.1.1.10"),
        (False, (64513,), "10.1.1.10"),
        (False, (64514, 64513), "10.1.1.11"),
    ]


def test_rejects_protocols_without_details():
    with pytest.raises(BirdParseError, match="BGP state"):
        parse_protocols(capture("bird-protocols-peer-deleted.txt"))


@pytest.mark.parametrize(("unobserved", "other"), [("r0n1", "r0n0"), ("r0n0", "r0n1")])
def test_established_requires_both_ends(unobserved, other):
    world = (
        mesh()
        .edit("routing", "sessions", remove_item, where(node=unobserved))
        .edit("routing", "routes", remove_item, where(node=unobserved))
    )
    assert outcome("NET-ROUTE-005", world) is INCONCLUSIVE
    expired = world.edit("routing", "sessions", setting(state="Active"), where(node=other))
    assert outcome("NET-ROUTE-005", expired) is VIOLATED


def test_redundancy_requires_two_ready_reflectors():
    assert outcome("NET-ROUTE-004", mesh()) is VIOLATED
    redundant = mesh().edit("inventory", "nodes", setting(labels=NODES["r0n0"].labels))
    assert outcome("NET-ROUTE-004", redundant) is outcome("NET-ROUTE-005", redundant) is MET
    assert (
        outcome("NET-ROUTE-004", redundant.edit("inventory", "nodes", setting(ready=False), where(name="r1n1")))
        is VIOLATED
    )


def test_retained_block_makes_withdrawal_inconclusive():
    empty = mesh().addressing.blocks[0]
    assert (empty.node, empty.addresses) == ("r0n1", ())
    churn = PodChurn(Mock(), SimpleNamespace(run="run"))
    churn.start = churn.stop = churn.await_convergence = churn.has_routes = Mock()
    churn.wait_for_block = lambda _, owned, within: owned
    claim_and_release(churn, empty, empty.cidr, (), timedelta(seconds=30))
    verdict = check_convergence("", churn.history)
    assert verdict.outcome is INCONCLUSIVE
    assert "leakGracePeriod" in verdict.observed


def test_borrows_free_address_from_non_reflector():
    world = mesh().edit("addressing", "blocks", setting(addresses=(address("192.168.69.62"),)), where(node="r1n1"))
    assert find_borrowable_address(PLAN.region(OHIO), world.inventory, world.addressing) == (
        NODES["r1n0"],
        address("192.168.69.61"),
    )
    single_node = world.edit("inventory", "nodes", remove_item, where(name="r1n1"))
    assert find_borrowable_address(PLAN.region(OHIO), single_node.inventory, single_node.addressing) is None


@pytest.mark.parametrize(
    ("requirement", "protocol"),
    [("NET-POD-004", ProbeProtocol.TCP), ("NET-POD-004", ProbeProtocol.UDP)],
)
def test_lost_probes_leave_source_unknown(requirement, protocol):
    world = fail_probes(SYNTHETIC, lambda _, target, probe: target.region == OHIO and probe.protocol is protocol)
    assert outcome(requirement, world) is INCONCLUSIVE
    faulty = world.edit("reachability", "probes", setting(seen_source=address("10.0.1.10")), where(source=0))
    assert outcome(requirement, faulty) is VIOLATED


@pytest.mark.parametrize(
    ("prefix", "node", "expected"),
    [
        pytest.param(CLUSTER_IP, "r2n1", MET, id="externalTrafficPolicy Local"),
        pytest.param(CLUSTER_IP, "r1n1", VIOLATED, id="ClusterIP of another cluster"),
        pytest.param("172.22.251.0/24", "r2n1", VIOLATED, id="part of the service CIDR"),
        pytest.param("192.168.69.3", "r1n1", MET, id="tunnel address"),
        pytest.param("192.168.69.3", "r2n1", VIOLATED, id="pod address of another cluster"),
        pytest.param("192.168.70.3", "r1n1", VIOLATED, id="unused address outside every block"),
        pytest.param("192.168.64.0/18", "r1n0", MET, id="aggregate"),
        pytest.param("192.168.64.0/18", "r2n0", VIOLATED, id="aggregate of another cluster"),
    ],
)
def test_only_owner_may_advertise_prefix(prefix, node, expected):
    assert outcome("NET-ROUTE-016", advertised(mesh(), prefix, node)) is expected


@pytest.mark.parametrize("requirement", ["NET-ROUTE-008", "NET-ROUTE-016"])
def test_borrowed_address_routes_to_hosting_node(requirement):
    world = advertised(advertised(mesh("ip-route-host-routes.txt"), BORROWED, "r1n0"), CLUSTER_IP, "r2n1")
    (captured,) = (route for route in world.forwarding.routes if route.prefix == network(BORROWED))
    others = [node for node in world.inventory.nodes if node.region != OHIO and node.name != captured.node]
    copies = (replace(captured, region=node.region, node=node.name) for node in others)
    world = replace(world, forwarding=replace(world.forwarding, routes=(*world.forwarding.routes, *copies)))
    tunnel = setting(annotations=(("projectcalico.org/IPv4IPIPTunnelAddr", BORROWED),))
    assert outcome(requirement, with_pod(world, "r1n0")) is MET
    assert outcome(requirement, world.edit("inventory", "nodes", tunnel, where(name="r1n0"))) is MET
    assert outcome(requirement, with_pod(world, "r1n1")) is VIOLATED
    assert outcome(requirement, world) is VIOLATED

    block = where(prefix=network("192.168.69.0/26"))
    released = world.edit("addressing", "blocks", setting(node=None), where(node="r1n1")).edit(
        "forwarding", "routes", remove_item, block
    )
    released = released.edit("routing", "routes", remove_item, lambda route: block(route) and route.from_bgp)
    assert outcome(requirement, with_pod(released, "r1n0")) is MET
    assert outcome(requirement, released) is VIOLATED


@pytest.mark.parametrize(
    ("requirement", "prefix"), [("NET-ROUTE-008", "192.168.69.0/26"), ("NET-ROUTE-011", "172.21.0.0/16")]
)
def test_unencapsulated_route_uses_bgp_next_hop(requirement, prefix):
    world = mesh("ip-route-unencapsulated.txt", encapsulation=Encapsulation.NONE)
    route = where(node="r0n1", prefix=network(prefix))
    other_gateway = setting(gateways=((address("10.0.1.99"), "eth0"),))
    assert outcome(requirement, world) is MET
    assert outcome(requirement, world.edit("routing", "routes", remove_item, route)) is INCONCLUSIVE
    assert (
        outcome(requirement, world.edit("routing", "routes", setting(next_hop=address("10.2.1.10")), route)) is VIOLATED
    )
    assert outcome(requirement, world.edit("forwarding", "routes", other_gateway, route)) is VIOLATED
    assert outcome(requirement, mesh("ip-route-unencapsulated.txt")) is VIOLATED


def test_tunnel_peers_need_encapsulation():
    assert outcome("NET-ROUTE-015", mesh(encapsulation=Encapsulation.NONE)) is Outcome.NOT_APPLICABLE


def test_unplanned_encapsulation_is_violated():
    verdict = JUDGES["NET-MTU-006"](replace(SYNTHETIC, plan=vary(PLAN, encapsulation=Encapsulation.NONE)))
    assert verdict.outcome is VIOLATED
    assert "cni.encapsulation" in verdict.cause


@pytest.mark.parametrize("used", ["none", "ipip", "vxlan"])
def test_ignores_unused_tunnel_device(used):
    world = mesh("ip-route-vxlan.txt").edit("addressing", "pools", setting(encapsulation=used))
    links = filter(where(node="r0n1"), world.forwarding.links)
    assert read_datapath(EAST, "r0n1", links, list(world.addressing.pools)).encapsulation == used


@pytest.mark.parametrize(
    ("declared", "traffic", "expected"),
    [
        (True, "none", MET),
        (True, "local", MET),
        (True, "remote", VIOLATED),
        (False, "none", VIOLATED),
        (False, "local", VIOLATED),
    ],
)
def test_cross_subnet_verdict_ignores_local_traffic(declared, traffic, expected):
    targets = {"none": [], "local": [on_wire.LAB.nodes[0]], "remote": [on_wire.B]}[traffic]
    packets = [on_wire.plain_packet(on_wire.A, target, marked=False) for target in targets]
    wire = on_wire.build_facts(captures=(on_wire.captured(on_wire.A, extra=packets),))
    addressing = mesh().edit("addressing", "pools", setting(encapsulation_mode="cross-subnet")).addressing
    assert (
        check_encapsulated(vary(on_wire.PLAN, cross_subnet=declared), on_wire.inventory(), addressing, wire).outcome
        is expected
    )


def test_routes_of_vxlan_pools_are_learned_and_not_installed():
    world = mesh("ip-route-vxlan.txt", "bird-route-vxlan.txt", encapsulation=Encapsulation.VXLAN)
    assert "vxlanMode" not in JUDGES["NET-ROUTE-008"](world).cause
    world = world.edit("addressing", "pools", setting(encapsulation="vxlan"))
    world = world.edit("forwarding", "routes", setting(prefix=network("0.0.0.0/0")), where(protocol="bird"))
    causes = {
        finding.cause
        for finding in JUDGES["NET-ROUTE-008"](world).findings
        if OHIO in finding.subject.partition("->")[2]
    }
    assert ["vxlanMode" in cause for cause in causes] == [True]
    assert outcome("NET-ROUTE-016", world) is MET
    assert (
        "may not advertise them"
        in JUDGES["NET-ROUTE-008"](world.edit("routing", "routes", remove_item, where(from_bgp=True))).cause
    )


def test_messages_name_the_cluster_and_the_unit():
    world = mesh().edit("configuration", "peerings", remove_item, where(name="remote-rr-clusterb"))
    assert JUDGES["NET-ROUTE-007"](world).observed == "cluster us-east-1: no BGPPeer names a reflector of us-east-2"
    world = world.edit("components", "components", setting(ready=1), where(name="calico-node", region=OHIO))
    assert JUDGES["MESH-CP-001"](world).observed == "calico-node in us-east-2: 1 of 2 replicas ready"


def test_a_shared_cluster_id_drops_routes_only_within_one_as():
    world = mesh(regions=tuple(replace(region, cluster_id=None) for region in PLAN.regions))
    world = world.edit("configuration", "node_overrides", setting(reflector_cluster_id="224.0.0.1"))
    assert outcome("NET-ROUTE-003", world) is MET
    assert "224.0.0.1" in JUDGES["NET-ROUTE-003"](world).remarks[0]
    assert "drops" in JUDGES["NET-ROUTE-003"](world.edit("configuration", "identities", setting(as_number=64512))).cause


@pytest.mark.parametrize("unread", [where(), where(node="r2n1", name="cali40all-hosts-net")], ids=["eBPF", "one node"])
def test_tunnel_sources_require_ip_sets(unread):
    world = mesh().edit("forwarding", "filter_sets", remove_item, unread)
    assert outcome("NET-ROUTE-015", world) is INCONCLUSIVE
    assert (
        outcome("NET-ROUTE-015", world.edit("configuration", "identities", setting(accepted_tunnel_sources=())))
        is VIOLATED
    )


def test_full_mesh_check_requires_sessions():
    assert outcome("NET-ROUTE-002", mesh().add("routing", "gaps", Gap(EAST, "node r0n1", "timeout"))) is INCONCLUSIVE
