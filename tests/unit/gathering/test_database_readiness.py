"""The run waits for a database that may recover, and then decides once whether it is degraded."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.analysis.formation.members import planned_members
from meshproof.gathering import database_readiness
from meshproof.gathering.database_readiness import settle, wait_for_replication
from meshproof.model.changes import ClusterChange, Dependency, Observation
from meshproof.model.database_condition import HEALTHY, DatabaseCondition
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.database import factory
from meshproof.probes.observers.formation import workloads
from meshproof.probes.observers.observer import families
from meshproof.storage.run_folder import Run
from tests.topologies import aws_calico

PLAN = aws_calico("unit").plan
EAST, CENTRE, WEST = (region.name for region in PLAN.regions)
NOW = datetime.now(UTC)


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

    __call__ = unhealthy_reason

    def is_degraded(self):
        return self.missing != ["login refused"]


@pytest.fixture(autouse=True)
def short_timeouts(monkeypatch):
    monkeypatch.setattr(database_readiness, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(database_readiness, "ABORT_DELAY", timedelta(seconds=0.05))
    monkeypatch.setattr(database_readiness, "STALL_TIMEOUT", timedelta(seconds=0.2))


def test_healthy_database_is_polled_once():
    database = FakeDatabase("")
    assert wait_for_replication(database) == ""
    assert database.polls == 1


def test_waits_while_status_changes():
    assert wait_for_replication(FakeDatabase("no response", "no primary", "no standby", "")) == ""


def test_stops_on_stall():
    assert wait_for_replication(FakeDatabase("no primary", "no standby")) == "no standby"


@pytest.mark.parametrize(("is_established", "readings"), [(True, 1), (False, 2)])
def test_a_reading_that_times_out_counts_towards_the_stall(monkeypatch, is_established, readings):
    clock = []
    monkeypatch.setattr(database_readiness, "time", SimpleNamespace(monotonic=lambda: sum(clock)))

    def read_status():
        clock.append(database_readiness.STALL_TIMEOUT.total_seconds())
        return "no response"

    assert wait_for_replication(read_status, is_established=is_established) == "no response"
    assert len(clock) == readings


def test_stops_on_timeout(monkeypatch):
    monkeypatch.setattr(database_readiness, "REPLICATION_TIMEOUT", timedelta(seconds=0.3))
    assert wait_for_replication(FakeDatabase(*map(str, range(10_000)))).isdigit()


def test_stops_on_abort(monkeypatch):
    monkeypatch.setattr(database_readiness, "STALL_TIMEOUT", timedelta(hours=1))
    assert wait_for_replication(FakeDatabase("no primary"), lambda: True) == "no primary"


def test_abort_check_is_delayed(monkeypatch):
    for limit in ("ABORT_DELAY", "STALL_TIMEOUT"):
        monkeypatch.setattr(database_readiness, limit, timedelta(hours=1))

    def should_abort():
        raise AssertionError("called before the delay")

    assert wait_for_replication(FakeDatabase("no standby", ""), should_abort) == ""


def pod(state=None, age_s=600, node="member", **metadata):
    since = (NOW - timedelta(seconds=age_s)).isoformat()
    status = {
        "phase": "Running",
        "conditions": [{"type": "Ready", "status": str(state is None), "lastTransitionTime": since}],
        "containerStatuses": [{"name": "db", "state": state or {"running": {"startedAt": since}}}],
    }
    spec = {"nodeName": node, "containers": [{"name": "db", "image": "db"}]}
    return {"metadata": {"namespace": "db", "name": "db-0", "uid": "1", **metadata}, "spec": spec, "status": status}


NODES = [
    {"metadata": {"name": "member"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}},
    {"metadata": {"name": "dead"}, "status": {}},
]
RUNNING, NO_IMAGE = {"running": {}}, {"waiting": {"reason": "ImagePullBackOff"}}


@pytest.fixture
def decide(tmp_path, monkeypatch):
    """Return the condition and the number of polls. `listings` are the successive lists of the pods of WEST."""
    run = Run("run", tmp_path, NOW)
    run.facts.mkdir()
    monkeypatch.setattr(database_readiness, "Tunnels", Mock())
    monkeypatch.setattr(database_readiness, "_find_silent", lambda *_: frozenset())
    monkeypatch.setattr(database_readiness, "ABORT_DELAY", timedelta(0))

    def decide(statuses, listings=(), *, path="", lost="", capabilities=(Capability.DATABASE,)):
        database, remaining, regions = FakeDatabase(*statuses), iter(listings), (EAST, CENTRE, WEST)

        def list_pods(cluster, plan):
            last = next(remaining, [pod()]) if cluster.region == WEST else [pod()]
            return [pod(name=f"db-{number}") for number in range(1, plan.replicas_in(cluster.region))] + last

        monkeypatch.setattr(factory, "open_database", lambda *_: database)
        monkeypatch.setattr(workloads, "list_database_pods", list_pods)
        mesh = SimpleNamespace(
            fleet=Fleet(PLAN, "attach", (), frozenset(capabilities)),
            cancelled=False,
            created=NOW,
            regions=regions,
            reachable_regions=set(regions) - {lost},
            cluster=lambda region: Mock(region=region, items=lambda _: NODES),
            observe_regions=lambda *_: {region: [SimpleNamespace(node="member")] for region in regions},
        )
        clients = [SimpleNamespace(region=region, node_key=(region, "client")) for region in regions]
        dead_paths = frozenset({tuple(zip((EAST, WEST), path.split(), strict=True))} if path else ())
        return settle(run, mesh, SimpleNamespace(clients=lambda: clients), lambda: dead_paths), database.polls

    return decide


def test_result_is_shared_between_processes(decide):
    condition, _ = decide(["no primary"], path="member member")
    assert decide([""]) == (condition, 0)


@pytest.mark.parametrize(
    ("statuses", "path", "expected"),
    [
        ([""], "member member", HEALTHY),  # policy may block the probes but allow database traffic
        (["no standby", ""], "", HEALTHY),
        (["no standby", ""], "other member", HEALTHY),
        (["no standby", ""], "member other", HEALTHY),
        (["no standby", ""], "member member", DatabaseCondition("no standby", degraded=True, explained=True)),
        (["no standby", ""], "client member", DatabaseCondition("no standby", degraded=True, explained=True)),
        (["no standby"], "", DatabaseCondition("no standby", degraded=True)),
        (["login refused"], "", DatabaseCondition("login refused")),
    ],
)
def test_only_a_dead_path_to_a_member_ends_the_wait(decide, statuses, path, expected):
    assert decide(statuses, path=path)[0] == expected


@pytest.mark.parametrize(
    ("pods", "problem", "explained"),
    [
        ([], "database pods", True),
        ([pod(NO_IMAGE, age_s=5)], "db-0 cannot pull its image", True),
        ([pod(RUNNING, age_s=5, node="dead")], "us-west-1/db-0 is on a node that is not Ready", True),
        ([pod(node="dead")], "us-west-1/db-0 is on a node that is not Ready", True),  # its own status says Ready
        ([pod(RUNNING)], "db-0 is running, but not Ready", False),  # as before `cockroach init`
    ],
)
def test_an_old_state_is_neither_waited_for_nor_queried(decide, pods, problem, explained):
    condition, polls = decide([""], [pods] * 5)
    assert condition.problem.endswith(problem)
    assert (condition.degraded, condition.explained, polls) == (True, explained, 0)


@pytest.mark.parametrize("state", [RUNNING, {"waiting": {}}, {"terminated": {"exitCode": 1}}])
def test_a_restart_is_waited_out(decide, monkeypatch, state):
    monkeypatch.setattr(database_readiness, "STALL_TIMEOUT", timedelta(hours=1))
    assert decide([""], [[pod(state, age_s=5)]] * 5) == (HEALTHY, 1)


def test_a_pod_that_terminates_is_waited_out_while_it_is_still_ready(decide, monkeypatch):
    monkeypatch.setattr(database_readiness, "STALL_TIMEOUT", timedelta(hours=1))
    listings = iter([[pod(deletionTimestamp=NOW.isoformat())]] * 5)
    assert (decide([""], listings), list(listings)) == ((HEALTHY, 1), [])


@pytest.mark.parametrize("provider", ["attach", "lab"])
@pytest.mark.parametrize(
    ("fields", "text", "lasts_in", "is_down"),
    [
        ({"node": "dead"}, "is on a node that is not Ready", {"attach", "lab"}, True),
        ({"state": NO_IMAGE}, "cannot pull its image", {"attach"}, True),
        ({"state": RUNNING}, "is running, but not Ready", {"attach"}, False),
        ({"state": RUNNING, "age_s": 5}, "is running, but not Ready", set(), False),
        ({"deletionTimestamp": NOW.isoformat()}, "", set(), True),
    ],
)
def test_a_missing_pod_does_not_hide_a_later_absence(monkeypatch, provider, fields, text, lasts_in, is_down):
    plan = replace(PLAN, database=replace(PLAN.database, replicas=2))
    second = planned_members(plan)[1]
    monkeypatch.setattr(workloads, "list_database_pods", lambda *_: [pod(name=second.pod, **fields)])
    mesh = SimpleNamespace(fleet=Fleet(plan, provider, (), frozenset()), created=NOW)
    missing, later = database_readiness._absent_pods(mesh, Mock(region=EAST, items=lambda _: NODES))
    assert (missing.is_lasting, missing.is_down) == (provider == "attach", True)
    assert later.text.startswith(f"{second} {text}")
    assert (later.is_lasting, later.is_down) == (provider in lasts_in, is_down)


def test_an_unreachable_cluster_is_not_waited_for(decide):
    expected = DatabaseCondition(f"its members in {EAST} cannot be observed", degraded=True, explained=True)
    assert decide([""], lost=EAST) == (expected, 0)


@pytest.mark.parametrize(("capabilities", "degraded"), [((), False), ((Capability.DATABASE_WORKLOAD,), True)])
def test_no_wait_without_credentials(decide, capabilities, degraded):
    condition, polls = decide(["no primary"], [[pod(RUNNING)]], capabilities=capabilities)
    assert (condition.degraded, polls) == (degraded, 0)


def test_a_region_that_is_lost_after_the_decision_degrades_the_database(decide):
    assert decide([""])[0] == HEALTHY
    assert decide([""], lost=EAST)[0].degraded


@pytest.mark.parametrize("family", ["database", "enforcement", "mtu", "performance"])
def test_what_a_restart_withholds_is_gathered_again(family):
    restart = ClusterChange(EAST, "pod db-0 was deleted", Dependency.DATABASE, NOW, NOW)
    assert Observation(NOW, NOW, families()[family].depends_on).affected_by([restart])
