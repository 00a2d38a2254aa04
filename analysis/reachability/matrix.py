"""NET-POD, the matrix: do pods reach each other, by every protocol, undisguised and by the straight way?

A probe that found its target open proves a path. One that did not is a violation only if it could have succeeded:
the agent that sent it and the agent that should have answered reached their own listeners before and after (the
positive control). Everything else is a gap, and a gap never lets a requirement be met.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property

from analysis.core.formatting import NodeKey, count, listed, name_members, qualified, together
from analysis.core.plan import Encapsulation, Plan
from analysis.core.verdict import Finding, Verdict, conclude, not_applicable
from analysis.facts import (
    Inventory,
    Probe,
    ProbeOutcome,
    ProbeProtocol,
    ProbeSelection,
    ReachabilityMatrix,
    Scope,
    scope_of,
)
from analysis.facts.findings import OUTCOME_WORDS, gap_findings, place

STRAIGHT_TTL = 62
"""What is left of 64 after the two nodes between a pod and another; all there is to go by without a neighbour."""

MOST_FINDINGS = 20
"""Beyond this many groups of broken pairs, a count tells more than names."""

_Pair = tuple[int, int]


def judge_between_clusters(plan: Plan, matrix: ReachabilityMatrix, protocol: ProbeProtocol) -> Verdict:
    """NET-POD-001, 002 and 003: pods of every cluster reach those of every other by that protocol."""
    view = _View(matrix)
    tally = view.tally(protocol, Scope.BETWEEN_CLUSTERS)
    directions = len(plan.ordered_pairs())
    tried = {(view.regions[source], view.regions[target]) for source, target in tally.probes.pairs}
    return conclude(
        expected=f"pods of all clusters reach each other by {_WORDS[protocol]}, in all {directions} directions",
        examined=len(tally.probes),
        what=f"{protocol.value.upper()} probes between clusters{view.sample}",
        violations=view.broken(tally),
        gaps=[
            *view.silence(tally),
            *view.uncovered(tally, plan),
            *(
                Finding(f"{a.name} -> {b.name}", f"{protocol.value.upper()} probes", "none was made")
                for a, b in plan.ordered_pairs()
                if (a.name, b.name) not in tried
            ),
        ],
        warnings=view.repeats(),
    )


def judge_inside_clusters(plan: Plan, matrix: ReachabilityMatrix) -> Verdict:
    """NET-POD-006: pods on different nodes of one cluster reach each other by every protocol."""
    expected = "pods on different nodes of one cluster reach each other by ICMP, TCP and UDP"
    if all(region.node_count < 2 for region in plan.regions):
        return not_applicable(expected, "every cluster has one node only")
    view = _View(matrix)
    tallies = [view.tally(protocol, Scope.INSIDE_CLUSTER) for protocol in ProbeProtocol]
    seen = {view.regions[source] for tally in tallies for source in set(tally.probes.source)}
    return conclude(
        expected=expected,
        examined=sum(len(tally.probes) for tally in tallies),
        what=f"probes inside clusters{view.sample}",
        violations=[finding for tally in tallies for finding in view.broken(tally)],
        gaps=[
            *(finding for tally in tallies for finding in view.silence(tally)),
            *view.unwell(),
            *(finding for tally in tallies for finding in view.unsampled(tally, plan)),
            *(
                Finding(f"cluster {region.name}", "probes between its nodes", "none was made")
                for region in plan.regions
                if region.node_count > 1 and region.name not in seen
            ),
        ],
    )


def judge_node_pairs(plan: Plan, inventory: Inventory, matrix: ReachabilityMatrix) -> Verdict:
    """NET-POD-005: from every node to every node of another cluster, the pods on them reach each other somehow.

    A pair of nodes counts as connected as soon as one probe between their pods came through; what single protocols
    lose is told by NET-POD-001 to 003.
    """
    view = _View(matrix)
    nodes = [(endpoint.region, endpoint.node) for endpoint in matrix.endpoints]
    tallies = [view.tally(protocol, Scope.BETWEEN_CLUSTERS) for protocol in ProbeProtocol]
    opened = frozenset[_Pair]().union(*(tally.probes.opened for tally in tallies))
    connected = {(nodes[source], nodes[target]) for source, target in opened}
    failed = {(nodes[probe.source], nodes[probe.target]) for tally in tallies for probe in tally.failed}
    unclear = {(nodes[probe.source], nodes[probe.target]) for tally in tallies for probe in tally.unclear}
    broken = sorted(failed - connected)
    unclear -= connected | failed
    everyone = [(node.region, node.name) for node in inventory.nodes]
    probed = {nodes[index] for index, endpoint in enumerate(matrix.endpoints) if not endpoint.on_host}
    planned = {region.name for region in plan.regions}
    wanted = [node for node in everyone if node[0] in planned]
    return conclude(
        expected="pods on any two nodes of different clusters reach each other, control-plane nodes included",
        examined=len(connected | failed),
        what="ordered pairs of nodes",
        violations=_at_most(
            [
                Finding(
                    f"{name_members(sources, everyone, 'nodes')} -> {name_members(targets, everyone, 'nodes')}",
                    "some probe between their pods to come through",
                    "none did, by any protocol",
                    view.underlay_hint({(a, b) for a in sources for b in targets}),
                )
                for sources, targets in together(broken)
            ],
            "groups of node pairs",
        ),
        gaps=[
            *gap_findings([*inventory.gaps, *matrix.gaps]),
            *view.unwell(),
            *(
                Finding(f"node {qualified(node)}", "a probe pod on it", "there is none")
                for node in wanted
                if node not in probed
            ),
            *(
                Finding(
                    f"{name_members(sources, everyone, 'nodes')} -> {name_members(targets, everyone, 'nodes')}",
                    "a conclusive probe",
                    "all probes were inconclusive",
                )
                for sources, targets in together(sorted(unclear))
            ),
            *_unprobed_nodes(wanted, probed, connected | failed | unclear),
        ],
        warnings=view.left_out(),
    )


def judge_source_preserved(inventory: Inventory, matrix: ReachabilityMatrix) -> Verdict:
    """NET-POD-004: listeners in other clusters see the sender's own pod address."""
    view = _View(matrix)
    nodes = {node.internal_ip: qualified((node.region, node.name)) for node in inventory.nodes}
    disguised: dict[tuple[int, tuple[str, str]], None] = {}
    for source, region, address in matrix.senders_seen:
        sender = matrix.endpoints[source]
        if address != sender.address:
            known = nodes.get(address)
            own = known == qualified((sender.region, sender.node))
            seen = "its node's address" if own else f"{address}" + (f", node {known}" if known else "")
            disguised[source, (region, seen)] = None
    return conclude(
        expected="a pod in another cluster sees the sender's own pod address",
        examined=sum(matrix.senders_seen.values()),
        what=f"TCP and UDP probes between clusters{view.sample}",
        violations=_at_most(
            [
                Finding(
                    f"{view.name(sources)} -> {region}",
                    "to be seen under the pod's own address",
                    f"seen as {seen}",
                    "the sender's cluster has no disabled pool for the target, or natOutgoing on the wrong pool"
                    if "node" in seen
                    else "something on the way translates addresses",
                )
                for sources, things in together(disguised)
                for region, seen in things
            ],
            "groups of senders",
        ),
        gaps=[
            *gap_findings(matrix.gaps),
            *view.unwell(),
            *view.unmeasured(ProbeProtocol.TCP),
            *view.unmeasured(ProbeProtocol.UDP),
        ],
    )


