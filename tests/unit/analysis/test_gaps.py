"""Test that missing facts make verdicts inconclusive, never met or violated."""

from dataclasses import fields, replace

import pytest

from meshproof.analysis.crashes import check_crashes
from meshproof.model.facts import Crashes, Gap, PodPurpose, ProbeOutcome, ProbeProtocol
from meshproof.model.unreachable import UnreachableCluster
from meshproof.model.verdict import Outcome
from tests.unit.analysis.judges import JUDGES, verdicts
from tests.unit.analysis.world import healthy_world, remove_item

HEALTHY = healthy_world()


def without_facts(world):
    """Return a copy with all facts and gaps removed."""
    emptied = {}
    for family in fields(world):
        facts = getattr(world, family.name)
        if family.name != "plan":
            kept = {f.name: () for f in fields(facts) if isinstance(getattr(facts, f.name), tuple)}
            emptied[family.name] = replace(facts, **kept)
    return replace(world, **emptied)


def outcomes(world):
    return {requirement: verdict.outcome for requirement, verdict in verdicts(world).items()}


def inconclusive(world):
    results = outcomes(world)
    assert Outcome.VIOLATED not in results.values()
    return {requirement for requirement, outcome in results.items() if outcome is Outcome.INCONCLUSIVE}


def test_empty_facts_are_inconclusive():
    assert set(outcomes(without_facts(HEALTHY)).values()) == {Outcome.INCONCLUSIVE}


@pytest.mark.parametrize(
    ("family", "area"),
    [
        ("networks", {"NET-ADDR-001", "NET-ADDR-002"}),
        (
            "addressing",
            {"NET-ADDR-005", "NET-ADDR-006", "NET-ADDR-010", "NET-ROUTE-008", "NET-ROUTE-013", "NET-ROUTE-016"},
        ),
        ("inventory", {"NET-ADDR-006", "NET-ADDR-007", "NET-ADDR-008", "NET-ADDR-012", "NET-ADDR-013"}),
        ("configuration", {"NET-ROUTE-001", "NET-ROUTE-002", "NET-ROUTE-003", "NET-ROUTE-007", "NET-ROUTE-015"}),
        ("paths", {"NET-POD-008", "NET-POD-009"}),
        ("performance", {"NET-POD-012", "NET-POD-013"}),
        ("reachability", {"NET-POD-002", "NET-POD-004", "NET-POD-006"}),
    ],
)
def test_api_error_is_inconclusive(family, area):
    gap = Gap("us-east-2", "ippools", "forbidden: cannot list resource")
    world = HEALTHY.add(family, "gaps", gap)
    assert area <= inconclusive(world)
    verdict = JUDGES[min(area)](world)
    assert "forbidden: cannot list resource" in verdict.observed
    assert "us-east-2" in verdict.observed


def without_cluster(world, region):
    for name in ("inventory", "addressing", "configuration", "routing", "forwarding"):
        facts = getattr(world, name)
        for part in (field.name for field in fields(facts) if isinstance(getattr(facts, field.name), tuple)):
            facts = replace(facts, **{part: tuple(item for item in getattr(facts, part) if item.region != region)})
        world = replace(world, **{name: facts}).add(name, "gaps", Gap(region, name, "unreachable"))
    return world.add("inventory", "unreachable", UnreachableCluster(region))


@pytest.mark.parametrize(
    ("requirement", "family", "part"),
    [("NET-ROUTE-011", "forwarding", "routes"), ("NET-ROUTE-016", "addressing", "blocks")],
)
def test_an_unreachable_cluster_hides_no_fault_of_the_others(requirement, family, part):
    def is_lost(item):
        west = HEALTHY.plan.region("us-west-1")
        return item.region == west.name if part == "blocks" else item.prefix == west.service_cidr

    world = without_cluster(HEALTHY, "us-east-1")
    assert {requirement, "NET-ROUTE-003"} <= {
        key for key, outcome in outcomes(world).items() if outcome is Outcome.INCONCLUSIVE
    }
    assert JUDGES[requirement](world.edit(family, part, remove_item, is_lost)).outcome is Outcome.VIOLATED


