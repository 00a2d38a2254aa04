"""A run stops if the database degrades, and only then. Runs on the model of CockroachDB."""

import re
import threading
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.fixtures import environment
from meshproof.gathering import stop_condition
from meshproof.gathering.stop_condition import DatabaseWatch, HealthSampler, wait_for_degradation
from meshproof.kube.errors import ProbeError
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet, OutageMode
from meshproof.model.plan import Canary
from meshproof.probes.database.interface import SessionError
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.outages.guard import interrupt_on_termination
from meshproof.storage.facts import GATHERING, OUTAGE_PREFIX
from meshproof.storage.safety import stop_reason
from tests.unit.scenarios.survival.model import CENTRE, PLAN, WEST, modelled

WITH_CANARY = replace(PLAN, database=replace(PLAN.database, canaries=(Canary("shop", "SELECT 1", "orders"),)))


def stall(context, _poll):
    context.database.stalled_until = 1e9


def lose_quorum(context, _poll):
    context.database.lose(OutageMode.PODS, [CENTRE, WEST])


def lose_pods(context, _poll):
    context.database.unready = {4, 7}


def restart_in_turn(context, poll):
    context.database.unready = context.database.dead = {poll % 9 + 1}
    context.database.lost_at = 1.0  # the leases have moved


def stall_briefly(context, poll):
    context.database.stalled_until = 1e9 if poll % 4 < 2 else 0


def stall_mostly(context, poll):
    context.database.stalled_until = 1e9 if poll % 3 else 0


def lose_access(context, poll):
    stall(context, poll)
    context.database.sample_readiness = lambda _region: [Mock(ready=None)]
    context.database.sample_ranges = Mock(side_effect=SessionError("the exec stream failed"))
    context.monitor.pods = Mock(side_effect=ProbeError("connection refused"))


def inject_outage(context, poll):
    (context.folder / f"{OUTAGE_PREFIX}two-regions{GATHERING}").touch()
    lose_quorum(context, poll)


@pytest.fixture
def run(tmp_path):
    return SimpleNamespace(id="run", folder=tmp_path, facts=tmp_path)


@pytest.fixture
def watch(run, monkeypatch):
    """Poll twelve times, with `event` before each poll from number `start` on. Return the reason to stop."""

    def poll(event, start):
        polls = iter(range(13))
        with modelled(run.facts, plan=WITH_CANARY) as context:
            clock = context.database.clock
            monkeypatch.setattr(stop_condition, "time", SimpleNamespace(monotonic=lambda: clock.now))

            def wait(seconds):
                clock.sleep(seconds)
                if (number := next(polls)) >= start:
                    event(context, number)
                return number == 12

            def list_pods():
                return context.monitor.pods()

            wait(0)
            sampler = HealthSampler(WITH_CANARY, context.database, list_pods)
            return wait_for_degradation(WITH_CANARY, run, sampler.sample, SimpleNamespace(wait=wait))

    return poll


@pytest.mark.parametrize(
    ("event", "reason"),
    [(stall, "the canary orders failed"), (lose_quorum, "ranges were unavailable"), (lose_pods, "were not Ready")],
)
def test_only_a_new_symptom_stops_the_run(watch, event, reason):
    assert reason in watch(event, start=2)
    assert watch(event, start=0) == ""


@pytest.mark.parametrize("event", [restart_in_turn, stall_briefly, lose_access, inject_outage])
def test_run_goes_on(watch, event):
    assert watch(event, start=2) == ""


def test_a_canary_that_answers_at_times_stops_the_run(watch):
    assert re.fullmatch(r"the canary orders failed for \d+ s of \d+ s", watch(stall_mostly, start=2))


@pytest.mark.parametrize("disruptive", [True, False])
def test_no_fault_is_injected_once_the_watch_has_failed(run, monkeypatch, disruptive):
    monkeypatch.setattr(stop_condition, "Tunnels", Mock(side_effect=OSError("too many open files")))
    capabilities = frozenset(Capability) - (set() if disruptive else {Capability.DISRUPTION})
    DatabaseWatch(run).start(Fleet(PLAN, "model", (), capabilities), Mock())
    for thread in threading.enumerate():
        if thread.name == "stop-condition":
            thread.join()
    assert ("could no longer be polled" in stop_reason(run)) == disruptive


def test_trip_interrupts_the_run_and_forbids_faults(run, monkeypatch):
    monkeypatch.setattr(environment, "_FAILURE_POLL_S", 0.01)
    monkeypatch.setattr(stop_condition, "POLL_INTERVAL", timedelta(0))
    monkeypatch.setattr(stop_condition, "MIN_DURATION", timedelta(0))
    monkeypatch.setattr(stop_condition, "_list_pods", Mock(side_effect=[[Mock(ready=True)] * 9, []]))
    database = replace(PLAN.database, engine="postgresql")
    plan = replace(PLAN, database=database, budgets=SimpleNamespace(rto=timedelta(0)))
    fleet = Fleet(plan, "model", (), frozenset(Capability), database=DatabaseAccess("root", "ca.crt"))
    watch = DatabaseWatch(run)
    watch.start(fleet, lambda: ProbeSet("run", "meshproof", "", ()))
    interruptible = environment._interrupt_on_failure(Mock(failure=lambda: None), watch)
    with interrupt_on_termination(), pytest.raises(KeyboardInterrupt), interruptible:
        threading.Event().wait(30)
    assert "several database pods were not Ready" in stop_reason(run)


def test_a_poll_without_an_answer_neither_trips_nor_resets():
    condition = stop_condition.StopCondition(PLAN)
    polls = [False, True, None, True, None, True]
    reasons = [condition.evaluate({"down": present}, now=10 * number) for number, present in enumerate(polls)]
    assert reasons == ["", "", "", "", "", "down for 40 s"]
