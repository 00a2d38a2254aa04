"""Which node pairs are measured again for NET-POD-019."""

import pytest

from analysis.facts import NodePair, ThroughputSample
from probes.observers.reachability.performance import below_raised_limit

PAIR = NodePair(("east", "a"), ("west", "b"), False)


@pytest.mark.parametrize(
    ("goal", "limit", "repeated"),
    [
        pytest.param(None, 8, True, id="first transfer is slow"),
        pytest.param(3, 8, True, id="repeats of its peers raised the limit"),
        pytest.param(8, 8, False, id="every repeat was slow"),
        pytest.param(3, 4, False, id="fast enough"),
    ],
)
def test_pair_is_repeated_until_it_was_tried_against_its_limit(goal, limit, repeated):
    sample = ThroughputSample(PAIR, 4, 4, 9, 1, stalled=False)
    assert below_raised_limit([sample], {PAIR: goal} if goal else {}, {PAIR: limit}) == [PAIR] * repeated
