"""Check cluster identifiers, route reflectors and BGP sessions."""

import pytest

from meshproof.analysis.routing.bgp import (
    judge_ebgp_sessions,
    judge_full_mesh_disabled,
    judge_ibgp_sessions,
    judge_peer_addresses,
    judge_reflector_redundancy,
    judge_reflectors,
)
from meshproof.analysis.routing.cluster_id import judge_cluster_identities


@pytest.mark.requirement("NET-ROUTE-001")
def test_cluster_identifiers_are_unique(plan, facts, require):
    require(judge_cluster_identities(plan, facts.configuration))


@pytest.mark.requirement("NET-ROUTE-002")
def test_full_mesh_is_disabled(plan, facts, require):
    require(judge_full_mesh_disabled(plan, facts.configuration, facts.routing))


@pytest.mark.requirement("NET-ROUTE-003")
def test_clusters_have_reflectors(plan, facts, require):
    require(judge_reflectors(plan, facts.inventory, facts.configuration))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-ROUTE-004")
def test_reflectors_are_redundant(plan, facts, require):
    require(judge_reflector_redundancy(plan, facts.inventory))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-ROUTE-005")
def test_ibgp_sessions_are_established(plan, facts, require):
    require(judge_ibgp_sessions(plan, facts.inventory, facts.configuration, facts.routing))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-ROUTE-006")
def test_ebgp_sessions_are_established(plan, facts, require):
    require(judge_ebgp_sessions(plan, facts.inventory, facts.configuration, facts.routing))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-ROUTE-007")
def test_peer_ips_are_current(plan, facts, require):
    require(judge_peer_addresses(plan, facts.inventory, facts.configuration))
