"""Query CockroachDB's status over SQL and convert the rows to facts.

`SHOW` statements are preferred because they work when crdb_internal is restricted. Range listings contain store IDs,
not node IDs; `kv_store_status` maps one to the other.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, TypeAlias

from analysis.facts import (
    DatabaseNode,
    NodeLink,
    Placement,
    Replica,
    ReplicationCount,
    SurvivalGoal,
    ZoneConfiguration,
)
from probes.database.cockroachdb.release import Release, locality_tier
from probes.database.interface import DatabaseError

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
                locality=row["locality"],
                advertised=row["advertise_address"],
                live=None if record is None else bool(record["live"]),
                version=row["build_tag"],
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


def read_placement(query: QueryFunction, release: Release) -> tuple[Placement, ...]:
    """Return the placement of every range, once even if tables share it."""
    return _parse_ranges(query(RANGES if release.has_show_cluster_ranges else OLD_RANGES), _read_store_nodes(query))


def read_lease_regions(query: QueryFunction, release: Release, database: str) -> tuple[str, ...]:
    """Return the leaseholder's region for each range of a database."""
    rows = query(f"SHOW RANGES FROM DATABASE {database}{' WITH DETAILS' if release.has_show_cluster_ranges else ''}")
    return tuple(locality_tier(row.get("lease_holder_locality") or "", "region") for row in rows)


def _read_store_nodes(query: QueryFunction) -> Mapping[int, str]:
    try:
        return {int(row["store_id"]): str(row["node_id"]) for row in query(STORES)}
    except DatabaseError:
        return {}


def _parse_ranges(rows: Rows, nodes_by_store: Mapping[int, str]) -> tuple[Placement, ...]:
    ranges: dict[int, list[Mapping[str, Any]]] = {}
    for row in rows:
        ranges.setdefault(int(row["range_id"]), []).append(row)
    return tuple(_parse_range(ranges[range_id], nodes_by_store) for range_id in sorted(ranges))


def _parse_range(rows: Rows, nodes_by_store: Mapping[int, str]) -> Placement:
    """Merge the rows of a range, one per table."""
    row = rows[0]
    # `replica_localities` is parallel to `replicas`; `voting_replicas` has a different order.
    localities = dict(zip(row["replicas"], row["replica_localities"], strict=True))
    voters = set(row["voting_replicas"])
    owner, *others = dict.fromkeys(map(_owner, rows))
    return Placement(
        unit=f"range {row['range_id']}",
        owner=owner,
        replicas=tuple(
            Replica(nodes_by_store.get(store, f"store {store}"), locality_tier(locality, "region"), store in voters)
            for store, locality in sorted(localities.items())
        ),
        moving=bool(row["learner_replicas"]),
        system=any(map(_is_system, rows)),
        shared_with=tuple(others),
    )


def _owner(row: Mapping[str, Any]) -> str:
    start, database = str(row.get("start_key") or ""), row.get("database_name")
    if start.startswith(_TIME_SERIES):
        return "timeseries"
    if start.startswith("/Meta"):
        return "meta"
    if database:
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
