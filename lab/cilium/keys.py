"""Encode and decode the Cluster Mesh kvstore entries for nodes, pod IPs, identities and services.

Keys and values follow Cilium's kvstore schema, limited to what remote agents read.
"""

import base64
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from meshproof.lab.cilium.state import Backend, Labels, NodeEntry, NodeSource

HEARTBEAT = "cilium/.heartbeat"
HAS_CONFIG = "cilium/.has-cluster-config"
STATE = "cilium/state/"
NODES = "cilium/state/nodes/v1"
ADDRESSES = "cilium/state/ip/v1"
IDENTITIES = "cilium/state/identities/v1"
SERVICES = "cilium/state/services/v1"
STATE_PREFIXES = (NODES, ADDRESSES, IDENTITIES, SERVICES)

GLOBAL_ANNOTATIONS = ("service.cilium.io/global", "io.cilium/global-service")
NAMESPACE_ANNOTATION = "clustermesh.cilium.io/global"
"""If "false" on a Namespace, its contents are not exported. Recent Cilium releases and the lab honor this."""

SHARED_ANNOTATIONS = ("service.cilium.io/shared", "io.cilium/shared-service")


@dataclass(frozen=True)
class StoredEndpoint:
    """A pod IP with its node IP (`host`) and security identity."""

    address: IPv4Address
    host: IPv4Address
    identity: int
    namespace: str
    pod: str


@dataclass(frozen=True)
class StoredService:
    """A global service and its backends in one cluster."""

    cluster: str
    cluster_id: int
    namespace: str
    name: str
    backends: tuple[Backend, ...]
    shared: bool


@dataclass(frozen=True)
class StoredConfig:
    """The ID and capabilities that a cluster publishes."""

    cluster_id: int
    synced_canaries: bool
    max_connected_clusters: int = 255


def config_key(cluster: str) -> str:
    """Return the kvstore key of a cluster's configuration."""
    return f"cilium/cluster-config/{cluster}"


def synced_prefix(cluster: str) -> str:
    """Return the kvstore prefix of a cluster's sync canaries, the keys that mark its initial export as complete."""
    return f"cilium/synced/{cluster}/"


def synced_key(cluster: str, kind: str) -> str:
    """Return the kvstore key that marks a cluster's export of `kind`, one of `STATE_PREFIXES`, as complete."""
    return synced_prefix(cluster) + kind


def config_value(config: StoredConfig) -> bytes:
    """Encode a cluster's configuration."""
    capabilities = {
        "syncedCanaries": config.synced_canaries,
        "maxConnectedClusters": config.max_connected_clusters,
    }
    return _json({"id": config.cluster_id, "capabilities": capabilities})


def read_config(value: bytes) -> StoredConfig:
    """Decode a cluster's configuration. Raises ValueError if it is malformed."""
    data = _object(value)
    capabilities = data.get("capabilities") or {}
    return StoredConfig(
        int(data.get("id", 0)),
        bool(capabilities.get("syncedCanaries")),
        int(capabilities.get("maxConnectedClusters") or 255),
    )


def node_key(node: NodeEntry) -> str:
    """Return the kvstore key of a node."""
    return f"{NODES}/{node.cluster}/{node.name}"


def node_value(node: NodeEntry) -> bytes:
    """Encode a node with the field names of Cilium's Go struct."""
    addresses = [{"Type": "InternalIP", "IP": str(node.address)}]
    if node.router:
        addresses.append({"Type": "CiliumInternalIP", "IP": str(node.router)})
    cidr = None
    if node.pod_cidr:
        mask = base64.b64encode(node.pod_cidr.netmask.packed).decode()
        cidr = {"IP": str(node.pod_cidr.network_address), "Mask": mask}
    return _json(
        {
            "Name": node.name,
            "Cluster": node.cluster,
            "IPAddresses": addresses,
            "IPv4AllocCIDR": cidr,
            "ClusterID": node.cluster_id,
        }
    )


