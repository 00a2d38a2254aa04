"""Database pods are killed where a region is lost, and told to end only where that is what is asked for."""

from dataclasses import replace

import pytest

from analysis.core.fleet import Capability, OutageMode
from analysis.formation.members import database_of
from kube.errors import ApiError, ExecFailed
from provision.outages import OutageError, OutageOrder, kubernetes, pods, replicas, sigkill
from provision.outages.journaled import JournaledOutages
from provision.provider import allow_disruption

EAST = "us-east-1"
SELECTOR = "app=cockroachdb"


class Shell:
    """A command in a pod, and what it says first."""

    def __init__(self, name, log, said):
        self.name, self.log, self.said = name, log, said

    def first_line(self, deadline):
        return self.said

    def write(self, _data, deadline):
        self.log.append(f"killed {self.name}")

    def wait(self, deadline):
        raise ExecFailed("no status")

    def close(self):
        pass


class Api:
    """A cluster with a StatefulSet of three pods, which come and go as it says; `log` is what was done to them."""

    region = EAST

    def __init__(self, plan):
        self.base = f"/api/v1/namespaces/{plan.namespace(EAST)}/pods"
        self.scale = f"/apis/apps/v1/namespaces/{plan.namespace(EAST)}/statefulsets/{plan.service}/scale"
        self.namespace, self.names = plan.namespace(EAST), [f"{plan.service}-{number}" for number in range(3)]
        self.replicas, self.log, self.mute, self.spec = 3, [], "", {}

    def pod(self, name):
        metadata = {"name": name, "namespace": self.namespace, "uid": name}
        return {"metadata": metadata, "spec": {"containers": [{"name": "db"}], **self.spec}}

    def get(self, path, **parameters):
        if path == self.scale:
            spec = {"replicas": self.replicas} if self.replicas else {}
            return {"metadata": {}, "spec": spec, "status": {"selector": SELECTOR}}
        assert (path, parameters) == (self.base, {"labelSelector": SELECTOR})
        return {"items": [self.pod(name) for name in self.names], "metadata": {"resourceVersion": "1"}}

    def update(self, path, content):
        assert path == self.scale
        self.replicas = content["spec"]["replicas"]
        self.log.append(f"scaled to {self.replicas}")

    def delete(self, path, *, grace_seconds):
        assert grace_seconds is None
        self.log.append(f"told {path.removeprefix(self.base + '/')} to end")

    def watch(self, path, **_):
        assert path == self.base
        return iter([("DELETED", self.pod(name)) for name in self.names])

    def start(self, _namespace, name, _command, *, within, container):
        assert container == "db"
        return Shell(name, self.log, "" if name == self.mute else sigkill.READY)


@pytest.fixture
def api(fleet, connect):
    double = Api(database_of(fleet.plan))
    for module in (kubernetes, sigkill, pods, replicas):
        connect(module, double)
    return double


@pytest.fixture
def outages(fleet):
    allowed = allow_disruption(replace(fleet, capabilities=frozenset({Capability.DATABASE_PODS})), fleet.plan.name)
    found = JournaledOutages(allowed, kubernetes.KubernetesOutages(allowed).courses)
    yield found
    found.heal()


def test_a_region_is_lost_before_anybody_tells_its_pods_to_end(api, outages):
    assert outages.begin(OutageOrder(OutageMode.PODS, (EAST,))) == ()
    assert api.log == [*(f"killed {name}" for name in api.names), "scaled to 0"]
    outages.heal()
    assert api.replicas == 3


def test_one_pod_of_a_region_is_killed_and_made_anew(api, outages):
    assert outages.begin(OutageOrder(OutageMode.POD_EACH, (EAST,))) == ()
    assert api.log == [f"killed {api.names[0]}", f"told {api.names[0]} to end"]


def test_a_pod_that_is_shut_down_is_only_told(api, outages):
    (end,) = outages.begin(OutageOrder(OutageMode.SHUTDOWN, (EAST,)))
    assert end.pod == api.names[0]
    assert api.log == [f"told {api.names[0]} to end"]


def test_none_is_killed_where_one_cannot_be(api, outages):
    api.mute = api.names[-1]
    with pytest.raises(OutageError, match="no answer"):
        outages.begin(OutageOrder(OutageMode.PODS, (EAST,)))
    assert api.log == []


def test_processes_of_a_node_are_left_alone(api, outages):
    api.spec = {"hostPID": True}
    with pytest.raises(OutageError, match="hostPID"):
        outages.begin(OutageOrder(OutageMode.PODS, (EAST,)))
    assert api.log == []


def test_a_deletion_that_an_expired_watch_missed_is_found_by_listing(api, outages):
    def expired(*_, **__):
        del api.names[0]
        raise ApiError(EAST, "watch", 410, "too old resource version")

    api.watch, first = expired, api.names[0]
    assert [end.pod for end in outages.begin(OutageOrder(OutageMode.SHUTDOWN, (EAST,)))] == [first]
