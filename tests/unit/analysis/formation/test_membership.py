"""Test the DB-FORM checks for membership, versions and client access."""

from dataclasses import replace

import pytest

from meshproof.analysis.formation.members import planned_members
from meshproof.model.facts import COCKROACHDB, Database, DatabaseNode, Gap, NodeRole, Workloads
from meshproof.model.facts.gap import Confirmation
from meshproof.model.layer import Layer
from meshproof.model.verdict import Outcome
from meshproof.suites.formation import test_membership, test_pods
from meshproof.suites.formation.test_client_access import (
    test_every_region_reads_and_writes,
    test_sql_endpoints_are_reachable,
)
from meshproof.suites.mtu.test_path_mtu import test_large_rows_cross_between_regions
from tests.checks import by_requirement, checks_on
from tests.topologies import aws_calico, azure_cilium
from tests.unit.analysis.formation.database_world import at, change, cockroachdb, postgresql, workloads

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
NOT_APPLICABLE = Outcome.NOT_APPLICABLE
JUDGES = by_requirement(
    checks_on("database", "workloads"),
    lambda plan, database, objects: {"plan": plan, "database": database, "workloads": objects},
)


WITHOUT_STAND_IN = {"DB-FORM-007", "DB-FORM-013"}
"""Requirements that do not apply to the stand-in."""


@pytest.fixture(params=[aws_calico, azure_cilium], ids=["calico", "cilium"])
def plan(request):
    return request.param("demo", engine=COCKROACHDB).plan


@pytest.fixture
def database(plan):
    return cockroachdb(plan)


@pytest.fixture
def stand_in():
    """The plan of a lab with the stand-in, and its facts."""
    plan = aws_calico("demo").plan
    return plan, postgresql(plan)


@pytest.fixture
def first(plan):
    return plan.regions[0].name


def findings(verdict):
    return [f"{finding.subject}: {finding.observed}" for finding in verdict.findings]


@pytest.mark.parametrize("requirement", JUDGES)
def test_conforming_database_is_met(plan, database, requirement):
    verdict = JUDGES[requirement](plan, database, workloads(plan))
    assert (verdict.outcome, findings(verdict)) == (MET, [])


@pytest.mark.parametrize("requirement", JUDGES)
def test_stand_in_meets_applicable_requirements(stand_in, requirement):
    plan, database = stand_in
    verdict = JUDGES[requirement](plan, database, workloads(plan))
    assert (verdict.outcome, findings(verdict)) == (NOT_APPLICABLE if requirement in WITHOUT_STAND_IN else MET, [])
    if requirement in WITHOUT_STAND_IN:
        assert "stand-in database: PostgreSQL with Patroni and etcd" in verdict.observed


@pytest.mark.parametrize("requirement", JUDGES)
def test_gaps_are_inconclusive(plan, requirement):
    gaps = tuple(Gap(region.name, "the database", "timed out") for region in plan.regions)
    verdict = JUDGES[requirement](plan, Database(COCKROACHDB, gaps=gaps), Workloads(gaps=gaps))
    assert verdict.outcome is INCONCLUSIVE


@pytest.mark.parametrize("requirement", JUDGES)
def test_empty_facts_are_never_met(plan, requirement):
    outcome = JUDGES[requirement](plan, Database(COCKROACHDB), Workloads()).outcome
    assert outcome is not MET


# --- nodes --------------------------------------------------------------------------------------------------------


def test_reports_dead_node(plan, database, first):
    broken = change(database, "nodes", lambda node: replace(node, live=False), lambda node: node.name == "2")
    verdict = test_membership.test_all_nodes_are_live(plan, broken)
    assert verdict.outcome is VIOLATED
    assert findings(verdict) == [f"database in {first}: 2 live nodes; {first}/cockroachdb-1 not live"]


def test_reports_missing_node(plan, database, first):
    broken = change(database, "nodes", lambda node: None, lambda node: node.name == "2")
    assert findings(test_membership.test_all_nodes_are_live(plan, broken)) == [f"database in {first}: 2 live nodes"]


