"""Verify node connectivity, port exposure, kernel settings and clock offsets (NET-UNDR).

A refused connection shows that a port is unfiltered. That passes between nodes, where other requirements cover the
listener, and fails from the internet. A timeout from the internet counts only if a control probe reached the address.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import combinations, product
from operator import itemgetter
from statistics import median
from typing import NamedTuple

from meshproof import NodeRef, ObjectRef, PathRef, RegionRef, not_applicable, not_tested, requirement
from meshproof.analysis.reachability.partition import find_dead_paths
from meshproof.analysis.routing.expected import list_border_nodes, planned_nodes
from meshproof.analysis.routing.mesh_fixes import KVSTORE, ready_kvstores
from meshproof.analysis.underlay.nodes import (
    PORTS,
    PRIVATE_CIDRS,
    UNFILTERED,
    PortPlan,
    blocked_port_effects,
    confirmed_public_addresses,
    plan_port_probes,
    skip_port_checks,
)
from meshproof.model.advice import NextCheck
from meshproof.model.cidr import covers
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    ClockOffset,
    CloudNetworks,
    ExternalPortProbe,
    Inventory,
    KernelSetting,
    MeshConfiguration,
    PortRole,
    ProbeOutcome,
    ProbeProtocol,
    ProbeScope,
    ReachabilityMatrix,
    Routing,
    Traceroute,
    Underlay,
    UnderlayPortProbe,
)
from meshproof.model.facts.findings import (
    OUTCOME_TEXT,
    describe_node_path,
    describe_nodes,
    gap_findings,
    missing_node_gaps,
    node_gap,
)
from meshproof.model.fleet import Capability, Fleet, VantageKind
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    grouped,
    missing_region_gaps,
    qualify_name,
)
from meshproof.model.measurements import format_counts, format_durations, format_groups, format_values
from meshproof.model.plan import BgpTopology, Plan
from meshproof.model.sampling import NodePair, NodeSample, coverage_note, group_pairs, required_pairs
from meshproof.model.verdict import Finding, Findings, Verdict, conclude

IP_FORWARD = "net.ipv4.ip_forward"
BRIDGE_FILTER = "net.bridge.bridge-nf-call-iptables"

type PairResult = tuple[ProbeOutcome, str] | None
"""The outcome and error detail of a probe; None if it did not run."""


@requirement("NET-UNDR-006")
def test_nodes_ping_across_regions(plan: Plan, inventory: Inventory, reachability: ReachabilityMatrix) -> Verdict:
    """Verify that nodes of different regions can ping each other's private address (NET-UNDR-006)."""
    pings = _ping_results(reachability)
    nodes = [(node.region, node.name) for node in planned_nodes(plan, inventory)]
    pairs = required_pairs(reachability.node_sample, nodes, nodes, pings)
    results = {(a, b): pings.get((a, b)) for a, b in pairs if a[0] != b[0]}
    failed = _unanswered_pings(results)
    with_tcp = _pairs_with_tcp(reachability)
    closed = {(source, target) for source, (target, _) in failed} - with_tcp
    found = Findings(gaps=gap_findings([*inventory.gaps, *reachability.gaps]))
    for group in _group_failures(failed, reachability.node_sample, results):
        found.add(_failed_pings(plan, inventory, group, closed))
    found.gaps += _ping_gaps(results, inventory, with_tcp)
    return conclude(
        expected="every node replies to pings from every node of the other regions at its private address",
        examined=sum(result is not None for result in results.values()),
        what=f"ordered cross-region node pairs{coverage_note(results)}",
        measured=format_durations(reachability.select(ProbeScope.BETWEEN_HOSTS, ProbeProtocol.ICMP).rtt, "RTT"),
        violations=found.violations,
        gaps=found.gaps,
    )


def _ping_results(reachability: ReachabilityMatrix) -> dict[NodePair, tuple[ProbeOutcome, str]]:
    endpoints = reachability.endpoints
    healthy = {agent.endpoint for agent in reachability.agents if agent.loopback_ok and not agent.error}
    pings: dict[NodePair, tuple[ProbeOutcome, str]] = {}
    for probe in reachability.select(ProbeScope.BETWEEN_HOSTS, ProbeProtocol.ICMP):
        source, target = endpoints[probe.source], endpoints[probe.target]
        # Only the source agent must be healthy: the target's kernel sends the echo reply.
        outcome = probe.outcome
        if outcome is not ProbeOutcome.OPEN and probe.source not in healthy:
            outcome = ProbeOutcome.INCONCLUSIVE
        pings[(source.region, source.node), (target.region, target.node)] = outcome, probe.detail
    return pings


