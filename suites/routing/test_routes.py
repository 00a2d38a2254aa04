"""Verify the cross-cluster routes in each node's RIB and FIB, and in the VPC's route tables (NET-ROUTE)."""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from itertools import product

from meshproof import ClusterRef, NodeRef, ObjectRef, PathRef, RegionRef, Subject, requirement
from meshproof.analysis.routing.calico_objects import with_unadvertised_cidr
from meshproof.analysis.routing.expected import (
    RemoteBlock,
    address_hosts,
    is_reflector,
    planned_nodes,
    prefix_table,
    remote_blocks,
    remote_filter,
)
from meshproof.analysis.routing.settings import (
    FIND_ROUTE_OWNER,
    FOLLOW_ROUTE,
    RouteSettings,
    not_learned_cause,
    pool_without_tunnel,
)
from meshproof.analysis.underlay.vpc import cloud_gaps, describe_route, longest_prefix_matches, route_tables
from meshproof.model.advice import NextCheck
from meshproof.model.cidr import ADDRESS_BITS, PrefixTable, covers, overlaps
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    Addressing,
    AddressPool,
    CloudNetworks,
    FibRoute,
    Forwarding,
    Inventory,
    IpamBlock,
    MeshConfiguration,
    Node,
    RibRoute,
    RouteTable,
    Routing,
)
from meshproof.model.facts.findings import describe_nodes, gap_findings, missing_node_gaps, node_gap
from meshproof.model.facts.routing import FROM_CILIUM_MAPS
from meshproof.model.facts.shared_rows import distinct_rows, equivalent_nodes, node_tables, reporting_nodes
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    grouped,
    missing_region_gaps,
    qualify_name,
)
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups, format_values
from meshproof.model.plan import BgpTopology, Plan, RegionPlan
from meshproof.model.subjects import Destination, extend_location
from meshproof.model.verdict import Finding, Findings, Setting, Unplanned, Verdict, conclude
from meshproof.suites import skips

BGP_PROTOCOLS = frozenset({"bird", "12", "bgp"})
"""The kernel route protocols of BGP daemons. 12 is RTPROT_BIRD."""

FELIX_PROTOCOL = "80"
"""The default kernel route protocol of the routes that Felix programs to other nodes."""

DEFAULT_ROUTE = IPv4Network("0.0.0.0/0")


_VPC_ALLOCATES_PODS = skips.not_applicable_if(
    lambda plan: all(region.allocates_per_pod for region in plan.regions),
    "block_size is 32: the VPC delivers the addresses that it allocates",
)
_ALIAS_IP_RANGES = skips.not_tested_if(
    lambda plan: plan.underlay.cloud == "gcp", "the cloud facts do not include alias IP ranges"
)


@requirement("NET-ROUTE-008", needs=["node-probes"], supplementary=True)
def test_nodes_have_routes_to_all_remote_blocks(
    plan: Plan,
    inventory: Inventory,
    addressing: Addressing,
    forwarding: Forwarding,
    routing: Routing,
    configuration: MeshConfiguration,
) -> Verdict:
    """Verify that every node routes each remote IPAM block through the tunnel to its owner (NET-ROUTE-008).

    A route has one finding at most: it is missing or discards packets, bypasses the tunnel, or has a wrong next hop.
    """
    if plan.vpc_routes_pods:
        return check_node_routes(plan, inventory, forwarding)
    fib = _Fib(plan, inventory, addressing, forwarding, routing, configuration)
    routes = _check_block_routes(fib)
    violations = fib.findings(routes.missing, "a unicast route", fib.missing_route_cause, fib.missing_route_layer)
    violations += fib.findings(
        routes.bypassing,
        f"an output device of type {plan.encapsulation.value}",
        "a static route, or the source cluster does not use this encapsulation for the block",
    )
    if fib.knows_all_owners:
        violations += fib.findings(
            routes.misdirected, "the block's owner as next hop", fib.next_hop_cause, fib.next_hop_layer
        )
        violations += fib.findings(
            fib.unrouted_addresses(),
            "a route to the node that hosts the address",
            "the address is outside its node's blocks, and its /32 is not advertised or is filtered",
            fib.missing_route_layer,
        )
        violations += fib.findings(
            fib.stale_routes(), "no route to an unallocated block", "the route is stale", fib.next_hop_layer
        )
    return conclude(
        expected="every node routes each remote IPAM block to its owner, with the planned encapsulation",
        examined=routes.examined,
        what="routes from a node to a remote block",
        measured=format_groups(routes.next_hops, "via"),
        violations=violations,
        gaps=[*fib.gaps, *fib.findings(routes.unknown, "the device and next hop to be observed")],
    )


def _check_block_routes(fib: _Fib) -> _BlockRoutes:
    """Check every node's covering and more specific routes to each remote IPAM block, and return the deviations."""
    routes = _BlockRoutes()
    for nodes, block, covering, more_specific in fib.block_routes():
        routes.examined += len(nodes)
        if covering is None and not block.vacated:
            setting = fib.missing_route_setting(nodes, block.cidr, block.region)
            problem = _Problem("no route", setting=setting, advice=FOLLOW_ROUTE)
            routes.missing += product(nodes, [(block, problem)])
        for route in filter(None, (covering, *more_specific)):
            routes.check_route(fib, nodes, block, route, is_covering=route is covering)
    return routes


@requirement("NET-ROUTE-011", needs=["node-probes"], optional_facts=["forwarding", "routing", "node-probes"])
def test_nodes_have_routes_to_remote_services(
    plan: Plan,
    inventory: Inventory,
    configuration: MeshConfiguration,
    forwarding: Forwarding,
    routing: Routing,
    addressing: Addressing,
) -> Verdict:
    """Verify that nodes have routes to remote service CIDRs if and only if services are routed (NET-ROUTE-011)."""
    if not plan.services_routed:
        return _check_no_service_routes(plan, inventory, configuration, forwarding)
    if plan.vpc_routes_pods:
        return check_node_routes(plan, inventory, forwarding, services=True)
    expected = "every cluster advertises its service CIDR, and every remote node has a route to it"
    advertised = {identity.region: identity.advertised_service_cidrs for identity in configuration.identities}
    unadvertised = dict(_unadvertised_service_cidrs(plan, inventory, configuration, advertised))
    settings = {region: finding.setting for region, finding in unadvertised.items()}
    fib = _Fib(plan, inventory, addressing, forwarding, routing, configuration)
    gaps = gap_findings([*inventory.gaps, *configuration.gaps])
    observed = []
    for node in inventory.nodes:
        if (node.region, node.name) in fib.tables:
            observed.append(node)
        else:
            gaps.append(node_gap(node, "routes", forwarding.gaps))
    routes = _check_service_routes(fib, observed, advertised, settings)
    return conclude(
        expected=expected,
        examined=routes.examined,
        what="routes to remote service CIDRs",
        measured=format_groups(((name, cidr) for name, cidrs in advertised.items() for cidr in cidrs), "advertises"),
        violations=[*unadvertised.values(), *routes.violations, *_local_service_routes(plan, inventory, forwarding)],
        gaps=gaps + routes.gaps,
        reference_gaps=inventory.in_listed_regions(inventory.gaps),
    )


def _unadvertised_service_cidrs(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, advertised: Mapping[str, Sequence[IPv4Network]]
) -> Iterator[tuple[str, Finding]]:
    """Yield each region that does not advertise its service CIDR, with the finding."""
    for region in plan.regions:
        identity = configuration.identity(region.name)
        if identity and region.service_cidr not in identity.advertised_service_cidrs:
            finding = Finding(
                ClusterRef(region.name),
                f"to advertise {region.service_cidr}",
                f"advertises {format_list(advertised[region.name]) or 'no service CIDR'}",
                layer=Layer.RIB,
            )
            if plan.cni is Cni.CALICO_BGP:
                finding = with_unadvertised_cidr(finding, plan, identity, inventory)
            yield region.name, finding


