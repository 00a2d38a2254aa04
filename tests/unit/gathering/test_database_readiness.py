"""The wait for the database ends on full replication, a stall, a timeout or a partition."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from meshproof.analysis.diagnosis.partition import Partitions
from meshproof.gathering import database_readiness
from meshproof.gathering.database_readiness import settle, wait_for_replication
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.database import factory
from meshproof.storage.run_folder import Run
from tests.topologies import aws_calico

PLAN = aws_calico("unit").plan
EAST, CENTRE, WEST = (region.name for region in PLAN.regions)
WEST_ISOLATED = Partitions(frozenset({frozenset((EAST, WEST)), frozenset((CENTRE, WEST))}))


class FakeDatabase:
    """Returns the given statuses in turn, then repeats the last."""

    def __init__(self, *missing):
        self.missing = list(missing)
        self.polls = 0

    def close(self):
        pass

    def unhealthy_reason(self):
        self.polls += 1
        return self.missing.pop(0) if len(self.missing) > 1 else self.missing[0]


@pytest.fixture(autouse=True)
def short_timeouts(monkeypatch):
    monkeypatch.setattr(database_readiness, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(database_readiness, "PARTITION_CHECK_DELAY", timedelta(seconds=0.05))
    monkeypatch.setattr(database_readiness, "STALL_TIMEOUT", timedelta(seconds=0.2))


def test_healthy_database_is_polled_once():
    database = FakeDatabase("")
    assert wait_for_replication(database) == ""
    assert database.polls == 1


def test_waits_while_status_changes():
    assert wait_for_replication(FakeDatabase("no response", "no primary", "no standby", "")) == ""


def test_stops_on_stall():
    assert wait_for_replication(FakeDatabase("no primary", "no standby")) == "no standby"


def test_stops_on_timeout(monkeypatch):
    monkeypatch.setattr(database_readiness, "REPLICATION_TIMEOUT", timedelta(seconds=0.3))
    assert wait_for_replication(FakeDatabase(*map(str, range(10_000)))).isdigit()


def test_stops_on_abort(monkeypatch):
    monkeypatch.setattr(database_readiness, "STALL_TIMEOUT", timedelta(hours=1))
    assert wait_for_replication(FakeDatabase("no primary"), lambda: True) == "no primary"


def test_abort_check_is_delayed(monkeypatch):
    for limit in ("PARTITION_CHECK_DELAY", "STALL_TIMEOUT"):
        monkeypatch.setattr(database_readiness, limit, timedelta(hours=1))

    def should_abort():
        raise AssertionError("called before the delay")

    assert wait_for_replication(FakeDatabase("no standby", ""), should_abort) == ""


@pytest.fixture
def wait(tmp_path, monkeypatch):
    """Call `settle` with the given statuses and partitions; return its result and the number of polls."""
    run = Run("run", tmp_path, datetime.now(UTC))
    run.facts.mkdir()

    def wait(missing, partitions, capabilities=frozenset({Capability.DATABASE})):
        database = FakeDatabase(*missing)
        monkeypatch.setattr(factory, "open_database", lambda *_: database)
        mesh = SimpleNamespace(fleet=Fleet(PLAN, "double", (), capabilities), cancelled=False)
        return settle(run, mesh, SimpleNamespace(clients=tuple), lambda: partitions), database.polls

    return wait


def test_reports_partition(wait):
    reason, _ = wait(["no primary"], WEST_ISOLATED)
    assert f"({EAST} and {CENTRE}; {WEST})" in reason
    assert reason.endswith("cannot be fully replicated: no primary")


def test_result_is_shared_between_processes(wait):
    reason, _ = wait(["no primary"], WEST_ISOLATED)
    assert wait(["no primary"], WEST_ISOLATED) == (reason, 0)


@pytest.mark.parametrize(
    ("missing", "partitions"),
    [
        ([""], WEST_ISOLATED),  # policy may block the probes but allow database traffic
        (["no standby", ""], Partitions()),
        (["no standby"], Partitions()),
        (["no standby"], Partitions(frozenset({frozenset((EAST, WEST))}))),  # still connected through the third region
    ],
    ids=["healthy", "starting", "stuck", "one pair"],
)
def test_no_error_unless_partition_blocks_replication(wait, missing, partitions):
    reason, polls = wait(missing, partitions)
    assert reason == ""
    assert polls >= len(missing)


def test_no_wait_without_credentials(wait):
    assert wait(["no primary"], WEST_ISOLATED, frozenset()) == ("", 0)


@pytest.mark.parametrize(
    ("path", "ends_wait", "is_queried"),
    [
        ("member member", True, True),
        ("client member", True, False),
        ("other member", False, True),
        ("member other", False, True),
    ],
)
def test_dead_path_to_a_degraded_database(monkeypatch, path, ends_wait, is_queried):
    aborted = []
    monkeypatch.setattr(database_readiness, "wait_for_replication", lambda _, abort: aborted.append(abort()) or "down")
    members = {region: [SimpleNamespace(node="member")] for region in (EAST, WEST)}
    mesh = SimpleNamespace(fleet=SimpleNamespace(plan=PLAN), cancelled=False, observe_regions=lambda *_: members)
    probe_set = SimpleNamespace(clients=lambda: [SimpleNamespace(region=EAST, node_key=(EAST, "client"))])
    dead_paths = frozenset({tuple(zip((EAST, WEST), path.split(), strict=True))})
    reason = database_readiness._wait(None, mesh, probe_set, Partitions, lambda: dead_paths)
    assert (aborted, reason == "") == ([ends_wait], is_queried)
