"""Describe a trace: one sentence that names the hop, and one line for each capture point or TTL."""

from collections.abc import Iterator, Sequence

from meshproof.analysis.trace import (
    FIRST_REPLY,
    ROUND_TRIP,
    FieldChange,
    Hop,
    Loss,
    PointResult,
    TraceResult,
    analyse_trace,
    place_of,
    routes_at,
)
from meshproof.analysis.ttl import is_translated
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import ProbeOutcome
from meshproof.model.facts.trace import Trace, TracedFlow, TracedPacket
from meshproof.model.layer import Layer
from meshproof.model.subjects import NodeRef, Place, PodRef
from meshproof.reporting.traces.ttl import FROM_LOW_TTL, describe_error, describe_ttls

_TUNNELS = {Encapsulation.IPIP: "IP-in-IP", Encapsulation.VXLAN: "VXLAN", Encapsulation.GENEVE: "Geneve"}
_DIRECTIONS = {False: "request", True: "reply", None: "request or reply"}
_POINTS = ("leaves the pod", "leaves the node", "reaches the node", "reaches the pod")


def format_trace(trace: Trace) -> Iterator[str]:
    """Yield the lines that describe a packet trace: its summary, one for each capture point or TTL, and notes."""
    result = analyse_trace(trace)
    yield summarize_trace(trace, result)
    rows = _describe_path(trace, result)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  " + "  ".join(map(str.ljust, row, widths, strict=False)).rstrip()
    arrived = trace.ttl.arrived if trace.ttl else None
    if result.loss and arrived is not None:
        yield f"  the target received {arrived} of the {result.lost} requests that failed"
    yield from (f"  changed: {_describe_change(trace.flow, change)}" for change in result.changes)
    yield from (f"  {gap.subject}: {gap.error}" for gap in trace.gaps)
    if trace.policy:
        yield f"  {trace.policy}"


def _describe_path(trace: Trace, result: TraceResult) -> Sequence[tuple[str, ...]]:
    if trace.ttl is None:
        return [_describe_point(trace, point) for point in result.points]
    return [] if is_translated(trace) else describe_ttls(trace.ttl)


def summarize_trace(trace: Trace, result: TraceResult) -> str:
    """Return one line that says where a traced flow loses its packets or, without loss, how many probes succeeded.

    It adds any suspect `ip rule` at that place, and the first change to the packets on their path, such as NAT.
    """
    flow, loss, total = trace.flow, result.loss, len(trace.attempts)
    if loss is None:
        return f"{sum(attempt.outcome is ProbeOutcome.OPEN for attempt in trace.attempts)} of {total} probes answered"
    share = f" ({result.lost} of {total} probes)" if result.lost < total else ""
    parts = [f"{_describe_loss(trace, loss)}{share}"]
    if result.error:
        parts.append(describe_error(result.error))
    if is_translated(trace):
        parts.append(f"{flow.target_address} is translated to another address (DNAT), which a trace does not follow")
    parts += (f"ip rule {rule}" for rule in _suspect_rules(trace, loss))
    if result.changes and flow.target.node:  # SNAT is usual on the way out of the clusters
        parts.append(f"changed: {_describe_change(flow, result.changes[0])}")
    if trace.ttl:
        parts.append(FROM_LOW_TTL)
    return "; ".join(parts)


def _suspect_rules(trace: Trace, loss: Loss) -> list[str]:
    """Return the `ip rule` entries that may have selected a wrong route.

    Rules with a selector are preferred, because a rule "from all" also routes the flows that work.
    """
    if loss.layer is not Layer.FIB:
        return []
    rules = [rule for lookup in routes_at(trace, loss) for rule in lookup.rules]
    selective = [rule for rule in rules if " from all " not in rule]
    return selective or rules


def name_hop(flow: TracedFlow, hop: Hop) -> str:
    """Return the name of a hop's pod or node, the address of an external target, or "network"."""
    if place := place_of(flow, hop):
        return PodRef(place.region, place.pod) if place.pod else NodeRef(place.region, place.node)
    return "network" if hop is Hop.NETWORK else str(flow.target_address)


def name_places(flow: TracedFlow, loss: Loss) -> list[str]:
    """Return the names of the pods or nodes, or "network", at which a traced flow may lose its packets."""
    if node := loss.transit_node:
        return [NodeRef(node.region, node.node)]
    return [name_hop(flow, hop) for hop in loss.hops]


def _describe_loss(trace: Trace, loss: Loss) -> str:
    flow, event = trace.flow, f"{_DIRECTIONS[loss.reply]} {loss.kind.value}"
    if loss.transit_node:
        return f"{event} on node {name_places(flow, loss)[0]}, which is neither end of the flow"
    if trace.ttl and loss.reply is None:  # only a probe pod reports whether the request has arrived
        if loss.hops[0] in (Hop.SOURCE_POD, Hop.SOURCE_NODE):
            return f"{event} at an unknown hop"
        return f"{event} after the request was seen {_describe_hops(flow, loss.hops[:1])}"
    return f"{event} {_describe_hops(flow, loss.hops)}"


def _describe_hops(flow: TracedFlow, hops: Sequence[Hop]) -> str:
    def describe(hop: Hop) -> str:
        if hop is Hop.NETWORK:
            return f"in the network between {name_hop(flow, Hop.SOURCE_NODE)} and {name_hop(flow, Hop.TARGET_NODE)}"
        place = place_of(flow, hop)
        if place is None:
            return f"at {name_hop(flow, hop)}"
        if place.pod:
            return f"in pod {name_hop(flow, hop)}"
        return f"on node {name_hop(flow, hop)}"

    return " or ".join(map(describe, hops))


def _describe_change(flow: TracedFlow, change: FieldChange) -> str:
    where = _describe_hops(flow, change.hops)
    return f"{change.field} of the {_DIRECTIONS[change.reply]} from {change.before} to {change.after} {where}"


def _describe_point(trace: Trace, point: PointResult) -> tuple[str, str, str, str]:
    """Return a capture point's table row: (event, pod or node, packet count as "3/12", interface and route)."""
    reply, position = point.number >= FIRST_REPLY, point.number % FIRST_REPLY
    details = []
    if point.packets:
        details.append(_describe_interface(trace, point.packets[0]))
    for lookup in trace.routes:
        if (lookup.reply, Place(lookup.region, lookup.node)) == (reply, place_of(trace.flow, ROUND_TRIP[point.number])):
            details += [f"route {lookup.route}", *(f"ip rule {rule}" for rule in lookup.rules)]
    return (
        f"{_DIRECTIONS[reply]} {_POINTS[position]}",
        name_hop(trace.flow, ROUND_TRIP[point.number + position // 2]),  # the hop that it leaves, or that it reaches
        format_count(trace, point),
        "; ".join(details),
    )


def _describe_interface(trace: Trace, packet: TracedPacket) -> str:
    if packet.tunnel_endpoint:
        return f"{packet.interface}, {_TUNNELS[packet.encapsulation]} to {packet.tunnel_endpoint}"
    if packet.point.uplink and trace.tunnelled:
        return f"{packet.interface}, not encapsulated"
    return packet.interface


def format_count(trace: Trace, point: PointResult) -> str:
    """Return how many of the probes passed a point: "3/12"."""
    return f"{len(point.packets)}/{len(trace.attempts)}" if point.observable or point.packets else "not observable"
