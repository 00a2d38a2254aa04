"""Test quorum arithmetic against a brute-force model, and the replica placement checks."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshproof.analysis.formation.placement import check_zone_goals, critical_regions, replica_layout
from meshproof.model.advice import Fix, NextCheck
from meshproof.model.facts import (
    COCKROACHDB,
    POSTGRESQL,
    Database,
    Gap,
    Placement,
    Replica,
    ReplicationCount,
    SurvivalGoal,
)
from meshproof.model.verdict import Outcome
from meshproof.suites.formation.test_placement import (
    test_no_range_is_under_replicated,
    test_replicas_are_spread_over_the_regions,
)
from tests.topologies import aws_calico
from tests.unit.analysis.formation.database_world import change, cockroachdb, postgresql

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
A, B, C = "us-east-1", "us-east-2", "us-west-1"
PLAN = aws_calico("demo").plan


@pytest.fixture
def plan():
    return aws_calico("demo", engine=COCKROACHDB).plan


@pytest.fixture
def database(plan):
    return cockroachdb(plan)


def unit(*voters, others=(), owner="meshproof.ledger", name="range 99", **fields):
    replicas = [Replica(f"n{number}", region, voter=True) for number, region in enumerate(voters)]
    replicas += [Replica(f"o{number}", region, voter=False) for number, region in enumerate(others)]
    return Placement(name, owner, tuple(replicas), **fields)


def critical_of(placement, *, primary):
    return critical_regions(PLAN, Database(POSTGRESQL if primary else COCKROACHDB), placement)


def with_units(database, *more):
    return replace(database, placement=(*database.placement, *more))


def observed(verdict):
    return [f"{finding.subject}: {finding.observed}" for finding in verdict.findings]


# --- arithmetic ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("voters", "critical"),
    [
        ((A, A, B, B, C), ()),
        ((A, B, C), ()),
        ((A, A, A, B, C), (A,)),
        ((A, A, B), (A,)),
        ((A, A, A), (A,)),
        ((A, B), (A, B)),
        ((A, B, ""), (A, B)),
        ((A, B, C, "", ""), (A, B, C)),
        ((A, A, B, B, C, C, ""), ()),
    ],
)
def test_raft_needs_surviving_majority(voters, critical):
    assert critical_of(unit(*voters), primary=False) == critical


@pytest.mark.parametrize(
    ("voters", "critical"), [((A, B), ()), ((A, A), (A,)), ((A,), (A,)), ((A, ""), (A,)), ((), (C,))]
)
def test_primary_standby_needs_one_surviving_voter(voters, critical):
    assert critical_of(unit(*voters, others=(C,)), primary=True) == critical


REGIONS = st.sampled_from([A, B, C, "eu", "ap"])


@given(st.lists(REGIONS, max_size=7), st.lists(REGIONS, max_size=4), st.booleans())
def test_matches_brute_force_model(voters, others, primary):
    placement = unit(*voters, others=others)
    naive = []
    for lost in sorted({replica.region for replica in placement.replicas}):
        left = [replica for replica in placement.replicas if replica.voter and replica.region != lost]
        serves = bool(left) if primary else 2 * len(left) > len(voters)
        if not serves:
            naive.append(lost)
    found = critical_of(placement, primary=primary)
    assert list(found) == (naive if placement.replicas else [""])


@given(st.lists(REGIONS, min_size=1, max_size=7), st.data())
def test_a_voter_of_unknown_region_never_makes_a_unit_safer(voters, data):
    index = data.draw(st.integers(0, len(voters) - 1))
    unknown = [*voters[:index], "", *voters[index + 1 :]]
    known = {region for region in voters if region in unknown}
    before = set(critical_of(unit(*voters), primary=False))
    assert before & known <= set(critical_of(unit(*unknown), primary=False))


@given(st.permutations([A, A, B, B, C]))
def test_order_and_names_of_replicas_do_not_matter(voters):
    assert replica_layout(unit(*voters)) == replica_layout(unit(A, A, B, B, C))


# --- DB-FORM-014 --------------------------------------------------------------------------------------------------


def test_groups_ranges_with_same_layout(plan, database):
    verdict = test_replicas_are_spread_over_the_regions(
        plan, with_units(database, *(unit(A, A, B, name=f"range {n}") for n in range(90, 96)))
    )
    assert verdict.outcome is VIOLATED
    assert observed(verdict) == [
        f"meshproof.ledger (range 90, range 91, range 92 and 3 more) in {A} and {B}: voters: 2 in {A}, 1 in {B}"
    ]


def test_reports_majority_in_one_region(plan, database):
    verdict = test_replicas_are_spread_over_the_regions(plan, with_units(database, unit(A, A, A, B, C)))
    assert observed(verdict) == [f"meshproof.ledger (range 99) in {A}: voters: 3 in {A}, 1 in {B}, 1 in {C}"]
    assert verdict.findings[0].expected == f"to survive the loss of {A}"


def test_reports_system_ranges_first(plan, database):
    verdict = test_replicas_are_spread_over_the_regions(
        plan, with_units(database, unit(A, A, B), unit(A, A, A, B, C, owner="system", system=True))
    )
    assert verdict.findings[0].subject == f"system (range 99) in {A}"
    assert verdict.cause == "the entire cluster depends on this system data"


def exempting(plan, *names):
    return replace(plan, database=replace(plan.database, single_region=names))


def with_shop(database, goal="zone", regions=(A, B, C)):
    """Add a database whose voters are all in one region."""
    database = with_units(database, unit(A, A, A, others=(B, C), owner="shop.orders"))
    return replace(database, goals=(*database.goals, SurvivalGoal("shop", goal, regions, A)))


@pytest.mark.parametrize("check", [test_replicas_are_spread_over_the_regions, check_zone_goals])
@pytest.mark.parametrize(("exempt", "outcome"), [("shop", MET), ("shop.orders", MET), ("shop.items", VIOLATED)])
def test_only_the_file_exempts_a_database_with_the_default_goal(plan, database, check, exempt, outcome):
    assert check(exempting(plan, exempt), with_shop(database)).outcome is outcome


@pytest.mark.parametrize("check", [test_replicas_are_spread_over_the_regions, check_zone_goals])
@pytest.mark.parametrize(
    ("goal", "regions", "sql"),
    [
        ("zone", (A, B, C), '`ALTER DATABASE "shop" SURVIVE REGION FAILURE;`'),
        ("zone", (A, C), f'`ALTER DATABASE "shop" ADD REGION "{B}"; ALTER DATABASE "shop" SURVIVE'),
        (None, (), f'`ALTER DATABASE "shop" SET PRIMARY REGION "{A}"; ALTER DATABASE "shop" ADD REGION "{B}";'),
        ("region", (A, B, C), "`SHOW ALL ZONE CONFIGURATIONS;`"),
    ],
)
def test_advice_has_the_statement_and_the_exemption(plan, database, check, goal, regions, sql):
    verdict = check(exempting(plan, "cache"), with_shop(database, goal, regions))
    (advice,) = {finding.advice for finding in verdict.violations}
    assert sql in advice.text
    assert isinstance(advice, NextCheck if goal == "region" else Fix)
    # With the right goal, only the table's own configuration keeps it in one region.
    exempt = "shop.orders" if goal == "region" else "shop"
    assert f'`database.single_region: ["cache", "{exempt}"]`' in advice.text


def test_rebalancing_is_inconclusive(plan, database):
    verdict = test_replicas_are_spread_over_the_regions(plan, with_units(database, unit(A, A, B, moving=True)))
    assert verdict.outcome is INCONCLUSIVE
    assert "rebalancing in progress" in verdict.observed


def test_a_learner_beside_safe_voters_is_met(plan, database):
    database = with_units(database, unit(A, B, C, moving=True))
    assert test_replicas_are_spread_over_the_regions(plan, database).outcome is MET


def test_cause_names_missing_region_tier(plan, database):
    verdict = test_replicas_are_spread_over_the_regions(plan, with_units(database, unit(A, B, "")))
    assert verdict.outcome is VIOLATED
    assert verdict.cause == "a node's locality has no region tier"


@pytest.fixture
def stand_in():
    plan = aws_calico("demo").plan
    return plan, postgresql(plan)


def test_the_stand_in_needs_a_synchronous_standby_elsewhere(stand_in):
    plan, database = stand_in
    single_voter = change(
        database,
        "placement",
        lambda placement: replace(
            placement,
            replicas=tuple(replace(replica, voter=replica.node == placement.leader) for replica in placement.replicas),
        ),
    )
    verdict = test_replicas_are_spread_over_the_regions(plan, single_voter)
    assert observed(verdict) == [f"all databases (instance) in {A}: voters: 1 in {A}; non-voters in {B} and {C}"]


def test_the_stand_in_must_wait_for_its_standby(stand_in):
    plan, database = stand_in
    verdict = test_replicas_are_spread_over_the_regions(plan, replace(database, synchronous=False))
    assert observed(verdict) == ["synchronous replication: commits do not require a standby"]


def test_lost_member_leaves_too_few_regions(stand_in):
    plan, database = stand_in
    two = change(database, "placement", lambda placement: replace(placement, replicas=placement.replicas[:2]))
    assert test_replicas_are_spread_over_the_regions(plan, two).outcome is VIOLATED


# --- DB-FORM-013 --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("count", "outcome"),
    [
        (ReplicationCount("4", 3, 0, ranges=10, leaders=10, tripped=0, slow_raft=0), VIOLATED),
        (ReplicationCount("4", 0, 1, ranges=10, leaders=10, tripped=0, slow_raft=0), VIOLATED),
        (ReplicationCount("4", None, 0, ranges=10, leaders=10, tripped=0, slow_raft=0), INCONCLUSIVE),
        (ReplicationCount("4", 0, None, ranges=10, leaders=10, tripped=0, slow_raft=0), INCONCLUSIVE),
    ],
)
def test_reports_unhealthy_range_counts(plan, database, count, outcome):
    broken = change(database, "counts", lambda _: count, lambda counts: counts.node == "4")
    verdict = test_no_range_is_under_replicated(plan, broken)
    assert verdict.outcome is outcome
    assert verdict.findings[0].subject == f"{B}: node 4"


def test_missing_metrics_are_inconclusive(plan, database):
    broken = change(database, "counts", lambda _: None, lambda counts: counts.node == "4")
    assert test_no_range_is_under_replicated(plan, broken).outcome is INCONCLUSIVE


@pytest.mark.parametrize(("unavailable", "outcome"), [(0, INCONCLUSIVE), (1, VIOLATED)])
def test_only_unavailable_ranges_violate_during_rebalancing(plan, database, unavailable, outcome):
    moving = with_units(database, unit(A, B, moving=True))
    broken = change(moving, "counts", lambda counts: replace(counts, underreplicated=2, unavailable=unavailable))
    assert test_no_range_is_under_replicated(plan, broken).outcome is outcome


# --- survival goals -----------------------------------------------------------------------------------------------


def goals(database, **changes):
    return change(database, "goals", lambda goal: replace(goal, **changes), lambda goal: goal.database == "meshproof")


def test_remark_on_an_exempt_database_names_the_critical_region(plan, database):
    [remark] = check_zone_goals(exempting(plan, "shop"), with_shop(database)).remarks
    assert remark.startswith(f"database shop cannot survive the loss of a region: its availability depends on {A}")


def test_rejects_zone_goal(plan, database):
    verdict = check_zone_goals(plan, goals(database, goal="zone"))
    assert verdict.outcome is VIOLATED
    assert verdict.findings[0].subject == "database meshproof"
    assert "SURVIVE REGION FAILURE" in verdict.findings[0].advice.text


def without_region(database, region):
    return change(database, "nodes", lambda node: replace(node, live=False), lambda node: node.region == region)


@pytest.mark.parametrize(("goal", "symptom_of"), [("region", "DB-FORM-001"), ("zone", "")])
def test_dead_members_explain_a_lack_of_voters_but_not_a_zone_goal(plan, database, goal, symptom_of):
    verdict = check_zone_goals(plan, without_region(goals(database, goal=goal), C))
    (finding,) = (violation for violation in verdict.violations if violation.subject == "database meshproof")
    assert finding.symptom_of == symptom_of
    assert "a replica is on a node that is not live" in finding.cause
    assert finding.advice.text.startswith("Find out why members are not live")


@pytest.mark.parametrize(("voters", "symptom_of"), [("147", "DB-FORM-001"), ("123", "")])
def test_a_dead_member_explains_only_what_its_return_would_mend(plan, database, voters, symptom_of):
    replicas = tuple(Replica(node.name, node.region, voter=True) for node in database.nodes if node.name in voters)
    placed = replace(database, placement=(Placement("range 99", "meshproof.ledger", replicas),))
    degraded = change(placed, "nodes", lambda node: replace(node, live=False), lambda node: node.name == "7")
    assert [violation.symptom_of for violation in check_zone_goals(plan, degraded).violations] == [symptom_of]


@pytest.mark.parametrize(("synchronous", "symptom_of"), [(True, "DB-FORM-001"), (False, "")])
def test_dead_standbys_explain_the_goal_of_a_synchronous_primary(stand_in, synchronous, symptom_of):
    plan, database = stand_in
    alone = change(database, "nodes", lambda node: replace(node, live=False), lambda node: node.role != "primary")
    (finding,) = check_zone_goals(plan, replace(goals(alone, goal="zone"), synchronous=synchronous)).violations
    assert finding.symptom_of == symptom_of


def test_layout_names_a_replica_without_a_region():
    assert str(replica_layout(unit(A, others=("",)))) == f"voters: 1 in {A}; non-voters in no region"


def test_asynchronous_stand_in_violates_survival_goal(stand_in):
    plan, database = stand_in
    asynchronous = goals(database, goal="zone")
    asynchronous = change(
        asynchronous,
        "placement",
        lambda placement: replace(
            placement,
            replicas=tuple(replace(replica, voter=replica.node == placement.leader) for replica in placement.replicas),
        ),
    )
    verdict = check_zone_goals(plan, asynchronous)
    assert verdict.outcome is VIOLATED
    assert verdict.findings[0].observed == f'its goal is "zone": its availability depends on {A}'
    assert "synchronous_mode" in verdict.findings[0].advice.text


@pytest.mark.parametrize(("voters", "outcome"), [((A, B, C), MET), ((A, A, B), VIOLATED)])
def test_placement_decides_without_goal(plan, database, voters, outcome):
    without = goals(database, goal=None)
    without = replace(without, placement=(unit(*voters),))
    verdict = check_zone_goals(plan, without)
    assert verdict.outcome is outcome
    assert outcome is VIOLATED or "has no survival goal" in verdict.remarks[0]


@pytest.mark.parametrize(
    "fields",
    [{"owner": "unlisted.a"}, {"owner": "/Table/120", "dropped": None}, {"owner": "shop.items", "moving": True}],
)
def test_an_exemption_hides_no_undecided_range(plan, database, fields):
    database = with_units(with_shop(database, "region"), unit(A, A, B, **fields))
    assert check_zone_goals(exempting(plan, "shop.orders"), database).outcome is INCONCLUSIVE


def test_without_any_goal_there_is_nothing_to_report(plan, database):
    none = change(database, "goals", lambda goal: replace(goal, goal=None))
    assert check_zone_goals(plan, none).outcome is MET
    unseen = replace(none, goals=(), gaps=(Gap(A, "survival goals", "permission denied", ("goals",)),))
    assert check_zone_goals(plan, unseen).outcome is INCONCLUSIVE


def test_unread_placement_without_goal_is_inconclusive(plan, database):
    gap = Gap("", "placement", "statement timeout", ("placement",))
    unread = replace(goals(database, goal=None), placement=(), gaps=(gap,))
    assert check_zone_goals(plan, unread).outcome is INCONCLUSIVE
