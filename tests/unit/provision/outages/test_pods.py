"""Pod outages use SIGKILL, except for the graceful shutdown mode."""

import subprocess
from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.formation.members import database_of
from meshproof.kube.errors import ApiError, ExecFailed
from meshproof.kube.exec import ExecResult
from meshproof.model.fleet import Capability, OutageMode
from meshproof.provision.outages import OutageError, OutageRequest, kubernetes, pods, replicas
from meshproof.provision.outages.guard import GuardedOutages
from meshproof.provision.outages.journal import journal_of
from meshproof.provision.provider import allow_disruption
from tests.guards import local_guard

EAST = "us-east-1"
SELECTOR = "app=cockroachdb"
OPERATOR = "/apis/apps/v1/namespaces/operators/deployments/crdb/scale"


def owned_by(kind):
    return {"ownerReferences": [{"kind": kind, "name": "cockroachdb", "controller": True}] if kind else []}


class FakeShell:
    """A fake exec stream."""

    def __init__(self, name, log, output, result):
        self.name, self.log, self.output, self.result = name, log, output, result

    def first_line(self, deadline):
        return self.output

    def write(self, _data, deadline):
        self.log.append(f"killed {self.name}")

    def wait(self, deadline):
        if self.result is None:
            raise ExecFailed("no status")
        return self.result

    def close(self):
        pass


class FakeApi:
    """A cluster with a three-pod StatefulSet. `log` records the mutations."""

    region = EAST

    def __init__(self, plan):
        self.base = f"/api/v1/namespaces/{plan.namespace(EAST)}/pods"
        self.scale = f"/apis/apps/v1/namespaces/{plan.namespace(EAST)}/statefulsets/{plan.service}/scale"
        self.namespace, self.names = plan.namespace(EAST), [f"{plan.service}-{number}" for number in range(3)]
        self.replicas, self.log, self.without_shell, self.spec = 3, [], "", {}
        self.operators, self.pod_owner, self.stateful_set_owner = 1, "StatefulSet", ""
        self.kill_result, self.after_kill = ExecResult(137, b"", b"sh: kill: No such process"), {}
        self.restarted, self.uids = "", {}
        self.node = {"metadata": {"name": "worker"}, "spec": {}}
        self.claim = {"metadata": {"name": "data"}}
        self.stateful_set = {
            "metadata": {"name": "cockroachdb", "generation": 2},
            "spec": {"replicas": 3},
            "status": {"observedGeneration": 2, "currentRevision": "a", "updateRevision": "b"},
        }

    def pod(self, name):
        metadata = {
            "name": name,
            "namespace": self.namespace,
            "uid": self.uids.get(name, name),
            **owned_by(self.pod_owner),
        }
        metadata["labels"] = {"controller-revision-hash": "b"}
        spec = {"containers": [{"name": "sidecar"}, {"name": "db"}], **self.spec}
        stopped = (not self.replicas or f"deleted {name}" in self.log) and name != self.restarted
        return {"metadata": metadata, "spec": spec, "status": {"phase": "Failed" if stopped else "Running"}}

    def get(self, path, **parameters):
        if path.endswith("/statefulsets"):
            self.stateful_set["metadata"] |= owned_by(self.stateful_set_owner)
            return {"items": [self.stateful_set]}
        if path.endswith("/persistentvolumeclaims"):
            return {"items": [self.claim]}
        if path == "/api/v1/nodes":
            return {"items": [self.node, {"metadata": {"name": "other"}, "spec": {"unschedulable": True}}]}
        if path == OPERATOR:
            return {"metadata": {}, "spec": {"replicas": self.operators}, "status": {"selector": "app=operator"}}
        if path == "/api/v1/namespaces/operators/pods":
            return {
                "items": [{"status": {"phase": "Failed", "reason": "Evicted"}}],
                "metadata": {"resourceVersion": "1"},
            }
        if path == self.scale:
            spec = {"replicas": self.replicas} if self.replicas else {}
            return {"metadata": {}, "spec": spec, "status": {"selector": SELECTOR}}
        if path.startswith(f"{self.base}/"):
            return {"status": {"containerStatuses": [{"name": "db", "state": {"running": {}}} | self.after_kill]}}
        assert (path, parameters) == (self.base, {"labelSelector": ""})
        return {"items": [self.pod(name) for name in self.names], "metadata": {"resourceVersion": "1"}}

    def update(self, path, content, **query):
        if "dryRun" in query:
            return
        if path == OPERATOR:
            self.operators = content["spec"]["replicas"]
            self.log.append(f"operator at {self.operators}")
            return
        assert path == self.scale
        self.replicas = content["spec"]["replicas"]
        self.log.append(f"scaled to {self.replicas}")

    def delete(self, path, *, grace_seconds):
        assert grace_seconds is None
        self.log.append(f"deleted {path.removeprefix(self.base + '/')}")

    def watch(self, path, **_):
        assert path == self.base
        return iter([("DELETED", self.pod(name)) for name in self.names])

    def start(self, _namespace, name, _command, *, container):
        assert container == "db"
        return FakeShell(name, self.log, "" if name == self.without_shell else pods.READY, self.kill_result)


