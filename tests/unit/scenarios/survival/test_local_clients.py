"""Outages under the manual's policy, whose clients may use only the SQL port of their own region."""

import pytest

from meshproof.model.facts import Milestone
from meshproof.model.fleet import OutageMode
from meshproof.model.verdict import Outcome
from meshproof.scenarios.survival.experiments import Experiment, FaultDurations
from meshproof.suites.survival import test_failover as failover
from meshproof.suites.survival import test_quorum as quorum
from tests.topologies import with_documented_policy
from tests.unit.scenarios.survival.model import PLAN, WEST, Model, record


@pytest.mark.parametrize(
    ("mode", "met", "untested"),
    [
        (OutageMode.PODS, failover.test_failover_after_pod_loss, failover.test_clients_fail_over_to_remote_region),
        (OutageMode.ISOLATION, failover.test_failover_after_partition, quorum.test_isolated_region_accepts_no_writes),
    ],
)
def test_a_closed_path_is_neither_tested_nor_waited_for(tmp_path, monkeypatch, mode, met, untested):
    monkeypatch.setattr(Model, "sample_readiness", lambda *_: [])
    plan, experiment = with_documented_policy(PLAN), Experiment("outage", mode, region=WEST)
    [outage] = record(tmp_path, [experiment], plan=plan)
    assert met(plan, [outage]).outcome is Outcome.MET
    assert failover.test_regions_rejoin_automatically(plan, [outage]).outcome is Outcome.MET
    assert untested(plan, [outage]).outcome is Outcome.NOT_TESTED
    assert all(operation.node_region in (operation.region, "", None) for operation in outage.operations)
    effective, healing = outage.times(Milestone.EFFECTIVE, Milestone.HEALING)
    durations = FaultDurations.of(plan, experiment)
    assert healing - effective < (durations.hold + durations.timeout).total_seconds(), "in virtual time"