def _unanswered_pings(results: Mapping[NodePair, PairResult]) -> list[tuple[NodeKey, tuple[NodeKey, ProbeOutcome]]]:
    return [
        (source, (target, result[0]))
        for (source, target), result in results.items()
        if result is not None and result[0] not in (ProbeOutcome.OPEN, ProbeOutcome.INCONCLUSIVE)
    ]


def _ping_gaps(
    results: Mapping[NodePair, PairResult], inventory: Inventory, with_tcp: set[NodePair]
) -> Iterator[Finding]:
    """Yield findings for the node pairs whose ping is missing or inconclusive.

    For the pairs in `with_tcp`, which connect over TCP, the finding is only an advisory if pod connectivity
    (NET-POD-002) is met, because a ping could show only that ICMP is filtered.
    """
    others = {pair: result for pair, result in results.items() if pair not in with_tcp}
    yield from _pair_gaps(others, inventory, "a conclusive ping")
    connected = {pair: result for pair, result in results.items() if pair in with_tcp}
    for gap in _pair_gaps(connected, inventory, "a conclusive ping"):
        yield replace(gap, controls=("NET-POD-002",))


def _pairs_with_tcp(reachability: ReachabilityMatrix) -> set[NodePair]:
    nodes = [(endpoint.region, endpoint.node) for endpoint in reachability.endpoints]
    connections = reachability.select(ProbeScope.BETWEEN_HOSTS, ProbeProtocol.TCP)
    return {(nodes[source], nodes[target]) for source, target in connections.open_pairs}


def _failed_pings(
    plan: Plan,
    inventory: Inventory,
    group: tuple[frozenset[NodeKey], list[NodeKey], ProbeOutcome],
    closed: set[NodePair],
) -> Findings:
    """Return findings for a `group` (source nodes, target nodes, outcome) of failed pings.

    `closed` has the node pairs between which TCP fails too.
    """
    sources, targets, outcome = group
    subject = describe_node_path(sources, targets, inventory)
    cause = "a route, peering or security group blocks traffic between the VPCs, or the node is down"
    violation = Finding(subject, "an ICMP echo reply", OUTCOME_TEXT[outcome], cause=cause)
    # To conntrack, both directions of such a tunnel are one flow. VXLAN and Geneve have one for each direction.
    is_one_flow = plan.encapsulation is Encapsulation.IPIP or plan.encrypted
    blocked = closed.intersection(product(sources, targets))
    if not (is_one_flow and blocked):
        return Findings(violations=[violation])
    if any((target, source) not in closed for source, target in blocked):
        cause = "a stateful filter blocks one direction; the tunnel may pass only while the other direction is in use"
        return Findings(violations=[replace(violation, cause=cause, controls=())])
    unknown = "TCP is blocked too, and probes in both directions can open a stateful filter for the tunnel"
    return Findings(violations=[violation], gaps=[Finding(subject, "a filter that allows the tunnel", unknown)])


@requirement("NET-UNDR-007")
def test_paths_between_regions_are_private(plan: Plan, underlay: Underlay) -> Verdict:
    """Verify that no traceroute between regions has a public hop (NET-UNDR-007)."""
    by_pair = grouped(((trace.source.region, trace.target.region), trace) for trace in underlay.traces)
    pairs = [(a.name, b.name) for a, b in plan.ordered_pairs()]
    traced = {((t.source.region, t.source.node), (t.target.region, t.target.node)) for t in underlay.traces}
    return conclude(
        expected="no responding hop between two regions has a public address",
        examined=sum(trace.reached for pair in pairs for trace in by_pair[pair]),
        what=f"cross-region traceroutes{coverage_note(traced)}",
        measured=format_values((hop for trace in underlay.traces for hop in trace.hops), "hops"),
        violations=[finding for pair in pairs for finding in _public_hops(plan, pair, by_pair[pair])],
        gaps=[
            *_missing_traces(pairs, by_pair),
            *gap_findings(underlay.gaps, "traces"),
        ],
    )


def _public_hops(plan: Plan, regions: tuple[str, str], traces: Iterable[Traceroute]) -> Iterator[Finding]:
    public: dict[IPv4Address, Traceroute] = {}
    for trace in traces:
        for hop in trace.hops:
            if hop is not None and not is_private(hop, plan):
                public.setdefault(hop, trace)
    if public:
        source, target = regions
        first_trace = next(iter(public.values()))
        yield Finding(
            PathRef(RegionRef(source), RegionRef(target)),
            "only private hops",
            f"public hop {format_list(public)} (path {_format_trace(first_trace)})",
            cause="the route to the remote VPC targets a gateway instead of the peering",
        )


