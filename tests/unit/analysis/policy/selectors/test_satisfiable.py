"""Selector satisfiability, checked against test vectors and brute-force search."""

from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshproof.analysis.policy.selectors.satisfiable import satisfiable, satisfiable_by_objects, satisfiable_by_subjects
from meshproof.analysis.policy.selectors.syntax import (
    All,
    And,
    Contains,
    EndsWith,
    Equal,
    Global,
    Has,
    In,
    Not,
    NotEqual,
    NotIn,
    Or,
    Selector,
    StartsWith,
    conjoin,
    parse_selector,
)
from tests.unit.analysis.policy.vectors import relation_vectors, selector_vectors

KEYS = ("a", "b")
VALUES = ("", "x", "y", "xy", "xx")
LENGTH_BOUND = 6
"""Exclusive bound on the length of the label values that the brute-force search tries."""


@pytest.mark.parametrize("vector", [v for v in selector_vectors() if v["valid"]], ids=lambda vector: vector["id"])
def test_satisfiability_vectors(vector):
    assert satisfiable(parse_selector(vector["selector"])) is vector["satisfiable"]


def implies(first: Selector, second: Selector) -> bool:
    """Whether everything that `first` matches is matched by `second`."""
    return satisfiable(conjoin(first, Not(second))) is False


@pytest.mark.parametrize("vector", relation_vectors(), ids=lambda vector: vector["id"])
def test_implication_vectors(vector):
    left, right = parse_selector(vector["left"]), parse_selector(vector["right"])
    forward, backward = implies(left, right), implies(right, left)
    assert forward is vector["left_implies_right"]
    assert (forward and backward) is vector["equivalent"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('a starts with "ab" && a ends with "bc" && a != "abc"', True),
        ('a starts with "ab" && a ends with "bc" && !(a contains "c")', False),
        ('a contains "foo" && a contains "oob" && !(a contains "foob")', True),
        ('a starts with "x" && !(a contains "x")', False),
        ('has(a) && a not in {"", "a", "b"}', True),
        ('a starts with "abc" && !(a starts with "ab")', False),
        ('a contains "" && !has(a)', False),
    ],
)
def test_substring_constraints(text, expected):
    assert satisfiable(parse_selector(text)) is expected


def test_undecided_beyond_branch_limit():
    """Fourteen independent clauses precede the contradiction, which makes 2**14 branches."""
    clauses = [f'(k{i} == "x" || k{i} starts with "y")' for i in range(14)]
    contradiction = '(a == "1" || b == "1") && (a == "2" || b == "2") && (a == "3" || b == "3")'
    assert satisfiable(parse_selector(" && ".join([*clauses, contradiction]))) is None


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('projectcalico.org/orchestrator == "k8s" && !has(projectcalico.org/namespace)', False),
        ('projectcalico.org/namespace == "web" && pcns.projectcalico.org/name == "db"', False),
        ('projectcalico.org/namespace == "web" && pcns.projectcalico.org/name starts with "w"', True),
        ('pcsa.projectcalico.org/name == "x" && projectcalico.org/serviceaccount != "x"', False),
        ('!has(projectcalico.org/namespace) && pcns.team == "front"', False),
        ('has(projectcalico.org/namespace) && zone == "corp"', True),
        ('!has(projectcalico.org/namespace) && zone == "corp"', True),
    ],
)
def test_conflicts_with_implicit_labels(text, expected):
    selector = parse_selector(text)
    assert satisfiable(selector) is True
    assert satisfiable_by_objects(selector) is expected


def test_policy_cannot_select_network_set():
    selector = parse_selector("has(projectcalico.org/namespace) && !has(projectcalico.org/orchestrator)")
    assert satisfiable_by_objects(selector) is True
    assert satisfiable_by_subjects(selector) is False


keys = st.sampled_from(KEYS)
values = st.sampled_from(VALUES)
leaves = st.one_of(
    st.sampled_from([All(), Global()]),
    st.builds(Has, keys),
    *(st.builds(kind, keys, values) for kind in (Equal, NotEqual, Contains, StartsWith, EndsWith)),
    *(st.builds(kind, keys, st.frozensets(values, max_size=2)) for kind in (In, NotIn)),
)
selectors = st.recursive(
    leaves,
    lambda inner: st.one_of(
        st.builds(Not, inner),
        *(st.builds(kind, st.lists(inner, min_size=2, max_size=3).map(tuple)) for kind in (And, Or)),
    ),
    max_leaves=5,
)

WORDS = ["".join(letters) for length in range(LENGTH_BOUND) for letters in product("xyz", repeat=length)]
CHOICES = [None, *WORDS]


def brute_force(selector: Selector) -> bool:
    used = [key for key in KEYS if f"{key} " in selector.canonical or f"({key})" in selector.canonical]
    return any(
        selector.matches({key: text for key, text in zip(used, choice, strict=True) if text is not None})
        for choice in product(CHOICES if len(used) < 2 else CHOICES[:122], repeat=len(used))
    )


@settings(max_examples=150, deadline=None)
@given(selectors)
def test_agrees_with_brute_force(selector):
    assert satisfiable(selector) is brute_force(selector)


@settings(max_examples=200, deadline=None)
@given(selectors)
def test_canonical_form_round_trips(selector):
    reparsed = parse_selector(selector.canonical)
    assert implies(selector, reparsed) is implies(reparsed, selector) is True
    labels = [{}, {"a": ""}, {"a": "x"}, {"a": "xy", "b": "y"}, {"b": "xx"}]
    assert [selector.matches(label) for label in labels] == [reparsed.matches(label) for label in labels]
