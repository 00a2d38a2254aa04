"""The adapter: sessions in every region, and everything that the database tells of itself."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar

from analysis.core.fleet import DatabaseAccess, Fleet
from analysis.core.plan import DatabasePlan
from analysis.dns.config import zone_of
from analysis.facts import (
    COCKROACHDB,
    DatabaseNode,
    Gap,
    Gateway,
    HealthAnswer,
    NodeSight,
    Placement,
    ReplicationCount,
)
from analysis.facts import Database as DatabaseFacts
from probes.database import large_rows, small_rows
from probes.database.cockroachdb import console, statements
from probes.database.cockroachdb.console import Console
from probes.database.cockroachdb.rebalancing import COUNTED_WITHIN, at_rest, in_transit, patiently
from probes.database.cockroachdb.release import Release, parse_release, tier
from probes.database.cockroachdb.statements import Ask
from probes.database.dialer import Dialer
from probes.database.interface import Database, DatabaseError, Limits, SessionError
from probes.database.session import SqlSession, login, open_connection
from probes.database.workload import DATABASE, TABLES, openings

T = TypeVar("T")

ASK_WITHIN = timedelta(seconds=20)
"""For a statement that tells about the database; those that read where all ranges are take their time."""

GIVES_UP = timedelta(seconds=15)
"""After so long the database itself leaves such a statement."""

CHANGE_WITHIN = timedelta(minutes=1)
"""For a change of a database's regions, which is a job that all nodes have to follow."""

CONNECT_WITHIN = timedelta(seconds=10)
HOST_PATIENCE = timedelta(seconds=3)
"""For so long a client waits for one host before it tries the next."""

SYSTEM_DATABASE = "defaultdb"
DECLINED = frozenset({"XXC01", "XXC02", "42602", "22023"})
"""SQLSTATEs that turn the survival goal of a region down: a licence is missing, or one of three regions.

Any other error tells nothing of it: rights may be missing, or time.
"""

VOTERS = 5
"""Of each range that is to survive the loss of a region, where there are as many nodes."""

PLACED_WITHIN = timedelta(minutes=5)
"""For the replicas of a new database; nodes go through all their ranges before they come to those."""

TOLD = ("regions", "nodes", "links", "placement", "goals", "zones", "maximum_offset")
TRIED = ("crossings", "large_rows", "accepts_region")
"""Parts of the facts that take a session, and those that take a database of our own as well."""

LIMITS = Limits(failover=timedelta(seconds=30), settle=timedelta(minutes=15), give_up=timedelta(seconds=10))
"""Losses have been seen to take 3 to 20 s, by release and kind."""


