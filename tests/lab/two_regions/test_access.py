"""What the verifier's identity can do at each tier, as a real API server decides it."""

import json
import os
import re
import stat
from base64 import urlsafe_b64decode
from contextlib import ExitStack, closing
from copy import deepcopy
from functools import reduce

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.gathering.dry_run import planned_pods
from meshproof.kube.cluster import Cluster
from meshproof.lab.cluster.verifier import verifier_roles
from meshproof.probes.runtime import rbac
from meshproof.probes.runtime.permissions import own_priority_class
from meshproof.provision.environment.file import load_environment
from meshproof.provision.provider import allow_disruption
from meshproof.provision.providers.attach import planned_fleet
from tests.lab.access import NAMESPACE, assert_run_tests_what_doctor_predicts, refusal
from tests.lab.polling import eventually

EAST = "us-east-1"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
POLICY = f"ValidatingAdmissionPolicy 'meshproof-probe-pods-{NAMESPACE}"
CONTAINER = "spec.containers.0"
CONTEXT = f"{CONTAINER}.securityContext"
VARIANTS = {
    "no label": ("metadata.labels", {}, "labels of a probe pod"),
    "another image": (f"{CONTAINER}.image", "other.example/image", "not probes.image"),
    "init container": ("spec.initContainers", [{"name": "init", "image": "other.example/image"}], "not probes.image"),
    "hostPath": ("spec.volumes", [{"name": "v", "hostPath": {"path": "/var/empty"}}], "volumes"),
    "Secret volume": ("spec.volumes", [{"name": "v", "secret": {"secretName": "absent"}}], "volumes"),
    "Secret variables": (f"{CONTAINER}.envFrom", [{"secretRef": {"name": "absent"}}], "Secrets"),
    "token": ("spec.automountServiceAccountToken", True, "volumes"),
    "ServiceAccount": ("spec.serviceAccountName", "verifier", "ServiceAccount"),
    "hostPID": ("spec.hostPID", True, "host's namespaces"),
    "hostIPC": ("spec.hostIPC", True, "host's namespaces"),
    "hostPort": (f"{CONTAINER}.ports", [{"containerPort": 80, "hostPort": 8099}], "ports"),
    "capability": (f"{CONTEXT}.capabilities.add", ["SYS_NICE"], "capabilities"),
    "default capabilities": (f"{CONTEXT}.capabilities", {}, "capabilities"),
    "priority": ("spec.priorityClassName", "system-node-critical", "PriorityClass"),
    "default priority": ("spec.priorityClassName", "", "PriorityClass"),
    "scheduled": ("spec.nodeName", "", "bound to a node"),
    "anti-affinity": ("spec.affinity", {"podAntiAffinity": {}}, "repel"),
    "large request": (f"{CONTAINER}.resources.requests.cpu", "8", "probes.resources"),
    "other resource": (f"{CONTAINER}.resources.requests.ephemeral-storage", "1Ti", "probes.resources"),
    "large limit": (f"{CONTAINER}.resources.limits.memory", "64Gi", "probes.resources"),
    "no limit": (f"{CONTAINER}.resources.limits", {}, "probes.resources"),
    "pod-level request": ("spec.resources", {"requests": {"cpu": "8"}}, "probes.resources"),
    "writable": (f"{CONTEXT}.readOnlyRootFilesystem", False, "read-only"),
    "name": ("metadata.name", "cockroachdb-0", "the name"),
}
"""Harmless changes to a probe pod: field, value, and a part of the policy's message."""


@pytest.fixture
def verifier(install):
    """Install a tier. Return a client and the pods of a run by kind, once the API server enforces the new policy."""
    with ExitStack() as stack:

        def connect(tier, *options, probes=None, **settings):
            image = f"registry.example/{os.urandom(4).hex()}"  # only this version of the policy admits it
            file = install(tier, f"--region={EAST}", *options, probes={"image": image, **(probes or {})}, **settings)
            fleet = planned_fleet(load_environment(file))
            fleet = allow_disruption(fleet, fleet.plan.name) if options else fleet
            cluster = stack.enter_context(closing(Cluster(fleet.cluster(EAST))))
            pods = list(planned_pods(fleet, EAST, f"{EAST}-node-2"))
            for _, pod in pods:
                pod["metadata"].setdefault("namespace", fleet.outage_namespace)
                pod["spec"] |= {"priorityClassName": own_priority_class(fleet)} if "kind" in pod else {}
            probe, other = pods[0][1], changed(pods[0][1], *VARIANTS["another image"][:2])
            eventually(lambda: POLICY in submit(cluster, other) and not submit(cluster, probe))
            return cluster, pods

        yield connect


def changed(pod, field, value):
    pod = deepcopy(pod)
    *parents, key = field.split(".")
    reduce(lambda node, name: node[int(name) if name.isdigit() else name], parents, pod)[key] = value
    return pod


