"""Track which node pairs have connectivity, to distinguish a policy denial from a broken path."""

from collections.abc import Iterable

from meshproof.analysis.policy.conformance.observed import FlowResult, ObservedFlow
from meshproof.model.facts import Participant

_Location = tuple[str, int, str]
"""(region, IP family, node)."""


class WorkingPaths:
    """The ordered node pairs between which at least one probe succeeded."""

    def __init__(self, flows: Iterable[ObservedFlow]) -> None:
        self._open: set[tuple[_Location, _Location]] = set()
        for flow in flows:
            if flow.result is FlowResult.PASSED:
                source, target = _locate(flow.source), _locate(flow.target)
                self._open |= {(source, target), (source, (*target[:2], ""))}

    def is_open(self, flow: ObservedFlow) -> bool:
        """Return whether any probe succeeded between the flow's nodes.

        A target without a node, such as a cluster IP, matches any node of its region.
        """
        return (_locate(flow.source), _locate(flow.target)) in self._open


def _locate(participant: Participant) -> _Location:
    return participant.region, participant.family, participant.node
