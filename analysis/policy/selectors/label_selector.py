"""Parse, match and compare Kubernetes label selectors (`matchLabels` and `matchExpressions`).

An absent label satisfies `NotIn` and `DoesNotExist`. `In` requires the label even if the value is the empty string.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any, TypeAlias

from analysis.core.formatting import listed


class Operator(str, Enum):
    """A `matchExpressions` operator."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    ABSENT = "DoesNotExist"


_OPPOSITES = {
    Operator.IN: Operator.NOT_IN,
    Operator.NOT_IN: Operator.IN,
    Operator.EXISTS: Operator.ABSENT,
    Operator.ABSENT: Operator.EXISTS,
}


@dataclass(frozen=True)
class Requirement:
    """A constraint on one label."""

    key: str
    operator: Operator
    values: frozenset[str] = frozenset()

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether the labels satisfy the requirement."""
        value = labels.get(self.key)
        if self.operator is Operator.IN:
            return value in self.values
        if self.operator is Operator.NOT_IN:
            return value is None or value not in self.values
        return (value is None) is (self.operator is Operator.ABSENT)

    @property
    def negation(self) -> Requirement:
        """The logical complement."""
        return Requirement(self.key, _OPPOSITES[self.operator], self.values)

    def __str__(self) -> str:
        values = ", ".join(sorted(self.values))
        if self.operator in (Operator.IN, Operator.NOT_IN):
            return f"{self.key} {'in' if self.operator is Operator.IN else 'not in'} ({values})"
        return f"{self.key} {'exists' if self.operator is Operator.EXISTS else 'does not exist'}"


Selector: TypeAlias = tuple[Requirement, ...]
"""A conjunction of requirements. The empty selector matches everything."""


def equals(key: str, *values: str) -> Requirement:
    """Require a label to have one of the values."""
    return Requirement(key, Operator.IN, frozenset(values))


def exists(key: str) -> Requirement:
    """Require a label to be present."""
    return Requirement(key, Operator.EXISTS)


def read_selector(document: Mapping[str, Any] | None, prefix: str = "") -> Selector:
    """Parse a LabelSelector, prepending `prefix` to every key.

    Raises:
        ValueError: an operator is unknown.
    """
    document = document or {}
    equal = (equals(prefix + key, str(value)) for key, value in (document.get("matchLabels") or {}).items())
    expressions = (
        Requirement(
            prefix + each["key"],
            Operator(each["operator"]),
            frozenset(str(value) for value in each.get("values") or ()),
        )
        for each in document.get("matchExpressions") or ()
    )
    return (*equal, *expressions)


def matches(selector: Selector, labels: Mapping[str, str]) -> bool:
    """Return whether the labels satisfy every requirement."""
    return all(requirement.matches(labels) for requirement in selector)


def conflict(selector: Selector) -> str:
    """Explain why a selector is unsatisfiable, or return "". Keys are independent, so the per-key check is exact."""
    for key in dict.fromkeys(requirement.key for requirement in selector):
        same_key = [requirement for requirement in selector if requirement.key == key]
        by_operator = {operator: [each for each in same_key if each.operator is operator] for operator in Operator}
        present = by_operator[Operator.IN] or by_operator[Operator.EXISTS]
        if present and by_operator[Operator.ABSENT]:
            return f'the label "{key}" cannot be both present and absent'
        if not by_operator[Operator.IN]:
            continue
        allowed = frozenset.intersection(*(each.values for each in by_operator[Operator.IN]))
        if not allowed:
            choices = listed([_choice(each.values) for each in by_operator[Operator.IN]])
            return f'the label "{key}" cannot simultaneously be {choices}: a label has one value'
        excluded = frozenset().union(*(each.values for each in by_operator[Operator.NOT_IN]))
        if allowed <= excluded:
            return f'the label "{key}" must be {_choice(allowed)}, which NotIn excludes'
    return ""


def implies(left: Selector, right: Selector) -> bool:
    """Return whether every label set that matches `left` also matches `right`."""
    return all(_settles(left, requirement) for requirement in right) or bool(conflict(left))


def _settles(selector: Selector, requirement: Requirement) -> bool:
    same_key = [each for each in selector if each.key == requirement.key]
    return requirement in same_key or bool(conflict((*same_key, requirement.negation)))


def _choice(values: Iterable[str]) -> str:
    return " or ".join(f'"{value}"' for value in sorted(values)) or "in an empty set"