def read_node(value: bytes) -> NodeEntry:
    """Decode a remote node. Raises ValueError or KeyError if it is malformed or has no InternalIP."""
    data = _object(value)
    addresses = {row["Type"]: IPv4Address(row["IP"]) for row in data.get("IPAddresses") or ()}
    if "InternalIP" not in addresses:
        raise ValueError("the node has no InternalIP")
    cidr = data.get("IPv4AllocCIDR")
    return NodeEntry(
        cluster=str(data["Cluster"]),
        name=str(data["Name"]),
        cluster_id=int(data.get("ClusterID", 0)),
        address=addresses["InternalIP"],
        pod_cidr=_network(cidr) if cidr else None,
        router=addresses.get("CiliumInternalIP"),
        source=NodeSource.CLUSTERMESH,
    )


def endpoint_key(address: IPv4Address) -> str:
    """Return the kvstore key of a pod IP."""
    return f"{ADDRESSES}/default/{address}"


def endpoint_value(endpoint: StoredEndpoint) -> bytes:
    """Encode a pod's IP-to-identity mapping."""
    return _json(
        {
            "IP": str(endpoint.address),
            "HostIP": str(endpoint.host),
            "ID": endpoint.identity,
            "K8sNamespace": endpoint.namespace,
            "K8sPodName": endpoint.pod,
        }
    )


def read_endpoint(value: bytes) -> StoredEndpoint:
    """Decode a pod's IP-to-identity mapping. Raises ValueError or KeyError if it is malformed."""
    data = _object(value)
    return StoredEndpoint(
        IPv4Address(data["IP"]),
        IPv4Address(data["HostIP"]),
        int(data["ID"]),
        str(data.get("K8sNamespace") or ""),
        str(data.get("K8sPodName") or ""),
    )


def identity_key(identity: int) -> str:
    """Return the kvstore key of a numeric security identity."""
    return f"{IDENTITIES}/id/{identity}"


def identity_value(labels: Labels) -> bytes:
    """Encode an identity as its sorted labels, each followed by a semicolon."""
    return "".join(f"{label};" for label in sorted(labels)).encode()


def read_identity(value: bytes) -> Labels:
    """Decode an identity's labels."""
    return tuple(sorted(label for label in value.decode(errors="replace").split(";") if label))


def service_key(service: StoredService) -> str:
    """Return the kvstore key of a global service in one cluster."""
    return f"{SERVICES}/{service.cluster}/{service.namespace}/{service.name}"


def service_value(service: StoredService) -> bytes:
    """Encode a service, with its backends keyed by IP and port name."""
    backends: dict[str, dict[str, Any]] = {}
    for backend in service.backends:
        port = {"Protocol": backend.protocol, "Port": backend.port}
        backends.setdefault(str(backend.address), {})[backend.name or str(backend.port)] = port
    return _json(
        {
            "cluster": service.cluster,
            "namespace": service.namespace,
            "name": service.name,
            "backends": backends,
            "shared": service.shared,
            "clusterID": service.cluster_id,
        }
    )


def read_service(value: bytes) -> StoredService:
    """Decode a remote service. Raises ValueError or KeyError if it is malformed."""
    data = _object(value)
    cluster = str(data["cluster"])
    backends = tuple(
        Backend(
            IPv4Address(address),
            int(port["Port"]),
            cluster,
            "" if name == str(port["Port"]) else name,  # a Kubernetes port name is never numeric
            str(port.get("Protocol") or "TCP"),
        )
        for address, ports in (data.get("backends") or {}).items()
        for name, port in ports.items()
    )
    cluster_id, shared = int(data.get("clusterID", 0)), bool(data.get("shared"))
    return StoredService(cluster, cluster_id, str(data["namespace"]), str(data["name"]), backends, shared)