def _check_no_service_routes(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, forwarding: Forwarding
) -> Verdict:
    """Check that service CIDRs are neither advertised nor routed."""
    cidrs = grouped((region.service_cidr, region.name) for region in plan.regions)
    planned = {region.name for region in plan.regions}
    nodes = [node for node in inventory.nodes if node.region in planned]
    observed = _nodes_with_kernel_routes(forwarding)
    return conclude(
        expected="no cluster advertises its service CIDR, and no node has a route to a remote service CIDR",
        examined=sum((node.region, node.name) in observed for node in nodes),
        what="node routing tables",
        measured=format_values(cidrs, f"{len(forwarding.routes)} routes compared with"),
        violations=[
            *_advertised_service_cidrs(configuration, planned),
            *_remote_service_routes(inventory, forwarding, cidrs, planned),
            *_local_service_routes(plan, inventory, forwarding),
        ],
        gaps=[
            *gap_findings([*inventory.gaps, *configuration.gaps]),
            *missing_node_gaps(nodes, observed, "routes", forwarding.gaps),
        ],
    )


def _nodes_with_kernel_routes(forwarding: Forwarding) -> set[NodeKey]:
    nodes: set[NodeKey] = set()
    for route, holders in distinct_rows(forwarding.routes):
        if route.protocol != FROM_CILIUM_MAPS:
            nodes.update(holders)
    return nodes


def _advertised_service_cidrs(configuration: MeshConfiguration, planned: Container[str]) -> Iterator[Finding]:
    for identity in configuration.identities:
        if identity.region in planned and identity.advertised_service_cidrs:
            observed = f"advertises {format_list(identity.advertised_service_cidrs)}"
            yield Finding(ClusterRef(identity.region), "to advertise no service CIDR", observed)


def _remote_service_routes(
    inventory: Inventory, forwarding: Forwarding, cidrs: Mapping[IPv4Network, list[str]], planned: Container[str]
) -> Iterator[Finding]:
    """Report routes inside a remote service CIDR, and less specific routes that cover it and use a tunnel."""
    deviations: list[tuple[NodeKey, tuple[str, str]]] = []
    for route, holders in distinct_rows(forwarding.routes):
        if route.kind != "unicast" or route.region not in planned or route.prefix == DEFAULT_ROUTE:
            continue
        for cidr, owners in cidrs.items():
            if _diverts(route, cidr) and owners != [route.region]:
                where = f"{route.prefix}, in the service CIDR of " + format_list(map(RegionRef, owners))
                deviations += product(holders, [(where, _describe_service_route(route))])
    for affected, details in group_by_location(deviations):
        for target, description in details:
            yield Finding(
                PathRef(describe_nodes(affected, inventory), target),
                "no route: each node translates ClusterIPs locally",
                description,
                cause="the route can divert traffic for a local Service to another cluster",
            )


def _diverts(route: FibRoute, cidr: IPv4Network) -> bool:
    """Return whether the route lies inside the CIDR, or covers it and uses a tunnel."""
    return route.prefix.subnet_of(cidr) or (cidr.subnet_of(route.prefix) and any(route.tunnel_endpoints))


def _describe_service_route(route: FibRoute) -> str:
    if hops := format_list(hop for hop in _endpoints(route) if hop is not None):
        return f"a route via {hops}"
    return f"a route on {format_list(name for _, name in route.gateways)}"


def _local_service_routes(plan: Plan, inventory: Inventory, forwarding: Forwarding) -> list[Finding]:
    """Return findings for kernel routes that Calico's BGP daemon has installed to its own cluster's service CIDR."""
    cidrs = {region.name: region.service_cidr for region in plan.regions if plan.cni is Cni.CALICO_BGP}
    deviations = [
        (node, (str(route.prefix), route.kind))
        for route, holders in distinct_rows(forwarding.routes)
        if route.region in cidrs and _is_bgp_route_into(route, cidrs[route.region])
        for node in holders
    ]
    return [
        Finding(
            PathRef(describe_nodes(affected, inventory), prefix),
            "no route from BGP",
            f"{kind} route installed by the BGP daemon",
            cause="BIRD exports the local service CIDR to the kernel, although each node translates ClusterIPs locally",
        )
        for affected, details in group_by_location(deviations)
        for prefix, kind in details
    ]


def _is_bgp_route_into(route: FibRoute, cidr: IPv4Network) -> bool:
    return route.protocol in BGP_PROTOCOLS and route.prefix != DEFAULT_ROUTE and route.prefix.overlaps(cidr)


@requirement("NET-ROUTE-016")
def test_only_planned_prefixes_are_exchanged(
    plan: Plan, inventory: Inventory, addressing: Addressing, configuration: MeshConfiguration, routing: Routing
) -> Verdict:
    """Verify that BGP carries only planned pod and service prefixes, each from its own AS (NET-ROUTE-016)."""
    prefixes = _PlannedPrefixes(plan, inventory, addressing, configuration)
    as_numbers = {region.name: region.as_number for region in plan.regions}
    rib = distinct_rows(routing.routes)
    learned = [(route, nodes) for route, nodes in rib if route.from_bgp and route.region in as_numbers]
    deviations, sources = _unplanned_prefixes(routing, learned, prefixes, as_numbers)
    reference_gaps = [*inventory.gaps, *addressing.gaps]
    if any(prefixes.is_external(prefix) for _, (prefix, _, _) in deviations):
        reference_gaps += configuration.gaps
    sampled = routing.sampled(inventory.nodes)
    unread = missing_node_gaps(sampled, reporting_nodes(routing.routes), "the RIB", routing.gaps)
    return conclude(
        expected="only pod and service prefixes in use are exchanged, each advertised by its own cluster",
        examined=sum(len(holders) for _, holders in learned),
        what=f"routes learned by BGP{routing.sample_note}",
        measured=_describe_learned_prefixes(routing, [route for route, _ in learned]),
        violations=_unplanned_prefix_findings(inventory, routing, prefixes, deviations, sources),
        gaps=[*reference_gaps, *unread],
        reference_gaps=inventory.in_listed_regions(reference_gaps),
    )


_PrefixDeviation = tuple[NodeKey, tuple[IPv4Network, str, str]]
"""A node, with a prefix that it has learned, the description of its origin, and why it must not be advertised."""


def _unplanned_prefixes(
    routing: Routing,
    learned: Iterable[tuple[RibRoute, Sequence[NodeKey]]],
    prefixes: _PlannedPrefixes,
    as_numbers: Mapping[str, int | None],
) -> tuple[list[_PrefixDeviation], Mapping[IPv4Network, set[IPv4Address]]]:
    """Find the `learned` BGP routes that must not be advertised; return (deviations, advertising peers by prefix).

    Each deviation is (node that has the route, (prefix, text naming the origin AS, reason)).
    """
    deviations: list[_PrefixDeviation] = []
    sources: defaultdict[IPv4Network, set[IPv4Address]] = defaultdict(set)
    for route, holders in learned:
        origin = route.as_path[-1] if route.as_path else as_numbers[route.region]
        if routing.from_node_status:
            origin = None
        reason = prefixes.validate(route, origin)
        if reason and not prefixes.may_belong_to_unlisted_region(route.prefix):
            deviations += product(holders, [(route.prefix, f"from AS {origin}, " if origin else "", reason)])
            if route.learned_from:
                sources[route.prefix].add(route.learned_from)
    return deviations, sources


def _describe_learned_prefixes(routing: Routing, learned: Sequence[RibRoute]) -> str:
    if routing.from_node_status:
        return format_values((route.prefix for route in learned), "AS paths not read; prefixes")
    return format_groups((f"AS {route.as_path[-1]}", route.prefix) for route in learned if route.as_path)


