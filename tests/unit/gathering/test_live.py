"""Setup and teardown of a live environment and its probe pods, including after errors."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from fnmatch import fnmatch
from threading import Event
from unittest.mock import Mock

import pytest

from meshproof.gathering import database_readiness
from meshproof.gathering.leftovers import leftover_databases
from meshproof.gathering.live import LiveSource
from meshproof.kube.errors import ProbeError
from meshproof.model.bugs import Bug
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import Gap
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.resources import ResourceEvent
from meshproof.probes import preflight
from meshproof.probes.database import temporary
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.preflight import MissingPermissions
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.errors import ProvisionError
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.probe_pods import DeleteProbePods
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import resolve_environment
from meshproof.storage.run_folder import Run, count_retries
from meshproof.storage.run_log import log_to_run, read_events
from meshproof.storage.selection import SelectedCheck, Selection
from meshproof.storage.serialization import to_json
from tests.topologies import aws_calico

PLAN = aws_calico("double").plan
FLEET = Fleet(PLAN, "double", tuple(ClusterHandle(r.name, "/nowhere", r.name) for r in PLAN.regions), frozenset())


class FakeProvider:
    name = "double"

    def __init__(self, calls: list[str], problem: str = "") -> None:
        self.calls = calls
        self.problem = problem
        self.needs = None

    def up(self, environment, *, folder, progress, needs):
        assert folder.is_dir()
        self.needs = needs
        self.calls.append("up")
        return FLEET

    def persist(self, environment, *, progress, needs):
        self.calls.append("lasting")
        return environment

    def wait_ready(self, fleet, within):
        if self.problem:
            raise ProvisionError(self.problem)

    def failure(self, fleet):
        return None

    def down(self, fleet):
        self.calls.append("down")


@pytest.fixture
def run(tmp_path, monkeypatch) -> Run:
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path / "home"))
    (tmp_path / "facts").mkdir()
    return Run("run-1", tmp_path, datetime.now(UTC))


@pytest.fixture
def calls(monkeypatch) -> list[str]:
    """Stub the probe deployment functions and return the list that records their calls."""
    calls: list[str] = []
    deployed = ProbeSet("run-1", "meshproof", "2030-01-01T00:00:00+00:00", ())

    def stub(name: str, result: object = None) -> Callable[..., object]:
        return lambda *_, **__: (calls.append(name), result)[1]

    monkeypatch.setattr(preflight, "check", stub("preflight"))
    monkeypatch.setattr(deploy, "delete_expired", stub("sweep"))
    monkeypatch.setattr(deploy, "create_probe_pods", stub("place", deployed))
    monkeypatch.setattr(deploy, "wait_ready", stub("listening", deployed))
    monkeypatch.setattr(deploy, "remove", stub("remove"))
    monkeypatch.setattr(Clusters, "each_region", lambda *_: [])
    # Their threads would outlive a test, and send requests to the doubles of later ones.
    monkeypatch.setattr("meshproof.gathering.live.ChangeMonitor.start", Mock())
    monkeypatch.setattr("meshproof.gathering.live.ClusterWatch.start", Mock())
    return calls


def source(calls: list[str], problem: str = "", **options) -> LiveSource:
    live = LiveSource(resolve_environment("lab"), **options)
    live.provider = FakeProvider(calls, problem)
    return live


def test_setup_and_teardown_order(run, calls):
    live = source(calls)
    assert live.open(run, NoProgress()) == FLEET
    assert calls == ["up", "preflight", "sweep", "place", "listening"]
    assert json.loads(run.probes.read_text())["run"] == "run-1"
    live.close(run)
    assert (calls[5:], list(live.left_behind())) == (["remove", "down"], [])
    live.close(run)
    assert calls[5:] == ["remove", "down"]


def attached(calls, monkeypatch) -> LiveSource:
    environment = resolve_environment("lab")
    live = LiveSource(replace(environment, provider=replace(environment.provider, kind="attach")))
    live.provider = FakeProvider(calls)
    monkeypatch.setattr(live, "_provider_of_reachable", lambda _: live.provider)
    return live


def test_only_attached_clusters_are_read_before_the_selection(run, calls, monkeypatch):
    source(calls).connect(run, NoProgress())
    assert calls == []
    live = attached(calls, monkeypatch)
    live.connect(run, NoProgress())
    assert calls == ["up"]
    live.open(run, NoProgress())
    live.close(run)
    assert calls == ["up", "preflight", "sweep", "place", "listening", "remove", "down"]


def test_closing_ends_a_reading_of_the_configuration(run, calls, monkeypatch):
    live, cancelled = attached(calls, monkeypatch), Event()
    monkeypatch.setattr(live, "_read_configuration", lambda *_: cancelled.wait(30))
    monkeypatch.setattr(Clusters, "cancel", lambda _: cancelled.set())
    live.connect(run, NoProgress())
    live.close(run)
    assert cancelled.is_set()


def test_an_early_error_is_that_of_the_setup(run, calls, monkeypatch):
    live = attached(calls, monkeypatch)
    live.provider.up = Mock(side_effect=ProvisionError("no such context"))
    live.connect(run, NoProgress())
    with pytest.raises(ProvisionError, match="no such context"):
        live.open(run, NoProgress())
    assert live.provider.up.call_count == 1


def test_probe_pods_follow_the_workloads_that_started_with_the_environment(run, calls, monkeypatch):
    scheduled = []
    monkeypatch.setattr("meshproof.gathering.live.misses_workloads", lambda *_: bool(scheduled))
    live = source(calls)
    monkeypatch.setattr(live.provider, "wait_ready", lambda *_: scheduled.append("cockroachdb-0"))
    monkeypatch.setattr(live, "_replace_probes", replace_probes := Mock())
    live.open(run, NoProgress())
    live.close(run)
    replace_probes.assert_called_once_with(run, FLEET, redeploy=True)


def test_a_database_that_was_not_dropped_is_left_behind(run, calls, monkeypatch):
    monkeypatch.setattr("meshproof.gathering.live.open_database", Mock(side_effect=DatabaseError("refused")))
    live = source(calls)
    live.open(run, NoProgress())
    with log_to_run(run, "gw0"), temporary.creating("meshproof_tmp_1"):
        pass
    live.close(run)
    assert list(live.left_behind()) == ["SQL database meshproof_tmp_1; remove it with DROP DATABASE"]


def test_passes_required_capabilities_to_provider(run, calls):
    checks = (
        SelectedCheck("a", "DB-FORM-001", True, frozenset({Capability.DATABASE})),
        SelectedCheck("b", None, True, frozenset({Capability.BGP})),
        SelectedCheck("c", "NET-ADDR-001", True),
    )
    run.selection.mkdir()
    (run.selection / "main.json").write_text(to_json(Selection(checks)))
    live = source(calls)
    live.open(run, NoProgress())
    live.close(run)
    assert live.provider.needs == {Capability.DATABASE, Capability.BGP}


@pytest.mark.parametrize(("repeated", "known"), [("reachability", {"still dead"}), ("dns", set())])
def test_a_repetition_relies_only_on_dead_paths_that_it_has_measured(run, calls, monkeypatch, repeated, known):
    monkeypatch.setattr("meshproof.gathering.live._gathered", Mock())
    monkeypatch.setattr("meshproof.gathering.live.find_dead_paths", Mock(side_effect=[{"dead"}, {"still dead"}]))
    monkeypatch.setattr(LiveSource, "_replace_probes", Mock())
    live = source(calls)
    assert live._known_dead_paths(run) == {"dead"}
    live.prepare_repetition([repeated], run, FLEET)
    assert live._known_dead_paths(run) == known


def test_records_retry_count(run, calls, monkeypatch):
    monkeypatch.setattr(Clusters, "retries", 3)
    live = source(calls)
    live.open(run, NoProgress())
    live.close(run)
    assert count_retries(run) == 3


def test_a_degraded_database_is_queried_unless_a_policy_denies_the_clients(run, calls, monkeypatch):
    settle = Mock(return_value=DatabaseCondition("no primary", degraded=True, silent=frozenset({("east", "db", 1)})))
    monkeypatch.setattr(database_readiness, "settle", settle)
    live = source(calls)
    live.open(run, NoProgress())
    monkeypatch.setattr(live, "probe_denial", Mock(side_effect=["", "a policy denies"]))
    for family in ("inventory", "workloads", "tls", "database"):
        live.settle(family, run, FLEET)
    assert settle.call_count == 3
    with pytest.raises(RequirementInconclusive, match="a policy denies"):
        live.settle("database", run, FLEET)
    live.close(run)


@pytest.mark.parametrize(("timeouts", "remains"), [(2, False), (3, True)])
def test_the_teardown_drops_a_temporary_database_on_a_slow_path(run, calls, monkeypatch, timeouts, remains):
    def drop(name):
        calls.append("drop")
        if calls.count("drop") <= timeouts:
            raise DatabaseError("timed out")
        temporary.dropped(name)

    monkeypatch.setattr("meshproof.gathering.live.open_database", lambda *_: Mock(drop=drop))
    monkeypatch.setattr(deploy, "remove", lambda *_: calls.append("remove"))
    live = source(calls)
    with log_to_run(run):
        live.open(run, NoProgress())
        with temporary.creating(temporary.unique_name()):
            pass
        live.close(run)
    assert calls[-5:] == ["drop", "drop", "drop", "remove", "down"]
    assert any(leftover_databases(read_events(run, ResourceEvent))) == remains


def test_teardown_continues_after_probe_removal_error(run, calls, monkeypatch):
    live = source(calls)
    live.open(run, NoProgress())
    monkeypatch.setattr(deploy, "remove", lambda *_: (_ for _ in ()).throw(ProbeError("not allowed")))
    with pytest.raises(ProbeError, match="not allowed"):
        live.close(run)
    assert calls[-1] == "down"


def test_an_error_of_the_teardown_does_not_hide_a_later_bug(run, calls, monkeypatch):
    live = source(calls)
    live.open(run, NoProgress())
    monkeypatch.setattr(deploy, "remove", Mock(side_effect=ProbeError("not allowed")))
    monkeypatch.setattr(live.provider, "down", Mock(side_effect=KeyError("planted")))
    with log_to_run(run), pytest.raises(ProbeError, match="not allowed"):
        live.close(run)
    [bug] = read_events(run, Bug)
    assert bug.summary.startswith("bug in meshproof: the teardown raised KeyError")


@pytest.mark.parametrize("step", ["create_probe_pods", "remove"])
def test_names_the_regions_in_which_probe_pods_remain(run, calls, monkeypatch, step):
    def delete(remedy):
        if remedy.region == PLAN.regions[1].name:
            raise OutageError("connection refused")

    monkeypatch.setattr(DeleteProbePods, "apply", delete)
    monkeypatch.setattr(deploy, step, lambda *_: (_ for _ in ()).throw(KeyboardInterrupt()))
    live = source(calls)
    with suppress(KeyboardInterrupt):
        live.open(run, NoProgress())
    with pytest.raises((KeyboardInterrupt, OutageError)):
        live.close(run)
    [left] = live.left_behind()
    assert fnmatch(left, f"probe pods of run * (in {PLAN.regions[1].name}); run `meshproof heal {PLAN.name}`")
    assert calls[-1] == "down"


def test_missing_permission_is_provision_error(run, calls, monkeypatch):
    def refuse(_mesh: object, _policies: object) -> None:
        raise MissingPermissions("eu: the verifier may not\n  list nodes at the cluster scope")

    monkeypatch.setattr(preflight, "check", refuse)
    live = source(calls)
    with pytest.raises(ProvisionError, match="may not\n  list nodes"):
        live.open(run, NoProgress())
    live.close(run)
    assert calls == ["up", "down"]


def test_reports_readiness_error(run, calls):
    live = source(calls, problem="no route to 192.168.0.0/26")
    with pytest.raises(ProvisionError, match="no route"):
        live.open(run, NoProgress())
    live.close(run)
    assert calls[-2:] == ["remove", "down"]


def test_keep_skips_teardown(run, calls):
    live = source(calls, keep=True)
    live.open(run, NoProgress())
    live.close(run)
    assert calls == ["lasting", "up", "preflight", "sweep", "place", "listening"]


def test_allow_disruption_adds_capability(run, calls):
    live = source(calls, disruption="double")
    assert {capability.value for capability in live.open(run, NoProgress()).capabilities} == {"disruption"}
    live.close(run)


def test_rejects_allow_disruption_for_other_environment(run, calls):
    with pytest.raises(ProvisionError, match="another environment"):
        source(calls, disruption="production").open(run, NoProgress())


def test_environment_error_takes_precedence_over_probe_error(run, calls, monkeypatch):
    def fail(*_: object, **__: object) -> None:
        raise ProbeError("connection refused")

    monkeypatch.setattr(deploy, "wait_ready", fail)
    with pytest.raises(ProvisionError, match="the lab has ended"):
        source(calls, problem="the lab has ended").open(run, NoProgress())
    assert calls[-1] == "place"


def test_a_region_without_probe_pods_gives_the_cause():
    gap = Gap("east", "probe pods", "the exec did not finish within 20 s")
    assert str(ProbeSet("run-1", "meshproof", "", (), gaps=(gap,)).absence("east")).endswith(gap.error)