def test_counts_node_despite_wrong_locality(plan, database):
    broken = change(database, "nodes", lambda node: replace(node, region=""), lambda node: node.name == "2")
    assert test_membership.test_all_nodes_are_live(plan, broken).outcome is MET


def test_replaced_node_is_an_advisory(plan, database):
    dead = replace(database.nodes[0], name="10", live=False)
    verdict = test_membership.test_all_nodes_are_live(plan, replace(database, nodes=(*database.nodes, dead)))
    assert [(found.observed, found.advisory) for found in verdict.findings] == [
        ("is dead, but not decommissioned", True)
    ]


def test_reports_extra_node(plan, database, first):
    extra = replace(database.nodes[0], name="10", advertised=f"elsewhere.{first}:26257")
    verdict = test_membership.test_all_nodes_are_live(plan, replace(database, nodes=(*database.nodes, extra)))
    assert findings(verdict) == [f"database in {first}: has 4 live nodes, and the file says 3"]
    assert verdict.cause is None


def test_unknown_liveness_is_inconclusive(plan, database):
    broken = change(database, "nodes", lambda node: replace(node, live=None), lambda node: node.name == "2")
    assert test_membership.test_all_nodes_are_live(plan, broken).outcome is INCONCLUSIVE


def test_reports_second_cluster_id(plan, database):
    last = plan.regions[-1].name
    broken = change(database, "gateways", lambda gateway: replace(gateway, cluster="d00d"), at(last))
    verdict = test_membership.test_all_regions_reach_one_database(plan, broken)
    assert verdict.outcome is VIOLATED
    assert findings(verdict) == [f"database in {last}: cluster d00d"]


def test_missing_cluster_id_is_inconclusive(plan, database, first):
    broken = change(database, "gateways", lambda gateway: replace(gateway, node="", cluster=""), at(first))
    assert test_membership.test_all_regions_reach_one_database(plan, broken).outcome is INCONCLUSIVE


def test_reports_missing_region_tier(plan, database):
    broken = change(
        database, "nodes", lambda node: replace(node, region="", locality="zone=a"), lambda node: node.name == "5"
    )
    verdict = test_membership.test_localities_match_regions(plan, broken)
    assert findings(verdict) == [f"{plan.regions[1].name}/cockroachdb-1: no region (locality 'zone=a')"]


def test_misspelt_region_gets_suggestion(plan, database, first):
    misspelt = f"{first}x"
    broken = change(database, "nodes", lambda node: replace(node, region=misspelt), lambda node: node.name == "1")
    broken = replace(broken, regions=(*broken.regions, misspelt))
    messages = findings(test_membership.test_localities_match_regions(plan, broken))
    assert f"did you mean '{first}'" in messages[0]
    assert f"{misspelt} is not planned, did you mean '{first}'" in messages[1]


def test_reports_missing_region(plan, database, first):
    verdict = test_membership.test_localities_match_regions(plan, replace(database, regions=database.regions[1:]))
    assert verdict.outcome is VIOLATED
    assert f"{first} missing" in verdict.observed


def test_advertised_name_may_be_short_but_needs_a_pod(plan, database, first):
    short = change(database, "nodes", lambda n: replace(n, advertised=n.advertised.replace(".svc.cluster.local", "")))
    pods = tuple((member.region, member.pod) for member in planned_members(plan))
    assert test_membership.test_nodes_advertise_fqdn(plan, replace(short, pods=pods)).outcome is Outcome.MET
    assert test_membership.test_nodes_advertise_fqdn(plan, replace(short, pods=pods[1:])).outcome is Outcome.VIOLATED


