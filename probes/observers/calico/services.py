"""Observe Calico Enterprise federated Services and their backends.

A federated Service has no pod selector. An annotation selects backing Services in all clusters, and a controller merges
their endpoints.
"""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address

from meshproof.analysis.scope import is_declared_service
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.kube.view import ENDPOINT_SLICES, SERVICE_NAME_LABEL
from meshproof.model.facts import Gap, GlobalService
from meshproof.model.plan import Plan, mesh_name
from meshproof.probes.observers.control_plane.global_service import GlobalServiceKind
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import OWNED, ipv4_of
from meshproof.probes.runtime.probe_pods import ProbePod

SELECTOR = "federation.tigera.io/serviceSelector"
BACKING_LABEL = "meshproof/federated-as"
"""The label by which the federated test Service selects its backing Services."""

PART = "services"

Backends = dict[tuple[str, str], set[IPv4Address]]
"""Backend addresses by (namespace, Service name)."""


def observe_services(clusters: Clusters) -> tuple[list[GlobalService], list[Gap]]:
    """Return (the declared federated Services, errors of failed reads), with each Service's backends per cluster.

    A backend is counted for the cluster that has the pod with its address.
    """
    gaps: list[Gap] = []
    federated = clusters.observe_regions(
        partial(_federated_backends, clusters.fleet.plan), gaps, "federated services", (PART,)
    )
    if not any(federated.values()):
        return [], gaps
    owners: dict[IPv4Address, str] = {}
    for region, pods in clusters.each_region(lambda cluster: cluster.items("/api/v1/pods")):
        if isinstance(pods, ProbeError):
            return [], [*gaps, Gap.of(region, "pods behind federated services", pods, (PART,))]
        name = mesh_name(clusters.fleet.plan.region(region))
        owners |= {address: name for pod in pods if (address := ipv4_of(pod)) and not _has_ended(pod)}
    observed = [
        GlobalService(region, *key, tuple(sorted(Counter(owners.get(backend, "") for backend in addresses).items())))
        for region, services in federated.items()
        for key, addresses in services.items()
    ]
    return observed, gaps


def _federated_backends(plan: Plan, cluster: Cluster) -> Backends:
    backends: Backends = {
        (item["metadata"]["namespace"], item["metadata"]["name"]): set()
        for item in cluster.items("/api/v1/services")
        if SELECTOR in (item["metadata"].get("annotations") or {})
        and is_declared_service(plan, item["metadata"]["namespace"], item["metadata"]["name"])
        and OWNED not in (item["metadata"].get("labels") or {})
    }
    for item in cluster.items(ENDPOINT_SLICES) if backends else ():
        key = item["metadata"]["namespace"], (item["metadata"].get("labels") or {}).get(SERVICE_NAME_LABEL, "")
        if key in backends:
            backends[key] |= set(_ready_addresses(item))
    return backends


def _ready_addresses(endpoint_slice: KubeObject) -> Iterator[IPv4Address]:
    if endpoint_slice.get("addressType", "IPv4") == "IPv4":
        for endpoint in endpoint_slice.get("endpoints") or ():
            if (endpoint.get("conditions") or {}).get("ready") is not False:
                yield from map(IPv4Address, endpoint["addresses"])


def _has_ended(pod: KubeObject) -> bool:
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def _federated_manifests(service: KubeObject) -> list[KubeObject]:
    """Return the manifests of the federated Service and its local backing Service."""
    metadata, spec = service["metadata"], service["spec"]
    name = metadata["name"]
    annotations = metadata["annotations"] | {SELECTOR: f"{BACKING_LABEL} == '{name}'"}
    labels = metadata["labels"] | {BACKING_LABEL: name}
    return [
        {
            **service,
            "metadata": {**metadata, "annotations": annotations},
            "spec": {key: value for key, value in spec.items() if key != "selector"},
        },
        {**service, "metadata": {**metadata, "name": f"{name}-local", "labels": labels}},
    ]


def _known_backends(cluster: Cluster, _pod: ProbePod, service: KubeObject) -> set[IPv4Address]:
    """Return the ready backends from the cluster's EndpointSlices, which apply to all nodes."""
    metadata = service["metadata"]
    slices = cluster.items(ENDPOINT_SLICES, labelSelector=f"{SERVICE_NAME_LABEL}={metadata['name']}")
    return {
        address
        for endpoint_slice in slices
        if endpoint_slice["metadata"]["namespace"] == metadata["namespace"]
        for address in _ready_addresses(endpoint_slice)
    }


FEDERATED = GlobalServiceKind(_federated_manifests, _known_backends)
