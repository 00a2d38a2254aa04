"""The lifecycle of probe pods, and the RBAC preflight check."""

from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from meshproof.cli.main import main
from meshproof.kube.errors import ApiError, ProbeError
from meshproof.model.cni import Cni
from meshproof.model.facts import Policies
from meshproof.model.fleet import Capability, PodSettings
from meshproof.probes import preflight
from meshproof.probes.preflight import MissingPermissions
from meshproof.probes.runtime import deploy, rbac
from meshproof.probes.runtime.namespace import API_SERVICES
from meshproof.probes.runtime.probe_pods import ProbePod
from tests.topologies import vary

NAMESPACE = "/api/v1/namespaces/meshproof"
PODS = f"{NAMESPACE}/pods"


def node(name, ready="True"):
    return {"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}}


@pytest.fixture
def cluster(make_cluster):
    return make_cluster("us-east-1", {"/api/v1/nodes": [node("east-1"), node("east-2")], NAMESPACE: {"metadata": {}}})


@pytest.fixture
def mesh(make_mesh, cluster):
    return make_mesh(cluster)


def stop(cluster, probe_set):
    for pod in probe_set.pods:
        cluster.local.run({"op": "stop", "name": pod.listener_name})


def test_deploys_on_every_ready_node(mesh, cluster):
    probe_set = deploy.deploy(mesh, per_node=2)
    try:
        assert [(pod.node, pod.on_host) for pod in probe_set.pods] == [
            (name, on_host) for name in ("east-1", "east-2") for on_host in (False, False, True)
        ]
        assert all(pod.ready for pod in probe_set.pods)
        assert len({pod.identity for pod in probe_set.pods}) == 6
        (row,) = cluster.local.probe("tcp", list(probe_set.pods[0].control))
        assert row["outcome"] == "open"
        assert deploy.wait_ready(mesh, probe_set) is probe_set
    finally:
        stop(cluster, probe_set)


def test_pods_outlive_a_series_of_outages(mesh, monkeypatch):
    manifests, ttl = [], timedelta(hours=9)
    monkeypatch.setattr(
        deploy.PodBatch, "create", lambda _batch, _cluster, manifest: manifests.append(manifest["spec"])
    )
    probe_set = deploy.create_probe_pods(mesh, ttl=ttl)
    assert datetime.fromisoformat(probe_set.expires) > datetime.now(UTC) + timedelta(hours=8)
    assert {(spec["activeDeadlineSeconds"], spec["containers"][0]["command"][-1]) for spec in manifests} == {
        (32400, "32400")
    }


def test_restore_restarts_listeners(mesh, cluster):
    probe_set = deploy.deploy(mesh)
    stop(cluster, probe_set)
    restored = deploy.restore(mesh, probe_set)
    try:
        outcomes = [cluster.local.probe("tcp", list(pod.control))[0]["outcome"] for pod in restored.pods]
        assert outcomes == ["open"] * len(probe_set.pods)
    finally:
        stop(cluster, restored)


def test_unready_node_gets_no_pod(mesh, cluster):
    cluster.collections["/api/v1/nodes"].append(node("east-3", ready="Unknown"))
    probe_set = deploy.create_probe_pods(mesh)
    assert {pod.node for pod in probe_set.pods} == {"east-1", "east-2"}
    assert ([node.name for node in probe_set.unprobed], probe_set.gaps) == (["east-3"], ())


def test_rejected_host_probe_is_a_gap(mesh, cluster, monkeypatch):
    create = cluster.create

    def refuse_host(path, body):
        if body["kind"] == "Pod" and body["spec"].get("hostNetwork"):
            raise ApiError("us-east-1", "POST", 403, "violates PodSecurity")
        return create(path, body)

    monkeypatch.setattr(cluster, "create", refuse_host)
    probe_set = deploy.create_probe_pods(mesh)
    assert not probe_set.on_hosts()
    assert len(probe_set.on_pods()) == 2
    assert "violates PodSecurity" in probe_set.gaps[0].error


def test_reports_termination_reason(mesh, cluster):
    probe_set = deploy.create_probe_pods(mesh)
    waiting = {"reason": "StartError", "message": "python3: not found"}
    for pod in cluster.collections[PODS]:
        pod["status"] = {"phase": "Failed", "containerStatuses": [{"state": {"terminated": waiting}}]}
    with pytest.raises(ProbeError, match=r"the pod terminated .Failed.: StartError: python3: not found"):
        deploy.wait_ready(mesh, probe_set, timedelta(seconds=1))


def test_skips_region_without_pods(make_mesh, make_cluster, cluster):
    other = make_cluster("us-east-2", {"/api/v1/nodes": [], NAMESPACE: {"metadata": {}}})
    other.watch = lambda *_, **__: pytest.fail("there is nothing to wait for")
    mesh = make_mesh(cluster, other)
    probe_set = deploy.deploy(mesh)
    stop(cluster, probe_set)
    assert {pod.region for pod in probe_set.pods} == {"us-east-1"}


def test_cleans_up_when_no_pod_is_ready(mesh, cluster, monkeypatch):
    monkeypatch.setattr(deploy, "_start_region", lambda *_, **__: [])
    with pytest.raises(ProbeError):
        deploy.deploy(mesh)
    assert [path.split("/")[-2] for path in cluster.deleted] == ["pods"] * 4 + ["jobs"]


@pytest.mark.parametrize("existed", [False, True], ids=["created", "left by another run"])
@pytest.mark.parametrize("user", [None, "concurrent run", "foreign pod", "made permanent"])
def test_removes_only_unused_temporary_namespace(mesh, cluster, existed, user):
    namespace = owned("meshproof")
    cluster.collections[NAMESPACE] = namespace if existed else None
    probe_set = deploy.create_probe_pods(mesh)
    cluster.collections[NAMESPACE] = namespace
    for pod in cluster.collections[PODS]:
        pod["metadata"]["deletionTimestamp"] = "2026-11-22T10:00:00Z"
    others = {"concurrent run": [owned("other", hours=1)], "foreign pod": [{"metadata": {"name": "web"}}]}
    cluster.collections[PODS] += others.get(user, [])
    if user == "made permanent":
        namespace["metadata"]["labels"][deploy.OWNED] = "false"
    deploy.remove(mesh, probe_set)
    assert (NAMESPACE in cluster.deleted) is (user is None)


def test_removes_a_namespace_whose_creation_got_no_response(mesh, cluster, monkeypatch):
    def lose_response(_path, _body):
        cluster.collections.update({NAMESPACE: owned("meshproof"), PODS: []})
        raise ApiError("us-east-1", "POST", 0, "connection reset")

    cluster.collections[NAMESPACE] = None
    monkeypatch.setattr(cluster, "create", lose_response)
    with pytest.raises(ProbeError, match="connection reset"):
        deploy.create_probe_pods(mesh)
    assert NAMESPACE in cluster.deleted


@pytest.mark.parametrize(
    ("errors", "final"),
    [
        ([("ErrImagePull", "401 Unauthorized")], True),
        ([("ImagePullBackOff", 'Back-off pulling image "python"')], True),
        ([("ErrImagePull", "pull QPS exceeded"), ("ImagePullBackOff", 'Back-off pulling image "python"')], False),
    ],
)
def test_pull_failure_ends_the_wait_unless_transient(mesh, cluster, errors, final):
    probe_set = deploy.create_probe_pods(mesh)
    pod = cluster.collections[PODS][0]
    statuses = [{"containerStatuses": [{"state": {"waiting": {"reason": r, "message": m}}}]} for r, m in errors]
    cluster.watch = lambda *_, **__: (("MODIFIED", pod | {"status": status}) for status in (*statuses, pod["status"]))
    [(_, result)] = deploy.start_when_ready(cluster, probe_set.pods[:1], "", timedelta(), lambda *_: "started")
    assert ("probes.pull_secret to a Secret in namespace meshproof" if final else "started") in str(result)


def test_removes_only_pods_of_the_run(mesh, cluster):
    probe_set = deploy.create_probe_pods(mesh)
    cluster.collections[PODS].append({"metadata": {"name": "unowned"}})
    cluster.collections[PODS].append(owned("other-run", hours=1))
    deploy.remove(mesh, probe_set)
    jobs, owner = cluster.created[0]
    assert cluster.deleted.pop() == f"{jobs}/{owner['metadata']['name']}"
    assert sorted(cluster.deleted) == sorted(f"{PODS}/{pod.name}" for pod in probe_set.pods)


def owned(name, hours=None, run="another"):
    labels = {deploy.OWNED: "true", deploy.RUN: run}
    metadata = {"name": name, "namespace": "meshproof", "uid": f"uid-{name}", "labels": labels, "annotations": {}}
    if hours is not None:
        metadata["annotations"][deploy.EXPIRES] = (datetime.now(UTC) + timedelta(hours=hours)).isoformat()
    return {"metadata": metadata, "spec": {}, "status": {"phase": "Running"}}


def test_deletes_only_expired_owned_pods(mesh, cluster):
    cluster.collections[PODS] = [
        owned("crashed", hours=-1),
        owned("alive", hours=1),
        owned("undated"),
        {"metadata": {"name": "unowned", "annotations": {deploy.EXPIRES: "2020-01-01T00:00:00Z"}}},
    ]
    assert deploy.delete_expired(mesh) == ("us-east-1/meshproof/crashed", "us-east-1/meshproof/undated")
    assert cluster.deleted == [f"{PODS}/crashed", f"{PODS}/undated"]


def test_keeps_expired_namespace_for_this_run(mesh, cluster):
    cluster.collections[PODS] = []
    cluster.collections[NAMESPACE] = owned("meshproof", hours=-1)
    assert deploy.delete_expired(mesh) == ()
    assert not cluster.deleted


def test_pod_probe_meets_restricted_profile(mesh):
    pod = ProbePod("us-east-1", "east-1", "meshproof", "p", on_host=False)
    spec = deploy.pod_manifest(mesh.fleet, pod, "run", "2026-11-22T10:00:00+00:00")["spec"]
    security = spec["containers"][0]["securityContext"]
    assert spec["securityContext"]["runAsNonRoot"] is True
    assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert security["capabilities"] == {"drop": ["ALL"]}
    assert security["allowPrivilegeEscalation"] is False
    assert security["readOnlyRootFilesystem"] is True
    assert spec["automountServiceAccountToken"] is False
    assert "hostNetwork" not in spec


def test_host_probe_has_only_net_raw(mesh):
    pod = ProbePod("us-east-1", "east-1", "meshproof", "p", on_host=True)
    spec = deploy.pod_manifest(mesh.fleet, pod, "run", "2026-11-22T10:00:00+00:00")["spec"]
    assert spec["hostNetwork"] is True
    assert spec["tolerations"] == [{"operator": "Exists"}]
    assert spec["containers"][0]["securityContext"]["capabilities"] == {"drop": ["ALL"], "add": ["NET_RAW"]}
    assert "sysctls" not in spec["securityContext"]


def test_host_probes_require_capability(make_mesh, cluster):
    assert not deploy.create_probe_pods(make_mesh(cluster, capabilities=())).on_hosts()


def test_uses_configured_image_and_pull_secret(mesh):
    fleet = replace(mesh.fleet, probe_image="registry.example/python:3.12", pod_settings=PodSettings(("pull",)))
    pod = ProbePod("us-east-1", "east-1", "meshproof", "p", on_host=False)
    spec = deploy.pod_manifest(fleet, pod, "run", "")["spec"]
    assert spec["containers"][0]["image"] == "registry.example/python:3.12"
    assert spec["imagePullSecrets"] == [{"name": "pull"}]


@pytest.mark.parametrize("name", ["node-1", "ip-10-0-1-11.ec2.internal", "n" * 80, "UPPER.case"])
def test_pod_names_are_unique_dns_labels(name):
    pod_name = deploy.pod_name("20261122T090000Z-demo-abc123", name, "host")
    assert len(pod_name) <= 63
    assert pod_name == pod_name.lower()
    assert "." not in pod_name
    assert "abc123" in pod_name
    assert pod_name != deploy.pod_name("20261122T090000Z-demo-abc123", name + "x", "host")


def test_long_run_id_is_valid_label():
    label = deploy.run_label("20261122T090000Z-" + "x" * 60 + "-abc123")
    assert len(label) <= 63
    assert label.endswith("abc123")
    assert label[0].isalnum()


# --- preflight --------------------------------------------------------------------------------------------------------


@pytest.fixture
def calico_pods(cluster):
    metadata = {"name": "calico-node-a", "namespace": "kube-system", "labels": {"k8s-app": "calico-node"}}
    spec = {"hostNetwork": True, "containers": [{"name": "calico-node"}]}
    cluster.collections["/api/v1/pods"] = [{"metadata": metadata, "spec": spec, "status": {"phase": "Running"}}]


def test_preflight_passes(mesh, calico_pods):
    preflight.check(mesh)


@pytest.mark.parametrize(
    ("denied", "message"),
    [
        (("list", "nodes"), "list nodes at the cluster scope"),
        (("list", "ippools"), "list ippools.crd.projectcalico.org at the cluster scope"),
        (("create", "pods"), "create pods in namespace meshproof"),
        (("create", "pods/exec"), "create pods/exec in namespace kube-system"),
        (("list", "pods"), "list pods at the cluster scope"),
    ],
)
def test_preflight_names_permission_and_remedy(mesh, cluster, calico_pods, denied, message):
    cluster.denied.add(denied)
    with pytest.raises(MissingPermissions) as caught:
        preflight.check(mesh)
    assert message in str(caught.value)
    assert "meshproof rbac FILE --region us-east-1 --apply" in str(caught.value)


@pytest.mark.parametrize("namespace", ["kube-system", "calico-system"])
def test_remedy_uses_calico_namespace(mesh, cluster, calico_pods, namespace, pytestconfig, monkeypatch):
    """Real-Calico case 13: installed from its manifest, Calico has no namespace calico-system."""
    cluster.collections["/api/v1/pods"][0]["metadata"]["namespace"] = namespace
    cluster.denied_in.add(("create", "pods/exec", namespace))
    with pytest.raises(MissingPermissions) as caught:
        preflight.check(mesh)
    remedy = str(caught.value).partition("remedy")[2].strip()
    cluster.collections[f"{NAMESPACE}/pods"] = []
    cluster.collections["/api/v1/namespaces/us-east-1/pods"] = []
    file, applied = str(pytestconfig.rootpath / "examples/environments/aws-calico.yaml"), []
    monkeypatch.setattr("meshproof.cli.commands.access.administrator", lambda _handle: nullcontext(cluster))
    monkeypatch.setattr("meshproof.cli.commands.access.read_policies", lambda _clusters: Policies((), ()))
    monkeypatch.setattr("meshproof.cli.commands.access.list_config_maps", lambda _cluster, _plan: ())
    monkeypatch.setattr(rbac, "serves_admission_policies", bool)
    monkeypatch.setattr(rbac, "apply", lambda _cluster, _installation, objects: applied.extend(objects) or [])
    assert main([word.replace("FILE", file) for word in remedy.split()[1:]]) == 0
    namespaces = {resource["metadata"].get("namespace") for resource in applied} - {"us-east-1"}
    assert namespaces == {None, "meshproof", "kube-system", namespace}


@pytest.mark.parametrize("groups", [(), ("cilium.io",)])
def test_policies_of_another_engine_need_permission_only_if_served(mesh, cluster, calico_pods, groups):
    mesh.fleet = replace(mesh.fleet, capabilities=mesh.fleet.capabilities | {Capability.POLICY})
    cluster.groups += groups
    cluster.denied.add(("list", "ciliumnetworkpolicies"))
    missing = preflight._missing_permissions(mesh, cluster)
    assert [rule.group for rule in missing] == list(groups)


def test_missing_namespace_requires_create(mesh, cluster, calico_pods):
    del cluster.collections[NAMESPACE]
    preflight.check(mesh)
    cluster.denied.add(("create", "namespaces"))
    with pytest.raises(MissingPermissions, match="namespace meshproof does not exist yet"):
        preflight.check(mesh)


@pytest.mark.parametrize("namespace", [None, owned("meshproof")])
def test_pull_secret_requires_permanent_namespace(mesh, cluster, calico_pods, namespace):
    mesh.fleet = replace(mesh.fleet, pod_settings=PodSettings(("pull",)))
    preflight.check(mesh)
    cluster.collections[NAMESPACE] = namespace
    with pytest.raises(ProbeError, match="pull_secret needs a permanent namespace"):
        preflight.check(mesh)


def test_refuses_labels_that_a_service_selects(mesh, cluster, calico_pods):
    mesh.fleet = replace(mesh.fleet, pod_settings=PodSettings(labels=(("a", "b"),)))
    cluster.collections[f"{NAMESPACE}/services"] = [{"metadata": {"name": "web"}, "spec": {"selector": {"a": "b"}}}]
    with pytest.raises(ProbeError, match="services/web"):
        preflight.check(mesh)


def test_disruption_permissions_are_conditional(make_mesh, cluster, calico_pods):
    cluster.denied_in.add(("delete", "pods", "kube-system"))
    preflight.check(make_mesh(cluster))
    preflight.check(make_mesh(cluster, capabilities=(Capability.DISRUPTION,)))
    with pytest.raises(MissingPermissions, match="delete pods in namespace kube-system"):
        preflight.check(make_mesh(cluster, capabilities=(Capability.DISRUPTION, Capability.DNS_DISRUPTION)))


def test_preflight_checks_configured_cni(make_mesh, cluster):
    cluster.denied.add(("list", "ippools"))
    mesh = make_mesh(cluster)
    mesh.fleet = replace(mesh.fleet, plan=vary(mesh.fleet.plan, cni=Cni.CILIUM_CLUSTERMESH))
    preflight.check(mesh)
    cluster.denied.add(("list", "ciliumnodes"))
    with pytest.raises(MissingPermissions, match=r"list ciliumnodes\.cilium\.io") as caught:
        preflight.check(mesh)
    assert "meshproof rbac FILE --region us-east-1 --apply" in str(caught.value)


@pytest.mark.parametrize("available", [True, False])
def test_keeps_a_namespace_that_could_not_finish_terminating(mesh, cluster, available):
    cluster.collections[NAMESPACE] = owned("meshproof")
    cluster.collections[API_SERVICES] = [
        {"metadata": {"name": "metrics"}, "status": {"conditions": [{"type": "Available", "status": str(available)}]}}
    ]
    probe_set = deploy.create_probe_pods(mesh)
    cluster.collections[PODS] = []
    deploy.remove(mesh, probe_set)
    assert (NAMESPACE in cluster.deleted) is available


def test_a_terminating_namespace_gives_its_cause_and_a_remedy(mesh, cluster, fake_clock):
    condition = {"type": "NamespaceDeletionDiscoveryFailure", "status": "True", "message": "metrics.k8s.io/v1beta1"}
    metadata = {"deletionTimestamp": "2026-11-22T10:00:00Z"}
    cluster.collections[NAMESPACE] = {"metadata": metadata, "status": {"conditions": [condition]}}
    with pytest.raises(ProbeError, match=r"still terminating; metrics\.k8s\.io/v1beta1; .*probes\.namespace"):
        deploy.create_probe_pods(mesh)
