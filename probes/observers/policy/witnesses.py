"""Confirm with probes that policy rules allow undeclared flows, where a probe can be sent between the two ends.

Pods are created only in the test namespace, and `egress` is the only external address contacted.
"""

from collections.abc import Sequence
from dataclasses import replace

from meshproof.analysis.policy.conformance.closed_world import evaluate_undeclared_flows, probe_addresses
from meshproof.analysis.policy.conformance.observed import FlowResult, resolve_trials
from meshproof.analysis.policy.conformance.predicted import endpoint_of
from meshproof.analysis.policy.model import Endpoint, PolicySnapshot
from meshproof.analysis.policy.probe_policies import UNDECLARED_PORT
from meshproof.analysis.policy.undeclared.search import ExcessFlows, choose_probe_flow, labels_to_probe
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import PeerKind, Policies, WitnessProbe
from meshproof.model.plan import DATABASE
from meshproof.probes.observers.policy.endpoints import to_flow_endpoint
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec, probe_flows
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.pods import (
    POD_TTL,
    PolicyPod,
    define_test_pod,
    delete_test_pods,
    pick_nodes,
    start_test_pods,
)
from meshproof.probes.runtime.agent_client import start_port_listeners
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.footprint import WITNESS_PODS
from meshproof.probes.runtime.probe_pods import ProbeSet

_NO_VANTAGE_POINT = "no pair of probe endpoints matches the flow"


def probe_witnesses(
    clusters: Clusters, probe_set: ProbeSet, matrix: FlowMatrix, policies: Policies
) -> tuple[WitnessProbe, ...]:
    """Probe each undeclared flow that the policies appear to allow, and return whether it really passes.

    Clusters whose policies could not be read completely are skipped.
    """
    snapshot, undeclared = evaluate_undeclared_flows(
        policies, clusters.fleet.plan, probe_addresses(matrix.participants())
    )
    unread = {gap.region for gap in policies.gaps}
    excesses = [excess for excess in undeclared.excess if excess.pod.cluster not in unread]
    points = _VantagePoints(clusters, snapshot)
    for endpoint in matrix.endpoints:
        if endpoint.pod or endpoint.participant.kind is PeerKind.OUTSIDE:
            points.add(endpoint)
    flows = [points.flow(excess) for excess in excesses]
    planned = _new_pods(
        clusters, probe_set, snapshot, [excess for excess, flow in zip(excesses, flows, strict=True) if not flow]
    )
    try:
        running, gaps = start_test_pods(clusters, probe_set, planned, [UNDECLARED_PORT]) if planned else ((), ())
        for test_pod in running:
            points.add(to_flow_endpoint(test_pod))
        flows = [flow or points.flow(excess) for excess, flow in zip(excesses, flows, strict=True)]
        results = _send(clusters, points.endpoints, list(dict.fromkeys(filter(None, flows))))
    finally:
        delete_test_pods(clusters, [test_pod.pod for test_pod in planned])
    unsent = None, "; ".join([_NO_VANTAGE_POINT, *(gap.error for gap in gaps[:1])])
    return tuple(
        WitnessProbe(
            excess.pod.cluster,
            excess.direction.value,
            excess.rule,
            excess.internal,
            *(results[flow] if flow else unsent),
        )
        for excess, flow in zip(excesses, flows, strict=True)
    )


class _VantagePoints:
    """The endpoints from and to which undeclared flows can be probed, each with its `Endpoint` in the policy model."""

    def __init__(self, clusters: Clusters, snapshot: PolicySnapshot) -> None:
        self._plan, self._snapshot = clusters.fleet.plan, snapshot
        self.endpoints: list[FlowEndpoint] = []
        self._models: list[Endpoint] = []

    def add(self, endpoint: FlowEndpoint) -> None:
        participant = endpoint.participant
        real = (known for known in self._snapshot.endpoints if known.address == participant.address)
        model = (next(real, None) if participant.kind is PeerKind.MEMBER else None) or endpoint_of(
            self._plan, participant
        )
        self.endpoints.append(endpoint)
        self._models.append(model)

    def flow(self, excess: ExcessFlows) -> FlowSpec | None:
        database = [
            model
            for model, endpoint in zip(self._models, self.endpoints, strict=True)
            if (model.cluster, endpoint.participant.role) == (excess.pod.cluster, DATABASE)
        ]
        if not database:
            return None
        test_pod = min(database, key=lambda model: model.address != excess.pod.address)
        added = (model for model in self._models if model not in self._snapshot.endpoints)
        snapshot = replace(self._snapshot, endpoints=(*self._snapshot.endpoints, *added))
        nearest = sorted(self._models, key=lambda model: model.cluster != excess.pod.cluster)
        flow = choose_probe_flow(self._plan, snapshot, excess, test_pod, nearest)
        if flow is None:
            return None
        source, target = map(self._models.index, (flow.source, flow.target))
        kind = flow.protocol.value.lower()
        # A closed TCP port responds with a reset. `must_pass` adds a retry, in case a new pod has not propagated yet.
        return FlowSpec(source, target, "connect" if kind == "tcp" else kind, flow.port, must_pass=True)


def _new_pods(
    clusters: Clusters, probe_set: ProbeSet, snapshot: PolicySnapshot, excesses: Sequence[ExcessFlows]
) -> list[PolicyPod]:
    """Define test pods with the labels that are needed to probe the allowed but undeclared flows in `excesses`."""
    plan = clusters.fleet.plan
    assert plan.policy is not None
    namespace = plan.policy.namespace or clusters.fleet.probe_namespace
    needed = filter(
        None, (labels_to_probe(plan, snapshot, excess, namespace) for excess in excesses if not excess.internal)
    )
    distinct = dict.fromkeys((region, tuple(labels.items())) for region, labels in needed)
    return [
        replace(define_test_pod(clusters.fleet, region, node, "", kind=PeerKind.NO_ROLE), labels=labels)
        for region, labels in list(distinct)[:WITNESS_PODS]
        for node in pick_nodes(probe_set, region)[:1]
    ]


def _send(
    clusters: Clusters, endpoints: Sequence[FlowEndpoint], flows: Sequence[FlowSpec]
) -> dict[FlowSpec, tuple[bool | None, str]]:
    """Return (arrived, description) for each flow, or (None, error) if it could not be sent."""
    results: dict[FlowSpec, tuple[bool | None, str]] = {}
    listening = {
        (index, *listener) for index, endpoint in enumerate(endpoints) for listener in endpoint.participant.listening
    }
    for flow in flows:
        pod, listener = endpoints[flow.target].pod, (flow.target, flow.kind.upper(), flow.port)
        if pod and not pod.workload and flow.kind in ("udp", "sctp") and listener not in listening:
            try:
                name, ports = f"{flow.kind}-{flow.port}", {flow.kind: [flow.port]}
                start_port_listeners(clusters.cluster(pod.region), pod, name, ports, ttl=POD_TTL)
                listening.add(listener)
            except ProbeError as error:
                results[flow] = None, str(error)
    ready = [flow for flow in flows if flow not in results]
    trials = probe_flows(clusters, endpoints, ready).trials if ready else ()
    for flow, observed in zip(
        ready, resolve_trials(tuple(endpoint.participant for endpoint in endpoints), trials), strict=True
    ):
        target = observed.target.address if observed.target.kind is PeerKind.OUTSIDE else observed.target.name
        sent = observed.result is FlowResult.PASSED, f"{observed.source.name} -> {target}, {observed.port_label}"
        results[flow] = (None, observed.uncertainty) if observed.result is FlowResult.UNDECIDED else sent
    return results
