"""DNS: the CoreDNS configuration that forwards zones between clusters."""

import pytest

from meshproof.analysis.dns.config import (
    judge_cache_ttls,
    judge_dns_redundancy,
    judge_forward_persistence,
    judge_forwarded_zones,
    judge_own_zone,
    judge_servers,
    judge_upstreams,
    judge_zone_names,
)


@pytest.mark.requirement("NET-DNS-001")
def test_remote_zones_are_forwarded(plan, facts, require):
    require(judge_forwarded_zones(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-002")
def test_no_cluster_forwards_its_own_zone(plan, facts, require):
    require(judge_own_zone(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-003")
def test_zones_match_namespaces(plan, facts, require):
    require(judge_zone_names(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-004")
def test_servers_accept_corefile(plan, facts, require):
    require(judge_servers(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-005")
def test_upstreams_respond(plan, facts, require):
    require(judge_upstreams(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-011")
def test_caches_expire_within_budget(plan, facts, require):
    require(judge_cache_ttls(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-014")
def test_servers_and_upstreams_are_redundant(plan, facts, require):
    require(judge_dns_redundancy(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-016")
def test_forwarding_config_is_persistent(plan, facts, require):
    require(judge_forward_persistence(plan, facts.dns))
