"""Verify the paths to the database's own pods and ports (NET-POD-022, NET-POD-023)."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from meshproof import PathRef, PodRef, RegionRef, requirement
from meshproof.analysis.reachability.localization import count_cells, localize, localize_connections
from meshproof.analysis.reachability.performance import rtt_limits
from meshproof.analysis.reachability.service_samples import check_samples
from meshproof.model.facts import (
    DatabasePorts,
    DatabaseRoutes,
    PayloadExchange,
    RouteLookup,
    RttSample,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, qualify_name
from meshproof.model.layer import Layer
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude, not_tested

_SLOW_ONCE = ["stalled", "answered", "answered"]


@requirement("NET-POD-022", tested_if="the policy intent, if there is one, admits clients to the database")
def test_database_ports_carry_full_size_segments(plan: Plan, database_ports: DatabasePorts) -> Verdict:
    """Verify that every node exchanges full-size segments with the database's ports, without loss (NET-POD-022)."""
    expected = "full-size segments pass between every node and the database's ports, in both directions"
    if not database_ports.exchanges and not database_ports.gaps:
        return not_tested(expected, "needs a flow from client to database in policy.allow", opt_in=True)
    violations: list[Finding] = []
    gaps = gap_findings(database_ports.gaps)
    for port in sorted({each.port for each in database_ports.exchanges}):
        violations += _port_violations(plan, port, [each for each in database_ports.exchanges if each.port == port])
    violations += _delays(plan, database_ports.exchanges)
    failing, warnings = check_samples(plan, database_ports.samples)
    violations = violations or failing  # a fault on the path to a pod also shows through the Service
    answered = [each.attempts[-1] for each in database_ports.exchanges if not _shortfall(each)]
    failures = {
        (PodRef(each.pair.target[0], each.pod), each.port, each.pair.source[0]): _shortfall(each)
        for each in database_ports.exchanges
        if _shortfall(each) and not each.size_dependent
    }
    gaps += (
        Finding(PathRef(RegionRef(source), pod), "a response", f"port {port}: {outcome}")
        for (pod, port, source), outcome in failures.items()
    )
    small = sorted(
        {e.port for e in database_ports.exchanges if not _shortfall(e) and e.attempts[-1].received < e.attempts[-1].mss}
    )
    return conclude(
        expected=expected,
        examined=len(answered),
        what="connections",
        measured=f"at least {min((each.acked for each in answered), default=0)} bytes sent and "
        f"{min((each.received for each in answered), default=0)} received; "
        f"{sum(each.lost for each in answered)} of {sum(each.sent for each in answered)} small segments lost",
        violations=violations,
        gaps=gaps,
        warnings=warnings + [f"the response of port {port} does not fill a segment" for port in small],
    )


def _outcomes(exchange: PayloadExchange) -> list[str]:
    return [attempt.outcome for attempt in exchange.attempts]


def _shortfall(exchange: PayloadExchange) -> str:
    """Return why the exchange does not show that a full-size segment reaches the port, or ""."""
    last = exchange.attempts[-1]
    if _outcomes(exchange) not in (["answered"], _SLOW_ONCE):
        return last.outcome
    return "closed before a full-size segment was acknowledged" if last.acked < last.mss else ""