def _unplanned_prefix_findings(
    inventory: Inventory,
    routing: Routing,
    prefixes: _PlannedPrefixes,
    deviations: Iterable[_PrefixDeviation],
    sources: Mapping[IPv4Network, set[IPv4Address]],
) -> Iterator[Finding]:
    """Yield one finding per prefix, origin and reason, naming the peers in `sources` that advertise the prefix."""
    names = {node.internal_ip: NodeRef(node.region, node.name) for node in inventory.registered_nodes}
    addresses = {node.internal_ip: (node.region, node.name) for node in inventory.registered_nodes}
    redistributed = _kernel_imports(routing)
    for nodes, details in group_by_location(deviations):
        for prefix, origin, reason in sorted(details):
            senders = {addresses[source] for source in sources.get(prefix, ()) if source in addresses}
            originators = senders & _originators(routing, prefix)
            subject = f"{prefix} on " + describe_nodes(originators or nodes, inventory)
            # The prefix takes the traffic of its owners, so it explains failures there.
            subject = extend_location(subject, *prefixes.owners(prefix))
            peers = format_list(names.get(source, str(source)) for source in sorted(sources.get(prefix, ())))
            observed = f"{reason}; {origin}learned from " + (peers or "an unknown peer")
            yield _unplanned_prefix(subject, observed, prefix, prefixes, redistributed)


def _unplanned_prefix(
    subject: str,
    observed: str,
    prefix: IPv4Network,
    prefixes: _PlannedPrefixes,
    redistributed: Mapping[IPv4Network, Sequence[NodeKey]],
) -> Finding:
    """Return the finding for a prefix that BGP must not advertise.

    The cause is a kernel route that BIRD redistributes if the prefix is in `redistributed` and is not the default
    route. Otherwise it is a missing export filter.
    """
    if prefix in redistributed and prefix != DEFAULT_ROUTE:  # every node has one
        nodes = format_list(map(qualify_name, redistributed[prefix]))
        cause = f"BIRD redistributes a kernel route that was added on {nodes}"
        return Finding(subject, "not advertised", observed, cause=cause, layer=Layer.FIB)
    cause = "an export filter is missing, or a node advertises a prefix that it does not own"
    # A lost session can leave a planned prefix stale, but only a wrong service CIDR adds a foreign one.
    symptom_of = "NET-ADDR-007" if prefixes.is_external(prefix) else ""
    return Finding(subject, "not advertised", observed, cause=cause, symptom_of=symptom_of, unplanned=Unplanned(prefix))


def _originators(routing: Routing, prefix: IPv4Network) -> set[NodeKey]:
    """Return the nodes that originate a prefix: those that have a route to it, but none that was learned over BGP.

    This is needed only for routes from CalicoNodeStatus, which has no AS paths. Otherwise the set is empty.
    """
    if not routing.from_node_status:
        return set()
    holders: dict[bool, set[NodeKey]] = {True: set(), False: set()}
    for route, nodes in distinct_rows(routing.routes):
        if route.prefix == prefix:
            holders[route.from_bgp].update(nodes)
    return holders[False] - holders[True]


@requirement("NET-ROUTE-018", needs=["cni-agents"])
def test_best_paths_are_direct(plan: Plan, inventory: Inventory, addressing: Addressing, routing: Routing) -> Verdict:
    """Verify that best paths between directly peered clusters have no transit AS (NET-ROUTE-018)."""
    direct = _directly_peered_regions(inventory, routing)
    asns = {region.name: region.as_number for region in plan.regions}
    deviations: list[tuple[NodeKey, tuple[str, tuple[int, ...], IPv4Network]]] = []
    as_paths: Counter[tuple[int, ...]] = Counter()
    for route, holders, owner in _best_remote_paths(plan, inventory, addressing, routing):
        if (route.region, owner) not in direct:
            continue
        as_paths[route.as_path] += len(holders)
        direct_length = 0 if asns.get(route.region) == asns[owner] else 1
        if len(route.as_path) != direct_length:
            deviations += product(holders, [(owner, route.as_path, route.prefix)])
    return conclude(
        expected="the best path to every remote prefix has no transit AS",
        examined=as_paths.total(),
        what="best paths to remote prefixes",
        measured=format_values((f"[{' '.join(map(str, path))}]" for path in as_paths), "AS paths"),
        violations=_transit_path_findings(inventory, routing, deviations),
        gaps=[
            *gap_findings([*inventory.gaps, *addressing.gaps]),
            *missing_node_gaps(inventory.nodes, reporting_nodes(routing.routes), "the RIB", routing.gaps),
        ],
    )


def _directly_peered_regions(inventory: Inventory, routing: Routing) -> set[tuple[str, str]]:
    """Return the pairs of regions that have an Established session, in both orders."""
    regions = {node.internal_ip: node.region for node in inventory.registered_nodes if node.internal_ip is not None}
    direct = set()
    for session in routing.sessions:
        if session.established and session.peer_address in regions:
            peer = regions[session.peer_address]
            direct |= {(session.region, peer), (peer, session.region)}
    return direct


def _best_remote_paths(
    plan: Plan, inventory: Inventory, addressing: Addressing, routing: Routing
) -> Iterator[tuple[RibRoute, Sequence[NodeKey], str]]:
    """Yield each best BGP path to a remote block or service CIDR, with its nodes and the region that owns it."""
    owners = PrefixTable(
        (block.cidr, block.region) for blocks in remote_blocks(plan, inventory, addressing).values() for block in blocks
    )
    services = {region.service_cidr: region.name for region in plan.regions}
    for route, holders in distinct_rows(routing.routes):
        if not (route.best and route.from_bgp):
            continue
        owner = next(iter(owners.exact(route.prefix)), services.get(route.prefix))
        if owner is not None and owner != route.region:
            yield route, holders, owner


def _transit_path_findings(
    inventory: Inventory,
    routing: Routing,
    deviations: Iterable[tuple[NodeKey, tuple[str, tuple[int, ...], IPv4Network]]],
) -> Iterator[Finding]:
    redistributed = _kernel_imports(routing)
    for nodes, details in group_by_location(deviations):
        by_path = grouped(((owner, path), prefix) for owner, path, prefix in details)
        for (owner, path), prefixes in by_path.items():
            yield Finding(
                PathRef(describe_nodes(nodes, inventory), f"{format_list(sorted(prefixes))}, " + RegionRef(owner)),
                "an AS path of length 1, or an empty one within an AS",
                f"AS path {' '.join(map(str, path)) or 'empty'}",
                cause="the direct session is Established, "
                "but its route is filtered or less preferred than the transit path",
                layer=Layer.FIB if redistributed.keys() >= set(prefixes) else None,
            )


@dataclass(frozen=True)
class _Problem:
    """What is wrong with a route: its description, its type unless unicast, and its unexpected next hops."""

    text: str
    kind: str = ""
    hops: tuple[IPv4Address, ...] = field(default=(), compare=False)
    more_specific: bool = False
    setting: Setting | None = None
    advice: NextCheck | None = None


_Deviation = tuple[NodeKey, tuple[RemoteBlock, _Problem]]

_Explain = Callable[[frozenset[NodeKey], Sequence[RemoteBlock], _Problem], str | None]

_Locate = Callable[[NodeKey, RemoteBlock], Layer | None]
"""Returns the layer in which a node's incorrect route to a block originates; None if unknown."""


@dataclass(frozen=True)
class _NodeRoutes:
    """A node's kernel routing table (FIB), with its routes to remote pod addresses classified.

    Attributes:
        more_specific: by remote IPAM block, the routes to a part of that block.
        unmatched: the routes in remote pod CIDRs that match no block.
    """

    table: PrefixTable[FibRoute]
    more_specific: dict[IPv4Network, list[FibRoute]] = field(default_factory=dict)
    unmatched: list[FibRoute] = field(default_factory=list)


