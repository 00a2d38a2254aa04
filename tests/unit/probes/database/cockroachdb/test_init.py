"""A second init: what the program says, and what is known by it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from analysis.facts import COCKROACHDB, Database
from analysis.formation.members import planned_members
from kube.errors import PodGone
from kube.exec import Completed
from probes.database.cockroachdb.init import Shell, try_init
from probes.observers.formation.database import initialised_again
from tests.unit.analysis.formation.database_world import cockroachdb


class Pods:
    """Answers any command in the same way."""

    retries = 0

    def __init__(self, answer, *there):
        self._answer = answer
        self._there = list(there)
        self.commands = []

    def items(self, path):
        return self._there

    def exec(self, namespace, pod, command, *, container, within):
        self.commands.append((namespace, pod, container, command))
        if isinstance(self._answer, Exception):
            raise self._answer
        return self._answer


@pytest.mark.parametrize(
    ("answer", "refused"),
    [
        (Completed(1, b"", b'ERROR: cluster has already been initialized\nFailed running "init"\n'), True),
        (Completed(0, b"Cluster successfully initialized\n", b""), False),
        (Completed(1, b"", b"ERROR: cannot dial server.\n"), None),
        (PodGone("cockroachdb-0 is gone"), None),
    ],
)
def test_only_the_words_of_a_refusal_are_one(plan, answer, refused):
    pods = Pods(answer)
    trial = try_init(pods, planned_members(plan)[0], plan.database, Shell("client", "shell", "/certs"))
    assert trial.refused is refused
    assert trial.detail
    [(*place, command)] = pods.commands
    assert place == ["us-east-1", "client", "shell"]
    assert "--host=cockroachdb-0.cockroachdb.us-east-1.svc.cluster.local:26257" in command
    assert "--certs-dir=/certs" in command


REFUSAL = Completed(1, b"", b"ERROR: cluster has already been initialized\n")


def test_only_a_live_node_is_asked_to_be_initialised_again(plan):
    """A pod that still waits for its first init would take this one, and be a database of its own."""
    pods = Pods(REFUSAL)
    mesh = SimpleNamespace(fleet=SimpleNamespace(plan=plan), cluster=lambda region: pods)
    whole = cockroachdb(plan)
    joined = replace(whole, nodes=(replace(whole.nodes[0], live=False), *whole.nodes[1:]), init=())
    [trial] = initialised_again(mesh, joined).init
    assert (trial.pod, trial.refused) == ("cockroachdb-1", True)

    pods.commands.clear()
    unseen = initialised_again(mesh, Database(COCKROACHDB))
    assert (unseen.init, unseen.gaps[0].parts) == ((), ("init",))
    assert pods.commands == []


def pod_object(name, containers, secret):
    mounts = [{"name": "certs", "mountPath": f"/certs-of-{name}"}]
    return {
        "metadata": {"name": name},
        "status": {"phase": "Running"},
        "spec": {
            "containers": [{"name": container, "volumeMounts": mounts} for container in containers],
            "volumes": [{"name": "certs", "secret": {"secretName": secret}}],
        },
    }


MEMBER = pod_object("cockroachdb-0", ("proxy", "cockroachdb"), "cockroachdb.node")
CLIENT = pod_object("cockroachdb-client-secure", ("client",), "cockroachdb.client.root")


@pytest.mark.parametrize(
    ("there", "place"),
    [
        ([MEMBER, CLIENT], ["cockroachdb-client-secure", "client"]),
        ([MEMBER, CLIENT | {"status": {"phase": "Succeeded"}}], ["cockroachdb-0", "cockroachdb"]),
    ],
)
def test_it_is_tried_where_the_certificate_of_root_is(plan, there, place):
    pods = Pods(REFUSAL, *there)
    mesh = SimpleNamespace(fleet=SimpleNamespace(plan=plan), cluster=lambda region: pods)
    [trial] = initialised_again(mesh, replace(cockroachdb(plan), init=())).init
    assert trial.refused is True
    [(_, *found, _)] = pods.commands
    assert found == place


def test_a_certificate_that_is_rightly_missing_is_told_as_such(plan):
    said = b"ERROR: cannot load certificates.\nproblem with client cert for user root: not found\n"
    trial = try_init(
        Pods(Completed(1, b"", said)), planned_members(plan)[0], plan.database, Shell("db", "db", "/certs")
    )
    assert trial.refused is None
    assert "cockroachdb.client.root" in trial.detail
