"""Find the hop at which a traced flow is lost, and the header fields that change on its way. Pure.

A round trip passes eight capture points, four in each direction, and a hop lies between two of them. A packet that is
missing at a point counts as lost only if the point is observable, which means that it has captured other packets.
For a trace without capture, `meshproof.analysis.ttl` locates the loss.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import pairwise

from meshproof.analysis.ttl import find_segment
from meshproof.model.facts import ProbeOutcome, forwards
from meshproof.model.facts.trace import (
    CapturePoint,
    OtherPaths,
    Trace,
    TraceAttempt,
    TracedFlow,
    TracedPacket,
    TracedRoute,
    TtlProbe,
    TtlProbes,
)
from meshproof.model.layer import Layer
from meshproof.model.subjects import Place

MIN_FAILURES = 2
"""A single packet can be lost by chance, so a loss is reported only if this many attempts fail."""


class Hop(str, Enum):
    """A pod, a node or the network on a traced flow's path. A node includes the host end of its pod's interface."""

    SOURCE_POD = "source-pod"
    SOURCE_NODE = "source-node"
    NETWORK = "network"
    TARGET_NODE = "target-node"
    TARGET_POD = "target-pod"


ROUND_TRIP: tuple[Hop, ...] = (*Hop, *reversed(list(Hop)[:-1]))
"""The hops of a request and its reply, in order. Capture point N follows hop N."""

FIRST_REPLY = ROUND_TRIP.index(Hop.TARGET_POD)
"""The number of the point at which the reply leaves the target."""


class LossKind(str, Enum):
    """How packets are lost: silently, with a reset or an ICMP error, or after leaving a node the wrong way."""

    DROPPED = "dropped"
    REJECTED = "rejected"
    MISROUTED = "misrouted"


@dataclass(frozen=True)
class Loss:
    """Where packets are lost.

    Attributes:
        hops: one, or several if the points between them are not observable.
        reply: whether it is the reply that is lost; None if it can be either.
        layer: FIB if there is evidence of a wrong route, POLICY if there is evidence of a filter, and otherwise None.
        transit_node: a third node that sent an ICMP error. It is the place of the hop NETWORK; see `places_of`.
    """

    kind: LossKind
    hops: tuple[Hop, ...]
    reply: bool | None
    layer: Layer | None = None
    transit_node: Place | None = None


@dataclass(frozen=True)
class FieldChange:
    """A header field that differs between two points, with the values of one attempt. `hops` is as in `Loss`."""

    field: str
    before: str
    after: str
    hops: tuple[Hop, ...]
    reply: bool


@dataclass(frozen=True)
class PointResult:
    """The packets seen at one capture point, one per connection attempt. `number` is an index into `ROUND_TRIP`."""

    number: int
    observable: bool
    packets: tuple[TracedPacket, ...]


@dataclass(frozen=True)
class TraceResult:
    """Where a traced flow's packets are lost or rewritten.

    `loss` is where most failed connection attempts were lost, and `lost` is their number. Without packet capture,
    `points` and `changes` are empty, and `error` is the TTL probe whose ICMP error shows the hop.
    """

    flow: TracedFlow
    hops: tuple[Hop, ...]
    points: tuple[PointResult, ...]
    loss: Loss | None
    lost: int
    changes: tuple[FieldChange, ...]
    error: TtlProbe | None = None


def analyse_trace(trace: Trace) -> TraceResult:
    """Return the hops at which a traced flow's packets are lost, and the header fields rewritten on the way."""
    path = _Path(trace)
    if trace.ttl:
        return _analyse_without_capture(trace, trace.ttl, path)
    captured = [path.captured(attempt) for attempt in trace.attempts]
    loss, lost = _most_frequent_loss(trace, path)
    changes = {}
    for packets in captured:
        for change in path.changes(packets):
            changes[change.field, change.hops, change.reply] = change
    points = []
    for number in path.points:
        passed = tuple(packets[number] for packets in captured if number in packets)
        points.append(PointResult(number, number in path.observable, passed))
    return TraceResult(trace.flow, path.hops(0, FIRST_REPLY), tuple(points), loss, lost, tuple(changes.values()))


