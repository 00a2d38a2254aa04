"""Write a 4 MiB row in each region and read it in the next (NET-MTU-010).

Unlike a small statement, such a row needs full-size packets between client, leaseholder and replicas, so it exposes
PMTU black holes.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta

from analysis.facts import CrossRegionRead
from probes.database.interface import DatabaseError
from probes.database.session import SqlSession

ROW_BYTES = 4 << 20

TABLE, COLUMNS = "large_rows", "id INT8 PRIMARY KEY, content TEXT NOT NULL"
TIMEOUT = timedelta(seconds=15)
_WRITE, _READ = f"INSERT INTO {TABLE} VALUES (%s, %s)", f"SELECT content FROM {TABLE} WHERE id = %s"  # noqa: S608


def probe_large_rows(regions: Sequence[str], sessions: Mapping[str, SqlSession]) -> Iterator[CrossRegionRead]:
    """Yield one result per writing region. `sessions` is keyed by region and may be incomplete; TABLE must exist."""
    for index, source in enumerate(regions):
        target = regions[(index + 1) % len(regions)]
        content = secrets.token_hex(ROW_BYTES // 2)
        try:
            _session(sessions, source).query(_WRITE, (index, content), within=TIMEOUT)
        except DatabaseError as error:
            yield CrossRegionRead(source, target, None, None, f"write failed: {error}", ROW_BYTES)
            continue
        written = time.monotonic()
        try:
            rows = _session(sessions, target).query(_READ, (index,), within=TIMEOUT)
        except DatabaseError as error:
            yield CrossRegionRead(source, target, None, None, f"read failed: {error}", ROW_BYTES)
            continue
        intact = [tuple(row) for row in rows] == [(content,)]
        yield CrossRegionRead(source, target, intact, time.monotonic() - written, "", ROW_BYTES)


def _session(sessions: Mapping[str, SqlSession], region: str) -> SqlSession:
    if region not in sessions:
        raise DatabaseError(f"no SQL session from {region}")
    return sessions[region]
