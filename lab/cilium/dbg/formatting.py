"""Format JSON, tables, times and booleans as Go's standard library does."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from lab.cilium.state import NEVER


def to_json(value: object) -> str:
    """Serialize with two-space indentation and sorted keys."""
    return json.dumps(value, indent=2, sort_keys=True, ensure_ascii=False) + "\n"


def omit_empty(**fields: Any) -> dict[str, Any]:
    """Return the fields that Go's `omitempty` would keep, with hyphens for the underscores in their names."""
    return {name.replace("_", "-"): value for name, value in fields.items() if value}


def format_table(rows: Iterable[Sequence[str]]) -> str:
    """Format rows as left-aligned columns, three spaces apart."""
    cells = [tuple(row) for row in rows]
    widths = [max(len(row[k]) for row in cells if len(row) > k) for k in range(max(map(len, cells), default=0))]
    lines = ("".join(cell.ljust(width + 3) for cell, width in zip(row, widths, strict=False)).rstrip() for row in cells)
    return "".join(f"{line}\n" for line in lines)


def format_timestamp(moment: datetime) -> str:
    """Format a time as RFC 3339 in UTC, with milliseconds."""
    return moment.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_age(moment: datetime, now: datetime) -> str:
    """Format the time since an event: "never", "12s ago", "3m12s ago"."""
    return "never" if moment == NEVER else f"{format_duration(now - moment)} ago"


def format_duration(span: timedelta) -> str:
    """Format a duration in whole seconds: "3m12s"."""
    seconds = max(0, int(span.total_seconds()))
    hours, minutes = seconds // 3600, seconds // 60 % 60
    if hours:
        return f"{hours}h{minutes}m{seconds % 60}s"
    return f"{minutes}m{seconds % 60}s" if minutes else f"{seconds % 60}s"


def format_bool(value: bool) -> str:
    """Return "true" or "false"."""
    return "true" if value else "false"
