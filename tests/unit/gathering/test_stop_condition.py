"""A run stops if the database degrades, and only then. Runs on the model of CockroachDB."""

import threading
import time
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.analysis.service.measure import Samples
from meshproof.fixtures import environment
from meshproof.gathering import stop_condition
from meshproof.gathering.scheduler import reserve_network
from meshproof.gathering.stop_condition import DatabaseWatch, Poll, ServiceSampler, wait_for_degradation
from meshproof.kube.errors import ProbeError
from meshproof.model.availability import Problem, State
from meshproof.model.facts import PodSample, PodState
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet, OutageMode
from meshproof.model.network_use import NetworkUse
from meshproof.model.plan import Canary
from meshproof.probes.database.interface import SessionError
from meshproof.probes.runtime.probe_pods import ProbeSet, UnprobedNode
from meshproof.provision.outages.guard import interrupt_on_termination
from meshproof.scenarios.survival import runner
from meshproof.storage.facts import write_outage_state
from meshproof.storage.safety import begin_outage, end_outage, stop_reason
from tests.unit.scenarios.survival.model import CENTRE, PLAN, REGIONS, WEST, modelled

pytestmark = pytest.mark.slow

WITH_CANARY = replace(PLAN, database=replace(PLAN.database, canaries=(Canary("shop", "SELECT 1", "orders"),)))


def stall(context, _poll):
    context.database.stalled_until = 1e9


def lose_quorum(context, _poll):
    context.database.lose(OutageMode.PODS, [CENTRE, WEST])


def lose_pods(context, _poll):
    context.database.unready = {4, 7}


def restart_in_turn(context, poll):
    context.database.unready = context.database.dead = {poll % 9 + 1}
    context.database.restarts[poll % 9 + 1] += 1
    context.database.lost_at = 1.0  # the leases have moved


def stall_once(context, poll):
    context.database.stalled_until = context.database.clock.now + 25 if poll == 2 else context.database.stalled_until


def time_out_in_one_poll_of_three(context, poll):
    context.database.lost_at = 1.0
    context.database.defects = set() if poll % 3 else {"shop.orders is locked"}


def crash_in_turn(context, poll):
    context.database.crashes[poll % 9 + 1] += 1


def crash_once(context, _poll):
    context.database.crashes[1] = 1


def having(**attributes):
    return lambda context, _poll: vars(context.database).update(attributes)


def lose_console(context, poll):
    stall(context, poll)
    context.database.sample_readiness = lambda _region: [Mock(ready=None)]
    context.database.sample_ranges = Mock(side_effect=SessionError("certificate verify failed"))


def lose_access(context, poll):
    stall(context, poll)
    context.monitor.responds = lambda: False
    context.monitor.pods = Mock(side_effect=ProbeError("connection refused"))


def starve_the_runner(context, _poll):
    context.database.extra_latency = 2
    context.monitor.responds = lambda: context.database.clock.sleep(2) or True


def inject_outage(context, poll):
    begin_outage(context, "two-regions")
    lose_quorum(context, poll)


@pytest.fixture
def run(tmp_path):
    return SimpleNamespace(id="run", folder=tmp_path, facts=tmp_path)


@pytest.fixture
def watch(run, monkeypatch):
    """Call `event` from step `start` on; return the reason to stop. Probe pods start between steps 0 and 1."""

    def poll(event, start, plan=PLAN, steps=20):
        numbers = iter(range(steps + 1))
        with modelled(run.facts, plan=plan) as context:
            monitor = context.monitor
            monitor.responds = lambda: True
            monkeypatch.setattr(stop_condition, "time", runner.time)
            monkeypatch.setattr(stop_condition, "threading", runner.threading)

            def wait(seconds):
                context.database.clock.sleep(seconds)
                if (number := next(numbers)) >= start:
                    event(context, number)
                return number == steps

            wait(0)
            first_pods = monitor.sample_pods(REGIONS)
            wait(5)
            sampler = ServiceSampler(plan, context.database, monitor.sample_pods, lambda _: monitor.responds())
            return wait_for_degradation(plan, run, first_pods, sampler.poll, SimpleNamespace(wait=wait))

    return poll


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (stall, "(built-in) in us-"),
        (lose_console, "unavailable (errors: "),
        (lose_quorum, "unavailable"),
        (lose_pods, "not Ready"),
        (having(cut_clients={CENTRE, WEST}), f"in {CENTRE}: unavailable"),
        (having(cut_clients={WEST}), f"in {WEST}: unavailable"),
        (having(extra_latency=1.8), "a latency of 18"),
        (having(gauges={"live_nodes": 7}), "not live (up to 2)"),
        (having(gauges={"unavailable": 1}), "unavailable ranges"),
        (having(gauges={"ranges": 1000, "leaders": 400}), "without a leader (up to 5400)"),
        (having(gauges={"tripped": 600}), "tripped breakers"),
        (having(gauges={"slow_raft": 1}), "stuck in Raft"),
        (having(gauges={"broken_links": 2}), "broken connections between nodes (18)"),
        (having(gauges={"underreplicated": 5}), "under-replicated ranges (45)"),
    ],
)
def test_only_a_new_symptom_stops_the_run(watch, event, reason):
    assert reason in watch(event, start=2)
    assert watch(event, start=0) == ""


