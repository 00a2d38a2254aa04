"""Define the snapshot of a Cilium agent's state that `lab.cilium.dbg` renders as text and JSON."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from ipaddress import IPv4Address, IPv4Network
from typing import Any

NEVER = datetime(1, 1, 1, tzinfo=UTC)
"""Go's zero time, which the agent reports for an event that has not occurred."""

HOST, WORLD, HEALTH, REMOTE_NODE = 1, 2, 4, 6
"""Reserved identities."""

Labels = tuple[str, ...]
"""Sorted labels in Cilium's notation: "k8s:app=web", "reserved:host"."""

RESERVED_LABELS: dict[int, Labels] = {
    1: ("reserved:host",),
    2: ("reserved:world",),
    3: ("reserved:unmanaged",),
    4: ("reserved:health",),
    5: ("reserved:init",),
    6: ("reserved:remote-node",),
    7: ("reserved:kube-apiserver", "reserved:remote-node"),
    8: ("reserved:ingress",),
}


class NodeSource(str, Enum):
    """The source from which an agent learned a node."""

    LOCAL = "local"
    CUSTOM_RESOURCE = "custom-resource"
    CLUSTERMESH = "clustermesh"


@dataclass(frozen=True, order=True)
class TunnelEntry:
    """A tunnel map entry: packets for `prefix` are encapsulated to the node IP `endpoint`."""

    prefix: IPv4Network
    endpoint: IPv4Address


@dataclass(frozen=True)
class NodeEntry:
    """A local or remote node.

    Attributes:
        address: its InternalIP.
        router: its CiliumInternalIP.
        health: the IP of its health endpoint, if it has one.
    """

    cluster: str
    name: str
    cluster_id: int
    address: IPv4Address
    pod_cidr: IPv4Network | None
    router: IPv4Address | None
    health: IPv4Address | None
    source: NodeSource


@dataclass(frozen=True)
class IpcacheRecord:
    """The security identity of a prefix, and its tunnel endpoint if it has one."""

    prefix: IPv4Network
    identity: int
    tunnel: IPv4Address | None = None
    remote_cluster: bool = False


@dataclass(frozen=True)
class IdentityEntry:
    """A security identity."""

    id: int
    labels: Labels


@dataclass(frozen=True)
class EndpointEntry:
    """A local pod. `enforcement` has the (ingress, egress) policy enforcement flags."""

    id: int
    namespace: str
    pod: str
    address: IPv4Address
    identity: int
    labels: Labels
    device: str
    container: str
    state: str = "ready"
    enforcement: tuple[bool, bool] = (False, False)


@dataclass(frozen=True)
class PolicyEntry:
    """An imported policy.

    Attributes:
        kind: "cnp", "ccnp" or "knp".
        namespace: "" for a cluster-wide policy.
        specs: the unparsed specs of the API object.
    """

    kind: str
    namespace: str
    name: str
    uid: str
    specs: tuple[Mapping[str, Any], ...]


@dataclass(frozen=True)
class Backend:
    """A backend of one service port. `name` is the port name or ""; `protocol` is "TCP", "UDP" or "SCTP"."""

    address: IPv4Address
    port: int
    cluster: str
    name: str = ""
    protocol: str = "TCP"


@dataclass(frozen=True)
class ServiceEntry:
    """One frontend of a service."""

    id: int
    namespace: str
    name: str
    kind: str
    address: IPv4Address
    port: int
    protocol: str
    backends: tuple[Backend, ...]
    shared: bool = False


@dataclass(frozen=True)
class RemoteSync:
    """The resource types of a remote cluster that have completed their initial sync."""

    nodes: bool = False
    endpoints: bool = False
    identities: bool = False
    services: bool = False

    @property
    def complete(self) -> bool:
        """Whether all resource types have synced."""
        return self.nodes and self.endpoints and self.identities and self.services


