"""A large row that fails is repeated beside its controls."""

from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.model.facts import CrossRegionRead
from meshproof.model.facts.gap import Confirmation
from meshproof.probes.database import rows as large_rows
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.rows import ROW_BYTES, probe_large_rows
from meshproof.probes.observers.formation import database

TIMED_OUT = "write failed: timed out"


class Session:
    """Stores rows of up to `limit` bytes."""

    def __init__(self, limit):
        self.limit, self.rows = limit, {}

    def query(self, _text, values, *, within):
        if len(values) == 1:
            return [(self.rows[values[0]],)]
        if len(values[1]) > self.limit:
            raise DatabaseError("timed out")
        self.rows[values[0]] = values[1]
        return []

    def close(self):
        pass


def first_row(connect, *, small_row_seen=True):
    sessions = dict.fromkeys("ab", Session(0))
    return next(probe_large_rows("ab", sessions, connect, [CrossRegionRead("a", "b", small_row_seen)]))


@pytest.mark.parametrize(
    ("limit", "seen", "control_failure"),
    [(ROW_BYTES, True, ""), (1000, None, ""), (0, None, f"a small row: {TIMED_OUT}")],
)
def test_failure_is_repeated_on_new_sessions(limit, seen, control_failure):
    row = first_row(Mock(return_value=Session(limit)))
    assert (row.seen, row.repetition) == (seen, Confirmation(TIMED_OUT, control_failure))


def test_failure_is_not_repeated_where_small_rows_fail():
    assert first_row(None, small_row_seen=None).repetition is None


@pytest.mark.parametrize(("seconds", "control_fails"), [(1, False), (10, True)])
def test_slow_connection_of_the_runner_fails_the_control(monkeypatch, pod, seconds, control_fails):
    monkeypatch.setattr(database, "time", SimpleNamespace(monotonic=count(step=seconds).__next__))
    probes = Mock(clients=lambda: [Mock(region="a")])
    row = database.check_own_throughput(
        Mock(cluster=lambda _: pod), probes, first_row(Mock(return_value=Session(1000)))
    )
    assert (pod.execs, bool(row.repetition.control_failure)) == (1, control_fails)


@pytest.mark.parametrize(("seconds", "size"), [(3, large_rows.FIRST_ROW_BYTES), (4, ROW_BYTES)])
def test_full_size_is_written_only_if_the_first_row_is_slow(monkeypatch, seconds, size):
    clock = SimpleNamespace(monotonic=count(step=seconds / 3).__next__)
    monkeypatch.setattr(large_rows, "time", clock)
    assert next(probe_large_rows("ab", dict.fromkeys("ab", Session(ROW_BYTES)), None, [])).size == size
