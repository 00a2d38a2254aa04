"""Describe gaps, nodes, endpoints and probe outcomes in the findings of a verdict."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from analysis.core.formatting import NodeKey, name_members, qualified
from analysis.core.verdict import Finding
from analysis.facts import Endpoint, Gap, Inventory, Node, ProbeOutcome

OUTCOME_WORDS = {
    ProbeOutcome.DROPPED: "no answer",
    ProbeOutcome.REFUSED: "refused",
    ProbeOutcome.PROHIBITED: "prohibited",
}
"""What a reader is told of a probe that did not come through."""


def name_nodes(nodes: Collection[NodeKey], inventory: Inventory) -> str:
    """The nodes in words: "all 4 nodes of us-east-1", or their names where it is not all of a region."""
    return name_members(nodes, ((node.region, node.name) for node in inventory.nodes), "nodes")


def gap_findings(gaps: Iterable[Gap], *parts: str) -> list[Finding]:
    """What could not be observed, as findings of an inconclusive verdict.

    Args:
        gaps: of a family of facts.
        parts: the fields of the family that the verdict rests on; all of them, where none is named.
    """
    concerning = (gap for gap in gaps if gap.concerns(*parts))
    return [
        Finding(": ".join(filter(None, (gap.region, gap.subject))), "to be observed", gap.error) for gap in concerning
    ]


def node_gap(node: Node, what: str, gaps: Iterable[Gap]) -> Finding:
    """The finding that nothing is known of a node, with the instrument's reason where there is one."""
    reasons: Mapping[bool, list[str]] = {
        True: [gap.error for gap in gaps if node.name in gap.subject],
        False: [gap.error for gap in gaps if gap.region == node.region and node.name not in gap.subject],
    }
    reason = next(iter(reasons[True] or reasons[False]), "nothing was observed")
    return Finding(qualified((node.region, node.name)), f"{what} to be observed", reason)


def place(endpoint: Endpoint) -> str:
    """Where a probe starts or ends: "pod on us-east-1-node-2 (192.168.0.130)"."""
    node = qualified((endpoint.region, endpoint.node))
    return f"{'node' if endpoint.on_host else 'pod'} on {node} ({endpoint.address})"