def _port_violations(plan: Plan, port: int, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    def pods(pairs: Sequence[object]) -> str:
        chosen = set(pairs)
        return format_list(sorted({PodRef(e.pair.target[0], e.pod) for e in exchanges if e.pair in chosen}))

    for direction, unacked in (("to", True), ("from", False)):
        stalls = count_cells(
            (each.pair, each.size_dependent and each.attempts[2].unacked == unacked, 1) for each in exchanges
        )
        for place in localize(stalls):
            observed = f"full-size segments {direction} port {port} of {pods(place.pairs)} are lost; small ones arrive"
            cause = "a filter on the packet length, or a path MTU black hole for this port or pod"
            yield Finding(place.name, "a complete exchange", observed, cause, Layer.MTU)
    # Another node of the same region is the positive control: policy and firewalls treat the two alike.
    reached = {(e.pair.source[0], e.pair.target, e.pod) for e in exchanges if e.attempts[0].outcome == "answered"}
    blocked = count_cells(
        (each.pair, _outcomes(each) == ["unreachable"], 1)
        for each in exchanges
        if (each.pair.source[0], each.pair.target, each.pod) in reached
    )
    for place in localize(blocked):
        observed = f"no connection to port {port} of {pods(place.pairs)}, which other nodes of the region reach"
        yield Finding(place.name, "a connection", observed, "a filter or route for this port or pod", Layer.POLICY)
    lost = count_cells((each.pair, attempt.lost, attempt.sent) for each in exchanges for attempt in each.attempts)
    for place in localize(lost, plan.budgets.loss):
        observed = f"{place.failures} of {place.trials} segments to port {port} of {pods(place.pairs)} lost"
        cause = "a policer or filter for this port or pod"
        yield Finding(place.name, f"at most {plan.budgets.loss:.2%} loss", observed, cause, Layer.POLICY)


def _delays(plan: Plan, exchanges: Sequence[PayloadExchange]) -> Iterator[Finding]:
    """Compare the lowest RTT of each connection with those to the other pods and ports between the same regions."""
    timed = [(each, each.attempts[0].rtt_us) for each in exchanges if each.attempts[0].sent]
    limits = rtt_limits(plan.budgets, (RttSample(each.pair, (rtt,)) for each, rtt in timed))
    budget = plan.budgets.rtt.total_seconds() * 1e6
    for port in sorted({each.port for each, _ in timed}):
        rtts = [(each.pair, rtt) for each, rtt in timed if each.port == port]
        for place in localize_connections(
            count_cells((pair, rtt > min(budget, limits[pair.regions]), 1) for pair, rtt in rtts)
        ):
            # Only a repeated delay counts: one connection may meet a passing queue.
            if place.failures > 1:
                slowest = max(rtt for pair, rtt in rtts if pair in place.pairs) / 1000
                observed = f"{place.failures} connections to port {port} have an RTT of up to {slowest:.0f} ms"
                cause = "a queue or detour on the path to this port or pod"
                yield Finding(place.name, "the RTT of other ports and pods", observed, cause, Layer.POLICY)


@requirement("NET-POD-023")
def test_kernel_selects_route_to_database(database_routes: DatabaseRoutes) -> Verdict:
    """Verify that each node forwards packets for a database pod as it does for its neighbours (NET-POD-023)."""
    # Where an eBPF data path bypasses the FIB, the kernel may refuse every lookup for a pod's packet.
    forwarding = {each.pair.source for each in database_routes.lookups if each.origin and not each.discarded}
    lookups = [each for each in database_routes.lookups if not each.origin or each.pair.source in forwarding]
    wrong: defaultdict[tuple[str, str], list[RouteLookup]] = defaultdict(list)
    for each in lookups:
        if each.discarded or ("dev " in each.reference and each.route != each.reference):
            wrong[each.pair.source].append(each)
    violations = []
    for node, found in wrong.items():
        first = found[0]
        targets = format_list(sorted({PodRef(each.pair.target[0], each.pod) for each in found}))
        violations.append(
            Finding(
                PathRef(qualify_name(node), targets),
                first.reference if "dev " in first.reference else "a route that forwards",
                f"the route {f'from {first.origin} ' if first.origin else ''}to {first.address} "
                f"port {format_list(first.ports)} is {first.route}",
                "a policy routing rule (`ip rule`) or a more specific route overrides the CNI's route",
            )
        )
    return conclude(
        expected="the kernel of every node selects the CNI's route for each database pod and port",
        examined=len(lookups),
        what="route lookups",
        measured=f"{len({each.pair.source for each in lookups})} nodes, {len({each.address for each in lookups})} pods",
        violations=violations,
        gaps=gap_findings(database_routes.gaps),
    )
