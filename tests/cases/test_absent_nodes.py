"""A node without a probe pod is reported once. It fails the gate if it is needed, or if there are too many."""

import json
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Network
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.kube.absence import ObservedCluster, unavailable_nodes
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, NotRunning
from meshproof.kube.pod_status import problem_of
from meshproof.kube.view import NODES, PODS
from meshproof.model import disruption
from meshproof.model.advice import NextCheck
from meshproof.model.facts import Component, ExcludedNode, Gap, Node, Pod
from meshproof.model.facts.availability import Problem, State
from meshproof.model.facts.findings import with_coverage
from meshproof.model.layer import Layer
from meshproof.model.plan import DatabasePlan, RouteReflectors
from meshproof.model.verdict import Outcome
from meshproof.probes.observers import native
from meshproof.probes.observers.calico.components import read_tigera_status
from meshproof.probes.observers.inventory import exclusion_reason, observe_inventory
from meshproof.probes.observers.reachability.database import _unprobed_members
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.probe_pods import ProbeSet, UnprobedNode
from meshproof.storage.serialization import from_json, to_json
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
    regions=tuple(replace(region, route_reflectors=RouteReflectors(label="reflector=")) for region in GKE.regions),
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

    def init(self, region, _namespaces):
        self.region, self.unreachable_kubelets, self.suspected_kubelets = region, {}, {}

    monkeypatch.setattr(Cluster, "__init__", init)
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
        bool(finding.advisory) for finding in allocation.test_planned_nodes_are_ready(PLAN, inventory).findings
    ] == advisories
    assert cluster.items(PODS) == pods[1:]
    assert "old" not in deploy.prepare_cluster(SimpleNamespace(plan=PLAN, capabilities=()), cluster, set).nodes
    assert native.observe_addressing(mesh, None).gaps == ()
    addresses = with_coverage(allocation.test_node_ips_are_in_node_subnet(PLAN, inventory), inventory)
    assert addresses.observed.endswith("), not covering r1/old")


@pytest.mark.parametrize(("ready", "down", "advisory"), [(2, 20, False), (2, 1, True), (8, 2, True), (7, 2, False)])
def test_only_a_small_share_may_be_absent(connect, ready, down, advisory):
    plan = replace(PLAN, regions=tuple(replace(region, node_count=2, max_node_count=30) for region in PLAN.regions))
    nodes = [{"metadata": {"name": f"old-{number}"}, "spec": {}} for number in range(down)]
    verdict = allocation.test_planned_nodes_are_ready(plan, inventory_of(connect(nodes, [], ready, plan)))
    assert [finding.advisory for finding in verdict.findings] == [advisory] * down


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
        (LEAVING, [AGENT], 0, "without a usable node"),
    ],
)
def test_needed_node_fails_the_gate(connect, node, pods, ready, reason, maximum):
    plan = replace(PLAN, regions=tuple(replace(region, max_node_count=maximum) for region in PLAN.regions))
    mesh = connect([node], pods, ready, plan)
    finding = allocation.test_planned_nodes_are_ready(plan, inventory_of(mesh)).violations[-1]
    assert (reason in finding.observed, bool(finding.advisory), finding.layer) == (True, False, Layer.AVAILABILITY)
    assert "old" not in {node.name for node in inventory_of(mesh).nodes}
    assert mesh.cluster("r1").items(PODS) == [pod for pod in pods if pod is not AGENT or not ready]


@pytest.mark.parametrize("node", [old(), LEAVING], ids=["down", "leaving"])
def test_addresses_of_the_pods_on_an_absent_node_are_kept(connect, node):
    address = PLAN.regions[0].pod_cidrs[0][9]
    inventory = inventory_of(connect([node], [AGENT | {"status": {"podIP": str(address)}}]))
    assert (inventory.pods, [pods.addresses for pods in inventory.other_pods]) == ((), [(address,)])


@pytest.mark.parametrize(
    ("reason", "name", "ready", "metadata", "is_needed"),
    [
        ("NodeStatusUnknown", "kube-dns", "True", {}, True),
        ("NodeStatusUnknown", "kube-dns", "False", {}, False),
        ("NodeStatusUnknown", "kube-dns", "True", {"deletionTimestamp": "noon"}, False),
        ("NodeStatusUnknown", "kube-dns-autoscaler", "True", {}, False),
        ("KubeletNotReady", "kube-dns", "True", {}, False),
    ],
)
def test_dns_pod_that_stays_ready_makes_its_dead_node_needed(connect, reason, name, ready, metadata, is_needed):
    node = old() | {"status": {"conditions": [{"type": "Ready", "status": "Unknown", "reason": reason}]}}
    server = pod(name, "ReplicaSet")
    server["metadata"] |= {"name": "stale", **metadata}
    server["status"] |= {"podIP": "10.64.1.3", "conditions": [{"type": "Ready", "status": ready}]}

    inventory = inventory_of(connect([node], [server, pod(name, "ReplicaSet", "r1-0")]))

    (finding,) = allocation.test_planned_nodes_are_ready(PLAN, inventory).findings
    says_so = "it runs pod kube-system/stale (10.64.1.3), which stays Ready and gets DNS queries" in finding.observed
    assert (says_so, not finding.advisory, type(finding.advice)) == (is_needed, is_needed, NextCheck)


