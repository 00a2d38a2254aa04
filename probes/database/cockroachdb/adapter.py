"""Open SQL sessions to CockroachDB from every region and collect the cluster's status."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import zip_longest
from typing import Any, TypeVar

from analysis.core.fleet import DatabaseAccess, Fleet
from analysis.core.plan import DatabasePlan
from analysis.dns.config import zone_of
from analysis.facts import (
    COCKROACHDB,
    DatabaseNode,
    Gap,
    Gateway,
    Placement,
    ReadinessSample,
    ReplicationCount,
)
from analysis.facts import Database as DatabaseFacts
from probes.database import large_rows, small_rows, temporary
from probes.database.cockroachdb import console, statements
from probes.database.cockroachdb.console import ConsoleClient
from probes.database.cockroachdb.rebalancing import METRICS_TIMEOUT, await_stable_placement, is_rebalancing, poll_until
from probes.database.cockroachdb.release import Release, locality_tier, parse_release
from probes.database.cockroachdb.statements import QueryFunction
from probes.database.dialer import Dialer
from probes.database.interface import DatabaseAdapter, DatabaseError, EngineTimings, SessionError
from probes.database.members import MemberCache
from probes.database.session import SqlSession, login_parameters, open_connection
from probes.database.workload import TABLES, seed_statements

T = TypeVar("T")

QUERY_TIMEOUT = timedelta(seconds=20)
"""Client-side timeout of status queries. Listing all ranges is slow."""

STATEMENT_TIMEOUT = timedelta(seconds=15)

DDL_TIMEOUT = timedelta(minutes=1)
"""Changing a database's regions is a schema change job that involves every node."""

CONNECT_TIMEOUT = timedelta(seconds=10)
HOST_TIMEOUT = timedelta(seconds=3)
"""A client tries the next host after this time."""

SYSTEM_DATABASE = "defaultdb"
REGION_GOAL_ERRORS = frozenset({"XXC01", "XXC02", "42602", "22023"})
"""SQLSTATEs that reject SURVIVE REGION FAILURE: no licence, or fewer than three regions.

Other errors, such as missing privileges or timeouts, are inconclusive.
"""

VOTERS = 5
"""Voters per range under SURVIVE REGION FAILURE, given enough nodes."""

REPLICATION_TIMEOUT = timedelta(minutes=5)
"""Up-replication of a new database can take a full scan of each node's ranges."""

STATUS_PARTS = ("regions", "nodes", "links", "placement", "goals", "zones", "maximum_offset")
WRITE_PARTS = ("cross_region_reads", "large_rows", "accepts_region_goal")
"""The fact fields that need an SQL session, and those that also need a temporary database."""

LIMITS = EngineTimings(
    failover=timedelta(seconds=30), settle=timedelta(minutes=15), operation_timeout=timedelta(seconds=10)
)
"""Reported failover times are 3 to 20 s, depending on release and failure mode."""