@dataclass
class _Fib:
    """Compares each node's FIB with the remote IPAM blocks and, where available, with its RIB.

    Nodes that share their routes to other regions are compared once, as a group.
    """

    plan: Plan
    inventory: Inventory
    addressing: Addressing
    forwarding: Forwarding
    routing: Routing
    configuration: MeshConfiguration
    _outside: dict[tuple[NodeKey, int, str], list[tuple[NodeKey, str, str | None]]] = field(default_factory=dict)

    @cached_property
    def knows_all_owners(self) -> bool:
        """Whether a wrong next hop is provable: all nodes and blocks are known, and no WireGuard hides next hops."""
        uses_wireguard = self.plan.cni is Cni.CALICO_BGP and self.plan.encrypted
        return not (uses_wireguard or self.inventory.gaps or self.addressing.gaps)

    @cached_property
    def hosts(self) -> dict[IPv4Address, Node]:
        """Nodes by InternalIP."""
        return {node.internal_ip: node for node in self.inventory.registered_nodes if node.internal_ip is not None}

    @cached_property
    def blocks(self) -> dict[str, list[RemoteBlock]]:
        """For each region, the IPAM blocks of the other regions."""
        return remote_blocks(self.plan, self.inventory, self.addressing)

    @cached_property
    def address_hosts(self) -> dict[IPv4Network, set[IPv4Address]]:
        """The InternalIP of the node that hosts each pod or tunnel address, by its /32."""
        return address_hosts(self.plan, self.inventory)

    @cached_property
    def device_kinds(self) -> dict[tuple[str, str, str], str]:
        """Device types by (region, node, device name)."""
        return {(link.region, link.node, link.name): link.kind for link in self.forwarding.links}

    def devices_outside_tunnel(
        self, nodes: Sequence[NodeKey], route: FibRoute, remote: str
    ) -> list[tuple[NodeKey, str, str | None]]:
        """Return (node, device, type or None if unknown) for each output device that is not the planned tunnel."""
        if self.plan.encapsulation is Encapsulation.NONE or self.plan.may_omit_tunnel(nodes[0][0], remote):
            return []
        planned = self.plan.encapsulation.value, self.plan.cni_settings.encryption.value
        outside = []
        for _, device in route.gateways:
            if (key := (nodes[0], len(nodes), device)) not in self._outside:
                found = ((node, device, self.device_kinds.get((*node, device))) for node in nodes)
                self._outside[key] = [row for row in found if row[2] not in planned]
            outside += self._outside[key]
        return outside

    def service_route_problem(self, node: NodeKey, route: FibRoute, remote: RegionPlan) -> str | None:
        """Describe why a route to service addresses of `remote` does not deliver there; None if no hop is wrong."""
        if route.kind != "unicast":
            return _describe_kind(route)
        hops = filter(None, self.next_hops(node, route))
        if foreign := [hop for hop in hops if hop not in self.hosts or self.hosts[hop].region != remote.name]:
            return f"next hop {format_list(foreign)}, outside {remote.name}"
        outside = self.devices_outside_tunnel([node], route, remote.name)
        bypassing = [device for _, device, kind in outside if kind is not None]
        if bypassing:
            return f"output device {format_list(bypassing)} (not the {self.plan.encapsulation.value} tunnel)"
        return None

    def unexpected_next_hops(
        self, block: RemoteBlock, route: FibRoute, endpoints: Sequence[IPv4Address | None]
    ) -> list[IPv4Address]:
        """Return the next hops (`endpoints`) of a route that are not the node that owns the IPAM block.

        If the owner is unknown and each of these next hops is the address of some node, return [].
        """
        # Calico IPAM can borrow an address from another node's block.
        allowed = self.address_hosts.get(route.prefix) or block.endpoints
        unexpected = [address for address in endpoints if address is not None and address not in allowed]
        if block.endpoints or any(address not in self.hosts for address in unexpected):
            return unexpected
        return []

    def next_hops(self, node: NodeKey, route: FibRoute) -> Sequence[IPv4Address | None]:
        """Return a route's underlay next hops, with None for each unresolved one.

        Without encapsulation BIRD resolves a next hop in another subnet recursively (RFC 4271, 5.1.3), so the kernel
        shows only the subnet's router. The BGP next hop then names the node.
        """
        hops = _endpoints(route)
        if self.plan.encapsulation is not Encapsulation.NONE or route.tunnel_endpoints:
            return hops
        learned = self._learned.get(node, {}).get(route.prefix)
        if learned is None:
            return [hop if hop in self.hosts else None for hop in hops]
        return [learned.next_hop if hop not in self.hosts and learned.gateway in (hop, None) else hop for hop in hops]

    @cached_property
    def _learned(self) -> dict[NodeKey, dict[IPv4Network, RibRoute]]:
        """The best BGP route of each node to each remote prefix."""
        return node_tables(
            self.routing.routes,
            lambda routes: {route.prefix: route for route in routes if route.best and route.from_bgp},
            remote_filter(self.plan),
        )

    @cached_property
    def _routes(self) -> dict[NodeKey, _NodeRoutes]:
        return node_tables(self.forwarding.routes, self._index, remote_filter(self.plan))

    @cached_property
    def tables(self) -> dict[NodeKey, PrefixTable[FibRoute]]:
        """Each observed node's FIB, for looking up remote prefixes."""
        return {node: routes.table for node, routes in self._routes.items()}

    def _groups(self, nodes: Iterable[NodeKey]) -> list[list[NodeKey]]:
        rib = self._learned if self.plan.encapsulation is Encapsulation.NONE else {}
        return equivalent_nodes(nodes, self._routes, rib)

    @cached_property
    def _remote(self) -> dict[str, tuple[PrefixTable[int], PrefixTable[RemoteBlock]]]:
        """For each region, two lookup tables: (the other regions' pod CIDRs, the other regions' IPAM blocks).

        The first maps each pod CIDR to the shortest prefix length of its region's blocks.
        """
        return {
            region: (
                PrefixTable(
                    (cidr, min(other.block_sizes)) for other in self.plan.others(region) for cidr in other.pod_cidrs
                ),
                PrefixTable((block.cidr, block) for block in blocks),
            )
            for region, blocks in self.blocks.items()
        }

    def _index(self, routes: Sequence[FibRoute]) -> _NodeRoutes:
        indexed = _NodeRoutes(prefix_table(routes))
        for route in routes:
            if route.region not in self._remote:
                continue
            cidrs, blocks = self._remote[route.region]
            if route.prefix.prefixlen < min((*cidrs.longest(route.prefix), 33)):
                continue
            covering = blocks.longest(route.prefix)
            if not covering:
                indexed.unmatched.append(route)
            elif covering[0].cidr != route.prefix:
                indexed.more_specific.setdefault(covering[0].cidr, []).append(route)
        return indexed

    def block_routes(self) -> Iterator[tuple[Sequence[NodeKey], RemoteBlock, FibRoute | None, Sequence[FibRoute]]]:
        """Yield (nodes, remote block, longest covering route or None, more specific routes)."""
        for nodes in self._groups((node.region, node.name) for node in planned_nodes(self.plan, self.inventory)):
            routes = self._routes[nodes[0]]
            for block in self.blocks[nodes[0][0]]:
                more_specific = routes.more_specific.get(block.cidr, ())
                if not block.vacated:
                    yield nodes, block, _lowest_metric(routes.table.longest(block.cidr)), more_specific
                    continue
                borrowed = [route for route in more_specific if route.prefix in self.address_hosts]
                if borrowed:
                    yield nodes, block, None, borrowed

    def unrouted_addresses(self) -> Iterator[_Deviation]:
        """Yield a deviation for each node that lacks the /32 route that it needs to a borrowed remote pod address.

        An address is borrowed if it is in use on a node other than the owner of its IPAM block.
        """
        borrowed = self._borrowed_addresses()
        for nodes in self._groups(self._routes):
            for block in borrowed[nodes[0][0]]:
                route = _lowest_metric(self.tables[nodes[0]].longest(block.cidr))
                if text := self._unrouted_address(nodes[0], block, route):
                    setting = self.settings.withholding(nodes, block.cidr, block.region)
                    yield from product(nodes, [(block, _Problem(text, setting=setting, advice=FOLLOW_ROUTE))])

    def _borrowed_addresses(self) -> defaultdict[str, list[RemoteBlock]]:
        """Return, by local region, the remote addresses in use on another node than their IPAM block's owner."""
        leaving = _terminating_addresses(self.inventory)
        absent = {excluded.node for excluded in self.inventory.absent_nodes}
        borrowed: defaultdict[str, list[RemoteBlock]] = defaultdict(list)
        for region, (_, blocks) in self._remote.items():
            for address, hosts in self.address_hosts.items():
                if absent and absent.issuperset(self.hosts[host] for host in hosts):
                    continue
                lenders = [block for block in blocks.longest(address) if hosts.isdisjoint(block.endpoints)]
                if lenders and address.network_address not in leaving:  # it may already be released
                    owners = tuple(sorted(self.hosts[host].name for host in hosts))
                    borrowed[region].append(
                        replace(lenders[0], cidr=address, owners=owners, endpoints=frozenset(hosts))
                    )
        return borrowed

    def _unrouted_address(self, node: NodeKey, address: RemoteBlock, route: FibRoute | None) -> str:
        """Describe how a node's best route to a borrowed address is wrong; "" if it is not."""
        if route and route.prefix == address.cidr:
            return ""
        if address.vacated:
            return "no /32 route for the borrowed address"
        hops = self.next_hops(node, route) if route else ()
        wrong = [self.describe_host(hop) for hop in filter(None, hops) if hop not in address.endpoints]
        if wrong:
            return f"no /32 route for the borrowed address, so the next hop is {format_list(wrong)}"
        return ""

    def stale_routes(self) -> Iterator[_Deviation]:
        """Yield a deviation for each unicast route to an unallocated part of a remote pod CIDR.

        As no IPAM block exists there, the deviation has a placeholder block with the route's prefix.
        """
        unowned = {block.cidr for block in self.addressing.blocks if block.node is None}
        for nodes in self._groups(self._routes):
            for route in self._routes[nodes[0]].unmatched:
                if route.kind == "unicast" and route.prefix not in unowned:
                    yield from self._stale_route(nodes, route)

    def _stale_route(self, nodes: Sequence[NodeKey], route: FibRoute) -> Iterator[_Deviation]:
        """Yield a deviation for each of `nodes`, which have a route that matches no IPAM block.

        Yield nothing if the route is a /32 that leads to the node that hosts that address.
        """
        region = next(other.name for other in self.plan.regions if covers(other.pod_cidrs, route.prefix))
        hops = [hop for hop in self.next_hops(nodes[0], route) if hop is not None]
        if route.prefix in self.address_hosts and self.address_hosts[route.prefix].issuperset(hops):
            return  # a pod keeps its address when the block loses its affinity
        block = RemoteBlock(region, route.prefix, ("no node",), frozenset())
        names = format_list(map(self.describe_host, hops)) or "unknown"
        yield from product(nodes, [(block, _Problem(f"next hop {names}", advice=FIND_ROUTE_OWNER))])

    @property
    def gaps(self) -> list[Finding]:
        """The findings for the nodes' routing tables and the IPAM blocks that could not be read."""
        return [
            *gap_findings([*self.inventory.gaps, *self.addressing.gaps]),
            *missing_region_gaps(self.plan, (block.region for block in self.addressing.blocks), "its blocks"),
            *missing_node_gaps(self.inventory.nodes, self.tables, "routes", self.forwarding.gaps),
        ]

    def missing_route_layer(self, node: NodeKey, block: RemoteBlock) -> Layer | None:
        """Return `Layer.RIB` if the node's RIB was read and lacks a route to the block, otherwise None."""
        prefixes = self._rib.get(node)
        return Layer.RIB if prefixes is not None and block.cidr not in prefixes else None

    def next_hop_layer(self, node: NodeKey, block: RemoteBlock) -> Layer | None:
        """Return the layer that caused a node's wrong next hop to a block; None if it is unknown.

        It is FIB if BIRD imported the block's route from some node's kernel, else RIB if the route came from BGP.
        """
        if block.cidr in self._kernel_imports:
            return Layer.FIB
        routes = self.tables[node].longest(block.cidr)
        return Layer.RIB if routes and all(route.protocol in BGP_PROTOCOLS for route in routes) else None

    @cached_property
    def _rib(self) -> dict[NodeKey, set[IPv4Network]]:
        return node_tables(self.routing.routes, lambda rib: {route.prefix for route in rib}, remote_filter(self.plan))

    @cached_property
    def _kernel_imports(self) -> dict[IPv4Network, list[NodeKey]]:
        return _kernel_imports(self.routing)

    def findings(
        self,
        deviations: Iterable[_Deviation],
        expected: str,
        cause: _Explain | str | None = None,
        locate: _Locate | None = None,
    ) -> list[Finding]:
        """Return findings for route deviations, merging the nodes and blocks that have the same problem."""
        findings = []
        for nodes, details in group_by_location(deviations):
            groups = grouped(((block.region, problem), block) for block, problem in details)
            for (_, problem), blocks in groups.items():
                layer = self._common_layer(nodes, blocks, locate) if locate is not None else None
                path = PathRef(describe_nodes(nodes, self.inventory), self.describe_blocks(blocks))
                findings.append(
                    Finding(
                        extend_location(path, *(Destination(block.cidr) for block in blocks)),
                        expected,
                        problem.text,
                        cause=cause(nodes, blocks, problem) if callable(cause) else cause,
                        layer=layer,
                        setting=problem.setting,
                        advice=None if problem.setting else problem.advice,
                    )
                )
        return findings

    def _common_layer(self, nodes: frozenset[NodeKey], blocks: Sequence[RemoteBlock], locate: _Locate) -> Layer | None:
        """Return the faulty layer, such as RIB, if `locate` gives the same for all nodes and blocks; else None."""
        alike = equivalent_nodes(nodes, self._routes, self._rib)
        layers = {locate(group[0], block) for group in alike for block in blocks}
        return layers.pop() if len(layers) == 1 else None

    def describe_blocks(self, blocks: Sequence[RemoteBlock]) -> str:
        """Describe blocks of one cluster as "all N blocks of REGION", or individually with their owners."""
        region = blocks[0].region
        if len(blocks) > 1 and {block.cidr for block in blocks} >= self._owned_cidrs(region):
            cidrs = format_list(sorted(block.cidr for block in blocks))
            return f"all {len(blocks)} blocks of " + RegionRef(region) + f" ({cidrs})"
        text = format_list(f"{block.cidr} ({format_list(block.owners)})" for block in blocks)
        return Subject(text, *(NodeRef(block.region, owner) for block in blocks for owner in block.owners))

    def _owned_cidrs(self, region: str) -> set[IPv4Network]:
        return {block.cidr for block in self.addressing.blocks if block.region == region and block.node is not None}

    def describe_host(self, address: IPv4Address) -> str:
        """Format an underlay address with its node name."""
        node = self.hosts.get(address)
        return f"{NodeRef(node.region, node.name)} ({address})" if node else f"{address} (not a node)"

    @cached_property
    def settings(self) -> RouteSettings:
        """The Calico settings that can explain a missing or wrong route."""
        return RouteSettings(self.inventory, self.addressing, self.configuration, self.routing)

    def missing_route_setting(self, nodes: Sequence[NodeKey], prefix: IPv4Network, origin: str) -> Setting | None:
        """Return the setting because of which nodes of one region have no route to a prefix of `origin`."""
        if setting := self.settings.withholding(nodes, prefix, origin):
            return setting
        region = next((region for region in (nodes[0][0], origin) if region in self._routed_by_felix), None)
        return self._felix_settings[region] if region else None

    @cached_property
    def _felix_settings(self) -> dict[str, Setting | None]:
        regions = self._routed_by_felix
        return {region: self.settings.left_to_felix(region, regions) for region in regions}

    def next_hop_setting(self, node: NodeKey, block: RemoteBlock, hop: IPv4Address) -> Setting | None:
        """Return the setting because of which a node has learned this wrong next hop over BGP."""
        if hop not in self.hosts or self.next_hop_layer(node, block) is not Layer.RIB:
            return None
        return self.settings.next_hop_self(self.hosts[hop], self.plan.region(node[0]))

    def missing_route_cause(
        self, nodes: frozenset[NodeKey], blocks: Sequence[RemoteBlock], problem: _Problem
    ) -> str | None:
        """Return the likely cause of the missing routes from `nodes` to `blocks`.

        The advertising side is suspected only if none of these nodes has learned any of the routes over BGP.
        """
        if problem.kind:
            return "the routing agent cannot resolve the route's next hop" if problem.kind == "unreachable" else None
        learned = self._learned_blocks(nodes, blocks)
        uninstalled = self._uninstalled_encapsulations(learned)
        if Encapsulation.VXLAN.value in uninstalled:
            return (
                "BIRD has learned the routes and does not install them: Calico leaves IPPools with vxlanMode to Felix, "
                "which programs routes of its own cluster only. A BGP mesh needs ipipMode or no encapsulation"
            )
        # Where Felix programs the routes, BIRD also stops exporting them to its iBGP peers.
        for regions in ({region for region, _ in nodes}, {blocks[0].region}):
            if uninstalled or regions <= self._routed_by_felix:
                return (
                    f"BIRD does not program cluster routes in {format_list(sorted(regions))}, and Felix programs those "
                    "of its own cluster only. A BGP mesh needs programClusterRoutes Enabled in the BGPConfiguration "
                    "and Disabled in the FelixConfiguration: from Calico 3.33, the defaults leave IP-in-IP pools to "
                    "Felix"
                )
        if not learned:
            return not_learned_cause(nodes, blocks, self._regions_with_route(blocks[0]))
        return "the routes are in BIRD's RIB but not in the FIB: check BIRD's kernel protocol and its export filter"

    def _learned_blocks(self, nodes: frozenset[NodeKey], blocks: Sequence[RemoteBlock]) -> set[tuple[str, IPv4Network]]:
        """Return (local region, CIDR) for each of the blocks that one of the nodes has learned over BGP."""
        ribs = [(group[0][0], self._learned[group[0]]) for group in equivalent_nodes(nodes, self._learned)]
        return {(region, block.cidr) for region, rib in ribs for block in blocks if block.cidr in rib}

    def _uninstalled_encapsulations(self, learned: set[tuple[str, IPv4Network]]) -> set[str]:
        """Return the encapsulation of each IP pool whose routes were learned over BGP, but not installed in a kernel.

        `learned` has (local region, CIDR) of the remote IPAM blocks that were learned.
        """
        return {
            pool.encapsulation
            for pool in self._pools_without_bgp_routes
            if any(region == pool.region and cidr.subnet_of(pool.cidr) for region, cidr in learned)
        }

    def _regions_with_route(self, block: RemoteBlock) -> set[str]:
        """Return the other regions in which some node has a route to the block."""
        return {region for (region, _), table in self.tables.items() if table.exact(block.cidr)} - {block.region}

    def _pools_routed_by(self, protocols: Container[str]) -> set[AddressPool]:
        """Return the IP pools for which a node of the pool's cluster has a kernel route that one of `protocols` added.

        Only routes via a gateway count.
        """
        return {
            pool
            for route, _ in distinct_rows(self.forwarding.routes)
            if route.protocol in protocols and any(gateway for gateway, _ in route.gateways)
            for pool in self.addressing.pools
            if pool.region == route.region and route.prefix.subnet_of(pool.cidr)
        }

    @cached_property
    def _pools_without_bgp_routes(self) -> set[AddressPool]:
        return set(self.addressing.pools) - self._pools_routed_by(BGP_PROTOCOLS)

    @cached_property
    def _routed_by_felix(self) -> set[str]:
        """The regions of a BGP mesh in which Felix programs the routes of a pool without VXLAN."""
        pools = () if self.plan.bgp is BgpTopology.NONE else self._pools_routed_by({FELIX_PROTOCOL})
        return {pool.region for pool in pools if pool.encapsulation != Encapsulation.VXLAN.value}

    def next_hop_cause(self, nodes: frozenset[NodeKey], blocks: Sequence[RemoteBlock], problem: _Problem) -> str | None:
        """Return the likely cause of an incorrect next hop."""
        if problem.more_specific:
            return "longest prefix match overrides the route to the block"
        region = self.plan.region(blocks[0].region)
        for address, host in self.hosts.items():
            if address in problem.hops and is_reflector(self.plan.region(host.region), host):
                return f"a reflector set next-hop-self: keepOriginalNextHop is off on a peering with {region.name}"
        return "a static, third-party or stale route takes precedence" if len(nodes) == 1 else None


