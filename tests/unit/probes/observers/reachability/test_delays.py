"""A delay is measured again before it becomes a fact."""

from dataclasses import replace

import pytest

from meshproof.analysis.reachability.performance import plan_pairs
from meshproof.model.facts import NodePair, PayloadAttempt, PayloadExchange, RttSample
from meshproof.model.plan import Budgets
from meshproof.probes.observers.reachability import performance
from meshproof.probes.observers.reachability.database import confirm_delays

pytestmark = pytest.mark.usefixtures("fake_clock")

PAIRS = [pair for pair in plan_pairs((region, node) for region in "ab" for node in "12") if pair.regions == ("a", "b")]
HOSTS = [replace(pair, on_host=True) for pair in PAIRS]


@pytest.mark.parametrize(
    ("first_ms", "later_ms", "rounds", "final_ms"),
    [
        pytest.param((1, 1, 1, 1), (1,), [], [1, 1, 1, 1], id="no delay"),
        pytest.param((1, 1, 57, 64), (1,), [2], [1, 1, 1, 1], id="a queue that has drained"),
        pytest.param((1, 1, 57, 64), (60,), [2], [1, 1, 57, 60], id="a lasting delay"),
        pytest.param((1, 1, 57, 64), (), [2], [1, 1, 57, 64], id="the agent fails"),
        pytest.param((30, 30, 57, 64), (1,), [2, 2], [1, 1, 1, 1], id="the peers met the queue too"),
    ],
)
def test_database_ports(first_ms, later_ms, rounds, final_ms):
    sizes = []

    def time_again(pending):
        sizes.append(len(pending))
        return dict.fromkeys(pending, tuple(1000 * delay for delay in later_ms))

    exchanges = [
        PayloadExchange(pair, "db-0", 26257, (PayloadAttempt("answered", sent=64, rtt_us=1000 * rtt),))
        for pair, rtt in zip(PAIRS, first_ms, strict=True)
    ]
    assert [delay.rtt_us / 1000 for delay in confirm_delays(Budgets(), exchanges, time_again)] == final_ms
    assert sizes == rounds


def samples(slow: list[NodePair]):
    return [RttSample(pair, (60_000 if pair in slow else 1000,) * 16) for pair in PAIRS + HOSTS]


@pytest.mark.parametrize(
    ("slow", "suspects"),
    [
        pytest.param([], [], id="no delay"),
        pytest.param(PAIRS[:1], PAIRS[:1], id="one pair"),
        pytest.param(PAIRS, PAIRS, id="all pods, but not their nodes"),
    ],
)
def test_pairs_of_probe_pods(slow, suspects):
    assert performance.suspected_delays(Budgets(), samples(slow), [PAIRS]) == set(suspects)


@pytest.mark.parametrize(
    ("suspect", "second", "kept"),
    [
        (True, (1,), (1,)),
        (True, (9,), (9,)),
        (True, (), ()),
        (False, (1,), (1,)),
        (False, (9,), (5,)),
        (False, (), (5,)),
    ],
)
def test_only_a_delay_of_both_rounds_remains(suspect, second, kept):
    pair = PAIRS[0]
    combined = performance.combine_rounds([RttSample(pair, (5,))], {pair: second}, {pair} if suspect else set())
    assert combined == [RttSample(pair, kept)]
