"""Evaluate the pod-to-pod reachability matrix, and group its failures by place.

A failed probe is a violation only if the agents at both ends passed their positive control, a connection to their own
listener before and after probing. Otherwise it is a gap.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import product

from meshproof.model.advice import NextCheck
from meshproof.model.cidr import IpAddress
from meshproof.model.facts import (
    Inventory,
    Probe,
    ProbeOutcome,
    ProbeProtocol,
    ProbeScope,
    ProbeSelection,
    ReachabilityMatrix,
    scope_of,
)
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_endpoint, gap_findings
from meshproof.model.formatting import (
    NodeKey,
    describe_members,
    format_list,
    group_by_location,
    grouped,
    pluralize,
    qualify_name,
)
from meshproof.model.measurements import format_values
from meshproof.model.plan import Plan
from meshproof.model.sampling import (
    coverage_note,
    format_share,
    group_pairs,
    required_pairs,
)
from meshproof.model.subjects import NodeRef, PathRef, PodRef, RegionRef, Traffic, extend_location
from meshproof.model.verdict import Finding, Verdict, conclude

MAX_FINDINGS = 20

Pair = tuple[int, int]


def check_source_preserved(inventory: Inventory, matrix: ReachabilityMatrix) -> Verdict:
    """Verify that cross-cluster pod traffic is not subject to SNAT (NET-POD-004)."""
    view = MatrixView(matrix)
    nodes: dict[IpAddress | None, str] = {node.internal_ip: NodeRef(node.region, node.name) for node in inventory.nodes}
    snat: dict[tuple[int, tuple[str, str]], None] = {}
    for source, region, address in matrix.observed_sources:
        sender = matrix.endpoints[source]
        if address != sender.ip:
            node_name = nodes.get(address)
            is_own_node = node_name == NodeRef(sender.region, sender.node)
            translated = "its node IP" if is_own_node else f"{address}" + (f" (node {node_name})" if node_name else "")
            snat[source, (region, translated)] = None
    return conclude(
        expected="cross-cluster traffic keeps the pod IP as its source address",
        examined=sum(matrix.observed_sources.values()),
        what=f"source addresses of cross-cluster TCP and UDP probes{view.sample_note}",
        measured=format_values((address for _, _, address in matrix.observed_sources), "listeners saw"),
        violations=truncate(
            [
                Finding(
                    PathRef(view.describe(sources), RegionRef(region)),
                    "the pod IP as source address",
                    f"SNAT to {translated}",
                    cause="the source cluster does not exempt the remote pod CIDR from masquerading"
                    if "node" in translated
                    else "a rule on the source node, or a device on the path, performs SNAT",
                    advisory=True,
                )
                for sources, results in group_by_location(snat)
                for region, translated in results
            ],
            "groups of source pods",
        ),
        gaps=[
            *gap_findings(matrix.gaps),
            *view.agent_gaps(),
            *view.measurement_gaps(ProbeProtocol.TCP),
            *view.measurement_gaps(ProbeProtocol.UDP),
        ],
    )


@dataclass(frozen=True)
class Tally:
    """The probes of one protocol and scope, with the failures split into conclusive and inconclusive ones."""

    protocol: ProbeProtocol
    scope: ProbeScope
    probes: ProbeSelection
    failed: Sequence[Probe]
    inconclusive: Sequence[Probe]


@dataclass(frozen=True)
class _Hint:
    """The likely cause of failed probes and the next thing to check, for a `Finding`."""

    cause: str | None = None
    next_check: str = ""


def _only_ping_fails(tallies: Sequence[Tally]) -> set[Pair]:
    pings = (probe for tally in tallies if tally.protocol is ProbeProtocol.ICMP for probe in tally.failed)
    pairs = {(probe.source, probe.target) for probe in pings}
    for tally in tallies:
        if pairs and tally.protocol is not ProbeProtocol.ICMP:
            pairs &= set(tally.probes.pairs) - {(probe.source, probe.target) for probe in tally.probes.lost}
    return pairs


class MatrixView:
    """Queries on a reachability matrix that the checks share. `other_family` has the same pods' other addresses."""

    def __init__(self, matrix: ReachabilityMatrix, other_family: ReachabilityMatrix | None = None) -> None:
        self._matrix, self._other_family = matrix, other_family
        self.regions = [endpoint.region for endpoint in matrix.endpoints]
        self._on_host = [endpoint.on_host for endpoint in matrix.endpoints]
        healthy = {agent.endpoint for agent in matrix.agents if agent.loopback_ok and not agent.error}
        self._healthy = [index in healthy for index in range(len(matrix.endpoints))]

    def is_conclusive(self, probe: Probe) -> bool:
        """Return whether a probe's failure can be blamed on the network: it has a result, and both its agents work."""
        return (
            probe.outcome is not ProbeOutcome.INCONCLUSIVE
            and self._healthy[probe.source]
            and self._healthy[probe.target]
        )

    def tally(self, protocol: ProbeProtocol, scope: ProbeScope) -> Tally:
        """Return the probes of a protocol and scope, with the failures split into conclusive and inconclusive."""
        probes = self._matrix.select(scope, protocol)
        failed = [probe for probe in probes.lost if self.is_conclusive(probe)]
        inconclusive = [probe for probe in probes.lost if not self.is_conclusive(probe)]
        return Tally(protocol, scope, probes, failed, inconclusive)

    def describe(self, endpoints: Iterable[int]) -> str:
        """Name the pods at these endpoint indices."""
        indices = list(endpoints)
        if len(indices) == 1:
            return describe_endpoint(self._matrix.endpoints[indices[0]])
        return describe_members({self._key(index) for index in indices}, self._pods, "pods", PodRef)

    @cached_property
    def _pods(self) -> list[NodeKey]:
        return [self._key(index) for index in range(len(self.regions)) if not self._on_host[index]]

    def violations(self, tallies: Sequence[Tally]) -> list[Finding]:
        """Return one violation per group of pods that fail to reach the same targets over the same protocols.

        Unless all protocols fail, the subject names the failing ones, so that a waiver can cover one protocol. Pairs
        for which only ICMP echo fails are left to `ping_remarks`.
        """
        failures = grouped(((probe.source, probe.target), probe) for tally in tallies for probe in tally.failed)
        for pair in _only_ping_fails(tallies):
            del failures[pair]
        by_protocols = grouped(
            (tuple(dict.fromkeys(failure.protocol for failure in failures[pair])), pair) for pair in failures
        )
        groups = [
            (protocols, *group)
            for protocols, failed in sorted(by_protocols.items(), key=lambda pair: -len(pair[0]))
            for tally in tallies
            if tally.protocol is protocols[0]
            for group in group_pairs(self._matrix.node_sample, failed, tally.probes.pairs, self.regions.__getitem__)
        ]
        findings = []
        # Diagnosing a group is expensive, so do it only for those that are reported.
        for protocols, sources, targets in groups[:MAX_FINDINGS]:
            pairs = [pair for pair in product(sorted(sources), targets) if pair in failures]
            names = format_list(protocol.value.upper() for protocol in protocols)
            traffic = (Traffic(protocol.name) for protocol in protocols)
            path = PathRef(self.describe(sorted(sources)), self.describe(targets))
            suffix = f" ({names})" if len(protocols) < len(tallies) else ""
            hint = self._hint(pairs, tallies)
            findings.append(
                Finding(
                    extend_location(path + suffix, *traffic),
                    f"a response over {names}",
                    _summarize_failures([probe for pair in pairs for probe in failures[pair]]),
                    cause=hint.cause,
                    advice=NextCheck(hint.next_check) if hint.next_check else None,
                )
            )
        return findings + _overflow(len(groups), "groups of pod pairs")

    def ping_remarks(self, tallies: Sequence[Tally]) -> list[str]:
        """Return a remark for the pods that reach each other over TCP and UDP, but not with ICMP echo."""
        if not (pairs := _only_ping_fails(tallies)):
            return []
        sources, targets = (self.describe(sorted(set(ends))) for ends in zip(*pairs, strict=True))
        return [f"only ping is filtered for {pluralize(len(pairs), 'pod pair')}: {PathRef(sources, targets)}"]

    def inconclusive_gaps(self, tally: Tally) -> list[Finding]:
        """Return a finding for each source pod with inconclusive probes, which says how many there were."""
        by_source = Counter(probe.source for probe in tally.inconclusive)
        details = {probe.source: probe.detail for probe in tally.inconclusive}
        return [
            Finding(
                "probes from " + describe_endpoint(self._matrix.endpoints[source]),
                "conclusive results",
                f"{pluralize(number, 'probe')} inconclusive" + (f": {details[source]}" if details[source] else ""),
            )
            for source, number in sorted(by_source.items())
        ]

    def measurement_gaps(self, protocol: ProbeProtocol) -> list[Finding]:
        """Return an inconclusive finding per region pair with probes whose target reported no source address."""
        probes = self._matrix.select(ProbeScope.BETWEEN_CLUSTERS, protocol)
        values = probes.seen_source
        missing = Counter(
            (self.regions[source], self.regions[target])
            for source, target, value, outcome in zip(probes.source, probes.target, values, probes.outcome, strict=True)
            if value is None or outcome is not ProbeOutcome.OPEN
        )
        noun = f"{protocol.value.upper()} probe"
        return [
            Finding(
                PathRef(RegionRef(a), RegionRef(b)),
                "the source address of every probe",
                f"{pluralize(number, noun)} yielded no source address",
            )
            for (a, b), number in sorted(missing.items())
        ]

    def coverage_gaps(self, tally: Tally, plan: Plan) -> list[Finding]:
        """Return an inconclusive finding for each pod that did not probe every pod of the other clusters.

        If only a sample of pod pairs was probed, return `sampling_gaps` instead.
        """
        if self._matrix.sampling:
            return self.sampling_gaps(tally, plan)
        planned = {region.name for region in plan.regions}
        pods = [index for index, region in enumerate(self.regions) if region in planned and not self._on_host[index]]
        in_region = Counter(self.regions[index] for index in pods)
        probed = Counter(source for source, _ in tally.probes.pairs)
        return [
            Finding(
                "probes from " + describe_endpoint(self._matrix.endpoints[index]),
                f"to all {len(pods) - in_region[self.regions[index]]} pods of the other clusters",
                f"{pluralize(probed[index], 'pod')} probed",
            )
            for index in pods
            if probed[index] < len(pods) - in_region[self.regions[index]]
        ]

    @cached_property
    def sample_note(self) -> str:
        """A message suffix that says what share of the pod or node pairs was probed; "" if all pod pairs were."""
        if not self._matrix.sampling:
            return ""
        pods = len(self._on_host) - sum(self._on_host)
        probes = self._matrix.columns
        probed = {ends for ends in zip(probes.source, probes.target, strict=True) if not self._on_host[ends[0]]}
        if self._matrix.node_sample:
            nodes = [self._key(index, node=True) for index in range(len(self.regions))]
            return coverage_note({(nodes[source], nodes[target]) for source, target in probed})
        return f" (sampled: all node pairs, {format_share(len(probed), pods * (pods - 1))} of pod pairs)"

    def sampling_remarks(self) -> list[str]:
        """Return a remark that not every pod pair was probed; none for a full matrix."""
        if not self._matrix.sampling:
            return []
        return [f"not every pod pair was probed{self.sample_note}: a fault of a single pair may go undetected"]

    def sampling_gaps(self, tally: Tally, plan: Plan) -> list[Finding]:
        """Return an inconclusive finding for each node that did not probe every node that the sample requires.

        The result is empty if the matrix is full, and not a sample.
        """
        if not self._matrix.sampling:
            return []
        planned = {region.name for region in plan.regions}
        pods = {
            (end.region, end.node): end for end in self._matrix.endpoints if end.region in planned and not end.on_host
        }
        probed = {(self._key(a, node=True), self._key(b, node=True)) for a, b in tally.probes.pairs}
        required = required_pairs(self._matrix.node_sample, list(pods), list(pods), probed)
        missing: defaultdict[NodeKey, list[str]] = defaultdict(list)
        for a, b in required:
            if (a, b) not in probed and scope_of(pods[a], pods[b]) is tally.scope:
                missing[a].append(qualify_name(b))
        expected = "a sample that covers these nodes"
        return [
            Finding("probes from " + qualify_name(source), expected, f"none to {format_list(targets)}")
            for source, targets in missing.items()
        ]

    def retry_remarks(self) -> list[str]:
        """Return a remark for each agent that did not start at the first attempt."""
        endpoints = self._matrix.endpoints
        return [
            f"starting the agent in {describe_endpoint(endpoints[agent.endpoint])} "
            f"was retried {pluralize(agent.retries, 'time')}"
            for agent in self._matrix.agents
            if agent.retries
        ]

    def agent_gaps(self) -> list[Finding]:
        """Return a gap for each probe pod whose agent failed its self-check, unless all its probes succeeded."""
        if all(self._healthy):
            return []
        agents = {agent.endpoint: agent for agent in self._matrix.agents}
        probes = self._matrix.columns
        outcomes = set(zip(probes.source, probes.outcome, strict=True))
        senders = {source for source, _ in outcomes}
        failing = {source for source, outcome in outcomes if outcome is not ProbeOutcome.OPEN}
        return [
            Finding(
                "agent in " + describe_endpoint(self._matrix.endpoints[index]),
                "to reach its own listener before and after its probes",
                (agents[index].error or "positive control failed") if index in agents else "no result",
                reason=agents[index].reason if index in agents else None,
            )
            for index, healthy in enumerate(self._healthy)
            if not healthy and not self._on_host[index] and (index in failing or index not in senders)
        ]

    @cached_property
    def _underlay(self) -> dict[tuple[NodeKey, NodeKey], bool]:
        """Whether any host network probe succeeded, for each node pair with a conclusive probe."""
        reached: dict[tuple[NodeKey, NodeKey], bool] = {}
        for protocol in ProbeProtocol:
            for probe in self._matrix.select(ProbeScope.BETWEEN_HOSTS, protocol):
                pair = self._key(probe.source, node=True), self._key(probe.target, node=True)
                if probe.outcome is ProbeOutcome.OPEN:
                    reached[pair] = True
                elif self.is_conclusive(probe):
                    reached.setdefault(pair, False)
        return reached

    def _hint(self, pairs: Sequence[Pair], tallies: Sequence[Tally]) -> _Hint:
        """Return the likely cause of failed pairs and what to check, judging by the probes that work."""
        if working := [tally.protocol for tally in tallies if tally.probes.open_pairs.issuperset(pairs)]:
            names = format_list(other.value.upper() for other in working)
            return _Hint(
                f"the same pods connect over {names}, which indicates a packet filter",
                "Look for a network policy or a firewall that drops this protocol between the pod CIDRs.",
            )
        reverse = [(target, source) for source, target in pairs]
        if any(tally.probes.open_pairs.issuperset(reverse) for tally in tallies):
            return _Hint(
                "the reverse direction works, which indicates a stateful packet filter",
                "Look for a network policy or a firewall that drops new connections in this direction.",
            )
        nodes = {(self._key(source, node=True), self._key(target, node=True)) for source, target in pairs}
        if nodes <= self._open_in_other_family:
            own, other = ("IPv6", "IPv4") if self._matrix.endpoints[pairs[0][0]].ipv6_address else ("IPv4", "IPv6")
            return _Hint(
                f"only {own} fails: the pods of the same nodes connect over {other}",
                f"Check the {own} routes, IP pools, forwarding (`sysctl`) and packet filters at both ends.",
            )
        hosts_connect = {self._underlay[pair] for pair in nodes if pair in self._underlay}
        if hosts_connect == {False}:
            return _Hint(
                "node-to-node probes also fail: the underlay is broken or a node is down",
                "Check that the nodes run, and then the peering, route tables and security groups of their VPCs.",
            )
        if region := self._region_without_traffic(pairs):
            return _Hint(
                f"no probe pod of {region} has any connectivity. They are new, so the CNI may have stopped setting up "
                "new pods, while older ones still work",
                f"Read the logs of the CNI's components in {region} for a lost connection "
                "to the API server. If they have none, look for a policy or a firewall that applies to all its pods.",
            )
        if node := self._node_without_traffic(nodes):
            return _Hint(
                f"no TCP connection works between the pods of {node} and those of any other node",
                f"On {node}, check `sysctl net.ipv4.ip_forward`, the tunnel device, the routes and the packet filters.",
            )
        if hosts_connect == {True}:
            return _Hint("node-to-node probes succeed, so only pod traffic is lost")
        return _Hint()

    @cached_property
    def _open_in_other_family(self) -> set[tuple[NodeKey, NodeKey]]:
        if (other := self._other_family) is None:
            return set()
        nodes = [(end.region, end.node) for end in other.endpoints]
        scopes = (ProbeScope.INSIDE_CLUSTER, ProbeScope.BETWEEN_CLUSTERS)
        pairs = (pair for scope in scopes for pair in other.select(scope, ProbeProtocol.TCP).open_pairs)
        return {(nodes[source], nodes[target]) for source, target in pairs}

    def _node_without_traffic(self, failed: Collection[tuple[NodeKey, NodeKey]]) -> str:
        """Return the name of the one node that is in all `failed` pairs and has no working pod traffic; else "".

        Working traffic is a TCP connection between one of its pods and a pod of another node.
        """
        shared = set.intersection(*map(set, failed)) - self._nodes_with_traffic
        return shared.pop()[1] if len(shared) == 1 else ""

    @cached_property
    def _nodes_with_traffic(self) -> set[NodeKey]:
        scopes = (ProbeScope.INSIDE_CLUSTER, ProbeScope.BETWEEN_CLUSTERS)
        pairs = (pair for scope in scopes for pair in self._matrix.select(scope, ProbeProtocol.TCP).open_pairs)
        ends = ({self._key(end, node=True) for end in pair} for pair in pairs)
        return {node for nodes in ends if len(nodes) > 1 for node in nodes}

    def _region_without_traffic(self, pairs: Sequence[Pair]) -> str:
        """Return a region of the pods in `pairs` in which no pod has any working TCP connection; "" if none."""
        regions = {self.regions[end] for pair in pairs for end in pair}
        return min(regions & self._regions_without_traffic, default="")

    @cached_property
    def _regions_without_traffic(self) -> set[str]:
        local = self._matrix.select(ProbeScope.INSIDE_CLUSTER, ProbeProtocol.TCP)
        remote = self._matrix.select(ProbeScope.BETWEEN_CLUSTERS, ProbeProtocol.TCP)
        probed = {self.regions[source] for source, _ in local.pairs}
        return probed - {self.regions[end] for pair in (*local.open_pairs, *remote.open_pairs) for end in pair}

    def _key(self, index: int, *, node: bool = False) -> NodeKey:
        endpoint = self._matrix.endpoints[index]
        return endpoint.region, endpoint.node if node else endpoint.name


def _summarize_failures(probes: Sequence[Probe]) -> str:
    """Summarize failed probes as counts per outcome and the most frequent detail."""
    outcomes = Counter(OUTCOME_TEXT[probe.outcome] for probe in probes)
    details = Counter(probe.detail for probe in probes if probe.detail)
    text = format_list(f"{number} x {label}" if len(probes) > 1 else label for label, number in outcomes.most_common())
    return text + (f" ({details.most_common(1)[0][0]})" if details else "")


def truncate(findings: list[Finding], what: str) -> list[Finding]:
    """Return the first `MAX_FINDINGS` findings, and one that counts any others. `what` is its plural noun."""
    rest = _overflow(len(findings), what)
    if all(finding.advisory for finding in findings[MAX_FINDINGS:]):
        rest = [replace(finding, advisory=True) for finding in rest]
    return findings[:MAX_FINDINGS] + rest


def _overflow(number: int, what: str) -> list[Finding]:
    rest = number - MAX_FINDINGS
    return [Finding(f"{rest} more {what}", "as above", "as above; the facts list them all")] if rest > 0 else []