def test_unobserved_bgp_client_is_inconclusive():
    world = (
        HEALTHY.edit("routing", "sessions", remove_item, lambda s: s.node == "us-east-1-node-3")
        .edit("routing", "routes", remove_item, lambda r: r.node == "us-east-1-node-3")
        .add(
            "routing",
            "gaps",
            Gap.of_node("us-east-1", "us-east-1-node-3", "BGP sessions", "birdcl: connection refused"),
        )
    )
    results = verdicts(world)
    assert results["NET-ROUTE-005"].outcome is Outcome.INCONCLUSIVE
    assert results["NET-ROUTE-016"].outcome is Outcome.INCONCLUSIVE
    assert "birdcl: connection refused" in results["NET-ROUTE-016"].observed


def test_unobserved_reflector_is_inconclusive():
    world = HEALTHY.edit("routing", "sessions", remove_item, lambda s: s.node == "us-east-1-node-1").edit(
        "routing", "routes", remove_item, lambda r: r.node == "us-east-1-node-1"
    )
    assert "NET-ROUTE-006" in inconclusive(world)


def test_observed_node_without_sessions_is_violated():
    world = HEALTHY.edit("routing", "sessions", remove_item, lambda s: "us-east-1-node-3" in s.node)
    verdict = verdicts(world)["NET-ROUTE-005"]
    assert verdict.outcome is Outcome.VIOLATED
    assert "session not configured" in verdict.observed
    assert "has not applied it" in (verdict.cause or "")


def test_unobserved_fib_is_inconclusive():
    world = HEALTHY.edit("forwarding", "routes", remove_item, lambda r: r.node == "us-west-1-node-2")
    assert inconclusive(world) == {
        "NET-ROUTE-008",
        "NET-ROUTE-011",
    }


def test_violation_takes_precedence_over_gaps():
    world = HEALTHY.edit("forwarding", "routes", remove_item, lambda r: r.node == "us-west-1-node-2").edit(
        "forwarding",
        "routes",
        remove_item,
        lambda r: r.node == "us-east-1-node-2" and r.protocol == "bird" and r.gateways,
    )
    verdict = verdicts(world)["NET-ROUTE-008"]
    assert verdict.outcome is Outcome.VIOLATED
    assert any("us-west-1-node-2" in finding.subject for finding in verdict.findings)


def test_unresolved_tunnel_endpoint_is_inconclusive():
    world = HEALTHY.edit(
        "forwarding",
        "routes",
        lambda r: replace(r, tunnel_endpoints=(None,)),
        lambda r: r.node == "us-east-1-node-2" and r.tunnel_endpoints,
    )
    assert inconclusive(world) == {"NET-ROUTE-008", "NET-ROUTE-011"}


def test_unknown_device_is_inconclusive():
    world = HEALTHY.edit("forwarding", "links", remove_item, lambda link: link.node == "us-east-1-node-2")
    assert inconclusive(world) == {"NET-ROUTE-008"}


def with_failed_control(world, node, lost):
    """Fail the positive control of a node's probe agent, and drop the probes that `lost` selects."""
    ends = world.reachability.endpoints
    index = next(i for i, end in enumerate(ends) if end.node == node and not end.on_host)
    return world.edit(
        "reachability", "agents", lambda a: replace(a, loopback_ok=False), lambda a: a.endpoint == index
    ).edit(
        "reachability",
        "probes",
        lambda p: replace(p, outcome=ProbeOutcome.DROPPED, ttl=None, seen_source=None),
        lambda p: not ends[p.source].on_host and lost(p, index),
    )


def test_loss_from_unhealthy_agent_is_inconclusive():
    world = with_failed_control(HEALTHY, "us-east-1-node-2", lambda p, index: p.source == index)
    assert {"NET-POD-002", "NET-POD-006"} <= inconclusive(world)


