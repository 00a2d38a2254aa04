"""Facts from the Kubernetes API: nodes, pods and Services."""

from dataclasses import dataclass
from ipaddress import IPv4Address

from meshproof.model.facts.gap import Gap


@dataclass(frozen=True)
class Node:
    """A Kubernetes node.

    Attributes:
        internal_ip: its first IPv4 InternalIP.
        conditions: (type, status) pairs.
        external_ip: its first IPv4 ExternalIP.
    """

    region: str
    name: str
    internal_ip: IPv4Address | None
    ready: bool
    labels: tuple[tuple[str, str], ...] = ()
    annotations: tuple[tuple[str, str], ...] = ()
    conditions: tuple[tuple[str, str], ...] = ()
    external_ip: IPv4Address | None = None

    def label(self, key: str) -> str | None:
        """Return the value of a label, or None."""
        return dict(self.labels).get(key)


@dataclass(frozen=True)
class ExcludedNode:
    """A node that is not verified. `reason` is the label that excludes it, or "autoscaling"."""

    node: Node
    reason: str
    runs_database: bool = False


@dataclass(frozen=True)
class Pod:
    """A Kubernetes pod. `created` is its `creationTimestamp` (RFC 3339)."""

    region: str
    namespace: str
    name: str
    node: str | None
    ip: IPv4Address | None
    host_network: bool
    phase: str
    ready: bool
    labels: tuple[tuple[str, str], ...] = ()
    created: str = ""
    terminating: bool = False
    host_ports: tuple[int, ...] = ()


@dataclass(frozen=True)
class Service:
    """A Kubernetes Service.

    Attributes:
        cluster_ip: None if headless or IPv6-only.
        kind: `spec.type`.
        balancers: load balancer addresses, resolved only if the Service has no NodePort.
    """

    region: str
    namespace: str
    name: str
    cluster_ip: IPv4Address | None
    kind: str
    ports: tuple[int, ...] = ()
    node_ports: tuple[int, ...] = ()
    balancers: tuple[IPv4Address, ...] = ()


@dataclass(frozen=True)
class Inventory:
    """The objects of all clusters. `pods` excludes terminated pods."""

    nodes: tuple[Node, ...]
    pods: tuple[Pod, ...]
    services: tuple[Service, ...]
    gaps: tuple[Gap, ...] = ()
    excluded_nodes: tuple[ExcludedNode, ...] = ()
    """These nodes and their pods are not in `nodes` and `pods`."""

    @property
    def registered_nodes(self) -> tuple[Node, ...]:
        """All nodes. An excluded node that runs the CNI is still a valid peer and next hop."""
        return (*self.nodes, *(each.node for each in self.excluded_nodes))
