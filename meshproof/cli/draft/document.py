"""Values with their origin, and their rendering as commented YAML."""

import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from textwrap import wrap
from typing import Any

import yaml

COMMENT_COLUMN = 40


@dataclass(frozen=True)
class Entry:
    """A value of plain YAML types and its line comment. None stands for a value that the user must enter."""

    value: Any
    comment: str = ""


type Entries = dict[str, Entry]

MISSING = Entry(None, "TODO: could not be determined")


def observed(value: object, source: str) -> Entry:
    """Return a YAML entry with the comment "observed: SOURCE", for a value that was read from the clusters."""
    return Entry(value, f"observed: {source}")


def estimated(value: object, basis: str) -> Entry:
    """Return a YAML entry with the comment "estimated: BASIS", for a value that the API does not expose."""
    return Entry(value, f"estimated: {basis}")


def assumed(value: object, reason: str) -> Entry:
    """Return a YAML entry with the comment "assumed: REASON", for a value that does not come from the clusters."""
    return Entry(value, f"assumed: {reason}")


def merge(by_context: Mapping[str, Entries]) -> Entries:
    """Merge the clusters' entries into one mapping, in which each key has its most common value.

    The entry's comment names the clusters with a different value. Clusters that lack a key are ignored for it.
    """
    merged = {}
    for key in dict.fromkeys(key for entries in by_context.values() for key in entries):
        found = {context: entries[key] for context, entries in by_context.items() if key in entries}
        values = [entry.value for entry in found.values()]
        entry = list(found.values())[values.index(max(values, key=values.count))]
        others = (
            f"; DIFFERS in {name}: {_flow(other.value)}" for name, other in found.items() if other.value != entry.value
        )
        merged[key] = replace(entry, comment=entry.comment + "".join(others))
    return merged


def one_line(text: str) -> str:
    """Replace control characters, which YAML rejects, and line breaks, which include U+0085 and U+2028, with spaces."""
    return " ".join("".join(char if char.isprintable() else " " for char in text).split())


def comment(text: str) -> list[str]:
    """Wrap text as comment lines."""
    text = one_line(text)
    return wrap(text, 120, initial_indent="# ", subsequent_indent="# ", break_on_hyphens=False, break_long_words=False)


def render(node: Mapping[str, Any] | list[Any], indent: str = "") -> Iterator[str]:
    """Yield the lines of nested mappings and lists whose leaves are entries. A string in a list is a comment."""
    items = [("-", child) for child in node] if isinstance(node, list) else [(f"{key}:", node[key]) for key in node]
    for prefix, child in items:
        if isinstance(child, Entry):
            line = f"{indent}{prefix} {'' if child.value is None else _flow(child.value)}"
            yield f"{line:<{COMMENT_COLUMN}}  # {one_line(child.comment)}" if child.comment else line
        elif isinstance(child, str):
            yield f"{indent}# {child}"
        elif prefix == "-":
            first, *rest = render(child, f"{indent}  ")
            yield from (f"{indent}- {first.lstrip()}", *rest)
        elif child:
            yield from (f"{indent}{prefix}", *render(child, f"{indent}  "))


def _flow(value: object, style: str | None = None) -> str:
    text = yaml.safe_dump([value], default_flow_style=True, default_style=style, sort_keys=False, width=sys.maxsize)
    text = text.strip()[1:-1]
    return _flow(value, '"') if "\n" in text and not style else text  # only double quotes escape a newline
