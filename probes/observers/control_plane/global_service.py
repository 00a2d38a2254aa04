"""Create a temporary global Service backed by probe pods, and test load balancing across clusters."""

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address

from tenacity import wait_exponential

from meshproof.analysis.cni_state import ready_remotes
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.model.cni import Cni
from meshproof.model.facts import Gap, LoadBalancingTrial, ProbeOutcome, RemoteCluster
from meshproof.model.plan import mesh_name
from meshproof.polling import poll
from meshproof.probes.messages import BatchResult, BatchSpec
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ROLE, RUN, TCP_PORT, owned_service, pod_name, pod_path
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

PART = "balance"
"""The field of `Federation` that gaps refer to."""

TIMEOUT_S = 3.0
FIRST_BACKEND_TIMEOUT = timedelta(seconds=5)
"""How long to wait for a first backend. If a Calico cluster then has none, no controller handles the Service."""

DATAPATH_TIMEOUT = timedelta(seconds=15)
"""The time allowed from the appearance of backends until the datapath uses them, on a busy node."""

MISS_ODDS = 1e9
"""The number of tests in which random backend selection misses a cluster once."""

MAX_CONNECTIONS = 4096

POLL_BACKOFF = wait_exponential(multiplier=0.2, max=2)


@dataclass(frozen=True)
class GlobalServiceKind:
    """The CNI-specific part of a global Service.

    Attributes:
        objects: converts a plain Service to the manifests to create in each cluster. Clients connect to the first.
        backends: returns the Service's backend addresses on a pod's node. Raises ProbeError.
    """

    objects: Callable[[KubeObject], Sequence[KubeObject]]
    backends: Callable[[Cluster, ProbePod, KubeObject], Collection[IPv4Address]]


@dataclass(frozen=True)
class GlobalTestService:
    """A temporary multi-cluster Service, backed by probe pods, for testing load balancing across clusters.

    Attributes:
        objects: the created Services by region. Clients connect to the first.
        gaps: the regions in which creation failed.
    """

    kind: GlobalServiceKind
    objects: Mapping[str, Sequence[KubeObject]] = field(default_factory=dict)
    gaps: tuple[Gap, ...] = ()

    def backends(self, cluster: Cluster, source: ProbePod) -> Collection[IPv4Address]:
        """Return the addresses of this Service's backends that the node of `source` knows. Raises ProbeError."""
        return self.kind.backends(cluster, source, self.objects[source.region][0])

    def connections(self, source: ProbePod, backends: Sequence[ProbePod]) -> BatchSpec:
        """Build a probe batch with enough connections to the ClusterIP to reach backends in every region."""
        spec = self.objects[source.region][0]["spec"]
        target = (spec["clusterIP"], spec["ports"][0]["port"], "")
        return BatchSpec(kind="tcp", targets=[target] * connections_needed(backends), timeout=TIMEOUT_S)


def create_global_service(
    clusters: Clusters, probe_set: ProbeSet, kind: GlobalServiceKind, backend_runs: Mapping[str, str] | None = None
) -> GlobalTestService:
    """Create the test Service in every cluster, without waiting for backends to propagate.

    Args:
        clusters: the clusters.
        probe_set: the backends. The first pod of each region owns the Service, for garbage collection.
        kind: the CNI-specific implementation.
        backend_runs: by region, the run label of pods to select instead of the probe set.
    """
    runs = backend_runs or {}
    name = pod_name(next(iter(runs.values()), probe_set.run), "global", f"service{clusters.repetition or ''}")

    def create(cluster: Cluster, pod: ProbePod) -> Sequence[KubeObject]:
        port = {"name": "tcp", "protocol": "TCP", "port": TCP_PORT, "targetPort": TCP_PORT}
        spec = {"selector": {RUN: runs.get(pod.region, probe_set.run), ROLE: "pod"}, "ports": [port]}
        plain = owned_service(cluster.get(pod_path(pod)), name, spec)
        return [cluster.create(_services(pod.namespace), manifest) for manifest in kind.objects(plain)]

    objects, gaps = {}, []
    for pod, result in clusters.each(first_pods(probe_set.on_pods()), lambda pod: pod.region, create):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, "the global test Service", result, (PART,)))
        else:
            objects[pod.region] = result
    return GlobalTestService(kind, objects, tuple(gaps))


def delete_global_service(clusters: Clusters, service: GlobalTestService) -> None:
    """Delete the test Service. If that fails, it is garbage-collected with the probe pods."""

    def delete(cluster: Cluster) -> None:
        for item in service.objects.get(cluster.region, ()):
            cluster.delete(f"{_services(item['metadata']['namespace'])}/{item['metadata']['name']}")

    clusters.each_region(delete)


