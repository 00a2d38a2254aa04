"""Locate a loss without capture, from the ICMP errors that probes with a low TTL cause. Pure.

Linux sends "time exceeded" after it has found a route for a packet, and before its forwarding filter. That error
therefore shows that the packet has reached the node. A missing error shows nothing by itself: eBPF datapaths and cloud
routers send none, and Linux sends six at once and then one per second. A probe without an answer counts as lost only if
later probes were answered.

An IP-in-IP device copies the TTL to the outer header. If a router lies between the nodes, a probe that should expire at
the receiving node then expires at that router, whose error does not reach the pod. Probes that count their hops in an
IP option replace those (`TtlProbe.by_option`). Linux sends their error before its forwarding filter too, but whether or
not it has a route.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from ipaddress import IPv4Address

from meshproof.model.facts import ProbeOutcome
from meshproof.model.facts.trace import FULL_TTL, ProbeRole, Trace, TtlProbe, TtlProbes
from meshproof.model.formatting import grouped
from meshproof.model.layer import Layer
from meshproof.model.subjects import Place

MIN_EVIDENCE = 2
"""How many probes must agree, since any one can be lost or answered by chance."""

SIGNIFICANCE = 0.01
"""If only some packets are lost: the accepted probability that all probes with one TTL escaped the loss."""


class Position(IntEnum):
    """A part of a packet's path in one direction, from the sending pod to the receiving pod."""

    SENDING_POD = 0
    SENDING_NODE = 1
    NETWORK = 2
    RECEIVING_NODE = 3
    RECEIVING_POD = 4


@dataclass(frozen=True)
class Segment:
    """The part of the path in one direction in which packets are lost. `first` and `last` are its bounds.

    Attributes:
        layer: FIB if there is evidence of a wrong route, POLICY if there is evidence of a filter, and otherwise None.
        transit_node: a third node that sent an ICMP error.
        error: the probe whose ICMP error shows the place, if one does.
    """

    first: Position = Position.SENDING_POD
    last: Position = Position.RECEIVING_POD
    misrouted: bool = False
    layer: Layer | None = None
    transit_node: Place | None = None
    error: TtlProbe | None = None


def find_segment(trace: Trace, probes: TtlProbes) -> tuple[Segment, bool | None]:
    """Return the path segment in which TTL probes show a flow to be lost, and whether the lost packet is the reply.

    The second value is None if the direction is unknown. The request has then reached the segment: either the request
    is lost there, or its reply is lost anywhere on the way back.
    """
    if is_translated(trace):
        return Segment(), None
    flow = trace.flow
    failed = [attempt.outcome for attempt in trace.attempts if attempt.outcome is not ProbeOutcome.OPEN]
    probes = replace(probes, requests=usable_probes(probes.requests), replies=usable_probes(probes.replies))
    rate = _failure_rate(trace, probes)
    requests = _Direction(probes.requests, flow.source, flow.target, flow.target_address, rate, trace.tunnelled)
    replies = _Direction(probes.replies, flow.target, flow.source, flow.source_address, rate, trace.tunnelled)
    request, reply = requests.locate(), replies.locate()
    if request.error or ProbeOutcome.REFUSED in failed:
        return request, False
    if _ends_half_open_connection(reply):
        return reply, True
    if (probes.arrived or 0) >= MIN_EVIDENCE:
        return (reply if replies.are_lost() else Segment()), True
    if probes.arrived == 0 or request.last < Position.RECEIVING_POD:
        return request, False
    return request, None


def is_translated(trace: Trace) -> bool:
    """Return whether the TTL probes show DNAT, as for a LoadBalancer or a NodePort.

    The sign is a "time exceeded" error from the target's address: a packet does not expire at its destination, but DNAT
    gives every ICMP error that sender. The errors then locate no hop. Neither do those of the control probes, which
    have other ports and may take another path.
    """
    expired = (probe for probe in trace.ttl.requests if probe.expired and not probe.by_option) if trace.ttl else ()
    return any(probe.role is ProbeRole.FLOW and probe.sender == trace.flow.target_address for probe in expired)


def _ends_half_open_connection(reply: Segment) -> bool:
    """Return whether the reply got an ICMP error that makes the target drop the half-open TCP connection.

    The request then seems not to have arrived.
    """
    if reply.error is None or reply.error.icmp is None:
        return False
    return reply.layer is Layer.FIB or reply.error.icmp.unreachable


