"""When a kubelet counts as unreachable, and that no later request waits for it."""

import pickle
import threading
from datetime import timedelta
from unittest.mock import Mock

import pytest

from meshproof.kube.absence import ObservedCluster
from meshproof.kube.errors import ApiUnreachable, DeadlineExceeded, ExecFailed, KubeletUnreachable, NotRunning
from meshproof.kube.labels import OWNED
from meshproof.model.facts import Gap
from meshproof.model.fleet import ClusterHandle
from meshproof.model.verdict import GapReason
from meshproof.probes.runtime import kubelets
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.topologies import aws_calico

POD = ProbePod("us-east-1", "us-east-1-node-2", "meshproof", "probe", on_host=False)
LOST_STREAM = ExecFailed("Connection to remote host was lost.")
REFUSED = ExecFailed("error dialing backend: dial tcp 10.0.1.11:10250: connect: connection refused")


def pod_object(ready):
    return {"spec": {"nodeName": POD.node}, "status": {"conditions": [{"type": "Ready", "status": str(ready)}]}}


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr("meshproof.kube.cluster.Transport", lambda *_: Mock(proxy=None))
    cluster = ObservedCluster(ClusterHandle(POD.region, "", POD.region, timedelta(0)), (), aws_calico("unit").plan)
    cluster.get, cluster.ping_kubelet = Mock(return_value=pod_object(True)), Mock()
    cluster.view.peek = lambda *_: pod_object(True)
    return cluster


def first_command(cluster, run):
    with kubelets.watching_kubelet(cluster, POD):
        run()


@pytest.mark.parametrize(
    ("ping", "detail"), [(REFUSED, "10250: connect: connection refused"), (DeadlineExceeded("late"), "no answer")]
)
def test_an_unreachable_kubelet_is_asked_once(cluster, ping, detail):
    cluster.ping_kubelet.side_effect = ping
    with pytest.raises(KubeletUnreachable, match=f"kubelet of us-east-1-node-2 .*{detail}") as first:
        first_command(cluster, Mock(side_effect=LOST_STREAM))
    assert first.value.gap_reason is GapReason.UNOBSERVED
    assert str(pickle.loads(pickle.dumps(first.value))) == str(first.value)

    with pytest.raises(KubeletUnreachable):
        cluster.exec("kube-system", "coredns", ["true"])
    with pytest.raises(KubeletUnreachable):
        cluster.text("/api/v1/namespaces/kube-system/pods/coredns/log")
    cluster._transport.open_stream.assert_not_called()
    cluster._transport.request.assert_not_called()


def test_a_command_that_hangs_is_not_waited_for(cluster, monkeypatch):
    monkeypatch.setattr(kubelets, "GRACE_PERIOD", timedelta(0))
    aborted = threading.Event()
    cluster.ping_kubelet.side_effect = DeadlineExceeded("late")
    cluster.abort_streams = lambda pod: pod == POD.name and aborted.set()

    def hang():
        aborted.wait()
        raise LOST_STREAM

    with pytest.raises(KubeletUnreachable):
        first_command(cluster, hang)


@pytest.mark.parametrize(
    ("ping", "get"),
    [
        pytest.param(None, [pod_object(True)], id="another command works"),
        pytest.param(ExecFailed("forbidden", 403), [pod_object(True)], id="denied"),
        pytest.param(ExecFailed("too many requests", 429), [pod_object(True)], id="throttled"),
        pytest.param([DeadlineExceeded("late"), None], [pod_object(True)], id="the API server has just returned"),
        pytest.param(REFUSED, [pod_object(False)], id="the pod has stopped"),
        pytest.param(REFUSED, ApiUnreachable(POD.region, "GET", 0, "timed out"), id="the API server is away"),
    ],
)
def test_other_failures_are_not_the_kubelets(cluster, ping, get):
    cluster.ping_kubelet.side_effect, cluster.get.side_effect = ping, get
    with pytest.raises(ExecFailed, match="was lost"):
        first_command(cluster, Mock(side_effect=LOST_STREAM))
    assert not cluster.unreachable_kubelets


def test_a_healthy_kubelet_gets_no_further_request(cluster, monkeypatch):
    monkeypatch.setattr(kubelets, "GRACE_PERIOD", timedelta(hours=1))
    first_command(cluster, Mock())
    cluster.ping_kubelet.assert_not_called()


def test_only_a_node_without_a_probe_has_an_obstacle():
    def gap(node, next_check):
        return Gap(POD.region, "probe pod", "refused", node=node, next_check=next_check)

    gaps = gap(POD.node, "set probes.host_network"), gap("b", "set probes.labels"), gap("b", "other"), gap("c", "")
    assert ProbeSet("run", "meshproof", "", (POD,), gaps).obstacles() == (gaps[1],)


@pytest.mark.parametrize("mark", ["suspected_kubelets", "silent_nodes"])
def test_only_probe_pods_get_commands_while_a_kubelet_is_waited_for(cluster, mark):
    setattr(cluster, mark, {POD.node: KubeletUnreachable("no answer", "", GapReason.UNOBSERVED)})
    with pytest.raises((KubeletUnreachable, NotRunning)):
        cluster._require_kubelet("kube-system", "coredns")
    cluster.view.peek = lambda *_: pod_object(True) | {"metadata": {"labels": {OWNED: "true"}}}
    cluster._require_kubelet(POD.namespace, POD.name)