@dataclass
class _BlockRoutes:
    """The routes to remote blocks that were examined, and their deviations by kind."""

    missing: list[_Deviation] = field(default_factory=list)
    bypassing: list[_Deviation] = field(default_factory=list)
    misdirected: list[_Deviation] = field(default_factory=list)
    unknown: list[_Deviation] = field(default_factory=list)
    next_hops: set[tuple[IPv4Network, IPv4Address | str]] = field(default_factory=set)
    examined: int = 0

    def check_route(
        self, fib: _Fib, nodes: Sequence[NodeKey], block: RemoteBlock, route: FibRoute, *, is_covering: bool
    ) -> None:
        """Record whether a route to a block discards packets, or else bypasses the tunnel or has a wrong next hop."""
        if route.kind != "unicast":
            self.missing += product(nodes, [(block, _Problem(_describe_kind(route), kind=route.kind))])
            return
        all_bypass = self.check_devices(fib, nodes, block, route)
        endpoints = fib.next_hops(nodes[0], route)
        self.next_hops.update((route.prefix, hop or "the tunnel") for hop in endpoints or [None])
        if fib.knows_all_owners and not all_bypass:
            self.check_next_hops(fib, nodes, block, route, endpoints, is_covering=is_covering)

    def check_devices(self, fib: _Fib, nodes: Sequence[NodeKey], block: RemoteBlock, route: FibRoute) -> bool:
        """Record the output devices that are not the tunnel, and return whether all nodes bypass it."""
        outside = fib.devices_outside_tunnel(nodes, route, block.region)
        setting = pool_without_tunnel(fib.plan, fib.settings.addressing, nodes[0][0], block.cidr) if outside else None
        for node, device, kind in outside:
            if kind is None:
                self.unknown.append((node, (block, _Problem(f"device {device} is not in the device list"))))
            else:
                problem = _Problem(f"output device {device} ({kind or 'not a tunnel'})", setting=setting)
                self.bypassing.append((node, (block, problem)))
        return sum(kind is not None for _, _, kind in outside) >= len(nodes)

    def check_next_hops(
        self,
        fib: _Fib,
        nodes: Sequence[NodeKey],
        block: RemoteBlock,
        route: FibRoute,
        endpoints: Sequence[IPv4Address | None],
        *,
        is_covering: bool,
    ) -> None:
        """Record a route as misdirected if a next hop is not the block's owner, or as unknown if that is unclear.

        `is_covering` tells a route that covers the block from a more specific one.
        """
        if unexpected := fib.unexpected_next_hops(block, route, endpoints):
            qualifier = "" if is_covering else f"more specific route {route.prefix} has "
            text = f"{qualifier}next hop {format_list(map(fib.describe_host, unexpected))}"
            setting = fib.next_hop_setting(nodes[0], block, unexpected[0]) if is_covering else None
            problem = _Problem(text, hops=tuple(unexpected), more_specific=not is_covering, setting=setting)
            self.misdirected += product(nodes, [(block, problem)])
        elif not block.endpoints or (None in endpoints and is_covering):
            self.unknown += product(nodes, [(block, _Problem("the next hop or the owner of the block is unknown"))])