def test_misspelt_advertised_name_gets_suggestion(plan, database, first):
    broken = change(
        database,
        "nodes",
        lambda node: replace(node, advertised=f"cockroachdb-0.cockroachdb.{first}.scv.cluster.local:26257"),
        lambda node: node.name == "1",
    )
    (messages,) = findings(test_membership.test_nodes_advertise_fqdn(plan, broken))
    assert f"did you mean 'cockroachdb-0.cockroachdb.{first}.svc.cluster.local'?" in messages


def test_reports_wrong_port_and_duplicate_address(plan, database):
    port = change(
        database, "nodes", lambda node: replace(node, advertised=node.advertised[:-1] + "8"), lambda n: n.name == "1"
    )
    assert test_membership.test_nodes_advertise_fqdn(plan, port).outcome is VIOLATED
    shared = change(
        database, "nodes", lambda node: replace(node, advertised=database.nodes[0].advertised), lambda n: n.name == "2"
    )
    assert "all advertise cockroachdb-0" in test_membership.test_nodes_advertise_fqdn(plan, shared).observed


# --- connections and clocks ---------------------------------------------------------------------------------------


def test_blocked_direction_is_one_finding(plan, database):
    a, b = (region.name for region in plan.regions[:2])
    sources, targets = ({node.name for node in database.nodes if node.region == region} for region in (a, b))
    broken = change(
        database,
        "links",
        lambda link: replace(link, healthy=False, detail="connection refused"),
        lambda link: link.source in sources and link.target in targets,
    )
    verdict = test_membership.test_every_node_is_connected_to_every_other(plan, broken)
    assert findings(verdict) == [f"nodes of {a} -> nodes of {b}: 9 of 9 connections not healthy: connection refused"]


@pytest.mark.parametrize("change_link", [lambda link: None, lambda link: replace(link, healthy=None)])
def test_unreported_link_is_inconclusive(plan, database, change_link):
    broken = change(database, "links", change_link, lambda link: (link.source, link.target) == ("1", "9"))
    assert test_membership.test_every_node_is_connected_to_every_other(plan, broken).outcome is INCONCLUSIVE


def test_standby_needs_link_to_primary(stand_in):
    plan, database = stand_in
    lost = change(database, "links", lambda link: None, lambda link: link.source == database.nodes[2].name)
    assert test_membership.test_every_node_is_connected_to_every_other(plan, lost).outcome is INCONCLUSIVE
    broken = change(database, "links", lambda link: replace(link, healthy=False), lambda link: True)
    assert test_membership.test_every_node_is_connected_to_every_other(plan, broken).outcome is VIOLATED


@pytest.mark.parametrize(
    ("offset", "outcome"), [(0.399, MET), (0.4, VIOLATED), (-0.45, VIOLATED), (None, INCONCLUSIVE)]
)
def test_clock_limit_is_80_percent_of_max_offset(plan, database, offset, outcome):
    broken = change(database, "nodes", lambda node: replace(node, clock_offset=offset), lambda n: n.name == "4")
    assert test_membership.test_clock_offsets_are_below_limit(plan, broken).outcome is outcome


@pytest.mark.parametrize(("offset", "outcome"), [(0.2, MET), (1.0, VIOLATED)])
def test_stand_in_uses_clock_budget(stand_in, offset, outcome):
    plan, database = stand_in
    skewed = change(
        database, "nodes", lambda node: replace(node, clock_offset=offset), lambda n: n is database.nodes[1]
    )
    assert test_membership.test_clock_offsets_are_below_limit(plan, skewed).outcome is outcome


def test_unknown_max_offset_is_inconclusive(plan, database):
    assert (
        test_membership.test_clock_offsets_are_below_limit(plan, replace(database, maximum_offset=None)).outcome
        is INCONCLUSIVE
    )


# --- versions -----------------------------------------------------------------------------------------------------


def test_reports_version_skew(plan, database):
    broken = change(database, "nodes", lambda node: replace(node, version="v23.1.9"), lambda n: n.name == "4")
    verdict = test_pods.test_all_nodes_run_one_version(plan, broken, workloads(plan))
    assert findings(verdict) == [f"{plan.regions[1].name}/cockroachdb-0: v23.1.9"]