def _most_frequent_loss(trace: Trace, path: _Path) -> tuple[Loss | None, int]:
    """Return where most failed attempts were lost, and their number; (None, 0) if fewer than `MIN_FAILURES`."""
    losses = Counter(path.locate(attempt) for attempt in trace.attempts if attempt.outcome is not ProbeOutcome.OPEN)
    if not losses:
        return None, 0
    loss, lost = losses.most_common(1)[0]
    if lost < MIN_FAILURES:
        return None, 0
    return replace(loss, layer=_captured_layer(trace, loss)), lost


def _analyse_without_capture(trace: Trace, probes: TtlProbes, path: _Path) -> TraceResult:
    result = TraceResult(trace.flow, path.hops(0, FIRST_REPLY), (), None, 0, ())
    failed = [attempt.outcome for attempt in trace.attempts if attempt.outcome is not ProbeOutcome.OPEN]
    if len(failed) < MIN_FAILURES:
        return result
    segment, reply = find_segment(trace, probes)
    start = FIRST_REPLY if reply else 0
    end = len(ROUND_TRIP) if reply is None else start + segment.last
    hops = path.hops(start + segment.first, end)
    if segment.error or set(failed) != {ProbeOutcome.DROPPED}:
        kind = LossKind.REJECTED
    else:
        kind = LossKind.DROPPED
        hops = _without_healthy_node(_without_probe_pods(hops, probes), trace)
    if segment.misrouted:
        kind = LossKind.MISROUTED
    loss = Loss(kind, hops, reply, segment.layer, segment.transit_node)
    return replace(result, loss=loss, lost=len(failed), error=segment.error)


def _without_probe_pods(hops: tuple[Hop, ...], probes: TtlProbes) -> tuple[Hop, ...]:
    """Return the hops without the probe pods, which have no filter or route that could drop a packet."""
    is_probe_pod = {Hop.SOURCE_POD: probes.from_probe_pod, Hop.TARGET_POD: probes.arrived is not None}
    return tuple(hop for hop in hops if not is_probe_pod.get(hop))


def _without_healthy_node(hops: tuple[Hop, ...], trace: Trace) -> tuple[Hop, ...]:
    """Return the `hops` suspected of a loss, without the source or target node if most of its other paths work.

    A node is removed only if the other one is a suspect too, and all its other paths fail.
    """
    paths = {Hop.SOURCE_NODE: trace.source_paths, Hop.TARGET_NODE: trace.target_paths}
    if not any(_is_cut_off(counts) for hop, counts in paths.items() if hop in hops):
        return hops
    healthy = {hop for hop, counts in paths.items() if counts.working > counts.failing}
    return tuple(hop for hop in hops if hop not in healthy)


def _is_cut_off(paths: OtherPaths) -> bool:
    return paths.failing > 0 and paths.working == 0


def place_of(flow: TracedFlow, hop: Hop) -> Place | None:
    """Return the pod or node of a hop; None for the network, and for a target outside the clusters."""
    end = flow.source if hop in (Hop.SOURCE_POD, Hop.SOURCE_NODE) else flow.target
    if hop is Hop.NETWORK or not end.node:
        return None
    return end if hop in (Hop.SOURCE_POD, Hop.TARGET_POD) else Place(end.region, end.node)


def places_of(flow: TracedFlow, loss: Loss) -> list[Place | None]:
    """Return the pods and nodes that may lose the packets. None stands for the network or an external target."""
    return [loss.transit_node] if loss.transit_node else [place_of(flow, hop) for hop in loss.hops]


def routes_at(trace: Trace, loss: Loss) -> list[TracedRoute]:
    """Return the routing decisions for the lost packet on the nodes that may have lost it."""
    places = [place_of(trace.flow, hop) for hop in loss.hops]
    same_direction = [lookup for lookup in trace.routes if lookup.reply == loss.reply]
    return [lookup for lookup in same_direction if Place(lookup.region, lookup.node) in places]


