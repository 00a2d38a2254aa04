"""Test where the second `cockroach init` runs and how its output is classified."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from meshproof.analysis.formation.members import planned_members
from meshproof.kube.errors import PodGone
from meshproof.kube.exec import ExecResult
from meshproof.model.facts import COCKROACHDB, Database
from meshproof.probes.database.cockroachdb.init import ClientContainer, try_init
from meshproof.probes.observers.formation.database import probe_second_init
from tests.unit.analysis.formation.database_world import cockroachdb


class FakeCluster:
    """A fake cluster that returns the same result for every exec."""

    region = "us-east-1"

    def __init__(self, result, *objects):
        self._result = result
        self._objects = list(objects)
        self.commands = []

    def items(self, path):
        return self._objects

    def exec(self, namespace, pod, command, *, container, read_only):
        assert not read_only
        self.commands.append((namespace, pod, container, command))
        if isinstance(self._result, Exception):
            raise self._result
        return self._result


@pytest.mark.parametrize(
    ("result", "refused"),
    [
        (ExecResult(1, b"", b'ERROR: cluster has already been initialized\nFailed running "init"\n'), True),
        (ExecResult(0, b"Cluster successfully initialized\n", b""), False),
        (ExecResult(1, b"", b"ERROR: cannot dial server.\n"), None),
        (PodGone("cockroachdb-0 is gone"), None),
    ],
)
def test_classifies_init_output(plan, result, refused):
    fake = FakeCluster(result)
    attempt = try_init(fake, planned_members(plan)[0], plan.database, ClientContainer("client", "shell", "/certs"))
    assert attempt.refused is refused
    assert attempt.detail
    [(*location, command)] = fake.commands
    assert location == ["us-east-1", "client", "shell"]
    assert "--host=cockroachdb-0.cockroachdb.us-east-1.svc.cluster.local:26257" in command
    assert "--certs-dir=/certs" in command


REFUSAL = ExecResult(1, b"", b"ERROR: cluster has already been initialized\n")


def test_targets_only_live_nodes(plan):
    """An uninitialised pod would accept the command and form a second cluster."""
    fake = FakeCluster(REFUSAL)
    mesh = SimpleNamespace(fleet=SimpleNamespace(plan=plan), cluster=lambda region: fake)
    healthy = cockroachdb(plan)
    joined = replace(healthy, nodes=(replace(healthy.nodes[0], live=False), *healthy.nodes[1:]), init=())
    [attempt] = probe_second_init(mesh, joined).init
    assert (attempt.pod, attempt.refused) == ("cockroachdb-1", True)

    fake.commands.clear()
    unseen = probe_second_init(mesh, Database(COCKROACHDB))
    assert (unseen.init, unseen.gaps[0].parts) == ((), ("init",))
    assert fake.commands == []


def pod_object(name, containers, secret):
    mounts = [{"name": "certs", "mountPath": f"/certs-of-{name}"}]
    return {
        "metadata": {"name": name, "namespace": "us-east-1", "uid": name},
        "status": {"phase": "Running"},
        "spec": {
            "containers": [{"name": container, "image": "db", "volumeMounts": mounts} for container in containers],
            "volumes": [{"name": "certs", "secret": {"secretName": secret}}],
        },
    }


MEMBER = pod_object("cockroachdb-0", ("proxy", "cockroachdb"), "cockroachdb.node")
CLIENT = pod_object("cockroachdb-client-secure", ("client",), "cockroachdb.client.root")


@pytest.mark.parametrize(
    ("objects", "location"),
    [
        ([MEMBER, CLIENT], ["cockroachdb-client-secure", "client"]),
        ([MEMBER, CLIENT | {"status": {"phase": "Succeeded"}}], ["cockroachdb-0", "cockroachdb"]),
    ],
)
def test_prefers_running_client_pod(plan, objects, location):
    fake = FakeCluster(REFUSAL, *objects)
    mesh = SimpleNamespace(fleet=SimpleNamespace(plan=plan), cluster=lambda region: fake)
    [attempt] = probe_second_init(mesh, replace(cockroachdb(plan), init=())).init
    assert attempt.refused is True
    [(_, *actual, _)] = fake.commands
    assert actual == location


def test_explains_missing_root_certificate(plan):
    stderr = b"ERROR: cannot load certificates.\nproblem with client cert for user root: not found\n"
    attempt = try_init(
        FakeCluster(ExecResult(1, b"", stderr)),
        planned_members(plan)[0],
        plan.database,
        ClientContainer("db", "db", "/certs"),
    )
    assert attempt.refused is None
    assert "cockroachdb.client.root" in attempt.detail


def test_uses_cluster_name_and_rpc_port(plan):
    plan = replace(plan, database=replace(plan.database, ports=(26257, 8080, 26258)))
    pod = pod_object("cockroachdb-0", ("db",), "node")
    pod["spec"]["containers"][0]["args"] = ["start", "--cluster-name", "prod", "--certs-dir=/tls/"]
    fake = FakeCluster(REFUSAL, pod)
    probe_second_init(SimpleNamespace(fleet=SimpleNamespace(plan=plan), cluster=lambda _: fake), cockroachdb(plan))
    host = f"--host={planned_members(plan)[0].name}:26258"
    assert fake.commands[0][-1][2:] == ["--certs-dir=/tls", host, "--cluster-name=prod"]
