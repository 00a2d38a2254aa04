"""Commit a row in each region and immediately read it in all others (DB-FORM-011)."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from datetime import timedelta
from functools import partial
from uuid import UUID, uuid4

from analysis.facts import Crossing
from probes.database.concurrency import at_once
from probes.database.interface import DatabaseError
from probes.database.session import SqlSession

TABLE, COLUMNS = "small_rows", "id uuid PRIMARY KEY"
WITHIN = timedelta(seconds=5)
_WRITE, _LOOK = f"INSERT INTO {TABLE} VALUES (%s)", f"SELECT 1 FROM {TABLE} WHERE id = %s"  # noqa: S608


def cross_small_rows(
    regions: Sequence[str], sessions: Mapping[str, SqlSession], errors: MutableMapping[str, str]
) -> Iterator[Crossing]:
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
                sessions[source].query(_WRITE, (row,), within=WITHIN)
            except DatabaseError as error:
                errors[source] = str(error)
        acknowledged = time.monotonic()
        if source in errors:
            yield from (Crossing(source, other, None, detail=f"write failed: {errors[source]}") for other in others)
            continue
        read = partial(_look, sessions, errors, row, source, acknowledged)
        yield from (result for _, result in at_once(read, others))


def _look(
    sessions: Mapping[str, SqlSession],
    errors: Mapping[str, str],
    row: UUID,
    source: str,
    acknowledged: float,
    region: str,
) -> Crossing:
    if region not in sessions:
        return Crossing(source, region, None, detail=f"read failed: {errors[region]}")
    try:
        rows = sessions[region].query(_LOOK, (row,), within=WITHIN)
    except DatabaseError as error:
        return Crossing(source, region, None, detail=f"read failed: {error}")
    return Crossing(source, region, bool(rows), time.monotonic() - acknowledged)