def usable_probes(probes: Sequence[TtlProbe]) -> tuple[TtlProbe, ...]:
    """Return the probes to use for locating a loss: normally the plain ones, which expire at a hop by their TTL.

    Other probes expire by an overflow of the IP timestamp option. These replace the plain ones for a hop that answered
    only them, provided that both kinds suffer the same packet loss.
    """
    by_ttl = [probe for probe in probes if not probe.by_option]
    by_option = [probe for probe in probes if probe.by_option]
    if not _are_treated_alike(by_ttl, by_option):
        return tuple(by_ttl)
    hops = _answering_hops(by_option) - _answering_hops(by_ttl)
    kept = [probe for probe in by_ttl if probe.ttl not in hops or probe.role is ProbeRole.PEER]
    return (*kept, *(probe for probe in by_option if probe.ttl in hops))


def _answering_hops(probes: Sequence[TtlProbe]) -> set[int]:
    return {probe.ttl for probe in probes if probe.icmp and probe.role is not ProbeRole.PEER} - {FULL_TTL}


def _are_treated_alike(plain: Sequence[TtlProbe], by_option: Sequence[TtlProbe]) -> bool:
    """Return whether probes with the IP timestamp option are lost like plain ones, while controls still pass.

    They may not be: the option shifts the ports in the packet, so a filter that reads them at a fixed offset misses.
    """
    flow, flow_with_option = _full_path(plain, ProbeRole.FLOW), _full_path(by_option, ProbeRole.FLOW)
    if min(len(flow), len(flow_with_option)) < MIN_EVIDENCE:
        return False
    loss, loss_with_option = _share_lost(flow), _share_lost(flow_with_option)
    least_loss = 1 if loss == 1 else loss / 3  # two samples of a partial loss differ by chance
    if loss_with_option < least_loss:
        return False
    controls_pass = any(map(_is_delivered, _full_path(plain, ProbeRole.CONTROL)))
    controls_pass_with_option = any(map(_is_delivered, _full_path(by_option, ProbeRole.CONTROL)))
    return controls_pass_with_option or not controls_pass


def _full_path(probes: Sequence[TtlProbe], role: ProbeRole) -> list[TtlProbe]:
    return [probe for probe in probes if probe.role is role and probe.ttl == FULL_TTL]


def _share_lost(probes: Sequence[TtlProbe]) -> float:
    return 1 - sum(map(_is_delivered, probes)) / len(probes)


def _failure_rate(trace: Trace, probes: TtlProbes) -> float:
    """Return the fraction of a flow's connection attempts that fail, including probes with a TTL known to suffice."""
    limited = [probe for probe in probes.requests if probe.role is ProbeRole.FLOW and probe.ttl < FULL_TTL]
    sufficient = {probe.ttl for probe in limited if probe.outcome is ProbeOutcome.OPEN}
    outcomes = [attempt.outcome for attempt in trace.attempts]
    outcomes += [probe.outcome for probe in limited if probe.ttl in sufficient]
    return 1 - outcomes.count(ProbeOutcome.OPEN) / len(outcomes)


