"""Verify paths that work, but badly: packet loss, idle connections and the database's own paths (NET-POD)."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime

from meshproof import NodeRef, PathRef, PodRef, RegionRef, requirement
from meshproof.analysis.reachability.localization import (
    Cells,
    Place,
    check_samples,
    count_cells,
    localize,
    localize_connections,
)
from meshproof.analysis.reachability.performance import (
    delayed_exchanges,
    exchange_rtt_limits,
    group_by_regions,
    in_underlay,
    path_layer,
    to_microseconds,
    unanswered,
)
from meshproof.model.advice import NextCheck
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    Conntrack,
    ConntrackTable,
    DatabasePorts,
    DatabaseRoutes,
    HeartbeatSample,
    IdleConnections,
    IdleSample,
    LossSample,
    NodePair,
    PacketLoss,
    PayloadAttempt,
    PayloadExchange,
    RouteLookup,
    forwards,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.facts.quality import DIAL_TIMEOUT_S, HEARTBEAT_INTERVAL_S, MAX_TABLE_USE, DataPlane
from meshproof.model.formatting import NodeKey, format_list, grouped, pluralize, qualify_name
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_values
from meshproof.model.plan import Budgets, Plan
from meshproof.model.statistics import upper_bound
from meshproof.model.subjects import Subject, Traffic, extend_location, locate
from meshproof.model.verdict import Finding, GapReason, Verdict, conclude, not_tested

CONFIDENCE = 0.99
ECMP_PATHS = 16
MIN_BLOCKED_PORTS = 16
"""How many source ports in a row must fail to show a filter. Even half of all ECMP paths hardly explain that."""

MIN_DELAYED_CONNECTIONS = 2
"""How many connections must be slow for a finding. A single one says nothing about a node or a link."""

VETH_SLACK = 4
"""The bytes by which a packet may exceed the MTU of a veth."""

_Link = frozenset[tuple[str, str]]
_Localizer = Callable[[Cells, float], list[Place]]
_KINDS: tuple[tuple[str, Callable[[LossSample], tuple[int, int]], int, _Localizer, str], ...] = (
    (
        "TCP segments",
        lambda sample: (sample.lost_segments, sample.segments),
        1,
        localize,
        "a faulty or saturated link, a policer, or a filter that drops at random",
    ),
    (
        "TCP handshakes",
        lambda sample: (sample.delayed, sample.delivered),
        2,
        localize_connections,
        "loss on the return path, a full conntrack table, or a limit on new connections",
    ),
    (
        Subject("UDP echoes", Traffic("UDP")),  # comes last, so TCP is known to pass
        lambda sample: (
            (sample.lost_datagrams, sample.datagrams) if sample.lost_datagrams < sample.datagrams else (0, 0)
        ),
        2,
        localize_connections,
        "a policer or filter for UDP, which also affects DNS",
    ),
)
"""What was lost, its (losses, trials) in a sample, the packets of a trial, its localization, and the likely cause."""

SOAK_TOLERANCE_S = 1.0

_CONNECTIONS = "NET-POD-002"
"""The requirement of which a failure to connect is a symptom. A fault of large packets or payloads cannot be."""

_SLOW_ONCE = ["stalled", "answered", "answered"]

FULL_TABLE_USE = 0.95
"""The use at which a conntrack table counts as full. Entries expire, so it is seldom read at its limit."""

SHORT_KEEPALIVE_S = 60
"""The conntrack timeout, in seconds, at or below which even connections with a short keepalive are ended."""


@requirement("NET-POD-015")
def test_loss_within_budget(plan: Plan, loss: PacketLoss, idle: IdleConnections) -> Verdict:
    """Verify that no node, link, direction or ECMP path loses significantly more than the budget (NET-POD-015)."""
    budget = plan.budgets.loss
    samples = [sample for sample in loss.samples if sample.delivered and not sample.pair.on_host]
    violations, remarks = _check_heartbeats(idle.heartbeats)
    interrupted = _interrupted_links(loss, idle)
    violations += _blocked_source_ports(loss.samples)
    filtered = {_ends(sample.pair) for sample in samples if _blocked_ranges(sample)}
    dead_paths = _links_with_dead_path(samples) - filtered
    violations += _failing_ecmp_paths(loss, samples, dead_paths)
    # All three also lose packets. Report each link once.
    violations += _loss_above_budget(loss, budget, skip=interrupted | filtered | dead_paths)
    segments = _pods(count_cells((sample.pair, sample.lost_segments, sample.segments) for sample in loss.samples))
    by_regions = _segments_by_regions(segments)
    gaps = gap_findings([*loss.gaps, *idle.gaps_naming("heartbeat")])
    gaps += _undelivered_flows(plan, loss)
    gaps += _moved_flows(plan, samples)
    if not violations:
        gaps += _insignificant_loss(by_regions, budget)
    return conclude(
        expected=f"no node, link, direction or path loses more than {budget:.2%} of the packets between pods",
        examined=len(segments),
        what="node pairs",
        measured=f"at {CONFIDENCE:.0%} confidence, {_describe_loss(by_regions)}; {_describe_path_coverage(samples)}",
        violations=violations,
        gaps=gaps,
        remarks=remarks,
    )


def _segments_by_regions(segments: Cells) -> dict[str, tuple[int, int]]:
    """Return the (lost, sent) segments of each pair of regions."""
    totals: dict[str, tuple[int, int]] = {}
    for name, counts in group_by_regions(segments.items()).items():
        lost, sent = map(sum, zip(*counts, strict=True))
        totals[name] = lost, sent
    return totals


def _undelivered_flows(plan: Plan, loss: PacketLoss) -> list[Finding]:
    delivered = _pods(count_cells((sample.pair, sample.delivered, sample.flows) for sample in loss.samples))
    return unanswered(plan, {pair: cell[0] > 0 for pair, cell in delivered.items()}, "no TCP flow was delivered")


def _insignificant_loss(by_regions: Mapping[str, tuple[int, int]], budget: float) -> Iterator[Finding]:
    for name, (lost, sent) in by_regions.items():
        if lost > budget * sent:
            yield Finding(name, "a significant result", f"{lost} of {sent} segments lost, close to the budget")


def _describe_loss(by_regions: Mapping[str, tuple[int, int]]) -> str:
    return "; ".join(
        f"{name}: {lost} of {sent} lost, below {upper_bound(lost, sent, CONFIDENCE):.2%}"
        for name, (lost, sent) in by_regions.items()
    )


def _by_link(samples: Sequence[LossSample]) -> Mapping[_Link, Sequence[LossSample]]:
    return grouped((_ends(sample.pair), sample) for sample in samples)


def _interrupted_links(loss: PacketLoss, idle: IdleConnections) -> set[_Link]:
    interrupted = {pair.regions for pair in _confirmed_blackouts(idle.heartbeats)}
    return {_ends(sample.pair) for sample in loss.samples if sample.pair.regions in interrupted}


def _links_with_dead_path(samples: Sequence[LossSample]) -> set[_Link]:
    links = set()
    for link, on_link in _by_link(samples).items():
        stuck = sum(len(sample.stuck) for sample in on_link)
        delayed = sum(sample.delayed for sample in on_link)
        # Random loss delays far more flows than it stops.
        if stuck > max(1, delayed):
            links.add(link)
    return links


def _failing_ecmp_paths(loss: PacketLoss, samples: Sequence[LossSample], dead: set[_Link]) -> Iterator[Finding]:
    hosts = count_cells(
        (sample.pair, len(sample.stuck), sample.flows) for sample in loss.samples if sample.pair.on_host
    )
    for place in localize({sample.pair: (_ends(sample.pair) in dead, 1) for sample in samples}, directed=False):
        yield Finding(
            place.name,
            "every flow to be delivered",
            _describe_stuck_flows(place, samples),
            cause="one member of an ECMP group or link aggregation drops its flows",
            layer=path_layer(in_underlay(place, hosts, 0)),
            advice=NextCheck(
                "Run `traceroute --sport=PORT` between the nodes with many ports to find the hop. "
                "A reported port selects the same path only without a UDP tunnel."
            ),
        )


def _describe_stuck_flows(place: Place, samples: Sequence[LossSample]) -> str:
    pairs = set(place.pairs)
    links = set(map(_ends, pairs))
    affected = [sample for sample in samples if _ends(sample.pair) in links]
    stuck = sum(len(sample.stuck) for sample in affected)
    flows = sum(sample.flows for sample in affected)
    example = next(sample for sample in affected if sample.pair in pairs and sample.stuck)
    return (
        f"{stuck} of {flows} flows kept failing, "
        f"such as from {example.pair.source[1]} port {example.stuck[0]} to {example.pair.target[1]}"
    )


def _loss_above_budget(loss: PacketLoss, budget: float, *, skip: set[_Link]) -> Iterator[Finding]:
    explained = set(skip)
    for what, count, packets, find_places, cause in _KINDS:
        cells = count_cells((sample.pair, *count(sample)) for sample in loss.samples)
        # One-way loss comes first, and also accounts for the round trips of both directions.
        pods = {pair: cell for pair, cell in _pods(cells).items() if _ends(pair) not in explained}
        for place in find_places(pods, packets * budget):
            observed = f"{place.failures / place.trials:.1%} of {what} lost ({place.failures} of {place.trials})"
            layer = path_layer(in_underlay(place, cells, packets * budget))
            subject = extend_location(place.name, what)
            yield Finding(subject, f"at most {budget:.2%} in each direction", observed, cause=cause, layer=layer)
            explained.update(map(_ends, place.pairs))


def _moved_flows(plan: Plan, samples: Sequence[LossSample]) -> Iterator[Finding]:
    has_outer_port = plan.encapsulation not in (Encapsulation.NONE, Encapsulation.IPIP)
    if not has_outer_port:
        return
    # A flow that the kernel moves to another path is only delayed by a dead one.
    moved = {sample.pair: (not sample.held and sample.delayed > 0, 1) for sample in samples}
    for place in localize(moved):
        yield Finding(
            place.name, "flows that keep their path", "flows were delayed, and Linux before 5.18 then moves them"
        )


def _describe_path_coverage(samples: Sequence[LossSample]) -> str:
    flows_per_link = [sum(sample.flows for sample in on_link) for on_link in _by_link(samples).values()]
    fewest = min(flows_per_link, default=0)
    spread = all(sample.failing_ports is not None for sample in samples)
    return (
        f"at least {fewest} flows per link, "
        f"which find one bad path in {ECMP_PATHS} with a probability of {1 - (1 - 1 / ECMP_PATHS) ** fewest:.1%}; "
        f"source ports {'cover' if spread else 'do not cover'} the ephemeral range"
    )


def _blocked_ranges(sample: LossSample) -> list[tuple[int, int]]:
    """Return (first, last) of each source port range whose flows all fail; [] unless they cover most failed flows."""
    ranges = [(first, last) for first, last, tried in sample.failing_ports or () if tried >= MIN_BLOCKED_PORTS]
    covered = sum(first <= port <= last for port in sample.stuck for first, last in ranges)
    return ranges if 2 * covered > len(sample.stuck) else []


def _blocked_source_ports(samples: Sequence[LossSample]) -> Iterator[Finding]:
    """Yield findings for the paths on which connections fail from whole ranges of source ports."""
    ranges: defaultdict[NodePair, list[tuple[int, int]]] = defaultdict(list)
    for sample in samples:
        if sample.delivered:
            ranges[sample.pair] += _blocked_ranges(sample)
    cells = {pair: (bool(blocked), 1) for pair, blocked in ranges.items()}
    for place in localize(_pods(cells)):
        affected = [sample for sample in samples if sample.pair in place.pairs]
        share = sum(len(sample.stuck) for sample in affected) / sum(sample.flows for sample in affected)
        ports = _format_ranges([span for pair in place.pairs for span in ranges[pair]])
        yield Finding(
            place.name,
            "connections from every ephemeral port",
            f"connections from the source ports {ports} fail ({share:.0%} of those tried); other ports work",
            cause="a stateless filter, such as a network ACL, allows only a part of the ephemeral ports",
            layer=path_layer(in_underlay(place, cells, 0)),
            advice=NextCheck("Compare `net.ipv4.ip_local_port_range` with the stateless filters of both directions."),
        )


def _format_ranges(ranges: Sequence[tuple[int, int]]) -> str:
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(last, merged[-1][1])
        else:
            merged.append((first, last))
    return format_list(f"{first}-{last}" for first, last in merged)


def _ends(pair: NodePair) -> _Link:
    return frozenset((pair.source, pair.target))


def _pods(cells: Cells) -> Cells:
    return {pair: cell for pair, cell in cells.items() if not pair.on_host}


def _confirmed_blackouts(samples: Sequence[HeartbeatSample]) -> set[NodePair]:
    """Return the node pairs whose heartbeat pings went unanswered for a period in both directions."""
    seen = {sample.pair for sample in samples if sample.blackouts}
    return {pair for pair in seen if NodePair(pair.target, pair.source) in seen}


def _check_heartbeats(samples: Sequence[HeartbeatSample]) -> tuple[list[Finding], list[str]]:
    """Return (violations, remarks) for periods in which heartbeat pings between two nodes went unanswered.

    Such a blackout is a violation if both nodes saw one, and a remark if only one node did.
    """
    answered = {sample.pair: sample for sample in samples if sample.answered}
    confirmed = _confirmed_blackouts(samples)
    violations = [
        Finding(
            place.name,
            "no blackout during the run",
            _describe_blackouts(
                max((answered[pair] for pair in place.pairs), key=lambda sample: len(sample.blackouts))
            ),
            cause="a flapping route or link, a tunnel that is rekeyed, or a filter that is reloaded",
        )
        for place in localize({pair: (pair in confirmed, 1) for pair in answered}, directed=False)
    ]
    remarks = [
        f"{qualify_name(pair.source)} -> {qualify_name(pair.target)}: {_describe_blackouts(sample)}, seen by one end"
        for pair, sample in answered.items()
        if sample.blackouts and pair not in confirmed
    ]
    if silent := len(samples) - len(answered):
        remarks.append(f"no heartbeat on {pluralize(silent, 'node pair')}: no ICMP echo was answered")
    return violations, remarks


def _describe_blackouts(sample: HeartbeatSample) -> str:
    longest = max(lost for _, lost in sample.blackouts) * HEARTBEAT_INTERVAL_S
    first = datetime.fromtimestamp(sample.blackouts[0][0], UTC)
    return (
        f"{pluralize(len(sample.blackouts), 'blackout')} of up to {longest:.1f} s in "
        f"{sample.sent * HEARTBEAT_INTERVAL_S:.0f} s of heartbeat, the first at {first:%H:%M:%S} UTC"
    )


@requirement("NET-POD-020")
def test_idle_connections_survive(plan: Plan, idle: IdleConnections) -> Verdict:
    """Verify that connections still work after the time for which they were idle (NET-POD-020)."""
    tested = _tested_connections(idle)
    shortest = min((sample.seconds or 0 for sample in tested.values()), default=0)
    pods = {sample.pair: sample.pair in tested for sample in idle.samples if not sample.pair.on_host}
    gaps = gap_findings(idle.gaps, "idle connections") + unanswered(plan, pods, "no connection could be opened")
    if tested and plan.soak and shortest < (soak := plan.soak.total_seconds()) - SOAK_TOLERANCE_S:
        gaps.append(Finding("idle connections", f"to be idle for {soak:.0f} s", f"some were idle for {shortest:.0f} s"))
    return conclude(
        expected="a connection that has been idle since the start of the run still works",
        examined=len(tested),
        what="pairs of pods or nodes",
        measured=f"idle for {shortest:.0f} s; longer timeouts are not tested without --soak",
        violations=[*_expired_connections(tested, on_host=True), *_expired_connections(tested, on_host=False)],
        gaps=gaps,
        remarks=_unconnected_nodes(idle, tested),
    )


def _tested_connections(idle: IdleConnections) -> dict[NodePair, IdleSample]:
    """Return the idle connections with a conclusive result, by node pair.

    A connection that failed is included only if a new connection between the same nodes worked.
    """
    return {
        sample.pair: sample
        for sample in idle.samples
        if sample.seconds is not None and (sample.survived or sample.control)
    }


def _unconnected_nodes(idle: IdleConnections, tested: Mapping[NodePair, IdleSample]) -> list[str]:
    untested = sum(sample.pair.on_host and sample.pair not in tested for sample in idle.samples)
    return [f"no connection could be opened for {untested} pairs of nodes"] if untested else []


def _expired_connections(tested: Mapping[NodePair, IdleSample], *, on_host: bool) -> Iterator[Finding]:
    ends = "nodes" if on_host else "pods"
    cells = {pair: (not sample.survived, 1) for pair, sample in tested.items() if pair.on_host == on_host}
    for place in localize_connections(cells):
        found = [tested[pair] for pair in place.pairs]
        failure = "reset" if all(sample.reset for sample in found) else "silently dropped"
        seconds = min(sample.seconds or 0 for sample in found)
        yield Finding(
            place.name,
            "idle connections to stay usable",
            f"connections between {ends} were {failure} after {seconds:.0f} s idle "
            f"on {pluralize(len(found), 'node pair')}; new ones work",
            cause="conntrack, a NAT gateway or a stateful firewall expires idle flows",
            layer=path_layer(on_host),
        )


@requirement("NET-POD-021", tested_if="the nodes track connections with netfilter or Cilium Cluster Mesh")
def test_conntrack_outlasts_keepalive(plan: Plan, conntrack: Conntrack) -> Verdict:
    """Verify that each node tracks an idle connection beyond the keepalive, and has room for more (NET-POD-021)."""
    keepalive = plan.budgets.keepalive.total_seconds()
    expected = f"conntrack keeps idle flows for over {keepalive:.0f} s, and is at most {MAX_TABLE_USE:.0%} full"
    tables = conntrack.tables
    violations = [finding for table in tables for finding in _table_violations(table, plan.budgets)]
    unread = _unread_data_planes(plan, conntrack)
    remarks = [
        f"{pluralize(len(nodes), 'node')} with {plane.value}: only netfilter's connection table was read"
        for plane, nodes in unread.items()
    ]
    # Open vSwitch uses netfilter's table, and so does a node without a policy agent.
    if unread.keys() - {DataPlane.OVS, DataPlane.UNKNOWN} and not violations and not conntrack.gaps:
        return not_tested(expected, "; ".join(remarks), opt_in=True)
    return conclude(
        expected=expected,
        examined=sum(not table.bpf_map for table in tables) + conntrack.untracked,
        what="nodes",
        measured=_describe_tables(conntrack),
        violations=violations,
        gaps=gap_findings(conntrack.gaps),
        remarks=remarks,
    )


def _describe_tables(conntrack: Conntrack) -> str:
    use = grouped((table.name, table.entries / table.limit) for table in conntrack.tables if table.limit)
    figures = [
        format_values((table.timeout for table in conntrack.tables), "timeout in s:"),
        *(f"{name} at most {max(shares):.1%} full" for name, shares in use.items()),
        f"{conntrack.untracked} without nf_conntrack",
    ]
    return "; ".join(figures)


def _table_violations(table: ConntrackTable, budgets: Budgets) -> Iterator[Finding]:
    keepalive = budgets.keepalive.total_seconds()
    node = NodeRef(table.region, table.node)
    if table.tracks_tcp and table.timeout <= keepalive:
        yield Finding(
            node,
            f"a timeout above the keepalive interval of {keepalive:.0f} s",
            f"the TCP timeout of {table.name} is {table.timeout} s"
            if table.bpf_map
            else f"nf_conntrack_tcp_timeout_established is {table.timeout} s (tcp_loose={table.loose:d})",
            cause="the node forgets an idle connection before its next keepalive, and NAT and policy then drop it",
            advisory=table.timeout > SHORT_KEEPALIVE_S and not budgets.declares("keepalive"),
        )
    if table.limit and table.entries > MAX_TABLE_USE * table.limit:
        yield Finding(
            node,
            f"a conntrack table that is at most {MAX_TABLE_USE:.0%} full",
            f"{table.entries} of {table.limit} entries of {table.name} in use",
            cause="a full map evicts idle connections" if table.bpf_map else "a full table drops new connections",
            advisory=table.entries < FULL_TABLE_USE * table.limit,
        )


def _unread_data_planes(plan: Plan, conntrack: Conntrack) -> Mapping[DataPlane, Sequence[NodeKey]]:
    """Return the nodes whose connection tracking table was not read, by data plane. Netfilter is left out."""
    planes = {(region, node): plane for region, node, plane in conntrack.data_planes}
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        planes = {(table.region, table.node): DataPlane.CILIUM for table in conntrack.tables} | planes
    read = {((table.region, table.node), table.data_plane) for table in conntrack.tables}
    return grouped(
        (plane, node)
        for node, plane in planes.items()
        if plane is not DataPlane.NETFILTER and (node, plane) not in read
    )


@requirement("NET-POD-022", tested_if="the policy intent, if there is one, admits clients to the database")
def test_database_ports_carry_full_size_segments(plan: Plan, database_ports: DatabasePorts) -> Verdict:
    """Verify that every node exchanges full-size segments with the database's ports, without loss (NET-POD-022)."""
    expected = "full-size segments pass between every node and the database's ports, in both directions"
    if not database_ports.exchanges and not database_ports.gaps:
        return not_tested(expected, "needs a flow from client to database in policy.allow", opt_in=True)
    exchanges = database_ports.exchanges
    violations = list(_failing_ports(plan, exchanges))
    violations += _veth_mtu_mismatches(exchanges)
    violations += _loss_between_members(plan, database_ports.between_members)
    delays, unconfirmed_delays = _check_rtts(plan.budgets, exchanges)
    violations += delays
    service_failures, service_remarks = check_samples(plan, database_ports.samples)
    violations += _failures_only_of_service(service_failures, violations)
    violations += _traffic_limit_annotations(database_ports)
    answered = [exchange.attempts[-1] for exchange in exchanges if not _shortfall(exchange)]
    between_members = _describe_member_loss(database_ports.between_members)
    return conclude(
        expected=expected,
        examined=len(answered),
        what="connections",
        measured=f"{_describe_payloads(answered)}{between_members}; {_describe_dials(exchanges)}",
        violations=map(_with_refuted_questions, violations),
        gaps=[
            *gap_findings(database_ports.gaps),
            *_unfinished_tls_handshakes(exchanges),
            *_unanswered_ports(exchanges),
            *unconfirmed_delays,
        ],
        remarks=[*service_remarks, *_pmtu_discovery_remarks(exchanges), *_small_responses(exchanges)],
    )