def judge_straight_way(plan: Plan, matrix: ReachabilityMatrix) -> Verdict:
    """NET-POD-007: an echo between clusters loses as many hops as one between two nodes of one cluster."""
    if plan.encapsulation is Encapsulation.NONE:
        return not_applicable(
            "echoes between clusters lose as many hops as those inside a cluster",
            "cni.encapsulation is none: the routers of the underlay decrement the TTL",
        )
    view = _View(matrix)
    nearby = Counter(ttl for _, _, ttl in _echoes(matrix, Scope.INSIDE_CLUSTER))
    usual = nearby.most_common(1)[0][0] if nearby else STRAIGHT_TTL
    crossing = _echoes(matrix, Scope.BETWEEN_CLUSTERS)
    deviations = {(source, (target, ttl)): None for source, target, ttl in crossing if ttl != usual}
    violations = []
    for sources, things in together(deviations):
        by_ttl: defaultdict[int, list[int]] = defaultdict(list)
        for target, ttl in things:
            by_ttl[ttl].append(target)
        violations += [
            Finding(
                f"{view.name(sources)} -> {view.name(targets)}",
                f"TTL {usual} in the answer, as inside a cluster",
                f"TTL {ttl}",
                "the way has hops of its own: packets are routed by a gateway, not tunnelled from node to node"
                if ttl < usual
                else "something nearer than the pod answers in its place",
            )
            for ttl, targets in by_ttl.items()
        ]
    return conclude(
        expected=f"echoes between clusters come back with TTL {usual}, as those inside a cluster do",
        examined=len(crossing),
        what=f"echoes between clusters{view.sample}",
        violations=_at_most(violations, "groups of pairs"),
        gaps=gap_findings(matrix.gaps) + view.unwell() + view.unmeasured(ProbeProtocol.ICMP),
    )


