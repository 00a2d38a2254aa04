"""An outage that harms the database is the last one, and its downtime is bounded. Runs on the model of CockroachDB."""

from dataclasses import replace
from datetime import date
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.judge.gate import Gate
from meshproof.judge.results import RequirementResult, RunResults
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import Impact, Milestone
from meshproof.model.fleet import Capability, Fleet, OutageMode
from meshproof.model.plan import GateScope
from meshproof.model.verdict import Outcome
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.guard import Guard, GuardedOutages, OutageSteps
from meshproof.provision.outages.journal import Journal
from meshproof.reporting.compliance import Report
from meshproof.scenarios.survival.experiments import Experiment, FaultDurations, TargetRegions
from meshproof.storage.safety import stop_disruptions, stop_reason
from tests.unit.scenarios.survival.model import EAST, PLAN, WEST, modelled, run_series

pytestmark = pytest.mark.slow

FIRST = Experiment("first", OutageMode.PODS, region=WEST)
SECOND = Experiment("second", OutageMode.PODS, region=EAST)
MAJORITY = Experiment("majority", OutageMode.PODS, TargetRegions.OTHERS)


@pytest.fixture
def run(tmp_path):
    return SimpleNamespace(folder=tmp_path)


@pytest.fixture
def guarded(run, monkeypatch):
    """Put the real guard between the runner and the model. An injection takes `seconds` to confirm."""

    def connect(context, seconds=1):
        model = context.database
        journal = Mock(Journal, heal=lambda *regions: model.restore(*regions) or ())
        monkeypatch.setattr("meshproof.provision.outages.guard.journal_of", lambda _fleet: journal)

        def plan(request):
            def inject():
                model.lose(request.mode, request.regions)
                model.clock.sleep(seconds)
                return ()

            return OutageSteps((Mock(apply=model.restore),), inject, restart_pod=Mock())

        handles = tuple(Mock(region=region.name) for region in PLAN.regions)
        fleet = Fleet(PLAN, "model", handles, frozenset({Capability.DISRUPTION}), outage_modes=frozenset(OutageMode))
        guard = Guard(fleet, Mock(), partial(stop_reason, run), partial(stop_disruptions, run))
        outages = GuardedOutages(guard, dict.fromkeys(OutageMode, plan))
        return replace(context, outages=outages, stop=partial(stop_disruptions, run))

    return connect


@pytest.mark.parametrize(
    ("defect", "injected", "reason"),
    [
        ("meshproof.ledger blocks", 1, "the outage first exceeded the RTO of 15 s"),
        ("slow recovery", 1, "the outage first exceeded the rejoin budget of 20 s"),
        ("lost write", 1, "a write was lost or data was inconsistent in the outage first"),
        ("lost old write", 2, "a write was lost or data was inconsistent in the outage second"),
    ],
)
def test_harm_stops_the_series(tmp_path, run, guarded, defect, injected, reason):
    with modelled(tmp_path, defect) as context, pytest.raises(OutageError, match=f"no fault was injected: {reason}"):
        run_series(guarded(context), FIRST, SECOND, replace(FIRST, name="third"))
    assert context.database.failovers == injected
    assert not context.database.dead


@pytest.mark.parametrize(
    ("defect", "reason"), [("", ""), ("meshproof.ledger blocks", "the outage pod-each exceeded the RTO of 15 s")]
)
def test_an_outage_in_every_region_must_meet_the_rto(tmp_path, run, guarded, monkeypatch, defect, reason):
    monkeypatch.setattr("meshproof.scenarios.preconditions.predict_impact", lambda *_: Impact())
    with modelled(tmp_path, defect) as context:
        run_series(guarded(context, seconds=20), Experiment("pod-each", OutageMode.POD_EACH, TargetRegions.ALL))
    assert stop_reason(run) == reason


def test_an_injection_that_fails_midway_is_the_last(tmp_path, run, guarded, monkeypatch):
    with modelled(tmp_path) as context:
        lose = context.database.lose

        def lose_and_fail(mode, regions):
            lose(mode, regions)
            raise OutageError("the third pod could not be deleted")

        monkeypatch.setattr(context.database, "lose", lose_and_fail)
        with pytest.raises(OutageError, match="the third pod"):
            run_series(guarded(context), FIRST)
    assert stop_reason(run).startswith("an injection failed midway")
    assert not context.database.dead


def test_slow_injection_and_accepted_quorum_loss_are_no_harm(tmp_path, run, guarded):
    with modelled(tmp_path, accepted=["all"]) as context:
        run_series(guarded(context, seconds=20), SECOND, MAJORITY)
    assert stop_reason(run) == ""


@pytest.mark.parametrize(("experiment", "seconds"), [(FIRST, 12), (FIRST, 45), (MAJORITY, 180)])
def test_downtime_counts_from_the_first_action(tmp_path, run, guarded, experiment, seconds):
    with modelled(tmp_path, "meshproof.ledger blocks", accepted=["all"]) as context:
        (outage,) = run_series(guarded(context, seconds), experiment)
    downtime = context.database.healed_at - outage.at(Milestone.INJECTING)
    assert downtime <= FaultDurations.of(PLAN, experiment).longest_downtime.total_seconds()
    assert experiment.name in stop_reason(run)


def test_headline_says_why_the_run_was_stopped(run):
    met = RequirementResult(load_catalogue().get("DB-SURV-001"), Outcome.MET, "")
    gate = Gate(RunResults((met,)), "must", GateScope(), (), date.min)
    report = Report(run, "prod", None, gate, exit_code=1, stopped="a write was lost")
    assert report.headline == "FAILED: stopped because a write was lost; 1 of 1 requirements met"