def _specific_service_routes(fib: _Fib) -> Iterator[tuple[NodeKey, RegionPlan, FibRoute]]:
    # Calico advertises the ClusterIP of a Service with a local traffic policy as a /32.
    for route, nodes in distinct_rows(fib.forwarding.routes):
        for other in fib.plan.others(route.region):
            if route.prefix != other.service_cidr and route.prefix.subnet_of(other.service_cidr):
                for node in nodes:
                    yield node, other, route


def _check_service_routes(
    fib: _Fib,
    observed: Sequence[Node],
    advertised: Mapping[str, Sequence[IPv4Network]],
    unadvertised: Mapping[str, Setting | None],
) -> Findings:
    """Check that each node has a route to each remote service CIDR, and that all routes into it lead there."""
    found = Findings()
    deviations: list[tuple[NodeKey, tuple[str, _Problem]]] = []
    routes = list(_specific_service_routes(fib))
    for node in observed:
        key = (node.region, node.name)
        for other in fib.plan.others(node.region):
            found.examined += 1
            if route := _lowest_metric(fib.tables[key].longest(other.service_cidr)):
                routes.append((key, other, route))
            else:
                setting = unadvertised.get(other.name) or fib.missing_route_setting(
                    [key], other.service_cidr, other.name
                )
                deviations.append((key, (other.name, _Problem("no route", setting=setting))))
    misdirected, found.gaps = _check_service_next_hops(fib, routes)
    deviations += misdirected
    unlisted = fib.inventory.unlisted_regions
    deviations = [(key, (region, problem)) for key, (region, problem) in deviations if region not in unlisted]
    found.violations += _service_route_findings(fib, deviations, advertised)
    return found


