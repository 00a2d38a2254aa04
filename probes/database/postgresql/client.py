"""A client of a PostgreSQL cluster that Patroni manages: SQL sessions and REST requests."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

from analysis.formation.members import Member, database_of, planned_members
from probes.database.concurrency import at_once
from probes.database.https import Reply, ask
from probes.database.interface import DatabaseError, SessionError
from probes.database.postgresql import patroni
from probes.database.session import SqlSession, login, open_connection
from probes.database.workload import ADMINISTRATION, DATABASE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from analysis.core.fleet import Fleet
    from probes.database.dialer import Dialer

ASK_WITHIN = timedelta(seconds=3)

CHANGE_WITHIN = timedelta(seconds=20)

HOST_PATIENCE = 2.0
"""Seconds before a client tries the next host; the minimum of libpq's `connect_timeout`."""


@dataclass
class _Search:
    """The order in which a region's clients try members: last success first, last failure last."""

    order: list[Member]
    lock: threading.Lock = field(default_factory=threading.Lock)

    def members(self) -> tuple[Member, ...]:
        with self.lock:
            return tuple(self.order)

    def found(self, member: Member, *, well: bool) -> None:
        with self.lock:
            self.order.remove(member)
            self.order.insert(0 if well else len(self.order), member)


class PatroniClient:
    """Opens SQL sessions and queries the REST API of each member. Thread-safe."""

    def __init__(self, fleet: Fleet, dialer: Dialer) -> None:
        assert fleet.database is not None, "database.access is required"
        self.fleet = fleet
        self.plan = database_of(fleet.plan)
        self.members = planned_members(fleet.plan)
        self.regions = tuple(region.name for region in fleet.plan.regions)
        self._dialer = dialer
        self._authority = fleet.database.authority
        self._login = login(fleet.database)
        self._searches = {
            region: _Search(sorted(self.members, key=lambda member: member.region != region)) for region in self.regions
        }
        self._names: dict[str, str] = {}
        self._settings: patroni.Settings | None = None

    # --- sessions -----------------------------------------------------------------------------------------------

    def connect(self, region: str, *, within: timedelta) -> SqlSession:
        """Connect to the primary, initially trying the region's own members first."""
        return self.session(region, self._searches[region].members(), DATABASE, within=within, write=True)

    def session(
        self, region: str, members: Iterable[Member], database: str, *, within: timedelta, write: bool = False
    ) -> SqlSession:
        """Connect from a region to the first member that accepts; with `write`, it must be the primary.

        Raises:
            SessionError: no member accepted before the timeout.
        """
        order, deadline = self._searches[region], time.monotonic() + within.total_seconds()
        parameters = {**self._login, "dbname": database}
        if write:
            parameters["target_session_attrs"] = "read-write"
        errors: list[str] = []
        code = ""
        for member in members:
            now = time.monotonic()
            if now >= deadline:
                break
            try:
                address = self._dialer.door(region, member.name, self.plan.sql_port)
                connection = open_connection(parameters, member.name, address, min(deadline, now + HOST_PATIENCE))
            except (SessionError, OSError) as error:
                errors.append(self._told(region, member.name, error))
                code = code or getattr(error, "code", "")
                if write:
                    order.found(member, well=False)
                continue
            if write:
                order.found(member, well=True)
            return SqlSession(connection, self._names.get(member.name, ""))
        raise SessionError("; ".join(errors) or f"no member is planned in {region}", code)

    def enter(self, region: str, host: str, *, within: timedelta) -> SqlSession:
        """Connect from a region to a host name. Raises SessionError."""
        port = self.plan.sql_port
        try:
            address = self._dialer.door(region, host, port)
            deadline = time.monotonic() + within.total_seconds()
            return SqlSession(open_connection({**self._login, "dbname": ADMINISTRATION}, host, address, deadline))
        except (SessionError, OSError) as error:
            raise SessionError(self._told(region, host, error), getattr(error, "code", "")) from error

    def _told(self, region: str, host: str, error: Exception) -> str:
        """Prefer the error at the tunnel's remote end: the client sees only a closed connection."""
        reason = self._dialer.last_problem(region, host, self.plan.sql_port)
        return f"{host}: {reason}" if reason else str(error)

    @contextmanager
    def anywhere(self, database: str) -> Iterator[SqlSession]:
        """Yield a session with the primary from the first region that reaches it. Raises DatabaseError."""
        errors = []
        for region in self.regions:
            try:
                members = self._searches[region].members()
                session = self.session(region, members, database, within=3 * ASK_WITHIN, write=True)
            except SessionError as error:
                errors.append(f"from {region}: {error}")
                continue
            with closing(session):
                yield session
            return
        raise DatabaseError("; ".join(errors))

    @contextmanager
    def scratch(self, table: str, columns: str) -> Iterator[None]:
        """Create a table in the workload database for the duration of the context. Raises DatabaseError."""
        created = self._make_database()
        try:
            with self.anywhere(DATABASE) as session:
                session.query(f"DROP TABLE IF EXISTS {table}", within=CHANGE_WITHIN)
                session.query(f"CREATE TABLE {table} ({columns})", within=CHANGE_WITHIN)
                yield
                session.query(f"DROP TABLE {table}", within=CHANGE_WITHIN)
        finally:
            if created:
                self.clear()

    def clear(self) -> None:
        """Drop the workload database."""
        with self.anywhere(ADMINISTRATION) as session:
            session.query(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)", within=CHANGE_WITHIN)

    def _make_database(self) -> bool:
        """Create the workload database if it is missing; return whether it was created."""
        with self.anywhere(ADMINISTRATION) as session:
            exists = session.query("SELECT 1 FROM pg_database WHERE datname = %s", (DATABASE,), within=CHANGE_WITHIN)
            if not exists:
                session.query(f"CREATE DATABASE {DATABASE}", within=CHANGE_WITHIN)
            return not exists

    # --- Patroni ------------------------------------------------------------------------------------------------

    def ask(self, member: Member, path: str) -> Reply:
        """GET a path of a member's REST API from its own region."""
        return ask(
            self._dialer,
            member.region,
            member.name,
            self.plan.console_port,
            path,
            self._authority,
            within=ASK_WITHIN,
        )

    def ask_members(self, members: Sequence[Member], path: str) -> list[tuple[Member, Reply]]:
        """GET a path from several members concurrently."""
        return at_once(lambda member: self.ask(member, path), members)

    def listed(self) -> tuple[patroni.Listed, ...]:
        """Return the member list from the first member that responds. Raises DatabaseError."""
        errors = []
        for member in self.members:
            try:
                members = patroni.read_cluster(self.ask(member, patroni.CLUSTER))
            except (ValueError, KeyError) as error:
                errors.append(f"{member}: {error}")
                continue
            self._names = {entry.host: entry.name for entry in members}
            return members
        raise DatabaseError("cannot list the Patroni members: " + "; ".join(errors))

    def settings(self) -> patroni.Settings:
        """Return the dynamic configuration, cached after the first response. Raises DatabaseError."""
        errors = []
        for member in self.members if self._settings is None else ():
            try:
                self._settings = patroni.read_settings(self.ask(member, patroni.SETTINGS))
                break
            except ValueError as error:
                errors.append(f"{member}: {error}")
        if self._settings is None:
            raise DatabaseError("cannot read the Patroni configuration: " + "; ".join(errors))
        return self._settings
