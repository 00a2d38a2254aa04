"""Verify routes without access to the nodes, from probes and from what BGP has learned (NET-ROUTE).

With that access, `test_routes.py` verifies the same requirements on the kernels' tables.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network

from meshproof import NodeRef, PathRef, RegionRef, Subject, requirement
from meshproof.analysis.probed_routes import ProbedAddresses, probe_gaps, probed_addresses
from meshproof.analysis.routing.calico_objects import with_unadvertised_cidr
from meshproof.analysis.routing.expected import RemoteBlock, planned_nodes, prefix_table, remote_blocks, remote_filter
from meshproof.analysis.routing.settings import (
    FIND_ROUTE_OWNER,
    FOLLOW_ROUTE,
    RouteSettings,
    not_learned_cause,
)
from meshproof.model.advice import NextCheck
from meshproof.model.cidr import PrefixTable, covers
from meshproof.model.facts import Addressing, Inventory, MeshConfiguration, ReachabilityMatrix, RibRoute, Routing
from meshproof.model.facts.findings import describe_nodes, gap_findings, missing_node_gaps
from meshproof.model.facts.shared_rows import distinct_rows, node_tables
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import NodeKey, format_list, group_by_location, grouped, missing_region_gaps
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan
from meshproof.model.subjects import Destination, extend_location
from meshproof.model.verdict import Finding, GapReason, Setting, Verdict, conclude
from meshproof.suites import skips

_SERVICES_NOT_ROUTED = skips.not_applicable_if(lambda plan: not plan.services_routed, "cni.services_routed is false")
_VXLAN_DEVICE = "vxlan.calico"
_UNDECIDED = "needs the kernel's routes (probes.host_network and the tier node-access), because the probes failed"


@dataclass(frozen=True)
class _Problem:
    """What is wrong with a node's route to a prefix."""

    text: str
    layer: Layer
    cause: str | None = None
    advice: NextCheck = FOLLOW_ROUTE


_NO_ROUTE = _Problem("no route", Layer.RIB)
_NOT_INSTALLED = _Problem("probes fail, and BIRD does not install the route that it has learned", Layer.FIB)


class _Rib:
    """The routes in one node's BIRD routing table (RIB)."""

    def __init__(self, routes: Sequence[RibRoute]) -> None:
        self._table = prefix_table(routes)
        self._from_kernel = [route for route in routes if route.from_kernel]

    def covers(self, prefix: IPv4Network) -> bool:
        """Return whether some route includes the whole prefix."""
        return bool(self._table.longest(prefix))

    def kernel_routes(self, prefix: IPv4Network) -> list[RibRoute]:
        """Return the routes into the prefix that BIRD found in the kernel, and so did not install itself."""
        return [route for route in self._from_kernel if route.prefix.subnet_of(prefix)]


def _ribs(plan: Plan, routing: Routing) -> dict[NodeKey, _Rib]:
    return {} if plan.vpc_routes_pods else node_tables(routing.routes, _Rib, remote_filter(plan))


@dataclass
class _BlockRoutes:
    """A tally of routes from nodes to remote IPAM blocks: reached by probes, only learned, wrong or undecided.

    `left_to_felix` has, by region, the setting that makes Felix instead of BIRD program the routes.
    """

    left_to_felix: Mapping[str, Setting]
    reached: int = 0
    learned: int = 0
    wrong: list[tuple[NodeKey, tuple[RemoteBlock, _Problem]]] = field(default_factory=list)
    undecided: list[tuple[NodeKey, RemoteBlock]] = field(default_factory=list)

    def add(self, node: NodeKey, block: RemoteBlock, probed: ProbedAddresses, rib: _Rib | None) -> None:
        """Classify a node's route to a remote IPAM block from its probes and its RIB, and add it to the tally.

        The route is wrong, reached (a probe got through), undecided (probes failed for an unknown reason) or learned
        (only the RIB shows it). A probe that got through outweighs the RIB, because the kernel can keep a stale route.
        """
        if problem := rib and _find_problem(block, probed, rib):
            self.wrong.append((node, (block, problem)))
        elif probed.reached:
            self.reached += 1
        elif probed.failed and node[0] in self.left_to_felix:
            self.wrong.append((node, (block, _NOT_INSTALLED)))
        elif probed.failed:
            self.undecided.append((node, block))
        elif rib:
            self.learned += 1


