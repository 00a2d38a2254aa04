"""DNS: what the servers of each cluster are told about the others."""

import pytest

from analysis.dns.config import (
    judge_caches,
    judge_lasting,
    judge_own_zone,
    judge_servers,
    judge_spare_upstreams,
    judge_spelling,
    judge_targets,
    judge_zones,
)


@pytest.mark.requirement("NET-DNS-001")
def test_clusters_forward_the_zones_of_exactly_the_others(plan, facts, require):
    """Within the cluster domain, every cluster forwards the zones of the other regions and no unplanned zone."""
    require(judge_zones(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-002")
def test_no_cluster_forwards_its_own_zone(plan, facts, require):
    """No cluster forwards queries for existing names of its own zone, and clusters form no forwarding loop."""
    require(judge_own_zone(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-003")
def test_zones_are_spelt_like_namespaces(plan, facts, require):
    """Every forwarded zone in the cluster domain is named after a namespace that exists in its region."""
    require(judge_spelling(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-004")
def test_servers_run_with_a_configuration_that_parses(plan, facts, require):
    """The Corefile parses, and the DNS servers are Ready and log no rejection of it."""
    require(judge_servers(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-005")
def test_questions_are_forwarded_to_where_they_are_answered(plan, facts, require):
    """Forwarded queries go to the present DNS addresses of the remote cluster, and these answer."""
    require(judge_targets(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-011")
def test_caches_let_changes_through_in_time(plan, facts, require):
    """Cached answers expire, and a recreated pod resolves in the other clusters, within the DNS change budget."""
    require(judge_caches(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-014")
def test_zones_have_upstreams_to_spare(plan, facts, require):
    """DNS servers and upstreams are spread over several nodes, and resolution survives the loss of one server."""
    require(judge_spare_upstreams(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-016")
def test_forwards_stand_where_a_restart_leaves_them(plan, facts, require):
    """Forwarding survives a restart of the DNS servers, and neither k3s nor the add-on manager reverts it."""
    require(judge_lasting(plan, facts.dns))
