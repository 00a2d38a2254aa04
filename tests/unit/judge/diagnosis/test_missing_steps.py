"""Which step of the set-up follows from what passes between regions."""

from dataclasses import replace

import pytest

from meshproof.analysis.firewall_rules import check_rules
from meshproof.judge.diagnosis.missing_steps import RegionTraffic
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import Routing, Underlay
from meshproof.model.setup import SetupStep
from tests.topologies import vary
from tests.unit.analysis.world import fail_probes, healthy_world

WORLD = healthy_world(nodes=2)
EAST, OHIO, WEST = (region.name for region in WORLD.plan.regions)
PAIR = {EAST, WEST}
REGIONS = {node.internal_ip: node.region for node in WORLD.inventory.nodes}


def without_sessions(world, state="Active", error=""):
    def is_between(session):
        return {session.region, REGIONS[session.peer_address]} == PAIR

    return world.edit("routing", "sessions", lambda session: replace(session, state=state, error=error), is_between)


def without_probes(world, *, on_host):
    return fail_probes(world, lambda a, b, _: {a.region, b.region} == PAIR and (on_host or not a.on_host))


def natively_routed(world):
    plan = vary(world.plan, cni=Cni.NATIVE, encapsulation=Encapsulation.NONE)
    return replace(world, plan=plan, routing=Routing((), ()))


def infer(world):
    traffic = RegionTraffic(world.plan, world.inventory, world.reachability, world.routing, Underlay())
    return {inferred.step: inferred.next_check for inferred in traffic.infer_steps()}


def test_a_working_mesh_lacks_no_step():
    assert infer(WORLD) == infer(natively_routed(WORLD)) == {}


def test_established_sessions_place_lost_pod_traffic_in_the_tunnel():
    assert infer(without_probes(WORLD, on_host=True)) == {
        SetupStep.TUNNEL_FIREWALL: "Check that the firewalls allow UDP 4789 from 10.0.1.0/24 to 10.2.1.0/24; "
        "from 10.2.1.0/24 to 10.0.1.0/24."
    }


def test_other_traffic_places_lost_sessions_in_the_firewall():
    assert list(infer(without_sessions(WORLD))) == [SetupStep.BGP_FIREWALL]


@pytest.mark.parametrize(
    ("state_in_west", "steps"), [("Connect", [SetupStep.BGP_FIREWALL]), ("Idle", [])], ids=["both ends", "one end"]
)
def test_a_firewall_for_bgp_follows_only_if_both_ends_get_no_answer(state_in_west, steps):
    world = without_sessions(WORLD).edit(
        "routing",
        "sessions",
        lambda session: replace(session, state=state_in_west),
        lambda session: (session.region, REGIONS[session.peer_address]) == (WEST, EAST),
    )
    assert list(infer(world)) == steps


def test_a_peer_that_answers_is_behind_no_firewall():
    assert infer(without_sessions(WORLD, error="Socket: Connection refused")) == {}


def test_without_any_traffic_the_peering_comes_first():
    steps = infer(without_sessions(without_probes(WORLD, on_host=True)))
    assert list(steps) == [SetupStep.PEERINGS]
    assert f"routes 10.0.1.0/24 to {EAST} and 10.2.1.0/24 to {WEST}" in steps[SetupStep.PEERINGS]


@pytest.mark.parametrize(
    ("is_lost", "step", "next_check"),
    [
        (lambda a, b: {a, b} == PAIR, SetupStep.POD_ROUTES, f"routes 192.168.0.0/18 to {EAST} and 192.168.128.0/18"),
        (
            lambda a, b: a != WEST == b,
            SetupStep.POD_FIREWALL,
            "Check that the firewalls allow all traffic from 192.168.0.0/18 and 192.168.64.0/18 to 192.168.128.0/18.",
        ),
    ],
)
def test_native_routes_fail_both_ways_and_a_firewall_one_way(is_lost, step, next_check):
    world = fail_probes(WORLD, lambda a, b, _: not a.on_host and is_lost(a.region, b.region))
    steps = infer(natively_routed(world))
    assert list(steps) == [step]
    assert next_check in steps[step]


def test_a_next_check_spells_out_only_some_rules():
    plan = healthy_world(regions=6, nodes=1).plan
    first, *others = (region.name for region in plan.regions)
    rules = check_rules(plan, "TCP 179", [(first, other) for other in others])
    assert rules.startswith("Check that the firewalls allow TCP 179 from ")
    assert rules.count(" from ") == 4
    assert rules.endswith(f"; and likewise to {others[-1]}.")
