"""No pod with the database's labels is created where an object of the user's would select it."""

import pytest

from meshproof.kube.errors import ApiError, ProbeError
from meshproof.model.fleet import Capability
from meshproof.model.plan import DATABASE
from meshproof.probes import preflight
from meshproof.probes.observers.policy import pods
from meshproof.probes.observers.policy.removal import is_temporary, isolated
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.probe_pods import ProbeSet

LABELS = {"app": "cockroachdb"}
SELECTING = {
    "/api/v1/{}/services": {"selector": LABELS, "publishNotReadyAddresses": True},
    "/api/v1/{}/replicationcontrollers": {"selector": LABELS},
    "/apis/apps/v1/{}/replicasets": {"selector": {"matchLabels": LABELS}, "replicas": 0},
    "/apis/apps/v1/{}/statefulsets": {"selector": {"matchExpressions": [{"key": "app", "operator": "Exists"}]}},
    "/apis/policy/v1/{}/poddisruptionbudgets": {"selector": {}},
}


@pytest.fixture
def cluster(make_cluster):
    return make_cluster("us-east-1", {"/api/v1/pods": [], "/api/v1/nodes": []})


@pytest.fixture
def mesh(make_mesh, cluster, monkeypatch):
    monkeypatch.setattr(deploy, "start_when_ready", lambda *_: [])
    return make_mesh(cluster, capabilities=[Capability.POLICY])


def add(cluster, path, spec):
    cluster.collections[path.format("namespaces/meshproof")] = [{"metadata": {"name": "db"}, "spec": spec}]


def create_database_pod(mesh):
    test_pod = pods.define_test_pod(mesh.fleet, "us-east-1", "node", DATABASE)
    return test_pod.pod, pods.start_test_pods(mesh, ProbeSet("run", "meshproof", "", ()), [test_pod], [])[1]


@pytest.mark.parametrize("path", SELECTING)
def test_matching_selector_blocks_creation(mesh, cluster, path):
    add(cluster, path, SELECTING[path])
    message = f"{path.rpartition('/')[2]}/db in namespace meshproof would select"
    with pytest.raises(ProbeError, match=message):
        preflight.check(mesh)
    assert message in create_database_pod(mesh)[1][0].error
    assert not cluster.created


def test_unreadable_selectors_block_creation(mesh, cluster):
    cluster.collections["/api/v1/namespaces/meshproof/services"] = ApiError("us-east-1", "GET", 403, "forbidden")
    assert create_database_pod(mesh)[1]
    assert not cluster.created


@pytest.mark.parametrize("selector", [None, {}, LABELS | {"tier": "other"}])
def test_unselected_pod_is_created_with_readiness_gate(mesh, cluster, selector):
    add(cluster, "/api/v1/{}/services", {"selector": selector})
    preflight.check(mesh)
    create_database_pod(mesh)
    (pod,) = (body for _, body in cluster.created if body["kind"] == "Pod")
    assert pod["spec"]["readinessGates"]


def test_a_budget_for_every_pod_blocks_a_run_without_test_pods(make_mesh, cluster):
    add(cluster, "/apis/policy/v1/{}/poddisruptionbudgets", {"selector": {}})
    with pytest.raises(ProbeError, match="poddisruptionbudgets/db"):
        preflight.check(make_mesh(cluster))


def test_temporary_policy_is_scoped_and_deleted_on_interrupt(mesh, cluster):
    pod, _ = create_database_pod(mesh)
    cluster.collections[deploy.pod_path(pod)] = created = cluster.created.pop()[1]
    cluster.created.clear()
    with pytest.raises(KeyboardInterrupt), isolated(mesh, [pod]):
        raise KeyboardInterrupt
    ((path, policy),) = cluster.created
    assert policy["spec"]["podSelector"] == {"matchLabels": {"meshproof/owned": "true", "meshproof/pod": pod.name}}
    assert policy["metadata"]["ownerReferences"][0]["uid"] == created["metadata"]["uid"]
    assert cluster.deleted == [f"{path}/{pod.name}"]
    assert is_temporary(policy)
    assert not is_temporary(policy | {"spec": policy["spec"] | {"podSelector": {}}})