class CockroachDB:
    """The `DatabaseAdapter` for CockroachDB, over SQL and HTTPS."""

    engine = COCKROACHDB
    limits = LIMITS

    def __init__(self, fleet: Fleet, dialer: Dialer, members: MemberCache) -> None:
        assert fleet.plan.database is not None
        assert fleet.database is not None
        self._plan: DatabasePlan = fleet.plan.database
        self._access: DatabaseAccess = fleet.database
        self._regions = tuple(region.name for region in fleet.plan.regions)
        self._service_hosts = {
            region: f"{self._plan.public_service}.{zone_of(fleet.plan, region)}" for region in self._regions
        }
        self.database = temporary.unique_name()
        self._members = members
        self._planned_nodes = sum(map(self._plan.replicas_in, self._regions))
        self._dialer = dialer
        self._console = ConsoleClient(fleet.database.ca_file, dialer, self._plan)

    # --- sessions ---------------------------------------------------------------------------------------------------

    def connect(self, region: str, *, within: timedelta) -> SqlSession:
        """Connect to the region's public Service, falling back to pods of other regions."""
        deadline = time.monotonic() + within.total_seconds()
        errors: list[SessionError] = []
        for host in self._hosts(region):
            remaining = timedelta(seconds=deadline - time.monotonic())
            if errors and remaining <= timedelta(0):
                break
            try:
                return self._session(region, host, self.database, min(remaining, HOST_TIMEOUT))
            except SessionError as error:
                errors.append(error)
        raise errors[0]

    def prepare(self, keys: Sequence[str]) -> str:
        """Recreate the workload database and wait for its up-replication."""
        goal_error = self._recreate_database()
        with closing(self._any_session(self.database)) as session:
            for table in TABLES:
                session.query(table, within=QUERY_TIMEOUT)
            for statement in seed_statements(keys):
                session.query(statement.text, statement.values, within=QUERY_TIMEOUT)
            if goal_error:
                return (
                    f"the workload database has no survival goal and relies on default replica placement: {goal_error}"
                )
            try:
                return self._await_voters(self._status_query(session))
            except DatabaseError as error:
                return f"the replica placement of the workload database is unknown: {error}"

    def _await_voters(self, query: QueryFunction) -> str:
        """Wait for up-replication of the workload database; return a warning on timeout.

        Until then a range has fewer voters, briefly an even number, of which one region may hold half.
        """
        release, voters = _release(query), VOTERS if self._planned_nodes >= VOTERS else 3

        def settled(placements: Iterable[Placement]) -> bool:
            ranges = [unit for unit in placements if self.database in unit.databases]
            return bool(ranges) and all(
                not is_rebalancing(unit) and sum(replica.voter for replica in unit.replicas) >= voters
                for unit in ranges
            )

        if settled(poll_until(lambda: statements.read_placement(query, release), settled, REPLICATION_TIMEOUT)):
            return ""
        return f"the workload database is still under-replicated after {REPLICATION_TIMEOUT.total_seconds():g} s"

    def clear(self) -> None:
        """Drop the workload database."""
        with closing(self._any_session(SYSTEM_DATABASE)) as session:
            session.query(f"DROP DATABASE IF EXISTS {self.database} CASCADE", within=DDL_TIMEOUT)

    def close(self) -> None:
        """Close the dialer."""
        self._dialer.close()

    # --- status -----------------------------------------------------------------------------------------------------

    def unhealthy_reason(self) -> str:
        """Return "" if all planned nodes are live and all ranges fully replicated, or else the reason."""
        if reason := self._members.incomplete_reason():
            return reason
        planned = self._planned_nodes
        try:
            with closing(self._any_session(SYSTEM_DATABASE)) as session:
                query = self._status_query(session)
                live = self._count_live_nodes(query)
                if live < planned:
                    return f"{live} of {planned} nodes are live"
                counts, gaps = self._counts(query)
        except DatabaseError as error:
            return str(error)
        if gaps:
            return gaps[0].error
        unhealthy = _count_unhealthy_ranges(counts)
        return f"{unhealthy} ranges are under-replicated or unavailable" if unhealthy else ""

    def _count_live_nodes(self, query: QueryFunction) -> int:
        """Count by the liveness records or, without access to crdb_internal, by the readiness endpoints."""
        with suppress(DatabaseError):
            if known := [node.live for node in statements.read_nodes(query, _now()) if node.live is not None]:
                return sum(known)
        return sum(
            reply.status == console.OK
            for reply in self._console.health(self._members, console.READY, within=console.POLL_TIMEOUT)
        )

    def primary_region(self) -> str:
        """Return the region with most of the workload's leases, or else its configured primary region."""
        try:
            with closing(self._any_session(SYSTEM_DATABASE)) as session:
                query = self._status_query(session)
                with suppress(DatabaseError):
                    leaders = [
                        region
                        for region in statements.read_lease_regions(query, _release(query), self.database)
                        if region
                    ]
                    if leaders:
                        return max(leaders, key=leaders.count)
                return next(
                    (goal.primary for goal in statements.read_goals(query) if goal.database == self.database), ""
                )
        except DatabaseError:
            return ""

    def sample_readiness(self, region: str) -> Sequence[ReadinessSample]:
        """Query the readiness endpoint of every pod in a region."""
        now = time.monotonic()
        replies = self._console.health(self._members.of(region), console.READY, within=console.POLL_TIMEOUT)
        if sum(reply.status is not None for reply in replies) < self._plan.replicas_in(region):
            self._members.refresh_in_background(region)
        return [
            ReadinessSample(now, region, reply.pod, None if reply.status is None else reply.status == console.OK)
            for reply in replies
        ]

    def observe(self) -> DatabaseFacts:
        """Collect the database facts."""
        self._members.refresh()
        health = self._console.health(self._members, console.HEALTH, console.READY)
        counts, offsets, gaps = self._console.metrics(self._members)
        gateways = tuple(map(self._gateway, self._regions))
        facts = DatabaseFacts(COCKROACHDB, gateways=gateways, counts=counts, health=health, pods=self._members.pods)
        try:
            session = self._any_session(SYSTEM_DATABASE)
        except SessionError as error:
            gaps.append(Gap("", "the database", str(error), (*STATUS_PARTS, *WRITE_PARTS)))
            return replace(facts, gaps=tuple(gaps))
        with closing(session):
            query = self._status_query(session)
            release = _release(query)
            if gaps:
                counts, gaps = self._counts(query)

            def collect(part: str, read: Callable[[], T], default: T) -> T:
                try:
                    return read()
                except DatabaseError as error:
                    gaps.append(Gap("", part, str(error), (part,)))
                    return default

            empty: tuple[Any, ...] = ()
            status = collect("links", lambda: statements.read_status(query), statements.ClusterStatus((), None))
            placement, waited = collect(
                "placement",
                lambda: await_stable_placement(lambda: _permanent_ranges(query, release)),
                (empty, False),
            )
            if waited:  # the earlier counts predate the rebalancing
                counts, _ = poll_until(
                    lambda: self._counts(query), lambda result: not _count_unhealthy_ranges(result[0]), METRICS_TIMEOUT
                )
            facts = replace(
                facts,
                version=release.tag,
                counts=counts,
                regions=collect("regions", lambda: statements.read_regions(query), empty),
                nodes=_with_offsets(
                    collect("nodes", lambda: statements.read_nodes(query, _now()), empty), {**status.offsets, **offsets}
                ),
                links=status.links,
                placement=placement,
                goals=tuple(
                    goal
                    for goal in collect("goals", lambda: statements.read_goals(query), empty)
                    if not temporary.is_temporary(goal.database)
                ),
                zones=collect("zones", lambda: statements.read_zones(query), empty),
                maximum_offset=status.maximum_offset,
            )
        return self._probe_reads_and_writes(replace(facts, gaps=tuple(gaps)))

    def _gateway(self, region: str) -> Gateway:
        host = self._service_hosts[region]
        addresses = {name: f"{address}:{port}" for name, address, port in self._access.addresses}
        endpoint = addresses.get(region, f"{host}:{self._plan.sql_port}")
        try:
            with closing(self._session(region, host, SYSTEM_DATABASE, CONNECT_TIMEOUT)) as session:
                query = self._status_query(session)
                node_region, version, cluster = (
                    locality_tier(_query_scalar(query, "SHOW LOCALITY"), "region"),
                    _release(query).tag,
                    "",
                )
                with suppress(DatabaseError):
                    cluster = _query_scalar(query, "SELECT crdb_internal.cluster_id()")
                return Gateway(region, endpoint, session.node, node_region, cluster, version)
        except DatabaseError as error:
            return Gateway(region, endpoint, "", "", "", "", read=False, written=False, detail=str(error))

    def _probe_reads_and_writes(self, facts: DatabaseFacts) -> DatabaseFacts:
        """Add the results of writing and reading rows through each region's SQL endpoint."""
        sessions: dict[str, SqlSession] = {}
        errors: dict[str, str] = {}
        try:
            goal_error = self._recreate_database()
            with closing(self._any_session(self.database)) as session:
                for rows in (small_rows, large_rows):
                    session.query(f"CREATE TABLE {rows.TABLE} ({rows.COLUMNS})", within=QUERY_TIMEOUT)
            for region in self._regions:
                try:
                    sessions[region] = self._session(
                        region, self._service_hosts[region], self.database, CONNECT_TIMEOUT
                    )
                except SessionError as error:
                    errors[region] = str(error)
            small = tuple(small_rows.probe_small_rows(self._regions, sessions, errors))
            large = tuple(large_rows.probe_large_rows(self._regions, sessions))
        except DatabaseError as error:
            gap = Gap("", "the temporary database", str(error), WRITE_PARTS)
            gateways = tuple(replace(item, detail=item.detail or str(error)) for item in facts.gateways)
            return replace(facts, gateways=gateways, gaps=(*facts.gaps, gap))
        finally:
            for session in sessions.values():
                session.close()
            with suppress(DatabaseError):
                self.clear()

        def with_results(gateway: Gateway) -> Gateway:
            region = gateway.region
            reads = [item.seen for item in small if item.read_in == region and item.written_in not in errors]
            read = any(seen is not None for seen in reads) if reads else gateway.read
            detail = gateway.detail or errors.get(region, "")
            return replace(gateway, read=read, written=region not in errors, detail=detail)

        return replace(
            facts,
            gateways=tuple(map(with_results, facts.gateways)),
            cross_region_reads=small,
            large_rows=large,
            accepts_region_goal=not goal_error,
        )

    def _recreate_database(self) -> str:
        """Recreate the workload database. Return the error that rejected SURVIVE REGION FAILURE, or ""."""
        first, *others = self._regions
        goal = (
            f'CREATE DATABASE {self.database} PRIMARY REGION "{first}"',
            *(f'ALTER DATABASE {self.database} ADD REGION "{region}"' for region in others),
            f"ALTER DATABASE {self.database} SURVIVE REGION FAILURE",
        )
        drop = f"DROP DATABASE IF EXISTS {self.database} CASCADE"
        with closing(self._any_session(SYSTEM_DATABASE)) as session:
            _drop_abandoned(session)
            try:
                for statement in (drop, *goal):
                    session.query(statement, within=DDL_TIMEOUT)
            except DatabaseError as error:
                if error.code not in REGION_GOAL_ERRORS:
                    raise
                for statement in (drop, f"CREATE DATABASE {self.database}"):
                    session.query(statement, within=DDL_TIMEOUT)
                return str(error)
        return ""

    def _session(self, region: str, host: str, database: str, within: timedelta) -> SqlSession:
        port, deadline = self._plan.sql_port, time.monotonic() + within.total_seconds()
        try:
            address = self._dialer.forward(region, host, port)
            session = SqlSession(
                open_connection(login_parameters(self._access) | {"dbname": database}, host, address, deadline)
            )
        except (SessionError, OSError) as error:
            reason = self._dialer.last_error(region, host, port)
            raise SessionError(f"{host}: {reason}" if reason else str(error), getattr(error, "code", "")) from error
        try:
            session.query(statements.DISABLE_FOLLOWER_READS, within=timedelta(seconds=deadline - time.monotonic()))
            [(session.node,)] = session.query("SHOW node_id", within=timedelta(seconds=deadline - time.monotonic()))
        except DatabaseError as error:
            session.close()
            raise SessionError(f"{host}: {error}", error.code) from error
        return session

    def _any_session(self, database: str) -> SqlSession:
        errors: list[SessionError] = []
        for region in self._regions:
            try:
                return self._session(region, self._service_hosts[region], database, CONNECT_TIMEOUT)
            except SessionError as error:
                errors.append(error)
        raise errors[0]

    def _hosts(self, region: str) -> Iterator[str]:
        """Yield the hosts that a client tries: its region's Service, then remote pods, alternating between regions.

        A remote ClusterIP may be unroutable, or may belong to a Service of the client's own cluster.
        """
        yield self._service_hosts[region]
        others = [self._members.of(other) for other in self._regions if other != region]
        yield from (member.name for members in zip_longest(*others) for member in members if member)

    def _status_query(self, session: SqlSession) -> QueryFunction:
        """Return a query function with access to crdb_internal, if release and privileges permit.

        The statement timeout is shorter than the client's, whose expiry would close the session.
        """
        query = _query_function(session)
        query(f"SET statement_timeout = '{STATEMENT_TIMEOUT.total_seconds():g}s'")
        if _release(query).restricts_internals:
            with suppress(DatabaseError):
                query(statements.ALLOW_INTERNALS)
        return query

    def _counts(self, query: QueryFunction) -> tuple[tuple[ReplicationCount, ...], list[Gap]]:
        """Read range counts from the metrics endpoints, falling back to SQL.

        The console port may present a certificate for browsers that the database's CA did not sign.
        """
        counts, _, gaps = self._console.metrics(self._members)
        if gaps:
            with suppress(DatabaseError):
                return statements.read_range_counts(query), []
        return counts, gaps


