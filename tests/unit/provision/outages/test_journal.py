"""Outages are journaled before injection, and another process can heal them."""

import os
import stat
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import ClassVar
from unittest.mock import Mock

import pytest

from meshproof.lab.topology import aws_calico
from meshproof.model.fleet import Capability, ClusterHandle, Fleet, OutageMode
from meshproof.provision.outages import OutageError, OutageRequest, journal
from meshproof.provision.outages.guard import GuardedOutages, OutageSteps
from meshproof.provision.outages.journal import Journal, journal_of, journals_of
from meshproof.provision.process import Process
from meshproof.provision.provider import allow_disruption
from tests.guards import local_guard

ORDER = OutageRequest(OutageMode.ISOLATION, ("us-east-1",))


EAST, WEST = "us-east-1", "us-west-1"


@dataclass(frozen=True)
class Deleted:
    """Deletes the file that represents the fault. A directory at that path makes it fail."""

    kind: ClassVar[str] = "deleted"
    path: str
    region: str = ""

    def apply(self):
        try:
            Path(self.path).unlink(missing_ok=True)
        except OSError as error:
            raise OutageError(f"{self.path} is still there", observed=str(error)) from error
        return f"{self.path} deleted"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """Use a temporary state directory and register the test rollback."""
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path / "home"))
    monkeypatch.setitem(journal.KINDS, Deleted.kind, "rollbacks_of_this_test:Deleted")
    monkeypatch.setitem(sys.modules, "rollbacks_of_this_test", SimpleNamespace(Deleted=Deleted))


@pytest.fixture
def fleet():
    topology = aws_calico("prod")
    handles = tuple(ClusterHandle(region.name, "/somewhere/kubeconfig", region.name) for region in topology.regions)
    return Fleet(
        topology.plan, "attach", handles, frozenset({Capability.DISRUPTION}), outage_modes=frozenset({ORDER.mode})
    )


@pytest.fixture
def fault_file(tmp_path):
    return tmp_path / "fault_file"


@pytest.fixture
def outages(fleet, fault_file):
    return GuardedOutages(
        local_guard(fleet),
        {ORDER.mode: lambda order: OutageSteps((Deleted(str(fault_file)),), lambda: inject_fault(fault_file))},
    )


def inject_fault(fault_file):
    fault_file.touch()
    return ()


def set_owner(journal, process):
    """Rewrite the journal's owner."""
    text = journal.path.read_text()
    current = Process.of(os.getpid())
    text = text.replace(f'"pid": {current.pid}', f'"pid": {process.pid}').replace(current.birth, process.birth)
    journal.path.write_text(text)


@pytest.fixture
def other_process():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield Process.of(process.pid)
        process.kill()


def test_journals_before_injection(fleet, fault_file):
    entries = []

    def read_journal():
        entries.append(journal_of(fleet).read())
        return ()

    outages = GuardedOutages(
        local_guard(fleet), {ORDER.mode: lambda order: OutageSteps((Deleted(str(fault_file)),), read_journal)}
    )
    outages.begin(ORDER)
    outages.heal()

    (entry,) = entries
    assert (entry.environment, entry.outage) == ("prod", "isolation of us-east-1")
    assert entry.owner == Process.of(os.getpid())
    assert entry.rollbacks == (Deleted(str(fault_file)),)


def test_journal_is_private(outages, fleet):
    outages.begin(ORDER)
    assert journal_of(fleet).path.stat().st_mode & 0o777 == 0o600
    assert journal_of(fleet).path.parent.stat().st_mode & 0o777 == 0o700
    outages.heal()


def test_restores_one_of_two_regions(fleet, fault_file, tmp_path):
    other = tmp_path / "other"
    rollbacks = (Deleted(str(fault_file), EAST), Deleted(str(other), WEST), Deleted(str(tmp_path / "timer")))
    steps = OutageSteps(rollbacks, lambda: (fault_file.touch(), other.touch(), ())[-1])
    outages = GuardedOutages(local_guard(fleet), {ORDER.mode: lambda order: steps})
    outages.begin(ORDER)
    assert outages.restore_region(EAST) == (f"{fault_file} deleted",)
    assert other.exists()
    assert journal_of(fleet).read().rollbacks == rollbacks[1:]
    outages.heal()
    assert not other.exists()
    assert journal_of(fleet).read() is None


def test_heal_is_idempotent(outages, fleet, fault_file):
    outages.begin(ORDER)
    assert fault_file.exists()
    assert outages.heal() == ("isolation of us-east-1: over", f"{fault_file} deleted")
    assert not fault_file.exists()
    assert not journal_of(fleet).path.exists()
    assert outages.heal() == ()


@pytest.mark.parametrize("problem", [OutageError("no effect"), KeyboardInterrupt(), ZeroDivisionError()])
def test_heals_failed_injection(fleet, fault_file, problem):
    def fail():
        fault_file.touch()
        raise problem

    outages = GuardedOutages(
        local_guard(fleet), {ORDER.mode: lambda order: OutageSteps((Deleted(str(fault_file)),), fail)}
    )
    with pytest.raises(type(problem)):
        outages.begin(ORDER)
    assert not fault_file.exists()
    assert not journal_of(fleet).path.exists()


