"""A client of a PostgreSQL cluster that Patroni manages: SQL sessions and REST requests."""

import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta

from meshproof.analysis.formation.connections import is_http_open, login_database, may_log_in, needs_port
from meshproof.analysis.formation.members import PlannedMember, database_of
from meshproof.analysis.formation.refusals import deciding_code
from meshproof.concurrency import map_concurrently
from meshproof.logs import ignore_errors
from meshproof.model.facts import POSTGRESQL
from meshproof.model.facts.database import SqlPort
from meshproof.model.fleet import Fleet
from meshproof.model.plan import Canary
from meshproof.probes.database import endpoints, temporary
from meshproof.probes.database.https import HttpsResponse, https_get
from meshproof.probes.database.interface import (
    HOST_SHARE,
    LOGIN_TIMEOUT,
    OPERATION_TIMEOUTS,
    DatabaseError,
    Dialer,
    SessionError,
    is_timeout,
    stand_in_factor,
)
from meshproof.probes.database.members import MemberCache
from meshproof.probes.database.postgresql import patroni, sql_status
from meshproof.probes.database.session import CanarySession, SqlSession, login_parameters, open_connection

REQUEST_TIMEOUT = timedelta(seconds=3)

DDL_TIMEOUT = timedelta(seconds=20)

HOST_TIMEOUT_S = 2.0
"""Seconds before a client tries the next host; the minimum of libpq's `connect_timeout`."""


@dataclass
class _HostOrder:
    """The order in which a region's clients try members: last success first, last failure last."""

    region: str
    cache: MemberCache
    ranks: dict[PlannedMember, float] = field(default_factory=dict)

    def members(self) -> list[PlannedMember]:
        return sorted(self.cache, key=lambda member: (self.ranks.get(member, 0.0), member.region != self.region))

    def record(self, member: PlannedMember, *, success: bool) -> None:
        self.ranks[member] = -time.monotonic() if success else time.monotonic()


