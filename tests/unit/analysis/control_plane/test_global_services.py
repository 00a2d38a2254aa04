"""MESH-CP-018: load balancing of global Services, and failures that other requirements cover."""

from dataclasses import replace

import pytest

from meshproof.analysis.cni_state import ready_remotes
from meshproof.model.facts import RemoteCluster
from meshproof.model.verdict import Outcome
from meshproof.suites.control_plane.test_remote_clusters import test_connections_reach_all_clusters
from tests.unit.analysis.cilium_world import cluster, perfect_cilium
from tests.unit.analysis.world import remove_item

PERFECT = perfect_cilium()
EAST, WEST, NORTH = "eastus", "westus", "northeurope"


def judge(world):
    return test_connections_reach_all_clusters(world.plan, world.federation)


def from_east(**changes):
    """Return a world with a modified result for the client in eastus."""
    return PERFECT.edit("federation", "balance", lambda trial: replace(trial, **changes), lambda t: t.region == EAST)


def test_all_clusters_reached():
    assert judge(PERFECT).outcome is Outcome.MET


@pytest.mark.parametrize(
    ("known", "cause"),
    [((EAST, WEST, NORTH), "kube-proxy"), ((EAST, NORTH), "does not share")],
    ids=["known", "unknown"],
)
def test_reports_unreached_cluster_with_cause(known, cause):
    verdict = judge(
        from_east(known=tuple(map(cluster, known)), served_by=((EAST, 20), (NORTH, 20)), failed=12, detail="refused")
    )
    assert verdict.outcome is Outcome.VIOLATED
    (finding,) = verdict.findings
    assert WEST in finding.expected
    assert finding.observed == "of 52 connections, 20 reached eastus, 20 reached northeurope and 12 failed (refused)"
    assert cause in (finding.cause or "")


def test_ignores_unreachable_cluster():
    assert judge(from_east(direct=(EAST, NORTH), served_by=((EAST, 20), (NORTH, 20)))).outcome is Outcome.MET


def test_ignores_disconnected_cluster():
    world = from_east(known=(cluster(EAST), cluster(NORTH)), served_by=((EAST, 20), (NORTH, 20))).edit(
        "federation",
        "remotes",
        lambda link: replace(link, ready=False),
        lambda link: (link.region, link.remote) == (EAST, cluster(WEST)),
    )
    assert judge(world).outcome is Outcome.MET


def test_missing_region_is_inconclusive():
    world = PERFECT.edit("federation", "balance", remove_item, lambda trial: trial.region == EAST)
    assert judge(world).outcome is Outcome.INCONCLUSIVE


def test_not_tested_without_any_backends():
    world = PERFECT.edit("federation", "balance", lambda trial: replace(trial, known=(), served_by=()))
    assert judge(world).outcome is Outcome.NOT_TESTED
    assert judge(from_east(known=(), served_by=())).outcome is Outcome.VIOLATED, "the other clusters have backends"


@pytest.mark.parametrize("links", [{"e1": "west", "e2": "north"}, {None: "west"}], ids=["agents", "cluster"])
def test_falls_back_to_cluster_wide_connections(links):
    remotes = [RemoteCluster(EAST, node, name, connected=True, ready=True) for node, name in links.items()]
    assert ready_remotes(remotes, EAST, "e1") == {"west"}
    assert not ready_remotes(remotes, WEST, "e1")
