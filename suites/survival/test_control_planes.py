"""Verify that control plane outages do not affect SQL clients."""

import pytest

from meshproof.analysis.survival.control_plane import judge_control_plane, judge_routing

pytestmark = pytest.mark.disruptive


@pytest.mark.requirement("DB-SURV-008")
def test_sessions_survive_control_plane_outage(plan, outages, require):
    require(judge_control_plane(plan, outages))


@pytest.mark.requirement("DB-SURV-009")
def test_sessions_survive_routing_restart(plan, outages, require):
    require(judge_routing(plan, outages))
