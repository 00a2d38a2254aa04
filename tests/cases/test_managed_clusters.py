"""Plans and facts in the shape of EKS, GKE and AKS: healthy, and with one fault each."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import permutations
from types import SimpleNamespace

import pytest
import yaml

from meshproof.analysis.underlay.security_groups.evaluation import expected_instances
from meshproof.kube.errors import ProbeError
from meshproof.model import facts
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import OversizeFailure, PortRole, ProbeOutcome, ProbeProtocol
from meshproof.model.facts.availability import Problem, State
from meshproof.model.fleet import Fleet, VantageKind
from meshproof.model.verdict import Outcome
from meshproof.probes.observers import native
from meshproof.probes.observers.inventory import observe_inventory
from meshproof.probes.observers.reachability.matrix import observe_reachability
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import POD_TTL
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.provision.errors import ProvisionError
from meshproof.suites.addressing.test_allocation import test_planned_nodes_are_ready
from tests.cases.harness import judge, plan_of
from tests.unit.analysis.cilium_world import perfect_cilium
from tests.unit.analysis.judges import ids_with_outcome, verdicts
from tests.unit.analysis.world import address, healthy_world

ZONES = "[10.N.0.0/19, 10.N.32.0/19, 10.N.64.0/19]"
SETUPS = {
    "eks": ("aws", f"network: 10.N.0.0/16, node_cidr: {ZONES}, pod_cidr: {ZONES}"),
    "eks-custom": ("aws", f"network: [10.N.0.0/16, 100.7N.0.0/16], node_cidr: {ZONES}, pod_cidr: 100.7N.0.0/16"),
    "gke": ("gcp", "network: 10.0.0.0/8, node_cidr: 10.N.0.0/20, pod_cidr: [10.1N.0.0/16, 10.2N.0.0/16]"),
    "aks": ("azure", "network: 10.N.0.0/16, node_cidr: 10.N.0.0/20, pod_cidr: 10.N.0.0/20"),
}


def plan_for(setup, keys="", **top):
    cloud, cidrs = SETUPS[setup]
    region = f"{{name: rN, node_count: 3, service_cidr: 172.20.0.0/16, {cidrs}, {keys}}}"
    document = {
        "name": "prod",
        "cni": {"kind": "native"},
        "underlay": {"cloud": cloud} | top.pop("underlay", {}),
        "egress": {"address": "192.0.2.1", "port": 7},
        "regions": [yaml.safe_load(region.replace("N", digit)) for digit in "12"],
    }
    return plan_of(yaml.safe_dump(document | top))


def node_and_pod(region, index, label="pool=db", ready=True, age=timedelta(days=1), taint="", ip=None, reason=""):
    """Nodes rotate through the region's CIDRs. `ip` overrides the addresses of both objects."""
    nodes, pods = (cidrs[index % len(cidrs)] for cidrs in (region.node_cidrs, region.pod_cidrs))
    name, created = f"{region.name}-{index}", datetime.now(UTC) - age
    blocks = [] if region.allocates_per_pod or ip else [f"{pods[256 * index]}/24"]
    node = {
        "metadata": {"name": name, "labels": dict([label.split("=")]), "creationTimestamp": created.isoformat()},
        "spec": {"podCIDRs": blocks, "taints": [{"key": taint}] if taint else []},
        "status": {
            "addresses": [{"type": "InternalIP", "address": ip or str(nodes[10 + index])}],
            "conditions": [{"type": "Ready", "status": str(ready), "reason": reason}],
        },
    }
    status = {"podIP": ip or str(pods[256 * index + 100])}
    return node, {"metadata": {"name": name, "namespace": "a"}, "spec": {"nodeName": name}, "status": status}


def observe(plan, *extra):
    """Run the observers on three nodes per region, and on `extra` ones in the first."""

    def cluster(name):
        options = [{}, {}, {}, *(extra if name == "r1" else ())]
        pairs = [node_and_pod(plan.region(name), index, **settings) for index, settings in enumerate(options)]
        nodes, pods = zip(*pairs, strict=True)
        lists = {"/api/v1/nodes": nodes, "/api/v1/pods": pods}
        return SimpleNamespace(region=name, items=lambda path: lists.get(path, []))

    mesh = Clusters(SimpleNamespace(plan=plan, clusters=[cluster("r1"), cluster("r2")], unreachable=()), "run")
    mesh.cluster = cluster
    probes = ProbeSet("run", "meshproof", (datetime.now(UTC) + POD_TTL).isoformat(), ())
    observed = SimpleNamespace(
        inventory=observe_inventory(mesh, probes),
        addressing=native.observe_addressing(mesh, probes),
        configuration=facts.MeshConfiguration(tuple(map(facts.MeshIdentity, mesh.regions))),
        networks=facts.CloudNetworks(()),
    )
    mesh.close()
    return observed