class _Direction:
    """The TTL probes in one direction of a flow. `rate` is the fraction of the flow's attempts that fail."""

    def __init__(
        self,
        probes: Sequence[TtlProbe],
        sender: Place,
        receiver: Place,
        address: IPv4Address,
        rate: float,
        tunnelled: bool,
    ) -> None:
        self._probes, self._address, self._rate, self._tunnelled = probes, address, rate, tunnelled
        # If both pods are on one node, the second entry replaces the first.
        self._nodes = {
            Place(receiver.region, receiver.node): Position.RECEIVING_NODE,
            Place(sender.region, sender.node): Position.SENDING_NODE,
        }
        self._flow, self._controls, self._peer = (self._of(role) for role in ProbeRole)

    def locate(self) -> Segment:
        """Return the smallest segment of the path that the probes show to lose the packets."""
        if segment := self._misrouting() or self._rejection():
            return segment
        ttl, first = self._furthest_answer()
        segment = Segment(first, max(first, self._last_possible_position(ttl)))
        is_loop = any(probe.expired and probe.ttl == FULL_TTL for probe in self._flow)
        return replace(segment, misrouted=True, layer=Layer.FIB) if is_loop else segment

    def are_lost(self) -> bool:
        """Return whether full-TTL probes are lost in this direction. If not, low-TTL ones cannot locate the fault."""
        probes = _full_path(self._flow, ProbeRole.FLOW)
        return not any(map(_is_delivered, probes)) or _count_missing(probes, _is_delivered) >= MIN_EVIDENCE

    def _of(self, role: ProbeRole) -> list[TtlProbe]:
        return [probe for probe in self._probes if probe.role is role]

    def _position(self, probe: TtlProbe) -> Position | None:
        """Return where the probe's ICMP error came from; None if there was none, or if that is unknown."""
        if probe.sender == self._address:
            return Position.RECEIVING_POD
        if probe.sender is None:
            return None
        if probe.node is None:  # a router
            return Position.NETWORK
        if not probe.node.node:  # only the cluster is known
            return None
        return self._nodes.get(probe.node, Position.NETWORK)

    def _at(self, probe: TtlProbe) -> Segment:
        """Return the sender of a probe's ICMP error as a segment. Its `_position` must be known."""
        position = self._position(probe)
        assert position is not None
        return Segment(position, position, transit_node=probe.node if position is Position.NETWORK else None)

    def _misrouting(self) -> Segment | None:
        """Return, as a segment, the node that misrouted the flow; None if there is no sign of that.

        A node misroutes if it forwards a packet that it should deliver, or sends one outside the tunnel.
        """
        previous = Segment(Position.SENDING_NODE, Position.SENDING_NODE)
        for probe in sorted(self._flow, key=lambda probe: probe.ttl):
            position = self._position(probe)
            if position in (None, Position.RECEIVING_POD):
                continue
            sent_on = previous.first is Position.RECEIVING_NODE and position is not Position.RECEIVING_NODE
            expired_beyond_receiver = sent_on and probe.expired
            if expired_beyond_receiver or self._is_outside_tunnel(probe):
                return replace(previous, misrouted=True, layer=Layer.FIB, error=probe)
            previous = self._at(probe)
        return None

    def _is_outside_tunnel(self, probe: TtlProbe) -> bool:
        """Return whether a router answered a probe that should have been in a tunnel.

        A router cannot see the TTL of a tunnelled packet, so its answer shows that the probe was not encapsulated.
        The result is False if routers also answer the sender's other traffic (control probes), and that is delivered.
        """
        if probe.node or not self._tunnelled:
            return False
        routers_answer_controls = any(probe.expired and not probe.node for probe in self._controls)
        return not (routers_answer_controls and any(map(_is_delivered, self._controls)))

    def _rejection(self) -> Segment | None:
        """Return the hop that rejected the flow with ICMP "destination unreachable"; None if none is known to.

        Errors for the control probes count too, unless a control probe was delivered. A route that rejects packets does
        so for all protocols, but its errors are rate limited, and the control probes may receive them all.
        """
        candidates = list(self._flow)
        controls = _full_path(self._controls, ProbeRole.CONTROL)
        if not any(map(_is_delivered, controls)):
            candidates += filter(self._may_be_from_route, controls)
        for probe in filter(_is_rejected, candidates):
            if self._position(probe) is not None:
                return replace(self._at(probe), layer=self._layer_of(probe), error=probe)
        return None

    def _may_be_from_route(self, error: TtlProbe) -> bool:
        """Return whether a route, and not a filter, may have sent an ICMP error.

        A filter can send the same code as a `prohibit` route. That code came from a filter if another probe's TTL ran
        out at the same node, because such a route rejects a packet before its TTL is checked.
        """
        if error.icmp is None:
            return False
        if error.icmp.filtered and error.icmp.code == _PROHIBIT_ROUTE:
            return not self._expired_at(error.sender)
        return error.icmp.unreachable

    def _expired_at(self, sender: IPv4Address | None) -> list[TtlProbe]:
        return [probe for probe in self._flow if probe.expired and probe.sender == sender]

    def _layer_of(self, error: TtlProbe) -> Layer | None:
        """Return FIB if a route sent an ICMP error, POLICY if a filter did, and None if that is unknown.

        Both can send the same codes. A route does so before the TTL is checked, and a filter afterwards.
        """
        assert error.icmp is not None
        if any(not probe.by_option for probe in self._expired_at(error.sender)):
            # "Unreachable" can also mean that a neighbour does not answer ARP.
            return None if error.icmp.unreachable else Layer.POLICY
        if error.icmp.unreachable:
            all_protocols_fail = not any(map(_is_delivered, self._controls))
            return Layer.FIB if all_protocols_fail or self._rejects_before_ttl(error.sender) else None
        return None if error.icmp.code == _PROHIBIT_ROUTE else Layer.POLICY

    def _rejects_before_ttl(self, sender: IPv4Address | None) -> bool:
        """Return whether a hop has rejected a probe whose TTL would have run out there."""
        last_hop = max((probe.ttl for probe in self._flow if probe.expired and not probe.by_option), default=0)
        rejected = filter(_is_rejected, self._flow)
        return any(probe.sender == sender and probe.ttl == last_hop + 1 for probe in rejected)

    def _furthest_answer(self) -> tuple[int, Position]:
        """Return the highest TTL with which the flow is known to reach a hop, and that hop."""
        furthest = 0, Position.SENDING_POD
        by_ttl = grouped((probe.ttl, probe) for probe in self._flow if probe.ttl < FULL_TTL)
        for ttl, probes in sorted(by_ttl.items()):
            senders = [self._position(probe) for probe in probes if probe.expired]
            positions = [position for position in senders if position is not None]
            if positions and self._avoid_loss(probes, _has_expired):
                furthest = ttl, max(furthest[1], min(positions))
        return furthest

    def _last_possible_position(self, reached_ttl: int) -> Position:
        """Return the furthest position on the path at which the flow's packets may be lost.

        Only probes with a TTL above `reached_ttl`, which the flow is known to survive, count. If a node answers other
        probes but not those of the flow, the flow is lost at that node or before it.
        """
        own = [probe for probe in self._probes if probe.role is not ProbeRole.PEER]
        by_ttl = grouped((probe.ttl, probe) for probe in own if reached_ttl < probe.ttl < FULL_TTL)
        silent = []
        for probes in filter(_flow_is_unanswered, by_ttl.values()):
            silent.append({self._position(probe) for probe in probes if probe.expired})
        if {Position.SENDING_NODE} in silent:
            return Position.SENDING_NODE
        if {Position.RECEIVING_NODE} in silent:
            return Position.NETWORK if self._receiver_admits_such_traffic() else Position.RECEIVING_NODE
        return Position.RECEIVING_POD

    def _receiver_admits_such_traffic(self) -> bool:
        """Return whether the receiving node accepts both the sender's other traffic and this flow from a third node.

        If so, it is assumed that the node does not drop the flow before routing it, which would cause no ICMP error.
        """
        return self._reach_receiver(self._controls, self._avoid_loss) and self._reach_receiver(self._peer, _all_pass)

    def _reach_receiver(self, probes: Sequence[TtlProbe], test: Callable[[Sequence[TtlProbe], _Test], bool]) -> bool:
        def reaches(probe: TtlProbe) -> bool:
            return _is_delivered(probe) or self._position(probe) is Position.RECEIVING_NODE

        if self._rate == 1:
            return any(map(reaches, probes))
        return test([probe for probe in probes if probe.ttl == FULL_TTL], reaches)

    def _avoid_loss(self, probes: Sequence[TtlProbe], is_answered: _Test) -> bool:
        """Return whether so many probes were answered that they cannot suffer the flow's rate of packet loss."""
        answered = sum(map(is_answered, probes))
        if self._rate == 1:
            return answered > 0
        return _all_pass(probes, is_answered) and (1 - self._rate) ** answered < SIGNIFICANCE