def _captured_layer(trace: Trace, loss: Loss) -> Layer | None:
    """Return whether a packet capture points to routing (FIB) or a filter (POLICY) as the loss's cause; or None.

    It is FIB if a node sent the packet the wrong way or has no route that forwards it. It is POLICY if the node has a
    route, and either rejects the packet or drops every attempt while it forwards other traffic on the same path.
    """
    if loss.kind is LossKind.MISROUTED:
        return Layer.FIB
    routes = routes_at(trace, loss)
    if not all(forwards(lookup.route) for lookup in routes):
        return Layer.FIB
    if len(loss.hops) > 1 or not routes:
        return None
    if loss.kind is LossKind.REJECTED:
        return Layer.POLICY
    if any(attempt.outcome is ProbeOutcome.OPEN for attempt in trace.attempts):  # partial loss can also be congestion
        return None
    return Layer.POLICY if any(_passes_both_nodes(trace.flow, control) for control in trace.controls) else None


def _passes_both_nodes(flow: TracedFlow, control: TraceAttempt) -> bool:
    nodes = {(packet.point.region, packet.point.node) for packet in control.packets}
    ends = {(end.region, end.node) for end in (flow.source, flow.target)}
    return control.outcome is ProbeOutcome.OPEN and ends <= nodes


class _Path:
    """The numbered capture points on a traced flow's round trip. `observable` has those known to capture packets."""

    def __init__(self, trace: Trace) -> None:
        self._trace = trace
        source, target = trace.flow.source, trace.flow.target
        local = (source.region, source.node) == (target.region, target.node)
        self._absent: set[Hop] = set()
        points = enumerate((*_one_way(source, target), *_one_way(target, source)))
        self.points = {number: point for number, point in points if point.node}
        if local:
            self._absent = {Hop.NETWORK, Hop.TARGET_NODE}
            self.points = {number: point for number, point in self.points.items() if not point.uplink}
        elif not target.node:
            self._absent = {Hop.TARGET_NODE}
        visible = _visible_points(trace)
        self.observable = {number for number, point in self.points.items() if point in visible} - self._bypassed()

    def hops(self, first: int, last: int) -> tuple[Hop, ...]:
        """Return the distinct hops of this flow from index `first` to `last` of `ROUND_TRIP`, inclusive."""
        return tuple(dict.fromkeys(hop for hop in ROUND_TRIP[first : last + 1] if hop not in self._absent))

    def captured(self, attempt: TraceAttempt) -> dict[int, TracedPacket]:
        """Return a connection attempt's first packet at each capture point that saw one, by the point's number."""
        packets = {(packet.point, packet.reply): packet for packet in reversed(attempt.packets)}
        keys = {number: (point, number >= FIRST_REPLY) for number, point in self.points.items()}
        return {number: packets[key] for number, key in keys.items() if key in packets}

    def locate(self, attempt: TraceAttempt) -> Loss:
        """Return where a failed attempt was lost: between the last capture point it passed and the next working one."""
        first = self._progress(attempt)
        reply = first > FIRST_REPLY
        if hop := self._misrouting_hop(attempt, first, reply=reply):
            return Loss(LossKind.MISROUTED, (hop,), reply)
        later = [number for number in self.observable if number >= first]
        if attempt.outcome is not ProbeOutcome.DROPPED:
            return Loss(LossKind.REJECTED, self.hops(first, min([FIRST_REPLY, *later])), reply)
        last = min([len(ROUND_TRIP) - 1, *later])
        in_either_direction = first <= FIRST_REPLY <= last
        return Loss(LossKind.DROPPED, self.hops(first, last), None if in_either_direction else reply)

    def _misrouting_hop(self, attempt: TraceAttempt, first: int, *, reply: bool) -> Hop | None:
        """Return the node that sent the packet the wrong way, if one did. `first` is the first point that lacks it."""
        departure = FIRST_REPLY + 1 if reply else 1
        delivery = departure + 2
        if first > delivery:
            return None
        packet = self.captured(attempt).get(departure)
        if packet and self._is_misrouted(packet, arrived=first == delivery):
            return ROUND_TRIP[departure]
        if first == delivery:  # the node that should deliver it may have sent it on
            onward = replace(self.points[first - 1], outgoing=True)
            if any((seen.point, seen.reply) == (onward, reply) for seen in attempt.packets):
                return ROUND_TRIP[first]
        return None

    def changes(self, captured: dict[int, TracedPacket]) -> Iterator[FieldChange]:
        """Yield the header fields that changed between consecutive capture points of one connection attempt."""
        yield from self._changes_in_pods(captured)
        for (start, earlier), (end, later) in pairwise(captured.items()):
            if earlier.reply != later.reply:
                continue
            before, after = dict(earlier.fields), dict(later.fields)
            for name in before | after:
                old, new = before.get(name, "none"), after.get(name, "none")
                if old != new:
                    yield FieldChange(name, old, new, self.hops(start + 1, end), later.reply)

    def _changes_in_pods(self, captured: dict[int, TracedPacket]) -> Iterator[FieldChange]:
        """Yield the addresses and ports that a pod rewrote: the request's destination, or the reply's source."""
        flow = self._trace.flow

        def field_at(number: int, name: str) -> str | None:
            return dict(captured[number].fields).get(name) if number in captured else None

        for part, intended in (("address", str(flow.target_address)), ("port", str(flow.port))):
            destination, source = f"destination {part}", f"source {part}"
            sent_to = field_at(0, destination)
            if sent_to is not None and sent_to != intended:
                yield FieldChange(destination, intended, sent_to, (Hop.SOURCE_POD,), reply=False)
            delivered_to = field_at(FIRST_REPLY - 1, destination)
            replied_from = field_at(FIRST_REPLY, source)
            if not delivered_to or replied_from is None:
                continue
            if replied_from != delivered_to:
                yield FieldChange(source, delivered_to, replied_from, (Hop.TARGET_POD,), reply=True)

    def _progress(self, attempt: TraceAttempt) -> int:
        """Return how many capture points of the round trip a connection attempt is known to have passed."""
        if attempt.outcome is ProbeOutcome.OPEN:
            return len(ROUND_TRIP) - 1
        numbers = self.captured(attempt)
        if attempt.outcome is ProbeOutcome.DROPPED:
            return max(numbers, default=-1) + 1
        # Any hop can send a reset with the target's source address, so a captured reset shows no progress.
        return min(FIRST_REPLY, max((number for number in numbers if number <= FIRST_REPLY), default=-1) + 1)

    def _bypassed(self) -> set[int]:
        """Return the numbers of the capture points that missed a packet which is known to have passed them."""
        attempts = self._trace.attempts
        return {
            number for attempt in attempts for number in range(self._progress(attempt)) - self.captured(attempt).keys()
        }

    def _is_misrouted(self, packet: TracedPacket, *, arrived: bool) -> bool:
        """Return whether a packet left its node for a tunnel endpoint that no successful connection used.

        If there is no successful connection to compare with, it is misrouted if it left outside the planned tunnel and
        has not `arrived` at the other node.
        """
        if not self._trace.flow.target.node:
            return False
        working = [
            attempt
            for attempt in (*self._trace.controls, *self._trace.attempts)
            if attempt.outcome is ProbeOutcome.OPEN
        ]
        endpoints = {seen.tunnel_endpoint for seen in _packets(working) if seen.point == packet.point}
        if endpoints:
            return packet.tunnel_endpoint not in endpoints
        return self._trace.tunnelled and packet.tunnel_endpoint is None and not arrived


