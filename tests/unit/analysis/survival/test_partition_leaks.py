"""A partition that probes cross makes the verdict inconclusive."""

import pytest

from meshproof.model.fleet import OutageMode
from meshproof.model.verdict import Outcome
from meshproof.suites.survival.test_failover import test_failover_after_partition
from meshproof.suites.survival.test_quorum import test_isolated_region_accepts_no_writes
from tests.unit.analysis.survival.outage_samples import PLAN, outage


@pytest.mark.parametrize("judge", [test_failover_after_partition, test_isolated_region_accepts_no_writes])
def test_leaking_partition_is_inconclusive(judge):
    verdict = judge(PLAN, [outage(OutageMode.ISOLATION, downtime={}, paths=outage().paths)])
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "TCP probes crossed it" in verdict.observed
