"""Pod-to-pod reachability: loss, latency, throughput, idle connections and the paths to the database."""

import pytest

from meshproof.analysis.reachability.database_paths import judge_database_ports, judge_database_routes
from meshproof.analysis.reachability.idle import judge_conntrack, judge_idle
from meshproof.analysis.reachability.loss import judge_flows, judge_loss
from meshproof.analysis.reachability.performance import (
    judge_jitter,
    judge_latency,
    judge_node_throughput,
    judge_rtt_overhead,
    judge_throughput,
)


@pytest.mark.requirement("NET-POD-012")
def test_latency_overhead_within_budget(plan, facts, require):
    require(judge_rtt_overhead(plan, facts.performance))


@pytest.mark.requirement("NET-POD-013")
def test_throughput_ratio_within_budget(plan, facts, require):
    require(judge_throughput(plan, facts.performance))


@pytest.mark.requirement("NET-POD-015")
def test_loss_within_budget(plan, facts, require):
    require(judge_loss(plan, facts.loss))


@pytest.mark.requirement("NET-POD-016")
def test_every_source_port_works(plan, facts, require):
    require(judge_flows(plan, facts.loss))


@pytest.mark.requirement("NET-POD-017")
def test_latency_within_budget_and_like_peers(plan, facts, require):
    require(judge_latency(plan, facts.performance))


@pytest.mark.requirement("NET-POD-018")
def test_jitter_within_budget(plan, facts, require):
    require(judge_jitter(plan, facts.performance))


@pytest.mark.requirement("NET-POD-019")
def test_throughput_of_every_node(plan, facts, require):
    require(judge_node_throughput(plan, facts.performance))


@pytest.mark.requirement("NET-POD-021")
def test_conntrack_outlasts_keepalive(plan, facts, require):
    require(judge_conntrack(plan, facts.conntrack))


@pytest.mark.requirement("NET-POD-022")
@pytest.mark.tested_if("the policy intent, if there is one, admits clients to the database")
def test_database_ports_carry_full_size_segments(plan, facts, require):
    require(judge_database_ports(plan, facts.database_ports))


@pytest.mark.requirement("NET-POD-023")
def test_kernel_selects_route_to_database(facts, require):
    require(judge_database_routes(facts.database_routes))


@pytest.mark.requirement("NET-POD-020")
def test_idle_connections_survive(plan, facts, require):
    require(judge_idle(plan, facts.idle))
