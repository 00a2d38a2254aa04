"""The assessment of the stand-in, whose list of members can be stale, and of a database whose list is incomplete."""

from dataclasses import replace

import pytest

from meshproof.analysis.service.state import DatabaseState
from meshproof.model.database_condition import PodListing
from meshproof.model.facts import COCKROACHDB, CanaryResult, Database, Gap, NodeRole
from meshproof.model.plan import Canary
from meshproof.model.unreachable import UnreachableCluster
from meshproof.reporting.database_state import TOLERATED, PresentState
from meshproof.storage.facts import facts_file, read_facts
from tests.unit.reporting.html_samples import PLAN, RECORDINGS

HEALTHY = read_facts(facts_file(RECORDINGS / "aws-calico/facts", "database"), Database)
PRIMARY, STANDBY, REPLICA = (
    next(node for node in HEALTHY.nodes if node.role is role)
    for role in (NodeRole.PRIMARY, NodeRole.SYNCHRONOUS, NodeRole.REPLICA)
)


def assess(*, lost=(), silent=(), detached=(), plan=PLAN, **fields):
    regions = [node.region for node in silent]
    facts = replace(
        HEALTHY,
        health=tuple(replace(reply, status=None) if reply.region in regions else reply for reply in HEALTHY.health),
        links=tuple(
            replace(link, healthy=link.source not in [member.name for member in detached]) for link in HEALTHY.links
        ),
    )
    unreachable = tuple(UnreachableCluster(node.region, silent=("DNS",)) for node in lost)
    return DatabaseState(plan, replace(facts, **fields), PodListing(unreachable=unreachable))


@pytest.mark.parametrize(
    ("change", "holds", "failure"),
    [
        ({}, True, ""),
        ({"lost": [REPLICA]}, True, ""),
        ({"lost": [STANDBY]}, False, "no synchronous standby replicates"),
        ({"lost": [STANDBY], "synchronous": False}, True, ""),
        ({"lost": [PRIMARY]}, False, "the primary is not live"),
        ({"lost": [STANDBY, REPLICA], "synchronous": None}, False, "has no quorum"),
        ({"silent": [REPLICA]}, True, ""),
        ({"silent": [STANDBY]}, None, ""),
        ({"silent": [PRIMARY]}, None, ""),
        ({"detached": [REPLICA]}, True, ""),
        ({"detached": [STANDBY]}, False, "no synchronous standby replicates"),
        ({"synchronous": None}, None, ""),
        ({"nodes": ()}, None, ""),
        ({"nodes": (PRIMARY, STANDBY, replace(REPLICA, timeline=99))}, True, ""),
        ({"nodes": (STANDBY, REPLICA)}, False, "there is no primary"),
    ],
)
def test_the_stand_in_commits_only_with_a_live_primary_and_standby(change, holds, failure):
    quorum = assess(**change).quorum
    assert (quorum.holds, quorum.failure.endswith(failure), bool(quorum.failure)) == (holds, True, bool(failure))
    assert bool(quorum.unknown) is (holds is None)


def test_half_of_the_regions_are_no_majority():
    plan = replace(PLAN, regions=tuple(region for region in PLAN.regions if region.name != REPLICA.region))
    state = assess(plan=plan, nodes=(PRIMARY, STANDBY), placement=HEALTHY.placement)
    assert {loss.region for loss in state.losses} == {PRIMARY.region, STANDBY.region}
    assert assess(plan=plan, lost=[STANDBY], synchronous=False).quorum.failure == "has no quorum"


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({}, TOLERATED),
        ({"lost": [REPLICA]}, "the loss of {} or {} would stop the database"),
        ({"nodes": (PRIMARY, STANDBY)}, "the loss of {} or {} would stop the database"),
        ({"silent": [REPLICA]}, "the loss of {} or {} may stop the database"),
        ({"detached": [REPLICA]}, "the loss of {} or {} as well would stop the database"),
        ({"lost": [PRIMARY]}, ""),
    ],
)
def test_the_next_loss_of_the_stand_in(change, text):
    assert PresentState(assess(**change)).next_loss == text.format(*sorted((PRIMARY.region, STANDBY.region)))


def test_a_primary_without_a_synchronous_standby_is_the_only_voter():
    [unit] = HEALTHY.placement
    replicas = tuple(replace(replica, voter=replica.node == PRIMARY.name) for replica in unit.replicas)
    state = assess(synchronous=False, placement=(replace(unit, replicas=replicas),))
    assert {loss.region for loss in state.losses} == {PRIMARY.region}


def test_a_standby_that_is_no_voter_still_counts_for_the_majority_of_regions():
    [unit] = HEALTHY.placement
    replicas = tuple(replace(replica, voter=replica.node == PRIMARY.name) for replica in unit.replicas)
    state = assess(synchronous=False, placement=(replace(unit, replicas=replicas),), lost=[STANDBY])
    assert {loss.region for loss in state.losses} == {PRIMARY.region, REPLICA.region}


def test_a_member_that_patroni_has_forgotten_is_dead():
    present = PresentState(assess(nodes=(PRIMARY, STANDBY)))
    assert present.summary.endswith(f"2 of 3 members are live; {REPLICA.region}/cockroachdb-0 is down")


def test_an_unreadable_list_of_members_is_a_problem_and_no_fault():
    state = assess(nodes=(), links=(), gaps=(Gap("", "the list of members", "refused", ("nodes",)),))
    assert (bool(state.problem), state.fault, sum(member.is_live for member in state.members)) == (True, "", 3)


def test_but_a_canary_that_fails_then_is_one():
    plan = replace(PLAN, database=replace(PLAN.database, canaries=(Canary("shop", "SELECT 1", "orders"),)))
    canaries = tuple(CanaryResult("orders", region.name, False, code="57014") for region in plan.regions)
    assert "the canary orders fails" in assess(plan=plan, nodes=(), canaries=canaries).fault


def test_a_node_of_unknown_region_may_be_any_member():
    anywhere = replace(REPLICA, region="", advertised="10.0.0.1:26257")
    state = assess(engine=COCKROACHDB, nodes=(PRIMARY, STANDBY, anywhere))
    assert [member.is_live for member in state.members] == [True] * 3


def test_a_node_that_only_its_locality_places_is_one_member_of_that_region():
    plan = replace(PLAN, database=replace(PLAN.database, replicas_by_region=((REPLICA.region, 3),)))
    state = assess(plan=plan, nodes=(PRIMARY, STANDBY, replace(REPLICA, advertised="10.0.0.1:26257")), pods=())
    assert [member.is_live for member in state.members if member.region == REPLICA.region] == [True, False, False]
