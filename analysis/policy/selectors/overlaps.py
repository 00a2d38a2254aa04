"""Which of many selectors may select the same object as another one: all others need no closer look.

Told by the values that selectors demand of labels, which is what most of them do. Two that demand different values of
one label have nothing in common; of the rest it is left open.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import reduce
from operator import or_
from typing import TypeAlias

from analysis.policy.selectors import label_selector
from analysis.policy.selectors.label_index import bits
from analysis.policy.selectors.terms import And, Equal, In, Selector

Demands: TypeAlias = Mapping[str, frozenset[str]]
"""Labels, and the values of which each must have one."""


class Overlaps:
    """Selectors by their demands. They are numbered by their place in the sequence."""

    def __init__(self, demands: Sequence[Demands]) -> None:
        self._everybody = (1 << len(demands)) - 1
        demanding: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        for number, each in enumerate(demands):
            for key, values in each.items():
                for value in values:
                    demanding[key, value].append(number)
        self._demanding = {pair: bits(numbers) for pair, numbers in demanding.items()}
        self._choosy: dict[str, int] = {}
        for (key, _), numbers in self._demanding.items():
            self._choosy[key] = self._choosy.get(key, 0) | numbers

    def near(self, demands: Demands) -> int:
        """Those that may select what a selector with these demands selects, as bits."""
        found = self._everybody
        for key, values in demands.items():
            alike = reduce(or_, (self._demanding.get((key, value), 0) for value in values), 0)
            found &= alike | ~self._choosy.get(key, 0)
        return found


def demands_of(selector: Selector | label_selector.Selector) -> Demands:
    """The demands of a selector of Calico, or of one of the API's."""
    if isinstance(selector, tuple):
        wanted = [(each.key, each.values) for each in selector if each.operator is label_selector.Operator.IN]
    else:
        wanted = list(_wanted(selector))
    found: dict[str, frozenset[str]] = {}
    for key, values in wanted:
        found[key] = found.get(key, values) & values
    return found


def _wanted(selector: Selector) -> list[tuple[str, frozenset[str]]]:
    match selector:
        case Equal(key, text):
            return [(key, frozenset({text}))]
        case In(key, texts):
            return [(key, texts)]
        case And(terms):
            return [wanted for term in terms for wanted in _wanted(term)]
    return []
