"""A partition that probes cross makes the verdict inconclusive."""

from dataclasses import replace

import pytest

from meshproof.model.facts.outage import HeldState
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


@pytest.mark.parametrize(
    ("judge", "mode"),
    [
        (test_failover_after_partition, OutageMode.ISOLATION),
        (test_failover_after_partition, OutageMode.ONE_WAY),
        (test_isolated_region_accepts_no_writes, OutageMode.ISOLATION),
    ],
)
@pytest.mark.parametrize(
    ("before", "during", "problem"),
    [
        ("flowing", "stalled", ""),
        ("flowing", "flowing", "an established connection crossed it"),
        ("flowing", "unopened", "was seen to be cut"),
        ("stalled", "stalled", "was seen to be cut"),
        ("unopened", "unopened", "was seen to be cut"),
    ],
)
def test_a_partition_must_cut_an_open_connection(judge, mode, before, during, problem):
    record = outage(mode)
    paths = tuple(replace(path, held=HeldState(before if path.answered else during)) for path in record.paths)
    verdict = judge(PLAN, [replace(record, paths=paths)])
    assert verdict.outcome is (Outcome.INCONCLUSIVE if problem else Outcome.MET)
    assert problem in verdict.observed
