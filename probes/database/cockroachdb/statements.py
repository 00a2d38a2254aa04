"""Query CockroachDB's status over SQL and convert the rows to facts.

`SHOW` statements are preferred because they work when crdb_internal is restricted. Range listings contain store IDs,
not node IDs; `kv_store_status` maps one to the other. Where releases differ, the newest form of a statement is tried
first. Any column may be NULL, for example for a node that has left gossip.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import chain, pairwise, repeat
from typing import Any, TypeAlias

from meshproof.logs import ignore_errors
from meshproof.model.facts import (
    DatabaseNode,
    NodeLink,
    Placement,
    Replica,
    ReplicationCount,
    SurvivalGoal,
    ZoneConfiguration,
)
from meshproof.probes.database.interface import DatabaseError

Rows: TypeAlias = Sequence[Mapping[str, Any]]
QueryFunction: TypeAlias = Callable[[str], Rows]
"""Runs a statement and returns rows keyed by column name. Raises `DatabaseError`."""

ALLOW_INTERNALS = "SET allow_unsafe_internals = on"
DISABLE_FOLLOWER_READS = "SET default_transaction_use_follower_reads = off"
"""Follower reads, which are several seconds stale, may be the default for the cluster or the user."""

CLUSTER_REGIONS = "SHOW REGIONS FROM CLUSTER"
DATABASES = "SHOW DATABASES"
ZONES = "SHOW ALL ZONE CONFIGURATIONS"
NODES = "SELECT node_id, advertise_address, locality, build_tag, started_at FROM crdb_internal.gossip_nodes"
LIVENESS = (
    "SELECT node_id, split_part(expiration, ',', 1)::FLOAT8 > extract(epoch FROM now()) AS live, membership "
    "FROM crdb_internal.kv_node_liveness"
)
STORES = "SELECT node_id, store_id FROM crdb_internal.kv_store_status"
STATUS = (
    "SELECT node_id, activity, args, (metrics->>'clock-offset.meannanos')::FLOAT8 AS clock_offset "
    "FROM crdb_internal.kv_node_status"
)
COUNTS = (
    "SELECT node_id, sum((metrics->>'ranges.underreplicated')::FLOAT8) AS underreplicated, "
    "sum((metrics->>'ranges.unavailable')::FLOAT8) AS unavailable FROM crdb_internal.kv_store_status GROUP BY node_id"
)
"""Store metrics, persisted every 10 s. The fallback if the metrics endpoint is unreachable."""

RANGES = "SHOW CLUSTER RANGES WITH TABLES"
"""Omits DETAILS, which would contact every leaseholder."""

OLD_RANGES = (
    "SELECT range_id, start_pretty AS start_key, database_name, table_name, replicas, replica_localities, "
    "voting_replicas, learner_replicas FROM crdb_internal.ranges_no_leases"
)

UNSUPPORTED = "0A000"
"""The SQLSTATE of a query about nodes or stores in a virtual cluster."""

_UNKNOWN_FORM = ("42601", "42703", "42P01", UNSUPPORTED)
"""Syntax error, undefined column, undefined table."""

_VERSION = re.compile(r"\bv\d+\.\d+\.\d+\S*")
_LIVENESS_KEY = re.compile(r"/System/NodeLiveness(?!Max)")
_USER_TABLE_KEY = re.compile(r"(/Tenant/\d+)?/Table/([5-9]\d|\d{3,})")
"""IDs below 50 are reserved for system tables."""

_SYSTEM_KEYS = ("/Meta", "/System", "/NamespaceTable", "/Min")
_TIME_SERIES = "/System/tsd"
_OFFSET_FLAG = "--max-offset"
_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION_PART = re.compile(rf"([\d.]+)({'|'.join(_UNITS_S)})")
DEFAULT_MAXIMUM_OFFSET_S = 0.5


@dataclass(frozen=True)
class ClusterStatus:
    """The contents of `kv_node_status`. Offsets are in seconds; `offsets` has each node's mean, by node ID."""

    links: tuple[NodeLink, ...]
    maximum_offset: float | None
    offsets: Mapping[str, float] = field(default_factory=dict)


def split_at_start(table: str) -> str:
    """Return the statement that starts a range before a workload table's first row. Adjacent tables share ranges."""
    lowest = "00000000-0000-0000-0000-000000000000" if table == "ledger" else ""
    return f"ALTER TABLE {table} SPLIT AT VALUES ('{lowest}') WITH EXPIRATION now() + INTERVAL '1 day'"


def read_regions(query: QueryFunction) -> tuple[str, ...]:
    """Return the sorted regions of the nodes' localities."""
    return tuple(sorted(str(row["region"]) for row in query(CLUSTER_REGIONS)))


