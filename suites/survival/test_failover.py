"""Verify database failover and quorum behaviour when regions fail."""

import pytest

from meshproof.analysis.survival.failover import (
    judge_client_failover,
    judge_isolation,
    judge_pods_lost,
    judge_primary_lost,
)
from meshproof.analysis.survival.quorum import judge_no_split_brain, judge_pod_loss_per_region, judge_two_regions

pytestmark = pytest.mark.disruptive


@pytest.mark.requirement("DB-SURV-001")
def test_failover_after_pod_loss(plan, outages, require):
    require(judge_pods_lost(plan, outages))


@pytest.mark.requirement("DB-SURV-014")
def test_clients_fail_over_to_remote_region(plan, outages, require):
    require(judge_client_failover(plan, outages))


@pytest.mark.requirement("DB-SURV-002")
def test_failover_after_partition(plan, outages, require):
    require(judge_isolation(plan, outages))


@pytest.mark.requirement("DB-SURV-003")
def test_isolated_region_accepts_no_writes(plan, outages, require):
    require(judge_no_split_brain(plan, outages))


@pytest.mark.requirement("DB-SURV-011")
def test_failover_from_primary_region(plan, facts, outages, require):
    require(judge_primary_lost(plan, outages, facts.database))


@pytest.mark.tested_if("the loss of two regions costs the test data its quorum")
@pytest.mark.requirement("DB-SURV-006")
def test_quorum_loss_stops_writes_without_data_loss(plan, facts, outages, require):
    require(judge_two_regions(plan, outages, facts.database))


@pytest.mark.requirement("DB-SURV-007")
def test_recovery_from_pod_loss_in_every_region(plan, facts, outages, require):
    require(judge_pod_loss_per_region(plan, outages, facts.database))
