"""Federated services, which are Calico Enterprise's: whose pods are behind them.

Such a Service has no selector. An annotation says which services of all clusters it stands for, and a controller writes
the addresses of their pods into its endpoints.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from ipaddress import IPv4Address

from analysis.core.plan import mesh_name
from analysis.facts import Gap, GlobalService
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.observers.control_plane.global_service import Kind
from probes.runtime.deploy import OWNED, ipv4_of
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod

SELECTOR = "federation.tigera.io/serviceSelector"
CHOSEN = "meshproof/federated-as"
"""The label by which a federated service of ours knows those that it stands for."""

SLICES = "/apis/discovery.k8s.io/v1/endpointslices"
SERVICE = "kubernetes.io/service-name"
PART = "services"

Backends = dict[tuple[str, str], set[IPv4Address]]
"""Addresses by the namespace and the name of the service."""


def observe_services(mesh: Mesh) -> tuple[list[GlobalService], list[Gap]]:
    """The federated services of every cluster, with their backends by the cluster that has a pod of that address."""
    gaps: list[Gap] = []
    federated: dict[str, Backends] = {}
    for region, seen in mesh.each_region(_federated):
        if isinstance(seen, ProbeError):
            gaps.append(Gap(region, "federated services", str(seen), (PART,)))
        else:
            federated[region] = seen
    if not any(federated.values()):
        return [], gaps
    owners: dict[IPv4Address, str] = {}
    for region, pods in mesh.each_region(lambda cluster: cluster.items("/api/v1/pods")):
        if isinstance(pods, ProbeError):
            gaps.append(Gap(region, "pods behind federated services", str(pods), (PART,)))
        else:
            name = mesh_name(mesh.fleet.plan.region(region))
            owners |= {address: name for pod in pods if (address := ipv4_of(pod)) and not _has_ended(pod)}
    found = [
        GlobalService(region, *key, tuple(sorted(Counter(owners.get(each, "") for each in addresses).items())))
        for region, services in federated.items()
        for key, addresses in services.items()
    ]
    return found, gaps


def _federated(cluster: Cluster) -> Backends:
    """Raises ApiError."""
    found: Backends = {
        (one["metadata"]["namespace"], one["metadata"]["name"]): set()
        for one in cluster.items("/api/v1/services")
        if SELECTOR in (one["metadata"].get("annotations") or {}) and OWNED not in (one["metadata"].get("labels") or {})
    }
    for one in cluster.items(SLICES) if found else ():
        key = one["metadata"]["namespace"], (one["metadata"].get("labels") or {}).get(SERVICE, "")
        if key in found:
            found[key] |= set(_ready_addresses(one))
    return found


def _ready_addresses(endpoint_slice: KubeObject) -> Iterator[IPv4Address]:
    if endpoint_slice.get("addressType", "IPv4") == "IPv4":
        for endpoint in endpoint_slice.get("endpoints") or ():
            if (endpoint.get("conditions") or {}).get("ready") is not False:
                yield from map(IPv4Address, endpoint["addresses"])


def _has_ended(pod: KubeObject) -> bool:
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


# --- one of ours ------------------------------------------------------------------------------------------------------


def _declared_federated(service: KubeObject) -> list[KubeObject]:
    """The federated service, and the ordinary one that it stands for."""
    metadata, spec = service["metadata"], service["spec"]
    name = metadata["name"]
    annotations = metadata["annotations"] | {SELECTOR: f"{CHOSEN} == '{name}'"}
    labels = metadata["labels"] | {CHOSEN: name}
    return [
        {
            **service,
            "metadata": {**metadata, "annotations": annotations},
            "spec": {key: value for key, value in spec.items() if key != "selector"},
        },
        {**service, "metadata": {**metadata, "name": f"{name}-local", "labels": labels}},
    ]


def _known_backends(cluster: Cluster, _pod: ProbePod, service: KubeObject) -> set[IPv4Address]:
    """By the EndpointSlices of the cluster, which all nodes follow. Raises ApiError."""
    metadata = service["metadata"]
    slices = cluster.items(SLICES, labelSelector=f"{SERVICE}={metadata['name']}")
    return {
        address
        for one in slices
        if one["metadata"]["namespace"] == metadata["namespace"]
        for address in _ready_addresses(one)
    }


FEDERATED = Kind(_declared_federated, _known_backends)