class PatroniClient:
    """Opens SQL sessions and queries the REST API of each member. Thread-safe.

    Attributes:
        timeout_factor: multiplies the default timeouts, which are short so that clients fail over quickly.
        has_api: whether the environment file opens the REST API of every member to clients. Otherwise SQL replaces it.
    """

    timeout_factor = 1

    def __init__(self, fleet: Fleet, dialer: Dialer, members: MemberCache) -> None:
        assert fleet.database is not None, "database.access is required"
        self.fleet = fleet
        self.plan = database_of(fleet.plan)
        self.members = members
        self.regions = tuple(region.name for region in fleet.plan.regions)
        self.has_api = all(is_http_open(fleet.plan, region) for region in self.regions)
        self.database = temporary.unique_name()
        self._dialer = dialer
        self._ca_file = fleet.database.ca_file
        self._login = login_parameters(fleet.database)
        self._host_orders = {region: _HostOrder(region, members) for region in self.regions}
        self._names: dict[str, str] = {}
        self._settings: patroni.PatroniConfig | None = None

    @property
    def _factor(self) -> float:
        return self.timeout_factor * stand_in_factor(self.fleet.plan)

    # --- sessions -----------------------------------------------------------------------------------------------

    def connect(self, region: str, *, within: timedelta, local: bool = False) -> SqlSession:
        """Open a session from a region to the primary, initially preferring the region's own members as hosts.

        With `local`, connect to any member in that region instead.
        """
        members = self.members.of(region) if local else self._host_orders[region].members()
        return self.session(region, members, self.database, within=within, write=not local)

    def connect_canary(self, region: str, canary: Canary, *, within: timedelta) -> CanarySession:
        """Open a read-only session from a region to the primary, in which every operation runs the canary's query."""
        members = self._host_orders[region].members()
        session = self.session(region, members, canary.database, within=within, write=True, share=HOST_SHARE)
        return CanarySession(session, canary.query, OPERATION_TIMEOUTS[POSTGRESQL])

    def session(
        self,
        region: str,
        members: Iterable[PlannedMember],
        database: str,
        *,
        within: timedelta,
        write: bool = False,
        share: float = 0.0,
    ) -> SqlSession:
        """Connect from a region to the first member that accepts; with `write`, it must be the primary.

        Each member may take `HOST_TIMEOUT_S`, or the fraction `share` of `within` if that is longer. If clients in
        `region` may not connect to a member, the connection starts in that member's own region. This is needed because,
        unlike a CockroachDB node, a standby does not forward writes.

        Raises:
            SessionError: no member accepted before the timeout.
        """
        order, deadline = self._host_orders[region], time.monotonic() + within.total_seconds()
        host_timeout = max(HOST_TIMEOUT_S * self._factor, share * within.total_seconds())
        parameters = {**self._login, "dbname": database}
        if write:
            parameters["target_session_attrs"] = "read-write"
        errors: list[str] = []
        codes = []
        timed_out = False
        for member in members:
            now = time.monotonic()
            if now >= deadline:
                break
            source = region if may_log_in(self.fleet, region, member.region) else member.region
            try:
                address = self._forward(source, member.region, member.name)
                connection = open_connection(parameters, member.name, address, min(deadline, now + host_timeout))
            except (SessionError, OSError) as error:
                errors.append(self._describe_error(source, member.name, error))
                codes.append(getattr(error, "code", ""))
                timed_out |= is_timeout(error)
                if write:
                    order.record(member, success=False)
                continue
            if write:
                order.record(member, success=True)
            return SqlSession(connection, self._names.get(member.name, ""), member.region)
        message = "; ".join(errors) or f"no member is planned in {region}"
        raise SessionError(message, deciding_code(codes), timed_out=timed_out)

    def connect_host(self, region: str, host: str, *, within: timedelta) -> SqlSession:
        """Open a SQL session from a region to a host (pod or Service) in that same region. Raises SessionError."""
        try:
            address = self._forward(region, region, host)
            deadline = time.monotonic() + within.total_seconds()
            return SqlSession(
                open_connection({**self._login, "dbname": login_database(self.plan)}, host, address, deadline)
            )
        except (SessionError, OSError) as error:
            message = self._describe_error(region, host, error)
            raise SessionError(message, getattr(error, "code", ""), timed_out=is_timeout(error)) from error

    def probe_sql_ports(self) -> tuple[SqlPort, ...]:
        """Return whether each member's SQL port answers the clients of its region."""
        return endpoints.probe_sql_ports(self.fleet, self._dialer, self.members)

    def _forward(self, source: str, target: str, host: str) -> tuple[str, int]:
        if not may_log_in(self.fleet, source, target):
            raise SessionError(needs_port(self.plan.sql_port))
        return self._dialer.forward(source, host, self.plan.sql_port)

    def _describe_error(self, region: str, host: str, error: Exception) -> str:
        """Describe a failed connection, preferably by the error at the tunnel's remote end, which says more."""
        reason = self._dialer.last_error(region, host, self.plan.sql_port)
        return f"{host}: {reason}" if reason and not getattr(error, "code", "") else str(error)

    @contextmanager
    def primary_session(self, database: str) -> Iterator[SqlSession]:
        """Yield a session with the primary from the first region that reaches it. Raises DatabaseError."""
        errors: dict[str, SessionError] = {}
        for region in self.regions:
            try:
                members = self._host_orders[region].members()
                session = self.session(region, members, database, within=3 * REQUEST_TIMEOUT * self._factor, write=True)
            except SessionError as error:
                errors[region] = error
                continue
            with closing(session):
                yield session
            return
        raise DatabaseError(
            "; ".join(f"from {region}: {error}" for region, error in errors.items()),
            deciding_code(error.code for error in errors.values()),
            timed_out=any(error.timed_out for error in errors.values()),
        )

    @contextmanager
    def temporary_tables(self, columns: Mapping[str, str]) -> Iterator[None]:
        """Create tables in the workload database, and drop them on exit. `columns` has their definitions by name.

        Raises:
            DatabaseError: creating or dropping them failed.
        """
        created = self._ensure_database()
        try:
            with self.primary_session(self.database) as session:
                drop = f"DROP TABLE IF EXISTS {', '.join(columns)}"
                session.query(drop, within=DDL_TIMEOUT)
                for table, definition in columns.items():
                    session.query(f"CREATE TABLE {table} ({definition})", within=DDL_TIMEOUT)
                yield
                session.query(drop, within=DDL_TIMEOUT)
        finally:
            if created:
                self.clear()

    def clear(self) -> None:
        """Drop the workload database."""
        self.drop(self.database)

    def list_temporary(self) -> list[str]:
        """Return the names of the temporary databases of all runs."""
        with self.primary_session(login_database(self.plan)) as session:
            names = (name for (name,) in session.query("SELECT datname FROM pg_database", within=DDL_TIMEOUT))
            return list(filter(temporary.is_temporary, names))

    def drop(self, name: str) -> None:
        """Drop a temporary database."""
        with self.primary_session(login_database(self.plan)) as session:
            session.query(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)", within=DDL_TIMEOUT)
        temporary.dropped(name)

    def _ensure_database(self) -> bool:
        """Create the workload database if it is missing; return whether it was created."""
        with self.primary_session(login_database(self.plan)) as session:
            names = [name for (name,) in session.query("SELECT datname FROM pg_database", within=DDL_TIMEOUT)]
            for name in filter(temporary.is_abandoned, names):
                with ignore_errors(f"dropping {name}", DatabaseError):  # another SQL user may own it
                    session.query(f"DROP DATABASE IF EXISTS {name}", within=DDL_TIMEOUT)
            exists = self.database in names
            if not exists:
                with temporary.creating(self.database):
                    session.query(f"CREATE DATABASE {self.database}", within=DDL_TIMEOUT)
            return not exists

    # --- Patroni ------------------------------------------------------------------------------------------------

    def request(self, member: PlannedMember, path: str) -> HttpsResponse:
        """GET a path of a member's REST API from its own region."""
        return https_get(
            self._dialer,
            member.region,
            member.name,
            self.plan.console_port,
            path,
            self._ca_file,
            within=REQUEST_TIMEOUT * self._factor,
        )

    def request_all(self, members: Iterable[PlannedMember], path: str) -> list[tuple[PlannedMember, HttpsResponse]]:
        """GET a path from several members concurrently."""
        return map_concurrently(lambda member: self.request(member, path), tuple(members))

    def list_members(self, preferred: Collection[str] = ()) -> tuple[patroni.PatroniMember, ...]:
        """Return Patroni's member list, asking `preferred` hosts first, because an isolated member's list is stale.

        Raises:
            DatabaseError: no member returned it.
        """
        members = self._request_members(preferred) if self.has_api else sql_status.list_members(self.read_reports())
        self._names = {entry.host: entry.name for entry in members}
        return members

    def _request_members(self, preferred: Collection[str]) -> tuple[patroni.PatroniMember, ...]:
        errors = []
        for member in sorted(self.members, key=lambda member: member.name not in preferred):
            try:
                return patroni.parse_cluster(self.request(member, patroni.CLUSTER))
            except (ValueError, KeyError) as error:
                errors.append(f"{member}: {error}")
        raise DatabaseError("cannot list the Patroni members: " + "; ".join(errors))

    def read_reports(self) -> list[sql_status.MemberReport]:
        """Return the status of each member that answers SQL from its own region. Raises DatabaseError if none does."""

        def read(member: PlannedMember) -> sql_status.MemberReport:
            with closing(self.connect_host(member.region, member.name, within=LOGIN_TIMEOUT)) as session:
                return sql_status.read_report(session, member.pod, LOGIN_TIMEOUT)

        results = [result for _, result in map_concurrently(read, tuple(self.members), catch=DatabaseError)]
        if reports := [result for result in results if not isinstance(result, DatabaseError)]:
            return reports
        raise DatabaseError("no member reports its status: " + "; ".join(map(str, results)))

    def settings(self) -> patroni.PatroniConfig:
        """Return Patroni's dynamic configuration, cached after the first response. Raises DatabaseError."""
        if self._settings is None:
            self._settings = self._request_settings() if self.has_api else self.read_reports()[0].settings
        return self._settings

    def _request_settings(self) -> patroni.PatroniConfig:
        errors = []
        for member in self.members:
            try:
                return patroni.parse_config(self.request(member, patroni.SETTINGS))
            except ValueError as error:
                errors.append(f"{member}: {error}")
        raise DatabaseError("cannot read the Patroni configuration: " + "; ".join(errors))
