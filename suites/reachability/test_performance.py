"""Pod-to-pod reachability: latency and throughput relative to the node-to-node baseline."""

import pytest

from analysis.reachability.performance import judge_rtt_overhead, judge_throughput


@pytest.mark.requirement("NET-POD-012")
def test_latency_overhead_within_budget(plan, facts, require):
    require(judge_rtt_overhead(plan, facts.performance))


@pytest.mark.requirement("NET-POD-013")
def test_throughput_ratio_within_budget(plan, facts, require):
    require(judge_throughput(plan, facts.performance))
