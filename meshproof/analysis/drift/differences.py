"""The differences between two JSON documents. `difflib` aligns the entries of lists and the lines of texts."""

import json
from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from difflib import SequenceMatcher
from itertools import pairwise, takewhile
from typing import Any

from meshproof.analysis.drift.model import ABSENT, UNKNOWN, FieldEdit

type Path = tuple[str | int, ...]

_CONTEXT = 30
"""The characters that are shown on either side of the difference in a long line."""

_MAX_VALUE = 600
"""The characters that are shown of a value."""

_MAX_STEPS = 1_000_000
"""The work above which two sequences are not aligned, and differ as a whole. `difflib` can take quadratic time."""

_MAPS = ("labels", "annotations")


@dataclass(frozen=True)
class Difference:
    """A value that differs. None stands for an absent one.

    Attributes:
        path: in the later document. For an entry that a list has lost, it ends with the position to insert it at.
        variable: the `name` beside a `value`, as of an environment variable; or "".
    """

    path: Path
    before: Any
    after: Any
    variable: str = ""


def find_differences(
    before: Any, after: Any, path: Path = (), synced: tuple[Collection[str], Collection[str]] = ((), ())
) -> Iterator[Difference]:
    """Yield the differences in the order of the later document. Reverted from the last, they restore `before`.

    `synced` has, for each document, the addresses to pass over in lists. They count in a list that has become empty or
    was so, because that can match everything.
    """
    if before == after:
        return
    if path and path[-1] in _MAPS:
        # Some of their keys are not stored, so an undo must never remove them whole.
        before = before or (None if after is None else {})
    if isinstance(before, dict) and isinstance(after, dict):
        for key in after | before:
            variable = str(after.get("name", "")) if key == "value" else ""
            found = find_differences(before.get(key), after.get(key), (*path, key), synced)
            yield from (replace(entry, variable=variable) for entry in found) if variable else found
    elif isinstance(before, list) and isinstance(after, list):
        ignored = synced if before and after else ((), ())
        old = [entry for entry in before if host_entry(entry) not in ignored[0]]
        positions = [index for index, entry in enumerate(after) if host_entry(entry) not in ignored[1]]
        new = [after[index] for index in positions]
        if _is_scattered(list(map(_whole, old)), list(map(_whole, new))):
            yield Difference(path, before, after)
            return
        positions.append(len(after))
        for index, first, second in _align(old, new, 0, (_whole, _name)):
            yield from find_differences(first, second, (*path, positions[index]), synced)
    elif before != after:
        yield Difference(path, before, after)


def host_entry(entry: Any) -> str:
    """Return the address of an entry of an address list, in Calico's, Cilium's or Kubernetes' syntax; or ""."""
    if isinstance(entry, dict):
        return host_entry(entry.get("ipBlock") or entry.get("cidr"))
    return entry if isinstance(entry, str) else ""


def _is_scattered(before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether two long sequences differ in too many places to be aligned. Each place costs a pass over them."""
    shared, neighbours = set(before) & set(after), set(pairwise(before))
    places = sum(pair[1] in shared and pair not in neighbours for pair in pairwise(after))
    return places * len(after) > _MAX_STEPS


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
    if difference.variable:
        path += f" ({format_value(difference.variable)})"
    if not (isinstance(before, str) and isinstance(after, str)):
        texts = _on_one_line(before), _on_one_line(after)
        if texts[0] == texts[1]:  # such as 53 and "53"
            texts = _whole(before), _whole(after)
        yield FieldEdit(path, *(map(format_value, (before, after)) if ABSENT in texts else _around_difference(*texts)))
        return
    old, new = ([line.strip() for line in text.splitlines()] for text in (before, after))
    if old == new or max(len(old), len(new)) < 2 or _is_scattered(old, new):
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
    keys = (f"[{key}]" if isinstance(key, int) else f".{format_value(key)}" for key in path)
    return "".join(keys).removeprefix(".")


def format_value(value: Any) -> str:
    """Format a value, or the start of a long one, on one line. A string has quotes only if it could be misread."""
    text = _on_one_line(value)
    return text if len(text) <= _MAX_VALUE else f"{text[:_MAX_VALUE]}..."


def _on_one_line(value: Any) -> str:
    if value is None:
        return ABSENT
    if isinstance(value, str) and value not in ("", ABSENT, UNKNOWN) and value == value.strip() and value.isprintable():
        return value
    return json.dumps(value, ensure_ascii=False)