def test_reports_tag_without_v_prefix(plan, database, first):
    image = "cockroachdb/cockroach:23.2.5"
    objects = change(workloads(plan), "stateful_sets", lambda sts: replace(sts, image=image), at(first))
    verdict = test_pods.test_all_nodes_run_one_version(plan, database, objects)
    assert findings(verdict) == [f"{first}: StatefulSet cockroachdb: {image}"]
    assert "has no tag 23.2.5" in verdict.cause


@pytest.mark.parametrize(
    "image", ["cockroachdb/cockroach", "cockroachdb/cockroach:latest", "cockroachdb/cockroach:v23.2.4"]
)
def test_reports_unpinned_or_different_image(plan, database, first, image):
    objects = change(workloads(plan), "pods", lambda pod: replace(pod, image=image), at(first, "cockroachdb-0"))
    assert findings(test_pods.test_all_nodes_run_one_version(plan, database, objects)) == [
        f"{first}/cockroachdb-0: {image}"
    ]


def test_digest_needs_no_tag(plan, database):
    image = "registry.local/db@sha256:" + "0" * 64
    objects = change(workloads(plan), "pods", lambda pod: replace(pod, image=image))
    objects = change(objects, "stateful_sets", lambda sts: replace(sts, image=image))
    assert test_pods.test_all_nodes_run_one_version(plan, database, objects).outcome is MET


# --- client access ------------------------------------------------------------------------------------------------


def test_reports_unreachable_sql_endpoint(plan, database, first):
    broken = change(
        database, "gateways", lambda gateway: replace(gateway, node="", detail="connection refused"), at(first)
    )
    verdict = test_sql_endpoints_are_reachable(plan, broken)
    assert findings(verdict) == [f"{first}: cockroachdb-public.{first}.svc.cluster.local:26257: connection refused"]


def test_unprobed_region_is_inconclusive(plan, database, first):
    broken = change(database, "gateways", lambda gateway: None, at(first))
    assert test_sql_endpoints_are_reachable(plan, broken).outcome is INCONCLUSIVE
    assert test_every_region_reads_and_writes(plan, broken).outcome is INCONCLUSIVE


@pytest.mark.parametrize(("field", "what"), [("read", "reads"), ("written", "writes")])
def test_reports_failed_reads_or_writes(plan, database, first, field, what):
    broken = change(database, "gateways", lambda gateway: replace(gateway, **{field: False}), at(first))
    assert findings(test_every_region_reads_and_writes(plan, broken)) == [f"clients in {first}: all {what} failed"]
    untried = change(database, "gateways", lambda gateway: replace(gateway, **{field: None}), at(first))
    assert test_every_region_reads_and_writes(plan, untried).outcome is INCONCLUSIVE


@pytest.mark.parametrize(("seen", "outcome"), [(False, VIOLATED), (None, INCONCLUSIVE)])
def test_reports_stale_or_failed_read(plan, database, first, seen, outcome):
    broken = change(
        database, "cross_region_reads", lambda read: replace(read, seen=seen), lambda read: read.written_in == first
    )
    verdict = test_every_region_reads_and_writes(plan, broken)
    assert (verdict.outcome, len(verdict.findings)) == (outcome, 2)


@pytest.mark.parametrize(
    ("seen", "control", "outcome"), [(False, True, VIOLATED), (None, True, VIOLATED), (None, None, INCONCLUSIVE)]
)
def test_large_row_loss_needs_small_row_control(plan, database, first, seen, control, outcome):
    from_first = lambda read: read.written_in == first  # noqa: E731
    broken = change(database, "large_rows", lambda read: replace(read, seen=seen, detail="write failed"), from_first)
    broken = change(broken, "cross_region_reads", lambda read: replace(read, seen=control), from_first)
    verdict = test_large_rows_cross_between_regions(plan, broken)
    assert (verdict.outcome, len(verdict.findings)) == (outcome, 1)
    assert verdict.layer is None, "a large row also fails on a slow path"


