"""Properties that hold for every judge, and edge cases of individual checks."""

import random
from dataclasses import fields, replace
from ipaddress import IPv4Address, IPv4Network

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshproof.model.cni import Encapsulation
from meshproof.model.facts import CloudVpc, ProbeOutcome, ProbeProtocol
from meshproof.model.plan import RouteReflectors
from meshproof.model.verdict import Outcome
from tests.topologies import vary
from tests.unit.analysis.judges import JUDGES, ids_with_outcome, verdicts
from tests.unit.analysis.test_faults import FAULTS, HEALTHY
from tests.unit.analysis.world import healthy_world, remove_item

pytestmark = pytest.mark.slow

ANY_FACTS = settings(max_examples=25, deadline=None, suppress_health_check=list(HealthCheck))
FAMILIES = [
    family.name
    for family in fields(HEALTHY)
    if family.name not in ("plan", "federation")  # the Calico test mesh has no federation
]


def shuffled(world, seed):
    """Shuffle all facts except the endpoints, which probes refer to by index."""
    rng = random.Random(seed)
    changed = {}
    for family in FAMILIES:
        facts = getattr(world, family)
        lists = {
            f.name: list(getattr(facts, f.name)) for f in fields(facts) if isinstance(getattr(facts, f.name), tuple)
        }
        lists.pop("endpoints", None)
        for items in lists.values():
            rng.shuffle(items)
        changed[family] = replace(facts, **{name: tuple(items) for name, items in lists.items()})
    return replace(world, **changed)


@ANY_FACTS
@given(fault=st.sampled_from(FAULTS), seed=st.integers())
def test_verdicts_ignore_fact_order(fault, seed):
    world = fault.inject(HEALTHY)
    results, reordered = verdicts(world), verdicts(shuffled(world, seed))
    for requirement, verdict in results.items():
        assert reordered[requirement].outcome is verdict.outcome
        assert len(reordered[requirement].findings) == len(verdict.findings)


@ANY_FACTS
@given(first=st.sampled_from(FAULTS), second=st.sampled_from(FAULTS))
def test_one_fault_does_not_hide_another(first, second):
    try:
        world = second.inject(first.inject(HEALTHY))
    except AssertionError:
        return  # the first fault removed the target of the second
    if world == second.inject(HEALTHY):
        return  # the second fault overwrote the first
    only_first = [requirement for requirement in first.violates if requirement not in second.violates]
    results = verdicts(world)
    assert not any(results[requirement].outcome is Outcome.MET for requirement in only_first)


@ANY_FACTS
@given(family=st.sampled_from(FAMILIES), data=st.data())
def test_missing_fact_crashes_no_judge(family, data):
    facts = getattr(HEALTHY, family)
    names = [f.name for f in fields(facts) if isinstance(getattr(facts, f.name), tuple) and getattr(facts, f.name)]
    name = data.draw(st.sampled_from([name for name in names if name != "endpoints"]))
    lost = data.draw(st.integers(0, len(getattr(facts, name)) - 1))
    item = getattr(facts, name)[lost]
    results = verdicts(HEALTHY.edit(family, name, remove_item, lambda candidate: candidate is item))
    assert set(results) == set(JUDGES)


@ANY_FACTS
@given(index=st.integers(min_value=0))
def test_detects_any_single_failed_pod_probe(index):
    endpoints = HEALTHY.reachability.endpoints
    pods = [p for p in HEALTHY.reachability.probes if not endpoints[p.source].on_host]
    lost = pods[index % len(pods)]
    world = HEALTHY.edit(
        "reachability", "probes", lambda p: replace(p, outcome=ProbeOutcome.DROPPED), lambda p: p is lost
    )
    results = verdicts(world).values()
    is_ping = lost.protocol is ProbeProtocol.ICMP
    assert any(verdict.outcome is Outcome.VIOLATED for verdict in results) is not is_ping
    assert any("only ping" in remark for verdict in results for remark in verdict.remarks) is is_ping


