"""Small rows: written through each region's client, and looked for through all others' once they are committed."""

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

TABLE, COLUMNS = "crossings", "id uuid PRIMARY KEY"
WITHIN = timedelta(seconds=5)
_WRITE, _LOOK = f"INSERT INTO {TABLE} VALUES (%s)", f"SELECT 1 FROM {TABLE} WHERE id = %s"  # noqa: S608


def cross_small_rows(
    regions: Sequence[str], sessions: Mapping[str, SqlSession], refused: MutableMapping[str, str]
) -> Iterator[Crossing]:
    """Write a row through each region's client, and look for it through all others at once.

    Args:
        regions: in the order of the plan.
        sessions: a client's by region, where it has one; the table is there.
        refused: why a region has no session; those whose row was not taken are added.
    """
    for source in regions:
        row, others = uuid4(), [region for region in regions if region != source]
        if source not in refused:
            try:
                sessions[source].query(_WRITE, (row,), within=WITHIN)
            except DatabaseError as error:
                refused[source] = str(error)
        acknowledged = time.monotonic()
        if source in refused:
            yield from (Crossing(source, other, None, detail=f"not written: {refused[source]}") for other in others)
            continue
        look = partial(_look, sessions, refused, row, source, acknowledged)
        yield from (crossing for _, crossing in at_once(look, others))


def _look(
    sessions: Mapping[str, SqlSession],
    refused: Mapping[str, str],
    row: UUID,
    source: str,
    acknowledged: float,
    region: str,
) -> Crossing:
    """Look for a row through a region's client."""
    if region not in sessions:
        return Crossing(source, region, None, detail=f"not read: {refused[region]}")
    try:
        found = sessions[region].query(_LOOK, (row,), within=WITHIN)
    except DatabaseError as error:
        return Crossing(source, region, None, detail=f"not read: {error}")
    return Crossing(source, region, bool(found), time.monotonic() - acknowledged)
