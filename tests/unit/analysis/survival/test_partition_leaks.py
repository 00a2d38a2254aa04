"""A partition that probes cross makes the verdict inconclusive."""

import pytest

from analysis.core.fleet import OutageMode
from analysis.core.verdict import Outcome
from analysis.survival.failover import judge_isolation
from analysis.survival.quorum import judge_no_split_brain
from tests.unit.analysis.survival.outage_samples import PLAN, outage


@pytest.mark.parametrize("judge", [judge_isolation, judge_no_split_brain])
def test_leaking_partition_is_inconclusive(judge):
    verdict = judge(PLAN, [outage(OutageMode.ISOLATION, downtime={}, paths=outage().paths)])
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "TCP probes crossed it" in verdict.observed
