"""A node that is down, leaving or gone is reported once, unless the database or the mesh needs it."""

from dataclasses import replace
from ipaddress import IPv4Network
from types import SimpleNamespace

import pytest

from meshproof.kube.absence import ObservedCluster, unavailable_nodes
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.kube.view import NODES, PODS
from meshproof.model import disruption
from meshproof.model.facts import Component, ExcludedNode, Node, Pod
from meshproof.model.facts.findings import with_coverage
from meshproof.model.plan import DatabasePlan, RouteReflectors
from meshproof.model.verdict import Outcome
from meshproof.probes.observers import native
from meshproof.probes.observers.calico.components import read_tigera_status
from meshproof.probes.observers.inventory import observe_inventory
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.suites.addressing import test_allocation as allocation
from tests.cases import test_managed_clusters as managed
from tests.cases.manifests.test_manifest_cases import mesh_of
from tests.unit.analysis.cilium_world import perfect_cilium
from tests.unit.analysis.judges import JUDGES, verdicts
from tests.unit.analysis.underlay import cloud_world
from tests.unit.analysis.world import healthy_world, remove_item, where

GKE = managed.plan_for("gke", "max_node_count: 3")
PLAN = replace(
    GKE,
    database=DatabasePlan(namespaces=(("r1", "sql"), ("r2", "sql"))),
    regions=tuple(replace(each, route_reflectors=RouteReflectors(label="reflector=")) for each in GKE.regions),
)


def old(label="pool", **spec):
    return {"metadata": {"name": "old", "labels": {label: ""}}, "spec": spec}


def pod(name, kind, node="old", namespace="kube-system"):
    owners = [{"kind": kind, "name": name, "controller": True}]
    metadata = {"name": f"{name}-0", "namespace": namespace, "labels": {"k8s-app": name}, "ownerReferences": owners}
    return {"metadata": metadata, "spec": {"nodeName": node}, "status": {"phase": "Running"}}


AGENT, KVSTORE = pod("cilium", "DaemonSet"), pod("clustermesh-apiserver", "ReplicaSet")
MEMBER = pod("cockroachdb", "StatefulSet", namespace="sql")
LEAVING = old(taints=[{"key": "ToBeDeletedByClusterAutoscaler"}])


@pytest.fixture
def connect(monkeypatch):
    """Return a function that builds a mesh whose first cluster has `ready` healthy nodes and further objects."""
    lists = {}

    def items(cluster, path):
        if isinstance(found := lists.get((cluster.region, path), []), ApiError):
            raise found
        return found

    def connect(nodes, pods, ready=3, plan=PLAN):
        for region, count in zip(plan.regions, (ready, 3), strict=True):
            lists[region.name, NODES] = [managed.node_and_pod(region, index)[0] for index in range(count)]
        lists["r1", NODES] = nodes if isinstance(nodes, ApiError) else lists["r1", NODES] + nodes
        lists["r1", PODS] = pods
        return mesh_of(plan, [ObservedCluster(name, (), plan) for name in ("r1", "r2")])[1]

    monkeypatch.setattr(Cluster, "__init__", lambda self, region, _: setattr(self, "region", region))
    monkeypatch.setattr(Cluster, "items", items)
    monkeypatch.setattr(deploy, "ensure_namespace", lambda *_: None)
    return connect


def inventory_of(mesh):
    return observe_inventory(mesh, ProbeSet("run", "meshproof", "", ()))