def unmet(plan, *extra):
    """Map the numbers of the NET-ADDR requirements that are not met to their outcomes."""
    observed = observe(plan, *extra)
    outcomes = {n: judge(f"NET-ADDR-{n:03}", plan, observed)[0] for n in (5, 6, 8, 10, 12, 13)}
    return {number: outcome for number, outcome in outcomes.items() if outcome != "met"}


@pytest.mark.parametrize("setup", SETUPS)
def test_addressing(setup):
    plan = plan_for(setup, "max_node_count: 4")
    assert unmet(plan) == {}
    assert unmet(plan, {"ip": "10.1.200.1"}).items() >= {6: "violated", 8: "violated"}.items()


@pytest.mark.parametrize(
    ("extra", "met"),
    [
        ([{}], True),
        ([{}, {}], False),
        ([{"ready": False}], False),
        ([{"ready": False, "age": timedelta()}], True),
        ([{"ready": "Unknown", "age": timedelta(), "reason": "NodeStatusNeverUpdated"}], True),
        ([{"ready": "Unknown", "age": timedelta(), "reason": "NodeStatusUnknown"}], False),
        ([{"ready": False, "taint": "karpenter.sh/disrupted"}], True),
    ],
)
def test_autoscaling(extra, met):
    assert unmet(plan_for("eks", "max_node_count: 4"), *extra) == ({} if met else {13: "violated"})
    assert unmet(plan_for("eks", "max_node_count: 3"), *extra) == {13: "violated"}
    assert unmet(plan_for("eks"), *extra) == ({} if met or not any(extra) else {13: "violated"})


@pytest.mark.parametrize("drafted", [2, 5])
def test_a_count_without_limits_is_no_design(drafted):
    plan = plan_for("eks")
    plan = replace(plan, regions=tuple(replace(region, node_count=drafted) for region in plan.regions))
    inventory = observe(plan, {"ready": False}).inventory
    verdict = test_planned_nodes_are_ready(plan, inventory)
    assert [finding.advisory for finding in verdict.findings] == [True]
    assert f"r2 has 3 nodes, and node_count is {drafted}" in verdict.remarks
    assert expected_instances(plan.regions[1], inventory) <= 3


@pytest.mark.parametrize("label", ["kubernetes.io/os=windows", "eks.amazonaws.com/compute-type=fargate", "pool=gpu"])
def test_excluded_nodes_are_reported_but_not_judged(label):
    plan, node = plan_for("gke", "max_node_count: 3, exclude_nodes: [pool=gpu]"), {"label": label, "ip": "10.1.200.1"}
    assert unmet(plan, node) == {}
    assert test_planned_nodes_are_ready(plan, observe(plan, node).inventory).remarks == (
        f"not verified ({label}): r1-3",
    )
    assert unmet(plan, node | {"label": "pool=other"})[13] == "violated"


@pytest.mark.parametrize("build", [healthy_world, perfect_cilium])
def test_excluded_node_remains_a_valid_peer(build):
    world = build()
    *nodes, last = world.inventory.nodes
    for excluded, misrouted in (((facts.ExcludedNode(last, "pool=gpu"),), False), ((), True)):
        inventory = replace(world.inventory, nodes=tuple(nodes), excluded_nodes=excluded)
        violated = ids_with_outcome(Outcome.VIOLATED, verdicts(replace(world, inventory=inventory)))
        assert bool(violated - {"NET-ADDR-013", "MESH-CP-019"}) is misrouted  # these two count nodes


@pytest.mark.parametrize("index", [0, -1], ids=["control plane", "worker"])
@pytest.mark.parametrize("build", [healthy_world, perfect_cilium])
def test_node_without_room_violates_nothing(build, index):
    world = build()
    nodes = list(world.inventory.nodes)
    full = facts.ExcludedNode(nodes.pop(index), "full", planned=True, problem=Problem(State.REJECTED))
    inventory = replace(world.inventory, nodes=tuple(nodes), excluded_nodes=(full,))
    assert ids_with_outcome(Outcome.VIOLATED, verdicts(replace(world, inventory=inventory))) == set()


def test_global_vpc_needs_no_peerings():
    plan = plan_for("gke")
    for requirement in ("NET-ADDR-001", "NET-UNDR-003", "NET-UNDR-004"):
        assert judge(requirement, plan, observe(plan))[0] == "not-applicable"
    with pytest.raises(ProvisionError, match="overlaps network"):
        plan_for("gke", underlay={"global_vpc": False})


def test_clusters_may_share_one_vpc_on_aws():
    assert plan_for("gke", underlay={"cloud": "aws", "global_vpc": True}).underlay.global_vpc
    with pytest.raises(ProvisionError, match="if clusters share a VPC"):
        plan_for("gke", underlay={"cloud": "aws"})
    with pytest.raises(ProvisionError, match="VPCs are regional"):
        plan_for("gke", underlay={"cloud": "aws", "global_vpc": True, "cloud_facts": "aws"})


