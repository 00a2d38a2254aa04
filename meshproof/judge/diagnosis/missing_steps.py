"""Infer a missing peering, route or firewall rule from what passes between two regions and what does not.

Without cloud facts, no object shows these steps. Any packet that was answered shows that the networks are connected,
so a failure beside it is that of one protocol.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import combinations

from meshproof.analysis.firewall_rules import ALL_TRAFFIC, BGP, check_rules, tunnel_traffic
from meshproof.analysis.reachability.partition import cross_region_probes
from meshproof.analysis.routing.bgp import is_unanswered
from meshproof.analysis.routing.mesh_fixes import ready_kvstores
from meshproof.analysis.trace import Hop
from meshproof.analysis.underlay.nodes import UNFILTERED
from meshproof.judge.diagnosis.root_cause import LocatedFinding
from meshproof.judge.diagnosis.traced_losses import TracedLoss
from meshproof.model.advice import NextCheck
from meshproof.model.cni import Cni, Encryption
from meshproof.model.facts import (
    BgpPeering,
    BgpSession,
    Inventory,
    PortRole,
    ProbeOutcome,
    ProbeProtocol,
    ProbeScope,
    ReachabilityMatrix,
    Routing,
    Underlay,
    UnderlayPortProbe,
)
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import Plan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding

Direction = tuple[str, str]
"""The source and the target region."""

Pair = frozenset[str]

_PODS, _LOCAL_PODS, _SESSIONS = "NET-POD-002", "NET-POD-006", "NET-ROUTE-006"
_PINGS, _PORTS = "NET-UNDR-006", "NET-UNDR-011"


@dataclass(frozen=True)
class InferredStep:
    """A set-up step that is likely missing between some region pairs, and the requirements that fail without it."""

    step: SetupStep
    pairs: frozenset[Pair]
    requirements: tuple[str, ...]
    cause: str
    next_check: str

    def explain(self, requirement: str, located: LocatedFinding) -> Finding | None:
        """Return a finding with this step as its likely cause, if the step covers all its region pairs."""
        location = located.location
        ends = {frozenset((a.region, b.region)) for a in location.places for b in location.targets}
        if not (requirement in self.requirements and ends and ends <= self.pairs):
            return None
        correction = Correction(self.step, is_inferred=True)
        return replace(located.finding, cause=self.cause, advice=NextCheck(self.next_check), correction=correction)


@dataclass(frozen=True)
class RegionTraffic:
    """The results of a run's probes and BGP sessions between regions, from which missing set-up steps are inferred.

    A kind of facts that was not gathered is empty, and is no evidence.
    """

    plan: Plan
    inventory: Inventory
    reachability: ReachabilityMatrix
    routing: Routing
    underlay: Underlay
    losses: Sequence[TracedLoss] = ()
    peerings: Sequence[BgpPeering] = ()

    def infer_steps(self) -> list[InferredStep]:
        """Return the likely missing set-up steps (VPC peerings, routes, firewall rules), in the order of the set-up."""
        steps = [self._peerings(), self._bgp_firewall()]
        if self.plan.cni is Cni.CILIUM_CLUSTERMESH:
            steps.append(self._mesh_firewall())
        if self.plan.vpc_routes_pods:
            steps += (self._pod_routes(), self._pod_firewall())
        elif tunnel_traffic(self.plan):
            steps.append(self._tunnel_firewall())
        return [step for step in steps if step.pairs]

    def _peerings(self) -> InferredStep:
        pairs = (self._without_bgp | self._without_ports) - self._connected
        check = self._connect(pairs, "node_cidrs")
        if self.plan.cni is Cni.CALICO_BGP and pairs & self._without_bgp:
            check += f" {check_rules(self.plan, BGP, self._directions(pairs))}"
        elif ports := self._mesh_ports(pairs):
            check += f" Check that the firewalls allow TCP {format_list(ports)} between them."
        cause = "nothing passes between the nodes of these regions: a peering, one of its routes, or a firewall"
        return InferredStep(SetupStep.PEERINGS, pairs, (_PINGS, _PORTS, _SESSIONS), cause, check)

    def _bgp_firewall(self) -> InferredStep:
        pairs = self._without_bgp & self._connected
        cause = f"a firewall drops {BGP}: both ends have a BGPPeer and other traffic passes"
        check = check_rules(self.plan, BGP, self._directions(pairs))
        peerings = (peering for peering in self.peerings if any(peering.region in pair for pair in pairs))
        if secrets := sorted({peering.secret_ref[0] for peering in peerings if peering.secret_ref}):
            # Linux drops a segment without the right TCP MD5 signature, and does not answer it (RFC 2385, 2.0).
            cause += f". A missing or wrong password in the Secret {format_list(secrets)} looks alike"
            check += f" Check that the Secret {format_list(secrets)} exists, and is the same at both ends."
        return InferredStep(SetupStep.BGP_FIREWALL, pairs, (_SESSIONS,), cause, check)

    def _mesh_firewall(self) -> InferredStep:
        probes = grouped((_direction(probe), probe) for probe in self._mesh_probes)
        closed = [ends for ends, sent in probes.items() if all(probe.outcome not in UNFILTERED for probe in sent)]
        closed = [ends for ends in closed if frozenset(ends) in self._connected]
        by_port = grouped((probes[ends][0].port, ends) for ends in closed)
        cause = "a firewall drops the port of clustermesh-apiserver: other traffic passes between these regions"
        check = " ".join(check_rules(self.plan, f"TCP {port}", sorted(ends)) for port, ends in by_port.items())
        silent = {target for _, target in closed} - {target for _, target in probes.keys() - closed}
        servers = (pod for pod in ready_kvstores(self.inventory) if pod.region in silent)
        if pods := format_list(f"{pod.region}/{pod.name}" for pod in servers):
            cause += f". It looks the same if {pods} does not answer"
            check += " Check whether that port answers from within its own cluster."
        return InferredStep(SetupStep.MESH_FIREWALL, _pairs(closed), (_PORTS,), cause, check)

    def _tunnel_firewall(self) -> InferredStep:
        """Infer the region pairs whose tunnel a firewall drops: their nodes connect, but their pods do not.

        Replies use the tunnel too, so one missing rule cuts both directions.
        """
        pairs = frozenset(filter(self._may_be_lost_in_the_network, self._cut & self._connected))
        within = sorted(region for region in self._without_local_traffic if any(region in pair for pair in pairs))
        traffic = tunnel_traffic(self.plan)
        cause = f"a firewall drops the tunnel ({traffic}): the nodes of these regions reach each other, but no pods do"
        check = check_rules(self.plan, traffic, [*((region, region) for region in within), *self._directions(pairs)])
        if self.plan.cni_settings.encryption is Encryption.IPSEC:
            # Linux drops an ESP packet for which it has no security association, and sends no error (RFC 4303, 3.4.2).
            cause += ". IPsec keys that differ look alike"
            check += " Check that all clusters have the same IPsec key."
        pairs |= {frozenset([region]) for region in within}
        return InferredStep(SetupStep.TUNNEL_FIREWALL, pairs, (_PODS, _LOCAL_PODS), cause, check)

    def _pod_routes(self) -> InferredStep:
        """Infer the region pairs that lack VPC routes for pods: pod traffic fails in both directions.

        Unlike a stateful firewall, one missing route also loses the replies.
        """
        pairs = frozenset(filter(self._may_be_lost_in_the_network, self._cut))
        rules = check_rules(self.plan, ALL_TRAFFIC, self._directions(pairs), cidrs="pod_cidrs")
        cause = "no pod of these regions reaches the other: a peering or a route is missing, or both firewalls drop it"
        check = f"{self._connect(pairs, 'pod_cidrs')} {rules}"
        return InferredStep(SetupStep.POD_ROUTES, pairs, (_PODS,), cause, check)

    def _pod_firewall(self) -> InferredStep:
        blocked = [direction for direction in self._blocked if direction[::-1] in self._open]
        cause = "a stateful firewall admits no new connection: the reverse direction works, so the routes exist"
        check = check_rules(self.plan, ALL_TRAFFIC, sorted(blocked), cidrs="pod_cidrs")
        return InferredStep(SetupStep.POD_FIREWALL, _pairs(blocked), (_PODS,), cause, check)

    def _connect(self, pairs: Collection[Pair], cidrs: str) -> str:
        """`cidrs` names the attribute of `RegionPlan` that holds the CIDRs to route."""
        links = [(a, b) for a, b in combinations(self.plan.regions, 2) if {a.name, b.name} in pairs]
        regions = dict.fromkeys(region for link in links for region in link)
        peerings = format_list(f"{a.name} with {b.name}" for a, b in links)
        routes = format_list(
            (f"{format_list(getattr(region, cidrs))} to {region.name}" for region in regions), len(regions)
        )
        return f"Check the peering of {peerings}, and that its far end routes {routes}."

    def _directions(self, pairs: Collection[Pair]) -> list[Direction]:
        return [(a.name, b.name) for a, b in self.plan.ordered_pairs() if {a.name, b.name} in pairs]

    def _may_be_lost_in_the_network(self, pair: Pair) -> bool:
        """Return whether two regions' pod traffic may be lost between the nodes, rather than on one of them.

        If pod traffic also fails within one of the two clusters, its CNI may no longer set up new pods. The result is
        then False, unless a trace shows a loss in the network.
        """
        losses = [
            traced.loss for traced in self.losses if {traced.flow.source.region, traced.flow.target.region} <= pair
        ]
        if any(Hop.NETWORK in loss.hops for loss in losses):
            return True
        is_on_a_node = any(loss.layer for loss in losses)
        return not is_on_a_node and pair.isdisjoint(self._without_local_traffic)

    @cached_property
    def _without_local_traffic(self) -> set[str]:
        local = self.reachability.select(ProbeScope.INSIDE_CLUSTER, ProbeProtocol.TCP)
        regions = [endpoint.region for endpoint in self.reachability.endpoints]
        return {regions[source] for source, _ in local.pairs} - {regions[source] for source, _ in local.open_pairs}

    @cached_property
    def _pod_probes(self) -> set[tuple[Direction, bool]]:
        return {((a.region, b.region), passed) for a, b, _, passed in cross_region_probes(self.reachability)}

    @cached_property
    def _open(self) -> set[Direction]:
        return {direction for direction, passed in self._pod_probes if passed}

    @cached_property
    def _blocked(self) -> set[Direction]:
        return {direction for direction, _ in self._pod_probes} - self._open

    @cached_property
    def _cut(self) -> frozenset[Pair]:
        return _pairs(direction for direction in self._blocked if direction[::-1] in self._blocked)

    @cached_property
    def _sessions(self) -> dict[Direction, list[BgpSession]]:
        owners = {node.internal_ip: node.region for node in self.inventory.registered_nodes}
        known = (
            session for session in self.routing.sessions if session.peer_address and session.peer_address in owners
        )
        return dict(grouped(((session.region, owners[session.peer_address]), session) for session in known))

    @cached_property
    def _without_bgp(self) -> frozenset[Pair]:
        """The region pairs in which both ends try to open their BGP sessions, and no attempt gets an answer."""
        silent = {direction for direction, sessions in self._sessions.items() if all(map(is_unanswered, sessions))}
        return _pairs(direction for direction in silent if direction[::-1] in silent)

    @cached_property
    def _without_ports(self) -> frozenset[Pair]:
        """The region pairs without pod traffic in which connections to nodes fail in both directions."""
        failed = {_direction(probe) for probe in self._port_probes if probe.outcome not in UNFILTERED}
        return _pairs(direction for direction in failed if direction[::-1] in failed) & self._cut

    @cached_property
    def _port_probes(self) -> list[UnderlayPortProbe]:
        probes = (*self.underlay.port_probes, *self.underlay.pod_port_probes)
        return [probe for probe in probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE]

    @cached_property
    def _mesh_probes(self) -> list[UnderlayPortProbe]:
        return [probe for probe in self._port_probes if probe.role is PortRole.MESH_CONTROL_PLANE]

    def _mesh_ports(self, pairs: Collection[Pair]) -> list[int]:
        return sorted({probe.port for probe in self._mesh_probes if frozenset(_direction(probe)) in pairs})

    @cached_property
    def _connected(self) -> frozenset[Pair]:
        """The region pairs between whose networks some packet was answered.

        A BGP session stays Established until its hold timer expires, so failed connections outweigh it.
        """
        established = (
            ends for ends, sessions in self._sessions.items() if any(session.established for session in sessions)
        )
        return _pairs(self._answered()) | (_pairs(established) - self._without_ports)

    def _answered(self) -> Iterator[Direction]:
        yield from self._open
        yield from (_direction(probe) for probe in self._port_probes if probe.outcome in UNFILTERED)
        for source, target, _, passed in cross_region_probes(self.reachability, on_host=True):
            if passed:
                yield source.region, target.region


def _direction(probe: UnderlayPortProbe) -> Direction:
    return probe.source.region, probe.target.region


def _pairs(directions: Iterable[Direction]) -> frozenset[Pair]:
    return frozenset(frozenset(direction) for direction in directions if direction[0] != direction[1])
