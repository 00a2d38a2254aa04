"""A run rolls back leftover outages before it deploys probes, and again at teardown."""

from types import SimpleNamespace

import pytest

from meshproof.gathering import live as source
from meshproof.provision.outages import OutageError
from meshproof.provision.progress import NoProgress
from tests.unit.gathering.test_live import calls, run
from tests.unit.gathering.test_live import source as live_source

__all__ = ["calls", "run"]  # fixtures from test_live


@pytest.fixture
def journal(calls, monkeypatch):
    """A fake journal that records heal calls."""
    fake = SimpleNamespace(heal=lambda: calls.append("heal"), heal_abandoned=lambda: calls.append("heal"))
    monkeypatch.setattr(source, "journal_of", lambda fleet: fake)
    return fake


@pytest.mark.usefixtures("journal")
@pytest.mark.parametrize(("keep", "teardown"), [(False, ["heal", "remove", "down"]), (True, ["heal"])])
def test_heals_first_in_setup_and_teardown(run, calls, keep, teardown):
    live = live_source(calls, keep=keep)
    live.open(run, NoProgress())
    setup = [step for step in calls if step != "lasting"]
    assert setup == ["up", "heal", "preflight", "sweep", "place", "listening"]
    setup_count = len(calls)
    live.close(run)
    assert calls[setup_count:] == teardown


def test_active_outage_aborts_setup(run, calls, journal):
    def refuse():
        raise OutageError("an outage is under way")

    journal.heal = refuse
    live = live_source(calls)
    with pytest.raises(OutageError):
        live.open(run, NoProgress())
    live.close(run)
    assert calls == ["up", "heal", "down"]
