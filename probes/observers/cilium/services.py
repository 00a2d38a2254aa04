"""Observe Cilium global Services and their backends in the agents' load balancers."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Address

from meshproof.analysis.parsers.cilium import ListedService, parse_services
from meshproof.analysis.scope import is_declared_service
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.view import ENDPOINT_SLICES, SERVICE_NAME_LABEL
from meshproof.model.cidr import PrefixTable
from meshproof.model.facts import Gap, GlobalService, KnownNode
from meshproof.model.plan import mesh_name
from meshproof.probes.observers.cilium.addressing import POD_CIDR_MODES, ipam_mode
from meshproof.probes.observers.cilium.api import config_map, find_agent, query_agent
from meshproof.probes.observers.control_plane.global_service import GlobalServiceKind
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.deploy import OWNED
from meshproof.probes.runtime.permissions import CILIUM_CONFIG
from meshproof.probes.runtime.probe_pods import ProbePod

SERVICES = {"services": '"$cilium" service list -o json'}
GLOBAL_ANNOTATIONS = ("service.cilium.io/global", "io.cilium/global-service")
SHARED_ANNOTATIONS = ("service.cilium.io/shared", "io.cilium/shared-service")
"""The current annotation, followed by the one used up to 1.12."""

OWN_SLICES = f"{SERVICE_NAME_LABEL},!multicluster.kubernetes.io/source-cluster"
"""Cilium can copy the EndpointSlices of other clusters, and labels those with their source."""

CACHE_TTL = "clustermesh-cache-ttl"
"""How long agents keep the backends of a disconnected cluster. Added in 1.19; by default they never expire."""


def observe_services(
    clusters: Clusters, agents: Mapping[str, AgentPod], nodes: Iterable[KnownNode]
) -> tuple[list[GlobalService], list[Gap]]:
    """List each region's declared global Services, with the backends that one agent reports."""
    known_nodes = list(nodes)
    services: list[GlobalService] = []
    gaps: list[Gap] = []
    by_region = _declared_services(clusters, gaps)

    def observe(cluster: Cluster) -> list[GlobalService]:
        declared = by_region.get(cluster.region)
        if not declared or cluster.region not in agents:
            return []
        entries = query_agent(cluster, agents[cluster.region], SERVICES)["services"].read(parse_services)
        config = config_map(cluster, CILIUM_CONFIG)
        has_ttl = re.search("[1-9]", config.get(CACHE_TTL, "0s"))
        owners = [node for node in known_nodes if node.region == cluster.region]
        if ipam_mode(config) not in POD_CIDR_MODES:  # the node list does not show where pods get their addresses
            owners = [
                KnownNode("", "", mesh_name(region), "", None, region.pod_cidrs)
                for region in clusters.fleet.plan.regions
            ]
        result = global_services(cluster.region, declared, entries, owners)
        return [replace(service, keeps_stale_backends=not has_ttl) for service in result]

    for result in clusters.observe_regions(observe, gaps, "global services", ("services",)).values():
        services += result
    return services, gaps


def observe_offered_services(clusters: Clusters) -> tuple[list[GlobalService], list[Gap]]:
    """Return each region's declared global Services with their backend counts, and gaps for unreadable clusters.

    The counts come from the Kubernetes API: the region's own ready backends, and those that other clusters share.
    """
    gaps: list[Gap] = []
    declared = _declared_services(clusters, gaps)
    if not any(declared.values()):
        return [], gaps
    counts = clusters.observe_regions(_count_ready_endpoints, gaps, "global services", ("services",))
    if gaps:  # a Service would seem to lack the backends of the unread cluster
        return [], gaps
    local = [
        GlobalService(
            region,
            *_key(item),
            ((mesh_name(clusters.fleet.plan.region(region)), counts[region][_key(item)]),),
            shared=annotation_enabled(item, SHARED_ANNOTATIONS, "true"),
            annotated=annotation_enabled(item, GLOBAL_ANNOTATIONS, "false"),
        )
        for region, items in declared.items()
        for item in items
    ]
    return [_with_shared_backends(service, local) for service in local], gaps


