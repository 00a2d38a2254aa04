"""How long a database is waited for: until it is whole, comes no nearer to it, or cannot be."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from analysis.core.fleet import Capability, Fleet
from analysis.diagnosis.partition import Cuts
from gathering import database_readiness
from gathering.database_readiness import await_whole, settle
from lab.topology import aws_calico
from probes.database import factory
from storage.run_folder import Run

PLAN = aws_calico("unit").plan
EAST, CENTRE, WEST = (region.name for region in PLAN.regions)
CUT_OFF = Cuts(frozenset({frozenset((EAST, WEST)), frozenset((CENTRE, WEST))}))


class Starting:
    """Tells one thing after the other that is missing; the last one again and again."""

    def __init__(self, *missing):
        self.missing = list(missing)
        self.asked = 0

    def close(self):
        pass

    def whole(self):
        self.asked += 1
        return self.missing.pop(0) if len(self.missing) > 1 else self.missing[0]


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(database_readiness, "LOOK_EVERY", 0.01)
    monkeypatch.setattr(database_readiness, "DOUBT_AFTER", timedelta(seconds=0.05))
    monkeypatch.setattr(database_readiness, "STUCK_AFTER", timedelta(seconds=0.2))


def test_a_database_that_is_whole_is_not_waited_for():
    whole = Starting("")
    assert await_whole(whole) == ""
    assert whole.asked == 1


def test_one_that_comes_nearer_is_waited_for():
    assert await_whole(Starting("nobody answers", "no primary", "no standby", "")) == ""


def test_one_that_stays_as_it_is_is_looked_at_as_it_is():
    assert await_whole(Starting("no primary", "no standby")) == "no standby"


def test_one_that_never_comes_to_an_end_is_given_up(monkeypatch):
    monkeypatch.setattr(database_readiness, "WHOLE_WITHIN", timedelta(seconds=0.3))
    assert await_whole(Starting(*map(str, range(10_000)))).isdigit()


def test_one_that_cannot_become_whole_is_not_waited_for(monkeypatch):
    monkeypatch.setattr(database_readiness, "STUCK_AFTER", timedelta(hours=1))
    assert await_whole(Starting("no primary"), lambda: True) == "no primary"


def test_whether_it_can_is_asked_of_one_that_takes_its_time_only():
    def unasked():
        raise AssertionError("nobody has waited yet")

    assert await_whole(Starting("no standby", ""), unasked) == ""


@pytest.fixture
def wait(tmp_path, monkeypatch):
    """Waits as one process of a run does, for a database that lacks these things and regions that are cut so."""
    run = Run("run", tmp_path, datetime.now(UTC))
    run.facts.mkdir()

    def wait(missing, cuts, capabilities=frozenset({Capability.DATABASE})):
        found = Starting(*missing)
        monkeypatch.setattr(factory, "open_database", lambda *_: found)
        mesh = SimpleNamespace(fleet=Fleet(PLAN, "double", (), capabilities))
        return settle(run, mesh, None, lambda: cuts), found.asked

    return wait


def test_where_a_region_is_cut_off_it_is_said_why_nobody_waits(wait):
    told, _ = wait(["no primary"], CUT_OFF)
    assert f"({EAST} and {CENTRE}; {WEST})" in told
    assert told.endswith("cannot be whole: no primary")


def test_nobody_waits_for_what_another_process_has_waited_for(wait):
    told, _ = wait(["no primary"], CUT_OFF)
    assert wait(["no primary"], CUT_OFF) == (told, 0)


@pytest.mark.parametrize(
    ("missing", "cuts"),
    [
        ([""], CUT_OFF),  # whoever lets the database through, and no probes, has a database
        (["no standby", ""], Cuts()),
        (["no standby"], Cuts()),
        (["no standby"], Cuts(frozenset({frozenset((EAST, WEST))}))),  # there is a way left, by the third
    ],
    ids=["whole", "starting", "stuck", "one pair"],
)
def test_where_nothing_speaks_against_it_a_database_is_waited_for_and_looked_at(wait, missing, cuts):
    told, asked = wait(missing, cuts)
    assert told == ""
    assert asked >= len(missing)


def test_where_nobody_may_log_in_nobody_waits(wait):
    assert wait(["no primary"], CUT_OFF, frozenset()) == ("", 0)
