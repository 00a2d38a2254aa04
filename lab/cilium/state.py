"""Define the snapshot of a Cilium agent's state that `meshproof.lab.cilium.dbg` renders."""

from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Address, IPv4Network

HOST, WORLD, REMOTE_NODE = 1, 2, 6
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
    """

    cluster: str
    name: str
    cluster_id: int
    address: IPv4Address
    pod_cidr: IPv4Network | None
    router: IPv4Address | None
    source: NodeSource


@dataclass(frozen=True)
class IpcacheRecord:
    """The security identity of a prefix, and its tunnel endpoint if it has one."""

    prefix: IPv4Network
    identity: int
    tunnel: IPv4Address | None = None


@dataclass(frozen=True)
class IdentityEntry:
    """A Cilium security identity: its number and its labels."""

    id: int
    labels: Labels


@dataclass(frozen=True)
class EndpointEntry:
    """A local pod. `enforcement` has the (ingress, egress) policy enforcement flags."""

    namespace: str
    pod: str
    address: IPv4Address
    identity: int
    labels: Labels
    device: str
    enforcement: tuple[bool, bool] = (False, False)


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
    """One port of a Service, with its backends, as the Cilium agent lists it."""

    namespace: str
    name: str
    backends: tuple[Backend, ...]


@dataclass(frozen=True)
class RemoteState:
    """The status of the connection to one remote kvstore.

    Attributes:
        ready: connected, and the cluster's configuration was retrieved and accepted.
        status: the message that `cilium-dbg status` prints.
        cluster_id: None until the cluster's configuration is retrieved.
        synced: the initial list of the cluster's state is complete.
        failures: the number of failed or lost connections.
        last_error: the reason for the last failure, or "" once ready.
    """

    name: str
    connected: bool
    ready: bool
    status: str
    cluster_id: int | None = None
    synced: bool = False
    nodes: int = 0
    endpoints: int = 0
    identities: int = 0
    failures: int = 0
    last_error: str = ""


@dataclass(frozen=True)
class NodeHealth:
    """The health probes of the node "CLUSTER/NODE". `icmp` and `http` are the errors, or "" on success."""

    name: str
    address: IPv4Address
    icmp: str
    http: str


@dataclass(frozen=True)
class ControllerState:
    """The state of one of a Cilium agent's background tasks (controllers), as `cilium-dbg status` lists it."""

    name: str
    failures: int = 0
    last_error: str = ""


@dataclass(frozen=True)
class AgentState:
    """A snapshot of everything that `cilium-dbg` can report.

    Attributes:
        version: the Cilium version from the pod's image tag, such as "1.16.5".
        settings: the data of cilium-config when the agent started.
        kubernetes_error: the error of the API server check, or "".
        connections: the number of entries in the conntrack table, which stands in for the BPF connection maps.
    """

    version: str
    cluster: str
    cluster_id: int
    node: str
    settings: dict[str, str] = field(default_factory=dict)
    kubernetes_error: str = ""
    connections: int = 0
    nodes: tuple[NodeEntry, ...] = ()
    ipcache: tuple[IpcacheRecord, ...] = ()
    identities: tuple[IdentityEntry, ...] = ()
    endpoints: tuple[EndpointEntry, ...] = ()
    services: tuple[ServiceEntry, ...] = ()
    remotes: tuple[RemoteState, ...] = ()
    controllers: tuple[ControllerState, ...] = ()


def minor_version(version: str) -> tuple[int, int]:
    """Return (major, minor) of a version: (1, 16) for "1.16.5"."""
    major, minor = version.split(".")[:2]
    return int(major), int(minor)