_Test = Callable[[TtlProbe], bool]

_PROHIBIT_ROUTE = 13
"""The code of "communication administratively prohibited", which a route of the type `prohibit` sends too."""


def _all_pass(probes: Sequence[TtlProbe], is_answered: _Test) -> bool:
    return any(map(is_answered, probes)) and not _count_missing(probes, is_answered)


def _flow_is_unanswered(probes: Sequence[TtlProbe]) -> bool:
    """Return whether a hop ignores only the traced flow, judging by `probes`, which all have the TTL of that hop.

    It does if the flow's probes were dropped or reset, while later probes got "time exceeded". The later errors show
    that the hop does answer, and that its ICMP rate limit had not been reached.
    """
    answers = [index for index, probe in enumerate(probes) if probe.expired]
    if len(answers) < MIN_EVIDENCE:
        return False
    earlier = [probe for probe in probes[: answers[-MIN_EVIDENCE]] if probe.role is ProbeRole.FLOW]
    return sum(map(_is_stopped, earlier)) >= MIN_EVIDENCE


def _count_missing(probes: Sequence[TtlProbe], is_answered: _Test) -> int:
    """Count the unanswered probes before the last answered one. A rate limit explains those after it."""
    answered = [index for index, probe in enumerate(probes) if is_answered(probe)]
    return answered[-1] + 1 - len(answered) if answered else 0


def _has_expired(probe: TtlProbe) -> bool:
    return probe.expired


def _is_delivered(probe: TtlProbe) -> bool:
    return probe.outcome in (ProbeOutcome.OPEN, ProbeOutcome.REFUSED)


def _is_rejected(probe: TtlProbe) -> bool:
    return probe.outcome is ProbeOutcome.PROHIBITED and not probe.expired


def _is_stopped(probe: TtlProbe) -> bool:
    """Return whether a probe that should have expired was dropped, or reset by a filter."""
    return probe.outcome in (ProbeOutcome.DROPPED, ProbeOutcome.REFUSED)