@pytest.mark.parametrize(
    ("event", "start", "reason"),
    [
        (having(unready={7, 8, 9}), 1, "not Ready (up to 3)"),
        (crash_in_turn, 1, "2 unplanned restarts"),
        (time_out_in_one_poll_of_three, 2, "canary orders"),
    ],
)
def test_early_and_intermittent_symptoms_stop_the_run(watch, event, start, reason):
    assert reason in watch(event, start, WITH_CANARY)


@pytest.mark.parametrize(
    "event",
    [restart_in_turn, stall_once, crash_once, having(extra_latency=0.3), lose_access, starve_the_runner, inject_outage],
)
def test_run_goes_on(watch, event):
    assert watch(event, start=2, plan=WITH_CANARY) == ""


def restart_one(context, _poll):
    context.database.restarts[1] = 1


@pytest.mark.parametrize(
    "cause",
    [restart_in_turn, restart_one, crash_once, inject_outage, having(unready={1}), having(gauges={"live_nodes": 8})],
)
def test_links_and_replicas_that_a_restart_costs_do_not_stop_the_run(watch, cause):
    def event(context, poll):
        cause(context, poll)
        context.database.gauges |= {"broken_links": 2, "underreplicated": 100}

    assert watch(event, start=2) == ""


@pytest.mark.parametrize(("gauge", "period"), [("broken_links", 3), ("underreplicated", 15)])
def test_links_and_replicas_that_recover_do_not_stop_the_run(watch, gauge, period):
    def event(context, poll):
        context.database.gauges = {gauge: poll % period}

    plan = replace(PLAN, budgets=replace(PLAN.budgets, rejoin=timedelta(minutes=3)))
    assert watch(event, start=2, plan=plan, steps=32) == ""


def test_a_failure_from_before_the_run_may_still_spread(watch):
    def spread(context, poll):
        context.database.cut_clients = set(REGIONS[: poll + 1])

    assert watch(spread, start=0) == ""


@pytest.mark.parametrize(("seconds", "slow", "period"), [(1.3, 1, 12), (1.3, 1, 2), (8, 1, 6), (1.3, 12, 60)])
def test_a_busy_database_that_answers_does_not_stop_the_run(watch, seconds, slow, period):
    def back_up(context, poll):
        context.database.extra_latency = seconds if poll % period < slow else 0

    assert watch(back_up, start=2, steps=55) == ""


def test_rare_errors_do_not_add_up_over_hours(watch):
    def fail_rarely(context, poll):
        context.database.cut_clients = set() if poll % 35 else {WEST}

    assert watch(fail_rarely, start=2, steps=150) == ""


def pods(at, *, ready):
    return PodSample(at, WEST, tuple(PodState(name, name, ready, 0) for name in "abc"))


@pytest.mark.parametrize("disruptive", [True, False])
def test_no_fault_is_injected_once_the_watch_has_failed(run, monkeypatch, disruptive):
    monkeypatch.setattr(stop_condition, "Tunnels", Mock(side_effect=OSError("too many open files")))
    capabilities = frozenset(Capability) - (set() if disruptive else {Capability.DISRUPTION})
    DatabaseWatch(run).start(Fleet(PLAN, "model", (), capabilities), lambda: ProbeSet("run", "meshproof", "", ()), ())
    for thread in threading.enumerate():
        if thread.name == "stop-condition":
            thread.join()
    assert ("could no longer be polled" in stop_reason(run)) == disruptive