@pytest.fixture
def api(fleet, connect):
    double = FakeApi(database_of(fleet.plan))
    for module in (kubernetes, pods, replicas):
        connect(module, double)
    return double


@pytest.fixture
def outages(fleet, request):
    database = replace(database_of(fleet.plan), operator=getattr(request, "param", None))
    fleet = replace(fleet, plan=replace(fleet.plan, database=database))
    allowed = allow_disruption(replace(fleet, capabilities=frozenset({Capability.DATABASE_PODS})), fleet.plan.name)
    injector = GuardedOutages(local_guard(allowed), kubernetes.KubernetesOutages(allowed).planners)
    yield injector
    injector.heal()


def test_kills_pods_before_scaling_to_zero(api, outages):
    assert outages.begin(OutageRequest(OutageMode.PODS, (EAST,))) == ()
    assert api.log == [*(f"killed {name}" for name in api.names), "scaled to 0"]
    outages.heal()
    assert api.replicas == 3


def test_kills_then_deletes_one_pod(api, outages):
    assert outages.begin(OutageRequest(OutageMode.POD_EACH, (EAST,))) == ()
    assert api.log == [f"killed {api.names[0]}", f"deleted {api.names[0]}"]


@pytest.mark.parametrize("mode", [OutageMode.PODS, OutageMode.POD_EACH])
def test_kills_a_container_that_restarted_before_the_deletion(api, outages, monkeypatch, mode):
    monkeypatch.setattr(pods, "STOP_TIMEOUT", timedelta(0))
    api.restarted = api.names[0]
    outages.begin(OutageRequest(mode, (EAST,)))
    assert api.log[-2] in ("scaled to 0", f"deleted {api.restarted}")
    assert api.log[-1] == f"killed {api.restarted}"


def test_does_not_kill_a_successor_of_the_same_name(api, fleet, monkeypatch):
    def replace_pod_then_start(namespace, name, command, *, container):
        api.uids[name] = "successor"
        return FakeApi.start(api, namespace, name, command, container=container)

    monkeypatch.setattr(pods, "STOP_TIMEOUT", timedelta(0))
    targets = pods.find_database_pods(fleet.cluster(EAST), database_of(fleet.plan), limit=1)
    api.start = replace_pod_then_start
    pods.kill_restarted([targets])
    assert (api.uids, api.log) == ({api.names[0]: "successor"}, [])


def test_shutdown_only_deletes(api, outages):
    (end,) = outages.begin(OutageRequest(OutageMode.SHUTDOWN, (EAST,)))
    assert end.pod == api.names[0]
    assert api.log == [f"deleted {api.names[0]}"]


def test_kills_nothing_if_a_pod_has_no_shell(api, outages):
    api.without_shell = api.names[-1]
    with pytest.raises(OutageError, match="no output"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []


@pytest.mark.parametrize("mode", [OutageMode.PODS, OutageMode.POD_EACH])
@pytest.mark.parametrize(
    ("result", "message"),
    [(ExecResult(1, b"", b"sh: kill: (1) - Permission denied\n"), "Permission denied"), (None, "no status")],
)
def test_container_that_survives_is_not_shut_down_instead(api, outages, monkeypatch, mode, result, message):
    monkeypatch.setattr(pods, "EXEC_TIMEOUT", timedelta(0))
    api.kill_result = result
    with pytest.raises(OutageError, match=f"survived the kill: .*{message}"):
        outages.begin(OutageRequest(mode, (EAST,)))
    assert all(line.startswith("killed") for line in api.log)


@pytest.mark.parametrize("status", [{"restartCount": 1}, {"state": {"terminated": {"exitCode": 2}}}])
def test_kubelet_confirms_a_kill_without_exit_code(api, outages, status):
    api.kill_result, api.after_kill = None, status
    outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.replicas == 0


def test_script_reports_a_denied_signal():
    script = pods.SCRIPT.replace("kill", "false")
    assert subprocess.run(["sh", "-c", script], input=b"go\n\n", check=False).returncode == pods.REFUSED


def test_rejects_host_pid(api, outages):
    api.spec = {"hostPID": True}
    with pytest.raises(OutageError, match="hostPID"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []


def test_relists_after_expired_watch(api, outages):
    def expired(*_, **__):
        del api.names[0]
        raise ApiError(EAST, "watch", 410, "too old resource version")

    api.watch, first = expired, api.names[0]
    assert [end.pod for end in outages.begin(OutageRequest(OutageMode.SHUTDOWN, (EAST,)))] == [first]


@pytest.mark.parametrize("outages", ["operators/crdb"], indirect=True)
@pytest.mark.parametrize(
    ("owner", "pod", "steps"),
    [("CrdbNode", "x7k2p", ["deleted x7k2p"]), ("StatefulSet", "cockroachdb-0", ["scaled to 0", "scaled to 3"])],
)
def test_pauses_operator_and_restores_it_last_from_journal(api, outages, fleet, owner, pod, steps):
    api.pod_owner, api.names, api.spec = owner, [pod], {"subdomain": "cockroachdb"}
    outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    journal_of(fleet).heal()
    assert api.log == ["operator at 0", f"killed {pod}", *steps, "operator at 1"]


@pytest.mark.parametrize(
    ("owners", "message"),
    [(("CrdbNode", ""), "would undo"), (("StatefulSet", "CrdbCluster"), "would undo"), (("", ""), "not be recreated")],
)
def test_refuses_undeclared_operator_and_unowned_pods(api, outages, owners, message):
    api.pod_owner, api.stateful_set_owner = owners
    with pytest.raises(OutageError, match=message):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []


@pytest.mark.parametrize(("line", "signals"), [("go\n", 2), ("", 0)])
def test_closing_the_stream_kills_nothing(line, signals):
    script = pods.SCRIPT.replace("kill", "echo signal")
    result = subprocess.run(["sh", "-c", script], input=line, capture_output=True, text=True, check=False)
    assert result.stdout.count("signal") == signals


@pytest.mark.parametrize("store", ["/scratch/1", "/unmounted", "type=mem,size=1GiB"])
def test_refuses_ephemeral_store(api, outages, store):
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in ("data", "scratch")]
    args = ["start", "--store=/data", f"--store={store}"]
    api.spec = {
        "containers": [{"name": "db", "args": args, "volumeMounts": mounts}],
        "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "scratch", "emptyDir": {}},
        ],
    }
    with pytest.raises(OutageError, match="would lose their data"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []
    args.pop()
    outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.replicas == 0


DELETED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
DELETES_CLAIMS = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}


