"""Pod-to-pod reachability: connectivity by protocol, source addresses and hop counts."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from operator import itemgetter

from meshproof import ClusterRef, PathRef, RegionRef, requirement
from meshproof.analysis.reachability.matrix import (
    DIRECT_PATH_TTL,
    MatrixView,
    Pair,
    check_source_preserved,
    truncate,
    unprobed_nodes,
)
from meshproof.model.facts import (
    Inventory,
    ProbeOutcome,
    ProbeProtocol,
    ProbeScope,
    ReachabilityMatrix,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import (
    describe_members,
    group_by_location,
    qualify_name,
)
from meshproof.model.measurements import format_counts, format_durations
from meshproof.model.plan import Encapsulation, Plan
from meshproof.model.sampling import coverage_note, group_pairs, required_pairs
from meshproof.model.verdict import Finding, Outcome, Verdict, conclude, not_applicable


@requirement("NET-POD-001")
def test_icmp_across_clusters(plan: Plan, reachability: ReachabilityMatrix) -> Verdict:
    judge = partial(check_between_clusters, plan, protocol=ProbeProtocol.ICMP)
    return check_each_family(plan, reachability, judge)


@requirement("NET-POD-002")
def test_tcp_across_clusters(plan: Plan, reachability: ReachabilityMatrix) -> Verdict:
    judge = partial(check_between_clusters, plan, protocol=ProbeProtocol.TCP)
    return check_each_family(plan, reachability, judge)


@requirement("NET-POD-003")
def test_udp_across_clusters(plan: Plan, reachability: ReachabilityMatrix) -> Verdict:
    judge = partial(check_between_clusters, plan, protocol=ProbeProtocol.UDP)
    return check_each_family(plan, reachability, judge)


@requirement("NET-POD-004")
def test_no_snat_across_clusters(plan: Plan, reachability: ReachabilityMatrix, inventory: Inventory) -> Verdict:
    return check_each_family(plan, reachability, partial(check_source_preserved, inventory))


@requirement("NET-POD-005")
def test_every_pair_of_nodes_is_connected(
    plan: Plan, reachability: ReachabilityMatrix, inventory: Inventory
) -> Verdict:
    return check_each_family(plan, reachability, partial(check_node_pairs, plan, inventory))


@requirement("NET-POD-006")
def test_pods_reach_each_other_inside_clusters(plan: Plan, reachability: ReachabilityMatrix) -> Verdict:
    return check_each_family(plan, reachability, partial(check_inside_clusters, plan))


def check_each_family(
    plan: Plan, matrix: ReachabilityMatrix, judge: Callable[[ReachabilityMatrix], Verdict]
) -> Verdict:
    """Return the worse of the IPv4 and IPv6 verdicts with the findings of both; for IPv4 only, the first."""
    ipv4 = judge(matrix)
    if not plan.dual_stack or ipv4.outcome is Outcome.NOT_APPLICABLE:
        return ipv4
    ipv6 = judge(matrix.ipv6 or ReachabilityMatrix((), (), ()))
    ipv6 = replace(ipv6, findings=_mark(ipv6.findings), gaps=_mark(ipv6.gaps))
    worse, better = sorted((ipv4, ipv6), key=lambda verdict: -verdict.outcome.rank)
    gaps = (*_gaps(ipv4), *_gaps(ipv6))
    violations = (each for each in (*ipv4.findings, *ipv6.findings) if each not in gaps)
    return replace(
        worse,
        observed="; ".join(f"{'IPv4' if each is ipv4 else 'IPv6'}: {each.observed}" for each in (worse, better)),
        findings=(*violations, *gaps),
        gaps=gaps if worse.outcome is Outcome.VIOLATED else (),
        examined=ipv4.examined + ipv6.examined,
        warnings=tuple(dict.fromkeys((*ipv4.warnings, *ipv6.warnings))),
    )


def _mark(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Give IPv6 findings their own subjects, so that a waiver can cover one family."""
    return tuple(replace(each, subject=each.subject + " (IPv6)") for each in findings)


def _gaps(verdict: Verdict) -> tuple[Finding, ...]:
    return verdict.gaps if verdict.outcome is Outcome.VIOLATED else verdict.findings


