"""What is asked in SQL, release by release, and the facts in the rows.

`SHOW` statements come first: they work where the internal tables are shut. Store numbers are never taken for node
numbers: localities are told with the replicas, and `kv_store_status` tells whose a store is.
"""

from __future__ import annotations

import json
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
from probes.database.cockroachdb.release import Release, tier
from probes.database.interface import DatabaseError

Rows: TypeAlias = Sequence[Mapping[str, Any]]
Ask: TypeAlias = Callable[[str], Rows]
"""Runs a statement and returns its rows by column name; raises `DatabaseError` in the database's own words."""

ALLOW_INTERNALS = "SET allow_unsafe_internals = on"
READ_CURRENT = "SET default_transaction_use_follower_reads = off"
"""A cluster or a user may have it on: every read would then show what was there some seconds ago."""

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
"""What nodes have written down of their metrics, every ten seconds: for consoles that nobody can ask."""

RANGES = "SHOW CLUSTER RANGES WITH TABLES"
"""Without details, for which every leaseholder of the cluster would be asked."""

OLD_RANGES = (
    "SELECT range_id, start_pretty AS start_key, database_name, table_name, replicas, replica_localities, "
    "voting_replicas, learner_replicas FROM crdb_internal.ranges_no_leases"
)

_SYSTEM_KEYS = ("/Meta", "/System", "/NamespaceTable", "/Min")
_TIME_SERIES = "/System/tsd"
_OFFSET_FLAG = "--max-offset"
_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0}
DEFAULT_MAXIMUM_OFFSET_S = 0.5


@dataclass(frozen=True)
class Status:
    """What nodes keep of themselves: links to the others, clock offsets, the flags that they were started with.

    Attributes:
        offsets: the mean one that each node measures of the others' clocks, by its number (s).
    """

    links: tuple[NodeLink, ...]
    maximum_offset: float | None
    offsets: Mapping[str, float] = field(default_factory=dict)


def regions(ask: Ask) -> tuple[str, ...]:
    """The regions that the cluster knows by its nodes' localities."""
    return tuple(sorted(str(row["region"]) for row in ask(CLUSTER_REGIONS)))


def goals(ask: Ask) -> tuple[SurvivalGoal, ...]:
    """Every database with what it is meant to survive."""
    return tuple(
        SurvivalGoal(
            str(row["database_name"]),
            row["survival_goal"] or None,
            tuple(row["regions"] or ()),
            row["primary_region"] or "",
        )
        for row in ask(DATABASES)
    )


def zones(ask: Ask) -> tuple[ZoneConfiguration, ...]:
    """All zone configurations, as the statements that would make them."""
    return tuple(ZoneConfiguration(str(row["target"]), str(row["raw_config_sql"] or "")) for row in ask(ZONES))


def nodes(ask: Ask, now: datetime) -> tuple[DatabaseNode, ...]:
    """All nodes that are, or were and have not been decommissioned.

    Whether one is live is read from the liveness records themselves, which are never stale: gossip may be, by minutes.
    """
    liveness = {row["node_id"]: row for row in ask(LIVENESS)}
    found = []
    for row in ask(NODES):
        record = liveness.get(row["node_id"])
        if record is not None and record["membership"] == "decommissioned":
            continue
        started = row["started_at"]
        found.append(
            DatabaseNode(
                name=str(row["node_id"]),
                region=tier(row["locality"], "region"),
                locality=row["locality"],
                advertised=row["advertise_address"],
                live=None if record is None else bool(record["live"]),
                version=row["build_tag"],
                uptime=(now - started.replace(tzinfo=UTC)).total_seconds() if started else None,
            )
        )
    missing = sorted(
        number
        for number, record in liveness.items()
        if record["membership"] == "active" and str(number) not in {node.name for node in found}
    )
    found += [DatabaseNode(str(number), "", "", "", bool(liveness[number]["live"]), "") for number in missing]
    return tuple(sorted(found, key=lambda node: int(node.name)))