PODS = [facts.ProbeEndpoint(f"r{n}", f"r{n}-0", "probe", address(f"10.{n}.0.100")) for n in (1, 2)]


@pytest.mark.parametrize("requirement", ["NET-MTU-001", "NET-MTU-002"])
@pytest.mark.parametrize(
    ("pmtu", "refusal", "mss", "outcome"),
    [
        (8500, OversizeFailure.FRAGMENTATION_NEEDED, 8949, "met"),
        (8500, OversizeFailure.SILENT_DROP, 8448, "met"),
        (8500, OversizeFailure.SILENT_DROP, 8449, "violated"),
        (8500, OversizeFailure.SILENT_DROP, 8949, "violated"),
        (1400, OversizeFailure.FRAGMENTATION_NEEDED, 8949, "violated"),
    ],
)
def test_jumbo_pod_mtu(requirement, pmtu, refusal, mss, outcome):
    paths = tuple(facts.PathMtu(a, b, 9001, None, pmtu, pmtu + 1, refusal, mss=mss) for a, b in permutations(PODS))
    observed = SimpleNamespace(mtu=facts.Mtu(paths))
    assert judge(requirement, plan_for("eks"), observed, without=["cloud-network"])[0] == outcome


@pytest.mark.parametrize(
    ("source", "outcome"),
    [("0.10", "met"), ("0.250", "met"), ("0.100", "violated"), ("32.11", "violated")],
    ids=["own node", "private NAT gateway", "pod", "other node"],
)
def test_egress_source(source, outcome):
    plan = plan_for("eks")
    observed = observe(plan)
    probes = (
        facts.EgressProbe(pod, plan.egress.address, 7, ProbeOutcome.OPEN, address(f"10.{n}.{source}"))
        for n, pod in enumerate(PODS, 1)
    )
    observed.paths = facts.Paths((), tuple(probes))
    assert judge("NET-POD-009", plan, observed)[0] == outcome


@pytest.mark.parametrize(("ports", "outcome"), [([], "met"), ([22], "violated")])
def test_ssh_is_required_only_if_planned(ports, outcome):
    probes = tuple(
        facts.ExternalPortProbe(VantageKind.ADMIN, region, "", "192.0.2.9", role, ProbeProtocol.TCP, port, result)
        for region in ("r1", "r2")
        for role, port, result in (
            (PortRole.SSH, 22, ProbeOutcome.DROPPED),
            (PortRole.API_SERVER, 443, ProbeOutcome.OPEN),
        )
    )
    observed = SimpleNamespace(underlay=facts.Underlay(outside=probes))
    assert judge("NET-UNDR-012", plan_for("eks", underlay={"open_ports": ports}), observed)[0] == outcome


def test_blocked_probes_are_not_tested():
    fleet = Fleet(plan_for("eks", underlay={"probe_traffic": False}), "attach", (), frozenset())
    assert load_catalogue().get("NET-POD-002").skip_verdict(fleet).observed == "needs underlay.probe_traffic"
    assert load_catalogue().get("NET-POD-006").skip_verdict(fleet) is None


def test_provisioning_names_what_it_cannot_create():
    provider = {"kind": "aws", "account": "123456789012"}
    with pytest.raises(ProvisionError) as error:
        plan_for("eks-custom", "max_node_count: 5, exclude_nodes: [a=b]", provider=provider)
    for feature in ("several VPC CIDRs", "several node subnets", "pod addresses from", "autoscaling", "excluded nodes"):
        assert f"asks for {feature}" in str(error.value)


@pytest.mark.parametrize("setup", ["network: []", "network: [10.0.0.0/8, 10.1.0.0/16]", "max_node_count: 2"])
def test_rejects_inconsistent_keys(setup):
    with pytest.raises(ProvisionError, match=r"is empty|which overlap|is below node_count"):
        plan_for("eks", setup)


def test_blocked_probes_are_not_sent(monkeypatch):
    """Their loss would be diagnosed as a partition, which stops the database checks."""
    pods = tuple(ProbePod(end.region, node, "a", node, False, end.address) for end in PODS for node in "xy")
    fleet = Fleet(plan_for("eks", underlay={"probe_traffic": False}), "attach", (), frozenset())
    mesh = Clusters(fleet, "run")
    monkeypatch.setattr(mesh, "each", lambda items, *_, **_options: [(item, ProbeError("not run")) for item in items])
    matrix = observe_reachability(mesh, ProbeSet("run", "a", "", pods))
    assert {(probe.source, probe.target) for probe in matrix.probes} == {(0, 1), (1, 0), (2, 3), (3, 2)}
