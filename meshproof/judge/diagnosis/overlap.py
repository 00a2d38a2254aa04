"""Decide whether the path and the traffic of one finding pass through those of another."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from ipaddress import IPv4Address, IPv4Network
from itertools import product

from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.routing.expected import is_reflector, planned_nodes
from meshproof.analysis.scope import is_probe
from meshproof.model.facts import Inventory
from meshproof.model.formatting import grouped
from meshproof.model.layer import Layer
from meshproof.model.plan import DATABASE, Plan
from meshproof.model.subjects import Location, Place, Traffic


@dataclass(frozen=True)
class End:
    """One end of a network path: some nodes of a region. Without `nodes`, it can be any of them."""

    region: str
    nodes: frozenset[str] = frozenset()

    def overlaps(self, other: End) -> bool:
        """Return whether both ends can have a node in common."""
        if self.nodes and other.nodes:
            return self.shares_node(other)
        return self.region == other.region

    def shares_node(self, other: End) -> bool:
        """Return whether both ends name the same node."""
        return self.region == other.region and not self.nodes.isdisjoint(other.nodes)


class Pods(Enum):
    """The pods whose traffic a check measures."""

    DATABASE = "the database's pods"
    TEST = "probe pods and test pods, also those that start later"
    OTHER = "other teams' pods"


@dataclass(frozen=True)
class Extent:
    """The nodes or path, and the traffic, of a finding. An empty attribute is unknown, and overlaps anything.

    Attributes:
        ends: one for nodes or a region, and two for a path.
        is_link: the path has no direction.
        unaffected: the pods whose traffic is known not to take the path.
    """

    ends: tuple[End, ...] = ()
    traffic: tuple[Traffic, ...] = ()
    is_link: bool = False
    unaffected: frozenset[Pods] = frozenset()

    @property
    def regions(self) -> set[str]:
        """The regions of the extent's ends."""
        return {end.region for end in self.ends}

    @property
    def is_remote_path(self) -> bool:
        """Whether the extent is a path between two regions."""
        return len(self.ends) == 2 and self.ends[0].region != self.ends[1].region

    @property
    def is_local_path(self) -> bool:
        """Whether the extent is a path within one region."""
        return len(self.ends) == 2 and not self.is_remote_path

    def shares_traffic(self, other: Extent) -> bool:
        """Return whether two findings may concern the same protocol and port; True if either names no traffic."""
        pairs = list(product(self.traffic, other.traffic))
        return not pairs or any(own.overlaps(theirs) for own, theirs in pairs)

    def shares_path(self, other: Extent) -> bool:
        """Return whether two findings may concern the same node or pair of nodes; True if either names no place.

        Probes are sampled, so two paths between the same regions also overlap if only one node is the same.
        """
        if not (self.ends and other.ends):
            return True
        pairs = [(a, b) for a, b in product(self.ends, other.ends) if a.region == b.region]
        if not (self.is_remote_path and other.is_remote_path):
            return any(a.overlaps(b) for a, b in pairs)
        if self.regions != other.regions:
            return False
        if any(a.shares_node(b) for a, b in pairs):
            return True
        return all(a.overlaps(b) for a, b in pairs)


def merge_extents(extents: Iterable[Extent]) -> frozenset[Extent]:
    """Merge the finding locations (`Extent`) that differ only in their nodes, so that large clusters add no more.

    A merged extent overlaps the same extents as its parts, because one common node is enough for `Extent.shares_path`.
    """

    def shape(extent: Extent) -> tuple[object, ...]:
        return (
            *((end.region, bool(end.nodes)) for end in extent.ends),
            extent.traffic,
            extent.is_link,
            extent.unaffected,
        )

    def join(*ends: End) -> End:
        return End(ends[0].region, frozenset().union(*(end.nodes for end in ends)))

    groups = grouped((shape(extent), extent) for extent in extents).values()
    return frozenset(
        replace(same[0], ends=tuple(map(join, *(extent.ends for extent in same), strict=False))) for same in groups
    )