def is_private(address: IPv4Address, plan: Plan) -> bool:
    """Return whether an address is in a planned VPC or node CIDR, or is not routed on the internet."""
    return covers((*plan.underlay_cidrs, *PRIVATE_CIDRS), address)


def _missing_traces(
    pairs: Iterable[tuple[str, str]], by_pair: Mapping[tuple[str, str], Sequence[Traceroute]]
) -> Iterable[Finding]:
    for a, b in pairs:
        traces = by_pair.get((a, b), ())
        if not any(trace.reached for trace in traces):
            observed = _format_trace(traces[0]) if traces else "not probed"
            yield Finding(PathRef(RegionRef(a), RegionRef(b)), "a complete traceroute", observed)


def _format_trace(trace: Traceroute) -> str:
    hops = ", ".join("?" if hop is None else str(hop) for hop in trace.hops) or "no hop replied"
    return hops if trace.reached else f"{hops}, and no reply from {trace.target.address}"


@requirement("NET-UNDR-011", needs=["node-probes"], skip_if=[skip_port_checks])
def test_required_ports_are_unfiltered(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing, underlay: Underlay
) -> Verdict:
    """Verify that the ports that nodes need, within a cluster and between clusters, are unfiltered (NET-UNDR-011)."""
    port_plan = plan_port_probes(plan, inventory)
    border_nodes = _border_nodes(plan, inventory)
    bgp_outcome = _bgp_outcomes(configuration, routing, underlay, border_nodes)
    results = _port_results(port_plan, underlay, border_nodes, bgp_outcome)
    outcomes = [(connection.label, result[0]) for connection, result in results.items() if result]
    remarks = port_plan.remarks
    if refused := sum(outcome is ProbeOutcome.REFUSED for _, outcome in outcomes):
        remarks.append(f"{refused} of the connections were refused: unfiltered port, but no listener")
    coverage = (
        coverage_note({(connection.source, connection.target) for connection in results})
        if underlay.node_sample
        else ""
    )
    return conclude(
        expected="the ports of Kubernetes, the CNI and the mesh control plane are not filtered between nodes",
        examined=len(outcomes),
        what=f"connections between nodes{coverage}",
        measured=format_groups((label, outcome.value) for label, outcome in outcomes),
        violations=_filtered_ports(plan, inventory, routing, underlay, results),
        gaps=[
            *gap_findings(inventory.gaps),
            *port_plan.gaps,
            *_reflector_gaps(plan, border_nodes),
            *_pair_gaps(_undecided_pairs(results), inventory, "a connection attempt"),
            *(gap_findings(underlay.gaps) if not underlay.port_probes else ()),
        ],
        remarks=remarks,
    )


def _border_nodes(plan: Plan, inventory: Inventory) -> set[NodeKey]:
    return {
        (node.region, node.name) for region in plan.regions for node in list_border_nodes(plan, inventory, region.name)
    }


def _undecided_pairs(results: Mapping[_Connection, PairResult]) -> dict[NodePair, PairResult]:
    return {
        (connection.source, connection.target): result
        for connection, result in results.items()
        if not result or result[0] is ProbeOutcome.INCONCLUSIVE
    }


_PATH_DOWN = "pod traffic between these nodes is lost too, so the fault is probably not limited to this port"
_CHECK_PATH = NextCheck("Check the route tables and the peering between the two networks, then their firewalls.")


def _needs_no_probes_from_pods(plan: Plan, fleet: Fleet) -> Verdict | None:
    if Capability.NODE_PROBES in fleet.effective_capabilities:
        return not_applicable("", "the nodes send the probes themselves")
    if plan.vpc_routes_pods:
        return not_applicable("", "pods reach other regions with their own addresses, not with their node's")
    return None


@requirement("NET-UNDR-011", needs=["federation"], supplementary=True, skip_if=[_needs_no_probes_from_pods])
def test_pods_reach_the_mesh_control_plane(
    plan: Plan, fleet: Fleet, inventory: Inventory, underlay: Underlay, reachability: ReachabilityMatrix
) -> Verdict:
    """Verify that a pod that reaches one remote cluster's mesh control plane reaches all of them (NET-UNDR-011).

    The reached cluster is the positive control. It shows that policy lets the pod use the port and, as the underlay has
    no route to a pod, that its packets leave with its node's address. If a pod reaches no cluster, the cause may be a
    restriction on pods that does not affect the node.
    """
    expected = "the port of the mesh control plane is not filtered between nodes"
    results = _controlled_pod_probes(underlay)
    gaps = gap_findings(underlay.gaps, "pod_port_probes")
    if not results and not gaps:
        return not_tested(expected, "needs a pod that may connect to a remote mesh control plane", opt_in=True)
    violations = list(_filtered_ports(plan, inventory, Routing((), ()), underlay, results))
    return conclude(
        expected=expected,
        examined=len(results),
        what="connections from probe pods to the mesh control plane",
        measured=format_groups((connection.label, outcome.value) for connection, (outcome, _) in results.items()),
        violations=_blame_dead_paths(plan, violations, results, find_dead_paths(reachability)),
        gaps=gaps,
    )


