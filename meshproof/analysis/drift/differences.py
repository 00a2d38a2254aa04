"""The differences between two JSON documents. `difflib` aligns the entries of lists and the lines of texts."""

import json
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from itertools import takewhile
from typing import Any

from meshproof.analysis.drift.model import ABSENT, FieldEdit

type Path = tuple[str | int, ...]

_CONTEXT = 30
"""The characters that are shown on either side of the difference in a long line."""

_MAPS = ("labels", "annotations")


@dataclass(frozen=True)
class Difference:
    """A value that differs. None stands for an absent one.

    Attributes:
        path: in the later document. For an entry that a list has lost, it ends with the position to insert it at.
    """

    path: Path
    before: Any
    after: Any


def find_differences(before: Any, after: Any, path: Path = ()) -> Iterator[Difference]:
    """Yield the differences in the order of the later document. Reverted from the last, they restore `before`."""
    if before == after:
        return
    if path and path[-1] in _MAPS:
        # Some of their keys are not stored, so an undo must never remove them whole.
        before = before or (None if after is None else {})
    if isinstance(before, dict) and isinstance(after, dict):
        for key in after | before:
            yield from find_differences(before.get(key), after.get(key), (*path, key))
    elif isinstance(before, list) and isinstance(after, list):
        for index, old, new in _align(before, after, 0, (_whole, _name)):
            yield from find_differences(old, new, (*path, index))
    elif before != after:
        yield Difference(path, before, after)


def _align(
    before: Sequence[Any], after: Sequence[Any], offset: int, keys: Sequence[Callable[[Any], Hashable]]
) -> Iterator[tuple[int, Any, Any]]:
    """Yield (position in `after`, old entry, new entry). Each of `keys` pairs what those before it left over."""
    if keys:
        matcher = SequenceMatcher(None, list(map(keys[0], before)), list(map(keys[0], after)), autojunk=False)
        for tag, first, last, start, end in matcher.get_opcodes():
            yield from _align(before[first:last], after[start:end], offset + start, () if tag == "equal" else keys[1:])
    elif len(before) == len(after):
        yield from zip(range(offset, offset + len(after)), before, after, strict=True)
    else:
        yield from ((offset, old, None) for old in before)
        yield from ((index, None, new) for index, new in enumerate(after, offset))


def _whole(entry: Any) -> str:
    return json.dumps(entry, sort_keys=True)


def _name(entry: Any) -> str:
    return _whole(entry.get("name", entry) if isinstance(entry, dict) else entry)


def describe(difference: Difference) -> Iterator[FieldEdit]:
    """Yield a difference as text: one edit or, for a text of several lines, one for each line that differs."""
    path, before, after = format_path(difference.path), difference.before, difference.after
    if not (isinstance(before, str) and isinstance(after, str)):
        yield FieldEdit(path, format_value(before), format_value(after))
        return
    old, new = ([line.strip() for line in text.splitlines()] for text in (before, after))
    if old == new or max(len(old), len(new)) < 2:
        yield FieldEdit(path, *_around_difference(before, after))
        return
    for tag, first, last, start, end in SequenceMatcher(None, old, new, autojunk=False).get_opcodes():
        if tag == "replace" and last - first == end - start:
            for line, pair in enumerate(zip(old[first:last], new[start:end], strict=True), start + 1):
                yield FieldEdit(f"{path}, line {line}", *_around_difference(*pair))
        elif tag != "equal":
            blocks = (" ".join(lines) if lines else None for lines in (old[first:last], new[start:end]))
            yield FieldEdit(f"{path}, line {start + 1}", *map(format_value, blocks))


def _around_difference(before: str, after: str) -> tuple[str, str]:
    """Return two texts without the far parts that they share, so that a short line still shows the difference."""
    head = _shared_start(before, after)
    tail = _shared_start(before[head:][::-1], after[head:][::-1])
    start, cut = (shared - _CONTEXT if shared > 2 * _CONTEXT else 0 for shared in (head, tail))
    first, second = (
        format_value("..." * bool(start) + text[start : len(text) - cut] + "..." * bool(cut))
        for text in (before, after)
    )
    return first, second


def _shared_start(first: str, second: str) -> int:
    return sum(takewhile(bool, map(str.__eq__, first, second, strict=False)))


def format_path(path: Path) -> str:
    """Format a path as `spec.ports[0].targetPort`."""
    return "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in path).removeprefix(".")


def format_value(value: Any) -> str:
    """Format a value on one line. A string has quotes only if it could be misread without them."""
    if value is None:
        return ABSENT
    if isinstance(value, str) and value not in ("", ABSENT) and value == value.strip() and value.isprintable():
        return value
    return json.dumps(value, ensure_ascii=False)
