"""Facts from the Kubernetes API: nodes, pods and Services, and the IP pools and address blocks of pod IPAM."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from meshproof.model.facts.availability import Problem, State
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.unreachable import UnreachableCluster

CALICO_API = "projectcalico.org/v3"
"""The API in which Calico's objects are meant to be changed. A cluster may serve only their CRDs."""


@dataclass(frozen=True)
class Node:
    """A Kubernetes node.

    Attributes:
        internal_ip: its first IPv4 InternalIP.
        conditions: (type, status) pairs.
        external_ip: its first IPv4 ExternalIP.
        needed_because: if it can run no probe pod, why the database or the mesh needs it: "is a route reflector".
        leaving: it is being deleted, or an autoscaler is removing it.
    """

    region: str
    name: str
    internal_ip: IPv4Address | None
    ready: bool
    labels: tuple[tuple[str, str], ...] = ()
    annotations: tuple[tuple[str, str], ...] = ()
    conditions: tuple[tuple[str, str], ...] = ()
    external_ip: IPv4Address | None = None
    needed_because: str = ""
    leaving: bool = False

    def label(self, key: str) -> str | None:
        """Return the value of a label, or None."""
        return dict(self.labels).get(key)


@dataclass(frozen=True)
class ExcludedNode:
    """A node that is not verified.

    Attributes:
        reason: the excluding label, "autoscaling", "deleted", "cordoned", or the text of its problem.
        planned: it counts towards the plan's `node_count`: it is not excluded for a label, autoscaling or deletion.
        problem: what is wrong with the node or its probe pod; None if the node is left out on purpose.
        unready_components: if the node is down, the component names (such as "calico-node") of its pods that are
            neither Ready nor terminating.
    """

    node: Node
    reason: str
    runs_database: bool = False
    planned: bool = False
    problem: Problem | None = None
    unready_components: tuple[str, ...] = ()

    @property
    def is_down(self) -> bool:
        """Whether the node is not Ready, was deleted, or has a kubelet that does not respond."""
        return not self.node.ready or (self.problem is not None and self.problem.state is State.KUBELET_SILENT)

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        from pydantic import BeforeValidator  # slow to load, and the package's `import *` would resolve a lazy import

        return BeforeValidator(_convert_former_flags).__get_pydantic_core_schema__(source, handler)


def _convert_former_flags(stored: Any) -> Any:
    """Convert the former fields `full`, `absent` and `unexpected` of a recorded `ExcludedNode` to current ones."""
    if not isinstance(stored, dict):
        return stored
    fields = {key: value for key, value in stored.items() if key not in ("full", "absent", "unexpected")}
    if stored.get("unexpected"):
        return fields | {"planned": True, "problem": Problem(State.NODE_NOT_READY)}
    return fields | {"planned": True} if stored.get("full") else fields


