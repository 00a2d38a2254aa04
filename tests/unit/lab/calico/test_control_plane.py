"""Test the lab's Calico federation credentials, TigeraStatus and BGP passwords."""

import json
from base64 import b64decode, b64encode
from dataclasses import replace

import pytest

from meshproof.lab.calico import credentials
from meshproof.lab.calico.birdconfig import node_sessions, render
from meshproof.lab.calico.federation import RemoteConfigError, read_access
from meshproof.lab.calico.operator import check_workloads
from meshproof.lab.calico.resources import BadObjectError, SecretKeyRef, read_passwords
from meshproof.lab.kube.pki import create_cluster_pki


@pytest.fixture(scope="module")
def issued(lab, tmp_path_factory):
    """The credential objects of each cluster, by region."""
    folder = tmp_path_factory.mktemp("pki")
    pki = {region.name: create_cluster_pki(folder, region.name) for region in lab.regions}
    return credentials.create(lab, pki)


class StaticReflector:
    """A reflector with fixed contents."""

    def __init__(self, objects):
        self._objects = {(obj["metadata"].get("namespace"), obj["metadata"]["name"]): obj for obj in objects}

    def get(self, name, namespace=None):
        return self._objects.get((namespace, name))


def of_kind(objects, kind):
    return [obj for obj in objects if obj["kind"] == kind]


def test_each_cluster_references_all_remotes(lab, issued):
    for region in lab.regions:
        remotes = of_kind(issued[region.name], "RemoteClusterConfiguration")
        secrets = StaticReflector(of_kind(issued[region.name], "Secret"))
        servers = {read_access(remote, secrets).server for remote in remotes}
        assert servers == {f"https://{other.nodes[0].address}:6443" for other in lab.regions if other is not region}


def test_kubeconfig_has_remote_service_account_token(lab, issued):
    first, second = (region.name for region in lab.regions[:2])
    (secret,) = (
        obj for obj in of_kind(issued[second], "Secret") if obj["type"] == "kubernetes.io/service-account-token"
    )
    (remote,) = (r for r in of_kind(issued[first], "RemoteClusterConfiguration") if second in r["metadata"]["name"])
    access = read_access(remote, StaticReflector(of_kind(issued[first], "Secret")))
    assert access.token == b64decode(secret["data"]["token"]).decode()
    assert access.token not in repr(access)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (None, "access secret was not found"),
        ({"kubeconfig": "{}"}, "datastoreType"),
        ({"datastoreType": "etcdv3", "kubeconfig": "{}"}, "datastoreType"),
        ({"datastoreType": "kubernetes"}, "kubeconfig"),
        ({"datastoreType": "kubernetes", "kubeconfig": "contexts: ["}, "kubeconfig"),
        (
            {
                "datastoreType": "kubernetes",
                "kubeconfig": json.dumps(
                    {
                        "current-context": "x",
                        "contexts": [{"name": "x", "context": {"cluster": "x", "user": "x"}}],
                        "clusters": [
                            {"name": "x", "cluster": {"server": "https://x", "certificate-authority-data": "bm8="}}
                        ],
                        "users": [{"name": "x", "user": {"token": "t"}}],
                    }
                ),
            },
            "kubeconfig",
        ),
    ],
)
def test_rejects_invalid_access_secret(data, message):
    remote = {"metadata": {"name": "r"}, "spec": {"clusterAccessSecret": {"name": "s", "namespace": "calico-system"}}}
    encoded = {key: b64encode(value.encode()).decode() for key, value in (data or {}).items()}
    secret = {"metadata": {"name": "s", "namespace": "calico-system"}, "data": encoded}
    with pytest.raises(RemoteConfigError, match=message):
        read_access(remote, StaticReflector([] if data is None else [secret]))


def workload(kind, name, *, desired=2, ready=2):
    status = (
        {"desiredNumberScheduled": desired, "numberReady": ready}
        if kind == "DaemonSet"
        else {"readyReplicas": ready, "updatedReplicas": desired}
    )
    return {"kind": kind, "metadata": {"name": name}, "spec": {"replicas": desired}, "status": status}


HEALTHY = (
    workload("DaemonSet", "calico-node"),
    workload("Deployment", "calico-typha"),
    workload("Deployment", "calico-kube-controllers"),
)


@pytest.mark.parametrize(
    ("workloads", "available", "progressing", "degraded"),
    [
        (HEALTHY, "True", "False", "False"),
        ((workload("DaemonSet", "calico-node", ready=1), *HEALTHY[1:]), "False", "True", "False"),
        (
            (*HEALTHY[:1], workload("Deployment", "calico-typha", desired=0, ready=0), *HEALTHY[2:]),
            "False",
            "True",
            "False",
        ),
        (HEALTHY[1:], "False", "False", "True"),
    ],
)
def test_tigera_status_reflects_workloads(workloads, available, progressing, degraded):
    statuses = {condition["type"]: condition["status"] for condition in check_workloads(workloads)}
    assert statuses == {"Available": available, "Progressing": progressing, "Degraded": degraded}


def test_all_sessions_use_secret_password(clusters, issued):
    (secret,) = (obj for obj in of_kind(issued["us-east-1"], "Secret") if obj["metadata"]["name"] == "bgp-secrets")
    passwords = read_passwords(secret)
    cluster = replace(clusters["us-east-1"], passwords=passwords)
    for node in cluster.nodes:
        assert {session.password for session in node_sessions(cluster, node)} == {passwords[0][1]}
        text = render(cluster, node, cluster.nodes)
        assert text.count(f'password "{passwords[0][1]}";') == len(node_sessions(cluster, node))
        assert passwords[0][1] not in repr(node_sessions(cluster, node)) + repr(cluster)


def test_sessions_have_no_password_without_secret(clusters):
    cluster = clusters["us-east-1"]
    assert {session.password for session in node_sessions(cluster, cluster.nodes[0])} == {None}


def test_rejects_password_with_quotation_mark():
    secret = {"kind": "Secret", "metadata": {"name": "s"}, "data": {"k": b64encode(b'a"; protocol').decode()}}
    with pytest.raises(BadObjectError, match="quotation mark"):
        read_passwords(secret)
    valid = {"kind": "Secret", "metadata": {"name": "s"}, "data": {"k": b64encode(b"good\n").decode()}}
    assert read_passwords(valid) == ((SecretKeyRef("s", "k"), "good"),)
