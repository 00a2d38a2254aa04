"""Tests for the privileges of the probe pods that enter workload pods, and for the placement of client pods."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from meshproof.kube.errors import ProbeError
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import CLIENT, DATABASE, PolicyRole
from meshproof.probes import preflight
from meshproof.probes.observers.policy.endpoints import _in_cluster
from meshproof.probes.preflight import roles
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.workloads import lasting_pods, running_pods
from tests.topologies import aws_calico

PLAN = aws_calico("demo").plan
REGION = "us-east-2"


def fleet_with(**client):
    placed = tuple(replace(role, **client) if role.name == CLIENT else role for role in PLAN.policy.roles)
    return Fleet(replace(PLAN, policy=replace(PLAN.policy, all_roles=placed)), "attach", (), frozenset(Capability))


def manifests(fleet, *, may_enter=False):
    pods = deploy.pods_for(fleet, REGION, "node", "run", 1, may_enter=may_enter)
    return {pod: deploy.pod_manifest(fleet, pod, "run", "") for pod in pods}


@pytest.mark.parametrize("may_enter", [False, True])
def test_only_the_host_pod_of_a_workload_node_may_enter(may_enter):
    for pod, manifest in manifests(fleet_with(), may_enter=may_enter).items():
        added = manifest["spec"]["containers"][0]["securityContext"]["capabilities"].get("add", ())
        assert manifest["spec"].get("hostPID", False) == ("SYS_ADMIN" in added) == (may_enter and pod.on_host)


@pytest.mark.parametrize(
    ("namespaces", "expected"),
    [((), "meshproof"), (("web", "meshproof"), "meshproof"), (("us-east-1", REGION), REGION), (("web", "b"), "web")],
)
def test_clients_run_in_a_namespace_of_their_role(namespaces, expected):
    fleet = fleet_with(namespaces=namespaces, service_account="app" if namespaces else "")
    pods = manifests(fleet)
    (client,) = ProbeSet("run", "meshproof", "", tuple(pods)).clients()
    assert client.namespace == expected
    assert pods[client]["spec"].get("serviceAccountName") == ("app" if namespaces else None)
    assert {pod.namespace for pod, manifest in pods.items() if "app" in manifest["metadata"]["labels"]} == {expected}
    rules = {(rule.verb, rule.resource, rule.namespace) for role in roles(fleet, REGION) for rule in role.rules}
    assert ("create", "pods", expected) in rules
    assert expected in deploy.namespaces(fleet, REGION)


@pytest.mark.parametrize(
    ("namespace", "account", "error"),
    [("web", "app", ""), ("shop", "app", "need namespace shop"), ("web", "api", "need ServiceAccount api")],
)
def test_preflight_requires_the_clients_namespace_and_account(make_cluster, make_mesh, namespace, account, error):
    web = "/api/v1/namespaces/web"
    cluster = make_cluster(REGION, {web: {"metadata": {}}, f"{web}/serviceaccounts": [{"metadata": {"name": "app"}}]})
    mesh = make_mesh(cluster)
    mesh.fleet = fleet_with(namespaces=(namespace,), service_account=account)
    with pytest.raises(ProbeError, match=error) if error else nullcontext():
        preflight.check_namespaces(mesh, cluster)


def real_pods(make_cluster, fleet, *pods):
    """Return (role, name, whether it can send) for pods given as (name, node, labels). Only node n1 can be entered."""
    items = [
        {
            "metadata": {"name": name, "namespace": REGION, "labels": labels},
            "spec": {"nodeName": node},
            "status": {"phase": "Running", "podIP": f"192.168.0.{number}"},
        }
        for number, (name, node, labels) in enumerate(pods, 1)
    ]
    cluster = make_cluster(REGION, {"/api/v1/pods": items, "/api/v1/services": []})
    host = ProbePod(REGION, "n1", "meshproof", "host", on_host=True, may_enter=True)
    endpoints, _ = _in_cluster(
        Clusters(fleet, "run"), fleet.plan.policy, ProbeSet("run", "meshproof", "", (host,)), cluster
    )
    return {(endpoint.participant.role, endpoint.participant.name, bool(endpoint.pod)) for endpoint in endpoints}


def test_database_pod_does_not_represent_the_role_of_its_namespace(make_cluster):
    fleet = fleet_with(label=None, namespaces=(REGION,))
    found = real_pods(make_cluster, fleet, ("db-0", "n1", PLAN.policy.role(DATABASE).labels), ("web", "n1", {}))
    assert found == {(DATABASE, "db-0", True), (CLIENT, "web", True)}


def test_clients_that_can_be_entered_are_preferred(make_cluster):
    pods = ((f"web-{node}", node, PLAN.policy.role(CLIENT).labels) for node in ("n3", "n2", "n1"))
    assert (CLIENT, "web-n1", True) in real_pods(make_cluster, fleet_with(), *pods)


@pytest.mark.parametrize(
    ("repetition", "expected"), [(0, ["old", "bare", "successor"]), (1, ["old", "successor"]), (2, ["old"])]
)
def test_repetitions_give_up_clients_that_come_and_go(repetition, expected):
    def client(name, year, *owners):
        metadata = {
            "name": name,
            "namespace": "a",
            "creationTimestamp": f"{year}-01-01T00:00:00Z",
            "ownerReferences": owners,
        }
        return {"metadata": metadata, "spec": {}, "status": {"phase": "Running"}}

    clusters = Clusters(fleet_with(), "run")
    clusters.repetition = repetition
    owner = {"kind": "ReplicaSet", "name": "web", "controller": True}
    running = running_pods([client("bare", 2998), client("successor", 2999, owner), client("old", 2020)], PolicyRole())
    assert [pod["metadata"]["name"] for pod in lasting_pods(running, PolicyRole(), clusters)] == expected