def describe_node_problem(problem: Problem) -> str:
    """Return what is wrong with a node or its probe pod, as words that can follow the node's name."""
    return str(problem) if problem.state is State.NODE_NOT_READY else f"starts no probe pod: the pod {problem}"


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
        balancers: load balancer addresses, resolved only for a clustermesh-apiserver without a NodePort.
        selector: empty if it has none, or if the facts are of version 0.3.0.
        target_ports: the number or name of each port's `targetPort`; empty in facts of version 0.3.0.
    """

    region: str
    namespace: str
    name: str
    cluster_ip: IPv4Address | None
    kind: str
    ports: tuple[int, ...] = ()
    node_ports: tuple[int, ...] = ()
    balancers: tuple[IPv4Address, ...] = ()
    selector: tuple[tuple[str, str], ...] = ()
    target_ports: tuple[str, ...] = ()


@dataclass(frozen=True)
class PodAddresses:
    """The addresses of one node's pods that the inventory omits, such as other teams'. They explain /32 routes."""

    region: str
    node: str
    addresses: tuple[IPv4Address, ...]
    terminating: bool = False


@dataclass(frozen=True)
class Inventory(FactFamily):
    """The objects of all clusters, without terminated pods and other teams' objects; see `restrict_inventory`."""

    nodes: tuple[Node, ...]
    pods: tuple[Pod, ...]
    services: tuple[Service, ...]
    gaps: tuple[Gap, ...] = ()
    excluded_nodes: tuple[ExcludedNode, ...] = ()
    """The nodes that are not verified. `pods` has those of the planned ones; of one that is down, only needed pods."""
    other_pods: tuple[PodAddresses, ...] = ()
    unreachable: tuple[UnreachableCluster, ...] = ()
    """The clusters whose API servers do not respond. They have only gaps, in every family."""
    obstacles: tuple[Gap, ...] = ()
    """For each node that works but has no probe pod, the known reason, with a `next_check`."""
    undeclared_database: tuple[str, ...] = ()
    """The regions in which CockroachDB runs, if the environment file has no `database` section."""
    probe_images: tuple[tuple[str, str, str], ...] = ()
    """(region, node, digest) of the image that the run's probe pods ran there, from their `imageID`."""

    @property
    def unlisted_regions(self) -> set[str]:
        """The regions whose cluster is unreachable and that have no node in `nodes`."""
        return {cluster.region for cluster in self.unreachable} - {node.region for node in self.nodes}

    def in_listed_regions(self, gaps: Iterable[Gap]) -> list[Gap]:
        """Return `gaps` without those in `unlisted_regions`: regions that are unreachable and have no known node.

        A check that ignores those regions passes the result to `conclude` as `reference_gaps`.
        """
        unlisted = self.unlisted_regions
        return [gap for gap in gaps if gap.region not in unlisted]

    @property
    def counted_nodes(self) -> tuple[Node, ...]:
        """The verified nodes, plus excluded ones that count towards `node_count` and are up or needed.

        A node is needed if the database or the mesh depends on it, as on a route reflector.
        """
        planned = (entry for entry in self.excluded_nodes if entry.planned)
        return (*self.nodes, *(entry.node for entry in planned if entry.node.needed_because or not entry.is_down))

    @property
    def present_nodes(self) -> tuple[Node, ...]:
        """The `counted_nodes`, plus all other excluded nodes that are up: these keep roles such as route reflector."""
        unplanned = (excluded for excluded in self.excluded_nodes if not excluded.planned)
        return (*self.counted_nodes, *(excluded.node for excluded in unplanned if not excluded.is_down))

    @property
    def running_nodes(self) -> tuple[Node, ...]:
        """The verified nodes, plus the excluded ones that count towards `node_count` and are up."""
        return (*self.nodes, *(entry.node for entry in self.excluded_nodes if entry.planned and not entry.is_down))

    @property
    def absent_nodes(self) -> tuple[ExcludedNode, ...]:
        """The excluded nodes that are down, to which no BGP session and no route is expected."""
        return tuple(entry for entry in self.excluded_nodes if entry.is_down)

    @property
    def registered_nodes(self) -> tuple[Node, ...]:
        """All nodes. An excluded node that runs the CNI is still a valid peer and next hop."""
        # In a mapping by address, a verified node then replaces an absent predecessor.
        return (*(entry.node for entry in self.excluded_nodes), *self.nodes)


@dataclass(frozen=True)
class AddressPool:
    """An IP pool of a cluster's CNI, with defaults applied.

    Attributes:
        disabled: no addresses are allocated from it, as with a pool for a remote CIDR.
        encapsulation: "ipip", "vxlan" or "none"; "ipip+vxlan" for an invalid pool that enables both.
        encapsulation_mode: "always", "cross-subnet" or "never".
        block_size: the prefix length of its blocks.
        load_balancer: it provides addresses for LoadBalancer Services only, and none for pods or tunnels.
        export_disabled: Calico's `disableBGPExport`.
        api_version: the API version in which the cluster serves the pool, if it is Calico's.
    """

    region: str
    name: str
    cidr: IPv4Network
    disabled: bool
    nat_outgoing: bool
    encapsulation: str
    encapsulation_mode: str
    block_size: int
    load_balancer: bool = False
    export_disabled: bool = False
    api_version: str = CALICO_API
    resource_version: str = field(default="", compare=False)

    @property
    def allocates_to_pods(self) -> bool:
        """Whether pods or tunnel devices get addresses from the pool."""
        return not self.disabled and not self.load_balancer


@dataclass(frozen=True)
class IpamBlock:
    """An IPAM block or per-node pod CIDR. `node` is None without an affinity; `addresses` are the allocated IPs.

    `pool` names its CiliumPodIPPool with multi-pool IPAM, and is empty otherwise.
    """

    region: str
    cidr: IPv4Network
    node: str | None
    confirmed: bool = True
    addresses: tuple[IPv4Address, ...] = ()
    pool: str = ""


@dataclass(frozen=True)
class Addressing(FactFamily):
    """The IP pools and IPAM blocks of all clusters."""

    pools: tuple[AddressPool, ...]
    blocks: tuple[IpamBlock, ...]
    gaps: tuple[Gap, ...] = ()
