"""Decide whether a Calico selector is satisfiable, and find labels that satisfy it.

Each literal constrains one key, so a conjunction is solved per key: the label is absent, or its value is accepted by
the product of the literals' string automata. Disjunctions are searched with DPLL. The result is exact, or undecided if
a search limit is exceeded.
"""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import count

from meshproof.analysis.policy.selectors.endpoint_labels import (
    ACCOUNT_PREFIX,
    KUBERNETES,
    NAME,
    NAMESPACE,
    NAMESPACE_PREFIX,
    ORCHESTRATOR,
    SERVICE_ACCOUNT,
)
from meshproof.analysis.policy.selectors.syntax import (
    And,
    Comparison,
    Contains,
    Equal,
    Group,
    Has,
    In,
    LabelTest,
    Not,
    NotEqual,
    NotIn,
    Or,
    Selector,
    StartsWith,
    Within,
    leaves,
)
from meshproof.analysis.policy.sets import IntervalSet

MAX_BRANCHES = 4096
"""The limit on DPLL branches per query."""

MAX_STATES = 5_000
"""The limit on product automaton states per label."""

_ALL_NUMBERS = IntervalSet(((0, 2**129),))
_DEFAULT_VALUE = "other"
_ALIASES = {f"{NAMESPACE_PREFIX}{NAME}": NAMESPACE, f"{ACCOUNT_PREFIX}{NAME}": SERVICE_ACCOUNT}

type Literals = frozenset[Selector]


class UndecidedError(Exception):
    """The search for labels that satisfy a selector exceeded its limit, so satisfiability is unknown."""


@dataclass(frozen=True)
class Solution:
    """The label values and numbers, such as ports, that satisfy a selector.

    A label that is not listed is absent. A numeric key that is not listed may have any value.

    Attributes:
        labels: one value for each label that has to be present.
        numbers: values of each numeric key; every combination of them satisfies the condition.
    """

    labels: Mapping[str, str]
    numbers: Mapping[str, IntervalSet]


def solve(*conditions: Selector) -> Solution | None:
    """Return labels and numbers that satisfy all the selectors, or None if there are none.

    Raises:
        UndecidedError: the search exceeded `MAX_BRANCHES` or `MAX_STATES`.
    """
    assignment = _search(conditions)
    if assignment is None:
        return None
    numbers = {key: allowed for key, literals in assignment.items() if (allowed := _numbers(literals))}
    labels = {
        key: _find_value(key, literals) or ""
        for key, literals in assignment.items()
        if key not in numbers and not all(literal.matches({}) for literal in literals)
    }
    return Solution(labels, numbers)


def satisfiable(selector: Selector) -> bool | None:
    """Return whether any set of labels matches a Calico selector; None if the search exceeded its limit."""
    try:
        return _search((selector,)) is not None
    except UndecidedError:
        return None


def of_objects(selector: Selector, *, network_sets: bool = True) -> Selector:
    """Return a selector narrowed to the label sets that a real pod, host endpoint or network set can have.

    Calico adds implicit labels to these objects, with two synonymous keys each for the namespace and the service
    account. The result uses one key of each pair. Reserved labels that were set manually are not considered.
    """
    unified = selector.map_leaves(
        lambda test: replace(test, key=_ALIASES.get(test.key, test.key)) if isinstance(test, LabelTest) else test
    )
    keys = sorted(selector_keys(unified))
    of_pods = [key for key in keys if key in (ORCHESTRATOR, SERVICE_ACCOUNT) or key.startswith(ACCOUNT_PREFIX)]
    of_namespaces = [key for key in keys if key == NAMESPACE or key.startswith(NAMESPACE_PREFIX)]
    if not of_pods and not of_namespaces:
        return unified
    pod = And((Has(NAMESPACE), Equal(ORCHESTRATOR, KUBERNETES)))
    cluster_scoped = Not(Or(tuple(map(Has, of_pods + of_namespaces))))
    network_set = And((Has(NAMESPACE), Not(Or(tuple(map(Has, of_pods))))))
    return And((unified, Or((pod, cluster_scoped, network_set) if network_sets else (pod, cluster_scoped))))


@lru_cache(maxsize=65536)
def satisfiable_by_objects(selector: Selector) -> bool | None:
    """Return whether any pod, network set or host endpoint could match a Calico selector; None if undecided."""
    return satisfiable(of_objects(selector))


def satisfiable_by_subjects(selector: Selector) -> bool | None:
    """Return whether any pod or host endpoint could match a Calico policy's selector; None if undecided."""
    return satisfiable(of_objects(selector, network_sets=False))


def selector_keys(selector: Selector) -> set[str]:
    """Return the keys that a selector tests."""
    return {leaf.key for leaf in leaves(selector) if isinstance(leaf, LabelTest)}


def _search(conditions: Sequence[Selector]) -> dict[str, Literals] | None:
    """Return compatible label tests, by key, that together imply all conditions; None if there are none (DPLL)."""
    stack: list[tuple[Sequence[Selector], dict[str, Literals]]] = [(conditions, {})]
    for _ in range(MAX_BRANCHES):
        if not stack:
            return None
        pending, assignment = stack.pop()
        clauses = _propagate(pending, assignment)
        if clauses is None:
            continue
        if not clauses:
            return assignment
        shortest, *rest = sorted(clauses, key=lambda clause: len(clause.terms))
        for index, term in reversed(list(enumerate(shortest.terms))):
            refuted = (Not(term) for term in shortest.terms[:index] if not isinstance(push_negation(term), Group))
            stack.append(((term, *refuted, *rest), dict(assignment)))
    raise UndecidedError


