"""Pod-to-pod reachability: pods are about as fast as their nodes."""

import pytest

from analysis.reachability.performance import judge_round_trips, judge_throughput


@pytest.mark.requirement("NET-POD-012")
def test_round_trips_cost_little_more(plan, facts, require):
    require(judge_round_trips(plan, facts.performance))


@pytest.mark.requirement("NET-POD-013")
def test_throughput_keeps_its_share(plan, facts, require):
    require(judge_throughput(plan, facts.performance))
