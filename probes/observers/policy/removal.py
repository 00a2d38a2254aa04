"""Probe test pods before, during and after a temporary NetworkPolicy that isolates them (NET-POL-017).

Existing policies are not modified. The pods have no role labels, so the database's policies do not select them.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import product

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.probe_policies import UNDECLARED_PORT
from meshproof.analysis.reachability.partition import Partitions
from meshproof.kube.cluster import KubeObject
from meshproof.kube.labels import NOT_ADMITTED, OWNED
from meshproof.model.facts import PeerKind, PolicyRemoval, ProbeOutcome
from meshproof.polling import poll
from meshproof.probes.observers.policy.endpoints import to_flow_endpoint
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec, TrialBatch, probe_flows, quick_probe
from meshproof.probes.observers.policy.pods import (
    POD_NAME_LABEL,
    define_test_pod,
    delete_test_pods,
    pick_nodes,
    start_test_pods,
)
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

CONTROL_PORT = deploy.TCP_PORT
"""The only TCP port that the temporary policy allows: the positive control of its denials."""


def observe_removal(clusters: Clusters, probe_set: ProbeSet, partitions: Partitions) -> PolicyRemoval:
    """Probe test pods before, during and after a temporary NetworkPolicy that isolates one of them per region.

    Each isolated pod is probed to and from a peer in every region.

    Args:
        clusters: the clusters.
        probe_set: the run's probe pods, on whose nodes the test pods run.
        partitions: regions that are partitioned from each other; nothing is probed between them.

    Raises:
        ApiError: a temporary policy could not be created or deleted.
    """
    planned = [
        define_test_pod(clusters.fleet, region, node, "", kind=PeerKind.NO_ROLE)
        for region in clusters.regions
        for node in pick_nodes(probe_set, region)
    ]
    to_select = {test_pod.pod.region: test_pod.pod.name for test_pod in planned}.values()
    # A NetworkPolicy cannot deny what another policy allows.
    labels = ((NOT_ADMITTED, "true"),)
    planned = [replace(test_pod, labels=labels) if test_pod.pod.name in to_select else test_pod for test_pod in planned]
    ports = sorted({UNDECLARED_PORT, *database_of(clusters.fleet.plan).ports})
    try:
        test_pods, gaps = start_test_pods(clusters, probe_set, planned, [CONTROL_PORT, *ports])
        endpoints = [to_flow_endpoint(test_pod) for test_pod in test_pods]
        selected = [index for index, test_pod in enumerate(test_pods) if test_pod.pod.name in to_select]
        flows = list(_flows(endpoints, selected, ports, partitions))
        before = probe_flows(clusters, endpoints, flows)
        passed = [flow for flow, trial in zip(flows, before.trials, strict=True) if trial.outcome is ProbeOutcome.OPEN]
        with isolated(clusters, [test_pods[index].pod for index in selected]):
            during = _probe_after_convergence(clusters, endpoints, flows, passed, must_pass=False)
        after = _probe_after_convergence(clusters, endpoints, flows, passed, must_pass=True)
    finally:
        delete_test_pods(clusters, [test_pod.pod for test_pod in planned])
    participants = replace(before, unhealthy=before.unhealthy | during.unhealthy | after.unhealthy).participants(
        endpoints
    )
    gaps += before.gaps + during.gaps + after.gaps
    return PolicyRemoval(participants, before.trials, during.trials, after.trials, gaps)


@contextmanager
def isolated(clusters: Clusters, pods: Sequence[ProbePod]) -> Iterator[None]:
    """Isolate each pod, except for one TCP control port, with a NetworkPolicy until exit. Raises ApiError.

    Each policy is also garbage-collected with its pod.
    """
    with ExitStack() as stack:
        for pod in pods:
            cluster = clusters.cluster(pod.region)
            path = f"/apis/networking.k8s.io/v1/namespaces/{pod.namespace}/networkpolicies"
            metadata = deploy.owned_by(cluster.get(deploy.pod_path(pod)), pod.name)
            kind = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
            cluster.create(path, {**kind, "metadata": metadata, "spec": _spec(pod.name)})
            stack.callback(cluster.delete, f"{path}/{pod.name}")
        yield


def is_temporary(policy: KubeObject) -> bool:
    """Return whether a NetworkPolicy is a temporary one that isolates a test pod, by both its label and its spec.

    The label alone must not hide a policy from the checks.
    """
    metadata = policy["metadata"]
    return OWNED in (metadata.get("labels") or {}) and policy.get("spec") == _spec(metadata["name"])


def _spec(pod: str) -> KubeObject:
    control = [{"ports": [{"protocol": "TCP", "port": CONTROL_PORT}]}]
    return {
        "podSelector": {"matchLabels": {OWNED: "true", POD_NAME_LABEL: pod}},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": control,
        "egress": control,
    }


def _flows(
    endpoints: Sequence[FlowEndpoint], selected: Sequence[int], ports: Sequence[int], partitions: Partitions
) -> Iterator[FlowSpec]:
    """Yield flows with exactly one end among the `selected` (isolated) pods, to test ingress and egress separately."""
    for (source, sender), (target, receiver) in product(enumerate(endpoints), repeat=2):
        partitioned = partitions.between(sender.participant.region, receiver.participant.region)
        if (source in selected) != (target in selected) and not partitioned:
            control = FlowSpec(source, target, "tcp", CONTROL_PORT, must_pass=True)
            for kind, port in product(("tcp", "udp"), ports):
                yield FlowSpec(source, target, kind, port, must_pass=True, controls=(control,))


def _probe_after_convergence(
    clusters: Clusters,
    endpoints: Sequence[FlowEndpoint],
    flows: Sequence[FlowSpec],
    watched: Sequence[FlowSpec],
    *,
    must_pass: bool,
) -> TrialBatch:
    """Wait for a policy change to take effect, for at most the convergence budget, and then probe `flows`.

    It has taken effect when all `watched` flows pass or, if `must_pass` is False, when they all fail.
    """
    poll(
        lambda: quick_probe(clusters, endpoints, watched).trials,
        until=lambda trials: all((trial.outcome is ProbeOutcome.OPEN) is must_pass for trial in trials),
        within=clusters.fleet.plan.budgets.convergence,
    )
    return probe_flows(clusters, endpoints, [replace(flow, must_pass=must_pass) for flow in flows])
