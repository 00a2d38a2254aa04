"""Index Calico selectors and labels: which objects a selector matches, and which selectors may overlap.

Sets of objects are integer bitsets, so each selector operator is a single bitwise operation.

Two selectors that require different values of one label are disjoint. All other pairs are candidates.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import reduce
from operator import and_, or_

from meshproof.analysis.policy.selectors import label_selector
from meshproof.analysis.policy.selectors.syntax import (
    And,
    Comparison,
    Equal,
    Has,
    In,
    Labels,
    Not,
    NotEqual,
    NotIn,
    Or,
    Selector,
    conjuncts,
)
from meshproof.model.formatting import grouped

type RequiredLabels = Mapping[str, frozenset[str]]
"""The accepted values of each required label."""


class LabelIndex:
    """An index that finds the objects whose labels match a Calico selector. Bit N of a result is the Nth object."""

    def __init__(self, objects: Sequence[Labels]) -> None:
        self.universe = (1 << len(objects)) - 1
        members = grouped((pair, position) for position, labels in enumerate(objects) for pair in labels.items())
        self._by_value: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for (key, value), positions in members.items():
            self._by_value[key][value] = to_bitset(positions)
        self._by_key = {key: reduce(or_, values.values()) for key, values in self._by_value.items()}
        self._cache: dict[Selector, int] = {}

    def select(self, selector: Selector) -> int:
        """Return the bitset of matching objects."""
        selected = self._cache.get(selector)  # a single lookup, because hashing a selector visits all its terms
        if selected is None:
            selected = self._cache[selector] = self._evaluate(selector)
        return selected

    def _evaluate(self, selector: Selector) -> int:
        match selector:
            case Has(key):
                return self._by_key.get(key, 0)
            case Equal(key, operand):
                return self.values(key).get(operand, 0)
            case NotEqual(key, operand):
                return self.universe & ~self.values(key).get(operand, 0)
            case In(key, operands):
                return self._any(key, operands)
            case NotIn(key, operands):
                return self.universe & ~self._any(key, operands)
            case Comparison(key) as test:
                return self._any(key, (value for value in self.values(key) if test.matches({key: value})))
            case Not(term):
                return self.universe & ~self.select(term)
            case And(terms):
                return reduce(and_, map(self.select, terms))
            case Or(terms):
                return reduce(or_, map(self.select, terms))
        return self.universe

    def values(self, key: str) -> Mapping[str, int]:
        """Map each value of the label `key` to the bitset of the objects that have this value."""
        return self._by_value.get(key, {})

    def _any(self, key: str, operands: Iterable[str]) -> int:
        values = self.values(key)
        return reduce(or_, (values.get(operand, 0) for operand in operands), 0)


def to_bitset(positions: Iterable[int]) -> int:
    """Return the bitset with the given positions set."""
    array = bytearray()
    for position in positions:
        byte = position >> 3
        if byte >= len(array):
            array.extend(bytes(byte + 1 - len(array)))
        array[byte] |= 1 << (position & 7)
    return int.from_bytes(array, "little")


def bit_positions(members: int) -> Iterator[int]:
    """Yield the positions in a bitset in ascending order."""
    digits = f"{members:b}"[::-1]
    position = digits.find("1")
    while position >= 0:
        yield position
        position = digits.find("1", position + 1)


class OverlapIndex:
    """An index that finds the selectors which may match the same object. Bit N of a result is the Nth selector."""

    def __init__(self, required: Sequence[RequiredLabels]) -> None:
        self._universe = (1 << len(required)) - 1
        by_label = grouped(
            ((key, value), position)
            for position, labels in enumerate(required)
            for key in labels
            for value in labels[key]
        )
        self._by_label = {pair: to_bitset(positions) for pair, positions in by_label.items()}
        self._by_key: dict[str, int] = {}
        for (key, _), positions in self._by_label.items():
            self._by_key[key] = self._by_key.get(key, 0) | positions

    def candidates(self, required: RequiredLabels) -> int:
        """Return the bitset of the selectors that may match an object whose labels have the `required` values."""
        result = self._universe
        for key, values in required.items():
            compatible = reduce(or_, (self._by_label.get((key, value), 0) for value in values), 0)
            result &= compatible | ~self._by_key.get(key, 0)
        return result


def required_labels(selector: Selector | label_selector.Selector) -> RequiredLabels:
    """Map each label that a Calico or Kubernetes selector restricts to a list of values to the values it accepts."""
    if isinstance(selector, tuple):
        constraints = [(term.key, term.values) for term in selector if term.operator is label_selector.LabelOperator.IN]
    else:
        tests = (term for term in conjuncts(selector) if isinstance(term, Equal | In))
        constraints = [(test.key, test.values if isinstance(test, In) else frozenset({test.text})) for test in tests]
    result: dict[str, frozenset[str]] = {}
    for key, values in constraints:
        result[key] = result.get(key, values) & values
    return result