def test_only_bulk_traffic_waits_for_a_slow_first_poll(run, monkeypatch):
    monkeypatch.setattr(stop_condition, "FIRST_POLL_TIME", timedelta(0))
    monkeypatch.setattr(stop_condition, "POLL_INTERVAL", timedelta(hours=1))
    answered, events = threading.Event(), []
    monkeypatch.setattr(DatabaseWatch, "_watch", lambda *_: (answered.wait(), events.append("baseline")))
    DatabaseWatch(run).start(Fleet(PLAN, "model", (), frozenset(Capability)), Mock(), ())
    with reserve_network(run, NetworkUse.QUIET):
        events.append("measurement")
    answered.set()
    with reserve_network(run, NetworkUse.BULK):
        events.append("transfer")
    assert events == ["measurement", "baseline", "transfer"]


def test_trip_interrupts_the_run_and_forbids_faults(run, monkeypatch):
    monkeypatch.setattr(environment, "_FAILURE_POLL_S", 0.01)
    monkeypatch.setattr(stop_condition, "POLL_INTERVAL", timedelta(0))
    monkeypatch.setattr(stop_condition, "MIN_DURATION", timedelta(0))
    monkeypatch.setattr(stop_condition, "sample_pods", lambda *_: [pods(time.monotonic(), ready=False)])
    monkeypatch.setattr(stop_condition.Tunnels, "responds", lambda *_: False)
    database = replace(PLAN.database, engine="postgresql")
    plan = replace(
        PLAN, database=database, budgets=SimpleNamespace(rto=timedelta(0), rtt=timedelta(0), rejoin=timedelta(0))
    )
    fleet = Fleet(plan, "model", (), frozenset(Capability), database=DatabaseAccess("root", "ca.crt"))
    watch = DatabaseWatch(run)
    watch.start(
        fleet,
        lambda: ProbeSet("run", "meshproof", "", ()),
        [replace(pods(0, ready=True), region=region) for region in REGIONS],
    )
    interruptible = environment._interrupt_on_failure(Mock(failure=lambda: None), watch)
    with interrupt_on_termination(), pytest.raises(KeyboardInterrupt), interruptible:
        threading.Event().wait(30)
    assert "pods that are not Ready" in stop_reason(run)


def test_a_poll_without_an_answer_neither_trips_nor_resets():
    condition = stop_condition.StopCondition(PLAN, [replace(pods(0, ready=True), region=region) for region in REGIONS])
    polls = {at: [] if at in (20, 40) else [pods(at, ready=False)] for at in range(10, 60, 10)}
    reasons = [condition.evaluate(Poll(Samples(pods=pods)), now=at) for at, pods in polls.items()]
    assert [reason.partition(" for ")[2] for reason in reasons] == ["", "", "", "", "40.0 s in total"]


def test_the_preparation_of_an_outage_is_watched(watch, run):
    begin_outage(run, "first")
    end_outage(run)
    write_outage_state(run.facts, "second", "restarting one pod as a trial")
    assert "unavailable" in watch(stall, start=2)


def test_the_kills_of_an_outage_between_two_evaluations_are_no_crashes(watch, run):
    def event(context, _poll):
        begin_outage(run, "pods")
        context.database.crashes |= {7: 1, 8: 1, 9: 1}
        end_outage(run)

    assert watch(event, start=2) == ""


@pytest.mark.parametrize(
    ("node", "state", "is_down"),
    [
        ("database-node", State.NODE_NOT_READY, True),
        ("database-node", State.KUBELET_SILENT, True),
        ("database-node", State.NO_SANDBOX, False),
        ("other-node", State.NODE_NOT_READY, False),
    ],
)
def test_only_a_member_on_a_down_node_spares_the_wait_for_a_baseline(monkeypatch, node, state, is_down):
    monkeypatch.setattr(stop_condition, "all_database_pods", lambda _: [Mock(region=WEST, node="database-node")])
    probe_set = Mock(unprobed=(UnprobedNode(WEST, node, Problem(state)),))

    assert stop_condition._has_member_on_down_node(Mock(), probe_set) is is_down