def submit(cluster, pod):
    metadata = {"name": "probe-dry-run", "namespace": NAMESPACE} | pod["metadata"]
    body = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod["spec"]}
    return refusal(cluster.create, f"/api/v1/namespaces/{metadata['namespace']}/pods", body, dryRun="All")


def submit_job(cluster, template, **spec):
    namespace = template["metadata"]["namespace"]
    template = changed(template, "spec.restartPolicy", "Never")
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "probe-dry-run"},
        "spec": {"template": template, **spec},
    }
    return refusal(cluster.create, f"/apis/batch/v1/namespaces/{namespace}/jobs", job, dryRun="All")


def test_highest_tier_admits_every_pod_and_checks_templates(verifier):
    probes = {"capture": True, "workload_access": "listen"}
    settings = {"outages": {"partition_image": "registry.example/nft"}, "client": {"namespace": "default"}}
    cluster, pods = verifier("secrets", "--disruption", probes=probes, **settings)

    assert {kind for kind, _ in pods} >= {"probe", "hostNetwork probe", "client", "policy test", "partition"}
    assert {kind: reason for kind, pod in pods if (reason := submit(cluster, pod))} == {}
    for template in (dict(pods)["outage timer"], dict(pods)["partition"]):
        assert submit_job(cluster, template) == ""
        assert POLICY in submit_job(cluster, changed(template, *VARIANTS["hostPath"][:2]))
    assert POLICY in submit(cluster, changed(dict(pods)["hostNetwork probe"], f"{CONTEXT}.privileged", True))
    assert cluster.items(f"/api/v1/namespaces/{EAST}/secrets")
    assert POLICY in submit(cluster, changed(dict(pods)["partition"], "metadata.namespace", NAMESPACE))
    assert "cannot get" in refusal(cluster.get, f"/apis/apps/v1/namespaces/{EAST}/statefulsets/database-store/scale")


def test_policy_denies_variants_in_a_privileged_namespace(verifier, admin_clients):
    cluster, pods = verifier("node-access")

    assert {kind: reason for kind, pod in pods if (reason := submit(cluster, pod))} == {}
    for name, (field, value, message) in VARIANTS.items():
        pod = changed(pods[0][1], field, value)
        assert re.search(f"{POLICY}.*{message}", submit(cluster, pod)), name
        assert submit(admin_clients[EAST], pod) == "", f"{name}: the policy applies only to the verifier"
    spec = {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "probe-dry-run"}, "spec": spec}
    assert POLICY in refusal(cluster.create, f"/api/v1/namespaces/{NAMESPACE}/services", service, dryRun="All")


def test_default_tier_reaches_no_secret_node_or_other_pod(install, verifier, admin_clients):
    install("secrets", f"--region={EAST}")
    cluster, pods = verifier("probes", client={"namespace": "default"})
    client = dict(pods)["client"]
    agent = cluster.items("/api/v1/pods", labelSelector="k8s-app=calico-node")[0]["metadata"]

    assert {kind: reason for kind, pod in pods if (reason := submit(cluster, pod))} == {}
    assert "cannot list" in refusal(cluster.items, f"/api/v1/namespaces/{EAST}/secrets")
    assert "403" in refusal(cluster.exec, EAST, "cockroachdb-0", ["true"])
    assert "403" in refusal(cluster.exec, agent["namespace"], agent["name"], ["true"])
    spec = {"type": "NodePort", "ports": [{"port": 80}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "probe-dry-run"}, "spec": spec}
    services = f"/api/v1/namespaces/{NAMESPACE}/services"
    assert "NodePort at this tier" in refusal(cluster.create, services, service, dryRun="All")
    assert cluster.create(services, service | {"spec": spec | {"type": "ClusterIP"}}, dryRun="All")
    # The namespace of the client role has other pods, and no Pod Security level.
    assert "only in probe pods" in refusal(cluster.exec, "default", "demo-2-1", ["true"])
    assert "as root" in submit(cluster, changed(client, "spec.securityContext", {}))
    assert "host's" in submit(cluster, changed(changed(client, "spec.securityContext", {}), "spec.hostNetwork", True))
    for context in ("spec.securityContext", CONTEXT):
        for key, kind in {
            "seccompProfile": "Unconfined",
            "appArmorProfile": "Unconfined",
            "seLinuxOptions": "spc_t",
        }.items():
            assert "confinement" in submit(cluster, changed(client, f"{context}.{key}", {"type": kind})), (context, key)
    assert "hooks" in submit(cluster, changed(client, f"{CONTAINER}.readinessProbe", {"tcpSocket": {"port": 80}}))
    assert submit_job(cluster, client, parallelism=0) == ""
    assert "neither run nor select" in submit_job(cluster, client)
    selector = {"matchLabels": client["metadata"]["labels"]}
    assert "neither run nor select" in submit_job(
        cluster, client, parallelism=0, manualSelector=True, selector=selector
    )
    jobs, theirs = "/apis/batch/v1/namespaces/default/jobs", {"parallelism": 0, "template": {"spec": client["spec"]}}
    admin_clients[EAST].create(jobs, {"metadata": {"name": "other"}, "spec": theirs})
    assert "only probe pods" in refusal(cluster.delete, f"{jobs}/other")
    admin_clients[EAST].delete(f"{jobs}/other")
    spec = pods[0][1]["spec"] | {"nodeName": "", "nodeSelector": {"nowhere": "true"}}
    admin_clients[EAST].create(PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "other"}, "spec": spec})
    labels = {"metadata": {"labels": {"meshproof/owned": "true"}}}
    assert "only probe pods" in refusal(cluster.patch, f"{PODS}/other", labels)
    assert "only probe pods" in refusal(cluster.delete, f"{PODS}/other")
    admin_clients[EAST].delete(f"{PODS}/other")


