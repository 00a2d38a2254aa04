"""Pod-to-pod reachability: ClusterIP Services, egress and leftover test pods."""

import pytest

from meshproof.analysis.reachability.egress import judge_egress
from meshproof.analysis.reachability.leftover_pods import judge_no_leftovers
from meshproof.analysis.reachability.services import judge_remote_services


@pytest.mark.requirement("NET-POD-008")
def test_cluster_ips_respond(plan, facts, require):
    require(judge_remote_services(plan, facts.paths))


@pytest.mark.requirement("NET-POD-009")
def test_pods_reach_the_internet(plan, facts, require):
    require(judge_egress(plan, facts.inventory, facts.paths))


@pytest.mark.requirement("NET-POD-014")
def test_no_test_pods_are_left_behind(plan, facts, require):
    require(judge_no_leftovers(plan, facts.inventory))