def _check_service_next_hops(
    fib: _Fib, routes: Iterable[tuple[NodeKey, RegionPlan, FibRoute]]
) -> tuple[list[tuple[NodeKey, tuple[str, _Problem]]], list[Finding]]:
    """Check that each (node, remote region, route to its service CIDR) in `routes` leads to that region.

    Return (misdirected routes as (node, (region name, problem)), findings for the routes whose next hop is unknown).
    """
    misdirected = []
    unknown = []
    for key, other, route in routes:
        if problem := fib.service_route_problem(key, route, other):
            scope = f" for {route.prefix}" if route.prefix.prefixlen > other.service_cidr.prefixlen else ""
            misdirected.append((key, (other.name, _Problem(problem + scope))))
        elif None in fib.next_hops(key, route):
            unknown.append((key, route.prefix))
    gaps = []
    for nodes, prefixes in group_by_location(unknown):
        expected = f"the next hop of {format_list(prefixes)} to be observed"
        gaps.append(Finding(describe_nodes(nodes, fib.inventory), expected, "unknown"))
    return misdirected, gaps


def _service_route_findings(
    fib: _Fib,
    deviations: Iterable[tuple[NodeKey, tuple[str, _Problem]]],
    advertised: Mapping[str, Sequence[IPv4Network]],
) -> Iterator[Finding]:
    for nodes, details in group_by_location(deviations):
        for region, problem in details:
            cidr = fib.plan.region(region).service_cidr
            is_withheld = problem.setting and nodes.isdisjoint(fib.settings.holders(cidr))
            yield Finding(
                PathRef(
                    describe_nodes(nodes, fib.inventory),
                    f"{cidr}, service CIDR of " + RegionRef(region),
                ),
                f"a route to a node of {region}",
                problem.text,
                layer=Layer.RIB if is_withheld or cidr not in advertised.get(region, ()) else None,
                setting=problem.setting,
            )


class _PlannedPrefixes:
    """Validates BGP prefixes and their origin AS against the plan and the IPAM state."""

    def __init__(
        self, plan: Plan, inventory: Inventory, addressing: Addressing, configuration: MeshConfiguration
    ) -> None:
        self._plan = plan
        self._external = {identity.region: identity.advertised_external_cidrs for identity in configuration.identities}
        self._as_numbers = {region.name: region.as_number for region in plan.regions}
        self._owned = PrefixTable((block.cidr, block) for block in addressing.blocks if block.node is not None)
        self._nodes = {(node.region, node.name): node.internal_ip for node in inventory.registered_nodes}
        self._address_hosts = address_hosts(plan, inventory)
        self._unlisted = list(map(plan.region, inventory.unlisted_regions))

    def may_belong_to_unlisted_region(self, prefix: IPv4Network) -> bool:
        """Return whether the prefix may belong to a cluster whose objects could not be listed.

        It may if it lies in that cluster's pod CIDR, or outside all planned CIDRs.
        """
        return any(covers(region.pod_cidrs, prefix) or self.is_external(prefix) for region in self._unlisted)

    def validate(self, route: RibRoute, origin: int | None) -> str | None:
        """Return the reason why the route must not be advertised; None if it is valid."""
        owners = {block.region for block in self._owned.exact(route.prefix)} or {
            region.name for region in self._plan.regions if self._may_advertise(region, route)
        }
        if not owners:
            return self._describe_unplanned(route.prefix)
        expected = {self._as_numbers.get(region) for region in owners}
        return None if origin in (None, *expected) or None in expected else f"belongs to {format_list(sorted(owners))}"

    def is_external(self, prefix: IPv4Network) -> bool:
        """Return whether the prefix overlaps no planned pod, service or node CIDR, and so draws no such traffic."""
        regions = self._plan.regions
        return not any(
            overlaps((*region.pod_cidrs, region.service_cidr, *region.node_cidrs), prefix) for region in regions
        )

    def owners(self, prefix: IPv4Network) -> list[NodeRef]:
        """Return the nodes whose block contains the prefix."""
        return [NodeRef(block.region, block.node) for block in self._owned.longest(prefix) if block.node]

    def _may_advertise(self, region: RegionPlan, route: RibRoute) -> bool:
        """Return whether `region` may advertise the route's prefix over BGP.

        It may advertise its Service ranges, an aggregate of its pod blocks, and a pod /32 that leads to the right node.
        """
        prefix, is_host = route.prefix, route.prefix.prefixlen == ADDRESS_BITS
        if self.is_external(prefix):
            configured = self._external.get(region.name, ())
            return covers(configured, prefix) if is_host else prefix in configured
        if prefix.subnet_of(region.service_cidr):
            return self._plan.services_routed and (is_host or prefix == region.service_cidr)
        if not covers(region.pod_cidrs, prefix):
            return False
        if not is_host:
            return prefix.prefixlen < min(region.block_sizes) and not self._owned.longest(prefix)
        return self._leads_to_host(route)

    def _leads_to_host(self, route: RibRoute) -> bool:
        """Return whether a /32 leads to the node that hosts its address or, if none is known, to its block's owner."""
        owners = {self._nodes.get((block.region, block.node or "")) for block in self._owned.longest(route.prefix)}
        hosts = self._address_hosts.get(route.prefix) or owners
        return bool(hosts) and (route.next_hop is None or route.next_hop in hosts)

    def _describe_unplanned(self, prefix: IPv4Network) -> str:
        if prefix == DEFAULT_ROUTE:
            return "the default route"
        covering = self._owned.longest(prefix)
        if covering:
            return f"a subnet of block {covering[0].cidr}, owned by {covering[0].node}"
        for region in self._plan.regions:
            if covers(region.pod_cidrs, prefix):
                return f"a block of {region.name} that no node owns"
            for kind, cidrs in (("VPC CIDR", region.networks), ("node subnet", region.node_cidrs)):
                for cidr in filter(prefix.overlaps, cidrs):
                    return f"overlaps the {kind} {cidr} of {region.name}"
            if prefix.overlaps(region.service_cidr):
                return f"overlaps the service CIDR {region.service_cidr} of {region.name}"
        return "outside all planned CIDRs"


