"""Which node pairs are measured again, and how pods are compared with nodes on paths of different length."""

from dataclasses import replace

import pytest

from meshproof.model.facts import NodePair, ThroughputSample
from meshproof.model.plan import Budgets
from meshproof.probes.observers.reachability.performance import below_raised_limit, summarize, undecided_pairs

PAIR = NodePair(("east", "a"), ("west", "b"), False)
HOSTS = replace(PAIR, on_host=True)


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


def transfer(pair, size, rtt, seconds, sustained=2e6):
    return ThroughputSample(pair, size / seconds, 1e8, 1e8, rtt=rtt, mss=1400, size=size, sustained=sustained)


@pytest.mark.parametrize(
    ("rtt", "seconds", "undecided"),
    [
        pytest.param(0.06, 0.25, False, id="four round trips of slow start"),
        pytest.param(0.06, 0.32, True, id="5 Mbit/s on a long path"),
        pytest.param(0.001, 0.01, False, id="100 Mbit/s"),
        pytest.param(0.001, 0.07, True, id="15 Mbit/s"),
    ],
)
def test_small_transfer_decides_only_well_above_the_limit(rtt, seconds, undecided):
    peer, elsewhere = replace(PAIR, source=("east", "c")), NodePair(PAIR.target, PAIR.source)
    first = {pair: transfer(pair, 128 << 10, rtt, 4 * rtt + 0.005) for pair in (peer, elsewhere)}
    first[PAIR] = transfer(PAIR, 128 << 10, rtt, seconds)
    assert set(undecided_pairs(Budgets(), list(first), first)) == ({PAIR, peer} if undecided else set())


def test_transfer_that_never_left_slow_start_decides_nothing():
    first = {PAIR: transfer(PAIR, 128 << 10, 0.15, 0.605, sustained=4e5)}
    assert undecided_pairs(Budgets(), [PAIR], first) == [PAIR]
    assert below_raised_limit(first.values(), {}, {PAIR: Budgets().throughput}) == [PAIR]


@pytest.mark.parametrize(
    ("pods", "exceeds"),
    [
        pytest.param([65_100] * 16, False, id="the tunnel takes one of the nodes' paths"),
        pytest.param([90_000] * 15 + [62_600], False, id="queuing"),
        pytest.param([67_500] * 16, True, id="slower than every path"),
    ],
)
def test_rtt_overhead_allows_for_the_paths_between_the_nodes(pods, exceeds):
    pair = summarize([PAIR], {PAIR: pods, HOSTS: [62_500] * 12 + [65_000] * 3 + [65_000]}, {}, {})
    assert (pair.rtt_overhead > Budgets().rtt_overhead.total_seconds()) is exceeds


@pytest.mark.parametrize(("seconds", "ratio"), [(9 * 0.08, 1.0), (9 * 0.14, 0.5)])
def test_longer_path_does_not_lower_the_throughput_ratio(seconds, ratio):
    samples = {PAIR: transfer(PAIR, 4 << 20, 0.08, seconds), HOSTS: transfer(HOSTS, 4 << 20, 0.06, 9 * 0.06)}
    pair = summarize([PAIR], {}, samples, {})
    assert pair.pod_throughput / pair.node_throughput == pytest.approx(ratio)