def status(ask: Ask) -> Status:
    """The nodes' links by the round trips that they have measured, and the clock offset that all tolerate."""
    links, greatest = [], [DEFAULT_MAXIMUM_OFFSET_S]
    rows = ask(STATUS)
    for row in rows:
        source = str(row["node_id"])
        peers = {str(peer): told for peer, told in _json(row["activity"]).items()}
        greatest += _offsets(_json(row["args"]))
        for other in rows:
            target = str(other["node_id"])
            if target == source:
                continue
            told = peers.get(target)
            latency = told.get("latency") if told else None
            # No round trip was measured when the last attempts failed; no entry at all means that none was ever made.
            healthy = None if told is None else bool(latency)
            links.append(NodeLink(source, target, healthy, float(latency) / 1e9 if latency else None))
    offsets = {str(row["node_id"]): row["clock_offset"] / 1e9 for row in rows if row["clock_offset"] is not None}
    return Status(tuple(links), min(greatest[1:], default=greatest[0]), offsets)


def counts(ask: Ask) -> tuple[ReplicationCount, ...]:
    """How many ranges lack replicas or cannot be used, as nodes last wrote it down."""

    def whole(number: float | None) -> int | None:
        return None if number is None else int(number)

    return tuple(
        ReplicationCount(str(row["node_id"]), whole(row["underreplicated"]), whole(row["unavailable"]))
        for row in ask(COUNTS)
    )


def placement(ask: Ask, release: Release) -> tuple[Placement, ...]:
    """Where the replicas of every range are; each range once, whatever number of tables shares it."""
    return _placed(ask(RANGES if release.lists_voters else OLD_RANGES), _owners_of_stores(ask))


def leases(ask: Ask, release: Release, database: str) -> tuple[str, ...]:
    """The regions of those who hold the leases of a database's ranges, each as often as it has one."""
    rows = ask(f"SHOW RANGES FROM DATABASE {database}{' WITH DETAILS' if release.lists_voters else ''}")
    return tuple(tier(row.get("lease_holder_locality") or "", "region") for row in rows)


def _owners_of_stores(ask: Ask) -> Mapping[int, str]:
    try:
        return {int(row["store_id"]): str(row["node_id"]) for row in ask(STORES)}
    except DatabaseError:
        return {}


def _placed(rows: Rows, owners: Mapping[int, str]) -> tuple[Placement, ...]:
    ranges: dict[int, list[Mapping[str, Any]]] = {}
    for row in rows:
        ranges.setdefault(int(row["range_id"]), []).append(row)
    return tuple(_range(ranges[number], owners) for number in sorted(ranges))


def _range(rows: Rows, nodes_by_store: Mapping[int, str]) -> Placement:
    """A range from its rows, one for each table in it."""
    row = rows[0]
    # `replica_localities` is parallel to `replicas` alone; the voters come in an order of their own.
    localities = dict(zip(row["replicas"], row["replica_localities"], strict=True))
    voters = set(row["voting_replicas"])
    owner, *others = dict.fromkeys(map(_owner, rows))
    return Placement(
        unit=f"range {row['range_id']}",
        owner=owner,
        replicas=tuple(
            Replica(nodes_by_store.get(store, f"store {store}"), tier(locality, "region"), store in voters)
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
    """Whether the database as a whole hangs on this range; time series it can do without for a while."""
    start = str(row.get("start_key") or "")
    if start.startswith(_TIME_SERIES):
        return False
    return row.get("database_name") == "system" or start.startswith(_SYSTEM_KEYS)


def _offsets(args: Iterable[str]) -> Iterable[float]:
    """What `--max-offset` says among a node's arguments, in seconds ("250ms" and "250ms" after a space alike)."""
    words = [part for word in args for part in str(word).split("=", 1)]
    for flag, text in pairwise(words):
        if flag == _OFFSET_FLAG:
            number = text.rstrip("abcdefghijklmnopqrstuvwxyzµ")
            yield float(number) * _UNITS_S[text[len(number) :]]


def _json(value: Any) -> Any:
    """JSONB as its value: clients get it parsed, unless a column was cast to text."""
    return json.loads(value) if isinstance(value, str) else value or {}
