"""Which updates are changes, which failures they put in doubt, and how long a run waits. The clock is simulated."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from random import Random

import pytest

from meshproof.analysis.crashes import check_crashes
from meshproof.gathering.lifecycle import PROGRESS_DEADLINE
from meshproof.gathering.monitor import ChangeTracker
from meshproof.gathering.repetition import MAX_REPETITIONS, QUIET_PERIOD, Failure, Repeater, combine
from meshproof.kube.labels import OWNED, ROLE, RUN
from meshproof.kube.view import NODES, PODS
from meshproof.model.changes import ClusterChange, Dependency, Observation, merge_violations
from meshproof.model.facts import Crashes, PodPurpose
from meshproof.model.plan import CLIENT
from meshproof.model.subjects import LinkRef, NodeRef, PathRef, RegionRef, Subject, Traffic, extend_location, locate
from meshproof.model.verdict import Finding, conclude
from meshproof.probes.observers.crashes import follow_pods
from meshproof.storage.changes import ChangeLog
from meshproof.storage.run_folder import Run
from tests.topologies import aws_calico

PLAN = aws_calico("unit").plan
REGION = PLAN.regions[0].name
START = datetime(2025, 1, 1, tzinfo=UTC)
FAILURE = Failure("test_it", "no answer")


def at(seconds):
    return START + timedelta(seconds=seconds)


def pod(name="coredns-1", namespace="kube-system", *, ready=True, restarts=0, host=False, **metadata):
    return {
        "metadata": {"name": name, "namespace": namespace, "creationTimestamp": START.isoformat(), **metadata},
        "spec": {"hostNetwork": host},
        "status": {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": str(ready)}],
            "containerStatuses": [{"restartCount": restarts}],
        },
    }


def own_pod(role, run="run"):
    return pod("probe-1", "meshproof", labels={OWNED: "true", RUN: run, ROLE: role})


def node(ready, taint="", reason="", **metadata):
    return {
        "metadata": {"name": "node-1", **metadata},
        "spec": {"taints": [{"key": taint}] if taint else []},
        "status": {"conditions": [{"type": "Ready", "status": str(ready), "reason": reason}]},
    }


LEAVING = node(True, taint="ToBeDeletedByClusterAutoscaler")


@pytest.fixture
def log(tmp_path):
    run = Run("run", tmp_path, START)
    run.facts.mkdir()
    return ChangeLog(run)


@pytest.fixture
def tracker(log):
    return ChangeTracker(PLAN, REGION, "run", log)


@pytest.mark.parametrize(
    ("deleted", "expected"),
    [
        (pod("calico-typha-1", "calico-system", host=True), [Dependency.NETWORK]),
        (pod("clustermesh-apiserver-1"), [Dependency.NETWORK]),
        (pod("kube-proxy-1", host=True), [Dependency.SERVICES]),
        (own_pod("host"), [Dependency.NETWORK]),
        (pod("coredns-1"), [Dependency.SERVICES]),
        (pod(f"{PLAN.database.service}-0", PLAN.database.namespace(REGION)), [Dependency.DATABASE]),
        (pod("app", "default", labels=PLAN.policy.role(CLIENT).labels), [Dependency.WORKLOADS]),
        (own_pod("policy"), [Dependency.WORKLOADS]),
        (own_pod("pod", run="run-churn-1"), [Dependency.WORKLOADS]),
        (own_pod("pod", run="another"), []),
        (pod("metrics-server-1"), []),
        (pod("cilium-dns-exporter", "shop", host=True), []),
    ],
)
def test_only_the_pods_of_the_mesh_matter(tracker, deleted, expected):
    tracker.update(PODS, deleted, None, START)
    assert [change.dependency for change in tracker.changes] == expected


def test_pod_of_another_team_matters_only_if_its_node_needs_a_new_block(tracker):
    def web(address):
        return {**pod("web", "shop"), "spec": {"nodeName": "node-1"}, "status": {"podIP": address}}

    tracker.add_existing(PODS, web("10.10.0.1"), START)
    for address in ("10.10.0.2", "10.10.0.64", "10.10.0.65"):
        tracker.update(PODS, None, web(address), START)
    assert [(change.description, change.completed) for change in tracker.changes] == [
        ("block 10.10.0.64/26 on node node-1 got its first pod", True)
    ]


def test_what_the_run_does_to_its_own_pods_is_no_change(tracker, log):
    tracker.update(PODS, None, own_pod("policy"), START)
    log.announce_deletion("/api/v1/namespaces/meshproof/pods/probe-1")
    tracker.update(PODS, own_pod("policy"), None, START)
    assert tracker.changes == []


@pytest.mark.parametrize(
    ("kind", "states", "expected"),
    [
        pytest.param(PODS, [None, pod(ready=False), pod()], [(at(1), True)], id="rollout"),
        pytest.param(PODS, [pod(), pod(deletionTimestamp="soon"), None], [(at(1), True)], id="scale-down"),
        pytest.param(PODS, [pod(), pod(restarts=1)], [(at(0), True)], id="one restart"),
        pytest.param(PODS, [None, pod(ready=False)], [(START + PROGRESS_DEADLINE, False)], id="stuck rollout"),
        pytest.param(PODS, [None, pod(ready=False), pod(ready=False, restarts=2)], [(at(1), False)], id="bad rollout"),
        pytest.param(PODS, [pod(ready=False, restarts=4), pod(ready=False, restarts=5)], [], id="crash loop"),
        pytest.param(PODS, [pod(), pod(ready=False), pod()], [], id="failed readiness probe"),
        pytest.param(NODES, [None, node(True)], [(at(0), True)], id="new node"),
        pytest.param(NODES, [node(True), node(False)], [(START + PROGRESS_DEADLINE, False)], id="node stays down"),
        pytest.param(NODES, [node(True), node(False), None], [(at(1), False), (at(1), True)], id="node removed"),
        pytest.param(NODES, [node(True), LEAVING], [(START + PROGRESS_DEADLINE, False)], id="node begins to leave"),
        pytest.param(NODES, [node(True), LEAVING, node(True)], [(at(1), True)], id="scale-down cancelled"),
        pytest.param(
            NODES,
            [node(True), node(True, deletionTimestamp="now"), None],
            [(at(1), False), (at(1), True)],
            id="finalizer",
        ),
        pytest.param(NODES, [node(True), node(True, taint="dedicated")], [], id="another taint"),
    ],
)
def test_when_a_change_ends(tracker, kind, states, expected):
    for second, (before, after) in enumerate(pairwise(states)):
        tracker.update(kind, before, after, at(second))
    assert [(change.end, change.completed) for change in tracker.changes] == expected


@pytest.mark.parametrize(("age", "changes"), [(5, 1), (600, 0)])
def test_pod_that_is_unready_from_the_start_is_waited_for_only_if_it_is_new(tracker, age, changes):
    tracker.add_existing(PODS, pod(ready=False), at(age))
    assert len(tracker.changes) == changes


DEAD = node("Unknown", reason="NodeStatusUnknown", creationTimestamp=START.isoformat())
DEAD["status"]["conditions"][0]["lastTransitionTime"] = START.isoformat()


def test_node_that_is_down_from_the_start_is_a_change_only_if_it_returns(tracker):
    tracker.add_cluster([DEAD], [], at(1))
    assert tracker.changes == []
    tracker.update(NODES, DEAD, node(True), at(30))
    assert [(change.start, change.end, change.completed) for change in tracker.changes] == [(at(1), at(30), True)]


def replica(name, host, **fields):
    owners = [{"kind": "ReplicaSet", "name": "coredns", "controller": True}]
    return pod(name, ready=False, ownerReferences=owners, **fields) | {"spec": {"nodeName": host}}


@pytest.mark.parametrize("before_run", [False, True])
@pytest.mark.parametrize(("label", "changes"), [("node-role.kubernetes.io/control-plane", 0), ("spare", 1)])
def test_eviction_from_a_node_that_was_down_is_no_change(tracker, before_run, label, changes):
    nodes = [DEAD | {"metadata": {"name": "node-1", "labels": {label: ""}}}, node(True, name="node-2")]
    old, new = replica("coredns-1", "node-1"), replica("coredns-2", "node-2")
    evicted = replica("coredns-1", "node-1", deletionTimestamp=START.isoformat())
    tracker.add_cluster(nodes, [new, evicted] if before_run else [old], START)
    if not before_run:
        tracker.update(PODS, old, evicted, at(1))
        tracker.update(PODS, None, new, at(1))
    assert len(tracker.changes) == changes
    tracker.update(PODS, None, replica("coredns-3", "node-2"), at(2))
    assert len(tracker.changes) == changes + 1


@pytest.mark.parametrize(("needed", "ends"), [("is a route reflector", []), ("", [at(30)])])
def test_node_that_was_lost_during_the_setup_is_not_waited_for(tracker, needed, ends):
    tracker.lost_in_setup = {"node-1": needed}
    tracker.update(NODES, node(True), DEAD, at(30))
    assert [change.end for change in tracker.changes] == ends


@pytest.mark.parametrize(
    ("status", "event"),
    [
        ({"conditions": [{"type": "PodScheduled", "status": "False"}]}, ""),
        ({}, "FailedMount"),
        ({}, "FailedCreatePodSandBox"),
        ({"containerStatuses": [{"state": {"waiting": {"reason": "CreateContainerConfigError"}}}]}, ""),
        ({"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}, ""),
    ],
)
def test_pod_that_is_stuck_from_the_start_is_a_change_only_if_it_recovers(log, status, event):
    stuck = pod() | {"status": status}
    events = [{"involvedObject": {}, "reason": event, "lastTimestamp": at(5).isoformat()}]
    tracker = ChangeTracker(PLAN, REGION, "run", log, lambda _: events)
    tracker.add_existing(PODS, stuck, at(5))
    assert tracker.changes == []
    tracker.update(PODS, stuck, pod(), at(30))
    assert [(change.start, change.end, change.completed) for change in tracker.changes] == [(at(5), at(30), True)]


def test_node_that_is_leaving_from_the_start_is_waited_for(tracker):
    tracker.add_existing(NODES, LEAVING, START)
    assert [change.end for change in tracker.changes] == [START + PROGRESS_DEADLINE]


@pytest.mark.parametrize(("reason", "affected"), [("NodeStatusUnknown", True), ("KubeletNotReady", False)])
def test_node_goes_down_before_the_api_reports_it(tracker, reason, affected):
    tracker.update(NODES, node(True), node(False, reason=reason), at(50))
    assert bool(Observation(at(0), at(10), Dependency.NETWORK).affected_by(tracker.changes)) is affected


def test_restart_of_the_api_server_is_one_change(tracker):
    for second, connected in enumerate([True, False, False, True, True]):
        tracker.set_connected(at(second), connected=connected)
    assert [(change.start, change.end) for change in tracker.changes] == [(at(1), at(3))]


class Simulation:
    """Observations that take 5 s each, among changes that are given as (start, end) in seconds."""

    def __init__(self, log, periods, dependency=Dependency.NETWORK, *, completed=True):
        self.changes = [ClusterChange(REGION, "a change", dependency, at(a), at(b), completed) for a, b in periods]
        self.log = log
        self.now = START
        self.repeater = Repeater(log, self.sleep, lambda: self.now)

    def sleep(self, seconds):
        self.now += timedelta(seconds=max(seconds, 1))
        self.log.set_changes(tuple(change for change in self.changes if change.start <= self.now))

    def repeats(self, failure=FAILURE, dependency=Dependency.WORKLOADS):
        start = self.now
        self.sleep(5)
        return bool(self.repeater.select({failure: Observation(start, self.now, dependency)}))


def test_failure_without_a_related_change_is_final(log):
    assert not Simulation(log, [(-100, -90)]).repeats()
    assert not Simulation(log, [(1, 2)], Dependency.SERVICES).repeats(dependency=Dependency.NETWORK)
    assert log.read().discarded == ()


def test_final_violation_keeps_its_place(log):
    subject = NodeRef(REGION, "node-1")
    verdict = conclude(expected="an answer", examined=1, violations=[Finding(subject, "an answer", "none")], gaps=())
    Simulation(log, []).repeats(Failure("test_it", verdict.observed, verdict))
    kept = log.final_violation("test_it")
    assert (kept, locate(kept.findings[0].subject)) == (verdict, subject.location)


def test_change_between_two_joined_families_affects_their_check():
    changes = [ClusterChange(REGION, "a change", Dependency.NETWORK, at(10), at(11))]
    parts = [Observation(at(start), at(start + 1), Dependency.NETWORK) for start in (0, 50)]
    assert not any(part.affected_by(changes) for part in parts)
    assert combine(parts).affected_by(changes) == changes


def test_rollout_is_waited_for_while_it_makes_progress(log):
    run = Simulation(log, [(1, 40), (41, 80), (81, 120)])
    assert run.repeats()
    assert run.now == at(120) + QUIET_PERIOD
    assert [finding.observed for finding in log.read().discarded] == ["no answer"]


def test_stuck_rollout_is_reported(log):
    run = Simulation(log, [(1, 91)], completed=False)
    assert [run.repeats(), run.repeats()] == [True, False]


@pytest.mark.parametrize(("uptime", "repeated_at"), [(30, at(32)), (600, at(2) + PROGRESS_DEADLINE)])
def test_repetition_does_not_find_a_crash_loop_between_two_crashes(log, tracker, uptime, repeated_at):
    tracker.update(PODS, pod("coredns-2"), None, at(1))
    tracker.update(PODS, pod(ready=False, restarts=4), pod(restarts=5), at(2))
    tracker.update(PODS, pod(restarts=5), pod(ready=False, restarts=5), at(2 + uptime))
    run = Simulation(log, [])
    run.changes = tracker.changes
    assert run.repeats()
    assert run.now == repeated_at


@pytest.mark.parametrize(("uptime", "crash_loops"), [(5, [True]), (540, [])])
def test_old_crashes_are_no_crash_loop(tracker, uptime, crash_loops):
    ready = pod(restarts=3)
    ready["status"]["containerStatuses"][0]["state"] = {"running": {"startedAt": START.isoformat()}}
    tracker.update(PODS, pod(ready=False, restarts=3), ready, at(uptime))
    assert [change.crash_loop for change in tracker.changes] == crash_loops


def test_crash_loop_explains_no_failure(log, tracker):
    for restarts in range(2, 5):
        tracker.update(PODS, pod(restarts=restarts), pod(restarts=restarts + 1), at(restarts))
    run = Simulation(log, [])
    run.changes = tracker.changes
    assert [change.end for change in tracker.changes] == [at(3), at(4), at(4) + PROGRESS_DEADLINE]
    assert not run.repeats()


def test_sessions_get_time_to_recover(log):
    run = Simulation(log, [(1, 2)])
    assert [run.repeats(), run.repeats(), run.repeats()] == [True, True, False]


def test_client_churn_delays_a_violation_only_once(log):
    run = Simulation(log, [(second, second + 2) for second in range(100)], Dependency.WORKLOADS)
    assert [run.repeats(), run.repeats()] == [True, False]
    assert run.now == at(15)


def test_violation_that_recurs_during_client_churn_stands(log):
    verdict = conclude(expected="an answer", examined=1, violations=[Finding("a pod", "an answer", "none")], gaps=())
    run = Simulation(log, [(second, second + 2) for second in range(100)], Dependency.WORKLOADS)
    failure = Failure("test_it", verdict.observed, verdict)
    assert (run.repeats(failure), log.final_violation("test_it")) == (True, None)
    assert (run.repeats(failure), log.final_violation("test_it")) == (False, verdict)


def test_repetitions_are_bounded(log):
    run = Simulation(log, [(second, second) for second in range(0, 1000, 10)])
    repeated = [run.repeats(Failure("test_it", str(number))) for number in range(MAX_REPETITIONS + 1)]
    assert repeated == [True] * MAX_REPETITIONS + [False]
    assert log.read().unsettled == ("test_it",)


def test_watch_that_resumes_at_once_is_no_change(log, tracker):
    tracker.set_connected(at(5), connected=False)
    log.set_changes(tuple(tracker.changes))
    tracker.set_connected(at(6), connected=True)
    run = Simulation(log, [])
    run.now, run.changes = at(5), tracker.changes
    assert (run.repeater.select({FAILURE: Observation(START, at(5), Dependency.NETWORK)}), tracker.changes) == ([], [])


def test_says_what_it_waits_for(log):
    run, said = Simulation(log, [(1, 40)]), set()
    run.repeater = Repeater(log, lambda seconds: (said.add(log.wait()), run.sleep(seconds)), lambda: run.now)
    assert run.repeats()
    assert (said, log.wait()) == ({f"waiting to observe again, after {REGION}: a change"}, "")


HERE, THERE = NodeRef(REGION, "node-2"), NodeRef("second", "node-2")
PATH, ELSEWHERE = PathRef(HERE, THERE), PathRef(THERE, RegionRef("third"))
AGENT = pod(
    "calico-node-1", host=True, ownerReferences=[{"kind": "DaemonSet", "name": "calico-node", "controller": True}]
)


def violated(*subjects, observed="none"):
    verdict = conclude(
        expected="an answer",
        examined=1,
        violations=[Finding(subject, "one", observed) for subject in subjects],
        gaps=(),
    )
    return Failure("test_it", verdict.observed, verdict)


@pytest.mark.parametrize(
    ("deleted", "on", "subject", "direct", "excused"),
    [
        (AGENT, "node-2", PATH, True, True),
        (AGENT, "node-3", PATH, True, False),
        (AGENT, "node-3", PathRef(RegionRef(REGION), THERE), True, True),
        (AGENT, "reflector", PATH, True, True),
        (AGENT, "reflector", ELSEWHERE, True, False),
        (AGENT, "reflector", LinkRef(THERE, RegionRef("third")) + " (UDP)", True, False),
        (AGENT, "node-3", ELSEWHERE, False, True),
        (AGENT, "node-3", PathRef(THERE, "any node"), True, True),
        (AGENT, "node-3", THERE, True, True),
        (own_pod("pod"), "reflector", PATH, True, False),
        (own_pod("pod"), "node-3", PATH, True, False),
        (pod("calico-typha-1", host=True), "node-3", PATH, True, True),
        (pod("kube-proxy-1", host=True), "node-2", PATH, True, False),
    ],
)
def test_change_excuses_only_the_paths_that_depend_on_it(log, tracker, deleted, on, subject, direct, excused):
    tracker.add_existing(NODES, node(True, name="reflector", labels={"route-reflector": "true"}), START)
    tracker.update(PODS, deleted | {"spec": deleted["spec"] | {"nodeName": on}}, None, START)
    log.set_changes(tuple(tracker.changes))
    observation = Observation(START, at(5), Dependency.DATABASE, direct)
    assert Repeater(log).is_pending_retry(violated(subject), observation) is excused


@pytest.mark.parametrize(
    ("name", "subject", "excused"),
    [
        ("kube-proxy-1", extend_location(PATH, Traffic("TCP", 26257)), False),
        (
            "kube-proxy-1",
            extend_location(PathRef(RegionRef(REGION), "DNS of " + RegionRef(REGION)), Traffic("UDP")),
            True,
        ),
        ("kube-proxy-1", NodeRef(REGION, "node-2"), True),
        ("calico-node-1", extend_location(PATH, Traffic("TCP", 26257)), True),
    ],
)
def test_kube_proxy_excuses_no_connection_to_a_pod(log, tracker, name, subject, excused):
    tracker.update(PODS, pod(name) | {"spec": {"hostNetwork": True, "nodeName": "node-2"}}, None, START)
    log.set_changes(tuple(tracker.changes))
    assert Repeater(log).is_pending_retry(violated(subject), Observation(START, at(5), Dependency.WORKLOADS)) is excused


def test_new_pod_is_placed_once_it_is_scheduled(tracker):
    tracker.update(PODS, None, pod(ready=False), START)
    tracker.update(PODS, pod(ready=False), pod() | {"spec": {"nodeName": "node-2"}}, START)
    assert [change.node for change in tracker.changes] == ["node-2"]


def test_only_the_unexplained_part_of_a_violation_stands(log):
    assert Simulation(log, [(1, 2)]).repeats(violated(PATH, ELSEWHERE))
    assert log.final_violation("test_it") == violated(ELSEWHERE).violation


@pytest.mark.parametrize(("on", "repeated"), [("reflector", [True, False]), ("node-2", [True, True, False])])
def test_violation_that_recurs_at_one_place_stands(log, on, repeated):
    run = Simulation(log, [(1, 2), (101, 102), (201, 202)])
    run.changes = [replace(change, node=on) for change in run.changes]
    for number, expected in enumerate(repeated):
        run.now = at(100 * number)
        subject = extend_location(PATH, Traffic(("TCP", "UDP", "ICMP")[number]))
        assert run.repeats(violated(subject, observed=f"{number} lost")) is expected
    assert log.final_violation("test_it")


@pytest.mark.parametrize(("changed", "retries"), [(Dependency.NETWORK, 1), (Dependency.DATABASE, 2)])
def test_a_second_failure_during_changes_in_a_third_region_is_reported(log, changed, retries):
    run = Simulation(log, [(1, 2), (101, 102), (201, 202)], changed)
    for number in range(retries + 1):
        run.now = start = at(100 * number)
        run.sleep(5)
        observation = Observation(start, run.now, Dependency.SERVICES, direct=False)
        assert bool(run.repeater.select({violated(ELSEWHERE): observation})) is (number < retries)


def test_another_subject_on_its_path_does_not_replace_a_final_violation():
    waived, final = Subject("waived", PATH), Subject("final", PATH)
    merged = merge_violations(violated(waived).violation, violated(final, waived).violation)
    assert sorted(violation.subject for violation in merged.violations) == [final, waived]


@pytest.mark.parametrize("interval", [600, 120, 30])
@pytest.mark.parametrize("share", [1, 0.8, 0.5])
def test_churn_in_a_third_region_costs_no_detection(tmp_path, share, interval):
    def is_detected(seed, departures):
        folder = Run("run", tmp_path / f"{seed}-{len(departures)}", START)
        folder.facts.mkdir(parents=True)
        run, fault = (
            Simulation(ChangeLog(folder), [(departure, departure + 5) for departure in departures]),
            Random(seed),
        )
        while fault.random() < share:
            start = run.now
            run.sleep(60)
            if not run.repeater.select({violated(ELSEWHERE): Observation(start, run.now, Dependency.NETWORK)}):
                return True
        return False

    churn = Random(interval)
    for seed in range(20):
        departures = [churn.uniform(0, 600) for _ in range(600 // interval)]
        assert is_detected(seed, departures) == is_detected(seed, [])


def running(item, *, ready=True, exited=None, code=137, reason="OOMKilled", **metadata):
    container = {"name": "main", "ready": ready, "restartCount": 36}
    if exited is not None:
        times = {"startedAt": at(exited - 900).isoformat(), "finishedAt": at(exited).isoformat()}
        container |= {"restartCount": 37, "lastState": {"terminated": {"exitCode": code, "reason": reason, **times}}}
    status = item["status"] | {"containerStatuses": [container]}
    return item | {"metadata": item["metadata"] | metadata, "status": status}


@pytest.mark.parametrize(
    ("item", "purpose"),
    [
        (AGENT, PodPurpose.CNI),
        (pod(f"{PLAN.database.service}-0", PLAN.database.namespace(REGION)), PodPurpose.DATABASE),
    ],
)
@pytest.mark.parametrize(
    ("states", "violations", "remarks", "changes"),
    [
        pytest.param([{}, {"exited": 9}, {"exited": 9}], 1, 0, 0, id="during the run"),
        pytest.param([{}, {"ready": False}, {"exited": 9}], 1, 0, 0, id="failed liveness probe"),
        pytest.param([{"exited": -40}], 0, 1, 0, id="recent"),
        pytest.param([{}, {"exited": -1}], 0, 1, 0, id="reported late"),
        pytest.param([{"exited": 9}, {"exited": 9}], 0, 1, 0, id="clock ahead"),
        pytest.param([{"ready": False}, {"exited": 9}], 0, 1, 0, id="starting"),
        pytest.param([{"exited": -7200}], 0, 0, 0, id="long ago"),
        pytest.param([{}, {"exited": 9, "code": 0, "reason": "Completed"}], 0, 0, 1, id="orderly restart"),
        pytest.param([{}, {"exited": 9, "code": 255, "reason": "Unknown"}], 0, 0, 1, id="reboot"),
        pytest.param([{}, {"exited": 9, "deletionTimestamp": "now"}], 0, 0, 1, id="deleted"),
    ],
)
def test_crash_is_a_finding_and_no_excuse(tracker, item, purpose, states, violations, remarks, changes):
    history = [running(item, **state) for state in states]
    for before, after in pairwise(history):
        tracker.update(PODS, before, after, START)
    verdict = check_crashes(Crashes(tuple(follow_pods(history, PLAN, REGION, START))), purpose)
    assert (len(verdict.violations), len(verdict.remarks), len(tracker.changes)) == (violations, remarks, changes)
