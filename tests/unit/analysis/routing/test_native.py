"""Test the checks and observers for `cni.kind: native`."""

from dataclasses import replace

import pytest

from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    Addressing,
    CloudRoute,
    FibRoute,
    Forwarding,
    Inventory,
    NetworkDevice,
    RouteTarget,
    SecurityRule,
)
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.native import read_addressing, read_datapath
from meshproof.probes.observers.observer import merge_facts
from meshproof.suites.addressing import test_allocation
from meshproof.suites.routing.test_routes import check_node_routes, test_vpc_routes_pod_cidrs_to_nodes
from meshproof.suites.underlay import test_security_groups
from meshproof.suites.underlay.test_vpc import test_routes_lead_to_remote_vpcs
from tests.topologies import vary
from tests.unit.analysis.underlay.cloud_world import aws
from tests.unit.analysis.world import address, healthy_world, network

WORLD = healthy_world()
PLAN = vary(WORLD.plan, cni=Cni.NATIVE, encapsulation=Encapsulation.NONE, services_routed=False)
EAST = PLAN.regions[0]
NODE = WORLD.inventory.nodes[0]
DEFAULTS = tuple(
    FibRoute(node.region, node.name, network("0.0.0.0/0"), "unicast", "dhcp", ((address("10.0.1.1"), "eth0"),))
    for node in WORLD.inventory.nodes
)


def route(prefix, kind, *gateways):
    return FibRoute(NODE.region, NODE.name, network(prefix), kind, "boot", gateways)


@pytest.mark.parametrize(
    ("routes", "outcome", "message"),
    [
        (DEFAULTS, Outcome.MET, "24"),
        (DEFAULTS[1:], Outcome.INCONCLUSIVE, NODE.name),
        ((*DEFAULTS[1:], route("10.0.1.0/24", "unicast", (None, "eth0"))), Outcome.VIOLATED, "no route"),
        ((*DEFAULTS, route("192.168.64.8/32", "blackhole")), Outcome.VIOLATED, "blackhole 192.168.64.8/32"),
        ((*DEFAULTS, route("192.168.0.0/16", "unicast", (None, "docker0"))), Outcome.VIOLATED, "on-link at docker0"),
    ],
)
def test_node_routes(routes, outcome, message):
    verdict = check_node_routes(PLAN, WORLD.inventory, Forwarding(routes, ()))
    assert verdict.outcome is outcome
    assert message in verdict.observed


def with_routes(routes_of):
    return aws().edit("route_tables", lambda table: replace(table, routes=(*table.routes, *routes_of(table)))).networks


@pytest.mark.parametrize(("via", "outcome"), [(None, Outcome.MET), (str(NODE.internal_ip), Outcome.VIOLATED)])
def test_the_vpc_routes_each_pod_cidr_to_its_node(via, outcome):
    blocks = WORLD.addressing.blocks
    networks = with_routes(lambda _: [CloudRoute(b.cidr, RouteTarget.INSTANCE, via or b.node) for b in blocks])
    assert test_vpc_routes_pod_cidrs_to_nodes(PLAN, WORLD.inventory, WORLD.addressing, networks).outcome is outcome
    unread = test_vpc_routes_pod_cidrs_to_nodes(PLAN, WORLD.inventory, Addressing((), ()), networks)
    assert unread.outcome is Outcome.INCONCLUSIVE


def test_remote_pod_cidrs_need_peering_routes():
    def peered(table):
        ends = [end for end in aws().networks.peerings if end.region == table.region]
        return [CloudRoute(PLAN.region(end.peer_region).pod_cidr, RouteTarget.PEERING, end.name) for end in ends]

    assert test_routes_lead_to_remote_vpcs(PLAN, aws().networks).outcome is Outcome.VIOLATED
    assert test_routes_lead_to_remote_vpcs(PLAN, with_routes(peered)).outcome is Outcome.MET


