"""One fault in the facts has one cause, and two independent faults have two."""

from dataclasses import replace

import pytest

from meshproof.analysis.underlay.nodes import blocked_port_effects
from meshproof.model.facts import PortRole
from meshproof.model.layer import Layer
from meshproof.model.subjects import NodeRef, PathRef, RegionRef
from meshproof.model.verdict import Finding, conclude
from tests.unit.analysis.judges import verdicts
from tests.unit.analysis.world import address, fail_probes, healthy_world, remove_item, where
from tests.unit.judge.diagnosis.causes import causes_of

HEALTHY = healthy_world(nodes=2)
EAST, OHIO, WEST = (region.name for region in HEALTHY.plan.regions)


def drop_between(world, *regions):
    return fail_probes(world, lambda a, b, _: not a.on_host and {a.region, b.region} == set(regions))


def flapping_session(world):
    node = f"{EAST}-node-2"
    world = world.edit("routing", "sessions", lambda session: replace(session, restarts=2), where(node=node))
    return fail_probes(world, lambda a, b, _: not a.on_host and node in (a.node, b.node))


def missing_routes(world):
    cidr = world.plan.region(OHIO).pod_cidr
    world = world.edit(
        "forwarding", "routes", remove_item, lambda route: route.region == WEST and route.prefix.subnet_of(cidr)
    )
    return drop_between(world, WEST, OHIO)


def peering_down(world):
    asn = world.plan.region(OHIO).as_number
    return world.edit(
        "routing", "sessions", lambda session: replace(session, state="Idle"), where(region=EAST, peer_as=asn)
    )


def packet_filter(world):
    return drop_between(world, EAST, WEST)


def local_packet_filter(world):
    return drop_between(world, EAST)


def controllers_down(world):
    agents = next(filter(where(region=WEST, name="calico-node"), world.components.components))
    return world.add("components", "components", replace(agents, name="calico-kube-controllers", ready=0))


def source_nat(world):
    ends = world.reachability.endpoints
    return world.edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, seen_source=address("10.0.1.99")),
        lambda probe: probe.seen_source and (ends[probe.source].region, ends[probe.target].region) == (EAST, OHIO),
    )


def services_not_advertised(world):
    return world.edit(
        "configuration",
        "identities",
        lambda identity: replace(identity, advertised_service_cidrs=()),
        where(region=EAST),
    )


CAUSES = {
    flapping_session: ("NET-ROUTE-005", Layer.SESSION),
    missing_routes: ("NET-ROUTE-008", Layer.FIB),
    peering_down: ("NET-ROUTE-006", Layer.SESSION),
    packet_filter: ("NET-POD-002", None),
    local_packet_filter: ("NET-POD-006", None),
    controllers_down: ("MESH-CP-001", Layer.CONTROL),
    source_nat: ("NET-POD-004", Layer.NAT),
    services_not_advertised: ("NET-ROUTE-011", Layer.RIB),
}
PAIRS = [
    (missing_routes, packet_filter),
    (missing_routes, source_nat),
    (missing_routes, peering_down),
    (peering_down, local_packet_filter),
    (peering_down, flapping_session),
    (flapping_session, services_not_advertised),
    (controllers_down, missing_routes),
    (controllers_down, packet_filter),
]


@pytest.mark.parametrize(
    "faults", [*zip(CAUSES), *PAIRS], ids=lambda faults: "+".join(fault.__name__ for fault in faults)
)
def test_each_fault_is_one_cause(faults):
    world = HEALTHY
    for fault in faults:
        world = fault(world)
    found = [(cause.requirement, cause.layer) for cause in causes_of(verdicts(world))]
    assert sorted(found) == sorted(CAUSES[fault] for fault in faults)


@pytest.mark.parametrize(
    ("fault", "expected"), [(flapping_session, ["NET-ROUTE-005", "NET-UNDR-011"]), (peering_down, ["NET-UNDR-011"])]
)
def test_blocked_bgp_port_explains_only_a_session_that_needs_it(fault, expected):
    world = fault(HEALTHY)
    effects = blocked_port_effects(world.plan, world.routing, PortRole.BGP, sources=[EAST], targets=[OHIO])
    port = Finding(PathRef(RegionRef(EAST), RegionRef(OHIO)), "an unfiltered port", "no answer", effects=effects)
    causes = causes_of(
        verdicts(world) | {"NET-UNDR-011": conclude(expected="", examined=1, violations=[port], gaps=())}
    )
    assert [cause.requirement for cause in causes] == expected
    assert not any(cause.explains for cause in causes[1:])


def test_blocked_queries_do_not_explain_a_response_from_another_cluster():
    world = HEALTHY.edit("paths", "services", lambda probe: replace(probe, answered_by=EAST), where(target_region=WEST))
    blocked = Finding(RegionRef(OHIO), "a response", "no answer")
    causes = causes_of(
        verdicts(world) | {"NET-POL-009": conclude(expected="", examined=1, violations=[blocked], gaps=())}
    )
    assert "NET-POD-008" in [cause.requirement for cause in causes]
    assert not any(cause.explains for cause in causes)


@pytest.mark.parametrize(("source", "explains"), [("a2", ("NET-POD-006",)), ("a3", ())])
def test_failed_paths_are_one_nodes_fault_only_if_they_all_end_there(source, explains):
    paths = {
        "NET-POD-002": PathRef(NodeRef("a", "a2"), RegionRef("b")),
        "NET-POD-006": PathRef(NodeRef("a", source), NodeRef("a", "a1")),
    }
    found = {
        requirement: conclude(expected="", examined=1, violations=[Finding(path, "", "")], gaps=())
        for requirement, path in paths.items()
    }
    assert {cause.requirement: cause.explains for cause in causes_of(found)}["NET-POD-002"] == explains
