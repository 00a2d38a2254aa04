"""Derive from the plan and inventory which TCP ports of nodes to probe, and from which sources."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address

from analysis.core.fleet import Stand
from analysis.core.plan import Cni, Plan
from analysis.core.verdict import Finding
from analysis.facts import Door, Endpoint, Inventory, Node, Service
from analysis.routing.expected import reflectors

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
TYPHA_LABEL = ("k8s-app", "calico-typha")
STORE_SERVICE = ("kube-system", "clustermesh-apiserver")

PORTS = {
    Door.SSH: (22,),
    Door.API_SERVER: (6443,),
    Door.KUBELET: (10250,),
    Door.ETCD: (2379, 2380),
    Door.BGP: (179,),
    Door.TYPHA: (5473,),
    Door.HEALTH: (4240,),
}
"""Well-known TCP ports. Mesh control plane and database ports depend on the environment."""

ADMINISTRATION = (Door.SSH, Door.API_SERVER)
CLOSED_TO_THE_INTERNET = (Door.KUBELET, Door.ETCD, Door.BGP, Door.TYPHA, Door.HEALTH)


@dataclass(frozen=True)
class Knocker:
    """A planned TCP connect probe from a node to another node or, if `via_load_balancer`, to a load balancer."""

    source: Endpoint
    target: Endpoint
    role: Door
    port: int
    balanced: bool = False


@dataclass(frozen=True)
class Doors:
    """The planned port probes and their targets.

    Attributes:
        endpoints: all nodes with an InternalIP.
        probe_specs: the probes that nodes send.
        control_planes: addresses of the control plane nodes.
        mesh_node_ports: NodePorts of clustermesh-apiserver in all regions.
        unexposed_regions: Cilium regions where that Service has no known NodePort or load balancer.
        database: the database's ports.
    """

    endpoints: tuple[Endpoint, ...]
    knockers: tuple[Knocker, ...]
    control_planes: frozenset[IPv4Address]
    stores: tuple[int, ...]
    hidden_stores: tuple[str, ...]
    database: tuple[int, ...]

    @property
    def gaps(self) -> list[Finding]:
        """A gap for each mesh control plane that has no address to probe."""
        return [
            Finding(
                f"cluster {region}",
                "a NodePort or load balancer for the mesh control plane",
                f"no NodePort or load balancer found for Service {'/'.join(STORE_SERVICE)}",
            )
            for region in self.hidden_stores
        ]

    def outside(self, vantage: Stand, node: IPv4Address) -> Iterator[tuple[Door, int]]:
        """Yield the ports of a node that must be open to administrators, or closed to any other vantage point."""
        if vantage is Stand.OPERATOR:
            for role in ADMINISTRATION:
                if role is not Door.API_SERVER or node in self.control_planes:
                    yield from ((role, port) for port in PORTS[role])
            return
        for role in CLOSED_TO_THE_INTERNET:
            yield from ((role, port) for port in PORTS[role])
        yield from ((Door.MESH_STORE, port) for port in self.stores)
        yield from ((Door.DATABASE, port) for port in self.database)


def plan_doors(plan: Plan, inventory: Inventory) -> Doors:
    """Plan a probe for each connection that nodes need.

    Within a cluster these go to kubelet, API server, etcd, and Typha or Cilium health. Across clusters they go to the
    mesh control plane and the route reflectors. Every node probes remote reflectors, because TCP MD5 makes the probes
    between BGP peers time out.
    """
    endpoints = [
        Endpoint(node.region, node.name, node.name, node.internal_ip, on_host=True)
        for node in inventory.nodes
        if node.internal_ip is not None
    ]
    servers = _ends_of(endpoints, (node for node in inventory.nodes if node.label(CONTROL_PLANE) is not None))
    route_reflectors = {
        region.name: _ends_of(endpoints, reflectors(plan, inventory, region.name)) for region in plan.regions
    }
    typha = {
        (pod.region, pod.node) for pod in inventory.pods if TYPHA_LABEL in pod.labels and pod.host_network and pod.node
    }
    mesh_services = {
        service.region: service
        for service in inventory.services
        if (service.namespace, service.name) == STORE_SERVICE and (service.node_ports or service.balancers)
    }
    specs: list[Knocker] = []
    calico, cilium = plan.cni is Cni.CALICO_BGP, plan.cni is Cni.CILIUM_CLUSTERMESH
    for source in endpoints:
        local = [target for target in endpoints if target.region == source.region and target != source]
        remote = [target for target in endpoints if target.region != source.region]
        specs += _knock(source, local, Door.KUBELET)
        specs += _knock(source, (target for target in local if target in servers), Door.API_SERVER)
        if source in servers:
            specs += _knock(source, (target for target in local if target in servers), Door.ETCD)
        if calico:
            specs += _knock(source, (target for target in local if (target.region, target.node) in typha), Door.TYPHA)
            specs += _knock(
                source, (target for target in remote if target in route_reflectors[target.region]), Door.BGP
            )
            specs += _knock(
                source, (target for target in remote if target in servers), Door.MESH_STORE, PORTS[Door.API_SERVER]
            )
        elif cilium:
            specs += _knock(source, local, Door.HEALTH)
            for target in remote:
                if target.region in mesh_services:
                    specs += _knock(source, (target,), Door.MESH_STORE, mesh_services[target.region].node_ports)
            specs += (
                Knocker(source, target, Door.MESH_STORE, port, balanced=True)
                for region, service in mesh_services.items()
                if region != source.region
                for target in _balancers_of(service)
                for port in service.ports
            )
    return Doors(
        endpoints=tuple(endpoints),
        knockers=tuple(specs),
        control_planes=frozenset(target.address for target in servers),
        stores=tuple(sorted({port for service in mesh_services.values() for port in service.node_ports})),
        hidden_stores=tuple(region.name for region in plan.regions if cilium and region.name not in mesh_services),
        database=plan.database.ports if plan.database else (),
    )


def _knock(
    source: Endpoint, targets: Iterable[Endpoint], role: Door, ports: tuple[int, ...] | None = None
) -> Iterator[Knocker]:
    for target in targets:
        yield from (Knocker(source, target, role, port) for port in (PORTS[role] if ports is None else ports))


def _balancers_of(service: Service) -> list[Endpoint]:
    names = {address: f"load balancer {address}" for address in service.balancers}
    return [Endpoint(service.region, name, name, address, on_host=True) for address, name in names.items()]


def _ends_of(endpoints: Iterable[Endpoint], nodes: Iterable[Node]) -> list[Endpoint]:
    names = {(node.region, node.name) for node in nodes}
    return [endpoint for endpoint in endpoints if (endpoint.region, endpoint.node) in names]