def test_security_groups_must_allow_pod_addresses():
    rule = SecurityRule("pods", True, None, tuple(region.pod_cidr for region in PLAN.regions))
    opened = aws().edit("security_groups", lambda group: replace(group, rules=(*group.rules, rule)))
    assert (
        test_security_groups.test_security_groups_allow_tunnel(PLAN, Inventory((), (), ()), aws().networks).outcome
        is Outcome.VIOLATED
    )
    assert (
        test_security_groups.test_security_groups_allow_tunnel(PLAN, Inventory((), (), ()), opened.networks).outcome
        is Outcome.MET
    )


def node(*cidrs):
    return {"metadata": {"name": "n"}, "spec": {"podCIDRs": list(cidrs)}}


def test_blocks_are_the_pod_cidrs_of_nodes():
    addressing = read_addressing(EAST, [node("192.168.64.0/26", "fd00::/64")], [])
    assert [block.cidr for block in addressing.blocks] == [network("192.168.64.0/26")]
    assert (
        test_allocation.test_pod_ips_are_in_pod_cidr(PLAN, Inventory((), (), ()), addressing).outcome
        is Outcome.VIOLATED
    )


def test_addresses_from_the_vpc_must_be_declared():
    pod = {"metadata": {"name": "p", "namespace": "n"}, "spec": {"nodeName": "n"}, "status": {"podIP": "10.0.1.77"}}
    assert "block_size: 32" in read_addressing(EAST, [node()], [pod]).gaps[0].error
    region = replace(EAST, block_size=32, pod_cidrs=(EAST.node_cidr,))
    addressing = read_addressing(region, [node()], [pod])
    assert [block.cidr for block in addressing.blocks] == [network("10.0.1.77/32")]
    verdict = test_allocation.test_all_cidrs_are_disjoint(
        replace(PLAN, regions=(region,)), addressing, WORLD.configuration
    )
    assert verdict.outcome is Outcome.MET


def test_an_overlay_device_is_foreign_and_a_bridge_is_not():
    links = [
        NetworkDevice("r", "n", "cni0", "bridge", 1500, True),
        NetworkDevice("r", "n", "tunl0", "ipip", 1480, False),
    ]
    assert read_datapath("r", "n", links).encapsulation == "none"
    overlay = read_datapath("r", "n", [*links, NetworkDevice("r", "n", "flannel.1", "vxlan", 1450, True)])
    assert (overlay.encapsulation, overlay.foreign_devices) == ("vxlan", ("flannel.1",))


def test_pods_of_several_clusters_may_share_a_subnet():
    subnet = (network("10.0.0.0/8"),)
    plan = replace(
        PLAN, regions=tuple(replace(r, block_size=32, node_cidrs=subnet, pod_cidrs=subnet) for r in PLAN.regions)
    )

    def addressing(*hosts):
        pod = {"metadata": {"name": "p", "namespace": "n"}, "spec": {"nodeName": "n"}}
        pods = [pod | {"status": {"podIP": f"10.0.1.{host}"}} for host in hosts]
        parts = (read_addressing(region, [node()], [pod]) for region, pod in zip(plan.regions, pods, strict=True))
        return merge_facts(Addressing, parts)

    distinct, equal = addressing(71, 72, 73), addressing(71, 72, 71)
    assert test_allocation.test_all_cidrs_are_disjoint(plan, distinct, WORLD.configuration).outcome is Outcome.MET
    assert test_allocation.test_blocks_have_one_owner(plan, distinct).outcome is Outcome.MET
    assert test_allocation.test_blocks_have_one_owner(plan, equal).outcome is Outcome.VIOLATED
    for extra, outcome in (
        (route("10.0.1.0/24", "unicast", (None, "eth0")), Outcome.MET),
        (route("10.0.1.72/32", "blackhole"), Outcome.VIOLATED),
    ):
        assert check_node_routes(plan, WORLD.inventory, Forwarding((*DEFAULTS, extra), ())).outcome is outcome
