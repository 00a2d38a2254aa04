"""Suggest corrections for misspelled names in error messages."""

import re
from collections.abc import Iterable
from difflib import get_close_matches


def closest_match(word: str, known: Iterable[str]) -> str | None:
    """Return the most similar known name, ignoring case and leading zeros, or None if none is close."""
    names = {_normalize(name): name for name in known}
    matches = get_close_matches(_normalize(word), sorted(names), n=1, cutoff=0.6)
    return names[matches[0]] if matches else None


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return the error message suffix ``, did you mean 'x'?``, or "" if no name is close."""
    name = closest_match(word, known)
    return f", did you mean {name!r}?" if name else ""


def _normalize(name: str) -> str:
    return re.sub(r"\b0+(?=\d)", "", name.lower())
