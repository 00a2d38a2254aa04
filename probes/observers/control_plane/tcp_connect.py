"""Run TCP connect probes from every node to the datastores of remote clusters."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address

from meshproof.kube.cluster import Cluster
from meshproof.model.facts import DatastoreProbe, Gap, ProbeOutcome
from meshproof.model.fleet import Capability
from meshproof.model.formatting import NodeKey
from meshproof.model.sampling import (
    NodeSample,
    choose_sample,
    select_pairs,
)
from meshproof.probes.messages import BatchSpec
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

CONNECT_TIMEOUT_S = 3.0
PARTS = ("connects",)
"""The fields of `Federation` that gaps refer to."""


@dataclass(frozen=True)
class DatastoreEndpoint:
    """An address and port of the datastore of the cluster named `remote`."""

    remote: str
    address: IPv4Address
    port: int


def select_endpoints(
    nodes: Sequence[NodeKey], endpoints: Mapping[str, Sequence[DatastoreEndpoint]], sample: NodeSample | None
) -> dict[NodeKey, list[DatastoreEndpoint]]:
    """Return, by node, the remote datastore endpoints to probe: all listed for its region, or those in `sample`.

    Sampling matters because a datastore behind a NodePort can have one endpoint per remote node.
    """
    chosen: dict[NodeKey, list[DatastoreEndpoint]] = {node: [] for node in nodes}
    for region, listed in endpoints.items():
        targets = {(endpoint.remote, f"{endpoint.address}:{endpoint.port}"): endpoint for endpoint in listed}
        for node, target in select_pairs(sample, [node for node in nodes if node[0] == region], list(targets)):
            chosen[node].append(targets[target])
    return chosen


def probe_datastores(
    clusters: Clusters, probe_set: ProbeSet, endpoints: Mapping[str, Sequence[DatastoreEndpoint]]
) -> tuple[tuple[DatastoreProbe, ...], tuple[Gap, ...]]:
    """Connect over TCP from every node to the remote datastore `endpoints` of its region, or to a sample of them."""
    hosts = [pod for pod in probe_set.on_hosts() if endpoints.get(pod.region)]
    nodes = [(pod.region, pod.node) for pod in hosts]
    chosen = select_endpoints(nodes, endpoints, choose_sample(nodes, clusters.fleet.full_mesh_limit, clusters.run_id))
    probes: list[DatastoreProbe] = []
    gaps: list[Gap] = []
    if Capability.NODE_PROBES in clusters.fleet.effective_capabilities:
        covered = {pod.region for pod in hosts}
        uncovered = [region for region in endpoints if endpoints[region] and region not in covered]
        gaps += (Gap(region, "connections from its nodes", "no host-network probe pod", PARTS) for region in uncovered)

    def connect(cluster: Cluster, pod: ProbePod) -> list[DatastoreProbe]:
        return connect_from(cluster, pod, chosen[pod.region, pod.node])

    results = clusters.each(hosts, lambda pod: pod.region, connect)
    for _, result in node_results(results, gaps, "connections to other clusters", PARTS):
        probes += result
    return tuple(probes), tuple(gaps)


def connect_from(cluster: Cluster, pod: ProbePod, endpoints: Sequence[DatastoreEndpoint]) -> list[DatastoreProbe]:
    """Open a TCP connection from a probe pod to each endpoint. Raises ProbeError."""
    targets = [(str(endpoint.address), endpoint.port, "") for endpoint in endpoints]
    operation = ops.probe(batches=[BatchSpec(kind="connect", targets=targets, timeout=CONNECT_TIMEOUT_S)])
    batch = run_operation(cluster, pod, operation)["batches"][0]
    rows = zip(endpoints, column(batch, "outcome"), column(batch, "detail"), strict=True)
    return [
        DatastoreProbe(
            pod.region, pod.node, endpoint.remote, endpoint.address, endpoint.port, ProbeOutcome(outcome), detail or ""
        )
        for endpoint, outcome, detail in rows
    ]