@requirement("NET-ROUTE-008", skip_if=[skips.kernel_routes_are_read, skips.NO_PROBE_TRAFFIC])
def test_nodes_reach_or_have_learned_all_remote_blocks(
    fleet: Fleet,
    plan: Plan,
    inventory: Inventory,
    addressing: Addressing,
    configuration: MeshConfiguration,
    routing: Routing,
    reachability: ReachabilityMatrix,
) -> Verdict:
    """Verify each node's route to each remote IPAM block: by a probe, or else in its BGP table (NET-ROUTE-008).

    A failed probe alone is no violation, because a filter has the same effect as a missing route.
    """
    blocks = remote_blocks(plan, inventory, addressing)
    ribs = _ribs(plan, routing)
    probed = probed_addresses(reachability)
    by_cidr = {region: PrefixTable((block.cidr, block) for block in listed) for region, listed in blocks.items()}
    settings = RouteSettings(inventory, addressing, configuration, routing)
    routes = _BlockRoutes(_left_to_felix(plan, settings))
    for node in planned_nodes(plan, inventory):
        key = node.region, node.name
        by_block = _by_block(probed[key], by_cidr[node.region])
        for block in blocks[node.region] if key in ribs else by_block:
            if not block.vacated:
                routes.add(key, block, by_block.get(block, ProbedAddresses()), ribs.get(key))
    learned = f", {routes.learned} more learned by BGP" if routes.learned else ""
    return conclude(
        expected="every node has a route to each remote IPAM block",
        examined=routes.reached + routes.learned + len(routes.wrong),
        what="routes from a node to a remote block",
        measured=f"{routes.reached} used by probes{learned}",
        violations=_wrong_routes(routes, settings),
        gaps=[
            *gap_findings([*inventory.gaps, *addressing.gaps]),
            *missing_region_gaps(plan, (block.region for block in addressing.blocks), "its blocks"),
            *probe_gaps(plan, inventory, reachability, probed),
            *_undecided_routes(routes, inventory),
        ],
    )


def _left_to_felix(plan: Plan, settings: RouteSettings) -> dict[str, Setting]:
    """Return, by region, the setting that makes Felix instead of BIRD program the routes between nodes.

    BIRD then finds those routes in the kernel.
    """
    regions = {
        route.region
        for route, _ in distinct_rows(settings.routing.routes)
        if route.from_kernel and route.gateway and route.device != _VXLAN_DEVICE
        if covers(plan.region(route.region).pod_cidrs, route.prefix)
    }
    return {region: setting for region in regions if (setting := settings.left_to_felix(region, regions))}


def _by_block(probed: ProbedAddresses, blocks: PrefixTable[RemoteBlock]) -> dict[RemoteBlock, ProbedAddresses]:
    by_block: dict[RemoteBlock, ProbedAddresses] = {}
    for address in probed.reached | probed.failed:
        for block in blocks.longest(address):
            by_block.setdefault(block, ProbedAddresses()).add(address, passed=address in probed.reached)
    return by_block


def _find_problem(block: RemoteBlock, probed: ProbedAddresses, rib: _Rib) -> _Problem | None:
    for route in rib.kernel_routes(block.cidr):
        if _has_any(route.prefix, probed.reached):
            continue
        cause = "the route was added to the node's kernel, and overrides the one from BGP"
        if route.kind != "unicast":
            return _Problem(
                f"the kernel has the route `{route.kind} {route.prefix}`", Layer.FIB, cause, FIND_ROUTE_OWNER
            )
        if _has_any(route.prefix, probed.failed):
            path = f"via {route.gateway} dev {route.device}" if route.gateway else f"dev {route.device}"
            return _Problem(
                f"probes fail on the kernel route `{route.prefix} {path}`", Layer.FIB, cause, FIND_ROUTE_OWNER
            )
    if probed.reached or rib.covers(block.cidr):
        return None
    return _NO_ROUTE


def _has_any(prefix: IPv4Network, addresses: set[IPv4Address]) -> bool:
    return any(address in prefix for address in addresses)


