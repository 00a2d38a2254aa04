"""A run heals what an earlier one left broken before it looks at anything, and its own at the end."""

from types import SimpleNamespace

import pytest

from gathering import live as source
from provision.outages import OutageError
from provision.progress import NoProgress
from tests.unit.gathering.test_live import did, run
from tests.unit.gathering.test_live import source as live_source

__all__ = ["did", "run"]  # fixtures of the neighbour


@pytest.fixture
def journal(did, monkeypatch):
    """The environment's journal, which notes that it was healed."""
    found = SimpleNamespace(heal=lambda: did.append("heal"), heal_abandoned=lambda: did.append("heal"))
    monkeypatch.setattr(source, "journal_of", lambda fleet: found)
    return found


@pytest.mark.usefixtures("journal")
@pytest.mark.parametrize(("keep", "ending"), [(False, ["heal", "remove", "down"]), (True, ["heal"])])
def test_healing_comes_first_at_both_ends(run, did, keep, ending):
    live = live_source(did, keep=keep)
    live.open(run, NoProgress())
    began = [step for step in did if step != "lasting"]
    assert began == ["up", "heal", "preflight", "sweep", "place", "listening"]
    seen = len(did)
    live.close(run)
    assert did[seen:] == ending


def test_an_outage_that_is_under_way_stops_the_run_before_it_looks(run, did, journal):
    def refuse():
        raise OutageError("an outage is under way")

    journal.heal = refuse
    live = live_source(did)
    with pytest.raises(OutageError):
        live.open(run, NoProgress())
    live.close(run)
    assert did == ["up", "heal", "down"]