def _failing_ports(plan: Plan, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    for port, to_port in sorted(grouped((exchange.port, exchange) for exchange in exchanges).items()):
        findings = [
            *_lost_full_size_segments(port, to_port),
            *_blocked_clients(port, to_port),
            *_loss_to_port(plan, port, to_port),
            *_failed_tls_handshakes(port, exchanges),
        ]
        for finding in findings:
            yield replace(finding, subject=extend_location(finding.subject, Traffic("TCP", port)))


def _failures_only_of_service(to_service: Sequence[Finding], to_pods: Sequence[Finding]) -> list[Finding]:
    """Return the findings in `to_service` whose client fails only through the database's Service.

    A finding is left out if its client may also have a violation in `to_pods`, the findings for direct connections.
    """
    proven = [finding for finding in to_pods if not finding.advisory]
    return [
        replace(finding, symptom_of=_CONNECTIONS)
        for finding in to_service
        if not any(_may_share_client(finding, other) for other in proven)
    ]


def _with_refuted_questions(finding: Finding) -> Finding:
    if finding.layer is Layer.MTU or finding.refutes is not None:
        return finding
    return replace(finding, refutes=("pods",))


def _member_loss(exchanges: Sequence[PayloadExchange]) -> Cells:
    """Return the (lost, sent) TCP segments between database pods by node pair, for answered connections only.

    Other requirements cover the connections that fail altogether.
    """
    attempts = ((exchange.pair, attempt) for exchange in exchanges for attempt in exchange.attempts)
    return count_cells(
        (pair, attempt.lost, attempt.sent) for pair, attempt in attempts if attempt.outcome == "answered"
    )


def _loss_between_members(plan: Plan, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    for place in localize(_member_loss(exchanges), plan.budgets.loss):
        yield Finding(
            extend_location(place.name, Traffic("TCP", exchanges[0].port)),
            f"at most {plan.budgets.loss:.2%} loss",
            f"{place.failures} of {place.trials} segments between the database's pods lost",
            cause="a policer or filter for the sending pod, or a faulty link",
        )


def _describe_member_loss(exchanges: Sequence[PayloadExchange]) -> str:
    cells = _member_loss(exchanges).values()
    lost, sent = sum(cell[0] for cell in cells), sum(cell[1] for cell in cells)
    return f", and {lost} of {sent} between the database's pods" if sent else ""


def _may_share_client(to_service: Finding, to_pod: Finding) -> bool:
    """Return whether a failure through the Service and a failure toward a pod may have the same client node."""
    (client,), others = locate(to_service.subject).places, locate(to_pod.subject).places
    if not (client.node and others):
        return True
    return any(other.region == client.region and other.node in ("", client.node) for other in others)


def _traffic_limit_annotations(database_ports: DatabasePorts) -> Iterator[Finding]:
    """Yield an advisory for each bandwidth annotation of database pods.

    The annotation itself is reported, because a run sends too little traffic to measure the limit.
    """
    limited = grouped((limit, PodRef(region, pod)) for region, pod, limit in database_ports.traffic_limits)
    for limit, pods in limited.items():
        yield Finding(
            format_list(pods),
            "no limit on the traffic of a database pod",
            f"limited by the annotation `{limit}`",
            cause="a CNI that supports the annotation also applies it to replication and recovery",
            effects=(),
            advisory=True,
            advice=NextCheck("Check whether that limit suffices for the recovery of a node."),
        )


def _unanswered_ports(exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    """Yield an inconclusive finding per pod, port and source region for connections that got no proper response.

    Failures that occur only with full-size TCP segments are left out.
    """
    failures = {}
    for exchange in exchanges:
        if _shortfall(exchange) and not exchange.size_dependent:
            key = (
                PodRef(exchange.pair.target[0], exchange.pod),
                exchange.port,
                exchange.pair.source[0],
                _declines_tls(exchange),
            )
            failures[key] = _shortfall(exchange)
    for (pod, port, source, declines_tls), outcome in failures.items():
        gap = Finding(PathRef(RegionRef(source), pod), "a response", f"port {port}: {outcome}")
        if declines_tls:
            gap = replace(gap, observed=f"needs TLS on {gap.observed}", reason=GapReason.UNSUPPORTED)
        yield gap


def _declines_tls(exchange: PayloadExchange) -> bool:
    """Return whether the server seems not to use TLS: it sent less than one segment and completed no handshake.

    A TCP reset does not count as such an answer, because it may come from a packet filter.
    """
    last = exchange.attempts[-1]
    return _outcomes(exchange) == ["answered"] and 0 < last.received < last.mss and _dial_seconds(exchange) is None


def _small_responses(exchanges: Sequence[PayloadExchange]) -> list[str]:
    ports = set()
    for exchange in exchanges:
        if not _shortfall(exchange) and exchange.attempts[-1].received < exchange.attempts[-1].mss:
            ports.add(exchange.port)
    return [f"the response of port {port} does not fill a segment" for port in sorted(ports)]


def _describe_payloads(answered: Sequence[PayloadAttempt]) -> str:
    acked = min((attempt.acked for attempt in answered), default=0)
    received = min((attempt.received for attempt in answered), default=0)
    lost = sum(attempt.lost for attempt in answered)
    sent = sum(attempt.sent for attempt in answered)
    return f"at least {acked} bytes sent and {received} received; {lost} of {sent} small segments lost"


def _outcomes(exchange: PayloadExchange) -> list[str]:
    return [attempt.outcome for attempt in exchange.attempts]


def _shortfall(exchange: PayloadExchange) -> str:
    """Return "" if the server acknowledged a full-size TCP segment and answered; otherwise what happened instead."""
    last = exchange.attempts[-1]
    if _outcomes(exchange) not in (["answered"], _SLOW_ONCE):
        return last.outcome
    return "closed before a full-size segment was acknowledged" if last.acked < last.mss else ""


def _lost_full_size_segments(port: int, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    for direction, unacked in (("to", True), ("from", False)):
        stalls = count_cells(
            (exchange.pair, exchange.size_dependent and exchange.attempts[2].unacked == unacked, 1)
            for exchange in exchanges
        )
        for place in localize(stalls):
            pods = _format_servers(place, exchanges)
            observed = f"full-size segments {direction} port {port} of {pods} are lost; small ones arrive"
            sizes = {
                exchange.attempts[2].lost_size
                for exchange in exchanges
                if exchange.size_dependent and exchange.pair in place.pairs
            }
            if all(sizes):
                lengths = format_list(sorted(sizes))
                observed = f"segments of {lengths} bytes to port {port} of {pods} are lost; others arrive"
            cause = "a filter on the packet length, or a path MTU black hole for this port or pod"
            yield Finding(place.name, "a complete exchange", observed, cause=cause, layer=Layer.MTU)


def _format_servers(place: Place, exchanges: Sequence[PayloadExchange]) -> str:
    pairs = set(place.pairs)
    return format_list(
        sorted({PodRef(exchange.pair.target[0], exchange.pod) for exchange in exchanges if exchange.pair in pairs})
    )


def _blocked_clients(port: int, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    """Report the nodes that cannot connect to a database pod's port, although another node of their region can."""
    reached = {
        (exchange.pair.source[0], exchange.pair.target, exchange.pod)
        for exchange in exchanges
        if exchange.attempts[0].outcome == "answered"
    }
    blocked = count_cells(
        (exchange.pair, _outcomes(exchange) == ["unreachable"], 1)
        for exchange in exchanges
        if (exchange.pair.source[0], exchange.pair.target, exchange.pod) in reached
    )
    for place in localize(blocked):
        pods = _format_servers(place, exchanges)
        observed = f"no connection to port {port} of {pods}, which other nodes of the region reach"
        cause = "a filter or route for this port or pod"
        yield Finding(place.name, "a connection", observed, cause=cause, symptom_of=_CONNECTIONS)


def _loss_to_port(plan: Plan, port: int, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    lost = count_cells(
        (exchange.pair, attempt.lost, attempt.sent) for exchange in exchanges for attempt in exchange.attempts
    )
    for place in localize(lost, plan.budgets.loss):
        pods = _format_servers(place, exchanges)
        observed = f"{place.failures} of {place.trials} segments to port {port} of {pods} lost"
        cause = "a policer or filter for this port or pod"
        yield Finding(place.name, f"at most {plan.budgets.loss:.2%} loss", observed, cause=cause)


def _learned_mtu(exchange: PayloadExchange) -> int:
    """Return the path MTU that ICMP has taught the client, or 0."""
    last = exchange.attempts[-1]
    return last.path_mtu if last.path_mtu + VETH_SLACK < last.route_mtu else 0


def _veth_mtu_mismatches(exchanges: Sequence[PayloadExchange]) -> list[Finding]:
    """Report the pods whose veth has a smaller MTU at the node's end, as shown by a client on the same node."""
    local = {
        (exchange.pair, exchange.pod): exchange
        for exchange in exchanges
        if exchange.pair.source == exchange.pair.target and _learned_mtu(exchange)
    }
    return [
        Finding(
            PodRef(exchange.pair.target[0], exchange.pod),
            "the same MTU at both ends of its veth",
            f"its node forwards at most {_learned_mtu(exchange)} bytes to it, but the pod agrees to larger segments",
            cause="the node's end of the veth has the smaller MTU, and drops replies that nearly fill one segment",
            layer=Layer.MTU,
        )
        for exchange in local.values()
    ]


def _pmtu_discovery_remarks(exchanges: Sequence[PayloadExchange]) -> list[str]:
    pods = {
        PodRef(exchange.pair.target[0], exchange.pod): mtu for exchange in exchanges if (mtu := _learned_mtu(exchange))
    }
    return [f"connections to {pod} rely on PMTU discovery, which found {mtu} bytes" for pod, mtu in pods.items()]


def _needs_small_hello(exchange: PayloadExchange) -> bool:
    return [dial.outcome == "completed" for dial in exchange.dials] == [False, True, False, True]


def _always_times_out(exchange: PayloadExchange) -> bool:
    return [dial.outcome for dial in exchange.dials] == ["timeout"] * 4


def _dial_seconds(exchange: PayloadExchange) -> float | None:
    """Return the seconds that the first completed TLS handshake with a large ClientHello took, or None."""
    return next((dial.seconds for dial in exchange.dials[::2] if dial.outcome == "completed"), None)


def _failed_tls_handshakes(port: int, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    """Report the paths on which TLS to `port` times out, or fails with a ClientHello as large as Go's."""
    dialled = [exchange for exchange in exchanges if exchange.port == port and exchange.dials]
    yield from _rejected_large_hellos(port, dialled)
    yield from _dial_timeouts(port, dialled, _prompt_clients(exchanges))


def _rejected_large_hellos(port: int, dialled: Sequence[PayloadExchange]) -> Iterator[Finding]:
    for place in localize(count_cells((exchange.pair, _needs_small_hello(exchange), 1) for exchange in dialled)):
        observed = f"TLS to port {port} fails with a ClientHello of 1.5 kB, as Go sends it, and works with a small one"
        cause = "a firewall or proxy that inspects TLS, and expects the ClientHello in one segment"
        yield Finding(place.name, "a TLS handshake", observed, cause=cause)


def _prompt_clients(exchanges: Sequence[PayloadExchange]) -> set[NodeKey]:
    """Return the nodes with a TLS handshake in under half the timeout, which are therefore not short of CPU."""
    times = ((exchange.pair.source, _dial_seconds(exchange)) for exchange in exchanges)
    return {node for node, seconds in times if seconds is not None and seconds < DIAL_TIMEOUT_S / 2}


def _dial_timeouts(port: int, dialled: Sequence[PayloadExchange], prompt: set[NodeKey]) -> Iterator[Finding]:
    late = count_cells(
        (exchange.pair, _always_times_out(exchange), 1) for exchange in dialled if exchange.pair.source in prompt
    )
    silent, timeouts = set(_silent_servers(dialled)), filter(_always_times_out, dialled)
    to_other_servers = {exchange.pair for exchange in timeouts if (exchange.pair.target[0], exchange.pod) not in silent}
    for place in localize(late):
        observed = f"TCP and TLS to port {port} took over {DIAL_TIMEOUT_S:g} s, four times in a row"
        cause = "a proxy or filter that delays new connections, or an overloaded server"
        finding = Finding(place.name, "a connection within CockroachDB's dial timeout", observed, cause=cause)
        if to_other_servers.isdisjoint(place.pairs):
            cause = "the server completes no handshake even from its own node: it is not ready, or overloaded"
            finding = replace(finding, cause=cause, refutes=())
        yield finding


def _silent_servers(dialled: Sequence[PayloadExchange]) -> Iterator[tuple[str, str]]:
    """Yield (region, pod) for each pod at which all TLS clients time out, including one on the pod's own node."""
    for server, own in grouped(((exchange.pair.target[0], exchange.pod), exchange) for exchange in dialled).items():
        if all(map(_always_times_out, own)) and any(exchange.pair.source == exchange.pair.target for exchange in own):
            yield server


def _unfinished_tls_handshakes(exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    """Yield a gap for each TLS handshake that did not finish for an unknown reason.

    A port that rejects even a small ClientHello is left out, because the SEC-TLS requirements report it.
    """
    for exchange in exchanges:
        outcomes = [dial.outcome for dial in exchange.dials]
        if (
            outcomes
            and _dial_seconds(exchange) is None
            and outcomes[-1] != "rejected"
            and not _needs_small_hello(exchange)
        ):
            path = PathRef(qualify_name(exchange.pair.source), PodRef(exchange.pair.target[0], exchange.pod))
            yield Finding(path, "a TLS handshake", f"port {exchange.port}: {', '.join(outcomes)}")


def _describe_dials(exchanges: Sequence[PayloadExchange]) -> str:
    times = [seconds for seconds in map(_dial_seconds, exchanges) if seconds is not None]
    if not times:
        return "no TLS handshake was timed"
    return f"{pluralize(len(times), 'TLS handshake')} within {max(times):.2f} s, dial timeout {DIAL_TIMEOUT_S:g} s"


def _check_rtts(budgets: Budgets, exchanges: Sequence[PayloadExchange]) -> tuple[list[Finding], list[Finding]]:
    """Compare the lowest RTT of each connection with those to the other pods and ports between the same regions.

    Returns:
        Violations for the delays that a second measurement confirmed, and gaps for those that were not measured again.
    """
    limits = exchange_rtt_limits(budgets, exchanges)
    delayed = delayed_exchanges(budgets, limits)
    violations, gaps = [], []
    for port, timed in sorted(grouped((exchange.port, exchange) for exchange in limits).items()):
        # From client to server: most nodes have no database pod, so an undirected link would be a single connection.
        for place in localize(count_cells((exchange.pair, exchange in delayed, 1) for exchange in timed)):
            if place.failures < MIN_DELAYED_CONNECTIONS:
                continue
            slow = [exchange for exchange in delayed.intersection(timed) if exchange.pair in place.pairs]
            confirmed = {exchange: limits[exchange] for exchange in slow if exchange.later_rtts_us}
            if len(confirmed) < MIN_DELAYED_CONNECTIONS:
                observed = f"{place.failures} connections to port {port} were slow, and could not be timed again"
                gaps.append(Finding(place.name, "a second measurement of the RTT", observed))
            else:
                violations.append(_confirmed_delay(budgets, place, port, confirmed))
    return violations, gaps


def _confirmed_delay(budgets: Budgets, place: Place, port: int, limits: Mapping[PayloadExchange, float]) -> Finding:
    """Return the finding for connections to `port` whose RTT was too high in a second measurement too.

    `limits` has each connection's allowed RTT in microseconds.
    """
    slowest = max(exchange.rtt_us for exchange in limits) / 1000
    declared = any(_exceeds_declared_limit(budgets, exchange.rtt_us, limit) for exchange, limit in limits.items())
    return Finding(
        place.name,
        "the RTT of other ports and pods",
        f"{len(limits)} connections to port {port} have an RTT of up to {slowest:.0f} ms",
        cause="a queue or detour on the path to this port or pod",
        advisory=not declared,
    )


def _exceeds_declared_limit(budgets: Budgets, rtt_us: int, peer_limit_us: float) -> bool:
    if budgets.declares("rtt") and rtt_us > to_microseconds(budgets.rtt):
        return True
    return budgets.declares("rtt_spread") and rtt_us > peer_limit_us


@requirement("NET-POD-023")
def test_kernel_selects_route_to_database(database_routes: DatabaseRoutes) -> Verdict:
    """Verify that each node routes to a database pod as it does to the probe pod on that pod's node (NET-POD-023)."""
    lookups = _meaningful_lookups(database_routes.lookups)
    all_ports = {port for lookup in lookups for port in lookup.ports}
    overridden = grouped((lookup.pair.source, lookup) for lookup in lookups if _is_overridden(lookup))
    return conclude(
        expected="the kernel of every node selects the CNI's route for each database pod and port",
        examined=len(lookups),
        what="route lookups",
        measured=f"{len({lookup.pair.source for lookup in lookups})} nodes, "
        f"{len({lookup.address for lookup in lookups})} pods",
        violations=[_overridden_route(node, found, all_ports) for node, found in overridden.items()],
        gaps=gap_findings(database_routes.gaps),
        remarks=_ignored_lookup_remarks(set(database_routes.lookups).difference(lookups)),
    )


def _ignored_lookup_remarks(ignored: set[RouteLookup]) -> list[str]:
    nodes = format_list(sorted({qualify_name(lookup.pair.source) for lookup in ignored}))
    return [f"not verified for the pods of {nodes}: the kernel discards all their lookups"] if ignored else []


def _meaningful_lookups(lookups: Sequence[RouteLookup]) -> list[RouteLookup]:
    """Return the kernel route lookups that reflect how packets are really forwarded.

    Lookups for packets from pods are left out on a node whose kernel would discard all such packets, as with eBPF.
    """
    forwarding = {lookup.pair.source for lookup in lookups if lookup.origin and not lookup.discarded}
    return [lookup for lookup in lookups if not lookup.origin or lookup.pair.source in forwarding]


def _is_overridden(lookup: RouteLookup) -> bool:
    if lookup.discarded:
        return True
    return forwards(lookup.reference) and lookup.route != lookup.reference


def _overridden_route(node: NodeKey, lookups: Sequence[RouteLookup], all_ports: set[int]) -> Finding:
    first = lookups[0]
    ports = {port for lookup in lookups for port in lookup.ports}
    traffic = (Traffic("TCP", port, only_port=True) for port in sorted(ports) if ports != all_ports)
    targets = format_list(sorted({PodRef(lookup.pair.target[0], lookup.pod) for lookup in lookups}))
    origin = f"from {first.origin} " if first.origin else ""
    return Finding(
        extend_location(PathRef(qualify_name(node), targets), *traffic),
        first.reference if forwards(first.reference) else "a route that forwards",
        f"the route {origin}to {first.address} port {format_list(first.ports)} is {first.route}",
        cause="a policy routing rule (`ip rule`) or a more specific route overrides the CNI's route",
    )
