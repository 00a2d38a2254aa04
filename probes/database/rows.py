"""Write rows in one region and read them in others.

A small row is committed in each region and immediately read in all others (DB-FORM-011). A large row is written in each
region and read in the next (NET-MTU-010). Unlike a small statement, such a row needs full-size packets between client,
leaseholder and replicas, so it exposes PMTU black holes.
"""

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import pairwise
from uuid import UUID, uuid4

from meshproof.concurrency import map_concurrently
from meshproof.model.facts import CrossRegionRead
from meshproof.model.facts.gap import Confirmation
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.session import SqlSession

TABLES = {"small_rows": "id uuid PRIMARY KEY", "large_rows": "id INT8 PRIMARY KEY, content TEXT NOT NULL"}
"""The columns of each table."""
_WRITE_SMALL, _READ_SMALL = "INSERT INTO small_rows VALUES (%s)", "SELECT 1 FROM small_rows WHERE id = %s"

ROW_BYTES, FIRST_ROW_BYTES = 4 << 20, 1 << 20
"""The bytes of a large row, and of a first one that suffices if it takes no more than its share of `TIMEOUT`."""

CONTROL_BYTES = 16

TIMEOUT = timedelta(seconds=15)
_WRITE_LARGE, _READ_LARGE = "INSERT INTO large_rows VALUES (%s, %s)", "SELECT content FROM large_rows WHERE id = %s"


def probe_small_rows(
    regions: Sequence[str], sessions: Mapping[str, SqlSession], errors: MutableMapping[str, DatabaseError]
) -> Iterator[CrossRegionRead]:
    """Write a small row in each region, read it in all others, and yield each read's result. `TABLES` must exist.

    Args:
        regions: all region names.
        sessions: the open sessions by region.
        errors: the error of each region without a session. Write errors are added to it.
    """
    for source in regions:
        row, others = uuid4(), [region for region in regions if region != source]
        if source not in errors:
            try:
                sessions[source].query(_WRITE_SMALL, (row,), within=TIMEOUT)
            except DatabaseError as error:
                errors[source] = error
        acknowledged = time.monotonic()
        if source in errors:
            yield from (_failed("write", source, other, errors[source]) for other in others)
            continue
        read = partial(_read_row, sessions, errors, row, source, acknowledged)
        yield from (result for _, result in map_concurrently(read, others))


def _read_row(
    sessions: Mapping[str, SqlSession],
    errors: Mapping[str, DatabaseError],
    row: UUID,
    source: str,
    acknowledged: float,
    region: str,
) -> CrossRegionRead:
    if region not in sessions:
        return _failed("read", source, region, errors[region])
    try:
        rows = sessions[region].query(_READ_SMALL, (row,), within=TIMEOUT)
    except DatabaseError as error:
        return _failed("read", source, region, error)
    return CrossRegionRead(source, region, bool(rows), time.monotonic() - acknowledged)


def probe_large_rows(
    regions: Sequence[str],
    sessions: Mapping[str, SqlSession],
    connect: Callable[[str], SqlSession],
    small: Sequence[CrossRegionRead],
) -> Iterator[CrossRegionRead]:
    """Write a large row in each region, read it in the next one, and yield each read's result. `TABLES` must exist.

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
    """Repeat the failed write and read of a large row (`first`) in new sessions, and return the new result.

    A small row is tried first; if it fails too, the result is marked "not repeated". The sessions are new because a
    timeout closes a session.
    """
    pair = (first.written_in, first.read_in)
    with ExitStack() as stack:
        try:
            sessions = {region: stack.enter_context(closing(connect(region))) for region in pair}
        except DatabaseError as error:
            return replace(first, detail="not repeated", code="", repetition=Confirmation(first.detail, str(error)))
        if not (control := _probe_row(*pair, sessions, CONTROL_BYTES)).seen:
            failure = f"a small row: {control.detail or 'missing'}"
            return replace(first, detail="not repeated", code="", repetition=Confirmation(first.detail, failure))
        return replace(_probe_row(*pair, sessions, ROW_BYTES), repetition=Confirmation(first.detail))


def _probe_row(source: str, target: str, sessions: Mapping[str, SqlSession], size: int) -> CrossRegionRead:
    key, content = secrets.randbits(31), secrets.token_hex(size // 2)
    try:
        _session(sessions, source).query(_WRITE_LARGE, (key, content), within=TIMEOUT)
    except DatabaseError as error:
        return _failed("write", source, target, error, size)
    written = time.monotonic()
    try:
        rows = _session(sessions, target).query(_READ_LARGE, (key,), within=TIMEOUT)
    except DatabaseError as error:
        return _failed("read", source, target, error, size)
    intact = [tuple(row) for row in rows] == [(content,)]
    return CrossRegionRead(source, target, intact, time.monotonic() - written, "", size)


def _session(sessions: Mapping[str, SqlSession], region: str) -> SqlSession:
    if region not in sessions:
        raise DatabaseError(f"no SQL session from {region}")
    return sessions[region]


def _failed(step: str, source: str, target: str, error: DatabaseError, size: int = 0) -> CrossRegionRead:
    return CrossRegionRead(source, target, seen=None, detail=f"{step} failed: {error}", size=size, code=error.code)
