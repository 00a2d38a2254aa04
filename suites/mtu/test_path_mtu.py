"""Check pod MTUs, path MTUs, large transfers and consistent tunnel settings."""

import pytest

from meshproof.analysis.formation.client_access import judge_large_rows
from meshproof.analysis.mtu.path_mtu import (
    judge_bulk_transfers,
    judge_equal_mtu,
    judge_mtu_headroom,
    judge_no_flannel,
    judge_no_ipip,
    judge_pod_pmtu,
    judge_same_encapsulation,
)


@pytest.mark.requirement("NET-MTU-001")
def test_pod_mtu_allows_for_overhead(plan, facts, require):
    require(judge_mtu_headroom(plan, facts.mtu))


@pytest.mark.requirement("NET-MTU-002")
def test_path_mtu_equals_pod_mtu(plan, facts, require):
    require(judge_pod_pmtu(plan, facts.mtu))


@pytest.mark.requirement("NET-MTU-003")
def test_bulk_transfers_do_not_stall(plan, facts, require):
    require(judge_bulk_transfers(plan, facts.mtu))


@pytest.mark.requirement("NET-MTU-006")
def test_encapsulation_is_consistent(plan, facts, require):
    require(judge_same_encapsulation(plan, facts.inventory, facts.addressing, facts.components))


@pytest.mark.requirement("NET-MTU-007")
def test_no_ipip_on_azure(plan, facts, require):
    require(judge_no_ipip(plan, facts.inventory, facts.addressing, facts.components))


@pytest.mark.requirement("NET-MTU-008")
def test_pod_mtu_is_consistent(plan, facts, require):
    require(judge_equal_mtu(plan, facts.inventory, facts.mtu))


@pytest.mark.requirement("NET-MTU-010")
@pytest.mark.needs("database")
def test_large_rows_cross_between_regions(plan, facts, require):
    require(judge_large_rows(plan, facts.database))


@pytest.mark.requirement("NET-MTU-011")
def test_flannel_is_removed(plan, facts, require):
    require(judge_no_flannel(plan, facts.inventory, facts.forwarding))
