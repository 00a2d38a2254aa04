"""List CockroachDB's ranges, grouped by table and replica set.

Listings contain store IDs, not node IDs; `kv_store_status` maps one to the other. A start key holds the values of
indexed columns, so it is cut after the table's ID.
Where releases differ, the newest form of a statement is tried first.
"""
# ruff: noqa: S608 - the statements consist of constants and quoted identifiers

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain, repeat
from typing import Any

from meshproof.analysis.formation.refusals import MISMATCHES
from meshproof.model.facts import Gap, Placement, Replica
from meshproof.model.facts.database import quote
from meshproof.model.formatting import grouped
from meshproof.probes.database.cockroachdb.statements import (
    IS_SUPERUSER,
    NO_PRIVILEGE,
    STORES,
    QueryFunction,
    Rows,
    locality_tier,
    parsing,
    read_scalar,
)
from meshproof.probes.database.interface import DatabaseError

_KEY_VALUES = "(Table/[0-9]+)/.*"
_REPLICA_SET = "replicas, replica_localities, non_voting_replicas, learner_replicas"
# The ranges of one replica set list the same voters, each in its own order.
_AGGREGATES = "min(array_to_string(voting_replicas, ',')) AS voters, array_agg(range_id) AS range_ids"

RANGES = "SHOW CLUSTER RANGES WITH TABLES"
"""The statement that lists all ranges. It omits DETAILS, which would contact every leaseholder."""

GROUPED_RANGES = (
    f"SELECT regexp_replace(start_key, '{_KEY_VALUES}', '\\1') AS start_key, database_name, schema_name, table_name, "
    f"{_REPLICA_SET}, {_AGGREGATES} FROM [{RANGES}] GROUP BY 1, database_name, schema_name, table_name, {_REPLICA_SET}"
)
OLD_RANGES = (
    "SELECT range_id, start_pretty AS start_key, database_name, table_name, replicas, replica_localities, "
    "voting_replicas, learner_replicas FROM crdb_internal.ranges_no_leases"
)

_COLUMNS = {"start_key", "database_name", "table_name", "replicas", "replica_localities", "learner_replicas"}

NO_LIVENESS = "the liveness range is not listed; in a virtual cluster, the login must also be valid in the system one"

MAX_TABLES = 50
"""The number of tables above which one listing of the cluster replaces a statement for each."""

_TRY_ANOTHER_FORM = (*MISMATCHES, "XX000", "53200")
"""The SQLSTATEs after which another form of a statement is tried. XX000: internal error; 53200: out of memory."""

_LIVENESS_KEY = re.compile(r"/System/NodeLiveness(?!Max)")
_USER_TABLE_KEY = re.compile(r"(/Tenant/\d+)?/Table/([5-9]\d|\d{3,})")
"""Matches a key of a user's table. IDs below 50 are reserved for system tables."""

_SYSTEM_KEYS = ("/Meta", "/System", "/NamespaceTable", "/Min")
_TIME_SERIES = "/System/tsd"


@dataclass(frozen=True)
class RangeState:
    """The placement that several ranges share. `table` is the quoted SQL name of one of their tables, or ""."""

    placement: Placement
    table: str


type Ranges = dict[int, RangeState]
"""The state of each range, by range ID. The ranges of one row of a listing share one object."""


