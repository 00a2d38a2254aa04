"""The record of a fact that is missing because a probe or API request failed."""

from __future__ import annotations

from dataclasses import dataclass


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

    def concerns(self, *parts: str) -> bool:
        """Return whether the gap affects one of these fields, or any field if none is given."""
        return not (parts and self.parts) or not set(parts).isdisjoint(self.parts)
