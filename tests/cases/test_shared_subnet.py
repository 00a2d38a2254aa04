"""Clusters whose nodes are in one subnet: an address does not identify a region."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest
import yaml

from meshproof.provision.errors import ProvisionError
from tests.cases.harness import ROOT, judge, plan_of, read_case
from tests.unit.analysis.world import healthy_world, where

SUBNET = IPv4Network("10.0.0.0/8")
WORLD = healthy_world()
PLAN = replace(
    WORLD.plan, regions=tuple(replace(each, networks=(), node_cidrs=(SUBNET,)) for each in WORLD.plan.regions)
)


def environment(**sections):
    base = read_case(ROOT / "tests/cases/field_files/base.yaml")["environment"]
    regions = [each | {"node_cidr": str(SUBNET)} for each in base["regions"]]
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
    with pytest.raises(ProvisionError, match=f"cannot share a node subnet with {section}.{key}"):
        plan_of(environment(**{section: {key: value}}))


@pytest.mark.parametrize(
    "requirement", ["NET-ADDR-005", "NET-ADDR-008", "NET-ROUTE-005", "NET-ROUTE-006", "NET-ROUTE-007"]
)
def test_a_healthy_mesh_is_met(requirement):
    outcome, reason = judge(requirement, PLAN, WORLD, without=["tunnel-map"])
    assert outcome == "met", reason


def test_equal_node_addresses_are_violated():
    first, *_, last = WORLD.inventory.nodes
    world = WORLD.edit(
        "inventory", "nodes", lambda node: replace(node, internal_ip=first.internal_ip), where(name=last.name)
    )
    assert judge("NET-ADDR-008", PLAN, world)[0] == "violated"


@pytest.mark.parametrize(("change", "outcome"), [({"as_number": 65400}, "met"), ({}, "violated")])
def test_the_asn_tells_a_router_from_a_stale_peer(change, outcome):
    peering = next(each for each in WORLD.configuration.peerings if each.peer_ip)
    world = WORLD.add("configuration", "peerings", replace(peering, name="further", peer_ip=SUBNET[1], **change))
    assert judge("NET-ROUTE-007", PLAN, world, without=["tunnel-map"])[0] == outcome