def test_loss_to_unhealthy_agent_is_inconclusive():
    world = with_failed_control(HEALTHY, "us-east-1-node-2", lambda p, index: p.target == index)
    assert {"NET-POD-002", "NET-POD-006"} <= inconclusive(world)


def test_failed_control_without_loss_is_conclusive():
    index = 0
    world = HEALTHY.edit(
        "reachability", "agents", lambda a: replace(a, loopback_ok=False), lambda a: a.endpoint == index
    )
    assert inconclusive(world) == set()


def test_agent_retry_is_only_a_remark():
    world = HEALTHY.edit("reachability", "agents", lambda a: replace(a, retries=2), lambda a: a.endpoint == 0)
    verdict = verdicts(world)["NET-POD-002"]
    assert verdict.outcome is Outcome.MET
    assert [remark.endswith("was retried 2 times") for remark in verdict.remarks] == [True]


def test_missing_agent_result_is_inconclusive():
    ends = HEALTHY.reachability.endpoints
    world = HEALTHY.edit(
        "reachability",
        "agents",
        lambda a: replace(a, loopback_ok=False, error="pod is gone"),
        lambda a: a.endpoint == 0,
    ).edit(
        "reachability",
        "probes",
        lambda p: replace(p, outcome=ProbeOutcome.INCONCLUSIVE, ttl=None, seen_source=None, detail="pod is gone"),
        lambda p: p.source == 0 and not ends[p.target].on_host,
    )
    assert {"NET-POD-002", "NET-POD-006"} <= inconclusive(world)
    assert "pod is gone" in verdicts(world)["NET-POD-002"].observed


def test_missing_probes_are_inconclusive():
    ends = HEALTHY.reachability.endpoints
    world = HEALTHY.edit(
        "reachability",
        "probes",
        remove_item,
        lambda p: p.protocol is ProbeProtocol.UDP and ends[p.source].region == "us-east-1" and p.target == 5,
    )
    assert inconclusive(world) == {"NET-POD-002"}


def test_node_without_probe_pod_is_inconclusive():
    unprobed = next(i for i, end in enumerate(HEALTHY.reachability.endpoints) if end.node == "us-west-1-node-4")
    world = HEALTHY.edit("reachability", "probes", remove_item, lambda p: unprobed in (p.source, p.target))
    assert "NET-POD-002" in inconclusive(world)
    verdict = verdicts(world)["NET-POD-002"]
    assert any(
        "us-west-1-node-4" in finding.observed or "us-west-1-node-4" in finding.subject for finding in verdict.findings
    )


def test_service_and_egress_probe_errors_are_gaps():
    world = HEALTHY.edit(
        "paths", "services", lambda p: replace(p, outcome=ProbeOutcome.INCONCLUSIVE, detail="agent died")
    ).edit("paths", "egress", lambda p: replace(p, outcome=ProbeOutcome.INCONCLUSIVE, detail="agent died"))
    assert inconclusive(world) == {"NET-POD-008", "NET-POD-009"}


def test_sessions_without_reflector_are_inconclusive():
    world = HEALTHY.edit("inventory", "nodes", lambda n: replace(n, labels=()), lambda n: n.region == "us-east-2")
    results = outcomes(world)
    assert {requirement for requirement, outcome in results.items() if outcome is Outcome.VIOLATED} == {
        "NET-ROUTE-003",
        "NET-ROUTE-004",
        "MESH-CP-015",
    }
    assert results["NET-ROUTE-005"] is Outcome.INCONCLUSIVE
    assert results["NET-ROUTE-006"] is Outcome.INCONCLUSIVE
    assert results["NET-ROUTE-007"] is Outcome.INCONCLUSIVE, "the BGPPeers are right once the label is set"


@pytest.mark.parametrize(
    ("gaps", "outcome"), [((), Outcome.NOT_TESTED), ((Gap("a", "pods", "timed out"),), Outcome.INCONCLUSIVE)]
)
def test_crashes_without_a_watched_pod(gaps, outcome):
    assert check_crashes(Crashes(gaps=gaps), PodPurpose.CNI).outcome is outcome