class RangeReader:
    """A reader of CockroachDB's ranges and their replica placement, over SQL. Its methods raise DatabaseError.

    Args:
        query: runs a statement in the SQL user's own session.
        cluster: runs a statement in the system virtual cluster, if the user's session is in another one, which lists
            only its own ranges.

    Attributes:
        gaps: the errors of the statements that a listing can do without.
    """

    def __init__(self, query: QueryFunction, cluster: QueryFunction | None = None) -> None:
        self._query = query
        self._cluster = cluster or query
        self.gaps: list[Gap] = []

    @parsing("SHOW RANGES")
    def read_all(self) -> tuple[Ranges, bool]:
        """Return every range, and whether the node liveness range is among them."""
        rows = _list_cluster(self._query)
        if any(_LIVENESS_KEY.match(row["start_key"]) for row in rows):
            # The session is in the system virtual cluster, where the live tables of the others have no names either.
            rows = [_name_tenant(row) if row["start_key"].startswith("/Tenant/") else row for row in rows]
        system_rows = [] if self._cluster is self._query else list(map(_name_tenant, _list_cluster(self._cluster)))
        sees_all = any(map(_is_nameless, rows + system_rows)) and self._is_superuser()
        if sees_all and not any(row["database_name"] for row in rows):  # every table would count as dropped
            raise DatabaseError("the list of ranges names no database")
        ranges = _parse_ranges(system_rows, self._nodes, sees_all=sees_all)
        ranges |= _parse_ranges(rows, self._nodes, sees_all=sees_all)
        return ranges, any(_LIVENESS_KEY.match(row["start_key"]) for row in rows + system_rows)

    def read_again(self, known: Ranges, ids: Collection[int]) -> Ranges:
        """Read the ranges `ids` again, and return them with at least the other ranges of their tables.

        `known` is the earlier listing. A range that was merged into another since then is absent from the result.
        """
        tables = {known[range_id].table for range_id in ids}
        if all(tables) and len(tables) <= MAX_TABLES:
            try:
                return self.read_tables(known, sorted(tables))
            except DatabaseError as error:
                if not error.code.startswith(_TRY_ANOTHER_FORM):
                    raise
        return self.read_all()[0]

    @parsing("SHOW RANGES")
    def read_tables(self, known: Ranges, tables: Iterable[str]) -> Ranges:
        """Return the current ranges of `tables`, by range ID.

        The query does not name each range's owners (its tables), so they are copied from the earlier listing `known`.
        """
        ranges: Ranges = {}
        for table in tables:
            source = f"[SHOW RANGES FROM TABLE {table}]"
            example = next(state for state in known.values() if state.table == table)
            for row in self._query(f"SELECT {_REPLICA_SET}, {_AGGREGATES} FROM {source} GROUP BY {_REPLICA_SET}"):
                replicas = _replicas(row, self._nodes)
                # This listing has no names. A range that is new was split from another one of the table.
                for state, ids in by_state({range_id: known.get(range_id, example) for range_id in row["range_ids"]}):
                    placement = replace(state.placement, replicas=replicas, moving=bool(row["learner_replicas"]))
                    ranges |= dict.fromkeys(ids, RangeState(placement, state.table))
        return ranges

    def _is_superuser(self) -> bool:
        """Return whether the SQL user is an admin. Others get no names of tables on which they have no privilege."""
        try:
            return read_scalar(self._query, IS_SUPERUSER) == "on"
        except DatabaseError as error:
            self.gaps.append(Gap.of("", "the privileges of the SQL user", error, ("hidden_tables",)))
            return False

    @cached_property
    def _nodes(self) -> Mapping[int, str]:
        """Node IDs by store ID; empty without access to crdb_internal."""
        try:
            return {int(row["store_id"]): str(int(row["node_id"])) for row in self._cluster(STORES)}
        except DatabaseError as error:
            self.gaps.append(Gap.of("", "the stores", error, ("stores",)))
            return {}


def by_state(ranges: Ranges) -> list[tuple[RangeState, list[int]]]:
    """Group the range IDs by the `RangeState` object that they share, comparing by identity for speed."""
    groups = grouped((id(state), range_id) for range_id, state in ranges.items())
    return [(ranges[ids[0]], ids) for ids in groups.values()]


def to_placements(ranges: Ranges) -> tuple[Placement, ...]:
    """Merge ranges with the same owners (tables) and replicas into one `Placement` each, ordered by lowest ID."""
    groups: dict[Placement, list[int]] = {}
    for state, ids in by_state(ranges):
        groups.setdefault(state.placement, []).extend(ids)
    units = []
    for placement, ids in sorted(groups.items(), key=lambda group: min(group[1])):
        name = f"range {min(ids)}" + (f" with {len(ids) - 1} more" if len(ids) > 1 else "")
        units.append(replace(placement, unit=name, count=len(ids)))
    return tuple(units)


@parsing("SHOW RANGES")
def read_database_placement(query: QueryFunction, database: str) -> tuple[Placement, ...]:
    """Return the placement of a database's ranges. Replicas are named by store ID, not by node ID."""
    rows = query(f"SHOW RANGES FROM DATABASE {database}")
    # The form before v23.2 does not tell voters apart. With three regions and the goal "region", all replicas vote.
    named = [{"voting_replicas": row["replicas"], **row, "database_name": database} for row in rows]
    return to_placements(_parse_ranges(named, {}))


@parsing("SHOW RANGES")
def read_lease_localities(query: QueryFunction, database: str) -> tuple[str, ...]:
    """Return the leaseholder's locality for each range of a database."""
    statement = f"SHOW RANGES FROM DATABASE {database}"
    rows = _first_supported(query, f"{statement} WITH DETAILS", statement)
    return tuple(str(row.get("lease_holder_locality") or "") for row in rows)


