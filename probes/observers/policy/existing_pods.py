"""Decide which policy probes the existing pods can send and receive, and which need a test pod."""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.model import Direction
from meshproof.analysis.policy.probe_policies import undeclared_port
from meshproof.model.facts import PeerKind, Policies, ProbeOutcome
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import DATABASE
from meshproof.probes.observers.policy.endpoints import as_policy_pod, to_flow_endpoint
from meshproof.probes.observers.policy.flows import TIMEOUT_S, FlowEndpoint, FlowSpec, quick_probe
from meshproof.probes.observers.policy.ingress_scan import probe_pod_sources
from meshproof.probes.observers.policy.matrix import FlowMatrix, Peer, one_per_region
from meshproof.probes.observers.policy.pods import RegionNeeds, roles_with_test_pods
from meshproof.probes.observers.policy.port_scan import RATE
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet, first_on_each_node

CLOSED_PORT = 9
"""Discard (RFC 863). A probe pod does not listen on it."""


@dataclass(frozen=True)
class ExistingPods:
    """The policy tests that already running pods can perform, and the test pods that are needed for the rest.

    Attributes:
        matrix: the flow matrix with the running pods as its endpoints.
        scan_sources: the index of the probe pod that scans a real database pod, by the index of the latter.
        needs: by region, the test pods that must be created for the remaining probes.
    """

    matrix: FlowMatrix
    scan_sources: Mapping[int, int]
    needs: Mapping[str, RegionNeeds]


def use_existing_pods(
    clusters: Clusters, probe_set: ProbeSet, matrix: FlowMatrix, policies: Policies, budget: ScanBudget
) -> ExistingPods:
    """Decide which policy probes and port scans the running pods can perform, and which need new test pods."""
    matrix = matrix.extended(_further_probe_pods(clusters, probe_set, matrix))
    predictor = PolicyPredictor(clusters.fleet.plan, policies, matrix.participants())
    matrix = _with_real_pods_as_test_pods(clusters, probe_set, matrix, predictor)
    sources = probe_pod_sources(clusters, matrix, predictor)
    unscanned = _database_nodes(matrix, except_for=sources)
    unscanned &= {pod.node_key for pod in probe_set.on_pods() if not budget.local_objection(pod.node_key, rate=RATE)}
    needs = {
        region: RegionNeeds(
            roles=[role for role in roles_with_test_pods(matrix.policy) if not _is_represented(matrix, role, region)],
            scan_nodes={node for node_region, node in unscanned if node_region == region},
        )
        for region in clusters.regions
    }
    return ExistingPods(matrix, sources, needs)


def _database_nodes(matrix: FlowMatrix, *, except_for: Container[int] = ()) -> set[NodeKey]:
    pods = matrix.select(PeerKind.MEMBER, DATABASE)
    return {(pod.region, pod.participant.node) for pod in pods if pod.index not in except_for}


def _is_represented(matrix: FlowMatrix, role: str, region: str) -> bool:
    real = (pod.endpoint for pod in matrix.select(PeerKind.MEMBER, role, region))
    return any(endpoint.pod if role == DATABASE else endpoint.replaces_test_pod for endpoint in real)


def _further_probe_pods(clusters: Clusters, probe_set: ProbeSet, matrix: FlowMatrix) -> Iterator[FlowEndpoint]:
    """Yield a probe pod, only for port scans, on each node that has a database pod but no probe pod in `matrix`."""
    nodes = _database_nodes(matrix) - {
        endpoint.pod.node_key for endpoint in matrix.endpoints if endpoint.pod and endpoint.unrestricted
    }
    for pod in first_on_each_node(probe_set):
        if pod.node_key in nodes:
            endpoint = to_flow_endpoint(as_policy_pod(clusters.fleet, probe_set, pod))
            yield replace(endpoint, listener_name="", unrestricted=False, scan_only=True)


def _with_real_pods_as_test_pods(
    clusters: Clusters, probe_set: ProbeSet, matrix: FlowMatrix, predictor: PolicyPredictor
) -> FlowMatrix:
    """Return the matrix with one real pod per role and region in place of a test pod, where a real pod is suitable.

    A pod is suitable if its own policies and trial connections show that nothing filters its traffic. A restrictive
    policy, a proxy or a sandbox on that pod would distort the test of the database's policy.
    """
    candidates = [pod for pod in _candidates(probe_set, matrix) if _is_open(matrix, predictor, pod)]
    expected = {pod: dict(_expected_outcomes(matrix, pod)) for pod in candidates}
    flows = [flow for outcomes in expected.values() for flow in outcomes]
    batch = quick_probe(clusters, _replaced(matrix, candidates).endpoints, flows, timeout=TIMEOUT_S)
    # A closed TCP port sends no ICMP error, but a filter may.
    observed = {flow: trial.outcome for flow, trial in zip(flows, batch.trials, strict=True) if not trial.icmp}
    usable = (pod for pod, outcomes in expected.items() if outcomes and outcomes.items() <= observed.items())
    return _replaced(matrix, usable)


def _replaced(matrix: FlowMatrix, peers: Iterable[Peer]) -> FlowMatrix:
    endpoints = {peer.index: peer.endpoint for peer in peers}
    return replace(
        matrix, endpoints=tuple(endpoints.get(index, endpoint) for index, endpoint in enumerate(matrix.endpoints))
    )


def _candidates(probe_set: ProbeSet, matrix: FlowMatrix) -> Iterator[Peer]:
    """Yield, per role other than the database and per region, a real pod whose node has a privileged probe pod."""
    for role in roles_with_test_pods(matrix.policy):
        enterable = []
        for pod in matrix.select(PeerKind.MEMBER, role) if role != DATABASE else ():
            real = pod.participant
            if host := probe_set.entering(real.region, real.node):
                inside = host.inside(real.name, real.address, real.ipv6_address)
                endpoint = FlowEndpoint(real, inside, identity=inside.identity, replaces_test_pod=True)
                enterable.append(replace(pod, endpoint=endpoint))
        yield from one_per_region(enterable)


def _is_open(matrix: FlowMatrix, predictor: PolicyPredictor, pod: Peer) -> bool:
    """Return whether a pod's own policies allow all TCP traffic to and from the database pods."""
    return all(
        predictor.allows_all_ports(pod.index, database.index, Direction.EGRESS)
        and predictor.allows_all_ports(database.index, pod.index, Direction.INGRESS)
        for database in one_per_region(matrix.select(PeerKind.MEMBER, DATABASE))
    )


def _expected_outcomes(matrix: FlowMatrix, pod: Peer) -> Iterator[tuple[FlowSpec, ProbeOutcome]]:
    """Yield connections between a pod and the probe pods, each with its outcome if no filter or proxy interferes."""
    for probe in one_per_region(matrix.probes()):
        yield pod.flow_to(probe, "connect", probe.any_tcp_port), ProbeOutcome.OPEN
        yield pod.flow_to(probe, "connect", CLOSED_PORT), ProbeOutcome.REFUSED
        yield probe.flow_to(pod, "connect", undeclared_port(matrix.policy)), ProbeOutcome.REFUSED