@pytest.mark.parametrize("mode", [OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN])
@pytest.mark.parametrize(
    ("kind", "section", "change", "message"),
    [
        ("stateful_set", "status", {"updateRevision": "c"}, "another template"),
        ("stateful_set", "metadata", {"generation": 3}, "another template"),
        ("stateful_set", "metadata", DELETED, "not be recreated"),
        ("stateful_set", "metadata", {"name": "other"}, "not be recreated"),
        ("stateful_set", "spec", {"ordinals": {"start": 1}}, "not be recreated"),
        ("claim", "metadata", DELETED, "lose their data"),
        ("claim", "metadata", {"name": "other"}, "lose their data"),
        ("claim", "metadata", owned_by("Pod"), "lose their data"),
        ("node", "spec", {"unschedulable": True}, "not be scheduled"),
        ("node", "spec", {"taints": [{"key": "karpenter.sh/disrupted"}]}, "not be scheduled"),
    ],
)
def test_refuses_pods_that_might_not_return_as_they_were(api, outages, mode, kind, section, change, message):
    api.spec = {"nodeName": "worker", "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
    getattr(api, kind)[section].update(change)
    for attempt in (outages.dry_run, outages.begin):
        with pytest.raises(OutageError, match=message):
            attempt(OutageRequest(mode, (EAST,)))
    assert api.log == []


@pytest.mark.parametrize("tag", ["", ":latest", ":latest-v25.2"])
@pytest.mark.parametrize(
    "remedy", [{"image": "db:v25.2.3"}, {"image": "db:latest@sha256:0a"}, {"imagePullPolicy": "IfNotPresent"}]
)
def test_refuses_an_image_that_a_restart_could_upgrade(api, outages, tag, remedy):
    container = {"name": "db", "image": f"registry.example.net:5000/db{tag}", "imagePullPolicy": "Always"}
    api.spec = {"nodeName": "worker", "containers": [container]}
    with pytest.raises(OutageError, match="another release"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []
    container |= remedy
    outages.dry_run(OutageRequest(OutageMode.PODS, (EAST,)))


def test_refuses_only_the_scale_down_if_that_deletes_the_claims(api, outages):
    api.stateful_set["spec"] |= DELETES_CLAIMS
    for attempt in (outages.dry_run, outages.begin):
        with pytest.raises(OutageError, match="whenScaled: Delete"):
            attempt(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []
    outages.begin(OutageRequest(OutageMode.SHUTDOWN, (EAST,)))
    assert api.log == [f"deleted {api.names[0]}"]


def test_refuses_a_retention_policy_that_is_set_after_the_planning(api, outages):
    with pytest.raises(OutageError, match="whenScaled: Delete"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)), lambda: api.stateful_set["spec"].update(DELETES_CLAIMS))
    assert api.log == []


def test_checks_preconditions_after_each_slow_step(api, fleet, monkeypatch):
    monkeypatch.setattr(kubernetes, "start_timer", lambda *_: api.log.append("timer"))
    monkeypatch.setattr(replicas.jobs, "delete_job", lambda *_: None)
    monkeypatch.setattr(replicas.jobs, "outage_pods", lambda *_: [])
    plan = replace(fleet.plan, database=replace(database_of(fleet.plan), operator="operators/crdb"))
    fleet = replace(fleet, plan=plan, outage_timer=True, outage_modes=frozenset({OutageMode.PODS}))
    outages = GuardedOutages(local_guard(fleet), kubernetes.KubernetesOutages(fleet).planners)
    with pytest.raises(OutageError, match="the timer no longer runs"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)), lambda: api.log.append("check"))
    assert api.log == ["check", "timer", "timer", "check", "operator at 0", "check", "operator at 1"]
