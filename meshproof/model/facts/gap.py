"""The record of a fact that is missing because a probe or API request failed."""

from __future__ import annotations

import re
from dataclasses import dataclass

from meshproof.model.verdict import GapReason


@dataclass(frozen=True)
class Gap:
    """A fact that could not be observed.

    Attributes:
        subject: the missing fact ("node us-east-1-node-2: BGP sessions").
        error: the probe or API error.
        parts: the fields of the fact family that are incomplete; empty means all.
    """

    region: str
    subject: str
    error: str
    parts: tuple[str, ...] = ()
    reason: GapReason | None = None

    def names_node(self, region: str, node: str) -> bool:
        """Return whether the subject names this node, rather than one whose name contains it."""
        return self.region == region and bool(re.search(rf"(?<![\w.-]){re.escape(node)}(?![\w.-])", self.subject))

    def concerns(self, *parts: str) -> bool:
        """Return whether the gap affects one of these fields, or any field if none is given."""
        return not (parts and self.parts) or not set(parts).isdisjoint(self.parts)
