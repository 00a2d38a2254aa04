"""Pod-to-pod reachability: remote services, the internet, and what was left behind."""

import pytest

from analysis.reachability.paths import judge_egress, judge_no_leftovers, judge_remote_services


@pytest.mark.requirement("NET-POD-008")
def test_remote_services_answer(plan, facts, require):
    """Remote kube-dns ClusterIPs answer if services are routed; otherwise the local one is answered locally."""
    require(judge_remote_services(plan, facts.paths))


@pytest.mark.requirement("NET-POD-009")
def test_pods_reach_the_internet(plan, facts, require):
    """Pods reach the egress target with SNAT, under their node's address or one outside the regions."""
    require(judge_egress(plan, facts.inventory, facts.paths))


@pytest.mark.requirement("NET-POD-014")
def test_no_test_pods_are_left_behind(plan, facts, require):
    """No expired or finished test pod of an earlier run is left behind."""
    require(judge_no_leftovers(plan, facts.inventory))