@pytest.mark.parametrize(
    ("seen", "control_failure", "outcome"), [(True, "", MET), (None, "", VIOLATED), (None, "slow", INCONCLUSIVE)]
)
def test_repeated_large_row_reports_both_attempts(plan, database, seen, control_failure, outcome):
    repetition = Confirmation("timed out", control_failure)
    rows = (replace(database.large_rows[0], seen=seen, repetition=repetition), *database.large_rows[1:])
    verdict = test_large_rows_cross_between_regions(plan, replace(database, large_rows=rows))
    assert verdict.outcome is outcome
    assert "first attempt: timed out" in (verdict.remarks[0] if seen else verdict.observed)


def test_missing_large_rows_are_inconclusive(plan, database):
    assert test_large_rows_cross_between_regions(plan, replace(database, large_rows=())).outcome is INCONCLUSIVE


@pytest.mark.parametrize("status", [503, None])
def test_reports_unready_pod(plan, database, first, status):
    broken = change(
        database,
        "health",
        lambda response: replace(response, status=status),
        lambda response: response.path.endswith("ready=1") and at(first, "cockroachdb-2")(response),
    )
    verdict = test_pods.test_all_pods_are_ready_and_healthy(plan, workloads(plan), broken)
    assert findings(verdict) == [f"{first}/cockroachdb-2: {status or 'no response'}"]


def test_unprobed_pod_is_inconclusive(plan, database, first):
    broken = change(database, "health", lambda response: None, at(first, "cockroachdb-2"))
    assert test_pods.test_all_pods_are_ready_and_healthy(plan, workloads(plan), broken).outcome is INCONCLUSIVE


def test_planned_member_count(plan, stand_in):
    assert len(planned_members(plan)) == 9
    assert len(planned_members(stand_in[0])) == 3
    assert stand_in[1].nodes[0].role is NodeRole.PRIMARY


@pytest.mark.parametrize("requirement", ["DB-FORM-001", "DB-FORM-003", "DB-FORM-008", "DB-FORM-009", "DB-FORM-010"])
@pytest.mark.parametrize(
    ("node", "outcome"),
    [
        pytest.param(DatabaseNode("10", "", "", "", False, ""), MET, id="replaced, out of gossip"),
        pytest.param(
            DatabaseNode("10", "us-east-1", "region=us-east-1", "old:1", False, "v22.2.0"), MET, id="replaced"
        ),
        pytest.param(DatabaseNode("10", "", "", "", True, ""), INCONCLUSIVE, id="live, not in gossip yet"),
    ],
)
def test_a_tenth_node_is_not_blamed_on_start_flags(requirement, node, outcome):
    plan = aws_calico("demo", engine=COCKROACHDB).plan
    database = replace(cockroachdb(plan), nodes=(*cockroachdb(plan).nodes, node))
    verdict = JUDGES[requirement](plan, database, workloads(plan))
    if requirement == "DB-FORM-001" and not node.live:
        assert [finding.advisory for finding in verdict.findings] == [True]
    else:
        assert verdict.outcome is outcome


def test_unready_pod_that_responds_to_other_pods_indicates_a_host_firewall(plan, database, first):
    objects = change(workloads(plan), "stateful_sets", lambda sts: replace(sts, ready=2), at(first))
    objects = change(objects, "pods", lambda pod: replace(pod, ready=False), at(first, "cockroachdb-2"))
    assert test_pods.test_all_pods_are_ready_and_healthy(plan, objects, database).layer is Layer.POLICY
    failing = change(database, "health", lambda response: replace(response, status=503), at(first, "cockroachdb-2"))
    verdict = test_pods.test_all_pods_are_ready_and_healthy(plan, objects, failing)
    assert (verdict.outcome, verdict.layer) == (VIOLATED, None)