def parse_cilium_node(obj: Mapping[str, Any], cluster: str, cluster_id: int) -> NodeEntry | None:
    """Parse a CiliumNode, or return None if it has no InternalIP yet."""
    spec = obj.get("spec") or {}
    addresses = {row["type"]: row["ip"] for row in spec.get("addresses") or ()}
    if "InternalIP" not in addresses:
        return None
    cidrs = (spec.get("ipam") or {}).get("podCIDRs") or ()
    router = addresses.get("CiliumInternalIP")
    return NodeEntry(
        cluster=cluster,
        name=str(obj["metadata"]["name"]),
        cluster_id=cluster_id,
        address=IPv4Address(addresses["InternalIP"]),
        pod_cidr=IPv4Network(cidrs[0]) if cidrs else None,
        router=IPv4Address(router) if router else None,
        source=NodeSource.CUSTOM_RESOURCE,
    )


def parse_cilium_endpoint(obj: Mapping[str, Any]) -> StoredEndpoint | None:
    """Parse a CiliumEndpoint, or return None if it has no IPv4 address or node yet."""
    status, meta = obj.get("status") or {}, obj["metadata"]
    networking = status.get("networking") or {}
    addressing, host = networking.get("addressing") or (), networking.get("node")
    if not addressing or not host or "ipv4" not in addressing[0]:
        return None
    identity = int((status.get("identity") or {}).get("id") or 0)
    address = IPv4Address(addressing[0]["ipv4"])
    return StoredEndpoint(address, IPv4Address(host), identity, str(meta["namespace"]), str(meta["name"]))


def parse_cilium_identity(obj: Mapping[str, Any]) -> Labels:
    """Return the sorted labels of a CiliumIdentity."""
    return tuple(sorted(f"{key}={value}" for key, value in (obj.get("security-labels") or {}).items()))


def ready_backends(slices: Iterable[Mapping[str, Any]], namespace: str, name: str, cluster: str) -> tuple[Backend, ...]:
    """Return a Service's ready backends from its EndpointSlices."""
    backends = set()
    for obj in slices:
        meta = obj["metadata"]
        if meta["namespace"] != namespace or (meta.get("labels") or {}).get("kubernetes.io/service-name") != name:
            continue
        for endpoint in obj.get("endpoints") or ():
            if (endpoint.get("conditions") or {}).get("ready") is False:
                continue
            for address in endpoint.get("addresses") or ():
                for port in obj.get("ports") or ():
                    port_name, protocol = port.get("name") or "", port.get("protocol") or "TCP"
                    backends.add(Backend(IPv4Address(address), int(port["port"]), cluster, port_name, protocol))
    return tuple(sorted(backends, key=lambda backend: (backend.address, backend.port, backend.name)))


def exported_namespaces(namespaces: Iterable[Mapping[str, Any]]) -> frozenset[str]:
    """Return the names of the Namespaces that are exported to other clusters."""
    return frozenset(
        str(obj["metadata"]["name"])
        for obj in namespaces
        if (obj["metadata"].get("annotations") or {}).get(NAMESPACE_ANNOTATION) != "false"
    )


def is_global(service: Mapping[str, Any]) -> bool:
    """Return whether a Service is annotated as global."""
    annotations = service["metadata"].get("annotations") or {}
    return any(annotations.get(name) == "true" for name in GLOBAL_ANNOTATIONS)


def is_shared(service: Mapping[str, Any]) -> bool:
    """Return whether a global Service shares its backends with other clusters, which is the default."""
    annotations = service["metadata"].get("annotations") or {}
    return not any(annotations.get(name) == "false" for name in SHARED_ANNOTATIONS)


def _json(data: Mapping[str, Any]) -> bytes:
    return json.dumps(data, separators=(",", ":")).encode()


def _object(value: bytes) -> dict[str, Any]:
    data = json.loads(value)
    if not isinstance(data, dict):
        raise ValueError("expected a JSON object")
    return data


def _network(cidr: Mapping[str, str]) -> IPv4Network:
    mask = IPv4Address(base64.b64decode(cidr["Mask"]))
    return IPv4Network(f"{cidr['IP']}/{mask}")
