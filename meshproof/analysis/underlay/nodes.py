"""The public addresses of nodes, their TCP ports to probe, and the observations made while a peering is removed.

A refused connection shows that a port is unfiltered. That passes between nodes, where other requirements cover the
listener, and fails from the internet. A timeout from the internet counts only if a control probe reached the address.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address, IPv4Network
from itertools import islice, product

from meshproof.analysis.routing.bgp import is_local
from meshproof.analysis.routing.expected import list_border_nodes
from meshproof.model.cidr import covers, parse_ipv4
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    Gap,
    Inventory,
    MeshConfiguration,
    Node,
    PortRole,
    ProbeEndpoint,
    ProbeOutcome,
    Routing,
    Service,
    Underlay,
)
from meshproof.model.fleet import VantageKind
from meshproof.model.formatting import NodeKey, format_list, grouped
from meshproof.model.plan import BgpTopology, Plan
from meshproof.model.sampling import NodePair, NodeSample, select_pairs
from meshproof.model.subjects import ClusterRef
from meshproof.model.verdict import Finding, Verdict, not_applicable

PRIVATE_CIDRS = tuple(
    IPv4Network(text)
    for text in (
        "10.0.0.0/8",
        "172.16.0.0/12",
        "192.168.0.0/16",
        "100.64.0.0/10",
        "169.254.0.0/16",
        "127.0.0.0/8",
        "192.0.0.8/32",
    )
)
"""CIDRs that are not routed on the internet: RFC 1918, RFC 6598, link-local, loopback, and the source of ICMP errors
from a router without an IPv4 address (RFC 7600)."""
UNFILTERED = frozenset({ProbeOutcome.OPEN, ProbeOutcome.REFUSED})
"""Outcomes that require a round trip to the target."""

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
TYPHA_LABEL = ("k8s-app", "calico-typha")
CLUSTERMESH_SERVICE = "clustermesh-apiserver"
MANAGED = "the API server of a managed control plane runs on no node, so its port is not verified"

PORTS = {
    PortRole.SSH: (22,),
    PortRole.API_SERVER: (6443,),
    PortRole.KUBELET: (10250,),
    PortRole.ETCD: (2379, 2380),
    PortRole.BGP: (179,),
    PortRole.TYPHA: (5473,),
    PortRole.HEALTH: (4240,),
}
"""Well-known TCP ports. Mesh control plane and database ports depend on the environment."""

ADMIN_PORT_ROLES = (PortRole.SSH, PortRole.API_SERVER)
INTERNAL_PORT_ROLES = (PortRole.KUBELET, PortRole.ETCD, PortRole.BGP, PortRole.TYPHA, PortRole.HEALTH)

ENCAPSULATION_NAMES = {Encapsulation.IPIP: "IP-in-IP", Encapsulation.VXLAN: "VXLAN", Encapsulation.GENEVE: "Geneve"}


def confirmed_public_addresses(underlay: Underlay) -> frozenset[str]:
    """Return the public addresses and host names that responded to an administrator's probe.

    These probes are the positive control for timeouts from the internet. Private addresses are excluded, because an
    administrator may reach them through a VPN or bastion host.
    """
    return frozenset(
        probe.address
        for probe in underlay.outside
        if probe.vantage is VantageKind.ADMIN and probe.outcome in UNFILTERED and not _is_unroutable(probe.address)
    )


def _is_unroutable(text: str) -> bool:
    """Return whether `text` is a private IP address. A host name is assumed to be routable."""
    address = parse_ipv4(text)
    return address is not None and any(address in cidr for cidr in PRIVATE_CIDRS)


class PeeringPhase(str, Enum):
    """A phase of the peering removal experiment."""

    BEFORE = "before"
    WITHOUT = "without the peering"
    AFTER = "after"


@dataclass(frozen=True)
class RegionPing:
    """The result of a node-to-node ping between two regions in one phase."""

    phase: PeeringPhase
    source: str
    target: str
    outcome: ProbeOutcome
    detail: str = ""


@dataclass(frozen=True)
class PeeringLoss:
    """The results of removing and restoring the peering between regions `a` and `b`."""

    a: str
    b: str
    pings: tuple[RegionPing, ...]
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True)
class PortProbeSpec:
    """A planned TCP connect probe from a node to another node or, if `via_load_balancer`, to a load balancer."""

    source: ProbeEndpoint
    target: ProbeEndpoint
    role: PortRole
    port: int
    via_load_balancer: bool = False


@dataclass(frozen=True)
class PortConnections:
    """The TCP ports on which each node in `sources`, all of one region, must reach every other one in `targets`."""

    sources: Mapping[NodeKey, ProbeEndpoint]
    targets: Mapping[NodeKey, ProbeEndpoint]
    role: PortRole
    ports: tuple[int, ...]
    via_load_balancer: bool = False

    @property
    def region_pairs(self) -> set[tuple[str, str]]:
        """The (source, target) regions of the connections."""
        return {(a[0], b[0]) for a in islice(self.sources, 2) for b in self.targets if a != b}

    def probe_specs(self, pairs: Iterable[NodePair]) -> Iterator[PortProbeSpec]:
        """Yield a probe per port for these pairs of a source and a target."""
        for (a, b), port in product(pairs, self.ports):
            yield PortProbeSpec(self.sources[a], self.targets[b], self.role, port, self.via_load_balancer)


@dataclass(frozen=True)
class PortPlan:
    """The planned port probes and their targets.

    Attributes:
        endpoints: all nodes with an InternalIP.
        connections: the connections that nodes need.
        control_planes: addresses of the control plane nodes.
        mesh_node_ports: NodePorts of clustermesh-apiserver in all regions.
        unexposed_regions: Cilium regions where that Service has no known NodePort or load balancer.
        database: the database's ports.
        managed_regions: federated Calico regions whose API server runs on none of their nodes.
    """

    endpoints: tuple[ProbeEndpoint, ...]
    connections: tuple[PortConnections, ...]
    control_planes: frozenset[IPv4Address]
    mesh_node_ports: tuple[int, ...]
    unexposed_regions: tuple[str, ...]
    database: tuple[int, ...]
    managed_regions: tuple[str, ...] = ()

    def probe_specs(self, sample: NodeSample | None = None) -> Iterator[PortProbeSpec]:
        """Yield the probes that nodes send: one per connection, or per sampled connection."""
        for connection in self.connections:
            yield from connection.probe_specs(select_pairs(sample, list(connection.sources), list(connection.targets)))

    @property
    def gaps(self) -> list[Finding]:
        """An inconclusive finding per region whose clustermesh-apiserver has no known NodePort or load balancer."""
        return [
            Finding(
                ClusterRef(region),
                "a NodePort or load balancer for the mesh control plane",
                f"no NodePort or load balancer found for Service {CLUSTERMESH_SERVICE}",
            )
            for region in self.unexposed_regions
        ]

    @property
    def remarks(self) -> list[str]:
        """A remark naming the regions whose managed API server cannot be probed; empty if there are none."""
        return [f"{format_list(self.managed_regions)}: {MANAGED}"] if self.managed_regions else []

    def external_ports(self, vantage: VantageKind, node: IPv4Address) -> Iterator[tuple[PortRole, int]]:
        """Yield the ports of a node that must be open to administrators, or closed to any other vantage point."""
        if vantage is VantageKind.ADMIN:
            for role in ADMIN_PORT_ROLES:
                if role is not PortRole.API_SERVER or node in self.control_planes:
                    yield from ((role, port) for port in PORTS[role])
            return
        for role in INTERNAL_PORT_ROLES:
            yield from ((role, port) for port in PORTS[role])
        yield from ((PortRole.MESH_CONTROL_PLANE, port) for port in self.mesh_node_ports)
        yield from ((PortRole.DATABASE, port) for port in self.database)


def plan_port_probes(plan: Plan, inventory: Inventory) -> PortPlan:
    """Plan a probe for each connection that nodes need.

    Within a cluster these go to kubelet, API server, etcd, and Typha or Cilium health. Across clusters they go to the
    mesh control plane and the route reflectors. Every node probes remote reflectors, because TCP MD5 makes the probes
    between BGP peers time out.
    """
    endpoints = [
        ProbeEndpoint(node.region, node.name, node.name, node.internal_ip, on_host=True)
        for node in inventory.nodes
        if node.internal_ip is not None
    ]
    servers = _node_endpoints(endpoints, (node for node in inventory.nodes if node.label(CONTROL_PLANE) is not None))
    mesh_services = _exposed_mesh_services(inventory)
    by_region = grouped((end.region, end) for end in endpoints)
    connections: list[PortConnections] = []
    for region, local in by_region.items():
        connections += _kubernetes_connections(region, local, servers)
        if plan.cni is Cni.CALICO_BGP:
            connections += _calico_connections(plan, inventory, region, endpoints, servers)
        elif plan.cni is Cni.CILIUM_CLUSTERMESH:
            connections += _cilium_connections(region, by_region, mesh_services)
    return PortPlan(
        endpoints=tuple(endpoints),
        connections=tuple(connection for connection in connections if connection.ports and connection.region_pairs),
        control_planes=frozenset(target.address for target in servers),
        mesh_node_ports=tuple(sorted({port for service in mesh_services.values() for port in service.node_ports})),
        unexposed_regions=_unexposed_regions(plan, mesh_services),
        database=plan.database.ports if plan.database else (),
        managed_regions=_managed_regions(plan, by_region, servers),
    )


def _exposed_mesh_services(inventory: Inventory) -> dict[str, Service]:
    return {
        service.region: service
        for service in inventory.services
        if service.name == CLUSTERMESH_SERVICE and (service.node_ports or service.balancers)
    }


def _unexposed_regions(plan: Plan, mesh_services: Mapping[str, Service]) -> tuple[str, ...]:
    if plan.cni is not Cni.CILIUM_CLUSTERMESH:
        return ()
    return tuple(region.name for region in plan.regions if region.name not in mesh_services)


def _managed_regions(plan: Plan, regions: Iterable[str], servers: Iterable[ProbeEndpoint]) -> tuple[str, ...]:
    if plan.cni is not Cni.CALICO_BGP or not plan.cni_settings.federation:
        return ()
    return tuple(sorted(set(regions) - {server.region for server in servers}))


def _kubernetes_connections(
    region: str, local: Sequence[ProbeEndpoint], servers: Iterable[ProbeEndpoint]
) -> Iterator[PortConnections]:
    local_servers = [end for end in servers if end.region == region]
    yield _connections(local, local, PortRole.KUBELET)
    yield _connections(local, local_servers, PortRole.API_SERVER)
    yield _connections(local_servers, local_servers, PortRole.ETCD)


def _calico_connections(
    plan: Plan, inventory: Inventory, region: str, endpoints: list[ProbeEndpoint], servers: Iterable[ProbeEndpoint]
) -> Iterator[PortConnections]:
    local = [end for end in endpoints if end.region == region]
    typha = {(pod.region, pod.node) for pod in inventory.pods if TYPHA_LABEL in pod.labels and pod.host_network}
    yield _connections(local, (end for end in local if (region, end.node) in typha), PortRole.TYPHA)
    if plan.bgp is not BgpTopology.NONE:
        borders = [node for other in plan.others(region) for node in list_border_nodes(plan, inventory, other.name)]
        yield _connections(local, _node_endpoints(endpoints, borders), PortRole.BGP)
    if plan.cni_settings.federation:
        remote_servers = (end for end in servers if end.region != region)
        yield _connections(local, remote_servers, PortRole.MESH_CONTROL_PLANE, PORTS[PortRole.API_SERVER])


def _cilium_connections(
    region: str, endpoints: Mapping[str, Sequence[ProbeEndpoint]], mesh_services: Mapping[str, Service]
) -> Iterator[PortConnections]:
    local = endpoints[region]
    yield _connections(local, local, PortRole.HEALTH)
    for other, service in mesh_services.items():
        if other != region:
            yield _connections(local, endpoints.get(other, ()), PortRole.MESH_CONTROL_PLANE, service.node_ports)
            balancers = _load_balancer_endpoints(service)
            yield _connections(local, balancers, PortRole.MESH_CONTROL_PLANE, service.ports, balanced=True)


def _connections(
    sources: Iterable[ProbeEndpoint],
    targets: Iterable[ProbeEndpoint],
    role: PortRole,
    ports: tuple[int, ...] | None = None,
    *,
    balanced: bool = False,
) -> PortConnections:
    senders = {(end.region, end.node): end for end in sources}
    receivers = {(end.region, end.node): end for end in targets}
    return PortConnections(senders, receivers, role, PORTS[role] if ports is None else ports, balanced)


def may_reset_session(spec: PortProbeSpec, inventory: Inventory, configuration: MeshConfiguration) -> bool:
    """Return whether a port probe could reset a BGP session, by connecting from a passwordless peer's address.

    With graceful restart, BIRD takes such a connection for a restart of the peer, and drops the Established session.
    See tests/upstream/bird-port-check-resets-the-session.sh.
    """
    if spec.role is not PortRole.BGP:
        return False
    if any(gap.region == spec.target.region for gap in configuration.gaps):
        return True
    return any(
        node.internal_ip == spec.target.address and is_local(peering, node)
        for peering in configuration.peerings
        if peering.peer_ip == spec.source.address and not peering.authenticated
        for node in inventory.nodes
    )


def blocked_port_effects(
    plan: Plan, routing: Routing, role: PortRole | None, *, sources: Collection[str], targets: Collection[str]
) -> tuple[str, ...] | None:
    """Return the ids of the requirements that a port blocked between regions can break; None if it can break any.

    The kubelet's port breaks none, because no pod traffic depends on it. If the BGP port is blocked but the sessions
    are still Established, the routes stay, and only requirements that need later route changes can break.
    """
    if role is PortRole.KUBELET:
        return ()
    if role is not PortRole.BGP:
        return None
    cidrs = [cidr for region in plan.regions if region.name in targets for cidr in region.node_cidrs]
    sessions = [
        session for session in routing.sessions if session.region in sources and covers(cidrs, session.peer_address)
    ]
    if sessions and all(session.established and not session.restarts for session in sessions):
        return ("NET-ROUTE-017", "NET-ROUTE-021", "NET-POD-010", "NET-POD-011", "DB-SURV-004", "DB-SURV-009")
    return None


def skip_port_checks(plan: Plan) -> Verdict | None:
    """Return a not-applicable verdict for NET-UNDR-011 if by design no node connects to another; else None."""
    peered = plan.cni is Cni.CALICO_BGP and (plan.cni_settings.federation or plan.bgp is not BgpTopology.NONE)
    if peered or plan.cni is Cni.CILIUM_CLUSTERMESH or any(region.node_counts[-1] > 1 for region in plan.regions):
        return None
    return not_applicable("ports are open between nodes", "every cluster has one node and no mesh control plane")


def _load_balancer_endpoints(service: Service) -> list[ProbeEndpoint]:
    names = {address: f"load balancer {address}" for address in service.balancers}
    return [ProbeEndpoint(service.region, name, name, address, on_host=True) for address, name in names.items()]


def _node_endpoints(endpoints: Iterable[ProbeEndpoint], nodes: Iterable[Node]) -> list[ProbeEndpoint]:
    names = {(node.region, node.name) for node in nodes}
    return [endpoint for endpoint in endpoints if (endpoint.region, endpoint.node) in names]
