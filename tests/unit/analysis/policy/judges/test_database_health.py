"""Tests for database health under an enforced policy (NET-POL-010, 021)."""

from dataclasses import replace

import pytest

from meshproof.model.facts import Gap
from meshproof.model.layer import Layer
from meshproof.model.verdict import Outcome
from meshproof.suites.policy.test_database_health import test_readiness_probes_pass, test_the_database_stays_formed
from tests.unit.analysis.formation.database_world import at, change, cockroachdb, workloads
from tests.unit.analysis.policy.judges.policy_world import EAST, PLAN, REGIONS, enforcement

NODES = cockroachdb(PLAN)
WORKLOADS = workloads(PLAN)


def readiness(pods=WORKLOADS, nodes=NODES, enforced=None):
    return test_readiness_probes_pass(PLAN, enforced or enforcement(), pods, nodes)


def formation(nodes=NODES, enforced=None):
    return test_the_database_stays_formed(PLAN, enforced or enforcement(), nodes)


def unenforced():
    """Return probe results without a denial of ingress in EAST."""
    facts = enforcement()
    kept = tuple(
        trial
        for trial in facts.trials
        if not (
            facts.participants[trial.target].region == EAST and facts.participants[trial.target].role and trial.control
        )
    )
    return replace(facts, trials=kept)


@pytest.mark.parametrize("judge", [readiness, formation])
def test_healthy_database_is_met(judge):
    assert judge().outcome is Outcome.MET


@pytest.mark.parametrize("judge", [readiness, formation])
def test_unenforced_policy_is_inconclusive(judge):
    verdict = judge(enforced=unenforced())
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert EAST in verdict.observed


def test_healthy_unready_pod_blames_host_filter():
    pods = change(WORKLOADS, "pods", lambda pod: replace(pod, ready=False), at(EAST, "cockroachdb-0"))
    verdict = readiness(pods)
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.layer is Layer.POLICY
    assert verdict.findings[0].subject == f"{EAST}/cockroachdb-0"
    assert "kubelet" in (verdict.cause or "")


def test_unhealthy_pod_does_not_blame_policy():
    pods = change(WORKLOADS, "pods", lambda pod: replace(pod, ready=False), at(EAST, "cockroachdb-0"))
    nodes = change(
        NODES,
        "health",
        lambda response: replace(response, status=503),
        lambda each: (each.region, each.pod) == (EAST, "cockroachdb-0"),
    )
    verdict = readiness(pods, nodes)
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.layer is None
    assert "503" in verdict.observed


def test_unread_pods_are_inconclusive():
    pods = replace(change(WORKLOADS, "pods", lambda pod: None, at(EAST)), gaps=(Gap(EAST, "pods", "403", ("pods",)),))
    assert readiness(pods).outcome is Outcome.INCONCLUSIVE


def test_dead_node_is_violated():
    nodes = change(NODES, "nodes", lambda node: replace(node, live=False), lambda node: node.region == EAST)
    verdict = formation(nodes)
    assert verdict.outcome is Outcome.VIOLATED
    assert EAST in verdict.findings[0].subject


def test_unread_links_are_inconclusive():
    nodes = replace(NODES, links=(), gaps=(Gap(REGIONS[1], "links", "timeout", ("links",)),))
    assert formation(nodes).outcome is Outcome.INCONCLUSIVE