def test_pods_stay_if_the_nodes_are_unknown(connect):
    mesh = connect(ApiError("r1", "GET", 500, "down"), [AGENT])
    assert (mesh.cluster("r1").items(PODS), inventory_of(mesh).absent_nodes) == ([AGENT], ())


def test_database_pod_of_a_deleted_node_stays_and_fails_the_gate(connect):
    mesh = connect([], [MEMBER, AGENT])
    inventory = inventory_of(mesh)
    (finding,) = allocation.test_planned_nodes_are_ready(PLAN, inventory).findings
    assert finding.observed == "is not Ready (the Node was deleted); it runs pod cockroachdb-0 of the database"
    assert (mesh.cluster("r1").items(PODS), [pod.name for pod in inventory.pods]) == ([MEMBER], ["cockroachdb-0"])


@pytest.mark.parametrize(
    ("ready", "gap", "reason"),
    [
        (True, Gap("r1", "probe pod", "refused", node="r1-3"), None),
        (True, Gap("r1", "probe pods", "refused"), None),
        (True, Gap("r1", "probe pod", "refused", node="r1-0"), "autoscaling"),
        (True, Gap("r2", "probe pods", "refused"), "autoscaling"),
        (False, Gap("r1", "probe pods", "refused"), "autoscaling"),
    ],
)
def test_young_node_whose_probe_pod_failed_is_not_joining(ready, gap, reason):
    region = replace(PLAN.regions[0], max_node_count=5)
    node, _ = managed.node_and_pod(region, 3, ready=ready, age=timedelta())
    assert exclusion_reason(region, node, ProbeSet("run", "meshproof", "", (), (gap,))) == reason


def test_connections_of_a_database_pod_on_an_unprobed_node_are_unknown():
    nodes = tuple(UnprobedNode("r1", name, Problem(State.NO_SANDBOX)) for name in ("old", "spare"))
    gaps = _unprobed_members(ProbeSet("run", "meshproof", "", (), unprobed=nodes), [Mock(region="r1", node="old")])
    assert [gap.node for gap in gaps] == ["old"]


def test_message_of_a_missing_sandbox_begins_with_the_error_of_the_cni():
    message = (
        "(combined from similar events): Failed to create pod sandbox: rpc error: code = Unknown desc = "
        'failed to setup network for sandbox "8112b872": plugin type="calico" failed (add)'
    )
    assert problem_of(State.NO_SANDBOX, {"message": message}).message == 'plugin type="calico" failed (add)'


def test_finding_quotes_the_condition(connect):
    ready = {"type": "Ready", "status": "Unknown", "reason": "Why", "message": "how", "lastTransitionTime": "noon"}
    inventory = inventory_of(connect([old() | {"status": {"conditions": [ready]}}], [MEMBER]))
    (finding,) = allocation.test_planned_nodes_are_ready(PLAN, inventory).findings
    assert finding.observed.startswith('is not Ready since noon (Why: "how"); it runs pod cockroachdb-0')
    assert "kubelet" in finding.advice.text


@pytest.mark.parametrize("state", [State.REJECTED, State.NO_SANDBOX, State.IMAGE_NOT_PULLED, State.KUBELET_SILENT])
@pytest.mark.parametrize(
    ("unprobed", "member", "failing"),
    [(1, "r1-2", 0), (1, "r1-0", 1), (2, "r1-2", 2), (3, "r1-2", 1)],
    ids=["spare", "needed", "too many", "all"],
)
def test_ready_node_that_starts_no_probe_pod(connect, state, unprobed, member, failing):
    nodes = tuple(UnprobedNode("r1", f"r1-{index}", Problem(state, "Why")) for index in range(unprobed))
    mesh = connect([], [pod("cockroachdb", "StatefulSet", member, "sql")])
    inventory = observe_inventory(mesh, ProbeSet("run", "meshproof", "", (), unprobed=nodes))
    verdict = allocation.test_planned_nodes_are_ready(PLAN, inventory)
    assert [violation.layer for violation in verdict.violations if not violation.advisory] == [
        Layer.AVAILABILITY
    ] * failing
    texts = [*verdict.remarks, *(finding.observed for finding in verdict.findings)]
    assert sum(f"{state.value} (Why)" in text for text in texts) == max(1, failing)
    assert (len(inventory.nodes), [pod.name for pod in inventory.pods]) == (6 - unprobed, ["cockroachdb-0"])