def _wrong_routes(routes: _BlockRoutes, settings: RouteSettings) -> Iterator[Finding]:
    """Yield findings for the wrong routes to remote blocks, merging nodes and blocks that have the same problem."""
    for nodes, details in group_by_location(routes.wrong):
        groups = grouped(((block.region, problem), block) for block, problem in details)
        for (region, problem), blocks in groups.items():
            path = PathRef(describe_nodes(nodes, settings.inventory), _describe_blocks(blocks))
            subject = extend_location(path, *(Destination(block.cidr) for block in blocks))
            cause, setting = problem.cause, None
            if problem is _NO_ROUTE:
                reached = {holder for holder, _ in settings.holders(blocks[0].cidr)} - {region}
                cause = not_learned_cause(nodes, blocks, reached)
                setting = settings.withholding(nodes, blocks[0].cidr, region)
            if problem in (_NO_ROUTE, _NOT_INSTALLED):
                setting = setting or routes.left_to_felix.get(min(nodes)[0])
            yield Finding(
                subject,
                "a unicast route",
                problem.text,
                cause=cause,
                layer=problem.layer,
                setting=setting,
                advice=None if setting else problem.advice,
            )


def _undecided_routes(routes: _BlockRoutes, inventory: Inventory) -> Iterator[Finding]:
    for nodes, blocks in group_by_location(routes.undecided):
        subject = PathRef(describe_nodes(nodes, inventory), _describe_blocks(blocks))
        yield Finding(subject, "the route to be observed", _UNDECIDED, reason=GapReason.UNSUPPORTED)


def _describe_blocks(blocks: Sequence[RemoteBlock]) -> Subject:
    ordered = sorted(blocks, key=lambda block: block.cidr)
    text = format_list(f"{block.cidr} ({format_list(block.owners)})" for block in ordered)
    return Subject(text, *(NodeRef(block.region, owner) for block in ordered for owner in block.owners))


@requirement(
    "NET-ROUTE-011", needs=["bgp"], supplementary=True, skip_if=[skips.kernel_routes_are_read, _SERVICES_NOT_ROUTED]
)
def test_nodes_have_learned_remote_service_cidrs(
    fleet: Fleet,
    plan: Plan,
    inventory: Inventory,
    addressing: Addressing,
    configuration: MeshConfiguration,
    routing: Routing,
) -> Verdict:
    """Verify that BGP carries the service CIDRs to every node that was read, if they are routed (NET-ROUTE-011)."""
    advertised = {identity.region: identity.advertised_service_cidrs for identity in configuration.identities}
    ribs = _ribs(plan, routing)
    required = [(node, other) for node in ribs for other in plan.others(node[0])]
    missing = [(node, other.name) for node, other in required if not ribs[node].covers(other.service_cidr)]
    settings = RouteSettings(inventory, addressing, configuration, routing)
    violations = list(_unlearned_service_cidrs(plan, inventory, configuration, settings, missing))
    return conclude(
        expected="every node has learned a route to the service CIDR of each other cluster",
        examined=len(required),
        what="routes to remote service CIDRs in BIRD",
        measured=format_groups(((name, cidr) for name, cidrs in advertised.items() for cidr in cidrs), "advertises"),
        violations=violations,
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_node_gaps(routing.sampled(planned_nodes(plan, inventory)), ribs, "the RIB", routing.gaps),
        ],
    )


def _unlearned_service_cidrs(
    plan: Plan,
    inventory: Inventory,
    configuration: MeshConfiguration,
    settings: RouteSettings,
    missing: Sequence[tuple[NodeKey, str]],
) -> Iterator[Finding]:
    """Yield findings for the (node, region) pairs in `missing`, whose node has no route to the region's service CIDR.

    A finding names the setting that keeps the CIDR from being advertised to the node, if one is known.
    """
    for nodes, names in group_by_location(missing):
        for region in map(plan.region, names):
            setting = settings.withholding(nodes, region.service_cidr, region.name)
            target = f"{region.service_cidr}, service CIDR of " + RegionRef(region.name)
            subject = PathRef(describe_nodes(nodes, inventory), target)
            expected = f"a route to a node of {region.name}"
            finding = Finding(subject, expected, "no route", layer=Layer.RIB, setting=setting)
            identity = configuration.identity(region.name)
            if identity and region.service_cidr not in identity.advertised_service_cidrs:
                finding = with_unadvertised_cidr(finding, plan, identity, inventory)
            yield finding