def check_between_clusters(plan: Plan, matrix: ReachabilityMatrix, protocol: ProbeProtocol) -> Verdict:
    """Verify cross-cluster pod connectivity over one protocol (NET-POD-001 to 003)."""
    view = MatrixView(matrix)
    tally = view.tally(protocol, ProbeScope.BETWEEN_CLUSTERS)
    directions = len(plan.ordered_pairs())
    probed = {(view.regions[source], view.regions[target]) for source, target in tally.probes.pairs}
    return conclude(
        expected="pods of all clusters reach each other over "
        f"{_PROTOCOL_LABELS[protocol]}, in all {directions} directions",
        examined=len(tally.probes),
        what=f"cross-cluster {protocol.value.upper()} probes{view.sample_note}",
        measured=format_durations(tally.probes.rtt, "RTT"),
        violations=view.violations(tally),
        gaps=[
            *view.inconclusive_gaps(tally),
            *view.coverage_gaps(tally, plan),
            *(
                Finding(PathRef(RegionRef(a.name), RegionRef(b.name)), f"{protocol.value.upper()} probes", "not probed")
                for a, b in plan.ordered_pairs()
                if (a.name, b.name) not in probed
            ),
        ],
        warnings=view.retry_warnings(),
    )


def check_inside_clusters(plan: Plan, matrix: ReachabilityMatrix) -> Verdict:
    """Verify pod connectivity between the nodes of each cluster (NET-POD-006)."""
    expected = "pods on different nodes of one cluster reach each other over ICMP, TCP and UDP"
    if all(region.node_counts[-1] < 2 for region in plan.regions):
        return not_applicable(expected, "every cluster has only one node")
    view = MatrixView(matrix)
    tallies = [view.tally(protocol, ProbeScope.INSIDE_CLUSTER) for protocol in ProbeProtocol]
    probed = {view.regions[source] for tally in tallies for source in set(tally.probes.source)}
    return conclude(
        expected=expected,
        examined=sum(len(tally.probes) for tally in tallies),
        what=f"intra-cluster probes{view.sample_note}",
        measured=format_durations((rtt for tally in tallies for rtt in tally.probes.rtt), "RTT"),
        violations=[finding for tally in tallies for finding in view.violations(tally)],
        gaps=[
            *(finding for tally in tallies for finding in view.inconclusive_gaps(tally)),
            *view.agent_gaps(),
            *(finding for tally in tallies for finding in view.sampling_gaps(tally, plan)),
            *(
                Finding(ClusterRef(region.name), "probes between its nodes", "not probed")
                for region in plan.regions
                if region.node_count > 1 and region.name not in probed
            ),
        ],
    )


def check_node_pairs(plan: Plan, inventory: Inventory, matrix: ReachabilityMatrix) -> Verdict:
    """Verify that pods on every cross-cluster node pair connect over at least one protocol (NET-POD-005)."""
    view = MatrixView(matrix)
    nodes = [(endpoint.region, endpoint.node) for endpoint in matrix.endpoints]
    tallies = [view.tally(protocol, ProbeScope.BETWEEN_CLUSTERS) for protocol in ProbeProtocol]
    opened = frozenset[Pair]().union(*(tally.probes.open_pairs for tally in tallies))
    connected = {(nodes[source], nodes[target]) for source, target in opened}
    failed = {(nodes[probe.source], nodes[probe.target]) for tally in tallies for probe in tally.failed}
    inconclusive = {(nodes[probe.source], nodes[probe.target]) for tally in tallies for probe in tally.inconclusive}
    broken = sorted(failed - connected)
    inconclusive -= connected | failed
    all_nodes = [(node.region, node.name) for node in inventory.nodes]
    probed = {nodes[index] for index, endpoint in enumerate(matrix.endpoints) if not endpoint.on_host}
    planned = {region.name for region in plan.regions}
    planned_nodes = [node for node in all_nodes if node[0] in planned]
    senders, attempted = [node for node in planned_nodes if node in probed], connected | failed | inconclusive
    required = required_pairs(matrix.node_sample, senders, senders, attempted)
    return conclude(
        expected="pods on any two nodes of different clusters reach each other, control-plane nodes included",
        examined=len(connected | failed),
        what=f"ordered cross-cluster node pairs{coverage_note(attempted)}",
        measured=format_counts(f"{source[0]} -> {target[0]}" for source, target in connected),
        violations=truncate(
            [
                Finding(
                    PathRef(
                        describe_members(sources, all_nodes, "nodes"), describe_members(targets, all_nodes, "nodes")
                    ),
                    "at least one successful probe between their pods",
                    "no probe succeeded over any protocol",
                    view.underlay_hint({(a, b) for a in sources for b in targets}),
                )
                for sources, targets in group_pairs(matrix.node_sample, broken, attempted, itemgetter(0))
            ],
            "groups of node pairs",
        ),
        gaps=[
            *gap_findings([*inventory.gaps, *matrix.gaps]),
            *view.agent_gaps(),
            *(
                Finding("node " + qualify_name(node), "a probe pod on the node", "no probe pod")
                for node in planned_nodes
                if node not in probed
            ),
            *(
                Finding(
                    PathRef(
                        describe_members(sources, all_nodes, "nodes"), describe_members(targets, all_nodes, "nodes")
                    ),
                    "a conclusive probe",
                    "all probes were inconclusive",
                )
                for sources, targets in group_by_location(sorted(inconclusive))
            ),
            *unprobed_nodes(
                (pair for pair in required if pair[0][0] != pair[1][0] and pair not in attempted),
                "one to every node of the other clusters, or to a sample of them",
            ),
        ],
        warnings=view.sampling_warnings(),
    )