def _lowest_metric(routes: Sequence[FibRoute]) -> FibRoute | None:
    return min(routes, key=lambda route: route.metric or 0, default=None)


def _terminating_addresses(inventory: Inventory) -> set[IPv4Address | None]:
    addresses = {pod.ip for pod in inventory.pods if pod.terminating}
    addresses.update(*(pod.addresses for pod in inventory.other_pods if pod.terminating))
    return addresses


def _describe_kind(route: FibRoute) -> str:
    return f"{'an' if route.kind[0] in 'aeiou' else 'a'} {route.kind} route"


def _endpoints(route: FibRoute) -> Sequence[IPv4Address | None]:
    """Return a route's tunnel endpoints or gateways; None for an IPv6 gateway, as nodes are known by IPv4."""
    gateways = [gateway for gateway, _ in route.gateways if gateway is not None]
    return route.tunnel_endpoints or [gateway if isinstance(gateway, IPv4Address) else None for gateway in gateways]


def _kernel_imports(routing: Routing) -> dict[IPv4Network, list[NodeKey]]:
    """Map each prefix that BIRD imported from a kernel to the nodes that imported it."""
    importers: defaultdict[IPv4Network, list[NodeKey]] = defaultdict(list)
    for route, nodes in distinct_rows(routing.routes):
        if route.from_kernel:
            importers[route.prefix] += nodes
    return dict(importers)


def check_node_routes(plan: Plan, inventory: Inventory, forwarding: Forwarding, *, services: bool = False) -> Verdict:
    """Verify that every node routes the remote pod or service CIDRs to a gateway (NET-ROUTE-008, NET-ROUTE-011)."""
    kind = "service" if services else "pod"
    tables = node_tables(forwarding.routes, list, remote_filter(plan))
    nodes = planned_nodes(plan, inventory)
    required = list(_required_routes(plan, nodes, tables, services=services))
    problems = (
        (node, (cidr, problem))
        for node, cidr in required
        for problem in _not_forwarded(tables[node], cidr, plan.region(node[0]))
    )
    return conclude(
        expected=f"every node has a route to the {kind} CIDRs of the other regions",
        examined=len(required),
        what=f"routes to remote {kind} CIDRs",
        measured=format_groups((region, cidr) for (region, _), cidr in required),
        violations=[
            Finding(PathRef(describe_nodes(affected, inventory), cidr), "a route to a gateway", problem)
            for affected, details in group_by_location(problems)
            for cidr, problem in details
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_region_gaps(plan, (node.region for node in nodes), "nodes"),
            *missing_node_gaps(nodes, tables, "routes", forwarding.gaps),
        ],
    )


def _required_routes(
    plan: Plan, nodes: Iterable[Node], observed: Container[NodeKey], *, services: bool
) -> Iterator[tuple[NodeKey, IPv4Network]]:
    """Yield (node, CIDR) for each observed node and each remote pod CIDR, or service CIDR if `services`."""
    for node in nodes:
        key = (node.region, node.name)
        if key not in observed:
            continue
        for other in plan.others(node.region):
            cidrs = (other.service_cidr,) if services else other.pod_cidrs
            yield from product([key], cidrs)


def _not_forwarded(routes: list[FibRoute], cidr: IPv4Network, local: RegionPlan) -> Iterator[str]:
    """Describe the routes that keep all or part of `cidr` from reaching a gateway.

    An on-link route is accepted if `cidr` overlaps the node or pod CIDRs of the `local` region.
    """
    shared = overlaps((*local.node_cidrs, *local.pod_cidrs), cidr)
    best = {route.prefix: route for route in sorted(routes, key=lambda route: -(route.metric or 0))}
    covering = max((prefix for prefix in best if cidr.subnet_of(prefix)), key=lambda net: net.prefixlen, default=None)
    if covering is None:
        yield "no route"
    for prefix, route in best.items():
        if prefix == covering or prefix.subnet_of(cidr):
            yield from _without_gateway(route, may_be_on_link=shared)


def _without_gateway(route: FibRoute, *, may_be_on_link: bool) -> Iterator[str]:
    """Describe the route if it discards packets, or is on-link where a gateway is needed."""
    if any(gateway for gateway, _ in route.gateways):
        return
    devices = format_list(device for _, device in route.gateways)
    if not devices:
        yield f"{route.kind} {route.prefix}"
    elif not may_be_on_link:
        yield f"{route.prefix} is on-link at {devices}"


@requirement(
    "NET-ROUTE-008",
    needs=["native-routing", "cloud-network"],
    supplementary=True,
    skip_if=[_VPC_ALLOCATES_PODS, _ALIAS_IP_RANGES],
)
def test_vpc_routes_pod_cidrs_to_nodes(
    plan: Plan, inventory: Inventory, addressing: Addressing, networks: CloudNetworks
) -> Verdict:
    """Verify that, with native routing, the VPC routes each node's pod CIDR to that node (NET-ROUTE-008)."""
    expected = "the VPC routes the pod CIDR of every node to that node"
    addresses = {(node.region, node.name): node.internal_ip for node in inventory.nodes}
    tables, violations = route_tables(plan, networks)
    gaps = [
        *cloud_gaps(plan, networks, "instances"),
        *gap_findings([*inventory.gaps, *addressing.gaps]),
        *missing_region_gaps(plan, (block.region for block in addressing.blocks), "pod CIDRs"),
    ]
    blocks = list(_blocks_by_route_table(tables, addressing))
    for table, block in blocks:
        owner = (block.region, block.node or "")
        address = addresses.get(owner)
        if address is None:
            gaps.append(Finding("node " + NodeRef(*owner), "an InternalIP", "none was observed"))
        else:
            violations += _wrong_vpc_routes(table, block, address)
    return conclude(
        expected=expected,
        examined=len(blocks),
        what="pod CIDRs",
        measured=format_groups((block.node, block.cidr) for _, block in blocks),
        violations=violations,
        gaps=gaps,
    )


def _blocks_by_route_table(
    tables: Iterable[tuple[RegionPlan, RouteTable]], addressing: Addressing
) -> Iterator[tuple[RouteTable, IpamBlock]]:
    """Yield (VPC route table, IPAM block of its region), except where the VPC allocates the pod addresses."""
    for region, table in tables:
        if not region.allocates_per_pod:
            yield from ((table, block) for block in addressing.blocks if block.region == table.region)


def _wrong_vpc_routes(table: RouteTable, block: IpamBlock, address: IPv4Address) -> Iterator[Finding]:
    """Report each part of a pod CIDR that the table does not route to its node."""
    for part, route in longest_prefix_matches(table.routes, block.cidr):
        if route is None or route.via not in (block.node, str(address)):
            yield Finding(
                ObjectRef(block.region, f"route table {table.name}, {part}"),
                f"a route to {block.node} ({address})",
                describe_route(route) if route else "no route",
            )
