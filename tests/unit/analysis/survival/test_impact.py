"""The prediction of quorum loss, and the verdicts and the table that share it."""

from dataclasses import replace
from itertools import combinations, product

import pytest

from meshproof.analysis.formation.placement import check_zone_goals, survival_table
from meshproof.analysis.survival.impact import predict_impact, refusal_remedy
from meshproof.model.facts import COCKROACHDB, Gap, Impact, Placement, Replica, SurvivalGoal, ZoneConfiguration
from meshproof.model.fleet import OutageMode
from meshproof.model.verdict import Outcome
from meshproof.suites.formation.test_placement import test_replicas_are_spread_over_the_regions
from meshproof.suites.survival.test_failover import test_failover_from_primary_region
from tests.topologies import aws_calico
from tests.unit.analysis.formation.database_world import cockroachdb, postgresql
from tests.unit.analysis.survival.outage_samples import outage

PLAN = aws_calico("demo", engine=COCKROACHDB).plan
REGIONS = A, B, C = tuple(region.name for region in PLAN.regions)
HEALTHY = cockroachdb(PLAN)
NODES = dict(enumerate(HEALTHY.nodes, 1))
PODS = tuple((node.region, node.advertised.partition(".")[0]) for node in HEALTHY.nodes)
SPREAD, IN_A = (1, 2, 4, 5, 7), (1, 2, 3, 4, 7)


def unit(number, owner, voters):
    replicas = tuple(Replica(NODES[voter].name, NODES[voter].region, True) for voter in voters)
    return Placement(f"range {number}", owner, replicas, system=owner == "system")


def facts(voters=SPREAD, goal="region", system=SPREAD, **changes):
    placement = (unit(3, "system", system), unit(72, "shop.orders", voters), unit(73, "shop.items", SPREAD))
    goals = (SurvivalGoal("shop", goal, REGIONS, A if goal else ""),)
    return replace(HEALTHY, placement=placement, goals=goals, pods=PODS, accepts_region_goal=True, **changes)


def planned(**database):
    return replace(PLAN, database=replace(PLAN.database, **database))


def test_prediction_and_table_agree_with_counting():
    for voters in (*combinations(NODES, 3), *combinations(NODES, 5)):
        database = facts(voters, goal=None)
        for cell in survival_table(PLAN, database):
            survives = 2 * sum(NODES[voter].region != cell.region for voter in voters) > len(voters)
            impact = predict_impact(PLAN, database, OutageMode.POWER, [cell.region])
            assert (cell.survives, impact.lost) == (survives, () if survives else (("shop", ("range 72",)),))


def test_one_pod_of_each_region():
    placements = list(product((1, 2, 3), (4, 5, 6), (7, 8, 9)))

    def lost(**changes):
        databases = (replace(facts(voters, system=(2, 5, 8)), **changes) for voters in placements)
        impacts = (predict_impact(PLAN, database, OutageMode.POD_EACH, REGIONS) for database in databases)
        return sum("range 72" in dict(impact.lost).get("shop", ()) for impact in impacts)

    assert lost() == 7
    assert lost(nodes=()) == len(placements), "any voter may be in the killed pod"


@pytest.mark.parametrize("mode", [OutageMode.CONTROL_PLANE, OutageMode.ROUTING])
def test_outage_of_no_database_pod_loses_nothing(mode):
    assert predict_impact(PLAN, facts((1, 2, 3)), mode, [A]) == Impact()


def test_a_pod_fails_with_its_cluster_whatever_its_locality_says():
    database = facts(IN_A)
    orders = database.placement[1]
    mislabelled = replace(orders, replicas=(replace(orders.replicas[0], region=C), *orders.replicas[1:]))
    assert predict_impact(PLAN, replace(database, placement=(mislabelled,)), OutageMode.PODS, [A]).databases == (
        "shop",
    )


def test_shared_range_names_every_database():
    shared = replace(unit(9, "system.jobs", IN_A), system=True, shared_with=("shop.orders", "blog.posts"))
    impact = predict_impact(PLAN, replace(HEALTHY, placement=(shared,)), OutageMode.PODS, [A])
    assert (
        refusal_remedy(impact, {"shop"}) == "to accept that, pass --accept-quorum-loss blog --accept-quorum-loss system"
    )
    assert refusal_remedy(impact, {"all"}) == refusal_remedy(impact, {"shop", "blog", "system"}) == ""


@pytest.mark.parametrize(
    "changes",
    [
        {"placement": ()},
        {"gaps": (Gap("", "placement", "timed out", ("placement",)),)},
        {"nodes": (), "placement": (Placement("range 1", "shop.a", tuple(Replica(n, n, True) for n in "xyz")),)},
    ],
)
def test_unknown_placement_is_not_safe(changes):
    database = replace(facts(), **changes)
    remedy = refusal_remedy(predict_impact(PLAN, database, OutageMode.PODS, [A]), {"shop"})
    assert "meshproof doctor" in remedy
    assert "accept" not in remedy
    assert {cell.survives for cell in survival_table(PLAN, database)} == {None}


