"""Kubernetes' own reason for each state in which a pod or a workload can be down."""

from http import HTTPStatus

import pytest

from meshproof.kube.availability import Part, find_down
from meshproof.kube.errors import ApiError
from meshproof.kube.pod_status import pod_problem
from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.availability import State

PLAN = TOPOLOGIES["aws-calico"]("demo", database=True).plan
BEFORE, SINCE, LATER = (f"2027-01-02T0{hour}:00:00Z" for hour in (1, 2, 3))
RUNNING, CREATING = {"running": {}}, {"waiting": {"reason": "ContainerCreating"}}
BACK_OFF = {"waiting": {"reason": "CrashLoopBackOff"}}
EVENTS = "/api/v1/namespaces/kube-system/events"
COREDNS = "/apis/apps/v1/namespaces/kube-system/deployments/coredns"


def ready(status):
    return {"type": "Ready", "status": status, "lastTransitionTime": SINCE}


def pod(state=CREATING, last=None, conditions=(), is_ready="False", **status):
    owner = {"kind": "ReplicaSet", "name": "coredns-5d78", "controller": True}
    container = {"name": "main", "state": state, "lastState": last, "restartCount": 3}
    return {
        "metadata": {"namespace": "kube-system", "name": "coredns-5d78-x", "uid": "1", "ownerReferences": [owner]},
        "spec": {"nodeName": "n"},
        "status": {"conditions": [ready(is_ready), *conditions], "containerStatuses": [container], **status},
    }


def exited(reason, at=LATER):
    return {"terminated": {"reason": reason, "exitCode": 1, "finishedAt": at, "message": "a line of the log"}}


def event(reason, uid="1", at=LATER, message="why"):
    return {"involvedObject": {"uid": uid}, "reason": reason, "message": message, "lastTimestamp": at}


@pytest.mark.parametrize(
    ("unready", "events", "state"),
    [
        (pod(conditions=[{"type": "PodScheduled", "status": "False"}]), [], State.UNSCHEDULABLE),
        (pod(phase="Failed", reason="Evicted"), [], State.REJECTED),
        (pod({"waiting": {"reason": "ImagePullBackOff"}}), [], State.IMAGE_NOT_PULLED),
        (pod({"waiting": {"reason": "CreateContainerConfigError"}}), [], State.CANNOT_START),
        (pod(), [event("FailedMount")], State.VOLUME_MISSING),
        (pod(), [event("FailedCreatePodSandBox"), event("FailedMount", at=SINCE)], State.NO_SANDBOX),
        (pod(), [event("FailedMount", uid="of a predecessor")], State.STARTING),
        (pod(BACK_OFF, exited("OOMKilled")), [], State.OUT_OF_MEMORY),
        (pod(RUNNING, exited("OOMKilled")), [], State.OUT_OF_MEMORY),
        (pod(RUNNING, exited("OOMKilled", at=BEFORE)), [], State.NOT_READY),
        (pod(exited("Error")), [], State.CRASHING),
        (pod(initContainerStatuses=[{"name": "wait", "state": RUNNING}]), [], State.INITIALIZING),
        (pod(RUNNING), [event("FailedMount")], State.NOT_READY),
    ],
)
def test_state_of_a_pod(unready, events, state):
    problem = pod_problem(unready, events)
    assert (problem.state, problem.since) == (state, SINCE)
    assert "a line of the log" not in str(problem)


@pytest.mark.parametrize(
    ("reason", "cause"), [("FailedMount", State.VOLUME_MISSING), ("FailedCreatePodSandBox", State.NO_SANDBOX)]
)
def test_a_failed_setup_is_the_cause_only_until_the_pod_has_a_sandbox(reason, cause):
    def state(has_sandbox):
        condition = {"type": "PodReadyToStartContainers", "status": has_sandbox}
        return pod_problem(pod(conditions=[condition]), [event(reason)]).state

    assert (state("False"), state("True")) == (cause, State.STARTING)


def test_credentials_in_the_output_of_a_probe_are_masked():
    failed = event("Unhealthy", message="Readiness probe failed: postgresql://app:opensesame@db/")
    assert "app:REDACTED@db" in pod_problem(pod(RUNNING), [failed]).message


class Api:
    """Forbids every path that it was not given."""

    region = "us-east-1"

    def __init__(self, *pods, node="True", others=()):
        nodes = [{"metadata": {"name": "n"}, "status": {"conditions": [ready(node)]}}]
        self.objects = {"/api/v1/pods": pods, "/api/v1/nodes": nodes, **dict(others)}
        self.requests = []

    def get(self, path, **_query):
        self.requests.append(path)
        if path not in self.objects:
            raise ApiError(self.region, path, HTTPStatus.FORBIDDEN, "forbidden")
        return self.objects[path]

    items = get


def states(api):
    return [workload.problem.state for workload in find_down(api, PLAN, Part.DNS)]


@pytest.mark.parametrize("node", ["False", "Unknown"])
def test_a_pod_that_stays_ready_on_a_dead_node_is_down(node):
    assert states(Api(pod(RUNNING, is_ready="True"), node=node)) == [State.NODE_DOWN]


def test_ready_and_evicted_pods_need_only_the_view():
    api = Api(pod(RUNNING, is_ready="True"), pod(phase="Failed", reason="Evicted"))
    assert (states(api), api.requests) == ([], ["/api/v1/pods", "/api/v1/nodes"])


def test_events_are_optional():
    assert states(Api(pod(), others={EVENTS: [event("FailedMount")]})) == [State.VOLUME_MISSING]
    assert states(Api(pod())) == [State.STARTING]


def test_the_containers_of_a_dead_node_only_seem_to_run():
    assert states(Api(pod(RUNNING), node="Unknown")) == [State.NODE_DOWN]


@pytest.mark.parametrize(
    ("replicas", "text"), [(0, "has 0 replicas"), (2, 'has no pods (FailedCreate: "exceeded quota")')]
)
def test_workload_without_pods(replicas, text):
    failure = {"type": "ReplicaFailure", "reason": "FailedCreate", "message": "exceeded quota"}
    deployment = {
        "metadata": {"namespace": "kube-system", "name": "coredns"},
        "spec": {"replicas": replicas},
        "status": {"conditions": [failure]},
    }
    (down,) = find_down(Api(others={COREDNS: deployment}), PLAN, Part.DNS)
    assert str(down) == f"Deployment kube-system/coredns {text}"


def test_a_workload_that_cannot_be_read_is_not_down():
    assert states(Api()) == []


@pytest.mark.parametrize(("other", "expected"), [("etcd-1", [State.MISSING]), ("rke2-coredns-1", [])])
def test_the_dns_deployment_is_missing_unless_another_serves(other, expected):
    class WithoutDeployment(Api):
        def get(self, path, **query):
            if path == COREDNS:
                raise ApiError(self.region, path, HTTPStatus.NOT_FOUND, "not found")
            return super().get(path, **query)

    assert states(WithoutDeployment({"metadata": {"namespace": "kube-system", "name": other}})) == expected
