"""A service of ours that spans the clusters: it has the same name in each, and probe pods of each are behind it.

What makes a service span clusters, and who knows its backends, is the CNI's business: see `Kind`.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address
from typing import Any

from tenacity import wait_exponential

from analysis.control_plane.global_services import followed_clusters
from analysis.core.plan import mesh_name
from analysis.facts import BalanceTrial, Gap, ProbeOutcome, RemoteCluster
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.runtime.agent_client import ask_probe, column
from probes.runtime.deploy import ROLE, RUN, TCP_PORT, owned_service, pod_name, pod_path
from probes.runtime.mesh import Mesh
from probes.runtime.polling import poll
from probes.runtime.probe_pods import ProbePod, ProbeSet

PART = "balance"
"""The part of the facts that gaps about our service name."""

TIMEOUT_S = 3.0
WITHIN = timedelta(seconds=20)
FILLED_WITHIN = timedelta(seconds=5)
"""How long a cluster may take to know any backend, its own to begin with: else nobody there serves such a service."""

IN_FORCE_WITHIN = timedelta(seconds=3)
"""From when backends are known until a node sends connections there."""

MISSED_ONCE_IN = 1e9
"""So many times all connections may be made until chance alone leaves a cluster out."""

MOST_CONNECTIONS = 4096

LOOK_AGAIN = wait_exponential(multiplier=0.2, max=2)


@dataclass(frozen=True)
class Kind:
    """How a CNI has services span clusters.

    Attributes:
        objects: what an ordinary Service has to become in each cluster; one connects to the first.
        backends: the addresses behind such a Service, as they are known on the node of a pod. Raises ProbeError.
    """

    objects: Callable[[KubeObject], Sequence[KubeObject]]
    backends: Callable[[Cluster, ProbePod, KubeObject], Collection[IPv4Address]]


@dataclass(frozen=True)
class OwnService:
    """Ours.

    Attributes:
        kind: how it comes to span the clusters.
        objects: what it consists of in each region that has it, as the API has it; one connects to the first.
        gaps: regions that do not have it, and why.
    """

    kind: Kind
    objects: Mapping[str, Sequence[KubeObject]] = field(default_factory=dict)
    gaps: tuple[Gap, ...] = ()

    def backends(self, cluster: Cluster, source: ProbePod) -> Collection[IPv4Address]:
        """The addresses behind it, as they are known on the node of that pod. Raises ProbeError."""
        return self.kind.backends(cluster, source, self.objects[source.region][0])

    def connections(self, source: ProbePod, behind: Sequence[ProbePod]) -> dict[str, Any]:
        """What a pod has to be asked so that it connects to the service often enough for the pods behind it."""
        spec = self.objects[source.region][0]["spec"]
        through = [spec["clusterIP"], spec["ports"][0]["port"], ""]
        return {"kind": "tcp", "targets": [through] * connections_needed(behind), "timeout": TIMEOUT_S}


def declare_service(
    mesh: Mesh, probe_set: ProbeSet, kind: Kind, newcomers: Mapping[str, str] | None = None
) -> OwnService:
    """Have such a service in every cluster. They take a moment to know each other's backends.

    Args:
        mesh: all clusters.
        probe_set: the probe pods that are behind it. It goes with the first of each region.
        kind: how it comes to span the clusters.
        newcomers: the run label of those that are behind it in their place, by region.
    """
    runs = newcomers or {}
    name = pod_name(next(iter(runs.values()), probe_set.run), "everywhere", "service")

    def declare(cluster: Cluster, pod: ProbePod) -> Sequence[KubeObject]:
        port = {"name": "tcp", "protocol": "TCP", "port": TCP_PORT, "targetPort": TCP_PORT}
        spec = {"selector": {RUN: runs.get(pod.region, probe_set.run), ROLE: "pod"}, "ports": [port]}
        plain = owned_service(cluster.get(pod_path(pod)), name, spec)
        return [cluster.create(_services(pod.namespace), each) for each in kind.objects(plain)]

    objects, gaps = {}, []
    for pod, told in mesh.each(first_pods(probe_set.on_pods()), lambda pod: pod.region, declare):
        if isinstance(told, ProbeError):
            gaps.append(Gap(pod.region, "a service of ours that spans clusters", str(told), (PART,)))
        else:
            objects[pod.region] = told
    return OwnService(kind, objects, tuple(gaps))


def withdraw_service(mesh: Mesh, service: OwnService) -> None:
    """Remove it, so that it costs the clusters no more. Where that is not allowed it goes with the probe pods."""

    def withdraw(cluster: Cluster) -> None:
        for each in service.objects.get(cluster.region, ()):
            cluster.delete(f"{_services(each['metadata']['namespace'])}/{each['metadata']['name']}")

    mesh.each_region(withdraw)


def _services(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/services"


def first_pods(pods: Iterable[ProbePod]) -> list[ProbePod]:
    """The first of each region."""
    found: dict[str, ProbePod] = {}
    for pod in pods:
        found.setdefault(pod.region, pod)
    return list(found.values())


def try_service(
    mesh: Mesh,
    probe_set: ProbeSet,
    service: OwnService,
    sources: Iterable[ProbePod],
    remotes: Collection[RemoteCluster],
) -> tuple[list[BalanceTrial], list[Gap]]:
    """Connect to our service from one pod of each region, as soon as all backends are known on its node.

    Args:
        mesh: all clusters.
        probe_set: the pods behind the service.
        service: as it was declared.
        sources: pods that may connect.
        remotes: whom clusters are connected to: nobody learns of the others, however long one waits.
    """
    plan = mesh.fleet.plan
    names = {region: mesh_name(plan.region(region)) for region in service.objects}
    clusters = {pod.address: names[pod.region] for pod in probe_set.on_pods() if pod.region in names}

    def connect(cluster: Cluster, pod: ProbePod) -> BalanceTrial:
        wanted = set(names.values()) & {names[pod.region], *followed_clusters(remotes, pod.region, pod.node)}

        def ask() -> tuple[str, ...]:
            return tuple(sorted({clusters[each] for each in service.backends(cluster, pod) if each in clusters}))

        def reaches_all(trial: BalanceTrial) -> bool:
            answered = {region for region, _ in trial.answers}
            return all(region in answered or mesh_name(plan.region(region)) not in known for region in trial.direct)

        known = poll(ask, until=bool, within=FILLED_WITHIN, wait=LOOK_AGAIN, looks=2)
        if known:
            known = poll(ask, until=wanted.issubset, within=plan.budgets.convergence, wait=LOOK_AGAIN, looks=2)
        # Connections that get lost can make one look outlast the time: the first alone proves nothing.
        return poll(
            partial(_connect, cluster, pod, service, probe_set.on_pods(), known),
            until=reaches_all,
            within=IN_FORCE_WITHIN,
            wait=LOOK_AGAIN,
            looks=2,
        )

    trials: list[BalanceTrial] = []
    gaps = list(service.gaps)
    there = first_pods(pod for pod in sources if pod.region in service.objects)
    for pod, told in mesh.each(there, lambda pod: pod.region, connect):
        if isinstance(told, ProbeError):
            gaps.append(Gap(pod.region, "connections to a service that spans clusters", str(told), (PART,)))
        else:
            trials.append(told)
    return trials, gaps


def _connect(
    cluster: Cluster, source: ProbePod, service: OwnService, behind: Sequence[ProbePod], known: tuple[str, ...]
) -> BalanceTrial:
    """Connect to the service often enough, and to one pod of each region without it. Raises ProbeError."""
    peers = list({pod.region: pod for pod in behind}.values())
    straight = {"kind": "tcp", "targets": [list(peer.control) for peer in peers], "timeout": TIMEOUT_S}
    operation = {"op": "probe", "batches": [service.connections(source, behind), straight]}
    balanced, direct = ask_probe(cluster, source, operation, within=WITHIN)["batches"]
    answers = [(answer or "").partition("/")[0] for answer in column(balanced, "answer")]
    unanswered = lost_connections(balanced)
    outcomes = zip(peers, column(direct, "outcome"), strict=True)
    return BalanceTrial(
        region=source.region,
        node=source.node,
        known=known,
        direct=tuple(sorted(peer.region for peer, outcome in outcomes if outcome == ProbeOutcome.OPEN.value)),
        answers=tuple(sorted(Counter(filter(None, answers)).items())),
        unanswered=len(unanswered),
        detail=next(iter(unanswered), ""),
    )


def lost_connections(batch: dict[str, Any]) -> list[str]:
    """What became of each connection that nobody answered."""
    outcomes = zip(column(batch, "answer"), column(batch, "detail"), strict=True)
    return [detail or "" for answer, detail in outcomes if not answer]


def connections_needed(behind: Sequence[ProbePod]) -> int:
    """How many connections make it certain enough that each region gets one, if backends are chosen by chance."""
    counts = Counter(pod.region for pod in behind)
    share = min(counts.values()) / len(behind)
    if share == 1:
        return 1
    return min(MOST_CONNECTIONS, math.ceil(math.log(1 / MISSED_ONCE_IN) / math.log(1 - share)))