@dataclass(frozen=True)
class Topology:
    """The roles of nodes and the locations and addresses of pods, as root cause analysis needs them.

    Attributes:
        leaves: the nodes that are not route reflectors.
        hosts: the node of each pod, by (region, name).
        traffic: by layer, the protocols and ports that its checks send.
        database_nodes: the nodes of the pods in the database's namespaces.
        own_addresses: the addresses of the pods that the checks use.
        other_addresses: the addresses of other teams' pods.
        unready_pods: the pods that are not Ready, by (region, name).
        mesh_api_nodes: the nodes that run clustermesh-apiserver.
    """

    leaves: frozenset[Place] = frozenset()
    hosts: Mapping[tuple[str, str], str] = field(default_factory=dict)
    traffic: Mapping[Layer, tuple[Traffic, ...]] = field(default_factory=dict)
    database_nodes: frozenset[Place] = frozenset()
    own_addresses: frozenset[IPv4Address] = frozenset()
    other_addresses: frozenset[IPv4Address] = frozenset()
    unready_pods: frozenset[tuple[str, str]] = frozenset()
    mesh_api_nodes: frozenset[Place] = frozenset()

    @classmethod
    def of(cls, plan: Plan, inventory: Inventory) -> Topology:
        """Return the topology of a run. The inventory can be empty."""
        leaves = (node for node in planned_nodes(plan, inventory) if not is_reflector(plan.region(node.region), node))
        sql_ports = (plan.database.sql_port, plan.database.rpc_port) if plan.database else ()
        own_flows = (flow for flow in (plan.policy.all_flows if plan.policy else ()) if flow.source == DATABASE)
        dependencies = sorted({port for flow in own_flows if flow.target != DATABASE for port in flow.ports})
        mesh_api_pods = (pod for pod in inventory.pods if ("k8s-app", "clustermesh-apiserver") in pod.labels)
        return cls(
            leaves=frozenset(Place(node.region, node.name) for node in leaves),
            hosts=_node_of_each_pod(inventory),
            traffic={
                Layer.DNS: (Traffic("UDP", DNS_PORT), Traffic("TCP", DNS_PORT)),
                # The database also needs DNS and its declared dependencies. Only a fault of such a port explains its
                # failure: if all UDP were lost, a DNS requirement would be violated too.
                Layer.SQL: (
                    *(Traffic("TCP", port) for port in sql_ports),
                    *(Traffic("TCP", port, only_port=True) for port in dependencies),
                    Traffic("UDP", DNS_PORT, only_port=True),
                ),
            },
            database_nodes=frozenset(_database_nodes(plan, inventory)),
            own_addresses=frozenset(pod.ip for pod in inventory.pods if pod.ip),
            other_addresses=frozenset(address for pod in inventory.other_pods for address in pod.addresses),
            unready_pods=frozenset((pod.region, pod.name) for pod in inventory.pods if not pod.ready),
            mesh_api_nodes=frozenset(Place(pod.region, pod.node) for pod in mesh_api_pods if pod.node),
        )

    def single_nodes(self, location: Location) -> frozenset[Place]:
        """Return the source node and the target node of a finding's location, each only if it is a single node."""
        ends = (self._ends(places) for places in (location.places, location.targets))
        single = (regions[0] for regions in ends if len(regions) == 1 and len(regions[0].nodes) == 1)
        return frozenset(Place(end.region, node) for end in single for node in end.nodes)

    def ends_at_unready_pods(self, location: Location) -> bool:
        """Return whether a location is a path whose targets are all pods that are not Ready."""
        return bool(location.targets) and all((pod.region, pod.pod) in self.unready_pods for pod in location.targets)

    def extents(self, location: Location, *, data_path: bool) -> Iterator[Extent]:
        """Yield the nodes or path and the traffic of a finding's location, once for each region or pair of regions.

        If `data_path` is false, a route reflector and the target of a path are widened to their whole region, because
        other nodes depend on them.
        """
        sources, targets = location.places, location.targets
        if location.is_link and len(sources) == 2:
            sources, targets = sources[:1], sources[1:]
        near, far = self._ends(sources), self._ends(targets)
        if not data_path:
            near = [end if self._are_leaves(end) else End(end.region) for end in near]
            far = [End(end.region) for end in far]
        prefixes = [destination.prefix for destination in location.destinations]
        for ends in _combine_ends(near, far):
            unaffected = frozenset(self._unaffected(ends, prefixes))
            yield Extent(ends, location.traffic, is_link=location.is_link, unaffected=unaffected)

    def _unaffected(self, ends: tuple[End, ...], prefixes: list[IPv4Network]) -> Iterator[Pods]:
        if len(ends) == 2 and not any(map(self._may_host_database, ends)):
            yield Pods.DATABASE
        if not prefixes or not self.own_addresses:
            return
        if not any(address in prefix for prefix, address in product(prefixes, self.own_addresses)):
            yield Pods.DATABASE  # no database pod and no client of this run has such an address
        if all(map(self.other_addresses.issuperset, prefixes)):
            yield Pods.TEST

    def _may_host_database(self, end: End) -> bool:
        if not (end.nodes and self.database_nodes):
            return True
        return any(Place(end.region, node) in self.database_nodes for node in end.nodes)

    def _ends(self, places: Iterable[Place]) -> list[End]:
        nodes = grouped((place.region, place.node or self.hosts.get((place.region, place.pod), "")) for place in places)
        return [End(region, frozenset(names if all(names) else ())) for region, names in nodes.items()]

    def _are_leaves(self, end: End) -> bool:
        return all(Place(end.region, node) in self.leaves for node in end.nodes)


def _combine_ends(near: list[End], far: list[End]) -> list[tuple[End, ...]]:
    if near and far:
        return list(product(near, far))
    if near or far:
        return [(end,) for end in near + far]
    return [()]


def _node_of_each_pod(inventory: Inventory) -> dict[tuple[str, str], str]:
    """A `Place` has no namespace, so a pod name that occurs twice in a region is left out."""
    nodes_by_pod = grouped(((pod.region, pod.name), pod.node or "") for pod in inventory.pods)
    return {pod: nodes[0] for pod, nodes in nodes_by_pod.items() if len(nodes) == 1}


def _database_nodes(plan: Plan, inventory: Inventory) -> Iterator[Place]:
    if plan.database is None:
        return
    namespaces = {(region.name, plan.database.namespace(region.name)) for region in plan.regions}
    for pod in inventory.pods:
        if (pod.region, pod.namespace) not in namespaces:
            continue
        if pod.node and not is_probe(pod.labels):
            yield Place(pod.region, pod.node)
