"""Parse, match and compare Kubernetes label selectors (`matchLabels` and `matchExpressions`).

An absent label satisfies `NotIn` and `DoesNotExist`. `In` requires the label even if the value is the empty string.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any

from meshproof.model.formatting import format_list


class LabelOperator(str, Enum):
    """A `matchExpressions` operator."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    DOES_NOT_EXIST = "DoesNotExist"


_OPPOSITES = {
    LabelOperator.IN: LabelOperator.NOT_IN,
    LabelOperator.NOT_IN: LabelOperator.IN,
    LabelOperator.EXISTS: LabelOperator.DOES_NOT_EXIST,
    LabelOperator.DOES_NOT_EXIST: LabelOperator.EXISTS,
}


@dataclass(frozen=True)
class LabelRequirement:
    """A constraint on one label."""

    key: str
    operator: LabelOperator
    values: frozenset[str] = frozenset()

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether the labels satisfy the requirement."""
        value = labels.get(self.key)
        if self.operator is LabelOperator.IN:
            return value in self.values
        if self.operator is LabelOperator.NOT_IN:
            return value is None or value not in self.values
        return (value is None) is (self.operator is LabelOperator.DOES_NOT_EXIST)

    @property
    def negation(self) -> LabelRequirement:
        """The requirement that matches exactly the labels that this one does not."""
        return LabelRequirement(self.key, _OPPOSITES[self.operator], self.values)

    def __str__(self) -> str:
        values = ", ".join(sorted(self.values))
        if self.operator in (LabelOperator.IN, LabelOperator.NOT_IN):
            return f"{self.key} {'in' if self.operator is LabelOperator.IN else 'not in'} ({values})"
        return f"{self.key} {'exists' if self.operator is LabelOperator.EXISTS else 'does not exist'}"


type Selector = tuple[LabelRequirement, ...]
"""A conjunction of requirements. The empty selector matches everything."""


def equals(key: str, *values: str) -> LabelRequirement:
    """Return a selector requirement that the label `key` has one of the values."""
    return LabelRequirement(key, LabelOperator.IN, frozenset(values))


def exists(key: str) -> LabelRequirement:
    """Return a selector requirement that the label `key` is present."""
    return LabelRequirement(key, LabelOperator.EXISTS)


def parse_label_selector(document: Mapping[str, Any] | None, prefix: str = "") -> Selector:
    """Parse a LabelSelector, prepending `prefix` to every key.

    Raises:
        ValueError: an operator is unknown.
    """
    document = document or {}
    equal = (equals(prefix + key, str(value)) for key, value in (document.get("matchLabels") or {}).items())
    expressions = (
        LabelRequirement(
            prefix + expression["key"],
            LabelOperator(expression["operator"]),
            frozenset(str(value) for value in expression.get("values") or ()),
        )
        for expression in document.get("matchExpressions") or ()
    )
    return (*equal, *expressions)


def matches(selector: Selector, labels: Mapping[str, str]) -> bool:
    """Return whether the labels satisfy every requirement."""
    return all(requirement.matches(labels) for requirement in selector)


def find_conflict(selector: Selector) -> str:
    """Explain why no labels can match a selector, or return "". Keys are independent, so each is checked alone."""
    for key in dict.fromkeys(requirement.key for requirement in selector):
        same_key = [requirement for requirement in selector if requirement.key == key]
        by_operator = {operator: [term for term in same_key if term.operator is operator] for operator in LabelOperator}
        present = by_operator[LabelOperator.IN] or by_operator[LabelOperator.EXISTS]
        if present and by_operator[LabelOperator.DOES_NOT_EXIST]:
            return f'the label "{key}" cannot be both present and absent'
        if not by_operator[LabelOperator.IN]:
            continue
        allowed = frozenset.intersection(*(term.values for term in by_operator[LabelOperator.IN]))
        if not allowed:
            choices = format_list([_format_values(term.values) for term in by_operator[LabelOperator.IN]])
            return f'the label "{key}" cannot simultaneously be {choices}: a label has one value'
        excluded = frozenset().union(*(term.values for term in by_operator[LabelOperator.NOT_IN]))
        if allowed <= excluded:
            return f'the label "{key}" must be {_format_values(allowed)}, which NotIn excludes'
    return ""


def implies(left: Selector, right: Selector) -> bool:
    """Return whether every label set that matches `left` also matches `right`."""
    return all(_implies_requirement(left, requirement) for requirement in right) or bool(find_conflict(left))


def _implies_requirement(selector: Selector, requirement: LabelRequirement) -> bool:
    same_key = [term for term in selector if term.key == requirement.key]
    return requirement in same_key or bool(find_conflict((*same_key, requirement.negation)))


def _format_values(values: Iterable[str]) -> str:
    return " or ".join(f'"{value}"' for value in sorted(values)) or "in an empty set"