@pytest.mark.parametrize(
    ("flags", "planned", "faulty"),
    [({"full": True}, True, False), ({"absent": True}, False, False), ({"unexpected": True}, True, True)],
)
def test_older_recording_is_readable(flags, planned, faulty):
    node = {"region": "r1", "name": "old", "internal_ip": "10.0.0.1", "ready": False, "labels": [["a", "b"]]}
    excluded = from_json(ExcludedNode, json.dumps({"node": node, "reason": "any", **flags}))
    assert (excluded.planned, bool(excluded.problem)) == (planned, faulty)
    assert from_json(ExcludedNode, to_json(excluded)) == excluded


@pytest.mark.parametrize(
    ("reason", "silent", "waiting", "sent"),
    [
        ("NodeStatusUnknown", (), "", []),
        ("KubeletReady", ["old"], "", []),
        ("KubeletNotReady", (), "", ["log", "exec"]),
        ("KubeletReady", (), "CrashLoopBackOff", ["log"]),
        ("KubeletReady", (), "ContainerCreating", ["log", "exec"]),
    ],
)
def test_nothing_is_asked_of_what_is_down(connect, reason, silent, waiting, sent):
    state = {"waiting": {"reason": waiting}} if waiting else {"running": {}}
    objects = {
        NODES: {"status": {"conditions": [{"type": "Ready", "reason": reason}]}},
        PODS: MEMBER | {"status": {"containerStatuses": [{"name": "db", "state": state}]}},
    }
    cluster, found = connect([], []).cluster("r1"), []
    cluster.view, cluster.policy = Mock(peek=lambda kind, *_: objects[kind]), Mock()
    cluster.silent_nodes = silent
    with suppress(NotRunning):
        cluster.text("/api/v1/namespaces/sql/pods/cockroachdb-0/log")
        found.append("log")
    with suppress(NotRunning):
        cluster.exec("sql", "cockroachdb-0", ["true"])
        found.append("exec")
    cluster.exec("sql", "cockroachdb-0", ["rollback"], read_only=False)
    assert (found, cluster.policy.call.call_count) == (sent, len(sent) + 1)


def test_absent_node_prevents_the_deletion_of_pods():
    declared = (value for value in vars(disruption).values() if isinstance(value, disruption.Disruption))
    assert all("NET-ADDR-013" in change.requires for change in declared if change.requires)


def with_last_node_absent(world, needed="", **fields):
    *nodes, last = world.inventory.nodes
    absent = ExcludedNode(
        replace(last, ready=False, needed_because=needed),
        "not Ready",
        planned=True,
        problem=Problem(State.NODE_NOT_READY),
        **fields,
    )
    pods = tuple(pod for pod in world.inventory.pods if pod.node != last.name)
    return replace(world, inventory=replace(world.inventory, nodes=tuple(nodes), pods=pods, excluded_nodes=(absent,)))


def powered_off(world, needed=""):
    """Return the world after its last node's routes were withdrawn, and that node's block."""
    last = world.inventory.nodes[-1]
    block = next(block for block in world.addressing.blocks if block.node == last.name)
    world = world.edit(
        "forwarding", "routes", remove_item, lambda route: route.node == last.name or route.prefix == block.cidr
    )
    if world.routing.sessions:
        world = world.edit(
            "routing", "routes", remove_item, lambda route: route.node == last.name or route.prefix == block.cidr
        )
        world = world.edit("routing", "sessions", remove_item, where(node=last.name))
        peers = where(peer_address=last.internal_ip)
        world = world.edit("routing", "sessions", lambda session: replace(session, state="Connect"), peers)
    else:
        world = world.edit(
            "federation", "health", lambda health: replace(health, reachable=False), where(name=last.name)
        )
        for table in ("nodes", "health", "remotes", "identities", "connects"):
            world = world.edit("federation", table, remove_item, where(node=last.name))
    return with_last_node_absent(world, needed), block


@pytest.mark.parametrize("build", [healthy_world, perfect_cilium])
@pytest.mark.parametrize("needed", ["", "runs a pod of the database"])
def test_other_requirements_keep_their_verdicts(build, needed):
    world = build()
    world = replace(world, plan=replace(world.plan, embedded_etcd=False))  # a server would be needed
    before, after = verdicts(world), verdicts(powered_off(world, needed)[0])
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