def _one_way(sender: Place, receiver: Place) -> Iterator[CapturePoint]:
    yield CapturePoint(sender.region, sender.node, uplink=False, outgoing=False)
    yield CapturePoint(sender.region, sender.node, uplink=True, outgoing=True)
    yield CapturePoint(receiver.region, receiver.node, uplink=True, outgoing=False)
    yield CapturePoint(receiver.region, receiver.node, uplink=False, outgoing=True)


def _visible_points(trace: Trace) -> set[CapturePoint]:
    """Return the capture points that are known to work, because they captured a packet of the flow or a control.

    An eBPF redirect hides one direction of a pod's interface, so each direction must have seen a packet. On an uplink
    one direction proves both, but only if some uplink saw a packet leave: IPsec shows packets only on arrival, after
    decryption.
    """
    seen = {packet.point for packet in _packets((*trace.controls, *trace.attempts))}
    uplinks = {point for point in seen if point.uplink}
    if not any(point.outgoing for point in uplinks):
        return seen - uplinks
    return seen | {
        CapturePoint(point.region, point.node, uplink=True, outgoing=not point.outgoing) for point in uplinks
    }


def _packets(attempts: Sequence[TraceAttempt]) -> Iterator[TracedPacket]:
    return (packet for attempt in attempts for packet in attempt.packets)