def read_goals(query: QueryFunction) -> tuple[SurvivalGoal, ...]:
    """Return the survival goal of every database."""
    return tuple(
        SurvivalGoal(
            str(row["database_name"]),
            row["survival_goal"] or None,
            tuple(row["regions"] or ()),
            row["primary_region"] or "",
        )
        for row in query(DATABASES)
    )


def read_zones(query: QueryFunction) -> tuple[ZoneConfiguration, ...]:
    """Return all zone configurations."""
    return tuple(ZoneConfiguration(str(row["target"]), str(row["raw_config_sql"] or "")) for row in query(ZONES))


def read_nodes(query: QueryFunction, now: datetime) -> tuple[DatabaseNode, ...]:
    """Return all nodes that are not decommissioned.

    Liveness comes from the KV liveness records, because gossip can be stale by minutes. It is unknown without them.
    """
    try:
        liveness = {row["node_id"]: row for row in query(LIVENESS)}
    except DatabaseError:
        liveness = {}
    members = []
    for row in query(NODES):
        record = liveness.get(row["node_id"])
        if record is not None and record["membership"] == "decommissioned":
            continue
        started = row["started_at"]
        members.append(
            DatabaseNode(
                name=str(row["node_id"]),
                region=locality_tier(row["locality"], "region"),
                locality=row["locality"] or "",
                advertised=row["advertise_address"] or "",
                live=None if record is None else bool(record["live"]),
                version=row["build_tag"] or "",
                uptime=(now - started.replace(tzinfo=UTC)).total_seconds() if started else None,
            )
        )
    missing = sorted(
        node_id
        for node_id, record in liveness.items()
        if record["membership"] == "active" and str(node_id) not in {node.name for node in members}
    )
    members += [DatabaseNode(str(node_id), "", "", "", bool(liveness[node_id]["live"]), "") for node_id in missing]
    return tuple(sorted(members, key=lambda node: int(node.name)))


def read_status(query: QueryFunction) -> ClusterStatus:
    """Return inter-node connections, clock offsets and the smallest --max-offset."""
    links, max_offsets = [], [DEFAULT_MAXIMUM_OFFSET_S]
    rows = query(STATUS)
    for row in rows:
        source = str(row["node_id"])
        peers = {str(peer): activity for peer, activity in _json(row["activity"]).items()}
        max_offsets += _parse_max_offsets(_json(row["args"]))
        for other in rows:
            target = str(other["node_id"])
            if target == source:
                continue
            activity = peers.get(target)
            latency = activity.get("latency") if activity else None
            # An entry without latency means that recent heartbeats failed. No entry means that none was sent.
            healthy = None if activity is None else bool(latency)
            links.append(NodeLink(source, target, healthy, float(latency) / 1e9 if latency else None))
    offsets = {str(row["node_id"]): row["clock_offset"] / 1e9 for row in rows if row["clock_offset"] is not None}
    return ClusterStatus(tuple(links), min(max_offsets[1:], default=max_offsets[0]), offsets)


def read_range_counts(query: QueryFunction) -> tuple[ReplicationCount, ...]:
    """Return each node's last persisted counts of under-replicated and unavailable ranges."""

    def to_int(number: float | None) -> int | None:
        return None if number is None else int(number)

    return tuple(
        ReplicationCount(str(row["node_id"]), to_int(row["underreplicated"]), to_int(row["unavailable"]))
        for row in query(COUNTS)
    )


def read_placement(query: QueryFunction, cluster: QueryFunction | None = None) -> tuple[tuple[Placement, ...], bool]:
    """Return every range, once even if tables share it, and whether the node liveness range is among them.

    Args:
        query: of the SQL user's own session.
        cluster: of the system virtual cluster, if that session is in another one, which lists only its own ranges.
    """
    rows = list(_first_supported(query, RANGES, OLD_RANGES))
    if cluster and cluster is not query:
        listed = {row["range_id"] for row in rows}
        for row in (row for row in cluster(RANGES) if row["range_id"] not in listed):
            tenant = re.match(r"/Tenant/(\d+)", row.get("start_key") or "")
            rows.append({**row, "database_name": f"virtual-cluster-{tenant[1]}"} if tenant else row)
    sees_all = False
    # Other users get no names for tables on which they have no privilege.
    with ignore_errors("reading is_superuser", DatabaseError):
        sees_all = any(map(_is_nameless, rows)) and "on" in query("SHOW is_superuser")[0].values()
    complete = any(_LIVENESS_KEY.match(row.get("start_key") or "") for row in rows)
    return _parse_ranges(rows, _read_store_nodes(cluster or query), sees_all=sees_all), complete