def _controlled_pod_probes(underlay: Underlay) -> dict[_Connection, tuple[ProbeOutcome, str]]:
    """Return (outcome, detail) by connection for the conclusive probes from pods to remote control plane ports.

    A pod's probes are included only if one of them was accepted or refused, which shows that the pod's network works.
    """
    probes = [probe for probe in underlay.pod_port_probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    controlled = {probe.source for probe in probes if probe.outcome in UNFILTERED}
    return {_Connection.of(probe): (probe.outcome, probe.detail) for probe in probes if probe.source in controlled}


def _blame_dead_paths(
    plan: Plan,
    violations: list[Finding],
    results: Mapping[_Connection, tuple[ProbeOutcome, str]],
    dead: Collection[NodePair],
) -> list[Finding]:
    """Return the violations, with broken pod connectivity as their cause if it explains every failed connection.

    `dead` has the (source node, target node) pairs whose pod-to-pod path is broken.
    """
    if plan.cni is Cni.CILIUM_CLUSTERMESH and _needs_dead_paths(results, dead):
        cause = "a NodePort forwards to a pod on another node, which this node does not reach"
        return [replace(finding, cause=cause, symptom_of="NET-POD-006", effects=()) for finding in violations]
    failed = {
        (connection.source, connection.target)
        for connection, (outcome, _) in results.items()
        if outcome not in UNFILTERED
    }
    if failed.issubset(dead):
        return [replace(finding, cause=_PATH_DOWN, advice=_CHECK_PATH) for finding in violations]
    return violations


def _needs_dead_paths(results: Mapping[_Connection, PairResult], dead: Collection[NodePair]) -> bool:
    """Return whether broken pod paths inside a cluster explain why some nodes' NodePorts do not answer.

    They do if each such node has a path in `dead` to a node of its own cluster whose NodePort does answer.
    """
    answering = {connection.target for connection, result in results.items() if result and result[0] in UNFILTERED}
    silent = {connection.target for connection in results} - answering
    return bool(silent) and all(
        any(node[0] == other[0] and (node, other) in dead for other in answering) for node in silent
    )


class _Connection(NamedTuple):
    source: NodeKey
    target: NodeKey
    role: PortRole
    port: int

    @classmethod
    def of(cls, probe: UnderlayPortProbe) -> _Connection:
        source, target = probe.source, probe.target
        return cls((source.region, source.node), (target.region, target.node), probe.role, probe.port)

    @property
    def label(self) -> str:
        return f"{self.role.value}, {self.port}"


def _port_results(
    port_plan: PortPlan,
    underlay: Underlay,
    border_nodes: Collection[NodeKey],
    bgp_outcome: Callable[[UnderlayPortProbe], ProbeOutcome],
) -> dict[_Connection, PairResult]:
    """Return each required connection's (outcome, detail), or None if unprobed. Only border nodes need BGP."""
    observed = {
        (probe.source.address, probe.target.address, probe.role, probe.port): probe for probe in underlay.port_probes
    }
    probed: defaultdict[PortRole, set[NodePair]] = defaultdict(set)
    for probe in underlay.port_probes:
        probed[probe.role].add(((probe.source.region, probe.source.node), (probe.target.region, probe.target.node)))
    results: dict[_Connection, PairResult] = {}
    for connection in port_plan.connections:
        pairs = required_pairs(
            underlay.node_sample, list(connection.sources), list(connection.targets), probed[connection.role]
        )
        is_bgp = connection.role is PortRole.BGP
        for spec in connection.probe_specs(pair for pair in pairs if not is_bgp or pair[0] in border_nodes):
            source, target = spec.source, spec.target
            key = _Connection((source.region, source.node), (target.region, target.node), spec.role, spec.port)
            found = observed.get((source.address, target.address, spec.role, spec.port))
            if found is None:
                results[key] = None
            else:
                outcome = bgp_outcome(found) if is_bgp else found.outcome
                results[key] = outcome, found.detail
    return results


def _filtered_ports(
    plan: Plan, inventory: Inventory, routing: Routing, underlay: Underlay, results: Mapping[_Connection, PairResult]
) -> Iterator[Finding]:
    failed: defaultdict[tuple[PortRole, str], list[tuple[NodeKey, tuple[NodeKey, ProbeOutcome]]]] = defaultdict(list)
    for connection, result in results.items():
        if result is not None and result[0] not in UNFILTERED and result[0] is not ProbeOutcome.INCONCLUSIVE:
            failed[connection.role, connection.label].append((connection.source, (connection.target, result[0])))
    with_backend = {pod.region for pod in ready_kvstores(inventory)}
    for (role, port), failures in failed.items():
        required = ((connection.source, connection.target) for connection in results if connection.label == port)
        for sources, targets, outcome in _group_failures(failures, underlay.node_sample, required):
            finding = Finding(
                PathRef(describe_nodes(sources, inventory), describe_nodes(targets, inventory) + f" ({port})"),
                "an unfiltered port",
                OUTCOME_TEXT[outcome],
                cause="a security group or host firewall blocks the port",
                effects=blocked_port_effects(
                    plan,
                    routing,
                    role,
                    sources={region for region, _ in sources},
                    targets={region for region, _ in targets},
                ),
            )
            lacks_backend = bool(with_backend) and with_backend.isdisjoint(region for region, _ in targets)
            if role is PortRole.MESH_CONTROL_PLANE and lacks_backend:  # its Service cannot answer
                finding = replace(finding, cause=f"no replica of {KVSTORE} is Ready there", symptom_of="MESH-CP-001")
            yield finding


def _bgp_outcomes(
    configuration: MeshConfiguration, routing: Routing, underlay: Underlay, border_nodes: Collection[NodeKey]
) -> Callable[[UnderlayPortProbe], ProbeOutcome]:
    """Return a function that corrects the outcome of a probe between BGP peers for TCP MD5 (RFC 2385).

    The kernel drops an unsigned SYN from a peer's address, so a timeout does not prove a filter. For such a probe,
    unless its SYN is known not to have arrived, and for a probe that was not sent, the function uses instead:
    1. Probes from non-peers, but only if one of them reaches some BGP port, as a firewall may admit only peers.
    2. Otherwise the session's state. It comes last because an established connection can outlive a firewall rule.
    """
    md5_regions = {peering.region for peering in configuration.peerings if peering.authenticated}
    established = {
        (session.region, session.node, session.peer_address) for session in routing.sessions if session.established
    }
    non_peer_outcomes: defaultdict[tuple[str, IPv4Address], list[ProbeOutcome]] = defaultdict(list)
    for probe in underlay.port_probes:
        if probe.role is PortRole.BGP and (probe.source.region, probe.source.node) not in border_nodes:
            non_peer_outcomes[probe.source.region, probe.target.address].append(probe.outcome)
    admits_non_peers = any(UNFILTERED & set(outcomes) for outcomes in non_peer_outcomes.values())

    def correct(probe: UnderlayPortProbe) -> ProbeOutcome:
        source, target, outcome = probe.source, probe.target, probe.outcome
        if outcome is ProbeOutcome.DROPPED and configuration.gaps:
            return ProbeOutcome.INCONCLUSIVE  # the session may use TCP MD5
        is_unsigned = outcome is ProbeOutcome.DROPPED and md5_regions & {source.region, target.region}
        if probe.undelivered or not (is_unsigned or probe.withheld):
            return outcome
        if admits_non_peers and (others := non_peer_outcomes[source.region, target.address]):
            if UNFILTERED & set(others):
                return ProbeOutcome.OPEN
            return next(
                (other for other in others if other is not ProbeOutcome.INCONCLUSIVE), ProbeOutcome.INCONCLUSIVE
            )
        session = (source.region, source.node, target.address), (target.region, target.node, source.address)
        return ProbeOutcome.OPEN if established & set(session) else ProbeOutcome.INCONCLUSIVE

    return correct


def _reflector_gaps(plan: Plan, border_nodes: Iterable[NodeKey]) -> list[Finding]:
    if plan.cni is not Cni.CALICO_BGP or plan.bgp is BgpTopology.NONE:
        return []
    return missing_region_gaps(plan, (region for region, _ in border_nodes), "a route reflector")


def _group_failures(
    failed: Iterable[tuple[NodeKey, tuple[NodeKey, ProbeOutcome]]],
    sample: NodeSample | None,
    probed: Iterable[NodePair],
) -> Iterator[tuple[frozenset[NodeKey], list[NodeKey], ProbeOutcome]]:
    """Group failed probes into (sources, targets, outcome)."""
    if sample:
        failures, pairs = list(failed), list(probed)
        for outcome in dict.fromkeys(outcome for _, (_, outcome) in failures):
            alike = ((source, target) for source, (target, other) in failures if other is outcome)
            yield from ((*ends, outcome) for ends in group_pairs(sample, alike, pairs, itemgetter(0)))
        return
    for sources, group in group_by_location(failed):
        for outcome in dict.fromkeys(outcome for _target, outcome in group):
            yield sources, [target for target, other in group if other is outcome], outcome


def _pair_gaps(
    results: Mapping[tuple[NodeKey, NodeKey], PairResult], inventory: Inventory, expected: str
) -> Iterator[Finding]:
    """Yield gaps for node pairs whose probe is missing or inconclusive."""
    missing: dict[tuple[NodeKey, NodeKey], str] = {}
    for pair, result in results.items():
        if result is None:
            missing[pair] = "not probed"
        elif result[0] is ProbeOutcome.INCONCLUSIVE:
            missing[pair] = result[1] or "inconclusive probe"
    for sources, targets in group_by_location(missing):
        reason = next(missing[source, target] for source in sorted(sources) for target in targets)
        yield Finding(describe_node_path(sources, targets, inventory), expected, reason)


@requirement("NET-UNDR-012", may_need=["node-shell"])
def test_administrator_reaches_ssh_and_api(plan: Plan, underlay: Underlay) -> Verdict:
    """Verify that an administrator can connect to SSH and the Kubernetes API in every region (NET-UNDR-012)."""
    services = _administered_services(plan)
    probes = [probe for probe in underlay.outside if probe.vantage is VantageKind.ADMIN and probe.role in services]
    return conclude(
        expected=f"an administrator can connect to {format_list(services.values())} in every region",
        examined=len(probes),
        what="administrator connections",
        measured=format_counts(f"{probe.role.value} {probe.outcome.value}" for probe in probes),
        violations=_unreachable_services(services, probes),
        gaps=_unprobed_services(plan, services, probes),
    )


def _administered_services(plan: Plan) -> dict[PortRole, str]:
    """Return the names of the services for administrators: the Kubernetes API, and SSH if the plan opens its port."""
    services = {PortRole.SSH: "SSH", PortRole.API_SERVER: "the Kubernetes API"}
    if not any(first <= port <= last for first, last in plan.underlay.open_ports for port in PORTS[PortRole.SSH]):
        del services[PortRole.SSH]
    return services


def _unreachable_services(services: Mapping[PortRole, str], probes: Iterable[ExternalPortProbe]) -> Iterator[Finding]:
    for probe in probes:
        if probe.outcome in (ProbeOutcome.OPEN, ProbeOutcome.INCONCLUSIVE):
            continue
        cause = "a security group does not allow the administrator's address, or the return route is missing"
        if probe.outcome is ProbeOutcome.REFUSED:
            cause = "the port has no listener"
        subject = f"{services[probe.role]} of " + _target_name(probe) + f" ({probe.address}:{probe.port})"
        yield Finding(subject, "an open port", OUTCOME_TEXT[probe.outcome], cause=cause)


def _unprobed_services(
    plan: Plan, services: Mapping[PortRole, str], probes: Sequence[ExternalPortProbe]
) -> Iterator[Finding]:
    conclusive = {(probe.region, probe.role) for probe in probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE}
    reasons = {(probe.region, probe.role): probe.detail for probe in probes}
    not_probed = "not probed" if probes else "no probe ran from an administrator's host"
    no_ssh = "not probed: needs the ssh section or nodes with public addresses"
    for region, role in product(plan.regions, services):
        if (region.name, role) not in conclusive:
            reason = reasons.get((region.name, role), no_ssh if probes and role is PortRole.SSH else not_probed)
            yield Finding(ObjectRef(region.name, services[role]), "a probe from an administrator's host", reason)


@requirement("NET-UNDR-014", needs=["outside"])
def test_internal_ports_are_closed_to_internet(underlay: Underlay, networks: CloudNetworks) -> Verdict:
    """Verify that internal TCP ports do not respond to the internet (NET-UNDR-014)."""
    expected = "tunnel, BGP, etcd and database ports are closed to the internet"
    probes = [probe for probe in underlay.outside if probe.vantage is VantageKind.INTERNET]
    if not probes and networks.instances and all(instance.public_address is None for instance in networks.instances):
        return conclude(
            expected=expected,
            examined=len(networks.instances),
            what="instances",
            gaps=gap_findings(networks.gaps),
            measured="no node has a public address",
        )
    return conclude(
        expected=expected,
        examined=len(probes),
        what="connection attempts from the internet",
        measured=format_values((probe.port for probe in probes), "filtered ports", limit=12),
        violations=_exposed_ports(probes),
        gaps=_internet_probe_gaps(underlay, probes),
    )


def _internet_probe_gaps(underlay: Underlay, probes: Sequence[ExternalPortProbe]) -> Iterator[Finding]:
    yield from _unconfirmed_addresses(underlay, probes)
    if not probes:
        yield Finding("the internet", "port probes", _unprobed_reason(underlay))
    probed = {probe.region for probe in probes}
    yield from gap_findings(
        gap for gap in underlay.gaps if gap in underlay.gaps_in("outside") or gap.region not in {"", *probed}
    )


def _exposed_ports(probes: Iterable[ExternalPortProbe]) -> Iterator[Finding]:
    open_ports: dict[tuple[NodeKey, tuple[str, ProbeOutcome]], None] = {}
    for probe in probes:
        if probe.outcome in UNFILTERED:
            open_ports[(probe.region, probe.node), (f"{probe.role.value}, {probe.port}", probe.outcome)] = None
    for nodes, group in group_by_location(open_ports):
        for port, outcome in group:
            yield Finding(
                format_list(sorted(map(qualify_name, nodes))) + f": {port}",
                "closed to the internet",
                "open" if outcome is ProbeOutcome.OPEN else "unfiltered, but no listener",
                cause="a security group allows this port from the internet",
            )


def _unconfirmed_addresses(underlay: Underlay, probes: Iterable[ExternalPortProbe]) -> Iterator[Finding]:
    """Yield an inconclusive finding for each address whose silence does not prove that a firewall drops the probes.

    That is so if a probe was inconclusive, or no administrator's connection confirmed that the address is reachable.
    """
    reached = confirmed_public_addresses(underlay)
    unconfirmed: dict[str, ExternalPortProbe] = {}
    for probe in probes:
        if probe.outcome in UNFILTERED:
            continue
        if probe.outcome is ProbeOutcome.INCONCLUSIVE or probe.address not in reached:
            unconfirmed.setdefault(probe.address, probe)
    for address, probe in unconfirmed.items():
        yield Finding(
            _target_name(probe) + f" ({address})",
            "a public address confirmed by an administrator's connection",
            probe.detail if probe.outcome is ProbeOutcome.INCONCLUSIVE else "no control response",
        )


def _unprobed_reason(underlay: Underlay) -> str:
    if VantageKind.INTERNET in underlay.vantages:
        return "no node has a known public address"
    return next((gap.error for gap in underlay.gaps if not gap.region), "no vantage point")


def _target_name(probe: ExternalPortProbe) -> str:
    return NodeRef(probe.region, probe.node) if probe.node else RegionRef(probe.region)


@requirement("NET-UNDR-017", may_need=["node-shell"])
def test_ip_forwarding_is_persistent(plan: Plan, inventory: Inventory, underlay: Underlay) -> Verdict:
    """Verify that IP forwarding and bridge netfilter are enabled and persist across reboots (NET-UNDR-017)."""
    settings = {(setting.region, setting.node, setting.name): setting for setting in underlay.settings}
    violations: list[tuple[NodeKey, tuple[str, str, str]]] = []
    gaps = gap_findings(inventory.gaps)
    unreadable: list[NodeKey] = []
    left_to_cni: list[NodeKey] = []
    examined = 0
    for node in planned_nodes(plan, inventory):
        key = (node.region, node.name)
        forward = settings.get((*key, IP_FORWARD))
        if forward is None:
            gaps.append(node_gap(node, "its kernel settings", underlay.gaps))
            continue
        examined += 1
        if forward.persistence_known and forward.persistent is None and plan.cni is not Cni.NATIVE:
            left_to_cni.append(key)
            forward = replace(forward, persistent="1")
        violations += (
            (key, deviation) for deviation in _sysctl_deviations(forward, settings.get((*key, BRIDGE_FILTER)))
        )
        if not forward.persistence_known:
            unreadable.append(key)
    gaps += _unreadable_sysctl_files(unreadable, inventory)
    return conclude(
        expected="IP forwarding is enabled on every node and persists across reboots",
        examined=examined,
        what="nodes",
        measured=format_groups((setting.name, setting.value) for setting in underlay.settings),
        remarks=list(_forwarding_remarks(left_to_cni, inventory)),
        violations=_wrong_sysctls(violations, inventory),
        gaps=gaps,
    )


def _unreadable_sysctl_files(nodes: list[NodeKey], inventory: Inventory) -> Iterator[Finding]:
    if nodes:
        reason = "sysctl files could not be read (needs the ssh section)"
        yield Finding(describe_nodes(nodes, inventory), "the boot-time sysctl configuration", reason)


def _forwarding_remarks(left_to_cni: list[NodeKey], inventory: Inventory) -> Iterator[str]:
    if left_to_cni:
        yield f"{describe_nodes(left_to_cni, inventory)}: only the CNI enables {IP_FORWARD}"


def _wrong_sysctls(deviations: list[tuple[NodeKey, tuple[str, str, str]]], inventory: Inventory) -> Iterator[Finding]:
    for nodes, group in group_by_location(deviations):
        for name, required, observed in group:
            subject = describe_nodes(nodes, inventory) + f": {name}"
            yield Finding(subject, required, observed, cause="a runtime change or an OS image default")


def _sysctl_deviations(forward: KernelSetting, bridge: KernelSetting | None) -> Iterator[tuple[str, str, str]]:
    """Yield (sysctl, expected, observed) for IP forwarding or bridge netfilter that is off, now or after a reboot.

    br_netfilter may be absent, because Calico and Cilium use no bridge.
    """
    if forward.value != "1":
        yield IP_FORWARD, "1", forward.value or "absent"
    if forward.persistence_known and forward.persistent != "1":
        observed = "not set at boot" if forward.persistent is None else f"set to {forward.persistent} at boot"
        yield IP_FORWARD, "1 after a reboot", observed
    if bridge is None:
        return
    if bridge.value not in ("", "1"):
        yield BRIDGE_FILTER, "1, or br_netfilter not loaded", bridge.value
    if bridge.persistence_known and bridge.persistent not in (None, "1"):
        yield BRIDGE_FILTER, "1 after a reboot", f"set to {bridge.persistent} at boot"


@requirement("NET-UNDR-020")
def test_clock_offsets_are_within_budget(plan: Plan, inventory: Inventory, underlay: Underlay) -> Verdict:
    """Verify that the clocks of any two nodes differ by less than the budget (NET-UNDR-020)."""
    budget = plan.budgets.clock_offset.total_seconds()
    by_node = {(clock.region, clock.node): clock for clock in underlay.clocks}
    nodes = planned_nodes(plan, inventory)
    clocks = [by_node[node.region, node.name] for node in nodes if (node.region, node.name) in by_node]
    median_offset = median(clock.offset for clock in clocks) if clocks else 0.0
    skewed: dict[NodeKey, ClockOffset] = {}
    uncertain: dict[NodeKey, ClockOffset] = {}
    max_offset = 0.0
    for a, b in combinations(clocks, 2):
        offset, uncertainty = abs(a.offset - b.offset), a.uncertainty + b.uncertainty
        max_offset = max(max_offset, offset + uncertainty)
        if offset + uncertainty < budget:
            continue
        if offset - uncertainty >= budget:
            outlier = max(a, b, key=lambda clock: abs(clock.offset - median_offset))
            skewed[outlier.region, outlier.node] = outlier
        else:
            less_precise = max(a, b, key=lambda clock: clock.uncertainty)
            uncertain[less_precise.region, less_precise.node] = less_precise
    limit = f"{budget * 1000:g} ms"
    return conclude(
        expected=f"the clocks of any two nodes differ by less than {limit}",
        examined=len(clocks),
        measured=f"offset at most {max_offset * 1000:.0f} ms, budget {limit}",
        what="node clocks",
        violations=[
            Finding(
                qualify_name(key),
                f"less than {limit} from every other node",
                f"{_format_offset(clock.offset - median_offset)} the "
                f"median (uncertainty {clock.uncertainty * 1000:.0f} ms)",
                cause="NTP is not running on the node, or uses a different time source",
                advisory=not plan.budgets.declares("clock_offset"),
            )
            for key, clock in skewed.items()
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *(
                Finding(
                    qualify_name(key), "a conclusive clock offset", f"uncertainty {clock.uncertainty * 1000:.0f} ms"
                )
                for key, clock in uncertain.items()
            ),
            *missing_node_gaps(nodes, by_node, "its clock", underlay.gaps),
        ],
    )


def _format_offset(seconds: float) -> str:
    size = f"{abs(seconds):.2f} s" if abs(seconds) >= 1 else f"{abs(seconds) * 1000:.0f} ms"
    return f"{size} {'ahead of' if seconds > 0 else 'behind'}"
