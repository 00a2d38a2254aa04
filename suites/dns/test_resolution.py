"""DNS: resolution of local, remote and external names from every cluster."""

import pytest

from meshproof.analysis.dns.resolution import (
    judge_dns_exposure,
    judge_dns_over_tcp,
    judge_local_and_external_names,
    judge_not_ready_addresses,
    judge_nxdomain,
    judge_pod_fqdns,
    judge_pod_records,
    judge_private_names,
    judge_service_records,
    judge_short_names,
)


@pytest.mark.needs("database-pods")
@pytest.mark.requirement("NET-DNS-006")
def test_database_pod_names_resolve(plan, facts, require):
    require(judge_pod_records(plan, facts.dns))


@pytest.mark.needs("database-pods")
@pytest.mark.requirement("NET-DNS-007")
def test_short_names_resolve_inside_database_pods(plan, facts, require):
    require(judge_short_names(plan, facts.dns))


@pytest.mark.needs("database-pods")
@pytest.mark.requirement("NET-DNS-008")
def test_headless_services_list_all_members(plan, facts, require):
    require(judge_service_records(plan, facts.dns))


@pytest.mark.needs("database-pods")
@pytest.mark.requirement("NET-DNS-009")
def test_not_ready_pods_are_published(plan, facts, require):
    require(judge_not_ready_addresses(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-010")
def test_nonexistent_names_return_nxdomain(plan, facts, require):
    require(judge_nxdomain(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-012")
def test_local_and_external_names_resolve(plan, facts, require):
    require(judge_local_and_external_names(plan, facts.dns))


@pytest.mark.requirement("NET-DNS-013")
def test_remote_zones_resolve_over_tcp(plan, facts, require):
    require(judge_dns_over_tcp(plan, facts.dns))


@pytest.mark.needs("outside")
@pytest.mark.requirement("NET-DNS-017")
def test_dns_is_not_exposed_to_internet(facts, require):
    require(judge_dns_exposure(facts.dns, facts.underlay))


@pytest.mark.requirement("NET-DNS-018")
def test_remote_kube_system_names_do_not_resolve(plan, facts, require):
    require(judge_private_names(plan, facts.dns))


@pytest.mark.needs("database-pods")
@pytest.mark.requirement("NET-DNS-019")
def test_database_pods_have_planned_fqdn(plan, facts, require):
    require(judge_pod_fqdns(plan, facts.dns))
