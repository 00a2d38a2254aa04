"""Write a large row in each region and read it in the next (NET-MTU-010).

Unlike a small statement, such a row needs full-size packets between client, leaseholder and replicas, so it exposes
PMTU black holes.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import timedelta
from itertools import pairwise
from typing import TYPE_CHECKING

from meshproof.model.facts import CrossRegionRead
from meshproof.model.facts.gap import Repetition
from meshproof.probes.database.interface import DatabaseError

if TYPE_CHECKING:  # psycopg is slow to load, and every process imports the observers
    from meshproof.probes.database.session import SqlSession

ROW_BYTES, FIRST_ROW_BYTES = 4 << 20, 1 << 20
"""The smaller row suffices if it takes no more than its share of `TIMEOUT`."""

CONTROL_BYTES = 16

TABLE, COLUMNS = "large_rows", "id INT8 PRIMARY KEY, content TEXT NOT NULL"
TIMEOUT = timedelta(seconds=15)
_WRITE, _READ = f"INSERT INTO {TABLE} VALUES (%s, %s)", f"SELECT content FROM {TABLE} WHERE id = %s"  # noqa: S608


def probe_large_rows(
    regions: Sequence[str],
    sessions: Mapping[str, SqlSession],
    connect: Callable[[str], SqlSession],
    small: Sequence[CrossRegionRead],
) -> Iterator[CrossRegionRead]:
    """Yield one result per writing region. TABLE must exist.

    Args:
        regions: all region names.
        sessions: the open sessions by region; may be incomplete.
        connect: opens a new session from a region, to repeat a failed attempt. Raises DatabaseError.
        small: the results of small rows. Where they failed too, a repetition would prove nothing.
    """
    working = {(read.written_in, read.read_in) for read in small if read.seen}
    for pair in pairwise((*regions, regions[0])):
        started = time.monotonic()
        first = _probe_row(*pair, sessions, FIRST_ROW_BYTES)
        if first.seen and time.monotonic() - started > TIMEOUT.total_seconds() * FIRST_ROW_BYTES / ROW_BYTES:
            first = _probe_row(*pair, sessions, ROW_BYTES)
        yield _repeat(first, connect) if first.seen is None and pair in working else first


def _repeat(first: CrossRegionRead, connect: Callable[[str], SqlSession]) -> CrossRegionRead:
    """Try again on new sessions, because a timeout closes one, with a small row on them as the control."""
    pair = (first.written_in, first.read_in)
    with ExitStack() as stack:
        try:
            sessions = {region: stack.enter_context(closing(connect(region))) for region in pair}
        except DatabaseError as error:
            return replace(first, detail="not repeated", repetition=Repetition(first.detail, str(error)))
        if not (control := _probe_row(*pair, sessions, CONTROL_BYTES)).seen:
            failure = f"a small row: {control.detail or 'missing'}"
            return replace(first, detail="not repeated", repetition=Repetition(first.detail, failure))
        return replace(_probe_row(*pair, sessions, ROW_BYTES), repetition=Repetition(first.detail))


def _probe_row(source: str, target: str, sessions: Mapping[str, SqlSession], size: int) -> CrossRegionRead:
    key, content = secrets.randbits(31), secrets.token_hex(size // 2)
    try:
        _session(sessions, source).query(_WRITE, (key, content), within=TIMEOUT)
    except DatabaseError as error:
        return CrossRegionRead(source, target, None, None, f"write failed: {error}", size)
    written = time.monotonic()
    try:
        rows = _session(sessions, target).query(_READ, (key,), within=TIMEOUT)
    except DatabaseError as error:
        return CrossRegionRead(source, target, None, None, f"read failed: {error}", size)
    intact = [tuple(row) for row in rows] == [(content,)]
    return CrossRegionRead(source, target, intact, time.monotonic() - written, "", size)


def _session(sessions: Mapping[str, SqlSession], region: str) -> SqlSession:
    if region not in sessions:
        raise DatabaseError(f"no SQL session from {region}")
    return sessions[region]
