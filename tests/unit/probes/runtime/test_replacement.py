"""Probe pods that are lost, and nodes that come, go or start no pod."""

import time
from concurrent.futures import CancelledError
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ApiError, PodGone, ProbeError
from meshproof.kube.nodes import UNSCHEDULABLE_TAINT
from meshproof.model.errors import ObservationError
from meshproof.model.facts.availability import State
from meshproof.probes.observers.inventory import exclusion_reason
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.replacement import misses_workloads, replace_lost_pods
from meshproof.scenarios.pod_churn import PodChurn

NAMESPACE = "/api/v1/namespaces/meshproof"
PODS = f"{NAMESPACE}/pods"
NODES = "/api/v1/nodes"


def node(name, ready="True"):
    return {"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}}


@pytest.fixture
def cluster(make_cluster, monkeypatch):
    cluster = make_cluster("us-east-1", {NODES: [node("east-1"), node("east-2")], NAMESPACE: {"metadata": {}}})

    def delete(path, **_):
        cluster.collections[PODS] = [pod for pod in cluster.items(PODS) if not path.endswith(pod["metadata"]["name"])]

    monkeypatch.setattr(cluster, "delete", delete)
    monkeypatch.setattr(deploy, "_start_listeners", lambda _cluster, pod, **_: replace(pod, tcp_port=1))
    return cluster


@pytest.fixture
def mesh(make_mesh, cluster):
    return make_mesh(cluster)


@pytest.mark.parametrize("index", [0, 1], ids=["pod", "host"])
@pytest.mark.parametrize(
    "lose",
    [
        lambda pods, pod: pods.remove(pod),
        lambda _pods, pod: pod["metadata"].update(deletionTimestamp="soon"),
        lambda _pods, pod: pod["status"].update(phase="Failed", reason="Evicted"),
        lambda _pods, pod: pod["status"]["containerStatuses"][0].update(restartCount=1),
    ],
    ids=["deleted", "terminating", "evicted by the kubelet", "restarted"],
)
def test_only_the_lost_pod_is_replaced(mesh, cluster, index, lose):
    before = deploy.deploy(mesh)
    lost = before.pods[index]
    lose(cluster.collections[PODS], next(pod for pod in cluster.items(PODS) if pod["metadata"]["name"] == lost.name))
    after = replace_lost_pods(mesh, before)
    successor = after.pods[index]
    assert set(before.pods) ^ set(after.pods) == {lost, successor}
    assert (successor.node, successor.on_host, successor.ready, after.gaps) == (lost.node, lost.on_host, True, ())
    assert {pod["metadata"]["name"] for pod in cluster.items(PODS)} == {pod.name for pod in after.pods}


def test_pod_that_is_evicted_while_it_starts_is_replaced(mesh, cluster):
    created = deploy.create_probe_pods(mesh)
    cluster.items(PODS)[0]["metadata"]["deletionTimestamp"] = "soon"
    before = deploy.wait_ready(mesh, created)
    after = replace_lost_pods(mesh, before)
    assert (len(before.gaps), len(after.gaps), len(after.pods)) == (1, 0, len(created.pods))


def test_probe_pods_follow_the_nodes(mesh, cluster):
    before = deploy.deploy(mesh)
    cluster.collections[NODES] = [node("east-2", ready="Unknown"), node("east-3")]
    after = replace_lost_pods(mesh, before)
    assert ({pod.node for pod in after.pods}, [gap.node for gap in after.gaps]) == ({"east-3"}, ["east-2"])
    cluster.collections[NODES] = [node("east-2"), node("east-3")]
    recovered = replace_lost_pods(mesh, after)
    assert ({pod.node for pod in recovered.pods}, recovered.gaps) == ({"east-2", "east-3"}, ())


def test_check_that_needs_a_pod_learns_why_a_region_has_none(mesh, cluster):
    before = deploy.deploy(mesh)
    cluster.collections[NODES] = [node("east-1", ready="Unknown")]
    with pytest.raises(ObservationError, match="east-1 is not Ready"):
        PodChurn(mesh, replace_lost_pods(mesh, before)).probe_pods(on_host=False, inside="us-east-1")


def test_unreadable_cluster_keeps_its_pods(mesh, cluster):
    before = deploy.deploy(mesh)
    cluster.collections[NODES] = ApiError("us-east-1", "GET", 500, "etcd is down")
    assert replace_lost_pods(mesh, before) == before


def waiting(reason):
    return {"phase": "Pending", "containerStatuses": [{"state": {"waiting": {"reason": reason}}}]}


FULL = {"phase": "Failed", "reason": "OutOfpods", "message": "the node is full"}


def deploy_with(status, mesh, cluster, *nodes, event="", on_host=False):
    """Give the pods of some nodes a status and a warning; those with hostNetwork only if `on_host`."""
    created = deploy.create_probe_pods(mesh)
    events = cluster.collections[f"{NAMESPACE}/events"] = []
    for pod in cluster.items(PODS):
        if pod["spec"]["nodeName"] in nodes and (on_host or not pod["spec"].get("hostNetwork")):
            pod["status"] = status
            events.append({"metadata": {}, "type": "Warning", "involvedObject": pod["metadata"], "reason": event})
    return deploy.wait_ready(mesh, created)


@pytest.mark.parametrize(
    ("status", "event", "state", "watched_s"),
    [
        pytest.param(FULL, "", State.REJECTED, 20, id="full"),
        pytest.param({"phase": "Failed", "reason": "Evicted"}, "", State.REJECTED, 20, id="DiskPressure"),
        pytest.param(waiting("ErrImagePull"), "", State.IMAGE_NOT_PULLED, 20, id="image"),
        pytest.param({"phase": "Pending"}, "", State.KUBELET_SILENT, 20, id="hung kubelet"),
        pytest.param(waiting("ContainerCreating"), "FailedCreatePodSandBox", State.NO_SANDBOX, 30, id="no CNI"),
        pytest.param(waiting("ContainerCreating"), "", State.STARTING, 90, id="slow pull, or no events"),
    ],
)
def test_node_that_starts_no_pod_leaves_no_gap(mesh, cluster, status, event, state, watched_s):
    cluster.watch = Mock(wraps=cluster.watch)
    probe_set = deploy_with(status, mesh, cluster, "east-2", event=event)
    assert ({pod.node for pod in probe_set.pods}, probe_set.gaps) == ({"east-1"}, ())
    assert [(node.name, node.problem.state) for node in probe_set.unprobed] == [("east-2", state)]
    assert sum(call.kwargs["within"].seconds for call in cluster.watch.call_args_list) == watched_s
    assert replace_lost_pods(mesh, probe_set, redeploy=True) == probe_set


def test_node_is_probed_again_once_its_pod_has_started(mesh, cluster):
    status = {"phase": "Pending"}
    probe_set = deploy_with(status, mesh, cluster, "east-2")
    status |= next(pod["status"] for pod in cluster.items(PODS) if pod["spec"]["nodeName"] == "east-1")
    after = replace_lost_pods(mesh, probe_set, redeploy=True)
    assert ({pod.node for pod in after.pods}, after.unprobed) == ({"east-1", "east-2"}, ())


def test_a_workload_that_is_scheduled_after_the_probe_pods_is_entered(mesh, monkeypatch):
    workload_nodes = Mock(return_value=set())
    monkeypatch.setattr(deploy, "nodes_to_enter", workload_nodes)
    monkeypatch.setattr("meshproof.probes.runtime.replacement.nodes_to_enter", workload_nodes)
    before = deploy.deploy(mesh)
    assert not misses_workloads(mesh, before)
    workload_nodes.return_value = {"east-2", "a node without probe pods"}
    assert misses_workloads(mesh, before)
    after = replace_lost_pods(mesh, before, redeploy=True)
    assert set(after.pods) - set(before.pods) == {after.entering("us-east-1", "east-2")}
    assert not misses_workloads(mesh, after)
    workload_nodes.side_effect = ProbeError("connection refused")
    assert not misses_workloads(mesh, before)


def test_pods_that_fit_nowhere_are_no_fault_of_the_nodes(mesh, cluster):
    probe_set = deploy_with(FULL, mesh, cluster, "east-1", "east-2")
    assert ([gap.node for gap in probe_set.gaps], probe_set.unprobed) == (["east-1", "east-2"], ())


def test_image_that_no_node_can_pull_is_an_input_error(mesh, cluster):
    cluster.collections[NODES].append(node("east-3", ready="Unknown"))
    with pytest.raises(ProbeError, match=r"set probes\.image"):
        deploy_with(waiting("ErrImagePull"), mesh, cluster, "east-1", "east-2", on_host=True)


def test_run_goes_on_if_no_pod_gets_a_sandbox(mesh, cluster):
    status = waiting("ContainerCreating")
    probe_set = deploy_with(status, mesh, cluster, "east-1", "east-2", event="FailedCreatePodSandBox")
    assert (probe_set.pods, len(probe_set.unprobed)) == ((), 2)
    assert "has no pod sandbox" in str(probe_set.absence("us-east-1"))


@pytest.mark.parametrize(("ready", "grace"), [("True", deploy.GRACE_SECONDS), ("False", 0)])
def test_removal_does_not_depend_on_a_kubelet_that_is_down(mesh, cluster, ready, grace):
    probe_set = deploy.deploy(mesh)
    first, cluster.delete = probe_set.pods[0], Mock()
    for pod in cluster.items(PODS):
        pod["status"]["conditions"] = [{"type": "Ready", "status": ready}]
    deploy.remove(mesh, probe_set)
    cluster.delete.assert_any_call(deploy.pod_path(first), grace_seconds=grace)


CORDONS = {
    "kubectl": {"unschedulable": True},
    "Cluster Autoscaler": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler"}]},
    "Karpenter": {"taints": [{"key": "karpenter.sh/disrupted"}]},
}


@pytest.mark.parametrize("redeploy", [False, True])
@pytest.mark.parametrize("spec", CORDONS.values(), ids=CORDONS)
def test_no_pod_returns_to_a_drained_node(mesh, cluster, spec, redeploy):
    before = deploy.deploy(mesh)
    drained = cluster.collections[NODES][0] = node("east-1") | {"spec": spec}
    assert replace_lost_pods(mesh, before, redeploy=redeploy) == before

    cluster.delete(deploy.pod_path(before.pods[0]))
    with pytest.raises(ObservationError, match="has been drained"):
        PodChurn(mesh, before).start("us-east-1", "east-1")
    after = replace_lost_pods(mesh, before, redeploy=redeploy)
    assert (after.pods, after.gaps) == (before.pods[2:], ())
    assert len(cluster.items(PODS)) == len(before.pods) - 1
    assert exclusion_reason(mesh.fleet.plan.regions[0], drained, after) == "cordoned"

    del drained["spec"]
    assert len(replace_lost_pods(mesh, after, redeploy=redeploy).pods) == len(before.pods)


def cordon(age):
    """Return the spec of a node that was cordoned `age` seconds ago. With None, its taint has yet to be added."""
    added = (datetime.now(UTC) - timedelta(seconds=age or 0)).strftime("%FT%TZ")
    taint = {"key": UNSCHEDULABLE_TAINT, "effect": "NoSchedule", "timeAdded": added}
    return {"unschedulable": True, "taints": [] if age is None else [taint]}


@pytest.mark.parametrize("age", [None, 0])
@pytest.mark.parametrize("during_creation", [False, True])
def test_no_test_pod_stays_on_a_node_whose_pods_a_drain_has_listed(mesh, cluster, monkeypatch, during_creation, age):
    before, create = deploy.deploy(mesh), cluster.create
    drained = cluster.collections[NODES][0]
    drained["spec"] = {} if during_creation else cordon(age)

    def cordon_and_create(path, body):
        assert during_creation
        drained["spec"] = cordon(age)
        return create(path, body)

    monkeypatch.setattr(cluster, "create", cordon_and_create)
    monkeypatch.setattr(time, "sleep", lambda _: cluster.delete(deploy.pod_path(before.pods[0])))  # a late eviction
    with pytest.raises(PodGone, match="has been drained"):
        PodChurn(mesh, before).start("us-east-1", "east-1")
    assert {pod["metadata"]["name"] for pod in cluster.items(PODS)} == {pod.name for pod in before.pods[1:]}


@pytest.mark.usefixtures("fake_clock")
@pytest.mark.parametrize(
    ("spec", "waits"),
    [({}, False), (cordon(60), False), (CORDONS["Karpenter"], False), (cordon(None), True), (cordon(-86400), True)],
    ids=["schedulable", "old cordon", "Karpenter", "new cordon", "the cluster's clock is ahead"],
)
def test_cordon_without_an_eviction_admits_test_pods(mesh, cluster, monkeypatch, spec, waits):
    before = deploy.deploy(mesh)
    cluster.collections[NODES][0]["spec"] = spec
    monkeypatch.setattr(time, "sleep", sleep := Mock(wraps=time.sleep))
    assert PodChurn(mesh, before).start("us-east-1", "east-1").ready
    assert sleep.called is waits


def test_interruption_ends_the_wait_for_an_eviction(mesh, cluster, monkeypatch):
    before = deploy.deploy(mesh)
    cluster.collections[NODES][0]["spec"] = cordon(0)
    cluster.cancel = Mock()
    monkeypatch.setattr(time, "sleep", lambda _: mesh.cancel())
    with pytest.raises(CancelledError):
        PodChurn(mesh, before).start("us-east-1", "east-1")


@pytest.mark.parametrize(
    ("cordoned", "database", "probed"),
    [(1, "east-2", {"east-2"}), (1, "east-1", {"east-1", "east-2"}), (2, "east-1", {"east-1", "east-2"})],
    ids=["skipped", "it has a database pod", "there is no other"],
)
def test_node_that_is_cordoned_before_the_run(mesh, cluster, cordoned, database, probed):
    for cordoned_node in cluster.collections[NODES][:cordoned]:
        cordoned_node["spec"] = CORDONS["kubectl"]
    member = {"metadata": {"name": "cockroachdb-0", "namespace": "us-east-1"}, "spec": {"nodeName": database}}
    cluster.collections["/api/v1/pods"] = [member]
    assert {pod.node for pod in deploy.deploy(mesh).pods} == probed


def test_pods_have_a_controller_that_expires(mesh, cluster):
    probe_set = deploy.deploy(mesh)
    job, template, *pods = (body for _, body in cluster.created)
    expiry = {"parallelism": 0, "activeDeadlineSeconds": probe_set.ttl.total_seconds(), "ttlSecondsAfterFinished": 0}
    assert job["spec"].items() >= expiry.items()
    assert [reference["uid"] for reference in template["metadata"]["ownerReferences"]] == [job["metadata"]["uid"]]
    for metadata in (pod["metadata"] for pod in pods):
        (owner,) = metadata["ownerReferences"]
        assert (owner["uid"], owner["controller"]) == (template["metadata"]["uid"], True)
        assert metadata["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "true"
