"""Explain why a Calico selector is unsatisfiable."""

from itertools import combinations

from meshproof.analysis.policy.selectors.satisfiable import push_negation, satisfiable
from meshproof.analysis.policy.selectors.terms import (
    And,
    Contains,
    EndsWith,
    Equal,
    Has,
    In,
    LabelTest,
    Not,
    NotEqual,
    NotIn,
    Or,
    Selector,
    StartsWith,
    conjoin,
)
from meshproof.model.formatting import format_list


def explain_conflict(selector: Selector) -> str:
    """Describe the smallest contradiction, of up to three terms, in an unsatisfiable selector."""
    literals = _conjuncts(selector)
    if literals is None:
        return f"no label set satisfies {selector.canonical}"
    for size in (1, 2, 3):
        for subset in combinations(literals, size):
            if satisfiable(conjoin(*subset)) is False:
                return _describe_conflict(subset)
    return f"no label set satisfies {selector.canonical}"


def _conjuncts(selector: Selector) -> list[Selector] | None:
    """Flatten a conjunction into literals; None if it contains a disjunction."""
    match push_negation(selector):
        case And(terms):
            parts = [_conjuncts(term) for term in terms]
            return None if None in parts else [literal for part in parts if part for literal in part]
        case Or():
            return None
        case literal:
            return [literal]


def _describe_conflict(literals: tuple[Selector, ...]) -> str:
    match literals:
        case (Equal(key, first), Equal(_, second)):
            return f'the label {key} cannot be both "{first}" and "{second}": a label has one value'
        case (In(key, _),):
            return f"the label {key} is compared with an empty set"
        case (LabelTest(key), *_) | (Not(LabelTest(key)), *_):
            constraints = [_describe_literal(literal) for literal in literals]
            return f"the label {key} cannot simultaneously {' and '.join(constraints)}"
    return f"{conjoin(*literals).canonical} matches nothing"


def _describe_literal(literal: Selector) -> str:
    """Describe a literal as a verb phrase."""
    match literal:
        case Equal(_, value) | Not(NotEqual(_, value)):
            return f'be "{value}"'
        case NotEqual(_, value) | Not(Equal(_, value)):
            return f'differ from "{value}"'
        case In(_, values) | Not(NotIn(_, values)):
            return f"be one of {_quoted(values)}"
        case NotIn(_, values) | Not(In(_, values)):
            return f"be none of {_quoted(values)}"
        case Has():
            return "be present"
        case Not(Has()):
            return "be absent"
        case Contains(_, value):
            return f'contain "{value}"'
        case Not(Contains(_, value)):
            return f'not contain "{value}"'
        case StartsWith(_, value):
            return f'start with "{value}"'
        case Not(StartsWith(_, value)):
            return f'not start with "{value}"'
        case EndsWith(_, value):
            return f'end with "{value}"'
        case Not(EndsWith(_, value)):
            return f'not end with "{value}"'
    return literal.canonical


def _quoted(values: frozenset[str]) -> str:
    return format_list([f'"{value}"' for value in sorted(values)]) or "no values"