def _services(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/services"


def first_pods(pods: Iterable[ProbePod]) -> list[ProbePod]:
    """Return the first pod of each region."""
    by_region: dict[str, ProbePod] = {}
    for pod in pods:
        by_region.setdefault(pod.region, pod)
    return list(by_region.values())


def probe_global_service(
    clusters: Clusters,
    probe_set: ProbeSet,
    service: GlobalTestService,
    sources: Iterable[ProbePod],
    remotes: Collection[RemoteCluster],
) -> tuple[list[LoadBalancingTrial], list[Gap]]:
    """Connect to the test Service from the first of `sources` in each region, and return the trials and gaps.

    Each source first waits until its node knows the backends in the remote clusters that `remotes` shows as ready.
    """
    plan = clusters.fleet.plan
    names = {region: mesh_name(plan.region(region)) for region in service.objects}
    # A region in which the Service could not be created has a gap, and no connection is expected to reach it.
    backends = [pod for pod in probe_set.on_pods() if pod.region in names]
    cluster_of = {pod.address: names[pod.region] for pod in backends}

    def connect(cluster: Cluster, pod: ProbePod) -> LoadBalancingTrial:
        expected = set(names.values()) & {names[pod.region], *ready_remotes(remotes, pod.region, pod.node)}

        def backend_clusters() -> tuple[str, ...]:
            return tuple(sorted({cluster_of[ip] for ip in service.backends(cluster, pod) if ip in cluster_of}))

        def reaches_all(trial: LoadBalancingTrial) -> bool:
            reached = {region for region, _ in trial.served_by}
            return all(region in reached or mesh_name(plan.region(region)) not in known for region in trial.direct)

        timeout = plan.budgets.extend(FIRST_BACKEND_TIMEOUT)
        known = poll(backend_clusters, until=bool, within=timeout, wait=POLL_BACKOFF, min_attempts=2)
        if known or plan.cni is Cni.CILIUM_CLUSTERMESH:
            known = poll(
                backend_clusters,
                until=expected.issubset,
                within=plan.budgets.convergence,
                wait=POLL_BACKOFF,
                min_attempts=2,
            )
        # Connection timeouts can make the first sample outlast the deadline, so allow a second one.
        return poll(
            partial(connect_to_service, cluster, pod, service, backends, known),
            until=reaches_all,
            within=plan.budgets.extend(DATAPATH_TIMEOUT),
            wait=POLL_BACKOFF,
            min_attempts=2,
        )

    trials: list[LoadBalancingTrial] = []
    gaps = list(service.gaps)
    clients = first_pods(pod for pod in sources if pod.region in service.objects)
    for pod, result in clusters.each(clients, lambda pod: pod.region, connect):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, "connections to the global test Service", result, (PART,)))
        else:
            trials.append(result)
    return trials, gaps


def connect_to_service(
    cluster: Cluster, source: ProbePod, service: GlobalTestService, backends: Sequence[ProbePod], known: tuple[str, ...]
) -> LoadBalancingTrial:
    """Connect repeatedly from `source` to the global test Service, and count the connections each region served.

    As a control, it also connects directly to one of the `backends` per region. `known` names the clusters for which
    the source's node has backends, and is copied into the result. Raises ProbeError.
    """
    peers = list({pod.region: pod for pod in backends}.values())
    control = BatchSpec(kind="tcp", targets=[peer.control for peer in peers], timeout=TIMEOUT_S)
    operation = ops.probe(batches=[service.connections(source, backends), control])
    balanced, direct = run_operation(cluster, source, operation)["batches"]
    regions = [(response or "").partition("/")[0] for response in column(balanced, "answer")]
    errors = connection_errors(balanced)
    outcomes = zip(peers, column(direct, "outcome"), strict=True)
    return LoadBalancingTrial(
        region=source.region,
        node=source.node,
        known=known,
        direct=tuple(sorted(peer.region for peer, outcome in outcomes if outcome == ProbeOutcome.OPEN.value)),
        served_by=tuple(sorted(Counter(filter(None, regions)).items())),
        failed=len(errors),
        detail=next(iter(errors), ""),
    )


def connection_errors(batch: BatchResult) -> list[str]:
    """Return the error of each connection in a batch result that received no response."""
    outcomes = zip(column(batch, "answer"), column(batch, "detail"), strict=True)
    return [detail or "" for response, detail in outcomes if not response]


def connections_needed(backends: Sequence[ProbePod]) -> int:
    """Return the number of connections after which random selection has almost certainly reached every region."""
    counts = Counter(pod.region for pod in backends)
    share = min(counts.values()) / len(backends)
    if share == 1:
        return 1
    return min(MAX_CONNECTIONS, math.ceil(math.log(1 / MISS_ODDS) / math.log(1 - share)))
