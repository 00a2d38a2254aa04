"""No test pod is started where a real pod or a probe pod gives the same answer."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from meshproof.model.facts import FlowTrial, IcmpMessage, Participant, PeerKind, Policies, ProbeOutcome
from meshproof.model.facts.policy import ScanWidth
from meshproof.model.facts.quality import DataPlane
from meshproof.probes.observers.policy import existing_pods, ingress_scan
from meshproof.probes.observers.policy.endpoints import as_policy_pod, to_flow_endpoint
from meshproof.probes.observers.policy.flows import FlowEndpoint, TrialBatch
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.pods import ports_to_probe
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.unit.analysis.policy.conformance import policy_world as world
from tests.unit.analysis.policy.conformance.policy_world import EAST, INTENT, PLAN, SQL, address

NODES = [f"{EAST}-node-{number}" for number in (2, 3, 4)]
"""Each has a database pod. The first also has the store, and the matrix includes the probe pods of the first two."""

FLEET = SimpleNamespace(plan=PLAN, probe_namespace=world.PROBES)


def unfiltered(flow):
    return ProbeOutcome.OPEN if flow.port == SQL or flow.kind == "tcp" else ProbeOutcome.REFUSED, None


def real_pod(probe_set, name, role, node, number):
    pod = Participant(EAST, PeerKind.MEMBER, name, address(EAST, number), role, node, EAST)
    host = probe_set.entering(EAST, node) if role == "database" else None
    return FlowEndpoint(pod, host and host.inside(name, pod.address))


@pytest.fixture
def use(monkeypatch):
    def run(*, enter=NODES, network=unfiltered, policies=None, width="ingress"):
        pods = [ProbePod(EAST, node, world.PROBES, node, False, address(EAST, 20 + n)) for n, node in enumerate(NODES)]
        hosts = [replace(pod, on_host=True, may_enter=pod.node in enter) for pod in pods]
        probe_set = ProbeSet("run", world.PROBES, "", (*pods, *hosts))
        listening = (replace(as_policy_pod(FLEET, probe_set, pod), listeners=(("TCP", SQL),)) for pod in pods[:2])
        endpoints = (
            *map(to_flow_endpoint, listening),
            *(real_pod(probe_set, f"cockroachdb-{n}", "database", node, 50 + n) for n, node in enumerate(NODES)),
            real_pod(probe_set, "etcd-0", "store", NODES[0], 72),
        )

        def quick_probe(_clusters, senders, flows, **_options):
            assert all(senders[flow.source].pod for flow in flows)
            return TrialBatch(
                tuple(
                    FlowTrial(flow.source, flow.target, "TCP", flow.port, outcome, icmp=icmp)
                    for flow in flows
                    for outcome, icmp in [network(flow)]
                )
            )

        for module in (existing_pods, ingress_scan):
            monkeypatch.setattr(module, "quick_probe", quick_probe)
        clusters = SimpleNamespace(fleet=FLEET, regions=(EAST,))
        budget = ScanBudget(ScanWidth(width), {(EAST, node): DataPlane.NETFILTER for node in NODES})
        matrix = FlowMatrix(INTENT, services_routed=False, endpoints=endpoints)
        return existing_pods.use_existing_pods(clusters, probe_set, matrix, policies or world.policies(), budget)

    return run


def with_policy(app, direction, *rules):
    spec = {"selector": f"app == '{app}'", "types": [direction.title()], direction: list(rules)}
    return replace(world.policies(), objects=(*world.policies().objects, world.policy_object(EAST, spec, "own")))


def client_egress(*rules):
    return with_policy("cockroachdb-client", "egress", *rules)


def test_each_database_pod_is_scanned_by_the_probe_pod_of_its_node(use):
    existing = use()
    assert len(existing.scan_sources) == len(NODES)
    for indexes in existing.scan_sources.items():
        target, source = (existing.matrix.peers[index] for index in indexes)
        assert source.shares_node(target)
        assert existing.matrix.controls(source, target)
    assert not existing.needs[EAST].scan_nodes


def test_a_probe_pod_that_only_scans_adds_no_flow(use):
    matrix = use().matrix
    (added,) = (index for index, endpoint in enumerate(matrix.endpoints) if endpoint.scan_only)
    assert not [flow for flow in matrix.flows() if added in (flow.source, flow.target)]


@pytest.mark.parametrize(
    "policies",
    [
        client_egress({"action": "Allow", "protocol": "TCP", "destination": {"ports": [SQL]}}),
        client_egress({"action": "Deny", "protocol": "TCP", "destination": {"ports": [41234]}}, {"action": "Allow"}),
        Policies((), ()),
    ],
    ids=["only SQL", "all ports but one", "unknown"],
)
def test_test_pods_scan_if_policy_may_restrict_the_probe_pods(use, policies):
    existing = use(policies=policies)
    assert (existing.scan_sources, existing.needs[EAST].scan_nodes) == ({}, set(NODES))


def test_test_pods_scan_if_an_unknown_filter_limits_the_probe_pods_to_declared_ports(use):
    existing = use(network=lambda flow: (ProbeOutcome.OPEN if flow.port == SQL else ProbeOutcome.DROPPED, None))
    assert (existing.scan_sources, existing.needs[EAST].scan_nodes) == ({}, set(NODES))


def test_a_sample_needs_no_pod_on_the_same_node(use):
    assert not use(policies=client_egress(), width="sample").needs[EAST].scan_nodes


@pytest.mark.parametrize(("enter", "roles"), [(NODES, []), (NODES[1:], ["store"]), ((), ["database", "store"])])
def test_a_role_needs_a_test_pod_unless_a_real_one_may_be_entered(use, enter, roles):
    assert use(enter=enter).needs[EAST].roles == roles


@pytest.mark.parametrize(
    "network",
    [
        lambda _flow: (ProbeOutcome.OPEN, None),
        lambda _flow: (ProbeOutcome.REFUSED, None),
        lambda flow: unfiltered(flow) if flow.source > flow.target else (ProbeOutcome.DROPPED, None),
        lambda flow: unfiltered(flow) if flow.source < flow.target else (ProbeOutcome.DROPPED, None),
        lambda flow: unfiltered(flow) if flow.port == SQL else (ProbeOutcome.REFUSED, IcmpMessage(3, 3)),
        lambda _flow: (ProbeOutcome.INCONCLUSIVE, None),
    ],
    ids=["proxy", "resetting filter", "ingress policy", "egress policy", "rejecting filter", "replaced pod"],
)
def test_a_real_pod_that_behaves_otherwise_is_left_alone(use, network):
    existing = use(network=network)
    assert existing.needs[EAST].roles == ["store"]
    assert existing.matrix.senders("store") == []


@pytest.mark.parametrize(("direction", "peer"), [("ingress", "source"), ("egress", "destination")])
def test_a_real_pod_whose_policy_restricts_only_the_database_is_left_alone(use, direction, peer):
    deny = {"action": "Deny", peer: {"selector": "app == 'cockroachdb'"}}
    assert use(policies=with_policy("database-store", direction, deny, {"action": "Allow"})).needs[EAST].roles == [
        "store"
    ]


def test_a_real_pod_gets_the_probes_of_the_test_pod_that_it_replaces(use):
    matrix = use().matrix
    (store,) = matrix.senders("store")
    flows = matrix.flows()
    for database in matrix.senders("database"):
        for ends in ((store.index, database.index), (database.index, store.index)):
            tcp = [flow for flow in flows if (flow.source, flow.target) == ends and flow.kind == "connect"]
            assert {flow.port for flow in tcp} == set(ports_to_probe(INTENT))
            assert all(flow.must_pass or flow.controls for flow in tcp)
