"""Records that qualify an observation: a fact that is missing, and the confirmation of a failure."""

from collections.abc import Iterable
from contextvars import ContextVar
from dataclasses import dataclass, fields
from typing import Any, ClassVar, cast

from meshproof.model.errors import MeshproofError, ObservationError, gap_reason
from meshproof.model.subjects import NodeRef, ObjectRef, Subject
from meshproof.model.verdict import Finding, GapReason

SELECTED_PARTS: ContextVar[frozenset[tuple[type, str]]] = ContextVar("selected_parts", default=frozenset())
"""The (family, part) pairs named in `select_gaps` since the last reset. They show what a check depends on."""


@dataclass(frozen=True)
class Gap:
    """A fact that could not be observed.

    Attributes:
        subject: the missing fact ("node us-east-1-node-2: BGP sessions").
        error: the probe or API error.
        parts: the parts of the `FactFamily` that are incomplete; empty means all.
        reason: the category of the error, such as a missing permission; `of` derives it from the error's type.
        node: the only node that it concerns, if any.
        flow: the only declared flow that it concerns, if any.
        shows_fault: the database timed out or failed, as opposed to rejecting the user or the request.
        next_check: advice on what to check if a node cannot be probed, or "". `error` ends with the same text.
    """

    region: str
    subject: str
    error: str
    parts: tuple[str, ...] = ()
    reason: GapReason | None = None
    node: str = ""
    flow: str = ""
    shows_fault: bool = False
    next_check: str = ""

    @classmethod
    def of(cls, region: str, subject: str, error: object, parts: tuple[str, ...] = (), node: str = "") -> Gap:
        """Return the record that `subject` could not be observed because of `error`, an exception or a message."""
        shows_fault = isinstance(error, MeshproofError) and error.shows_fault
        return cls(region, subject, str(error), parts, gap_reason(error), node, shows_fault=shows_fault)

    @classmethod
    def of_node(cls, region: str, node: str, what: str, error: object, parts: tuple[str, ...] = ()) -> Gap:
        """Return the record that `error` prevented observing `what` on a node. Its subject is "node NODE: WHAT"."""
        return cls.of(region, f"node {node}: {what}", error, parts, node)

    def as_finding(self) -> Finding:
        """Return the gap as a finding of a verdict, located at its node or in its region."""
        subject = self.subject
        if self.node:
            subject = Subject(f"{self.region}: {self.subject}", NodeRef(self.region, self.node))
        elif self.region:
            subject = ObjectRef(self.region, self.subject)
        return Finding(subject, "to be observed", self.error, reason=self.reason)

    def as_error(self, context: str = "") -> ObservationError:
        """Return the gap as an ObservationError with the same reason, and with `context` before its message."""
        return ObservationError(context + self.error, self.reason)


class FactFamily:
    """The base of a frozen dataclass of facts, whose field `gaps` lists what could not be observed.

    A gap can be limited to *parts* of the family: its other fields, and the names in `EXTRA_PARTS`. Any other name
    raises ValueError, in a gap and in a query. A check would otherwise overlook the gap, and be met.
    """

    EXTRA_PARTS: ClassVar[tuple[str, ...]] = ()
    """Observations that can fail separately, but have no field of their own."""

    gaps: tuple[Gap, ...]

    def __post_init__(self) -> None:
        gaps = FamilyGaps(self.gaps)
        gaps.family = type(self)
        self.require_parts(part for gap in gaps for part in gap.parts)
        object.__setattr__(self, "gaps", gaps)

    @classmethod
    def parts(cls) -> frozenset[str]:
        """Return the names of the family's parts, its fields and `EXTRA_PARTS`, to which a gap can refer."""
        names = (part.name for part in fields(cast(Any, cls)) if part.name != "gaps")
        return frozenset((*names, *cls.EXTRA_PARTS))

    @classmethod
    def require_parts(cls, names: Iterable[str]) -> None:
        """Raise ValueError unless each name is a field of this fact family or one of its `EXTRA_PARTS`."""
        if unknown := set(names) - cls.parts():
            expected = ", ".join(sorted(cls.parts()))
            raise ValueError(f"{cls.__name__} has no part {min(unknown)!r}: expected one of {expected}")

    def gaps_in(self, *parts: str) -> list[Gap]:
        """Return the gaps that affect one of these parts or the whole family. Raises ValueError for an unknown part."""
        return select_gaps(self.gaps, *parts)

    def gaps_naming(self, *parts: str) -> list[Gap]:
        """Return the gaps whose `parts` include one of these. Raises ValueError for an unknown part.

        Unlike `gaps_in`, it leaves out the gaps that name no part and so affect all facts of the family.
        """
        return [gap for gap in self.gaps_in(*parts) if gap.parts]


class FamilyGaps(tuple[Gap, ...]):
    """The tuple type of `FactFamily.gaps`. It keeps the `family` class, to validate part names even when empty."""

    family: type[FactFamily]


def select_gaps(gaps: Iterable[Gap], *parts: str) -> list[Gap]:
    """Return the gaps (unobserved facts) that affect one of the `parts` of their `FactFamily`; all if none is named.

    Raises:
        ValueError: the family has no such part.
        TypeError: parts are named, but `gaps` is not the field of a `FactFamily`.
    """
    if not parts:
        return list(gaps)
    if not isinstance(gaps, FamilyGaps):
        raise TypeError(f"to select the part {parts[0]!r}, pass the `gaps` of a FactFamily, without copying them")
    gaps.family.require_parts(parts)
    SELECTED_PARTS.set(SELECTED_PARTS.get() | {(gaps.family, part) for part in parts})
    return [gap for gap in gaps if not gap.parts or not set(parts).isdisjoint(gap.parts)]


@dataclass(frozen=True)
class Confirmation:
    """The record that a failed observation was repeated together with a positive control, such as a smaller request.

    A failure is confirmed only if it recurs while the control passes. Verdicts report both observations, so that an
    intermittent fault remains visible.

    Attributes:
        first: how the first observation failed.
        control_failure: how the control failed; "" if it passed.
    """

    first: str
    control_failure: str = ""

    def describe(self, second: str) -> str:
        """Return the text of the second observation, followed by the results of the first and of the control."""
        return f"{second} (first attempt: {self.first}; control: {self.control_failure or 'passed'})"