def test_kubeconfig_is_private_and_expires(install, capsys):
    file = install("read-only", f"--region={EAST}")
    kubeconfig = file.with_name("verifier")
    tokens = [user["user"]["token"] for user in yaml.safe_load(kubeconfig.read_text())["users"]]
    claims = [json.loads(urlsafe_b64decode(token.split(".")[1] + "==")) for token in tokens]

    assert stat.S_IMODE(kubeconfig.stat().st_mode) == 0o600
    assert [claim["exp"] - claim["iat"] for claim in claims] == [20 * 60] * 2
    assert main(["kubeconfig", str(file), f"--output={kubeconfig}"]) == 4, "the verifier cannot renew its token"
    output = "".join(capsys.readouterr())
    assert "needs a cluster administrator" in output
    assert not any(token in output for token in tokens)


@pytest.mark.parametrize("tier", ["read-only", "node-access"])  # addon/ has the default tier
def test_a_run_tests_what_doctor_predicts(install, meshproof, tmp_path, tier):
    assert_run_tests_what_doctor_predicts(meshproof, install(tier, scope={"exclude": ["database.access"]}), tmp_path)


def test_policy_protects_the_node_statuses_of_others(verifier, admin_clients):
    cluster, _ = verifier("probes")
    path = "/apis/crd.projectcalico.org/v1/caliconodestatuses"

    def status(name, period):
        spec = {"node": "absent", "classes": ["BGP"], "updatePeriodSeconds": period}
        return {
            "apiVersion": "crd.projectcalico.org/v1",
            "kind": "CalicoNodeStatus",
            "metadata": {"name": name},
            "spec": spec,
        }

    eventually(lambda: "the name" in refusal(cluster.create, path, status("theirs", 0), dryRun="All"))
    assert "only once" in refusal(cluster.create, path, status("meshproof-periodic", 1), dryRun="All")
    admin_clients[EAST].create(path, status("theirs", 10))
    try:
        assert "the name" in refusal(cluster.delete, f"{path}/theirs")
    finally:
        admin_clients[EAST].delete(f"{path}/theirs")


def test_a_lab_grants_the_rules_of_an_added_suite(fleet, admin_clients, lab, meshproof):
    try:
        assert meshproof("doctor", str(lab.folder.environment), "--suite", "examples/team-suite").returncode != 4
        role = admin_clients[EAST].get(
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/meshproof-observe-storage-classes"
        )
    finally:
        for region, cluster in admin_clients.items():
            rbac.apply(cluster, fleet.probe_namespace, verifier_roles(fleet.plan, region))
    assert role["rules"][0]["resources"] == ["storageclasses"]


def test_the_manifest_follows_a_default_deny(install, admin_clients, capsys):
    def doctor(file):
        capsys.readouterr()
        main(["doctor", str(file), "--json"])
        return " ".join(diagnostic["text"] for diagnostic in json.loads(capsys.readouterr().out)["diagnostics"])

    cluster, file = admin_clients[EAST], install("probes")
    theirs = f"/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/networkpolicies"
    ours = f"/apis/crd.projectcalico.org/v1/namespaces/{NAMESPACE}/networkpolicies"
    assert not cluster.items(ours)
    cluster.create(theirs, {"metadata": {"name": "lockdown"}, "spec": {"policyTypes": ["Ingress", "Egress"]}})
    try:
        assert f"knp/{NAMESPACE}/lockdown does not allow" in doctor(file)
        install("probes", f"--region={EAST}")
        assert doctor(file).count("network policy allows the probes") == len(admin_clients)

        cluster.patch(f"{theirs}/lockdown", {"spec": {"policyTypes": ["Ingress"]}})
        install("probes", f"--region={EAST}")
        assert ["egress" in policy["spec"] for policy in cluster.items(ours)] == [False]
    finally:
        cluster.delete(f"{theirs}/lockdown")
        install("probes", f"--region={EAST}")
    assert not cluster.items(ours)