@requirement("NET-POD-007")
def test_tunnel_has_no_extra_hops(plan: Plan, reachability: ReachabilityMatrix) -> Verdict:
    """Verify that tunneled traffic takes as many hops between clusters as within one (NET-POD-007)."""
    if plan.encapsulation is Encapsulation.NONE:
        return not_applicable(
            "pod traffic takes as many hops between clusters as within a cluster",
            "cni.encapsulation is none: the routers of the underlay decrement the TTL",
        )
    view = MatrixView(reachability)
    local_ttls = Counter(ttl for _, _, ttl in _echo_replies(reachability, ProbeScope.INSIDE_CLUSTER))
    baseline = local_ttls.most_common(1)[0][0] if local_ttls else DIRECT_PATH_TTL
    replies = _echo_replies(reachability, ProbeScope.BETWEEN_CLUSTERS)
    deviations = {(source, (target, ttl)): None for source, target, ttl in replies if ttl != baseline}
    violations = []
    for sources, results in group_by_location(deviations):
        by_ttl: defaultdict[int, list[int]] = defaultdict(list)
        for target, ttl in results:
            by_ttl[ttl].append(target)
        violations += [
            Finding(
                PathRef(view.describe(sources), view.describe(targets)),
                f"echo replies with TTL {baseline}, as within a cluster",
                f"TTL {ttl}",
                "extra hops: packets are routed through a gateway instead of a node-to-node tunnel"
                if ttl < baseline
                else "a device closer than the target pod replies on its behalf",
            )
            for ttl, targets in by_ttl.items()
        ]
    return conclude(
        expected=f"cross-cluster echo replies have TTL {baseline}, as within a cluster",
        examined=len(replies),
        what=f"cross-cluster echo replies{view.sample_note}",
        measured=f"TTL {baseline}",
        violations=truncate(violations, "groups of pod pairs"),
        gaps=gap_findings(reachability.gaps) + view.agent_gaps() + view.measurement_gaps(ProbeProtocol.ICMP),
    )


def _echo_replies(matrix: ReachabilityMatrix, scope: ProbeScope) -> list[tuple[int, int, int]]:
    """Return (source, target, TTL) for each ICMP echo reply."""
    probes = matrix.select(scope, ProbeProtocol.ICMP)
    rows = zip(probes.source, probes.target, probes.ttl, probes.outcome, strict=True)
    return [
        (source, target, ttl)
        for source, target, ttl, outcome in rows
        if outcome is ProbeOutcome.OPEN and ttl is not None
    ]


_PROTOCOL_LABELS = {
    ProbeProtocol.ICMP: "ICMP echo",
    ProbeProtocol.TCP: "TCP on an arbitrary port",
    ProbeProtocol.UDP: "UDP",
}
