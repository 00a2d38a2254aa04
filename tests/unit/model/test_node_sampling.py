"""Test that a sample of node pairs covers every node in every directed region pair, with a bounded load."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshproof.model.facts import ClockOffset
from meshproof.model.sampling import NodeSample, choose_sample, coverage_note, remote_targets, required_pairs

pytestmark = pytest.mark.slow


def mesh(*sizes: int) -> list[tuple[str, str]]:
    return [(f"r{region}", f"n{number}") for region, size in enumerate(sizes) for number in range(size)]


@given(st.lists(st.integers(1, 20), min_size=1, max_size=3), st.integers(1, 9), st.text(max_size=4))
def test_every_node_has_its_peers_in_every_region(sizes: list[int], peers: int, seed: str) -> None:
    nodes, sample = mesh(*sizes), NodeSample(seed, peers)
    pairs = list(sample.pairs(nodes, nodes))
    assert pairs == list(sample.pairs(reversed(nodes), reversed(nodes)))
    assert sorted(pairs) == sorted({(b, a) for a, b in pairs if a != b})
    assert len(pairs) <= len(sizes) ** 2 * max(sizes) * (peers + 1)
    targets = Counter((a, b[0]) for a, b in pairs)
    for node in nodes:
        for region, size in Counter(region for region, _ in nodes).items():
            assert targets[node, region] >= min(peers, size - (region == node[0]))


def test_seeds_give_different_samples() -> None:
    nodes = mesh(20, 20)
    assert set(NodeSample("a").pairs(nodes, nodes)) != set(NodeSample("b").pairs(nodes, nodes))


def test_samples_only_above_the_limit() -> None:
    assert choose_sample(mesh(10, 10), 20 * 19, "run") is None
    assert choose_sample(mesh(10, 10), 20 * 19 - 1, "run") == NodeSample("run")
    assert choose_sample(mesh(8, 8), 1, "run") is None


def test_removed_node_does_not_make_other_pairs_required() -> None:
    nodes, sample = mesh(20, 20), NodeSample("run")
    probed = set(sample.pairs(nodes, nodes))
    assert set(required_pairs(sample, nodes[1:], nodes[1:], probed)) <= probed
    grown = [*nodes, ("r0", "new")]
    missing = set(required_pairs(sample, grown, grown, probed)) - probed
    assert missing
    assert all(("r0", "new") in pair for pair in missing)


def test_remote_targets_and_their_coverage() -> None:
    peers = [ClockOffset(*node, 0, 0) for node in mesh(40, 40)]
    for count, note in ((24, " (sampled: 60% of node pairs)"), (40, "")):
        targets = remote_targets(peers, NodeSample("run", count))
        assert {len(chosen) for chosen in targets.values()} == {count}
        assert coverage_note({(node, (b.region, b.node)) for node in targets for b in targets[node]}) == note
