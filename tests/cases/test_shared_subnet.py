"""Clusters whose nodes are in one subnet: an address does not identify a region."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest
import yaml

from meshproof.model import facts
from meshproof.model.fleet import Fleet
from meshproof.provision.errors import ProvisionError
from meshproof.suites.mtu.test_encapsulation import check_encapsulated
from tests.cases.harness import ROOT, judge, plan_of, read_case
from tests.cases.tool_output.test_tool_output import recorded
from tests.topologies import vary
from tests.unit.analysis.world import healthy_world, where

SUBNET = IPv4Network("10.0.0.0/8")
WORLD = healthy_world()


def in_one_subnet(plan):
    return replace(plan, regions=tuple(replace(region, networks=(), node_cidrs=(SUBNET,)) for region in plan.regions))


PLAN = in_one_subnet(WORLD.plan)


def environment(**sections):
    base = read_case(ROOT / "tests/cases/manifests/base.yaml")["environment"]
    regions = [region | {"node_cidr": str(SUBNET)} for region in base["regions"]]
    return yaml.safe_dump(base | {"regions": regions} | sections)


def test_the_file_is_valid():
    assert set(plan_of(environment()).node_cidrs) == {SUBNET}


@pytest.mark.parametrize(
    ("section", "key", "value"),
    [
        ("underlay", "cloud_facts", "aws"),
        ("outages", "cloud", {"account": "123456789012"}),
        ("outages", "partition_image", "registry.example/nft:1"),
    ],
)
def test_settings_that_select_machines_by_subnet_are_rejected(section, key, value):
    with pytest.raises(ProvisionError, match=f"cannot share a subnet with {section}.{key}"):
        plan_of(environment(**{section: {key: value}}))


@pytest.mark.parametrize(
    "requirement", ["NET-ADDR-005", "NET-ADDR-008", "NET-ROUTE-005", "NET-ROUTE-006", "NET-ROUTE-007"]
)
def test_a_healthy_mesh_is_met(requirement):
    outcome, reason = judge(requirement, PLAN, WORLD, without=["cilium"])
    assert outcome == "met", reason


def test_equal_node_addresses_are_violated():
    first, *_, last = WORLD.inventory.nodes
    world = WORLD.edit(
        "inventory", "nodes", lambda node: replace(node, internal_ip=first.internal_ip), where(name=last.name)
    )
    assert judge("NET-ADDR-008", PLAN, world)[0] == "violated"


@pytest.mark.parametrize(("change", "outcome"), [({"as_number": 65400}, "met"), ({}, "violated")])
def test_the_asn_tells_a_router_from_a_stale_peer(change, outcome):
    peering = next(peering for peering in WORLD.configuration.peerings if peering.peer_ip)
    world = WORLD.add("configuration", "peerings", replace(peering, name="further", peer_ip=SUBNET[1], **change))
    assert judge("NET-ROUTE-007", PLAN, world, without=["cilium"])[0] == outcome


WITHOUT_TUNNEL = pytest.mark.parametrize(
    ("shared", "cross_subnet", "outcome"), [(True, True, "met"), (True, False, "violated"), (False, True, "violated")]
)


@WITHOUT_TUNNEL
def test_routes_without_a_tunnel(shared, cross_subnet, outcome):
    plan = vary(PLAN if shared else WORLD.plan, cross_subnet=cross_subnet)
    world = WORLD.edit("forwarding", "links", lambda link: replace(link, kind="veth"))
    assert judge("NET-ROUTE-008", plan, world, without=["cilium", "native-routing"])[0] == outcome


@WITHOUT_TUNNEL
def test_packets_without_a_tunnel(shared, cross_subnet, outcome):
    folder = ROOT / "tests/recordings/aws-calico"
    plan = vary(recorded(Fleet, folder / "fleet.json").plan, cross_subnet=cross_subnet)
    inventory = recorded(facts.Inventory, folder / "facts/inventory.json.gz")
    observed = recorded(facts.EncapsulationFacts, folder / "facts/encapsulation.json.gz")

    def plain(packet):
        source, destination = packet.inner_source, packet.inner_destination
        return replace(
            packet, outer_source=source, outer_destination=destination, inner_source=None, inner_destination=None
        )

    captures = tuple(
        replace(capture, packets=tuple(plain(packet) for packet in capture.packets if packet.inner_destination))
        for capture in observed.captures
    )
    verdict = check_encapsulated(
        in_one_subnet(plan) if shared else plan,
        inventory,
        facts.Addressing((), ()),
        replace(observed, captures=captures),
    )
    assert verdict.outcome.value == outcome, verdict