@pytest.mark.parametrize(
    ("nodes", "pods", "ready", "advisories"),
    [
        pytest.param([LEAVING], [AGENT], 3, [True], id="leaving, without an address"),
        pytest.param([], [AGENT], 3, [], id="deleted"),
        pytest.param([], [AGENT], 2, [False], id="deleted, and planned"),
        pytest.param([old()], [AGENT], 2, [False], id="down, and planned"),
        pytest.param([old()], [KVSTORE, pod("clustermesh-apiserver", "ReplicaSet", "r1-0")], 3, [True], id="replica"),
        pytest.param([old()], [pod("cockroachdb", "Job", namespace="sql")], 3, [True], id="backup"),
    ],
)
def test_absent_node_is_reported_once_and_not_observed(connect, nodes, pods, ready, advisories):
    mesh = connect(nodes, pods, ready)
    inventory, cluster = inventory_of(mesh), mesh.cluster("r1")
    assert [
        bool(each.advisory) for each in allocation.test_planned_nodes_are_ready(PLAN, inventory).findings
    ] == advisories
    assert cluster.items(PODS) == pods[1:]
    assert deploy.prepare_cluster(SimpleNamespace(plan=PLAN, capabilities=()), cluster, set).gaps == ()
    assert native.observe_addressing(mesh, None).gaps == ()
    addresses = with_coverage(allocation.test_node_ips_are_in_node_subnet(PLAN, inventory), inventory)
    assert "conform, not covering r1/old (" in addresses.observed


@pytest.mark.parametrize(("ready", "down", "advisory"), [(2, 20, False), (2, 1, True), (8, 2, True), (7, 2, False)])
def test_only_a_small_share_may_be_absent(connect, ready, down, advisory):
    plan = replace(PLAN, regions=tuple(replace(each, node_count=2, max_node_count=30) for each in PLAN.regions))
    nodes = [{"metadata": {"name": f"old-{number}"}, "spec": {}} for number in range(down)]
    verdict = allocation.test_planned_nodes_are_ready(plan, inventory_of(connect(nodes, [], ready, plan)))
    assert [each.advisory for each in verdict.findings] == [advisory] * down


@pytest.mark.parametrize("maximum", [3, 5])
@pytest.mark.parametrize(
    ("node", "pods", "ready", "reason"),
    [
        (LEAVING, [MEMBER], 3, "pod cockroachdb-0"),
        (LEAVING, [KVSTORE], 3, "clustermesh-apiserver"),
        (old(), [KVSTORE, pod("clustermesh-apiserver", "ReplicaSet", "r1-0", "shop")], 3, "clustermesh-apiserver"),
        (old(), [pod("kube-dns", "ReplicaSet")], 3, "kube-dns"),
        (old("reflector"), [AGENT], 3, "route reflector"),
        (old("node-role.kubernetes.io/control-plane"), [AGENT], 3, "control plane"),
        (LEAVING, [AGENT], 0, "without a Ready node"),
    ],
)
def test_needed_node_fails_the_gate(connect, node, pods, ready, reason, maximum):
    plan = replace(PLAN, regions=tuple(replace(each, max_node_count=maximum) for each in PLAN.regions))
    mesh = connect([node], pods, ready, plan)
    finding = allocation.test_planned_nodes_are_ready(plan, inventory_of(mesh)).violations[-1]
    assert (reason in finding.observed, bool(finding.advisory)) == (True, False)
    assert mesh.cluster("r1").items(PODS) == pods


@pytest.mark.parametrize(("nodes", "pods"), [(ApiError("r1", "GET", 500, "down"), [AGENT]), ([], [MEMBER])])
def test_pods_stay_if_the_nodes_are_unknown_or_the_deleted_one_had_a_member(connect, nodes, pods):
    mesh = connect(nodes, pods)
    assert (mesh.cluster("r1").items(PODS), inventory_of(mesh).absent_nodes) == (pods, ())


def test_absent_node_prevents_the_deletion_of_pods():
    declared = (each for each in vars(disruption).values() if isinstance(each, disruption.Disruption))
    assert all("NET-ADDR-013" in each.requires for each in declared if each.requires)


def with_last_node_absent(world, **fields):
    *nodes, last = world.inventory.nodes
    absent = ExcludedNode(replace(last, ready=False), "not Ready", absent=True, unexpected=True, **fields)
    pods = tuple(each for each in world.inventory.pods if each.node != last.name)
    return replace(world, inventory=replace(world.inventory, nodes=tuple(nodes), pods=pods, excluded_nodes=(absent,)))


