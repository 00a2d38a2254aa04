"""Prefilter the selectors that may match the same object, to avoid pairwise satisfiability checks.

Two selectors that require different values of one label are disjoint. All other pairs are candidates.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import reduce
from operator import or_
from typing import TypeAlias

from meshproof.analysis.policy.selectors import label_selector
from meshproof.analysis.policy.selectors.label_index import to_bitset
from meshproof.analysis.policy.selectors.terms import And, Equal, In, Selector

RequiredLabels: TypeAlias = Mapping[str, frozenset[str]]
"""The accepted values of each required label."""


class OverlapIndex:
    """An index of selectors by required labels. Bit N of a result refers to the Nth selector."""

    def __init__(self, required: Sequence[RequiredLabels]) -> None:
        self._universe = (1 << len(required)) - 1
        by_label: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        for position, each in enumerate(required):
            for key, values in each.items():
                for value in values:
                    by_label[key, value].append(position)
        self._by_label = {pair: to_bitset(positions) for pair, positions in by_label.items()}
        self._by_key: dict[str, int] = {}
        for (key, _), positions in self._by_label.items():
            self._by_key[key] = self._by_key.get(key, 0) | positions

    def candidates(self, required: RequiredLabels) -> int:
        """Return the bitset of selectors that may overlap one with these required labels."""
        result = self._universe
        for key, values in required.items():
            compatible = reduce(or_, (self._by_label.get((key, value), 0) for value in values), 0)
            result &= compatible | ~self._by_key.get(key, 0)
        return result


def required_labels(selector: Selector | label_selector.Selector) -> RequiredLabels:
    """Return the label values that a Calico or Kubernetes selector requires."""
    if isinstance(selector, tuple):
        constraints = [(each.key, each.values) for each in selector if each.operator is label_selector.LabelOperator.IN]
    else:
        constraints = list(_value_constraints(selector))
    result: dict[str, frozenset[str]] = {}
    for key, values in constraints:
        result[key] = result.get(key, values) & values
    return result


def _value_constraints(selector: Selector) -> list[tuple[str, frozenset[str]]]:
    match selector:
        case Equal(key, value):
            return [(key, frozenset({value}))]
        case In(key, values):
            return [(key, values)]
        case And(terms):
            return [constraint for term in terms for constraint in _value_constraints(term)]
    return []
