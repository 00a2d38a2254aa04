"""A live environment: probes are placed while it becomes ready, and all of it goes whatever went wrong."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from analysis.core.errors import RequirementInconclusive
from analysis.core.fleet import Capability, ClusterHandle, Fleet
from analysis.diagnosis.partition import Cuts
from gathering import database_readiness
from gathering.live import LiveSource
from kube.errors import ProbeError
from lab.topology import aws_calico
from probes.runtime import deploy, preflight
from probes.runtime.errors import MissingPermissions
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet
from provision.errors import ProvisionError
from provision.progress import NoProgress
from provision.provider import resolve_environment
from storage.run_folder import Run, instrument_retries
from storage.selection import SelectedCheck, Selection
from storage.serialization import to_json

PLAN = aws_calico("double").plan
FLEET = Fleet(PLAN, "double", tuple(ClusterHandle(r.name, "/nowhere", r.name) for r in PLAN.regions), frozenset())


class DoubleProvider:
    name = "double"

    def __init__(self, did: list[str], problem: str = "") -> None:
        self.did = did
        self.problem = problem
        self.needs = None

    def up(self, environment, *, folder, progress, needs):
        assert folder.is_dir()
        self.needs = needs
        self.did.append("up")
        return FLEET

    def lasting(self, environment, *, progress, needs):
        self.did.append("lasting")
        return environment

    def wait_ready(self, fleet, within):
        if self.problem:
            raise ProvisionError(self.problem)

    def down(self, fleet):
        self.did.append("down")


@pytest.fixture
def run(tmp_path, monkeypatch) -> Run:
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path / "home"))
    return Run("run-1", tmp_path, datetime.now(UTC))


@pytest.fixture
def did(monkeypatch) -> list[str]:
    """What was done, in order, with probes that need no cluster."""
    did: list[str] = []
    placed = ProbeSet("run-1", "meshproof", "2030-01-01T00:00:00+00:00", ())

    def note(what: str, result: object = None) -> Callable[..., object]:
        return lambda *_: (did.append(what), result)[1]

    monkeypatch.setattr(preflight, "check", note("preflight"))
    monkeypatch.setattr(deploy, "sweep", note("sweep"))
    monkeypatch.setattr(deploy, "place", note("place", placed))
    monkeypatch.setattr(deploy, "wait_ready", note("listening", placed))
    monkeypatch.setattr(deploy, "remove", note("remove"))
    monkeypatch.setattr(Mesh, "each_region", lambda *_: [])
    return did


def source(did: list[str], problem: str = "", **options) -> LiveSource:
    made = LiveSource(resolve_environment("lab"), **options)
    made.provider = DoubleProvider(did, problem)
    return made


def test_probes_are_placed_and_everything_is_removed_in_turn(run, did):
    live = source(did)
    assert live.open(run, NoProgress()) == FLEET
    assert did == ["up", "preflight", "sweep", "place", "listening"]
    assert json.loads(run.probes.read_text())["run"] == "run-1"
    live.close(run)
    assert did[5:] == ["remove", "down"]
    live.close(run)
    assert did[5:] == ["remove", "down"]


def test_the_provider_knows_what_the_selected_checks_need(run, did):
    checks = (
        SelectedCheck("a", "DB-FORM-001", True, frozenset({Capability.DATABASE})),
        SelectedCheck("b", None, True, frozenset({Capability.BGP})),
        SelectedCheck("c", "NET-ADDR-001", True),
    )
    run.selection.mkdir()
    (run.selection / "main.json").write_text(to_json(Selection(checks)))
    live = source(did)
    live.open(run, NoProgress())
    live.close(run)
    assert live.provider.needs == {Capability.DATABASE, Capability.BGP}


def test_how_often_the_instrument_was_tried_again_is_left_for_the_report(run, did, monkeypatch):
    monkeypatch.setattr(Mesh, "retries", 3)
    live = source(did)
    live.open(run, NoProgress())
    live.close(run)
    assert instrument_retries(run) == 3


def test_a_database_that_cannot_be_whole_is_not_asked_and_what_clusters_hold_of_it_is(run, did, monkeypatch):
    waited = []
    monkeypatch.setattr(database_readiness, "settle", lambda *_: waited.append("for it") or "a region is cut off")
    live = source(did)
    live.open(run, NoProgress())
    for family in ("inventory", "workloads", "tls"):
        live.settle(family, run, FLEET, Cuts)
    assert waited == ["for it"] * 2
    with pytest.raises(RequirementInconclusive, match="a region is cut off"):
        live.settle("database", run, FLEET, Cuts)
    live.close(run)


def test_probes_that_cannot_be_removed_do_not_keep_the_environment_up(run, did, monkeypatch):
    live = source(did)
    live.open(run, NoProgress())
    monkeypatch.setattr(deploy, "remove", lambda *_: (_ for _ in ()).throw(ProbeError("not allowed")))
    with pytest.raises(ProbeError, match="not allowed"):
        live.close(run)
    assert did[-1] == "down"


def test_a_missing_right_is_a_users_error(run, did, monkeypatch):
    def refuse(_mesh: object) -> None:
        raise MissingPermissions("eu: the verifier may not\n  list nodes at the cluster scope")

    monkeypatch.setattr(preflight, "check", refuse)
    live = source(did)
    with pytest.raises(ProvisionError, match="may not\n  list nodes"):
        live.open(run, NoProgress())
    live.close(run)
    assert did == ["up", "down"]


def test_an_environment_that_does_not_become_ready_is_told(run, did):
    live = source(did, problem="no route to 192.168.0.0/26")
    with pytest.raises(ProvisionError, match="no route"):
        live.open(run, NoProgress())
    live.close(run)
    assert did[-2:] == ["remove", "down"]


def test_what_is_kept_is_made_to_last_and_left_alone(run, did):
    live = source(did, keep=True)
    live.open(run, NoProgress())
    live.close(run)
    assert did == ["lasting", "up", "preflight", "sweep", "place", "listening"]


def test_leave_to_disrupt_is_in_the_fleet(run, did):
    live = source(did, disruption="double")
    assert {capability.value for capability in live.open(run, NoProgress()).capabilities} == {"disruption"}


def test_leave_to_disrupt_another_environment_is_refused(run, did):
    with pytest.raises(ProvisionError, match="another environment"):
        source(did, disruption="production").open(run, NoProgress())


def test_a_dead_environment_explains_probes_that_fail(run, did, monkeypatch):
    def fail(*_: object) -> None:
        raise ProbeError("connection refused")

    monkeypatch.setattr(deploy, "wait_ready", fail)
    with pytest.raises(ProvisionError, match="the lab has ended"):
        source(did, problem="the lab has ended").open(run, NoProgress())
    assert did[-1] == "place"
