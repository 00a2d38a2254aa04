"""Commit a row in each region and immediately read it in all others (DB-FORM-011)."""

import time
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from datetime import timedelta
from functools import partial
from uuid import UUID, uuid4

from meshproof.concurrency import map_concurrently
from meshproof.model.facts import CrossRegionRead
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.session import SqlSession

TABLE, COLUMNS = "small_rows", "id uuid PRIMARY KEY"
TIMEOUT = timedelta(seconds=15)
_WRITE, _READ = f"INSERT INTO {TABLE} VALUES (%s)", f"SELECT 1 FROM {TABLE} WHERE id = %s"  # noqa: S608


def probe_small_rows(
    regions: Sequence[str], sessions: Mapping[str, SqlSession], errors: MutableMapping[str, str]
) -> Iterator[CrossRegionRead]:
    """Yield one result per ordered pair of regions. TABLE must exist.

    Args:
        regions: all region names.
        sessions: the open sessions by region.
        errors: the error of each region without a session. Write errors are added to it.
    """
    for source in regions:
        row, others = uuid4(), [region for region in regions if region != source]
        if source not in errors:
            try:
                sessions[source].query(_WRITE, (row,), within=TIMEOUT)
            except DatabaseError as error:
                errors[source] = str(error)
        acknowledged = time.monotonic()
        if source in errors:
            yield from (
                CrossRegionRead(source, other, None, detail=f"write failed: {errors[source]}") for other in others
            )
            continue
        read = partial(_read_row, sessions, errors, row, source, acknowledged)
        yield from (result for _, result in map_concurrently(read, others))


def _read_row(
    sessions: Mapping[str, SqlSession],
    errors: Mapping[str, str],
    row: UUID,
    source: str,
    acknowledged: float,
    region: str,
) -> CrossRegionRead:
    if region not in sessions:
        return CrossRegionRead(source, region, None, detail=f"read failed: {errors[region]}")
    try:
        rows = sessions[region].query(_READ, (row,), within=TIMEOUT)
    except DatabaseError as error:
        return CrossRegionRead(source, region, None, detail=f"read failed: {error}")
    return CrossRegionRead(source, region, bool(rows), time.monotonic() - acknowledged)