def _with_shared_backends(service: GlobalService, local: Iterable[GlobalService]) -> GlobalService:
    peers = (peer for peer in local if (peer.namespace, peer.name) == (service.namespace, service.name))
    shared = (row for peer in peers if peer.annotated and peer.shared for row in peer.backends)
    return replace(service, backends=tuple(sorted({*service.backends, *shared})))


def _count_ready_endpoints(cluster: Cluster) -> Counter[tuple[str, str]]:
    """Count a cluster's own ready endpoints by (namespace, Service name). Raises ApiError."""
    counts: Counter[tuple[str, str]] = Counter()
    for item in cluster.items(ENDPOINT_SLICES, labelSelector=OWN_SLICES):
        key = item["metadata"]["namespace"], item["metadata"]["labels"][SERVICE_NAME_LABEL]
        conditions = (endpoint.get("conditions") or {} for endpoint in item.get("endpoints") or ())
        counts[key] += sum(condition.get("ready") is not False for condition in conditions)
    return counts


def _declared_services(clusters: Clusters, gaps: list[Gap]) -> dict[str, list[KubeObject]]:
    """Return each readable region's declared global Services.

    A Service without the annotation is included if another region has a global one of the same name and namespace.
    """
    listed = clusters.observe_regions(
        lambda cluster: cluster.items("/api/v1/services"), gaps, "global services", ("services",)
    )
    names = {
        _key(item)
        for items in listed.values()
        for item in items
        if annotation_enabled(item, GLOBAL_ANNOTATIONS, "false")
        and OWNED not in (item["metadata"].get("labels") or {})
        and is_declared_service(clusters.fleet.plan, *_key(item))
    }
    return {region: [item for item in items if _key(item) in names] for region, items in listed.items()}


def annotation_enabled(service: KubeObject, names: Iterable[str], default: str) -> bool:
    """Return whether a Service's annotation is "true", using the first of `names` that it has, or else `default`."""
    annotations = service["metadata"].get("annotations") or {}
    return str(next((annotations[name] for name in names if name in annotations), default)).lower() == "true"


def global_services(
    region: str, declared: Iterable[KubeObject], entries: Iterable[ListedService], nodes: Iterable[KnownNode]
) -> Iterable[GlobalService]:
    """Count each Service's backends per cluster, using the nodes' pod CIDRs."""
    clusters = PrefixTable((cidr, node.cluster) for node in nodes for cidr in node.pod_cidrs)
    backends: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    counts: defaultdict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for service in entries:
        key = service.namespace, service.name
        for address in service.backends:
            if str(address) not in backends[key]:  # a Service is listed once per port
                backends[key].add(str(address))
                counts[key][next(iter(clusters.longest(address)), "")] += 1
    for item in declared:
        yield GlobalService(
            region,
            *_key(item),
            tuple(sorted(counts[_key(item)].items())),
            shared=annotation_enabled(item, SHARED_ANNOTATIONS, "true"),
            annotated=annotation_enabled(item, GLOBAL_ANNOTATIONS, "false"),
        )


def _key(service: KubeObject) -> tuple[str, str]:
    return service["metadata"]["namespace"], service["metadata"]["name"]


def _global_manifests(service: KubeObject) -> list[KubeObject]:
    annotations = service["metadata"]["annotations"] | dict.fromkeys(GLOBAL_ANNOTATIONS, "true")
    return [{**service, "metadata": {**service["metadata"], "annotations": annotations}}]


def _known_backends(cluster: Cluster, pod: ProbePod, service: KubeObject) -> set[IPv4Address]:
    """Return a Service's backend IPs, as listed by the Cilium agent on the node of `pod`. Raises ProbeError."""
    entries = query_agent(cluster, find_agent(cluster, pod.node), SERVICES)["services"].read(parse_services)
    return {
        address for entry in entries if (entry.namespace, entry.name) == _key(service) for address in entry.backends
    }


GLOBAL = GlobalServiceKind(_global_manifests, _known_backends)
