"""A non-disruptive run rolls nothing back, and names the command that does."""

import pytest

from meshproof.gathering import live as source
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.cordon import UncordonNode
from meshproof.provision.outages.journal import JournalEntry
from meshproof.provision.progress import NoProgress
from tests.unit.gathering.test_live import FLEET, calls, run
from tests.unit.gathering.test_live import source as live_source

__all__ = ["calls", "run"]  # fixtures from test_live


@pytest.fixture
def journal(run, monkeypatch):
    monkeypatch.setattr(UncordonNode, "apply", lambda _: pytest.fail("nothing may be rolled back"))
    journal = source.journal_of(FLEET)
    journal.write("double", "a cordon", (UncordonNode("us-east-1", "", "", "node", "token"),))
    return journal


@pytest.mark.usefixtures("journal")
@pytest.mark.parametrize("consent", [None, "double"])
def test_names_heal_for_a_journal(run, calls, consent):
    live = live_source(calls, disruption=consent)  # no disruptive check is selected
    live.open(run, NoProgress())
    live.close(run)
    assert list(live.left_behind()) == ["a cordon (in us-east-1); run `meshproof heal double`"]


def test_names_heal_for_a_lease(run, calls, monkeypatch):
    monkeypatch.setattr(source, "recorded_outages", lambda _: ["us-east-1"])
    live = live_source(calls)
    live.open(run, NoProgress())
    live.close(run)
    assert list(live.left_behind()) == ["another run's outage (in us-east-1); run `meshproof heal FILE`"]


@pytest.mark.usefixtures("journal")
def test_active_outage_aborts_setup(run, calls, monkeypatch):
    monkeypatch.setattr(JournalEntry, "has_other_live_owner", True)
    live = live_source(calls)
    with pytest.raises(OutageError, match="another running process"):
        live.open(run, NoProgress())
    live.close(run)
    assert calls == ["up", "down"]