def read_database_placement(query: QueryFunction, database: str) -> tuple[Placement, ...]:
    """Return the ranges of one database, with store IDs for nodes."""
    rows = query(f"SHOW RANGES FROM DATABASE {database}")
    # The form before v23.2 does not tell voters apart. With three regions and the goal "region", all replicas vote.
    return _parse_ranges([{"voting_replicas": row["replicas"], **row, "database_name": database} for row in rows], {})


def read_lease_regions(query: QueryFunction, database: str) -> tuple[str, ...]:
    """Return the leaseholder's region for each range of a database."""
    statement = f"SHOW RANGES FROM DATABASE {database}"
    rows = _first_supported(query, f"{statement} WITH DETAILS", statement)
    return tuple(locality_tier(row.get("lease_holder_locality"), "region") for row in rows)


def _first_supported(query: QueryFunction, statement: str, older_form: str) -> Rows:
    try:
        return query(statement)
    except DatabaseError as error:
        if error.code not in _UNKNOWN_FORM:
            raise
    return query(older_form)


def _read_store_nodes(query: QueryFunction) -> Mapping[int, str]:
    try:
        return {int(row["store_id"]): str(row["node_id"]) for row in query(STORES)}
    except DatabaseError:
        return {}


def _parse_ranges(rows: Rows, nodes_by_store: Mapping[int, str], *, sees_all: bool = False) -> tuple[Placement, ...]:
    ranges: dict[int, list[Mapping[str, Any]]] = {}
    for row in rows:
        ranges.setdefault(int(row["range_id"]), []).append(row)
    return tuple(_parse_range(ranges[range_id], nodes_by_store, sees_all=sees_all) for range_id in sorted(ranges))


def _parse_range(rows: Rows, nodes_by_store: Mapping[int, str], *, sees_all: bool) -> Placement:
    """Merge the rows of a range, one per table."""
    row, named = rows[0], [row for row in rows if not _is_nameless(row)]
    # `replica_localities` is parallel to `replicas`; `voting_replicas` has a different order.
    localities = dict(zip(row["replicas"] or (), chain(row["replica_localities"] or (), repeat(None)), strict=False))
    voters = set(row["voting_replicas"] or ())
    owner, *others = dict.fromkeys(map(_owner, named)) or [str(row["start_key"])]
    return Placement(
        unit=f"range {row['range_id']}",
        owner=owner,
        replicas=tuple(
            Replica(nodes_by_store.get(store, f"store {store}"), locality_tier(locality, "region"), store in voters)
            for store, locality in sorted(localities.items())
        ),
        moving=bool(row.get("learner_replicas")),
        system=any(map(_is_system, rows)),
        shared_with=tuple(others),
        dropped=False if named else sees_all or None,
    )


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
        database = '"{}"'.format(database.replace('"', '""')) if re.search(r'[."/]', database) else database
        return f"{database}.{row['table_name']}" if row.get("table_name") else str(database)
    return "system" if start.startswith(_SYSTEM_KEYS) else start


def _is_system(row: Mapping[str, Any]) -> bool:
    """Return whether the cluster depends on this range. It can operate without time series."""
    start = str(row.get("start_key") or "")
    if start.startswith(_TIME_SERIES):
        return False
    return row.get("database_name") == "system" or start.startswith(_SYSTEM_KEYS)


def _parse_max_offsets(args: Iterable[str]) -> Iterable[float]:
    """Yield the values of `--max-offset=X` and `--max-offset X` in seconds."""
    words = [part for word in args for part in str(word).split("=", 1)]
    for flag, text in pairwise(words):
        if flag == _OFFSET_FLAG:
            yield sum(float(number) * _UNITS_S[unit] for number, unit in _DURATION_PART.findall(text))


def _json(value: Any) -> Any:
    """Decode JSONB, which psycopg has already parsed unless the column was cast to text."""
    return json.loads(value) if isinstance(value, str) else value or {}


def parse_release(version: str) -> str:
    """Return the tag ("v25.2.3") in the result of `SELECT version()`. Raises DatabaseError for another product."""
    match = _VERSION.search(version)
    if match is None or "cockroachdb" not in version.lower():
        raise DatabaseError(f"not a CockroachDB version: {version}")
    return match[0]


def locality_tier(locality: str | None, name: str) -> str:
    """Return the value of a tier in a locality such as "region=us-east-1,zone=a", or ""."""
    tiers = dict(part.partition("=")[::2] for part in (locality or "").split(","))
    return tiers.get(name, "")