@settings(ANY_FACTS, max_examples=12)
@given(regions=st.integers(2, 8), nodes=st.integers(1, 6), pods=st.integers(1, 2))
def test_healthy_mesh_of_any_size_passes(regions, nodes, pods):
    if regions * nodes * pods > 24:
        return
    results = verdicts(healthy_world(regions=regions, nodes=nodes, pods_per_node=pods))
    assert results.pop("NET-ROUTE-004").outcome is Outcome.WAIVED
    assert {verdict.outcome for verdict in results.values()} <= {Outcome.MET, Outcome.NOT_APPLICABLE}


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name.replace(" ", "-"))
def test_verdicts_are_deterministic(fault):
    world = fault.inject(HEALTHY)
    assert verdicts(world) == verdicts(world)


def test_undeclared_features_are_skipped():
    world = replace(
        HEALTHY,
        plan=vary(HEALTHY.plan, egress=None, encapsulation=Encapsulation.NONE),
    )
    results = verdicts(world)
    for requirement, outcome in (("NET-ROUTE-015", Outcome.NOT_APPLICABLE), ("NET-POD-009", Outcome.NOT_TESTED)):
        assert results[requirement].outcome is outcome
        assert results[requirement].observed


def test_egress_accepts_cloud_nat_address():
    nat_address = IPv4Address("198.18.0.11")
    world = HEALTHY.edit("paths", "egress", lambda probe: replace(probe, seen_source=nat_address))

    assert verdicts(world)["NET-POD-009"].outcome is Outcome.MET


def test_second_vpc_violates_nothing():
    second = CloudVpc(HEALTHY.plan.regions[0].name, IPv4Network("10.77.0.0/16"), (IPv4Network("10.77.1.0/24"),))
    results = verdicts(HEALTHY.add("networks", "networks", second))

    assert ids_with_outcome(Outcome.VIOLATED, results) == set()


def test_region_without_a_vpc_does_not_pass():
    world = HEALTHY.edit("networks", "networks", remove_item, lambda vpc: vpc.region == "us-east-1")
    assert verdicts(world)["NET-ADDR-002"].outcome is Outcome.INCONCLUSIVE


def test_unrouted_service_cidrs_may_overlap_with_remark():
    plan = vary(
        HEALTHY.plan,
        services_routed=False,
        regions=tuple(replace(r, service_cidr=HEALTHY.plan.regions[0].service_cidr) for r in HEALTHY.plan.regions),
    )
    world = replace(HEALTHY, plan=plan).edit(
        "configuration", "identities", lambda i: replace(i, advertised_service_cidrs=())
    )
    results = verdicts(world)
    assert results["NET-ADDR-005"].outcome is Outcome.MET
    assert any("172.20.0.0/16 overlap" in remark for remark in results["NET-ADDR-005"].remarks)
    assert results["NET-ADDR-005"].outcome is Outcome.MET


def test_requires_two_route_reflectors():
    single = JUDGES["NET-ROUTE-004"](HEALTHY)
    assert single.outcome is Outcome.VIOLATED
    assert len(single.findings) == 3
    plan = replace(
        HEALTHY.plan,
        regions=tuple(
            replace(r, route_reflectors=RouteReflectors(nodes=(f"{r.name}-node-1", f"{r.name}-node-2")))
            for r in HEALTHY.plan.regions
        ),
    )
    doubled = verdicts(replace(HEALTHY, plan=plan))["NET-ROUTE-004"]
    assert doubled.outcome is Outcome.MET
    assert not doubled.remarks


def test_missing_named_reflector_is_violation():
    plan = replace(
        HEALTHY.plan,
        regions=tuple(
            replace(r, route_reflectors=RouteReflectors(nodes=(f"{r.name}-node-1", f"{r.name}-node-9")))
            for r in HEALTHY.plan.regions
        ),
    )
    assert JUDGES["NET-ROUTE-004"](replace(HEALTHY, plan=plan)).outcome is Outcome.VIOLATED


def test_transit_path_is_accepted_while_direct_session_is_down():
    world = HEALTHY.edit(
        "routing",
        "routes",
        lambda r: replace(r, as_path=(64514, 64513)),
        lambda r: r.region == "us-east-1" and r.as_path == (64513,),
    ).edit(
        "routing",
        "sessions",
        lambda s: replace(s, state="Active"),
        lambda s: (
            {str(s.peer_address), s.node} & {"10.1.1.10", "us-east-2-node-1"}
            and s.region != "us-west-1"
            and s.peer_as != s.local_as
            and str(s.peer_address) != "10.2.1.10"
        ),
    )
    assert verdicts(world)["NET-ROUTE-018"].outcome is Outcome.MET
