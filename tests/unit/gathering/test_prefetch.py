"""Concurrent gathering: order, locks and cancellation."""

import fcntl
from datetime import UTC, datetime, timedelta
from itertools import permutations, product
from threading import Barrier, Event, Thread
from unittest.mock import Mock

import pytest

from meshproof.gathering import scheduler
from meshproof.gathering.cache import FactCache, Prefetch, needed_families
from meshproof.judge import evaluation
from meshproof.model.bugs import Bug
from meshproof.model.catalogue import load_catalogue
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import Inventory, ProbeOutcome
from meshproof.model.fleet import Capability
from meshproof.probes.observers.observer import predecessors
from meshproof.storage.facts import read_facts
from meshproof.storage.locks import lease_folder, lock_file
from meshproof.storage.run_folder import Run
from meshproof.storage.run_log import log_to_run, read_events
from meshproof.storage.selection import SelectedCheck
from tests.fixtures.double import ALL, fleet_of, matrix_of

FLEET = fleet_of()
TIMEOUT_S = 30
EMPTY = Inventory((), (), ())


class Source:
    """Calls `during(family)` in each observer."""

    live = True

    def __init__(self, during):
        self.during = during

    def settle(self, *_):
        pass

    def observe(self, family, _run, fleet):
        self.during(family)
        return matrix_of(fleet, ProbeOutcome.OPEN) if family == "reachability" else EMPTY


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr("meshproof.gathering.cache.read_facts", lambda path, _kind: read_facts(path, Inventory))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    run = Run("run", tmp_path, datetime.now(UTC))
    run.facts.mkdir()
    return run


def start(run, families, during):
    """Return the prefetch, and the cache of another process, which must not gather."""
    prefetch = Prefetch(FactCache(Source(during), run, FLEET), families, run, FLEET)
    return prefetch, FactCache(Source(pytest.fail), run, FLEET)


def test_independent_families_are_gathered_at_the_same_time(run):
    families = ["inventory", "routing", "database", "federation"]
    together = Barrier(len(families), timeout=TIMEOUT_S)
    _, worker = start(run, families, lambda _family: together.wait())
    assert [worker.read(family) for family in families] == [EMPTY] * len(families)


def test_test_pods_follow_the_snapshot_and_throughput_is_measured_alone(run):
    finished = {}

    def during(family):
        finished[family] = {path.name.partition(".")[0] for path in run.facts.glob("*.json*")}

    families = ["performance", "enforcement", "reachability", "routing", "dns"]
    _, worker = start(run, families, during)
    worker.await_families(families)
    assert finished["enforcement"] >= {"routing", "reachability"}
    assert finished["performance"] == set(families) - {"performance"}


BULK = ("database", "loss", "performance")
QUIET = ("database_ports", "dns", "flows", "loss", "performance")
CONFLICTS = sorted({order for pair in product(BULK, QUIET) for order in permutations(set(pair), 2)})


@pytest.mark.parametrize(("first", "second"), CONFLICTS)
def test_bulk_traffic_and_a_measurement_never_overlap(run, monkeypatch, first, second):
    """The second starts in the middle of the first, as `CREATE DATABASE` did while the ports' RTT was measured."""
    events, arrived = [], Event()
    try_to_reserve = scheduler._try_to_reserve

    def notice_waiting(*arguments):
        if busy := try_to_reserve(*arguments):
            arrived.set()
        return busy

    def during(family):
        if family == first:
            other.start()
            assert arrived.wait(TIMEOUT_S)
        events.append(family)
        arrived.set()

    monkeypatch.setattr(scheduler, "_try_to_reserve", notice_waiting)
    monkeypatch.setattr(FactCache, "_await_dead_paths", Mock())
    other = Thread(target=FactCache(Source(during), run, FLEET).gather, args=[second])
    FactCache(Source(during), run, FLEET).gather(first)
    other.join(TIMEOUT_S)
    assert events == [first, second]