def powered_off(world):
    """Return the world after its last node's routes were withdrawn, and that node's block."""
    last = world.inventory.nodes[-1]
    block = next(each for each in world.addressing.blocks if each.node == last.name)
    world = world.edit("forwarding", "routes", remove_item, lambda x: x.node == last.name or x.prefix == block.cidr)
    if world.routing.sessions:
        world = world.edit("routing", "routes", remove_item, lambda x: x.node == last.name or x.prefix == block.cidr)
        world = world.edit("routing", "sessions", remove_item, where(node=last.name))
        peers = where(peer_address=last.internal_ip)
        world = world.edit("routing", "sessions", lambda x: replace(x, state="Connect"), peers)
    else:
        world = world.edit("federation", "health", lambda x: replace(x, reachable=False), where(name=last.name))
        for table in ("nodes", "health", "remotes", "identities", "connects"):
            world = world.edit("federation", table, remove_item, where(node=last.name))
    return with_last_node_absent(world), block


@pytest.mark.parametrize("build", [healthy_world, perfect_cilium])
def test_other_requirements_keep_their_verdicts(build):
    world = build()
    world = replace(world, plan=replace(world.plan, embedded_etcd=False))  # a server would be needed
    before, after = verdicts(world), verdicts(powered_off(world)[0])
    assert {name for name in before if before[name].outcome is not after[name].outcome} == {"NET-ADDR-013"}


def test_block_of_a_deleted_node_needs_routes_only_to_borrowed_addresses():
    world, block = powered_off(healthy_world())
    world = world.edit("inventory", "excluded_nodes", remove_item)
    assert JUDGES["NET-ROUTE-008"](world).outcome is Outcome.MET
    borrower = Pod(block.region, "a", "web", world.inventory.nodes[-1].name, block.cidr[9], False, "Running", True)
    verdict = JUDGES["NET-ROUTE-008"](world.add("inventory", "pods", borrower))
    assert str(IPv4Network(borrower.ip)) in verdict.violations[0].subject


def test_instance_of_an_absent_node_may_be_gone():
    before = cloud_world.aws()
    last = where(address=before.inventory.nodes[-1].internal_ip)
    after = with_last_node_absent(before).edit("instances", remove_item, last)
    assert [name for name, judge in cloud_world.JUDGES.items() if judge(before).outcome != judge(after).outcome] == []


@pytest.mark.parametrize("deleted", [False, True])
@pytest.mark.parametrize(
    ("agents", "typhas", "condition", "outcome"),
    [
        (3, 2, "Progressing", "met"),
        (2, 2, "Progressing", "violated"),
        (3, 1, "Progressing", "violated"),
        (3, 2, "Degraded", "violated"),
    ],
)
def test_only_the_replicas_of_an_absent_node_are_excused(agents, typhas, condition, outcome, deleted):
    world = with_last_node_absent(healthy_world(), unready_components=("calico-typha",))
    region, labels = world.plan.regions[-1].name, (("k8s-app", "calico-node"),)
    if deleted:
        world = world.edit("inventory", "excluded_nodes", remove_item)
    for node in world.inventory.nodes[-agents:]:
        world = world.add("inventory", "pods", Pod(region, "a", "b", node.name, None, True, "Running", True, labels))
    status = {"metadata": {"name": "calico"}, "status": {"conditions": [{"type": condition, "status": "True"}]}}
    counts = Component(region, "calico-node", None, 4, 3), Component(region, "calico-typha", None, 3 - deleted, typhas)
    world = world.add("components", "components", *counts, read_tigera_status(region, status))
    assert JUDGES["MESH-CP-001"](world).outcome == outcome


def test_peer_without_an_address_is_described():
    world = healthy_world()
    reflector = world.inventory.nodes[0]
    world = world.add("inventory", "nodes", Node(reflector.region, "old", None, False, reflector.labels))
    assert "old (no InternalIP)" in JUDGES["NET-ROUTE-005"](world).observed


@pytest.mark.parametrize(("phase", "names"), [("Running", ["old"]), ("Succeeded", [])])
def test_a_finished_pod_does_not_keep_a_deleted_node_in_the_report(phase, names):
    ready = managed.node_and_pod(PLAN.regions[0], 0)[0]
    assert list(unavailable_nodes(PLAN, "r1", [ready], [KVSTORE | {"status": {"phase": phase}}])) == names
