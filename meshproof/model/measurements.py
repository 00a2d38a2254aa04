"""Summarize observed values for `conclude(measured=...)`.

The text has a bounded length and does not depend on the order of the facts. None and "" are left out.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from ipaddress import IPv4Address, IPv4Network

_LIMIT = 6


def format_values(values: Iterable[Hashable], label: str = "", limit: int = _LIMIT) -> str:
    """List the distinct values: "AS 65001, 65002", or "AS none"."""
    return f"{label} {_join(_distinct(values), ', ', limit)}".lstrip()


def format_counts(values: Iterable[Hashable], label: str = "") -> str:
    """Count each value: "open: 22, refused: 2"."""
    counts = Counter(values)
    return f"{label} {_join([f'{value}: {counts[value]}' for value in _distinct(counts)], ', ')}".lstrip()


def format_groups(pairs: Iterable[tuple[Hashable, Hashable]], label: str = "") -> str:
    """List the distinct values of each key: "us-east-1: AS 65001; us-west-1: AS 65002"."""
    groups = defaultdict(list)
    for key, value in pairs:
        groups[key].append(value)
    return _join([f"{key}: {format_values(groups[key], label, limit=3)}" for key in _distinct(groups)], "; ")


def format_durations(seconds: Iterable[float | None], label: str) -> str:
    """Format the range of durations (seconds) in milliseconds: "RTT 0.41 to 62.10 ms", or "RTT not measured"."""
    known = [value * 1000 for value in seconds if value is not None]
    return f"{label} {min(known):.2f} to {max(known):.2f} ms" if known else f"{label} not measured"


def _distinct(values: Iterable[Hashable]) -> list[Hashable]:
    return sorted(set(values) - {None, ""}, key=_sort_key)


def _sort_key(value: object) -> tuple[int, str]:
    if isinstance(value, IPv4Network):
        return int(value.network_address), str(value.prefixlen)
    return (int(value), "") if isinstance(value, int | IPv4Address) else (0, str(value))


def _join(items: list[Hashable], separator: str, limit: int = _LIMIT) -> str:
    text = separator.join(map(str, items[:limit])) or "none"
    return f"{text} and {len(items) - limit} more" if len(items) > limit else text
