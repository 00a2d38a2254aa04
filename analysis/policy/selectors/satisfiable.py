"""Decide whether a Calico selector is satisfiable, and find labels that satisfy it.

Each literal constrains one key, so a conjunction is solved per key: the label is absent, or its value is accepted by
the product of the literals' string automata. Disjunctions are searched with DPLL. The result is exact, or undecided if
a search limit is exceeded.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import count
from typing import TypeAlias

from analysis.policy.selectors.endpoint_labels import (
    ACCOUNT_PREFIX,
    KUBERNETES,
    NAME,
    NAMESPACE,
    NAMESPACE_PREFIX,
    ORCHESTRATOR,
    SERVICE_ACCOUNT,
)
from analysis.policy.selectors.terms import (
    And,
    Comparison,
    Contains,
    Equal,
    Group,
    Has,
    In,
    LabelTest,
    Membership,
    Not,
    NotIn,
    Or,
    Selector,
    StartsWith,
    Unequal,
    Within,
)
from analysis.policy.sets.intervals import IntervalSet

BRANCHES = 4096
"""The limit on DPLL branches per query."""

STATES = 5_000
"""The limit on product automaton states per label."""

_ALL_NUMBERS = IntervalSet(((0, 2**129),))
_ANY_TEXT = "other"

Literals: TypeAlias = frozenset[Selector]


class UndecidedError(Exception):
    """The search exceeded a limit."""


@dataclass(frozen=True)
class Solution:
    """Values that satisfy a condition. Keys that are not listed are absent or, if numeric, unconstrained.

    Attributes:
        texts: one value for each label that has to be present.
        numbers: values of each numeric key; every combination of them satisfies the condition.
    """

    texts: Mapping[str, str]
    numbers: Mapping[str, IntervalSet]


def solve(*conditions: Selector) -> Solution | None:
    """Return values that satisfy all conditions, or None if there are none.

    Raises:
        UndecidedError: the search exceeded `MAX_BRANCHES` or `MAX_STATES`.
    """
    assignment = _choose(conditions)
    if assignment is None:
        return None
    numbers = {key: allowed for key, literals in assignment.items() if (allowed := _numbers(literals))}
    labels = {
        key: _text(key, literals) or ""
        for key, literals in assignment.items()
        if key not in numbers and not all(each.matches({}) for each in literals)
    }
    return Solution(labels, numbers)


def satisfiable(selector: Selector) -> bool | None:
    """Return whether any label set matches; None if undecided."""
    try:
        return _choose((selector,)) is not None
    except UndecidedError:
        return None


@lru_cache(maxsize=65536)
def satisfiable_by_objects(selector: Selector) -> bool | None:
    """Return whether a pod, network set or host endpoint can match, given Calico's implicit labels.

    None means undecided. Reserved labels that were set manually are not considered.
    """
    results = [satisfiable(each) for each in (_as_pod(selector), _as_network_set(selector), _as_global(selector))]
    if any(results):
        return True
    return None if None in results else False


def satisfiable_by_subjects(selector: Selector) -> bool | None:
    """Return whether a pod or host endpoint, which a policy can apply to, can match; None if undecided."""
    results = [satisfiable(each) for each in (_as_pod(selector), _as_global(selector))]
    if any(results):
        return True
    return None if None in results else False


def _as_pod(selector: Selector) -> Selector:
    """Add the implicit labels of a pod, and unify the two keys for its namespace and service account names."""
    aliases = {f"{NAMESPACE_PREFIX}{NAME}": NAMESPACE, f"{ACCOUNT_PREFIX}{NAME}": SERVICE_ACCOUNT}
    return And(
        (selector.rewritten(lambda test: _renamed(test, aliases)), Has(NAMESPACE), Equal(ORCHESTRATOR, KUBERNETES))
    )


def _as_network_set(selector: Selector) -> Selector:
    unified = selector.rewritten(lambda test: _renamed(test, {f"{NAMESPACE_PREFIX}{NAME}": NAMESPACE}))
    absent = [Not(Has(key)) for key in keys_of(unified) if key in _OF_PODS or key.startswith(ACCOUNT_PREFIX)]
    return And((unified, Has(NAMESPACE), *absent))


def _as_global(selector: Selector) -> Selector:
    reserved = (NAMESPACE_PREFIX, ACCOUNT_PREFIX)
    absent = [
        Not(Has(key)) for key in keys_of(selector) if key in _OF_PODS or key == NAMESPACE or key.startswith(reserved)
    ]
    return And((selector, *absent))


_OF_PODS = (ORCHESTRATOR, SERVICE_ACCOUNT)


def _renamed(test: Selector, names: dict[str, str]) -> Selector:
    match test:
        case Comparison(key, text) if key in names:
            return type(test)(names[key], text)
        case Membership(key, values) if key in names:
            return type(test)(names[key], values)
        case Has(key) if key in names:
            return Has(names[key])
    return test


def keys_of(selector: Selector) -> set[str]:
    """Return the keys that a selector tests."""
    match selector:
        case LabelTest(key):
            return {key}
        case Not(term):
            return keys_of(term)
        case Group(terms):
            return set().union(*map(keys_of, terms))
    return set()


def _choose(conditions: Sequence[Selector]) -> dict[str, Literals] | None:
    """Find consistent literals, by key, that imply all conditions: DPLL search with unit propagation."""
    stack: list[tuple[Sequence[Selector], dict[str, Literals]]] = [(conditions, {})]
    for _ in range(BRANCHES):
        if not stack:
            return None
        pending, assignment = stack.pop()
        clauses = _assume(pending, assignment)
        if clauses is None:
            continue
        if not clauses:
            return assignment
        shortest, *rest = sorted(clauses, key=lambda clause: len(clause.terms))
        for index, term in reversed(list(enumerate(shortest.terms))):
            refuted = (Not(each) for each in shortest.terms[:index] if not isinstance(pushed(each), Group))
            stack.append(((term, *refuted, *rest), dict(assignment)))
    raise UndecidedError


def _assume(pending: Sequence[Selector], assignment: dict[str, Literals]) -> list[Or] | None:
    """Add the literals that `pending` forces to `assignment`. Return the open disjunctions, or None on a conflict."""
    clauses: list[Or] = []
    queue = deque(pending)
    while queue:
        term = pushed(queue.popleft())
        match term:
            case And(terms) | Or((_,) as terms):
                queue.extendleft(reversed(terms))
            case Or():
                clauses.append(term)
            case LabelTest(key) | Not(LabelTest(key)):
                assignment[key] = assignment.get(key, frozenset()) | {term}
                if not _possible(key, assignment[key]):
                    return None
            case Not():  # of all() or global()
                return None
    return [
        Or(tuple(term for term in clause.terms if _may_hold(term, assignment)))
        for clause in clauses
        if _may_hold(Not(clause), assignment)
    ]


def _may_hold(condition: Selector, assignment: Mapping[str, Literals]) -> bool:
    """Return False if the assignment refutes the condition. True does not prove that it is satisfiable."""
    match term := pushed(condition):
        case And(terms):
            return all(_may_hold(each, assignment) for each in terms)
        case Or(terms):
            return any(_may_hold(each, assignment) for each in terms)
        case LabelTest(key) | Not(LabelTest(key)):
            return key not in assignment or _possible(key, assignment[key] | {term})
    return not isinstance(term, Not)


def pushed(term: Selector) -> Selector:
    """Push a negation down one level (De Morgan's laws)."""
    match term:
        case Not(Not(inner)):
            return pushed(inner)
        case Not(And(terms)):
            return Or(tuple(map(Not, terms)))
        case Not(Or(terms)):
            return And(tuple(map(Not, terms)))
    return term


@lru_cache(maxsize=65536)
def _possible(key: str, literals: Literals) -> bool:
    """Return whether the literals of one key are satisfiable together."""
    if (numbers := _numbers(literals)) is not None:
        return bool(numbers)
    return all(each.matches({}) for each in literals) or _text(key, literals) is not None


def _numbers(literals: Literals) -> IntervalSet | None:
    """Return the values that satisfy all literals of a numeric key; None if the key is a label."""
    remaining = _ALL_NUMBERS
    for each in literals:
        match each:
            case Within(_, numbers):
                remaining &= numbers
            case Not(Within(_, numbers)):
                remaining -= numbers
            case _:
                return None
    return remaining


def _text(key: str, literals: Literals) -> str | None:
    """Return a label value that satisfies all literals, or None."""
    if Not(Has(key)) in literals:
        return None
    finite = [values for values in map(_exact_texts, literals) if values is not None]
    for text in sorted(min(finite, key=len, default={_ANY_TEXT})):
        if all(each.matches({key: text}) for each in literals):
            return text
    return None if finite else _some_text([automaton for each in literals for automaton in _automata(each)])


def _exact_texts(literal: Selector) -> frozenset[str] | None:
    """Return the values that satisfy a literal; None if there are infinitely many."""
    match literal:
        case Equal(_, text) | Not(Unequal(_, text)):
            return frozenset({text})
        case In(_, values) | Not(NotIn(_, values)):
            return values
    return None


@dataclass(frozen=True)
class _Automaton:
    """A DFA for one string comparison. The state is the matched length of the pattern, or -1 after a mismatch."""

    test: type[Selector]
    text: str
    wanted: bool

    def step(self, state: int, char: str) -> int:
        if state < 0 or (state == len(self.text) and self.test in (StartsWith, Contains)):
            return state
        if self.test in (Equal, StartsWith):
            return state + 1 if self.text[state : state + 1] == char else -1
        return _overlap(self.text, state, char)

    def accepts(self, state: int) -> bool:
        return (state == len(self.text)) is self.wanted


def _automata(literal: Selector) -> Iterator[_Automaton]:
    positive = not isinstance(literal, Not)
    match literal.term if isinstance(literal, Not) else literal:
        case Equal(_, text):
            yield _Automaton(Equal, text, positive)
        case Unequal(_, text):
            yield _Automaton(Equal, text, not positive)
        case In(_, values) | NotIn(_, values):
            yield from (_Automaton(Equal, text, False) for text in values)  # finite sets never get here
        case Comparison(_, text) as test:
            yield _Automaton(type(test), text, positive)


def _some_text(automata: Sequence[_Automaton]) -> str | None:
    """Return the shortest string that all automata accept, or None, by breadth-first search of their product."""
    alphabet = {char for each in automata for char in each.text}
    fresh = next(char for char in map(chr, count(ord("a"))) if char not in alphabet)
    start = (0,) * len(automata)
    seen = {start: ""}
    queue = deque(seen)
    while queue:
        states = queue.popleft()
        if all(each.accepts(state) for each, state in zip(automata, states, strict=True)):
            return seen[states]
        for char in (fresh, *sorted(alphabet)):
            successor = tuple(each.step(state, char) for each, state in zip(automata, states, strict=True))
            if successor not in seen:
                seen[successor] = seen[states] + char
                queue.append(successor)
        if len(seen) > STATES:
            raise UndecidedError
    return None


@lru_cache(maxsize=4096)
def _overlap(text: str, matched: int, char: str) -> int:
    """Return the longest prefix of `text` that is matched after one more character, as a length (KMP transition)."""
    consumed = text[:matched] + char
    return next(length for length in range(min(len(consumed), len(text)), -1, -1) if consumed.endswith(text[:length]))
