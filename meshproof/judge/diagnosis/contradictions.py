"""Detect region pairs for which control plane state and data path probes disagree.

Packet loss under a healthy control plane raises no alert. Traffic that flows while the control plane is down depends on
stale forwarding state and fails at the next change. Both are derived from facts that the checks have gathered.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from meshproof.analysis.cni_state import describe_health_age
from meshproof.analysis.reachability.partition import cross_region_probes
from meshproof.analysis.routing.expected import prefix_table, remote_blocks, remote_filter
from meshproof.judge.diagnosis.traced_losses import TracedLoss
from meshproof.model.cidr import PrefixTable, covers
from meshproof.model.facts import (
    Addressing,
    Federation,
    FibRoute,
    Forwarding,
    Inventory,
    ProbeProtocol,
    ReachabilityMatrix,
    RibRoute,
    Routing,
)
from meshproof.model.facts.shared_rows import (
    distinct_rows,
    node_tables,
)
from meshproof.model.formatting import NodeKey, format_list, pluralize
from meshproof.model.plan import Plan, RegionPlan, mesh_name
from meshproof.model.subjects import NodeRef

MAX_LISTED_PAIRS = 3


@dataclass(frozen=True)
class Contradiction:
    """A disagreement between control plane and data path. The field names are keys of compliance.json.

    Attributes:
        subject: the direction ("us-east-1 -> us-west-1").
        control: the control plane state.
        data: the probe results.
        meaning: the likely cause.
        between: the two sources that disagree, for the heading.
    """

    subject: str
    control: str
    data: str
    meaning: str
    remedy: str
    between: str = "control plane and data path"


@dataclass(frozen=True)
class MeshFacts:
    """The control plane and data path facts to compare. A family that was not gathered is empty and is ignored."""

    inventory: Inventory
    addressing: Addressing
    reachability: ReachabilityMatrix
    routing: Routing
    forwarding: Forwarding
    federation: Federation


@dataclass
class _ControlState:
    """Descriptions of the healthy and failed control plane indicators for one direction."""

    healthy: list[str] = field(default_factory=list)
    down: list[str] = field(default_factory=list)


@dataclass
class _ProbeResults:
    """The pod probe results for one direction."""

    passed: int = 0
    by_pair: defaultdict[tuple[str, str], list[bool]] = field(default_factory=lambda: defaultdict(list))
    by_protocol: defaultdict[ProbeProtocol, list[bool]] = field(default_factory=lambda: defaultdict(list))

    @property
    def probed(self) -> int:
        """The number of conclusive probes."""
        return sum(map(len, self.by_pair.values()))

    @property
    def failed_pairs(self) -> list[tuple[str, str]]:
        """Node pairs for which every probe failed."""
        return [pair for pair, passed in self.by_pair.items() if not any(passed)]

    @property
    def failed_protocols(self) -> list[ProbeProtocol]:
        """Protocols for which every probe failed."""
        return [protocol for protocol, passed in self.by_protocol.items() if not any(passed)]


def find_contradictions(
    plan: Plan, observed: MeshFacts, losses: Iterable[TracedLoss] = ()
) -> tuple[Contradiction, ...]:
    """Return the directions between regions in which control plane and data path disagree, in plan order.

    A loss between two regions is no contradiction once a trace has shown its hop.
    """
    traced = [{loss.flow.source.region, loss.flow.target.region} for loss in losses]
    data = _results_by_direction(observed.reachability)
    remote_routes = _RemoteRoutes(plan, observed)
    contradictions = []
    for local, remote_region in plan.ordered_pairs():
        results = data.get((local.name, remote_region.name))
        if results is None or not results.probed:
            continue
        control = _control_state(local, remote_region, observed, remote_routes)
        subject = f"{local.name} -> {remote_region.name}"
        loss = "" if {local.name, remote_region.name} in traced else _describe_loss(local, remote_region, results)
        if control.down:
            if results.passed == results.probed and not remote_routes.has_transit_path(local, remote_region):
                contradictions.append(_traffic_without_control_plane(subject, control, results))
        elif loss and control.healthy:
            reverse = _control_state(remote_region, local, observed, remote_routes)  # every probe needs a reply
            if not reverse.down:
                contradictions.append(_loss_with_healthy_control_plane(subject, control, loss))
    return tuple(contradictions)


def _loss_with_healthy_control_plane(subject: str, control: _ControlState, loss: str) -> Contradiction:
    return Contradiction(
        subject,
        format_list(control.healthy, limit=8),
        loss,
        "packets are dropped in a packet filter, the tunnel or the underlay",
        "capture on the underlay interface and the tunnel device of both nodes to locate the drop",
    )


def _traffic_without_control_plane(subject: str, control: _ControlState, results: _ProbeResults) -> Contradiction:
    return Contradiction(
        subject,
        format_list(control.down, limit=8),
        f"pods are still reachable: {results.passed}/{results.probed} probes passed",
        "traffic uses stale forwarding state (graceful restart, or entries that outlive their agent): "
        "new pods, blocks and nodes will be unreachable, and deleted ones will not be withdrawn",
        "check the sessions, then the kvstore or route reflector; until they work, a restart can end this traffic",
    )


def _describe_loss(local: RegionPlan, remote_region: RegionPlan, results: _ProbeResults) -> str:
    """Describe which pod probes from `local` to `remote_region` all failed; "" if no such group exists.

    The group is all probes or, failing that, those of some node pairs, or those of some protocols.
    """
    if not results.passed:
        return f"no pod in {local.name} can reach a pod in {remote_region.name}: 0/{results.probed} probes passed"
    if pairs := results.failed_pairs:
        names = format_list((f"{a} -> {b}" for a, b in pairs), limit=MAX_LISTED_PAIRS)
        return f"all pod probes failed for {len(pairs)}/{len(results.by_pair)} node pairs: {names}"
    if protocols := results.failed_protocols:
        return (
            f"all {format_list(protocol.value.upper() for protocol in protocols)} probes failed; other protocols work"
        )
    return ""


def _results_by_direction(matrix: ReachabilityMatrix) -> dict[tuple[str, str], _ProbeResults]:
    data: defaultdict[tuple[str, str], _ProbeResults] = defaultdict(_ProbeResults)
    for source, target, protocol, passed in cross_region_probes(matrix):
        direction = data[source.region, target.region]
        direction.passed += passed
        direction.by_protocol[protocol].append(passed)
        nodes = NodeRef(source.region, source.node), NodeRef(target.region, target.node)
        direction.by_pair[nodes].append(passed)
    return dict(data)


def _control_state(
    local: RegionPlan, remote_region: RegionPlan, observed: MeshFacts, remote_routes: _RemoteRoutes
) -> _ControlState:
    state = _ControlState()
    _add_bgp_state(local, remote_region, observed, state)
    _add_kvstore_state(local, remote_region, observed, state)
    missing = remote_routes.count_missing(local, remote_region)
    if missing is not None:
        if missing:
            state.down.append(
                f"nodes of {local.name} lack {pluralize(missing, 'route')} to blocks of {remote_region.name}"
            )
        elif observed.forwarding.routes:  # a RIB does not show that the kernel has them
            state.healthy.append(f"every node of {local.name} has a route to every block of {remote_region.name}")
    health = [
        health.reachable
        for health, _ in distinct_rows(observed.federation.health)
        if health.region == local.name and health.cluster == mesh_name(remote_region)
    ]
    if health and all(health):
        age = describe_health_age(observed.federation)
        state.healthy.append(f"the agents' health probes reached all nodes of {remote_region.name} ({age})")
    return state


def _add_bgp_state(local: RegionPlan, remote_region: RegionPlan, observed: MeshFacts, state: _ControlState) -> None:
    regions = {node.internal_ip: node.region for node in observed.inventory.nodes if node.internal_ip is not None}
    states = [
        session.established
        for session in observed.routing.sessions
        if session.peer_address is not None
        and {session.region, regions.get(session.peer_address)} == {local.name, remote_region.name}
    ]
    if states and all(states):
        state.healthy.append("the BGP sessions between the regions are established")
    elif states and not any(states):
        state.down.append("no BGP session between the regions is established")


def _add_kvstore_state(local: RegionPlan, remote_region: RegionPlan, observed: MeshFacts, state: _ControlState) -> None:
    """Only agents count: other connections to that kvstore do not imply that packets are forwarded."""
    links = [
        remote.connected and remote.ready
        for remote in observed.federation.remotes
        if remote.node is not None
        and not remote.cached
        and remote.region == local.name
        and remote.remote == mesh_name(remote_region)
    ]
    if links and all(links):
        state.healthy.append(f"every agent of {local.name} is connected to the kvstore of {remote_region.name}")
    elif links and not any(links):
        state.down.append(f"no agent of {local.name} is connected to the kvstore of {remote_region.name}")


class _RemoteRoutes:
    """The nodes' FIB entries for the IPAM blocks of remote regions or, if no FIB was read, their RIB entries."""

    def __init__(self, plan: Plan, observed: MeshFacts) -> None:
        self._observed = observed
        self._blocks = {} if plan.vpc_routes_pods else remote_blocks(plan, observed.inventory, observed.addressing)
        self._tables: Mapping[NodeKey, PrefixTable[FibRoute] | PrefixTable[RibRoute]]
        self._tables = node_tables(observed.forwarding.routes, prefix_table, remote_filter(plan))
        if not self._tables:
            self._tables = node_tables(observed.routing.routes, prefix_table, remote_filter(plan))

    def count_missing(self, local: RegionPlan, remote_region: RegionPlan) -> int | None:
        """Count the (node, remote block) pairs without a route; None if no FIB or no block was observed."""
        blocks = [
            block
            for block in self._blocks.get(local.name, ())
            if block.region == remote_region.name and not block.vacated
        ]
        tables = Counter(table for (region, _), table in self._tables.items() if region == local.name)
        if not (blocks and tables):
            return None
        return sum(
            nodes
            for table, nodes in tables.items()
            for block in blocks
            if not any(route.kind == "unicast" for route in table.longest(block.cidr))
        )

    def has_transit_path(self, local: RegionPlan, remote_region: RegionPlan) -> bool:
        """Return whether BGP has failed over to a path through a third region."""
        node_cidrs = (*local.node_cidrs, *remote_region.node_cidrs)
        for route, _ in distinct_rows(self._observed.routing.routes):
            if route.region != local.name or not _is_best_bgp_route_to(remote_region, route):
                continue
            if len(route.as_path) > 1:
                return True
            if route.learned_from is not None and not covers(node_cidrs, route.learned_from):
                return True
        return False


def _is_best_bgp_route_to(region: RegionPlan, route: RibRoute) -> bool:
    return route.best and route.from_bgp and covers(region.pod_cidrs, route.prefix)
