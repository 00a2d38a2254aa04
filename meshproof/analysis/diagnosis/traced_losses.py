"""Decide which findings a trace is evidence for, and whether two traced losses can be one fault."""

from collections.abc import Iterable
from dataclasses import dataclass

from meshproof.analysis.trace import Hop, Loss, analyse_trace, place_of
from meshproof.model.facts.trace import Trace, TracedFlow
from meshproof.model.subjects import Location, Place


@dataclass(frozen=True)
class TracedLoss:
    """Where a flow is lost, and the violated requirements in whose facts it failed."""

    flow: TracedFlow
    loss: Loss
    requirements: tuple[str, ...]

    def is_on(self, path: Location) -> bool:
        """Return whether the path has one source and one target, and the flow runs from the first to the second."""
        return _is_end(path.places, self.flow.source) and _is_end(path.targets, self.flow.target)

    def may_be_same_fault(self, other: "TracedLoss") -> bool:
        """Return whether the flows are lost at one hop, or as by one rule that several nodes have."""
        if self._places & other._places:
            return True
        if Hop.NETWORK in self.loss.hops and Hop.NETWORK in other.loss.hops and self._nodes & other._nodes:
            return True
        one, two = self.flow, other.flow
        is_reverse = (one.source.region, one.target.region) == (two.target.region, two.source.region)
        in_one_region = bool(self._regions & other._regions)
        return (is_reverse or in_one_region) if self.loss == other.loss else (is_reverse and in_one_region)

    @property
    def _places(self) -> set[Place]:
        return {place for hop in self.loss.hops if (place := place_of(self.flow, hop))}

    @property
    def _nodes(self) -> set[Place]:
        return {Place(end.region, end.node) for end in (self.flow.source, self.flow.target)}

    @property
    def _regions(self) -> set[str]:
        """The regions in which the loss can be. The network belongs to both ends."""
        return {place.region for place in (self._nodes if Hop.NETWORK in self.loss.hops else self._places)}


def traced_losses(traces: Iterable[Trace]) -> list[TracedLoss]:
    """Return the losses of the traces that show one."""
    return [TracedLoss(each.flow, loss, each.requirements) for each in traces if (loss := analyse_trace(each).loss)]


def _is_end(places: tuple[Place, ...], end: Place) -> bool:
    return len(places) == 1 and all(
        each.region == end.region and each.node in ("", end.node) and each.pod in ("", end.pod) for each in places
    )
