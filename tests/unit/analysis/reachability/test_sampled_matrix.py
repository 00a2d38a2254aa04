"""Test the reachability checks on a sampled matrix."""

from dataclasses import replace

import pytest

from meshproof.analysis.reachability.matrix import check_source_preserved
from meshproof.analysis.reachability.sampling import choose_pairs
from meshproof.model.facts import AgentHealth, ProbeOutcome, ReachabilityMatrix, Sampling
from meshproof.model.verdict import Outcome
from meshproof.suites.reachability.test_matrix import check_between_clusters, check_inside_clusters
from tests.unit.analysis.world import World, healthy_world

PODS_PER_NODE = 3


@pytest.fixture(scope="module")
def sampled() -> World:
    """A healthy mesh with a sampled matrix."""
    world = healthy_world(regions=2, nodes=3, pods_per_node=PODS_PER_NODE)
    return replace(world, reachability=sample_of(world.reachability))


def sample_of(matrix: ReachabilityMatrix) -> ReachabilityMatrix:
    pods = [index for index, endpoint in enumerate(matrix.endpoints) if not endpoint.on_host]
    choice = choose_pairs([matrix.endpoints[pod].node for pod in pods], limit=1, seed="run")
    chosen = {(pods[source], pods[target]) for source, targets in enumerate(choice.targets) for target in targets}
    probes = tuple(
        probe
        for probe in matrix.probes
        if matrix.endpoints[probe.source].on_host or (probe.source, probe.target) in chosen
    )
    return replace(matrix, probes=probes, sampling=choice.sampling)


def test_met_verdict_reports_coverage(sampled: World) -> None:
    for verdict in (
        check_between_clusters(sampled.plan, sampled.inventory, sampled.reachability),
        check_inside_clusters(sampled.plan, sampled.reachability),
        check_source_preserved(sampled.inventory, sampled.reachability),
    ):
        assert verdict.outcome is Outcome.MET
        assert "(sampled: all node pairs, 10% of pod pairs)" in verdict.observed


def test_warns_of_sampling_for_any_outcome(sampled: World) -> None:
    dropped = tuple(replace(probe, outcome=ProbeOutcome.DROPPED) for probe in sampled.reachability.probes)
    for matrix in (sampled.reachability, replace(sampled.reachability, probes=dropped)):
        (remark,) = check_between_clusters(sampled.plan, sampled.inventory, matrix).remarks
        assert "10% of pod pairs" in remark
    unsampled = replace(sampled.reachability, sampling=None)
    assert not check_between_clusters(sampled.plan, sampled.inventory, unsampled).remarks


def test_full_matrix_requires_all_pod_pairs(sampled: World) -> None:
    unexplained = replace(sampled.reachability, sampling=None)
    verdict = check_between_clusters(sampled.plan, sampled.inventory, unexplained)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "sample" not in verdict.observed


@pytest.mark.parametrize("same_cluster", [False, True])
def test_omitted_node_pair_is_gap(sampled: World, same_cluster: bool) -> None:
    matrix = sampled.reachability
    source = matrix.endpoints[0]
    target = next(
        end for end in matrix.endpoints if end.node != source.node and (end.region == source.region) is same_cluster
    )
    kept = tuple(
        probe
        for probe in matrix.probes
        if matrix.endpoints[probe.source].node != source.node or matrix.endpoints[probe.target].node != target.node
    )
    incomplete = replace(matrix, probes=kept)
    verdict = (
        check_inside_clusters(sampled.plan, incomplete)
        if same_cluster
        else check_between_clusters(sampled.plan, sampled.inventory, incomplete)
    )
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert target.node in verdict.observed


def test_low_coverage_is_not_rounded_to_zero() -> None:
    world = healthy_world(regions=2, nodes=2)
    matrix = world.reachability
    many = tuple(replace(matrix.endpoints[0], name=f"probe-{number}") for number in range(100))
    endpoints = (*matrix.endpoints, *many)
    agents = tuple(AgentHealth(index, loopback_ok=True) for index in range(len(endpoints)))
    sampling = Sampling("run", node_pairs=12, pod_pairs=12, all_pod_pairs=104 * 103)
    large = replace(matrix, endpoints=endpoints, agents=agents, sampling=sampling)
    assert "0.11% of pod pairs" in check_source_preserved(world.inventory, large).observed


@pytest.mark.parametrize(("filtered", "outcome"), [("icmp", "met"), ("icmp udp", "violated"), ("tcp", "violated")])
def test_filtered_ping_is_a_remark(sampled: World, filtered: str, outcome: str) -> None:
    probes = tuple(
        replace(probe, outcome=ProbeOutcome.DROPPED) if probe.protocol.value in filtered else probe
        for probe in sampled.reachability.probes
    )
    matrix = replace(sampled.reachability, probes=probes)
    for verdict in (
        check_between_clusters(sampled.plan, sampled.inventory, matrix),
        check_inside_clusters(sampled.plan, matrix),
    ):
        assert (verdict.outcome.value, "only ping" in str(verdict.remarks)) == (outcome, outcome == "met")