def test_stand_in_needs_a_voter_and_a_majority_of_members():
    plan = aws_calico("demo").plan
    database = postgresql(plan)
    assert [predict_impact(plan, database, OutageMode.POWER, lost).databases for lost in ([A], [B, C])] == [
        (),
        ("system",),
    ]


@pytest.mark.parametrize(
    ("database", "why"),
    [
        (facts((1, 2, 3), "zone"), "survival goal zone"),
        (facts(IN_A), f"3 in {A}"),
        (facts(system=IN_A), "depend on the system ranges"),
        (
            facts((1, 2, 3), None, zones=(ZoneConfiguration("DATABASE shop", f"constraints = '[+region={A}]'"),)),
            "zone configuration of DATABASE shop",
        ),
    ],
)
def test_table_says_why_and_no_verdict_contradicts_it(database, why):
    plan = PLAN
    table = survival_table(plan, database)
    assert [cell.survives for cell in table] == [False, True, True]
    assert why in table[0].why
    verdicts = (
        test_replicas_are_spread_over_the_regions(plan, database),
        check_zone_goals(plan, database),
        test_failover_from_primary_region(plan, [outage()], database),
    )
    assert {verdict.outcome for verdict in verdicts} == {Outcome.VIOLATED}


def test_database_without_a_goal_is_judged_alike():
    plan, database = PLAN, facts(goal=None)
    assert (
        check_zone_goals(plan, database).outcome
        is test_failover_from_primary_region(plan, [outage()], database).outcome
        is Outcome.MET
    )


@pytest.mark.parametrize(
    ("declared", "outcome"), [("shop", Outcome.MET), ("shop.orders", Outcome.MET), ("shop.items", Outcome.VIOLATED)]
)
def test_single_region_data_can_be_declared(declared, outcome):
    plan = planned(single_region=(declared,))
    database = facts((1, 2, 3), goal=None)
    assert (
        test_replicas_are_spread_over_the_regions(plan, database).outcome
        is check_zone_goals(plan, database).outcome
        is outcome
    )
    assert survival_table(plan, database)[0].survives is False
    assert predict_impact(plan, database, OutageMode.PODS, [A]).databases == ("shop",), "declaring accepts no outage"


def test_table_and_verdicts_locate_replicas_as_the_prediction_does():
    database = facts(IN_A)
    system, orders, items = database.placement
    mislabelled = replace(orders, replicas=(replace(orders.replicas[0], region=C), *orders.replicas[1:]))
    database = replace(database, placement=(system, mislabelled, items))
    plan = PLAN
    assert [cell.survives for cell in survival_table(plan, database)] == [False, True, True]
    assert test_replicas_are_spread_over_the_regions(plan, database).outcome is check_zone_goals(plan, database).outcome
    assert check_zone_goals(plan, database).outcome is Outcome.VIOLATED


def test_zone_goal_with_surviving_voters():
    plan, database = PLAN, facts(goal="zone")
    assert predict_impact(plan, database, OutageMode.POWER, [A]) == Impact()
    assert [cell.survives for cell in survival_table(plan, database)] == [True] * 3
    assert 'its goal is "zone", so nothing keeps' in check_zone_goals(plan, database).observed
    assert check_zone_goals(planned(single_region=("shop",)), database).outcome is Outcome.MET


def test_stand_in_in_two_regions_survives_neither():
    plan = aws_calico("demo", regions=2).plan
    database = postgresql(aws_calico("demo").plan)
    (instance,) = database.placement
    database = replace(
        database, nodes=database.nodes[:2], placement=(replace(instance, replicas=instance.replicas[:2]),)
    )
    assert predict_impact(plan, database, OutageMode.POWER, [B]).databases == ("system",)
    assert {cell.survives for cell in survival_table(plan, database)} == {False}
    assert test_replicas_are_spread_over_the_regions(plan, database).outcome is Outcome.VIOLATED


@pytest.mark.parametrize(
    ("owner", "name", "survives"), [("timeseries", "timeseries", True), ('/Table/4/1/"a.b"', "system", False)]
)
def test_table_and_prediction_agree_on_ranges_without_a_database(owner, name, survives):
    database = replace(facts(), placement=(*facts().placement, unit(5, owner, IN_A)))
    assert predict_impact(PLAN, database, OutageMode.POWER, [A]).databases == (name,)
    assert survival_table(PLAN, database)[0].survives is survives


@pytest.mark.parametrize(
    ("mode", "dropped", "nodes"),
    [(OutageMode.PODS, None, HEALTHY.nodes), (OutageMode.POD_EACH, False, ())],
    ids=["hidden table", "unreadable nodes"],
)
def test_a_missing_privilege_is_not_offered_for_acceptance(mode, dropped, nodes):
    database = replace(HEALTHY, nodes=nodes, placement=(replace(unit(9, "shop.orders", IN_A), dropped=dropped),))
    remedy = refusal_remedy(predict_impact(PLAN, database, mode, REGIONS), ())
    assert "grants" in remedy
    assert "accept" not in remedy