def connect(fleet: Fleet, dialer: Dialer, members: MemberCache) -> DatabaseAdapter:
    """Create the adapter without opening a connection."""
    return CockroachDB(fleet, dialer, members)


def _drop_abandoned(session: SqlSession) -> None:
    with suppress(DatabaseError):  # another SQL user may own them
        for goal in statements.read_goals(_query_function(session)):
            if temporary.is_abandoned(goal.database):
                session.query(f"DROP DATABASE IF EXISTS {goal.database} CASCADE", within=DDL_TIMEOUT)


def _permanent_ranges(query: QueryFunction, release: Release) -> list[Placement]:
    ranges = statements.read_placement(query, release)
    return [unit for unit in ranges if not all(map(temporary.is_temporary, unit.databases))]


def _count_unhealthy_ranges(counts: Iterable[ReplicationCount]) -> int:
    return sum((count.underreplicated or 0) + (count.unavailable or 0) for count in counts)


def _query_function(session: SqlSession) -> QueryFunction:
    return lambda statement: session.records(statement, within=QUERY_TIMEOUT)


def _release(query: QueryFunction) -> Release:
    try:
        return parse_release(_query_scalar(query, "SELECT version()"))
    except ValueError as error:
        raise DatabaseError(str(error)) from error


def _query_scalar(query: QueryFunction, statement: str) -> str:
    [row] = query(statement)
    [value] = row.values()
    return str(value)


def _with_offsets(nodes: tuple[DatabaseNode, ...], offsets: Mapping[str, float]) -> tuple[DatabaseNode, ...]:
    return tuple(replace(node, clock_offset=offsets.get(node.name)) for node in nodes)


def _now() -> datetime:
    return datetime.now(UTC)