def _echoes(matrix: ReachabilityMatrix, scope: Scope) -> list[tuple[int, int, int]]:
    """Source, target and TTL of the echoes that came back."""
    probes = matrix.among(scope, ProbeProtocol.ICMP)
    rows = zip(probes.source, probes.target, probes.ttl, probes.outcome, strict=True)
    return [
        (source, target, ttl)
        for source, target, ttl, outcome in rows
        if outcome is ProbeOutcome.OPEN and ttl is not None
    ]


@dataclass(frozen=True)
class _Tally:
    """All probes of one protocol and scope, and what those prove that did not come through."""

    protocol: ProbeProtocol
    scope: Scope
    probes: ProbeSelection
    failed: Sequence[Probe]
    unclear: Sequence[Probe]


_WORDS = {
    ProbeProtocol.ICMP: "ICMP echo",
    ProbeProtocol.TCP: "TCP on an arbitrary port",
    ProbeProtocol.UDP: "UDP",
}


class _View:
    """A matrix with what judges ask of it again and again."""

    def __init__(self, matrix: ReachabilityMatrix) -> None:
        self._matrix = matrix
        self.regions = [endpoint.region for endpoint in matrix.endpoints]
        self._on_host = [endpoint.on_host for endpoint in matrix.endpoints]
        well = {agent.endpoint for agent in matrix.agents if agent.loopback_ok and not agent.error}
        self._well = [index in well for index in range(len(matrix.endpoints))]

    def counts(self, probe: Probe) -> bool:
        """Whether a probe that did not come through says something about the network: both agents were well."""
        return probe.outcome is not ProbeOutcome.INCONCLUSIVE and self._well[probe.source] and self._well[probe.target]

    def tally(self, protocol: ProbeProtocol, scope: Scope) -> _Tally:
        """All probes of that protocol between pairs in scope."""
        probes = self._matrix.among(scope, protocol)
        failed = [probe for probe in probes.lost if self.counts(probe)]
        unclear = [probe for probe in probes.lost if not self.counts(probe)]
        return _Tally(protocol, scope, probes, failed, unclear)

    def name(self, endpoints: Iterable[int]) -> str:
        """Probe pods in words: a single one with its node and address, many by their regions."""
        indices = list(endpoints)
        if len(indices) == 1:
            return place(self._matrix.endpoints[indices[0]])
        return name_members({self._member(index) for index in indices}, self._pods, "pods")

    @cached_property
    def _pods(self) -> list[NodeKey]:
        return [self._member(index) for index in range(len(self.regions)) if not self._on_host[index]]

    def broken(self, tally: _Tally) -> list[Finding]:
        """One finding for all pods that cannot reach the very same pods."""
        outcomes: defaultdict[_Pair, list[Probe]] = defaultdict(list)
        for probe in tally.failed:
            outcomes[probe.source, probe.target].append(probe)

        def finding(sources: Iterable[int], targets: Sequence[int]) -> Finding:
            pairs = [(source, target) for source in sorted(sources) for target in targets]
            return Finding(
                f"{self.name(sorted(sources))} -> {self.name(targets)}",
                f"an answer to {tally.protocol.value.upper()}",
                _observed([probe for pair in pairs for probe in outcomes[pair]]),
                self._why(pairs, tally),
            )

        groups = together(outcomes)
        # To explain a group takes longer than to find it: those that nobody is told of are only counted.
        told = [finding(sources, targets) for sources, targets in groups[:MOST_FINDINGS]]
        return told + _rest(len(groups), "groups of pairs")

    def silence(self, tally: _Tally) -> list[Finding]:
        """Probes that say nothing, by the agent that sent them."""
        by_source = Counter(probe.source for probe in tally.unclear)
        details = {probe.source: probe.detail for probe in tally.unclear}
        return [
            Finding(
                f"probes from {place(self._matrix.endpoints[source])}",
                "conclusive",
                f"{count(number, 'probe')} inconclusive" + (f": {details[source]}" if details[source] else ""),
            )
            for source, number in sorted(by_source.items())
        ]

    def unmeasured(self, protocol: ProbeProtocol) -> list[Finding]:
        """Probes between clusters that yielded no TTL (ICMP) or no source address (TCP, UDP), by pair of regions."""
        probes = self._matrix.among(Scope.BETWEEN_CLUSTERS, protocol)
        what, values = ("TTL", probes.ttl) if protocol is ProbeProtocol.ICMP else ("source address", probes.seen_source)
        missing = Counter(
            (self.regions[source], self.regions[target])
            for source, target, value, outcome in zip(probes.source, probes.target, values, probes.outcome, strict=True)
            if value is None or outcome is not ProbeOutcome.OPEN
        )
        noun = f"{protocol.value.upper()} probe"
        return [
            Finding(f"{a} -> {b}", f"the {what} of every probe", f"{count(number, noun)} yielded no {what}")
            for (a, b), number in sorted(missing.items())
        ]

    def uncovered(self, tally: _Tally, plan: Plan) -> list[Finding]:
        """Pods that did not try every pod of the other clusters; of a sample, nodes that did not try every node."""
        if self._matrix.sampling:
            return [*gap_findings(self._matrix.gaps), *self.unwell(), *self.unsampled(tally, plan)]
        planned = {region.name for region in plan.regions}
        pods = [index for index, region in enumerate(self.regions) if region in planned and not self._on_host[index]]
        in_region = Counter(self.regions[index] for index in pods)
        tried = Counter(source for source, _ in tally.probes.pairs)
        missing = [
            Finding(
                f"probes from {place(self._matrix.endpoints[index])}",
                f"to all {len(pods) - in_region[self.regions[index]]} pods of the other clusters",
                f"{tried[index]} were tried",
            )
            for index in pods
            if tried[index] < len(pods) - in_region[self.regions[index]]
        ]
        return [*gap_findings(self._matrix.gaps), *self.unwell(), *missing]

    @cached_property
    def sample(self) -> str:
        """What a sample covers, in brackets; nothing where every pair of pods was probed."""
        if not self._matrix.sampling:
            return ""
        pods = len(self._on_host) - sum(self._on_host)
        probes = self._matrix.columns
        tried = {ends for ends in zip(probes.source, probes.target, strict=True) if not self._on_host[ends[0]]}
        share = 100 * len(tried) / max(1, pods * (pods - 1))
        return f" (a sample: every ordered pair of nodes; {share:.{0 if share >= 1 else 2}f}% of the pairs of pods)"

    def left_out(self) -> list[str]:
        """What a sample cannot show, for the reader of any verdict: only those that are met say what was probed."""
        if not self._matrix.sampling:
            return []
        return [f"not every pair of pods was probed{self.sample}: what ails a single pair can hide outside of that"]

    def unsampled(self, tally: _Tally, plan: Plan) -> list[Finding]:
        """Pairs of nodes in scope that a sample must not leave out, and has left out all the same."""
        if not self._matrix.sampling:
            return []
        planned = {region.name for region in plan.regions}
        pods = {
            (end.region, end.node): end for end in self._matrix.endpoints if end.region in planned and not end.on_host
        }
        tried = {(self._member(a, node=True), self._member(b, node=True)) for a, b in tally.probes.pairs}
        missing = {
            a: [b for b, target in pods.items() if scope_of(source, target) is tally.scope and (a, b) not in tried]
            for a, source in pods.items()
        }
        return [
            Finding(
                f"probes from {qualified(a)}",
                "a sample with every ordered pair of nodes",
                f"none to {listed(map(qualified, to))}",
            )
            for a, to in missing.items()
            if to
        ]

    def repeats(self) -> list[str]:
        """Agents that had to be started again before they answered. Their probes were made once, like all others."""
        endpoints = self._matrix.endpoints
        return [
            f"the agent in {place(endpoints[agent.endpoint])} was started again {count(agent.retries, 'time')}"
            for agent in self._matrix.agents
            if agent.retries
        ]

    def unwell(self) -> list[Finding]:
        """Pod agents without a positive control, unless all that they sent came through, which proves them well."""
        if all(self._well):
            return []
        errors = {agent.endpoint: agent.error for agent in self._matrix.agents}
        probes = self._matrix.columns
        outcomes = set(zip(probes.source, probes.outcome, strict=True))
        senders = {source for source, _ in outcomes}
        losers = {source for source, outcome in outcomes if outcome is not ProbeOutcome.OPEN}
        return [
            Finding(
                f"agent in {place(self._matrix.endpoints[index])}",
                "to reach its own listener before and after its probes",
                (errors[index] or "it did not") if index in errors else "it gave no result",
            )
            for index, well in enumerate(self._well)
            if not well and not self._on_host[index] and (index in losers or index not in senders)
        ]

    def underlay_hint(self, pairs: set[tuple[NodeKey, NodeKey]]) -> str | None:
        """What probes from node to node say about node pairs whose pods do not reach each other."""
        known = [self._underlay[pair] for pair in pairs if pair in self._underlay]
        if known and not any(known):
            return "the nodes do not reach each other either: the underlay is at fault, or a node is gone"
        if known and all(known):
            return "their nodes reach each other: look at routes, encapsulation and packet filters, not at the underlay"
        return None

    @cached_property
    def _underlay(self) -> dict[tuple[NodeKey, NodeKey], bool]:
        """Whether a node reaches another from host network to host network, by any protocol; conclusive pairs only."""
        reached: dict[tuple[NodeKey, NodeKey], bool] = {}
        for protocol in ProbeProtocol:
            for probe in self._matrix.among(Scope.BETWEEN_HOSTS, protocol):
                pair = self._member(probe.source, node=True), self._member(probe.target, node=True)
                if probe.outcome is ProbeOutcome.OPEN:
                    reached[pair] = True
                elif self.counts(probe):
                    reached.setdefault(pair, False)
        return reached

    def _why(self, pairs: Sequence[_Pair], tally: _Tally) -> str | None:
        others = [other for other in ProbeProtocol if other is not tally.protocol]
        working = [other for other in others if self._matrix.among(tally.scope, other).opened.issuperset(pairs)]
        if working:
            names = listed(other.value.upper() for other in working)
            return f"{names} between the same pods works: a packet filter, not a route"
        if tally.probes.opened.issuperset((target, source) for source, target in pairs):
            return "one way only, the other direction works: a packet filter that lets answers through"
        hint = self.underlay_hint(
            {(self._member(source, node=True), self._member(target, node=True)) for source, target in pairs}
        )
        ends = [{self._member(end, node=True) for end in side} for side in zip(*pairs, strict=True)]
        if hint is None:
            for nodes, word in zip(ends, ("sends", "receives"), strict=True):
                if len(nodes) == 1 and len(pairs) > 1:
                    culprit = qualified(next(iter(nodes)))
                    return f"{culprit} alone {word} nothing: its routes, its tunnel device or a filter on it"
        return hint

    def _member(self, index: int, *, node: bool = False) -> NodeKey:
        endpoint = self._matrix.endpoints[index]
        return endpoint.region, endpoint.node if node else endpoint.name