def test_heals_abandoned_outage_first(outages, fleet, fault_file, tmp_path):
    outages.begin(ORDER)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:  # exits when its stdin is closed
        dead = Process.of(process.pid)
    set_owner(journal_of(fleet), dead)

    order = []
    other = tmp_path / "other"
    steps = OutageSteps((Deleted(str(other)),), lambda: order.append(fault_file.exists()) or ())
    GuardedOutages(local_guard(fleet), {ORDER.mode: lambda _: steps}).begin(ORDER)

    assert order == [False]
    assert journal_of(fleet).heal()


def test_does_not_heal_outage_of_live_process(outages, fleet, fault_file, other_process):
    outages.begin(ORDER)
    set_owner(journal_of(fleet), other_process)
    for attempt in (journal_of(fleet).heal, lambda: outages.begin(ORDER)):
        with pytest.raises(OutageError) as caught:
            attempt()
        assert str(other_process.pid) in str(caught.value)
        assert "isolation of us-east-1" in str(caught.value)
    assert journal_of(fleet).heal_abandoned() == ()
    assert fault_file.exists()


def test_failed_rollback_stays_in_journal(fleet, fault_file, tmp_path):
    other = tmp_path / "other"
    steps = OutageSteps(
        (Deleted(str(fault_file)), Deleted(str(other))), lambda: (fault_file.mkdir(), other.touch(), ())[-1]
    )
    outages = GuardedOutages(local_guard(fleet), {ORDER.mode: lambda order: steps})
    outages.begin(ORDER)
    with pytest.raises(OutageError, match="could not be healed"):
        outages.heal()
    assert not other.exists()  # a failed rollback does not block the others
    assert journal_of(fleet).read().rollbacks == (Deleted(str(fault_file)),)

    fault_file.rmdir()
    assert outages.heal()
    assert journal_of(fleet).read() is None


@pytest.mark.parametrize("content", ["", "{", '{"environment": "prod"', "[]", '{"rollbacks": [{"kind": "unheard"}]}'])
def test_corrupt_journal_blocks_heal_and_injection(outages, fleet, fault_file, content):
    journal = journal_of(fleet)
    journal.path.parent.mkdir(parents=True)
    journal.path.write_text(content)
    for attempt in (outages.heal, lambda: outages.begin(ORDER)):
        with pytest.raises(OutageError) as caught:
            attempt()
        assert str(journal.path) in str(caught.value)
    assert not fault_file.exists()
    assert journal.summary


def test_ignores_partial_temporary_file(outages, fleet):
    draft = journal_of(fleet).path.with_suffix(".new")
    draft.parent.mkdir(parents=True)
    draft.write_text('{"environment": "pr')
    assert outages.heal() == ()


def test_unwritable_journal_blocks_injection(outages, fleet, fault_file):
    folder = journal_of(fleet).path.parent
    folder.parent.mkdir(parents=True)
    folder.write_text("a file where the folder should be")
    with pytest.raises(OutageError):
        outages.begin(ORDER)
    assert not fault_file.exists()


@pytest.mark.parametrize(
    ("order", "expected"),
    [
        (OutageRequest(OutageMode.POWER, ("us-east-1",)), "isolation"),
        (OutageRequest(OutageMode.ISOLATION, ("us-esat-1",)), "us-east-1"),
        (OutageRequest(OutageMode.ISOLATION, ()), "us-east-1"),
    ],
)
def test_rejects_invalid_mode_or_region(outages, order, expected):
    with pytest.raises(OutageError) as caught:
        outages.begin(order)
    assert expected in str(caught.value)


def test_finds_journals_by_environment_name(outages, fleet):
    assert journals_of("prod") == ()
    outages.begin(ORDER)
    assert journals_of("prod") == (journal_of(fleet),)
    assert "isolation of us-east-1" in journal_of(fleet).summary
    assert journals_of("staging") == ()
    outages.heal()


def test_lab_journal_is_in_state_directory(tmp_path):
    topology = aws_calico("demo")
    fleet = Fleet(topology.plan, "lab", (), frozenset(), state_dir=str(tmp_path))
    assert journal_of(fleet) == Journal(tmp_path / "outage.json")


def test_allow_disruption_enables_modes(fleet):
    read_only = Fleet(fleet.plan, "attach", fleet.clusters, frozenset({Capability.DATABASE_PODS}))
    planners = {mode: lambda order: OutageSteps((), lambda: ()) for mode in OutageMode}
    assert GuardedOutages(local_guard(read_only), planners).modes == frozenset()
    assert read_only.outage_modes == frozenset()

    allowed = allow_disruption(read_only, "prod")
    assert allowed.outage_modes == {OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN}
    assert GuardedOutages(local_guard(allowed), planners).modes


def test_the_journal_and_its_removal_are_synced(outages, fleet, monkeypatch):
    def fsync(descriptor):
        status = os.fstat(descriptor)
        synced.append("directory" if stat.S_ISDIR(status.st_mode) else status.st_size)

    synced = []
    monkeypatch.setattr(os, "fsync", fsync)
    outages.begin(ORDER)
    size = journal_of(fleet).path.stat().st_size
    outages.heal()
    assert synced == [size, "directory", "directory"]


def test_a_full_disk_blocks_injection(outages, fault_file, monkeypatch):
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError("No space left on device")))
    with pytest.raises(OutageError, match="cannot be written"):
        outages.begin(ORDER)
    assert not fault_file.exists()
