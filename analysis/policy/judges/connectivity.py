"""Track which node pairs have connectivity, to distinguish a policy denial from a broken path."""

from __future__ import annotations

from collections.abc import Iterable

from analysis.facts import Participant
from analysis.policy.judges.observed import Fate, Tried

Place = tuple[str, str]


class Ways:
    """The ordered node pairs between which at least one probe succeeded."""

    def __init__(self, flows: Iterable[Tried]) -> None:
        self._open: set[tuple[Place, Place]] = set()
        for flow in flows:
            if flow.fate is Fate.PASSED:
                source, target = _place(flow.source), _place(flow.target)
                self._open |= {(source, target), (source, (target[0], ""))}

    def is_open(self, flow: Tried) -> bool:
        """Return whether any probe succeeded between the flow's nodes.

        A target without a node, such as a cluster IP, matches any node of its region.
        """
        return (_place(flow.source), _place(flow.target)) in self._open


def _place(participant: Participant) -> Place:
    return participant.region, participant.node
