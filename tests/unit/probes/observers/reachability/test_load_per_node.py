"""The connections of one node do not grow with the size of the other regions."""

from collections import Counter

import pytest

from meshproof.analysis.reachability.performance import MAX_FAN_IN, plan_pairs
from meshproof.probes.observers.reachability.loss import MAX_REPEATS_PER_NODE, limit_per_node


@pytest.mark.parametrize("peers", [1, 4])
@pytest.mark.parametrize("sizes", [(1, 500), (500, 3), (3, 90), (7, 111), (50, 50)])
def test_every_node_is_probed_and_none_is_flooded(sizes, peers):
    nodes = {(region, str(number)) for region, size in zip("ab", sizes, strict=True) for number in range(size)}
    pairs = plan_pairs(nodes, peers)
    assert {pair.source for pair in pairs} == {pair.target for pair in pairs} == nodes
    assert max(Counter(pair.target for pair in pairs if pair.source[0] != pair.target[0]).values()) <= MAX_FAN_IN
    repeats = Counter(node for pair in limit_per_node(pairs) for node in (pair.source, pair.target))
    assert max(repeats.values()) <= MAX_REPEATS_PER_NODE
