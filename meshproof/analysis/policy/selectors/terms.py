"""Define the syntax tree of Calico selectors, with matching and canonical formatting."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TypeAlias

from meshproof.analysis.policy.sets.intervals import IntervalSet

Labels: TypeAlias = Mapping[str, str]
Predicate: TypeAlias = Callable[[Labels], bool]


@dataclass(frozen=True)
class Selector:
    """A condition on the labels of one object. Equality is structural."""

    @cached_property
    def matches(self) -> Predicate:
        """The compiled predicate over a label set."""
        return _compile(self)

    @cached_property
    def canonical(self) -> str:
        """Calico's canonical form: double quotes, sorted sets, every group in parentheses."""
        return _canonical(self)

    def map_leaves(self, transform: Callable[[Selector], Selector]) -> Selector:
        """Return a copy with `transform` applied to every leaf."""
        return transform(self)


@dataclass(frozen=True)
class All(Selector):
    """`all()`: everything."""


@dataclass(frozen=True)
class Global(Selector):
    """`global()`: always true, unless it is rewritten as part of a rule's namespaceSelector."""


@dataclass(frozen=True)
class LabelTest(Selector):
    """A test of one label."""

    key: str


@dataclass(frozen=True)
class Has(LabelTest):
    """`has(key)`: the label is present, even if empty."""


@dataclass(frozen=True)
class Comparison(LabelTest):
    """A comparison of a label value with a string."""

    text: str


class Equal(Comparison):
    """`key == "text"`."""


class NotEqual(Comparison):
    """`key != "text"`; also matches if the label is absent."""


class Contains(Comparison):
    """`key contains "text"`."""


class StartsWith(Comparison):
    """`key starts with "text"`."""


class EndsWith(Comparison):
    """`key ends with "text"`."""


@dataclass(frozen=True)
class Membership(LabelTest):
    """A set membership test of a label value."""

    values: frozenset[str]


class In(Membership):
    """`key in {"a", "b"}`; the empty set matches nothing."""


class NotIn(Membership):
    """`key not in {"a", "b"}`; also matches if the label is absent."""


@dataclass(frozen=True)
class Within(LabelTest):
    """A numeric attribute of a flow, such as its port, is one of `numbers`. Not part of Calico's selector syntax."""

    numbers: IntervalSet


@dataclass(frozen=True)
class Not(Selector):
    """`!term`."""

    term: Selector

    def map_leaves(self, transform: Callable[[Selector], Selector]) -> Selector:
        """Return a copy with `transform` applied to every leaf."""
        return Not(self.term.map_leaves(transform))


@dataclass(frozen=True)
class Group(Selector):
    """Terms joined by one Boolean operator."""

    terms: tuple[Selector, ...]

    def map_leaves(self, transform: Callable[[Selector], Selector]) -> Selector:
        """Return a copy with `transform` applied to every leaf."""
        return type(self)(tuple(term.map_leaves(transform) for term in self.terms))


class And(Group):
    """`a && b`."""


class Or(Group):
    """`a || b`."""


_OPERATORS = {
    Equal: "==",
    NotEqual: "!=",
    Contains: "contains",
    StartsWith: "starts with",
    EndsWith: "ends with",
    In: "in",
    NotIn: "not in",
    And: " && ",
    Or: " || ",
}


def _compile(selector: Selector) -> Predicate:
    match selector:
        case Has(key):
            return lambda labels: key in labels
        case Equal(key, text):
            return lambda labels: labels.get(key) == text
        case NotEqual(key, text):
            return lambda labels: labels.get(key) != text
        case Contains(key, text):
            return lambda labels: (value := labels.get(key)) is not None and text in value
        case StartsWith(key, text):
            return lambda labels: (value := labels.get(key)) is not None and value.startswith(text)
        case EndsWith(key, text):
            return lambda labels: (value := labels.get(key)) is not None and value.endswith(text)
        case In(key, values):
            return lambda labels: labels.get(key) in values
        case NotIn(key, values):
            return lambda labels: labels.get(key) not in values
        case Within(key, numbers):
            return lambda labels: int(labels[key]) in numbers
        case Not(term):
            matches = term.matches
            return lambda labels: not matches(labels)
        case And(terms):
            tests = [term.matches for term in terms]
            return lambda labels: all(test(labels) for test in tests)
        case Or(terms):
            tests = [term.matches for term in terms]
            return lambda labels: any(test(labels) for test in tests)
    return lambda labels: True


def _canonical(selector: Selector) -> str:
    match selector:
        case Has(key):
            return f"has({key})"
        case Comparison(key, text):
            return f"{key} {_OPERATORS[type(selector)]} {_quoted(text)}"
        case Membership(key, values):
            return f"{key} {_OPERATORS[type(selector)]} {{{', '.join(map(_quoted, sorted(values)))}}}"
        case Not(term):
            return f"!{term.canonical}"
        case Group(terms):
            return f"({_OPERATORS[type(selector)].join(term.canonical for term in terms)})"
        case Global():
            return "global()"
    return "all()"


def conjoin(*terms: Selector) -> Selector:
    """Return the conjunction of the terms; `all()` if there are none."""
    return terms[0] if len(terms) == 1 else And(terms) if terms else All()


def _quoted(text: str) -> str:
    return f"'{text}'" if '"' in text else f'"{text}"'
