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
from meshproof.provision.outages.journal import journal_of
from meshproof.provision.outages.journaled import JournaledOutages
from meshproof.provision.provider import allow_disruption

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

    def pod(self, name):
        metadata = {"name": name, "namespace": self.namespace, "uid": name, **owned_by(self.pod_owner)}
        return {"metadata": metadata, "spec": {"containers": [{"name": "sidecar"}, {"name": "db"}], **self.spec}}

    def get(self, path, **parameters):
        if path.endswith("/statefulsets"):
            return {"items": [{"metadata": {"name": "cockroachdb", **owned_by(self.stateful_set_owner)}}]}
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

    def update(self, path, content):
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
    injector = JournaledOutages(allowed, kubernetes.KubernetesOutages(allowed).planners)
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
    ("owner", "steps"), [("CrdbNode", ["deleted x7k2p"]), ("StatefulSet", ["scaled to 0", "scaled to 3"])]
)
def test_pauses_operator_and_restores_it_last_from_journal(api, outages, fleet, owner, steps):
    api.pod_owner, api.names, api.spec = owner, ["x7k2p"], {"subdomain": "cockroachdb"}
    outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    journal_of(fleet).heal()
    assert api.log == ["operator at 0", "killed x7k2p", *steps, "operator at 1"]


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
        "volumes": [{"name": "data", "persistentVolumeClaim": {}}, {"name": "scratch", "emptyDir": {}}],
    }
    with pytest.raises(OutageError, match="would lose their data"):
        outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.log == []
    args.pop()
    outages.begin(OutageRequest(OutageMode.PODS, (EAST,)))
    assert api.replicas == 0