def _propagate(pending: Sequence[Selector], assignment: dict[str, Literals]) -> list[Or] | None:
    """Add the label tests that `pending` forces to `assignment`. Return the undecided ORs, or None on a conflict."""
    clauses: list[Or] = []
    queue = deque(pending)
    while queue:
        term = push_negation(queue.popleft())
        match term:
            case And(terms) | Or((_,) as terms):
                queue.extendleft(reversed(terms))
            case Or():
                clauses.append(term)
            case LabelTest(key) | Not(LabelTest(key)):
                assignment[key] = assignment.get(key, frozenset()) | {term}
                if not _is_consistent(key, assignment[key]):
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
    match term := push_negation(condition):
        case And(terms):
            return all(_may_hold(term, assignment) for term in terms)
        case Or(terms):
            return any(_may_hold(term, assignment) for term in terms)
        case LabelTest(key) | Not(LabelTest(key)):
            return key not in assignment or _is_consistent(key, assignment[key] | {term})
    return not isinstance(term, Not)


def push_negation(term: Selector) -> Selector:
    """Push a negation down one level (De Morgan's laws)."""
    match term:
        case Not(Not(inner)):
            return push_negation(inner)
        case Not(And(terms)):
            return Or(tuple(map(Not, terms)))
        case Not(Or(terms)):
            return And(tuple(map(Not, terms)))
    return term


@lru_cache(maxsize=65536)
def _is_consistent(key: str, literals: Literals) -> bool:
    """Return whether some value of one key, or its absence, passes all the tests in `literals`."""
    if (numbers := _numbers(literals)) is not None:
        return bool(numbers)
    return all(literal.matches({}) for literal in literals) or _find_value(key, literals) is not None


def _numbers(literals: Literals) -> IntervalSet | None:
    """Return the numbers that pass all tests of a numeric key, such as a port; None if the key is a label."""
    remaining = _ALL_NUMBERS
    for literal in literals:
        match literal:
            case Within(_, numbers):
                remaining &= numbers
            case Not(Within(_, numbers)):
                remaining -= numbers
            case _:
                return None
    return remaining


def _find_value(key: str, literals: Literals) -> str | None:
    """Return a label value that satisfies all literals, or None."""
    if Not(Has(key)) in literals:
        return None
    finite = [values for values in map(_exact_values, literals) if values is not None]
    for text in sorted(min(finite, key=len, default={_DEFAULT_VALUE})):
        if all(literal.matches({key: text}) for literal in literals):
            return text
    return (
        None if finite else _shortest_accepted([automaton for literal in literals for automaton in _automata(literal)])
    )


def _exact_values(literal: Selector) -> frozenset[str] | None:
    """Return the values that satisfy a literal; None if there are infinitely many."""
    match literal:
        case Equal(_, text) | Not(NotEqual(_, text)):
            return frozenset({text})
        case In(_, values) | Not(NotIn(_, values)):
            return values
    return None


@dataclass(frozen=True)
class _Automaton:
    """A DFA for one string comparison. The state is the matched length of the pattern, or -1 after a mismatch."""

    operator: type[Selector]
    pattern: str
    positive: bool

    def step(self, state: int, char: str) -> int:
        if state < 0 or (state == len(self.pattern) and self.operator in (StartsWith, Contains)):
            return state
        if self.operator in (Equal, StartsWith):
            return state + 1 if self.pattern[state : state + 1] == char else -1
        return _overlap(self.pattern, state, char)

    def accepts(self, state: int) -> bool:
        return (state == len(self.pattern)) is self.positive


def _automata(literal: Selector) -> Iterator[_Automaton]:
    positive = not isinstance(literal, Not)
    match literal.term if isinstance(literal, Not) else literal:
        case Equal(_, text):
            yield _Automaton(Equal, text, positive)
        case NotEqual(_, text):
            yield _Automaton(Equal, text, not positive)
        case In(_, values) | NotIn(_, values):
            yield from (_Automaton(Equal, text, False) for text in values)  # finite sets never get here
        case Comparison(_, text) as test:
            yield _Automaton(type(test), text, positive)


def _shortest_accepted(automata: Sequence[_Automaton]) -> str | None:
    """Return the shortest string that all automata accept, or None, by breadth-first search of their product."""
    alphabet = {char for automaton in automata for char in automaton.pattern}
    fresh = next(char for char in map(chr, count(ord("a"))) if char not in alphabet)
    start = (0,) * len(automata)
    seen = {start: ""}
    queue = deque(seen)
    while queue:
        states = queue.popleft()
        if all(automaton.accepts(state) for automaton, state in zip(automata, states, strict=True)):
            return seen[states]
        for char in (fresh, *sorted(alphabet)):
            successor = tuple(automaton.step(state, char) for automaton, state in zip(automata, states, strict=True))
            if successor not in seen:
                seen[successor] = seen[states] + char
                queue.append(successor)
        if len(seen) > MAX_STATES:
            raise UndecidedError
    return None


@lru_cache(maxsize=4096)
def _overlap(text: str, matched: int, char: str) -> int:
    """Return the length of the longest prefix of `text` with which `text[:matched] + char` ends (a KMP step)."""
    consumed = text[:matched] + char
    return next(length for length in range(min(len(consumed), len(text)), -1, -1) if consumed.endswith(text[:length]))