@dataclass(frozen=True)
class RemoteConfig:
    """The status of a remote cluster's configuration (the key cilium/cluster-config/NAME)."""

    required: bool
    retrieved: bool
    cluster_id: int = 0
    kvstoremesh: bool = False
    sync_canaries: bool = False
    service_exports: bool | None = None


@dataclass(frozen=True)
class RemoteState:
    """The status of the connection to one remote kvstore.

    Attributes:
        ready: connected, and the cluster's configuration was retrieved and accepted.
        status: the message that `cilium-dbg status` prints.
        config: None until it is first requested.
        failures: the number of failed or lost connections.
        last_failure: NEVER if there was none.
        last_error: the reason for the last failure, or "" once ready.
    """

    name: str
    connected: bool
    ready: bool
    status: str
    config: RemoteConfig | None = None
    synced: RemoteSync = RemoteSync()
    nodes: int = 0
    endpoints: int = 0
    identities: int = 0
    services: int = 0
    failures: int = 0
    last_failure: datetime = NEVER
    last_error: str = ""


@dataclass(frozen=True)
class PathHealth:
    """The result of one probe. `status` is the error, or "" on success."""

    status: str
    latency_ns: int = 0
    probed: datetime = NEVER


@dataclass(frozen=True)
class AddressHealth:
    """The ICMP and HTTP probe results for one address."""

    address: IPv4Address
    icmp: PathHealth
    http: PathHealth


@dataclass(frozen=True)
class NodeHealthEntry:
    """The probe results for a node and, if it has one, its health endpoint."""

    name: str
    host: AddressHealth
    endpoint: AddressHealth | None = None

    @property
    def reachable(self) -> bool:
        """Whether all ICMP and HTTP probes succeeded."""
        return all(
            not path.icmp.status and not path.http.status for path in (self.host, self.endpoint) if path is not None
        )


@dataclass(frozen=True)
class HealthReport:
    """The last round of health probes."""

    local: str
    nodes: tuple[NodeHealthEntry, ...]
    timestamp: datetime
    interval_s: float


@dataclass(frozen=True)
class ControllerState:
    """One of the agent's background tasks, as `status` lists them."""

    name: str
    failures: int = 0
    last_error: str = ""


@dataclass(frozen=True)
class AgentState:
    """A snapshot of everything that `cilium-dbg` can report.

    Attributes:
        version: from the pod's image tag, such as "1.16.5".
        settings: the data of cilium-config when the agent started.
        allocated: (IP, owner) for each allocation in the pod CIDR; owners look like "kube-system/coredns-x" or
            "router".
        kubernetes_error: the error of the API server check, or "".
        tunnels: the tunnel map, read from the kernel.
    """

    version: str
    cluster: str
    cluster_id: int
    node: str
    address: IPv4Address
    router: IPv4Address | None
    pod_cidr: IPv4Network | None
    settings: dict[str, str] = field(default_factory=dict)
    kubernetes_error: str = ""
    kubernetes_version: str = ""
    allocated: tuple[tuple[IPv4Address, str], ...] = ()
    nodes: tuple[NodeEntry, ...] = ()
    tunnels: tuple[TunnelEntry, ...] = ()
    ipcache: tuple[IpcacheRecord, ...] = ()
    identities: tuple[IdentityEntry, ...] = ()
    endpoints: tuple[EndpointEntry, ...] = ()
    services: tuple[ServiceEntry, ...] = ()
    policies: tuple[PolicyEntry, ...] = ()
    policy_revision: int = 1
    remotes: tuple[RemoteState, ...] = ()
    health: HealthReport | None = None
    controllers: tuple[ControllerState, ...] = ()

    @property
    def minor(self) -> tuple[int, int]:
        """The agent's (major, minor) version."""
        return minor_version(self.version)


def minor_version(version: str) -> tuple[int, int]:
    """Return (major, minor) of a version: (1, 16) for "1.16.5"."""
    major, minor = version.split(".")[:2]
    return int(major), int(minor)
