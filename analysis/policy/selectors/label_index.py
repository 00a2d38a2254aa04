"""Evaluate Calico selectors over many objects with an inverted label index.

Sets of objects are integer bitsets, so each selector operator is a single bitwise operation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import reduce
from operator import and_, or_

from analysis.policy.selectors.terms import And, Comparison, Equal, Has, In, Labels, Not, NotIn, Or, Selector, Unequal


class LabelIndex:
    """An index of label sets. Bit N of a result refers to the Nth object."""

    def __init__(self, objects: Sequence[Labels]) -> None:
        self.everything = (1 << len(objects)) - 1
        members: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        for position, labels in enumerate(objects):
            for pair in labels.items():
                members[pair].append(position)
        self._with: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for (key, value), positions in members.items():
            self._with[key][value] = bits(positions)
        self._having = {key: reduce(or_, values.values()) for key, values in self._with.items()}
        self._selected: dict[Selector, int] = {}

    def select(self, selector: Selector) -> int:
        """Return the bitset of matching objects."""
        if selector not in self._selected:
            self._selected[selector] = self._evaluate(selector)
        return self._selected[selector]

    def _evaluate(self, selector: Selector) -> int:
        match selector:
            case Has(key):
                return self._having.get(key, 0)
            case Equal(key, operand):
                return self.values(key).get(operand, 0)
            case Unequal(key, operand):
                return self.everything & ~self.values(key).get(operand, 0)
            case In(key, operands):
                return self._any(key, operands)
            case NotIn(key, operands):
                return self.everything & ~self._any(key, operands)
            case Comparison(key) as test:
                return self._any(key, (value for value in self.values(key) if test.matches({key: value})))
            case Not(term):
                return self.everything & ~self.select(term)
            case And(terms):
                return reduce(and_, map(self.select, terms))
            case Or(terms):
                return reduce(or_, map(self.select, terms))
        return self.everything

    def values(self, key: str) -> Mapping[str, int]:
        """Return the bitset of objects for each value of a label."""
        return self._with.get(key, {})

    def _any(self, key: str, operands: Iterable[str]) -> int:
        values = self.values(key)
        return reduce(or_, (values.get(operand, 0) for operand in operands), 0)


def bits(positions: Iterable[int]) -> int:
    """Return the bitset with the given positions set."""
    array = bytearray()
    for position in positions:
        byte = position >> 3
        if byte >= len(array):
            array.extend(bytes(byte + 1 - len(array)))
        array[byte] |= 1 << (position & 7)
    return int.from_bytes(array, "little")


def numbers_of(members: int) -> Iterator[int]:
    """Yield the positions in a bitset in ascending order."""
    digits = f"{members:b}"[::-1]
    position = digits.find("1")
    while position >= 0:
        yield position
        position = digits.find("1", position + 1)
