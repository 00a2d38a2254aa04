"""Decide which findings a trace is evidence for, and whether two traced losses can be one fault."""

from collections.abc import Iterable
from dataclasses import dataclass, replace

from meshproof.analysis.trace import Hop, Loss, LossKind, analyse_trace, places_of
from meshproof.analysis.ttl import usable_probes
from meshproof.judge.diagnosis.overlap import End, Extent
from meshproof.model.catalogue import Requirement
from meshproof.model.facts import ProbeOutcome
from meshproof.model.facts.trace import ProbeRole, Trace, TracedFlow
from meshproof.model.subjects import Traffic

_SERVER_PORT = {("destination port", False), ("source port", True)}
"""The header field that holds the server's port, as (field, whether the packet is the reply)."""


@dataclass(frozen=True)
class TracedLoss:
    """The hop at which a traced flow loses its packets, and the violated requirements whose probes sent that flow.

    Attributes:
        all_traffic: the other protocols are lost too. No connection between the two pods then works, from either end.
    """

    flow: TracedFlow
    loss: Loss
    requirements: tuple[str, ...]
    all_traffic: bool = False

    def is_evidence_for(self, requirement: Requirement, extent: Extent) -> bool:
        """Return whether this loss is the failure that a finding of `requirement` reports at `extent`.

        A flow is traced once, even if several checks have sent it. The trace therefore also counts for an end-to-end
        requirement that it does not list, if the finding names both nodes and a port.
        """
        if not self.is_on(extent):
            return False
        if requirement.id in self.requirements:
            return True
        names_both_nodes = len([end for end in extent.ends if end.nodes]) == 2
        names_port = any(traffic.port for traffic in extent.traffic)
        return requirement.end_to_end and names_both_nodes and names_port

    def is_on(self, extent: Extent) -> bool:
        """Return whether the lost flow matches a finding's protocol and port, and its path or nodes (`extent`)."""
        traffic = () if self.all_traffic else (Traffic(self.flow.protocol.name, self.flow.port),)
        if not extent.shares_traffic(Extent(traffic=traffic)):
            return False
        if len(extent.ends) == 2 and not extent.is_link:
            directions = [self._ends, self._ends[::-1]] if self.all_traffic else [self._ends]
            return any(all(map(End.overlaps, extent.ends, ends, strict=False)) for ends in directions)
        return bool(extent.ends) and all(any(map(end.overlaps, self._ends)) for end in extent.ends)

    def may_be_same_fault(self, other: TracedLoss) -> bool:
        """Return whether two packet losses are of the same kind, and on one link or in one cluster's nodes or pods."""
        # Rejections and drops count as one kind, because the client may never see the ICMP error: such errors are rate
        # limited, and the error for a rejected reply goes to the server.
        if (self.loss.kind is LossKind.MISROUTED) != (other.loss.kind is LossKind.MISROUTED):
            return False
        return not self._fault_domains.isdisjoint(other._fault_domains)

    @property
    def _ends(self) -> list[End]:
        return [End(end.region, frozenset(filter(None, [end.node]))) for end in (self.flow.source, self.flow.target)]

    @property
    def _fault_domains(self) -> set[object]:
        """Keys for the parts of the mesh that can be at fault. Two losses with a common key can be one fault.

        All nodes of a cluster have one key, because they have the same rules, and all its pods have another. A loss in
        the network has a key for the link to each of the two nodes, and one for the link between their regions.
        """
        places = filter(None, places_of(self.flow, self.loss))
        domains: set[object] = {(place.region, bool(place.pod)) for place in places}
        if Hop.NETWORK in self.loss.hops and not self.loss.transit_node:
            domains.update(self._ends)
            domains.add(frozenset(end.region for end in self._ends))
        return domains


def traced_losses(traces: Iterable[Trace]) -> list[TracedLoss]:
    """Return where packets are lost, for each packet trace that shows a loss.

    A packet whose server port was changed counts as lost there: any later hop may be the one that discards it.
    """
    losses = []
    for trace in traces:
        result = analyse_trace(trace)
        if loss := result.loss:
            rewrites = (change.hops for change in result.changes if (change.field, change.reply) in _SERVER_PORT)
            loss = replace(loss, hops=next(rewrites, loss.hops))
            losses.append(TracedLoss(trace.flow, loss, trace.requirements, _loses_all_traffic(trace)))
    return losses


def _loses_all_traffic(trace: Trace) -> bool:
    """Return whether the target pod answered none of the sender's TTL probes, in any protocol; False if unknown.

    This is known only if the target is a probe pod, because another pod may not answer traffic outside the traced flow.
    """
    if trace.ttl is None or trace.ttl.arrived is None:
        return False
    to_target = [probe for probe in usable_probes(trace.ttl.requests) if probe.role is not ProbeRole.PEER]
    return not any(probe.outcome is ProbeOutcome.OPEN for probe in to_target)
