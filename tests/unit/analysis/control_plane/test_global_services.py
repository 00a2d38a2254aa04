"""Connections to a service that spans clusters: which silence is the service's, and which is not."""

from dataclasses import replace

import pytest

from analysis.control_plane.global_services import followed_clusters, judge_balance
from analysis.core.verdict import Outcome
from analysis.facts import RemoteCluster
from tests.unit.analysis.cilium_world import cluster, perfect_cilium
from tests.unit.analysis.world import gone

PERFECT = perfect_cilium()
EAST, WEST, NORTH = "eastus", "westus", "northeurope"


def told(world):
    return judge_balance(world.plan, world.federation)


def from_east(**changes):
    """What connections from one region come to, otherwise."""
    return PERFECT.edit("federation", "balance", lambda trial: replace(trial, **changes), lambda t: t.region == EAST)


def test_backends_of_all_clusters_answer():
    assert told(PERFECT).outcome is Outcome.MET


@pytest.mark.parametrize(
    ("known", "cause"),
    [((EAST, WEST, NORTH), "kube-proxy"), ((EAST, NORTH), "does not share")],
    ids=["known", "unknown"],
)
def test_a_cluster_that_gets_no_connection_is_named_with_what_its_neighbours_know_of_it(known, cause):
    verdict = told(
        from_east(known=tuple(map(cluster, known)), answers=((EAST, 20), (NORTH, 20)), unanswered=12, detail="refused")
    )
    assert verdict.outcome is Outcome.VIOLATED
    (finding,) = verdict.findings
    assert WEST in finding.expected
    assert finding.observed == "of 52 connections, 20 by eastus, 20 by northeurope and 12 by nobody (refused)"
    assert cause in (finding.cause or "")


def test_a_cluster_whose_pods_do_not_answer_anyway_is_no_matter_of_services():
    assert told(from_east(direct=(EAST, NORTH), answers=((EAST, 20), (NORTH, 20)))).outcome is Outcome.MET


def test_nor_is_one_whose_store_the_agent_does_not_follow():
    world = from_east(known=(cluster(EAST), cluster(NORTH)), answers=((EAST, 20), (NORTH, 20))).edit(
        "federation",
        "remotes",
        lambda link: replace(link, ready=False),
        lambda link: (link.region, link.remote) == (EAST, cluster(WEST)),
    )
    assert told(world).outcome is Outcome.MET


def test_without_connections_from_a_region_nothing_is_known():
    world = PERFECT.edit("federation", "balance", gone, lambda trial: trial.region == EAST)
    assert told(world).outcome is Outcome.INCONCLUSIVE


def test_where_no_cluster_knows_even_its_own_backends_nobody_serves_such_services():
    world = PERFECT.edit("federation", "balance", lambda trial: replace(trial, known=(), answers=()))
    assert told(world).outcome is Outcome.NOT_TESTED
    assert told(from_east(known=(), answers=())).outcome is Outcome.VIOLATED, "the others serve them"


@pytest.mark.parametrize("links", [{"e1": "west", "e2": "north"}, {None: "west"}], ids=["agents", "cluster"])
def test_the_cluster_s_own_connections_count_where_agents_have_none(links):
    remotes = [RemoteCluster(EAST, node, name, connected=True, ready=True) for node, name in links.items()]
    assert followed_clusters(remotes, EAST, "e1") == {"west"}
    assert not followed_clusters(remotes, WEST, "e1")