def _first_supported(query: QueryFunction, *forms: str) -> Rows:
    errors = []
    for statement in forms:
        try:
            return query(statement)
        except DatabaseError as error:
            if error.code == NO_PRIVILEGE or not error.code.startswith(_TRY_ANOTHER_FORM):
                raise
            errors.append(error)
    raise errors[0]  # on a current release, the older forms fail only for their age


def _list_cluster(query: QueryFunction) -> list[Mapping[str, Any]]:
    rows = _first_supported(query, GROUPED_RANGES, RANGES, OLD_RANGES)
    if rows and (absent := _COLUMNS - rows[0].keys()):
        raise DatabaseError(f"the list of ranges has no column {min(absent)}")
    return [{**row, "start_key": re.sub(_KEY_VALUES, r"\1", row.get("start_key") or "", flags=re.S)} for row in rows]


def _name_tenant(row: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a range's row without a schema name and, if tenant N owns it, with the database "virtual-cluster-N"."""
    tenant = re.match(r"/Tenant/(\d+)", row["start_key"])
    database = f"virtual-cluster-{tenant[1]}" if tenant else row.get("database_name")
    return {**row, "database_name": database, "schema_name": None}


def _parse_ranges(rows: Rows, nodes: Mapping[int, str], *, sees_all: bool = False) -> Ranges:
    """Convert the rows of SHOW RANGES. A range has a row for each of its tables; a grouped row has many ranges."""
    rows_by_range: dict[int, list[int]] = {}
    for index, row in enumerate(rows):
        for range_id in row.get("range_ids") or [row["range_id"]]:
            rows_by_range.setdefault(int(range_id), []).append(index)
    ranges: Ranges = {}
    for indexes, ids in grouped((tuple(indexes), range_id) for range_id, indexes in rows_by_range.items()).items():
        ranges |= dict.fromkeys(ids, _parse_range([rows[index] for index in indexes], nodes, sees_all=sees_all))
    return ranges


def _parse_range(rows: Rows, nodes: Mapping[int, str], *, sees_all: bool) -> RangeState:
    named = [row for row in rows if not _is_nameless(row)]
    owner, *others = sorted(set(map(_owner, named))) or [str(rows[0]["start_key"])]
    placement = Placement(
        unit="",
        owner=owner,
        replicas=_replicas(rows[0], nodes),
        moving=bool(rows[0].get("learner_replicas")),
        system=any(map(_is_system, rows)),
        shared_with=tuple(others),
        dropped=False if named else sees_all or None,
    )
    return RangeState(placement, _table_name(named[0]) if named else "")


def _replicas(row: Mapping[str, Any], nodes: Mapping[int, str]) -> tuple[Replica, ...]:
    """Return a range's replicas. `replica_localities` is parallel to `replicas`; the voters have another order."""
    localities = dict(zip(row["replicas"] or (), chain(row["replica_localities"] or (), repeat(None)), strict=False))
    voters = set(map(int, row["voters"].split(",")) if row.get("voters") else row["voting_replicas"])
    if not voters & localities.keys():  # no range is without voters, so the columns were misread
        raise ValueError("no voter")
    return tuple(
        Replica(nodes.get(store, f"store {store}"), locality_tier(locality, "region"), store in voters)
        for store, locality in sorted(localities.items())
    )


def _table_name(row: Mapping[str, Any]) -> str:
    parts = [row.get(column) or "" for column in ("database_name", "schema_name", "table_name")]
    return ".".join(map(quote, parts)) if all(parts) else ""


def _is_nameless(row: Mapping[str, Any]) -> bool:
    """Return whether the row is of a user's table whose database is NULL or an ID in brackets, as after a DROP."""
    names = (row.get("database_name") or "[", row.get("table_name") or "")
    return any(name.startswith("[") for name in names) and bool(_USER_TABLE_KEY.match(row.get("start_key") or ""))


def _owner(row: Mapping[str, Any]) -> str:
    start, database = str(row.get("start_key") or ""), row.get("database_name")
    if start.startswith(_TIME_SERIES):
        return "timeseries"
    if start.startswith("/Meta"):
        return "meta"
    if database:
        database = quote(database) if re.search(r'[."/]', database) else database
        return f"{database}.{row['table_name']}" if row.get("table_name") else str(database)
    return "system" if start.startswith(_SYSTEM_KEYS) else start


def _is_system(row: Mapping[str, Any]) -> bool:
    """Return whether a row of SHOW RANGES is for a system range, which the whole cluster depends on.

    Time series ranges do not count, because the cluster can operate without them.
    """
    start = str(row.get("start_key") or "")
    if start.startswith(_TIME_SERIES):
        return False
    return row.get("database_name") == "system" or start.startswith(_SYSTEM_KEYS)
