"""Global services: which there are, and whose backends agents know."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Address

from analysis.core.cidr import PrefixTable
from analysis.facts import Gap, GlobalService, KnownNode
from analysis.parsers.cilium import ListedService, parse_services
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.observers.cilium.api import AgentPod, agent_on, ask_agent, config_map
from probes.observers.control_plane.global_service import Kind
from probes.runtime.deploy import OWNED
from probes.runtime.mesh import Mesh
from probes.runtime.permissions import CILIUM_CONFIG
from probes.runtime.probe_pods import ProbePod

SERVICES = {"services": '"$cilium" service list -o json'}
GLOBAL_ANNOTATIONS = ("service.cilium.io/global", "io.cilium/global-service")
SHARED_ANNOTATIONS = ("service.cilium.io/shared", "io.cilium/shared-service")
"""Their names of today, and those up to 1.12."""

CACHE_TTL = "clustermesh-cache-ttl"
"""After how long agents give up the backends of a cluster whose store is lost; since 1.19, and off by default."""


def observe_services(
    mesh: Mesh, agents: Mapping[str, AgentPod], nodes: Iterable[KnownNode]
) -> tuple[list[GlobalService], list[Gap]]:
    """The services that somebody has declared global, and their backends as one agent of the region has them."""
    blocks = _by_region(nodes)
    found: list[GlobalService] = []
    gaps: list[Gap] = []

    def look(cluster: Cluster) -> list[GlobalService]:
        declared = [
            one
            for one in cluster.items("/api/v1/services")
            if annotated(one, GLOBAL_ANNOTATIONS, "false") and OWNED not in (one["metadata"].get("labels") or {})
        ]
        if not declared or cluster.region not in agents:
            return []
        told = ask_agent(cluster, agents[cluster.region], SERVICES)["services"].read(parse_services)
        forgets = re.search("[1-9]", config_map(cluster, CILIUM_CONFIG).get(CACHE_TTL, "0s"))
        seen = global_services(cluster.region, declared, told, blocks[cluster.region])
        return [replace(service, keeps_lost=not forgets) for service in seen]

    for region, seen in mesh.each_region(look):
        if isinstance(seen, ProbeError):
            gaps.append(Gap(region, "global services", str(seen), ("services",)))
        else:
            found += seen
    return found, gaps


def annotated(found: KubeObject, names: Iterable[str], default: str) -> bool:
    """Whether one of these annotations says "true"; `default` where there is none."""
    annotations = found["metadata"].get("annotations") or {}
    return str(next((annotations[name] for name in names if name in annotations), default)) == "true"


def global_services(
    region: str, declared: Iterable[KubeObject], told: Iterable[ListedService], nodes: Iterable[KnownNode]
) -> Iterable[GlobalService]:
    """Declared services with the clusters of their backends, which the nodes' blocks tell."""
    clusters = PrefixTable((cidr, node.cluster) for node in nodes for cidr in node.pod_cidrs)
    backends: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    counted: defaultdict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for service in told:
        key = service.namespace, service.name
        for address in service.backends:
            if str(address) not in backends[key]:  # once, though the service may have several ports
                backends[key].add(str(address))
                counted[key][next(iter(clusters.longest(address)), "")] += 1
    for one in declared:
        key = one["metadata"]["namespace"], one["metadata"]["name"]
        yield GlobalService(
            region, *key, tuple(sorted(counted[key].items())), annotated(one, SHARED_ANNOTATIONS, "true")
        )


def _by_region(nodes: Iterable[KnownNode]) -> Mapping[str, list[KnownNode]]:
    """What the agents of each region know."""
    found: defaultdict[str, list[KnownNode]] = defaultdict(list)
    for known in nodes:
        found[known.region].append(known)
    return found


def _declared_global(service: KubeObject) -> list[KubeObject]:
    annotations = service["metadata"]["annotations"] | dict.fromkeys(GLOBAL_ANNOTATIONS, "true")
    return [{**service, "metadata": {**service["metadata"], "annotations": annotations}}]


def _known_backends(cluster: Cluster, pod: ProbePod, service: KubeObject) -> set[IPv4Address]:
    """By the list of the agent beside the pod. Raises ProbeError."""
    told = ask_agent(cluster, agent_on(cluster, pod.node), SERVICES)["services"].read(parse_services)
    key = service["metadata"]["namespace"], service["metadata"]["name"]
    return {address for one in told if (one.namespace, one.name) == key for address in one.backends}


GLOBAL = Kind(_declared_global, _known_backends)