def _observed(probes: Sequence[Probe]) -> str:
    """What became of probes that failed together: outcomes with their numbers, and what was said most often."""
    outcomes = Counter(OUTCOME_WORDS[probe.outcome] for probe in probes)
    details = Counter(probe.detail for probe in probes if probe.detail)
    text = listed(f"{number} x {word}" if len(probes) > 1 else word for word, number in outcomes.most_common())
    return text + (f" ({details.most_common(1)[0][0]})" if details else "")


def _unprobed_nodes(
    nodes: Iterable[NodeKey], probed: set[NodeKey], pairs: set[tuple[NodeKey, NodeKey]]
) -> list[Finding]:
    """Pairs of nodes with probe pods, between which no probe was made, by sender."""
    senders = [node for node in nodes if node in probed]
    missing = {a: [b for b in senders if b[0] != a[0] and (a, b) not in pairs] for a in senders}
    return [
        Finding(
            f"probes from {qualified(a)}",
            "one to every node of the other clusters",
            f"none to {listed(map(qualified, to))}",
        )
        for a, to in missing.items()
        if to
    ]


def _at_most(findings: list[Finding], what: str) -> list[Finding]:
    return findings[:MOST_FINDINGS] + _rest(len(findings), what)


def _rest(number: int, what: str) -> list[Finding]:
    """What stands for findings beyond those that are told."""
    rest = number - MOST_FINDINGS
    return [Finding(f"{rest} more {what}", "as above", "as above; the facts list them all")] if rest > 0 else []
