"""A partition that probes cross makes the verdict inconclusive."""

import pytest

from meshproof.analysis.survival.failover import judge_isolation
from meshproof.analysis.survival.quorum import judge_no_split_brain
from meshproof.model.fleet import OutageMode
from meshproof.model.verdict import Outcome
from tests.unit.analysis.survival.outage_samples import PLAN, outage


@pytest.mark.parametrize("judge", [judge_isolation, judge_no_split_brain])
def test_leaking_partition_is_inconclusive(judge):
    verdict = judge(PLAN, [outage(OutageMode.ISOLATION, downtime={}, paths=outage().paths)])
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "TCP probes crossed it" in verdict.observed
