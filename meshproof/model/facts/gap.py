"""Records that qualify an observation: a fact that is missing, and the confirmation of a failure."""

from __future__ import annotations

from dataclasses import dataclass

from meshproof.model.errors import ObservationError, gap_reason
from meshproof.model.verdict import GapReason


@dataclass(frozen=True)
class Gap:
    """A fact that could not be observed.

    Attributes:
        subject: the missing fact ("node us-east-1-node-2: BGP sessions").
        error: the probe or API error.
        parts: the fields of the fact family that are incomplete; empty means all.
        reason: set by `of` from the type of the error.
        node: the only node that it concerns, if any.
    """

    region: str
    subject: str
    error: str
    parts: tuple[str, ...] = ()
    reason: GapReason | None = None
    node: str = ""

    @classmethod
    def of(cls, region: str, subject: str, error: object, parts: tuple[str, ...] = (), node: str = "") -> Gap:
        """Return the gap that an exception or an error message leaves."""
        return cls(region, subject, str(error), parts, gap_reason(error), node)

    @classmethod
    def of_node(cls, region: str, node: str, what: str, error: object, parts: tuple[str, ...] = ()) -> Gap:
        """Like `of`, with the subject "node NODE: WHAT"."""
        return cls.of(region, f"node {node}: {what}", error, parts, node)

    def as_error(self, context: str = "") -> ObservationError:
        """Return an error with the same reason, for what depends on the missing fact. `context` precedes the text."""
        return ObservationError(context + self.error, self.reason)

    def concerns(self, *parts: str) -> bool:
        """Return whether the gap affects one of these fields, or any field if none is given."""
        return not (parts and self.parts) or not set(parts).isdisjoint(self.parts)


@dataclass(frozen=True)
class Repetition:
    """Marks an observation as the second one, taken beside a control because the first had failed.

    A failure is confirmed only if it repeats while the control passes. Verdicts report both observations, so that an
    intermittent fault remains visible.

    Attributes:
        first: how the first observation failed.
        control_failure: how the control failed; "" if it passed.
    """

    first: str
    control_failure: str = ""

    def describe(self, second: str) -> str:
        """Return the second observation together with the first and the control."""
        return f"{second} (first attempt: {self.first}; control: {self.control_failure or 'passed'})"
