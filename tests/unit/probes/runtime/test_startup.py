"""When a run goes on without a kubelet that does not respond, and how that is confirmed."""

import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import DeadlineExceeded
from meshproof.model.availability import State
from meshproof.model.fleet import Capability
from meshproof.probes.runtime import deploy, kubelets, startup

pytestmark = pytest.mark.slow

PODS = "/api/v1/namespaces/meshproof/pods"
LATE = "east-2"
NO_STATUS = {"phase": "Pending"}
PULLING = {"phase": "Pending", "containerStatuses": [{"state": {"waiting": {"reason": "ContainerCreating"}}}]}


@pytest.fixture
def cluster(make_cluster):
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    nodes = [{"metadata": {"name": name}, "status": ready} for name in ("east-1", LATE)]
    cluster = make_cluster("us-east-1", {"/api/v1/nodes": nodes, "/api/v1/namespaces/meshproof": {"metadata": {}}})
    cluster.suspected_kubelets, cluster.ping_kubelet = {}, Mock(side_effect=DeadlineExceeded("late"))
    return cluster


@pytest.fixture
def mesh(make_mesh, cluster):
    return make_mesh(cluster, capabilities={Capability.PROBE_PODS})


@pytest.fixture
def start(mesh, cluster, monkeypatch):
    """Return a function that starts two pods. The second waits for `start.release`, and then gets `outcome`."""
    monkeypatch.setattr(startup, "QUIET_PERIOD", timedelta(milliseconds=1))
    release = threading.Event()

    def started(pod):
        return replace(pod, address=IPv4Address("127.0.0.1"), tcp_port=1)

    def start(status, outcome=None):
        def wait_ready(_clusters, created, on_started):
            first, late = created.pods
            on_started(started(first))
            release.wait()
            if outcome:
                return deploy.with_outcomes(created, {first.identity: started(first)}, {late: outcome(late)})
            return replace(created, pods=(started(first), started(late)))

        monkeypatch.setattr(deploy, "wait_ready", wait_ready)
        created = deploy.create_probe_pods(mesh)
        if status:
            cluster.collections[PODS][[pod["spec"]["nodeName"] for pod in cluster.collections[PODS]].index(LATE)] |= {
                "status": status
            }
        return startup.start_probe_pods(mesh, created, executor)

    start.release = release.set
    with ThreadPoolExecutor() as executor:
        yield start
        release.set()


def ignored(_pod):
    return deploy.state_if_kubelet_is_silent(
        {"metadata": {}, "spec": {"nodeName": LATE}, "status": NO_STATUS}
    ).as_error()


@pytest.mark.parametrize(("outcome", "is_confirmed"), [(ignored, True), (None, False)], ids=["silent", "slow"])
def test_a_kubelet_that_posts_no_status_is_assumed_to_be_silent(start, mesh, outcome, is_confirmed):
    result = start(NO_STATUS, outcome)
    assert not result.final.done()
    assert [pod.node for pod in result.assumed.pods] == ["east-1"]
    assert [(node.name, node.problem.state) for node in result.assumed.unprobed] == [(LATE, State.KUBELET_SILENT)]
    start.release()
    assert result.matches(result.await_final(mesh)) is is_confirmed


@pytest.mark.parametrize("is_closed", [True, False], ids=["closed", "slow"])
def test_a_kubelet_that_runs_no_command_is_assumed_to_be_unreachable(start, mesh, cluster, is_closed):
    result = start(None, (lambda pod: kubelets.suspect_kubelet(cluster, pod)) if is_closed else None)
    assert not result.final.done()
    assert [gap.node for gap in result.assumed.obstacles()] == list(cluster.suspected_kubelets) == [LATE]
    assert not cluster.unreachable_kubelets  # the first command goes on
    start.release()
    assert result.matches(result.await_final(mesh)) is is_closed
    assert not cluster.suspected_kubelets


@pytest.mark.parametrize("status", [PULLING, None], ids=["pulls its image", "runs a command"])
def test_a_pod_whose_kubelet_responds_is_waited_for(start, mesh, cluster, monkeypatch, status):
    cluster.ping_kubelet.side_effect = None
    assume_failures = startup._assume_failures
    monkeypatch.setattr(startup, "_assume_failures", lambda *given: assume_failures(*given) or start.release())
    result = start(status)
    assert [pod.node for pod in result.assumed.pods] == ["east-1", LATE]
    assert result.matches(result.await_final(mesh))
    assert not cluster.suspected_kubelets


def test_an_interrupted_run_does_not_wait_for_the_kubelet(start):
    result = start(NO_STATUS)
    with pytest.raises(CancelledError):
        result.await_final(Mock(cancelled=True))


def test_the_last_probe_pod_of_a_region_is_waited_for(start, monkeypatch):
    def other_kind(pod):
        start.release()
        return pod.node

    monkeypatch.setattr(startup, "_kind", other_kind)
    assert len(start(NO_STATUS).assumed.pods) == 2
