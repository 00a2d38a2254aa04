"""Pod-to-pod reachability: connectivity by protocol, source addresses and hop counts."""

from functools import partial

import pytest

from meshproof.analysis.reachability.dual_stack import judge_each_family
from meshproof.analysis.reachability.matrix import (
    judge_between_clusters,
    judge_inside_clusters,
    judge_node_pairs,
    judge_source_preserved,
    judge_tunnel_hops,
)
from meshproof.analysis.routing.native import judge_hop_count
from meshproof.model.facts import ProbeProtocol


@pytest.mark.requirement("NET-POD-001")
def test_icmp_across_clusters(plan, facts, require):
    judge = partial(judge_between_clusters, plan, protocol=ProbeProtocol.ICMP)
    require(judge_each_family(plan, facts.reachability, judge))


@pytest.mark.requirement("NET-POD-002")
def test_tcp_across_clusters(plan, facts, require):
    judge = partial(judge_between_clusters, plan, protocol=ProbeProtocol.TCP)
    require(judge_each_family(plan, facts.reachability, judge))


@pytest.mark.requirement("NET-POD-003")
def test_udp_across_clusters(plan, facts, require):
    judge = partial(judge_between_clusters, plan, protocol=ProbeProtocol.UDP)
    require(judge_each_family(plan, facts.reachability, judge))


@pytest.mark.requirement("NET-POD-004")
def test_no_snat_across_clusters(plan, facts, require):
    require(judge_each_family(plan, facts.reachability, partial(judge_source_preserved, facts.inventory)))


@pytest.mark.requirement("NET-POD-005")
def test_every_pair_of_nodes_is_connected(plan, facts, require):
    require(judge_each_family(plan, facts.reachability, partial(judge_node_pairs, plan, facts.inventory)))


@pytest.mark.requirement("NET-POD-006")
def test_pods_reach_each_other_inside_clusters(plan, facts, require):
    require(judge_each_family(plan, facts.reachability, partial(judge_inside_clusters, plan)))


@pytest.mark.requirement("NET-POD-007")
def test_tunnel_has_no_extra_hops(plan, facts, require):
    require(judge_tunnel_hops(plan, facts.reachability))


@pytest.mark.needs("native-routing", "node-probes")
@pytest.mark.requirement("NET-POD-007")
def test_native_routing_has_no_extra_hops(plan, facts, require):
    require(judge_hop_count(plan, facts.reachability, facts.underlay))
