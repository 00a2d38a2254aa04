"""Test the checks of path MTU, bulk transfers and tunnel settings on synthetic facts."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.model.cni import Encapsulation, Encryption
from meshproof.model.facts import (
    BulkTransfer,
    Gap,
    Mtu,
    NodePair,
    OversizeFailure,
    PathMtu,
    PayloadAttempt,
    PayloadExchange,
    ProbeEndpoint,
)
from meshproof.model.facts.mtu import DatabasePodMtu
from meshproof.model.plan import UnderlayPlan
from meshproof.model.subjects import locate
from meshproof.model.verdict import Outcome
from meshproof.suites.mtu.test_path_mtu import (
    test_bulk_transfers_do_not_stall,
    test_encapsulation_is_consistent,
    test_path_mtu_equals_pod_mtu,
    test_pod_mtu_allows_for_overhead,
    test_pod_mtu_is_consistent,
)
from tests.topologies import vary
from tests.unit.analysis.world import healthy_world, remove_item

WORLD = healthy_world()
PLAN, INVENTORY = WORLD.plan, WORLD.inventory
ENDPOINTS = [end for end in WORLD.reachability.endpoints if end.region != "us-west-1"]
TWO_REGIONS = replace(PLAN, regions=PLAN.regions[:2])


def path(source: ProbeEndpoint, target: ProbeEndpoint) -> PathMtu:
    size = 1500 if source.on_host else 1450
    return PathMtu(source, target, size, None, size, size + 1, OversizeFailure.LOCAL, reported=size, mss=size - 52)


def transfer(source: ProbeEndpoint, target: ProbeEndpoint) -> BulkTransfer:
    return BulkTransfer(source, target, PLAN.bulk_bytes, PLAN.bulk_bytes, 0.4, 0.02, 0)


def mtu_facts(change=lambda pmtu: pmtu, where=lambda pmtu: True) -> Mtu:
    """Build facts for two regions, applying `change` to the paths that `where` selects."""
    paths = [path(a, b) for a in ENDPOINTS for b in ENDPOINTS if a.region != b.region and a.on_host == b.on_host]
    assert any(map(where, paths))
    changed = [change(pmtu) if where(pmtu) else pmtu for pmtu in paths]
    pods = {end.region: end for end in ENDPOINTS if not end.on_host}
    transfers = [transfer(a, b) for a in pods.values() for b in pods.values() if a != b]
    return Mtu(tuple(pmtu for pmtu in changed if pmtu is not None), tuple(transfers))


def between_pods(pmtu):
    return not pmtu.source.on_host


def between_nodes(pmtu):
    return pmtu.source.on_host


def east_to_ohio(pmtu):
    return pmtu.source.region == "us-east-1"


def with_pmtu(size, refusal=OversizeFailure.FRAGMENTATION_NEEDED):
    icmp_error = (
        {"refused_by": IPv4Address("10.0.1.1"), "reported": size} if refusal is not OversizeFailure.SILENT_DROP else {}
    )
    return lambda pmtu: replace(pmtu, largest=size, refused=size + 1, refusal=refusal, **icmp_error)


def with_mtu(size):
    """Return a change that sets both the interface MTU and the PMTU."""
    return lambda pmtu: replace(pmtu, interface_mtu=size, largest=size, refused=size + 1)


def plan_for(cloud, path_mtu):
    return replace(TWO_REGIONS, underlay=UnderlayPlan(cloud=cloud, path_mtu=path_mtu))


# --- NET-MTU-001 ----------------------------------------------------------------------------------------------------


def test_sufficient_headroom_is_met():
    verdict = test_pod_mtu_allows_for_overhead(TWO_REGIONS, mtu_facts())
    assert (verdict.outcome, verdict.remarks) == (Outcome.MET, ())


def test_pod_mtu_equal_to_underlay_is_violation():
    verdict = test_pod_mtu_allows_for_overhead(
        TWO_REGIONS, mtu_facts(with_mtu(1500), lambda pmtu: between_pods(pmtu) and east_to_ohio(pmtu))
    )
    assert verdict.outcome is Outcome.VIOLATED
    (finding,) = verdict.findings
    assert finding.subject == "us-east-1 -> us-east-2"
    assert "1450" in finding.expected
    assert "1500" in finding.observed


def test_measured_pmtu_overrides_higher_plan():
    verdict = test_pod_mtu_allows_for_overhead(TWO_REGIONS, mtu_facts(with_pmtu(1400), between_nodes))
    assert verdict.outcome is Outcome.VIOLATED
    assert "1350" in verdict.findings[0].expected
    assert "10.0.1.1 (next-hop MTU 1400)" in verdict.findings[0].cause


def test_reports_underlay_black_hole():
    verdict = test_pod_mtu_allows_for_overhead(
        TWO_REGIONS, mtu_facts(with_pmtu(1400, OversizeFailure.SILENT_DROP), between_nodes)
    )
    assert verdict.outcome is Outcome.VIOLATED
    assert "black hole from 1401 bytes" in verdict.findings[0].cause


def jumbo(pod_mtu):
    """Build AWS-like facts: node MTU 9001, underlay PMTU 8500 and the given pod MTU."""
    facts = mtu_facts(with_mtu(pod_mtu), between_pods)
    nodes = [
        replace(with_pmtu(8500)(pmtu), interface_mtu=9001) if pmtu.source.on_host else pmtu for pmtu in facts.paths
    ]
    return replace(facts, paths=tuple(nodes))


def test_aws_peering_limits_jumbo_frames():
    ipip = vary(plan_for("aws", 9001), encapsulation=Encapsulation.IPIP)
    verdict = test_pod_mtu_allows_for_overhead(ipip, jumbo(pod_mtu=8981))
    assert verdict.outcome is Outcome.VIOLATED
    assert "at most 8480" in verdict.findings[0].expected
    assert test_pod_mtu_allows_for_overhead(ipip, jumbo(pod_mtu=8480)).outcome is Outcome.MET


def test_low_planned_pmtu_names_its_key():
    verdict = test_pod_mtu_allows_for_overhead(plan_for("aws", 1500), jumbo(pod_mtu=8451))
    assert "(underlay.path_mtu), though 8500 pass between nodes" in verdict.findings[0].cause


@pytest.mark.parametrize(
    ("planned", "facts", "advisory"),
    [
        pytest.param(1500, jumbo(8450), True, id="the path carries more than the default"),
        pytest.param(1500, Mtu(tuple(filter(between_pods, jumbo(8450).paths))), True, id="without node probes"),
        pytest.param(1500, jumbo(8451), False, id="fragmented"),
        pytest.param(1500, Mtu(tuple(map(with_pmtu(1450), filter(between_pods, jumbo(8450).paths)))), False, id="lost"),
        pytest.param(1400, jumbo(8450), False, id="declared"),
    ],
)
def test_an_assumed_pmtu_yields_to_the_measurement(planned, facts, advisory):
    verdict = test_pod_mtu_allows_for_overhead(plan_for("aws", planned), facts)
    assert {violation.advisory for violation in verdict.violations} == {advisory}


def test_cloud_limit_applies_without_measurement():
    verdict = test_pod_mtu_allows_for_overhead(plan_for("aws", 9001), mtu_facts(with_mtu(8951), between_pods))
    assert verdict.outcome is Outcome.VIOLATED
    assert "1450" in verdict.findings[0].expected  # the measured PMTU is below both other limits
    unmeasured = [pmtu for pmtu in mtu_facts(with_mtu(8951), between_pods).paths if not pmtu.source.on_host]
    verdict = test_pod_mtu_allows_for_overhead(plan_for("aws", 9001), Mtu(tuple(unmeasured)))
    assert "8500" in verdict.findings[0].cause
    assert any("not measured" in remark for remark in verdict.remarks)


def test_route_mtu_overrides_interface_mtu():
    cilium = mtu_facts(lambda pmtu: replace(pmtu, interface_mtu=1500, route_mtu=1450), between_pods)
    assert test_pod_mtu_allows_for_overhead(plan_for("azure", 1500), cilium).outcome is Outcome.MET


@pytest.mark.parametrize(
    "facts",
    [
        Mtu(),
        mtu_facts(remove_item, lambda pmtu: between_pods(pmtu) and east_to_ohio(pmtu)),
        mtu_facts(lambda pmtu: replace(pmtu, interface_mtu=None, largest=None), between_pods),
        mtu_facts(lambda pmtu: replace(pmtu, largest=None, refused=None, refusal=None), between_nodes),
        replace(mtu_facts(), gaps=(Gap("us-east-1", "path MTU", "no running probe pod"),)),
    ],
)
def test_unknown_headroom_is_inconclusive(facts):
    assert test_pod_mtu_allows_for_overhead(TWO_REGIONS, facts).outcome is Outcome.INCONCLUSIVE


# --- NET-MTU-002 ----------------------------------------------------------------------------------------------------


def test_exactly_the_pod_mtu_passes():
    verdict = test_path_mtu_equals_pod_mtu(TWO_REGIONS, mtu_facts())
    assert (verdict.outcome, verdict.remarks) == (Outcome.MET, ())


def test_warns_about_unclamped_mss():
    narrow = mtu_facts(with_pmtu(1350, OversizeFailure.SILENT_DROP), between_pods)
    assert any(
        "TCP MSS 1398 needs packets of 1450" in remark
        for remark in test_path_mtu_equals_pod_mtu(TWO_REGIONS, narrow).remarks
    )
    clamped = replace(narrow, paths=tuple(replace(pmtu, mss=1298) for pmtu in narrow.paths))
    assert not any("TCP" in remark for remark in test_path_mtu_equals_pod_mtu(TWO_REGIONS, clamped).remarks)


@pytest.mark.parametrize(
    ("underlay", "cause"),
    [
        (with_pmtu(1400), "exceed the underlay PMTU of 1400"),
        (lambda pmtu: replace(pmtu, cached=1400), "has cached an earlier underlay PMTU of 1400: run `ip route flush"),
        (lambda pmtu: replace(pmtu, cached=1500), "exceeds the MTU of the tunnel"),
    ],
)
def test_error_from_the_tunnel_is_traced_to_its_origin(underlay, cause):
    facts = mtu_facts(lambda pmtu: underlay(pmtu) if between_nodes(pmtu) else with_pmtu(1350)(pmtu))
    assert cause in test_path_mtu_equals_pod_mtu(TWO_REGIONS, facts).cause


def test_reports_black_hole_sizes():
    facts = mtu_facts(
        with_pmtu(1350, OversizeFailure.SILENT_DROP), lambda pmtu: between_pods(pmtu) and east_to_ohio(pmtu)
    )
    verdict = test_path_mtu_equals_pod_mtu(TWO_REGIONS, facts)
    assert verdict.outcome is Outcome.VIOLATED
    (finding,) = verdict.findings
    assert finding.subject == "us-east-1 -> us-east-2"
    assert finding.observed == "PMTU 1350, black hole from 1351 bytes"
    assert "type 3, code 4" in finding.cause


def test_attributes_black_hole_to_underlay():
    facts = mtu_facts(with_pmtu(1350, OversizeFailure.SILENT_DROP), between_pods)
    nodes = tuple(with_pmtu(1400)(pmtu) if pmtu.source.on_host else pmtu for pmtu in facts.paths)
    verdict = test_path_mtu_equals_pod_mtu(TWO_REGIONS, replace(facts, paths=nodes))
    assert "the outer header has DF set" in verdict.findings[0].cause


def test_names_source_of_fragmentation_needed():
    verdict = test_path_mtu_equals_pod_mtu(TWO_REGIONS, mtu_facts(with_pmtu(1350), between_pods))
    assert verdict.outcome is Outcome.VIOLATED
    assert "Fragmentation Needed from 10.0.1.1 (next-hop MTU 1350)" in verdict.findings[0].observed


def test_delivered_oversized_packet_is_violation():
    verdict = test_path_mtu_equals_pod_mtu(
        TWO_REGIONS, mtu_facts(lambda pmtu: replace(pmtu, largest=1451, refused=None, refusal=None), between_pods)
    )
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.findings[0].observed == "oversized packets were delivered"


def test_silently_dropped_oversized_packet_is_violation():
    black_hole = mtu_facts(lambda pmtu: replace(pmtu, refusal=OversizeFailure.SILENT_DROP), between_pods)
    assert test_path_mtu_equals_pod_mtu(TWO_REGIONS, black_hole).outcome is Outcome.VIOLATED


def test_warns_about_underlay_fragmentation():
    verdict = test_path_mtu_equals_pod_mtu(TWO_REGIONS, mtu_facts(with_pmtu(1400), between_nodes))
    assert verdict.outcome is Outcome.MET
    assert "1500 bytes exceed the underlay PMTU of 1400" in verdict.remarks[0]


def test_names_the_affected_node():
    (name,) = {pmtu.source.node for pmtu in mtu_facts().paths if pmtu.source.node.endswith("east-1-node-3")}
    facts = mtu_facts(with_pmtu(1350), lambda pmtu: between_pods(pmtu) and pmtu.source.node == name)
    (finding,) = test_path_mtu_equals_pod_mtu(TWO_REGIONS, facts).findings
    assert finding.subject == "us-east-1-node-3 -> us-east-2"


@pytest.mark.parametrize(
    "facts",
    [
        Mtu(),
        mtu_facts(remove_item, lambda pmtu: between_pods(pmtu) and east_to_ohio(pmtu)),
        mtu_facts(lambda pmtu: replace(pmtu, largest=None, refused=None, refusal=None), between_pods),
    ],
)
def test_unknown_pmtu_is_inconclusive(facts):
    assert test_path_mtu_equals_pod_mtu(TWO_REGIONS, facts).outcome is Outcome.INCONCLUSIVE


# --- NET-MTU-003 ----------------------------------------------------------------------------------------------------


def with_transfer(**fields) -> Mtu:
    facts = mtu_facts()
    first, *others = facts.transfers
    return replace(facts, transfers=(replace(first, **fields), *others))


def test_complete_transfers_are_met():
    assert test_bulk_transfers_do_not_stall(TWO_REGIONS, mtu_facts()).outcome is Outcome.MET


@pytest.mark.parametrize(("sent", "exception"), [(10_000_000, ""), (9_998_857, ", except for 1143 bytes in the")])
def test_a_transfer_that_lacks_only_the_fin_is_no_black_hole(sent, exception):
    facts = with_transfer(requested=10_000_000, sent=sent, longest_stall=2.5, changed=None)
    (finding,) = test_bulk_transfers_do_not_stall(TWO_REGIONS, facts).violations
    assert finding.observed.startswith(f"all 10 MB arrived{exception}")
    assert finding.observed.endswith("but the connection did not close within 2.5 s")
    assert all(place.node for place in (*locate(finding.subject).places, *locate(finding.subject).targets))


def test_stall_is_violation():
    verdict = test_bulk_transfers_do_not_stall(
        TWO_REGIONS, with_transfer(sent=400_000, longest_stall=4.5, seconds=4.7, retransmits=7)
    )
    assert verdict.outcome is Outcome.VIOLATED
    assert "stalled for 4.5 s: 0.4 MB" in verdict.findings[0].observed
    assert "7 segments retransmitted" in verdict.findings[0].observed


def test_stall_in_complete_transfer_is_violation():
    assert test_bulk_transfers_do_not_stall(TWO_REGIONS, with_transfer(longest_stall=4.1)).outcome is Outcome.VIOLATED


def test_incomplete_transfer_is_violation():
    assert (
        test_bulk_transfers_do_not_stall(TWO_REGIONS, with_transfer(sent=1000, seconds=30.0)).outcome
        is Outcome.VIOLATED
    )


def test_unstarted_transfer_is_inconclusive():
    assert (
        test_bulk_transfers_do_not_stall(TWO_REGIONS, with_transfer(sent=0, seconds=0.0, detail="refused")).outcome
        is Outcome.INCONCLUSIVE
    )
    assert (
        test_bulk_transfers_do_not_stall(TWO_REGIONS, replace(mtu_facts(), transfers=())).outcome
        is Outcome.INCONCLUSIVE
    )


# --- NET-MTU-006, 008 -----------------------------------------------------------------------------------------------


def consistency(world):
    return test_encapsulation_is_consistent(world.plan, world.inventory, world.addressing, world.components)


def test_consistent_encapsulation_is_met():
    assert consistency(WORLD).outcome is Outcome.MET


def test_detects_different_encapsulation():
    world = WORLD.edit(
        "components",
        "datapaths",
        lambda item: replace(item, encapsulation="geneve"),
        lambda item: item.region == "us-east-2",
    )
    assert consistency(world).outcome is Outcome.VIOLATED
    assert consistency(world).findings[0].subject == "all 4 nodes of us-east-2"


def test_detects_different_pool_mode():
    world = WORLD.edit(
        "addressing",
        "pools",
        lambda pool: replace(pool, encapsulation_mode="cross-subnet"),
        lambda pool: pool.region == "us-east-2" and not pool.disabled,
    )
    assert consistency(world).outcome is Outcome.VIOLATED
    assert "vxlan in mode Always" in consistency(world).findings[0].expected


def test_unknown_encapsulation_is_inconclusive():
    unobserved = WORLD.edit("components", "datapaths", remove_item).edit("addressing", "pools", remove_item)
    assert consistency(unobserved).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(("cloud", "is_dropped"), [("azure", True), ("aws", False)])
def test_ipip_is_not_planned_on_azure(cloud, is_dropped):
    world = replace(WORLD, plan=vary(plan_for(cloud, 1500), encapsulation=Encapsulation.IPIP))
    assert (consistency(world).findings[0].subject == "the plan") is is_dropped


def test_consistent_mtu_is_met():
    assert test_pod_mtu_is_consistent(TWO_REGIONS, INVENTORY, mtu_facts()).outcome is Outcome.MET


def test_detects_different_pod_mtu():
    facts = mtu_facts(with_mtu(1400), lambda pmtu: between_pods(pmtu) and pmtu.source.node == "us-east-1-node-2")
    verdict = test_pod_mtu_is_consistent(TWO_REGIONS, INVENTORY, facts)
    assert verdict.outcome is Outcome.VIOLATED
    assert (verdict.findings[0].subject, verdict.findings[0].observed) == ("pods on us-east-1-node-2", "an MTU of 1400")


def test_a_pod_mtu_that_the_declared_path_cannot_carry_is_no_standard():
    plan = replace(TWO_REGIONS, underlay=replace(PLAN.underlay, path_mtu=8500))
    facts = mtu_facts(with_mtu(8951), lambda pmtu: between_pods(pmtu) and pmtu.source.node != "us-east-1-node-2")
    (finding,) = test_pod_mtu_is_consistent(plan, INVENTORY, facts).violations
    assert finding.observed == "an MTU of 8951"


def test_unknown_mtu_is_inconclusive():
    assert test_pod_mtu_is_consistent(PLAN, INVENTORY, mtu_facts()).outcome is Outcome.INCONCLUSIVE
    assert test_pod_mtu_is_consistent(TWO_REGIONS, INVENTORY, Mtu()).outcome is Outcome.INCONCLUSIVE


def with_database_pod(**fields):
    end = next(endpoint for endpoint in ENDPOINTS if not endpoint.on_host)
    pod = DatabasePodMtu(end.region, end.node, "cockroachdb-1", 1450, None, ("cali1", 1450))
    return test_path_mtu_equals_pod_mtu(TWO_REGIONS, replace(mtu_facts(), database_pods=(replace(pod, **fields),)))


@pytest.mark.parametrize("fields", [{}, {"interface_mtu": 1500, "route_mtu": 1450, "node_interface": ("lxc1", 1500)}])
def test_database_pod_with_the_mtu_of_new_pods(fields):
    verdict = with_database_pod(**fields)
    assert verdict.outcome is Outcome.MET
    assert "1 real database pod" in verdict.observed


STALLS = tuple(map(PayloadAttempt, ("stalled", "answered", "stalled", "answered")))


@pytest.mark.parametrize(
    ("fields", "observed"),
    [
        ({"interface_mtu": 1200}, "its interface has the MTU 1200"),
        ({"interface_mtu": 9000}, "its interface has the MTU 9000"),
        ({"interface_mtu": 1200, "route_mtu": 1450}, "its interface has the MTU 1200"),
        ({"route_mtu": 1200}, "its route has the MTU 1200"),
        ({"node_interface": ("cali1", 1200)}, "the node's end of its interface, cali1, has the MTU 1200"),
        (
            {"exchanges": (PayloadExchange(NodePair(("a", "n"), ("b", "n")), "cockroachdb-2", 26257, STALLS),)},
            "full-size segments to or from b/cockroachdb-2 are lost; small ones arrive",
        ),
    ],
)
def test_database_pod_with_another_mtu_is_named(fields, observed):
    verdict = with_database_pod(**fields)
    assert (verdict.outcome, verdict.observed) == (Outcome.VIOLATED, f"us-east-1/cockroachdb-1: {observed}")


@pytest.mark.parametrize(
    ("encryption", "link", "pod", "outcome", "remarks"),
    [
        (Encryption.IPSEC, 1500, 1446, Outcome.MET, 0),
        (Encryption.IPSEC, 1499, 1443, Outcome.VIOLATED, 0),
        (Encryption.WIREGUARD, 1460, 1400, Outcome.MET, 1),
        (Encryption.WIREGUARD, 1460, 1392, Outcome.MET, 0),
    ],
)
def test_encryption_pads(encryption, link, pod, outcome, remarks):
    plan = plan_for("aws", link)
    plan = replace(plan, cni_settings=replace(plan.cni_settings, encryption=encryption))
    verdict = test_pod_mtu_allows_for_overhead(plan, jumbo(pod_mtu=pod))
    assert (verdict.outcome, sum("padding" in remark for remark in verdict.remarks)) == (outcome, remarks)