class CockroachDB:
    """A CockroachDB over several regions, by SQL and HTTPS.

    Args:
        fleet: the environment; its plan has the database, and its access says how to log in.
        dialer: how connections get into regions.
    """

    engine = COCKROACHDB
    limits = LIMITS

    def __init__(self, fleet: Fleet, dialer: Dialer) -> None:
        assert fleet.plan.database is not None
        assert fleet.database is not None
        self._plan: DatabasePlan = fleet.plan.database
        self._access: DatabaseAccess = fleet.database
        self._regions = tuple(region.name for region in fleet.plan.regions)
        self._entrances = {
            region: f"{self._plan.public_service}.{zone_of(fleet.plan, region)}" for region in self._regions
        }
        self._dialer = dialer
        self._console = Console(fleet.database.authority, dialer, self._plan)

    # --- sessions ---------------------------------------------------------------------------------------------------

    def connect(self, region: str, *, within: timedelta) -> SqlSession:
        """See `Database.connect`: at the region's own entrance first, then at the others' pods."""
        end = time.monotonic() + within.total_seconds()
        problems: list[SessionError] = []
        for host in self._hosts(region):
            left = timedelta(seconds=end - time.monotonic())
            if problems and left <= timedelta(0):
                break
            try:
                return self._session(region, host, DATABASE, min(left, HOST_PATIENCE))
            except SessionError as error:
                problems.append(error)
        raise problems[0]

    def prepare(self, keys: Sequence[str]) -> str:
        """See `Database.prepare`."""
        declined = self._make_database()
        with closing(self._anywhere(DATABASE)) as session:
            for table in TABLES:
                session.query(table, within=ASK_WITHIN)
            for opening in openings(keys):
                session.query(opening.text, opening.values, within=ASK_WITHIN)
            if declined:
                return f"no survival goal keeps the workloads' data, only where its copies lie: {declined}"
            try:
                return self._await_voters(self._internals(session))
            except DatabaseError as error:
                return f"nobody knows whether the workloads' data is kept in all regions yet: {error}"

    def _await_voters(self, ask: Ask) -> str:
        """Wait until the workloads' data lies as its goal demands, which nodes see to only after it was made.

        Until then it has fewer voters, and for moments an even number, of which one region may hold half.
        """
        release, wanted = _release(ask), VOTERS if len(self._regions) * self._plan.replicas >= VOTERS else 3

        def settled(placed: Iterable[Placement]) -> bool:
            ours = [unit for unit in placed if DATABASE in unit.databases]
            return bool(ours) and all(
                not in_transit(unit) and sum(replica.voter for replica in unit.replicas) >= wanted for unit in ours
            )

        if settled(patiently(lambda: statements.placement(ask, release), settled, PLACED_WITHIN)):
            return ""
        return f"after {PLACED_WITHIN.total_seconds():g} s the workloads' data had not got all its replicas yet"

    def clear(self) -> None:
        """See `Database.clear`."""
        with closing(self._anywhere(SYSTEM_DATABASE)) as session:
            session.query(f"DROP DATABASE IF EXISTS {DATABASE} CASCADE", within=CHANGE_WITHIN)

    def close(self) -> None:
        """See `Database.close`."""
        self._dialer.close()

    # --- its state --------------------------------------------------------------------------------------------------

    def whole(self) -> str:
        """See `Database.whole`."""
        planned = len(self._regions) * self._plan.replicas
        try:
            with closing(self._anywhere(SYSTEM_DATABASE)) as session:
                ask = self._internals(session)
                live = sum(bool(node.live) for node in statements.nodes(ask, _now()))
                if live < planned:
                    return f"{live} of {planned} nodes are live"
                counts, gaps = self._counts(ask)
        except DatabaseError as error:
            return str(error)
        if gaps:
            return gaps[0].error
        lacking = _lacking(counts)
        return f"{lacking} ranges lack replicas" if lacking else ""

    def primary_region(self) -> str:
        """See `Database.primary_region`: where the leases of the workloads' ranges are, or are meant to be."""
        try:
            with closing(self._anywhere(SYSTEM_DATABASE)) as session:
                ask = self._internals(session)
                with suppress(DatabaseError):
                    leaders = [region for region in statements.leases(ask, _release(ask), DATABASE) if region]
                    if leaders:
                        return max(leaders, key=leaders.count)
                return next((goal.primary for goal in statements.goals(ask) if goal.database == DATABASE), "")
        except DatabaseError:
            return ""

    def sight(self, region: str) -> Sequence[NodeSight]:
        """See `Database.sight`."""
        now = time.monotonic()
        sights = []
        for pod in self._pods():
            status, _ = self._console.status(region, pod, console.READY)
            sights.append(NodeSight(now, region, pod, None if status is None else status == console.OK))
        return sights

    def observe(self) -> DatabaseFacts:
        """See `Database.observe`."""
        health = self._health()
        counts, measured, gaps = self._metrics()
        gateways = tuple(map(self._gateway, self._regions))
        facts = DatabaseFacts(COCKROACHDB, gateways=gateways, counts=counts, health=health)
        try:
            session = self._anywhere(SYSTEM_DATABASE)
        except SessionError as error:
            gaps.append(Gap("", "the database", str(error), (*TOLD, *TRIED)))
            return replace(facts, gaps=tuple(gaps))
        with closing(session):
            ask = self._internals(session)
            release = _release(ask)
            if gaps:
                counts, gaps = self._counts(ask)

            def tell(part: str, look: Callable[[], T], nothing: T) -> T:
                try:
                    return look()
                except DatabaseError as error:
                    gaps.append(Gap("", part, str(error), (part,)))
                    return nothing

            untold: tuple[Any, ...] = ()
            status = tell("links", lambda: statements.status(ask), statements.Status((), None))
            placement, awaited = tell(
                "placement", lambda: at_rest(lambda: statements.placement(ask, release)), (untold, False)
            )
            if awaited:  # what was counted before may be over
                counts, _ = patiently(lambda: self._counts(ask), lambda told: not _lacking(told[0]), COUNTED_WITHIN)
            facts = replace(
                facts,
                version=release.tag,
                counts=counts,
                regions=tell("regions", lambda: statements.regions(ask), untold),
                nodes=_with_offsets(
                    tell("nodes", lambda: statements.nodes(ask, _now()), untold), {**status.offsets, **measured}
                ),
                links=status.links,
                placement=placement,
                goals=tuple(
                    goal for goal in tell("goals", lambda: statements.goals(ask), untold) if goal.database != DATABASE
                ),
                zones=tell("zones", lambda: statements.zones(ask), untold),
                maximum_offset=status.maximum_offset,
            )
        return self._used(replace(facts, gaps=tuple(gaps)))

    def _gateway(self, region: str) -> Gateway:
        """Who lets a region's clients in."""
        host = self._entrances[region]
        named = {where: f"{address}:{port}" for where, address, port in self._access.addresses}
        entrance = named.get(region, f"{host}:{self._plan.sql_port}")
        try:
            with closing(self._session(region, host, SYSTEM_DATABASE, CONNECT_WITHIN)) as session:
                ask = self._internals(session)
                home, version, cluster = tier(_only(ask, "SHOW LOCALITY"), "region"), _release(ask).tag, ""
                with suppress(DatabaseError):
                    cluster = _only(ask, "SELECT crdb_internal.cluster_id()")
                return Gateway(region, entrance, session.node, home, cluster, version)
        except DatabaseError as error:
            return Gateway(region, entrance, "", "", "", "", read=False, written=False, detail=str(error))

    def _used(self, facts: DatabaseFacts) -> DatabaseFacts:
        """The facts with what clients can do who use their own region's entrance: rows are written and looked for."""
        sessions: dict[str, SqlSession] = {}
        refused: dict[str, str] = {}
        try:
            declined = self._make_database()
            with closing(self._anywhere(DATABASE)) as session:
                for rows in (small_rows, large_rows):
                    session.query(f"CREATE TABLE {rows.TABLE} ({rows.COLUMNS})", within=ASK_WITHIN)
            for region in self._regions:
                try:
                    sessions[region] = self._session(region, self._entrances[region], DATABASE, CONNECT_WITHIN)
                except SessionError as error:
                    refused[region] = str(error)
            crossings = tuple(small_rows.cross_small_rows(self._regions, sessions, refused))
            large = tuple(large_rows.cross_large_rows(self._regions, sessions))
        except DatabaseError as error:
            gap = Gap("", "a database to write to", str(error), TRIED)
            gateways = tuple(replace(each, detail=each.detail or str(error)) for each in facts.gateways)
            return replace(facts, gateways=gateways, gaps=(*facts.gaps, gap))
        finally:
            for session in sessions.values():
                session.close()
            with suppress(DatabaseError):
                self.clear()

        def used(gateway: Gateway) -> Gateway:
            region = gateway.region
            looked = [each.seen for each in crossings if each.read_in == region and each.written_in not in refused]
            read = any(seen is not None for seen in looked) if looked else gateway.read
            detail = gateway.detail or refused.get(region, "")
            return replace(gateway, read=read, written=region not in refused, detail=detail)

        return replace(
            facts,
            gateways=tuple(map(used, facts.gateways)),
            crossings=crossings,
            large_rows=large,
            accepts_region=not declined,
        )

    def _make_database(self) -> str:
        """Make the workloads' database anew. Why it has not the survival goal of a region, "" when it has."""
        first, *others = self._regions
        goal = (
            f'CREATE DATABASE {DATABASE} PRIMARY REGION "{first}"',
            *(f'ALTER DATABASE {DATABASE} ADD REGION "{region}"' for region in others),
            f"ALTER DATABASE {DATABASE} SURVIVE REGION FAILURE",
        )
        drop = f"DROP DATABASE IF EXISTS {DATABASE} CASCADE"
        with closing(self._anywhere(SYSTEM_DATABASE)) as session:
            try:
                for statement in (drop, *goal):
                    session.query(statement, within=CHANGE_WITHIN)
            except DatabaseError as error:
                if error.code not in DECLINED:
                    raise
                for statement in (drop, f"CREATE DATABASE {DATABASE}"):
                    session.query(statement, within=CHANGE_WITHIN)
                return str(error)
        return ""

    # --- parts ------------------------------------------------------------------------------------------------------

    def _session(self, region: str, host: str, database: str, within: timedelta) -> SqlSession:
        """A session for a client in that region with whoever answers at a name. Raises SessionError."""
        port, end = self._plan.sql_port, time.monotonic() + within.total_seconds()
        try:
            door = self._dialer.door(region, host, port)
            session = SqlSession(open_connection(login(self._access) | {"dbname": database}, host, door, end))
        except (SessionError, OSError) as error:
            why = self._dialer.last_problem(region, host, port)
            raise SessionError(f"{host}: {why}" if why else str(error), getattr(error, "code", "")) from error
        try:
            session.query(statements.READ_CURRENT, within=timedelta(seconds=end - time.monotonic()))
            [(session.node,)] = session.query("SHOW node_id", within=timedelta(seconds=end - time.monotonic()))
        except DatabaseError as error:
            session.close()
            raise SessionError(f"{host}: {error}", error.code) from error
        return session

    def _anywhere(self, database: str) -> SqlSession:
        """A session at the first entrance that lets us in."""
        problems: list[SessionError] = []
        for region in self._regions:
            try:
                return self._session(region, self._entrances[region], database, CONNECT_WITHIN)
            except SessionError as error:
                problems.append(error)
        raise problems[0]

    def _hosts(self, region: str) -> Iterator[str]:
        """Whom a client in that region tries in turn.

        In other regions these are pods, one of each before a second one of any: the address of a Service is not routed
        everywhere, and may lead into the client's own cluster.
        """
        yield self._entrances[region]
        others = [other for other in self._regions if other != region]
        yield from (self._plan.pod_name(other, pod) for pod in self._pods() for other in others)

    def _internals(self, session: SqlSession) -> Ask:
        """How to ask, internal tables included as far as the release and our rights let us.

        The database gives up before we do: we would end the session, and with it all that was still to be asked.
        """
        ask = _asking(session)
        ask(f"SET statement_timeout = '{GIVES_UP.total_seconds():g}s'")
        if _release(ask).guards_internals:
            with suppress(DatabaseError):
                ask(statements.ALLOW_INTERNALS)
        return ask

    def _pods(self) -> list[str]:
        return [f"{self._plan.service}-{number}" for number in range(self._plan.replicas)]

    def _health(self) -> tuple[HealthAnswer, ...]:
        answers = []
        for region in self._regions:
            for pod in self._pods():
                for path in (console.HEALTH, console.READY):
                    status, detail = self._console.status(region, pod, path)
                    answers.append(HealthAnswer(region, pod, path, status, detail))
        return tuple(answers)

    def _counts(self, ask: Ask) -> tuple[tuple[ReplicationCount, ...], list[Gap]]:
        """What each node counts; as it last wrote it down where its console cannot be asked.

        That port may show a certificate for people's browsers, which no authority of the database has signed.
        """
        counts, _, gaps = self._metrics()
        if gaps:
            with suppress(DatabaseError):
                return statements.counts(ask), []
        return counts, gaps

    def _metrics(self) -> tuple[tuple[ReplicationCount, ...], dict[str, float], list[Gap]]:
        """What each node counts, the clock offsets that they measure (s), and whom nobody could ask."""
        counts, measured, gaps = [], {}, []
        for region in self._regions:
            for pod in self._pods():
                try:
                    text = self._console.text(region, pod, console.METRICS)
                except DatabaseError as error:
                    gaps.append(Gap(region, f"metrics of {pod}", str(error), ("counts",)))
                    continue
                values = dict(console.read_metrics(text))
                node = console.read_node_number(text) or f"{pod} of {region}"
                if console.CLOCK_OFFSET in values:
                    measured[node] = values[console.CLOCK_OFFSET] / 1e9
                lacking, lost = values.get(console.UNDERREPLICATED), values.get(console.UNAVAILABLE)
                counts.append(
                    ReplicationCount(
                        node, None if lacking is None else int(lacking), None if lost is None else int(lost)
                    )
                )
        return tuple(counts), measured, gaps


def connect(fleet: Fleet, dialer: Dialer) -> Database:
    """The adapter for this environment."""
    return CockroachDB(fleet, dialer)


def _lacking(counts: Iterable[ReplicationCount]) -> int:
    """How many ranges lack replicas, or cannot be used."""
    return sum((count.underreplicated or 0) + (count.unavailable or 0) for count in counts)


def _asking(session: SqlSession) -> Ask:
    return lambda statement: session.records(statement, within=ASK_WITHIN)


def _release(ask: Ask) -> Release:
    try:
        return parse_release(_only(ask, "SELECT version()"))
    except ValueError as error:
        raise DatabaseError(str(error)) from error


def _only(ask: Ask, statement: str) -> str:
    """The one value that a statement gives."""
    [row] = ask(statement)
    [value] = row.values()
    return str(value)


def _with_offsets(nodes: tuple[DatabaseNode, ...], measured: Mapping[str, float]) -> tuple[DatabaseNode, ...]:
    return tuple(replace(node, clock_offset=measured.get(node.name)) for node in nodes)


def _now() -> datetime:
    return datetime.now(UTC)
