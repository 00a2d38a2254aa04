"""Verify replication, durability and pod state after outages."""

import pytest

from meshproof.analysis.survival.control_plane import judge_no_restarts
from meshproof.analysis.survival.recovery import judge_durability, judge_rejoin, judge_shutdown

pytestmark = pytest.mark.disruptive


@pytest.mark.requirement("DB-SURV-004")
def test_regions_rejoin_automatically(plan, outages, require):
    require(judge_rejoin(plan, outages))


@pytest.mark.requirement("DB-SURV-005")
def test_no_acknowledged_write_is_lost(plan, outages, require):
    require(judge_durability(plan, outages))


@pytest.mark.requirement("DB-SURV-010")
def test_healthy_regions_do_not_restart(plan, outages, require):
    require(judge_no_restarts(plan, outages))


@pytest.mark.requirement("DB-SURV-013")
def test_graceful_shutdown(plan, outages, require):
    require(judge_shutdown(plan, outages))