@pytest.mark.parametrize("family", sorted({*BULK, *QUIET, "mtu"} - {"loss"}))
def test_loss_is_measured_first(family):
    """It excludes all of these. If one started earlier, those that wait for `loss` would wait for that one too."""
    assert "loss" in predecessors(family)


@pytest.mark.parametrize("families", [("database", "mtu"), QUIET[:3], ("loss", "tls"), ("enforcement", "dns")])
def test_families_that_do_not_disturb_each_other_run_together(run, monkeypatch, families):
    monkeypatch.setattr(FactCache, "_await_dead_paths", Mock())
    together = Barrier(len(families), timeout=TIMEOUT_S)
    _, worker = start(run, families, lambda _family: together.wait())
    assert [worker.read(family) for family in families] == [EMPTY] * len(families)


def test_a_failure_reaches_the_workers_and_spares_other_families(run):
    _, worker = start(run, ["routing", "dns"], lambda family: 1 / (family != "routing"))
    with pytest.raises(
        RequirementInconclusive, match="bug in meshproof: the routing observer raised ZeroDivisionError"
    ):
        worker.read("routing")
    assert worker.read("dns") == EMPTY


@pytest.mark.parametrize(("error", "bugs"), [(KeyError("planted"), 1), (OSError("disk full"), 0)])
def test_a_bug_outside_the_observer_is_not_ignored(run, monkeypatch, error, bugs):
    monkeypatch.setattr("meshproof.gathering.cache.write_facts", Mock(side_effect=error))
    with log_to_run(run):
        _, worker = start(run, ["routing"], lambda _family: None)
        worker.await_families(["routing"])
    assert len(read_events(run, Bug)) == run.log.read_text().count("Traceback") == bugs
    assert str(error) in run.log.read_text()


def test_gathering_holds_the_lease_and_cancelled_families_leave_no_facts(run):
    started, cancelled = Event(), Event()
    prefetch, _ = start(run, ["routing", "dns"], lambda _family: (started.set(), cancelled.wait(TIMEOUT_S)))
    assert started.wait(TIMEOUT_S)
    lease = lease_folder(FLEET) / ".inside", fcntl.LOCK_EX | fcntl.LOCK_NB
    with pytest.raises(BlockingIOError), lock_file(*lease):
        pass
    prefetch.stop(cancelled.set)
    with lock_file(*lease):
        assert [path.name for path in run.facts.iterdir() if path.suffix != ".lock"] == []


@pytest.mark.parametrize(("requirement", "controls"), [("NET-ADDR-005", set()), ("NET-UNDR-006", {"reachability"})])
def test_families_of_controls_are_needed_and_those_of_skipped_checks_are_not(monkeypatch, requirement, controls):
    checks = [
        SelectedCheck("a", requirement, True, families=frozenset({"inventory"})),
        SelectedCheck("b", "NET-DNS-001", True, frozenset({Capability.POLICY}), families=frozenset({"policies"})),
    ]
    monkeypatch.setattr(evaluation, "read_selection", lambda _run: checks)
    evaluated = evaluation.evaluated_checks(None, load_catalogue(), fleet_of(capabilities=ALL - {Capability.POLICY}))
    assert needed_families(evaluated) == {"inventory", *controls}


@pytest.mark.parametrize(("is_confirmed", "rounds"), [(True, 1), (False, 2)])
def test_no_check_gets_facts_that_assume_a_wrong_set_of_probe_pods(run, monkeypatch, is_confirmed, rounds):
    monkeypatch.setattr("meshproof.gathering.cache.QUIET_PERIOD", timedelta(0))
    observed, has_gathered = [], Event()
    source = Source(lambda family: (observed.append(family), has_gathered.set()))
    source.prepare_repetition = lambda *_: None

    def confirm_probes():
        assert has_gathered.wait(TIMEOUT_S)  # the gathering does not wait for the confirmation
        return is_confirmed

    prefetch = Prefetch(FactCache(source, run, FLEET), ["inventory"], run, FLEET, confirm_probes=confirm_probes)
    FactCache(Source(pytest.fail), run, FLEET).await_final(["inventory"])
    assert observed == ["inventory"] * rounds
    assert prefetch.is_confirmed
