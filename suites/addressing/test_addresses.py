"""Check that pod, Service and node IPs lie in their planned CIDRs."""

import pytest

from meshproof.analysis.addressing.allocation import judge_node_addresses, judge_pod_addresses, judge_service_addresses


@pytest.mark.requirement("NET-ADDR-006")
def test_pod_ips_are_in_pod_cidr(plan, facts, require):
    require(judge_pod_addresses(plan, facts.inventory))


@pytest.mark.requirement("NET-ADDR-007")
def test_cluster_ips_are_in_service_cidr(plan, facts, require):
    require(judge_service_addresses(plan, facts.inventory))


@pytest.mark.requirement("NET-ADDR-008")
def test_node_ips_are_in_node_subnet(plan, facts, require):
    require(judge_node_addresses(plan, facts.inventory))
