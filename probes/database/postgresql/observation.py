"""Collect the database facts from Patroni's REST API and from SQL sessions in every region."""

import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from statistics import fmean

from meshproof.analysis.dns.zones import zone_of
from meshproof.analysis.formation.connections import is_http_open, login_database
from meshproof.analysis.formation.members import WORKLOADS_DATABASE, PlannedMember
from meshproof.concurrency import map_concurrently
from meshproof.logs import ignore_errors
from meshproof.model.facts import (
    POSTGRESQL,
    CrossRegionRead,
    DatabaseNode,
    Gap,
    Gateway,
    HealthResponse,
    NodeLink,
    NodeRole,
    Placement,
    Replica,
    SurvivalGoal,
)
from meshproof.model.facts import Database as DatabaseFacts
from meshproof.probes.database import rows
from meshproof.probes.database.https import HttpsResponse, probe_health
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.postgresql import patroni
from meshproof.probes.database.postgresql.client import PatroniClient
from meshproof.probes.database.session import SqlSession
from meshproof.probes.runtime.clocks import estimate_clock_offset

TIMEOUT = timedelta(seconds=15)

REGION, ZONE = "region", "zone"
CLOCK_PRECISION_S, CLOCK_SAMPLES, MAX_CLOCK_SAMPLES = 0.05, 5, 60
"""A clock is sampled until the uncertainty interval is this narrow (seconds); after 5 samples, until it is usable."""

CLOCK_PAUSE_S = 0.5
"""Seconds between further clock samples, so that they outlast a busy phase of the run."""

DURABLE = frozenset({"on", "remote_write", "remote_apply"})
"""Settings of `synchronous_commit` with which a commit waits for a standby."""

SERVER_INFO = "SELECT host(inet_server_addr()), current_setting('server_version')"
CLOCK = "SELECT extract(epoch FROM clock_timestamp())::float8"
CLUSTER_ID = "SELECT system_identifier::text FROM pg_control_system()"
DURABILITY = "SELECT current_setting('synchronous_standby_names'), current_setting('synchronous_commit')"


@dataclass(frozen=True)
class _ServerInfo:
    """A server's own IP address, its version and, if measurable, its clock offset from the runner in seconds."""

    address: str
    version: str
    offset: float | None


def read_status(database: PatroniClient) -> DatabaseFacts:
    """Collect the database facts that need no write. Failed queries become gaps."""
    gaps: list[Gap] = []
    read_at = datetime.now(UTC)
    # Every step takes several round trips through a tunnel, so independent ones run concurrently.
    with_api = [member for member in database.members if is_http_open(database.fleet.plan, member.region)]
    with ThreadPoolExecutor(thread_name_prefix="database") as pool:
        health = pool.submit(probe_health, database.request, with_api, (patroni.LIVENESS, patroni.READINESS))
        durability = pool.submit(lambda: _commits_synchronously(database, _read_strict_mode(database, gaps), gaps))
        sql_ports = pool.submit(database.probe_sql_ports)
        answers = pool.map(partial(_probe_gateway, database), database.regions)
        statuses = _read_statuses(database)
        nodes, names = _nodes(database, statuses, gaps)
        servers = _query_servers(database, names)
        nodes = tuple(replace(node, clock_offset=_offset(node.name, servers)) for node in nodes)
        gateways = tuple(_with_node(gateway, nodes, servers) for gateway in answers)
        synchronous, responses = durability.result(), health.result()
    links = _links(nodes, statuses, names, gaps)
    return DatabaseFacts(
        POSTGRESQL,
        version=next((node.version for node in nodes if node.version), ""),
        regions=tuple(dict.fromkeys(node.region for node in nodes if node.region)),
        nodes=nodes,
        gateways=gateways,
        links=links,
        placement=_placement(nodes),
        goals=_goals(nodes, synchronous),
        health=responses,
        synchronous=synchronous,
        pods=database.members.pods,
        gaps=tuple(gaps),
        read_at=read_at,
        sql_ports=sql_ports.result(),
    )


def add_writes(database: PatroniClient, facts: DatabaseFacts) -> DatabaseFacts:
    """Write and read test rows from every region, and return `facts` with the results added."""
    written = _probe_writes(database)
    return replace(
        facts,
        gateways=tuple(map(written.apply, facts.gateways)),
        cross_region_reads=written.small,
        large_rows=written.large,
        gaps=(*facts.gaps, *written.gaps),
    )


def read_placement(database: PatroniClient) -> DatabaseFacts:
    """Return database facts that have only the Patroni members, their pods and the replica placement."""
    gaps: list[Gap] = []
    nodes, _ = _nodes(database, {}, gaps)
    pods = database.members.pods
    return DatabaseFacts(POSTGRESQL, nodes=nodes, placement=_placement(nodes), pods=pods, gaps=tuple(gaps))


def read_health(database: PatroniClient) -> DatabaseFacts:
    """Collect the Patroni members, their replication connections and their readiness. Raises DatabaseError.

    Each member is asked for its own state, because the DCS may be stale.
    """
    gaps: list[Gap] = []
    nodes, names = _nodes(database, {}, gaps)
    if gaps:
        raise DatabaseError(gaps[0].error)
    settings = database.settings()
    replies = database.request_all(database.members, patroni.MEMBER) if database.has_api else []
    links = _links(nodes, _parse_statuses(replies) if replies else _read_statuses(database), names, gaps)
    health = tuple(_readiness(member, reply, settings) for member, reply in replies)
    facts = DatabaseFacts(POSTGRESQL, nodes=nodes, links=links, health=health, synchronous=settings.strict)
    if all(node.live for node in nodes) and all(reply.status == HTTPStatus.OK for reply in health):
        facts = replace(facts, sql_ports=database.probe_sql_ports())  # a dead member would delay it
    return replace(facts, pods=database.members.pods, gaps=tuple(gaps))


def _readiness(member: PlannedMember, reply: HttpsResponse, settings: patroni.PatroniConfig) -> HealthResponse:
    """Return a member's readiness, derived from its reply to GET /patroni.

    Patroni's own /readiness endpoint is not used, because it also fails on a busy standby that lags.
    """
    response = partial(HealthResponse, member.region, member.pod, patroni.MEMBER)
    try:
        status = patroni.parse_member_status(reply)
    except ValueError as error:
        return response(None, str(error))
    if patroni.is_ready(status, settings, reply.date):
        return response(HTTPStatus.OK)
    return response(HTTPStatus.SERVICE_UNAVAILABLE, f"state {status.state}")


# --- Patroni REST API -----------------------------------------------------------------------------------------------


def _read_statuses(database: PatroniClient) -> dict[str, tuple[patroni.MemberStatus, float | None]]:
    if database.has_api:
        return _parse_statuses(database.request_all(database.members, patroni.MEMBER))
    with ignore_errors("reading the statuses", DatabaseError):  # `_links` leaves the gap
        return {report.member.host: (report.status, report.uptime) for report in database.read_reports()}
    return {}


def _parse_statuses(
    replies: Sequence[tuple[PlannedMember, HttpsResponse]],
) -> dict[str, tuple[patroni.MemberStatus, float | None]]:
    """Return each responding member's status and uptime in seconds, by planned FQDN."""
    statuses = {}
    for member, reply in replies:
        with ignore_errors("reading a status", ValueError):  # /cluster still lists an unresponsive member
            status = patroni.parse_member_status(reply)
            statuses[member.name] = status, (reply.date - status.started).total_seconds() if status.started else None
    return statuses


def _nodes(
    database: PatroniClient, statuses: dict[str, tuple[patroni.MemberStatus, float | None]], gaps: list[Gap]
) -> tuple[tuple[DatabaseNode, ...], dict[str, str]]:
    """Return (the members that Patroni lists, their names by host). On failure both are empty, and `gaps` says why."""
    primaries = [host for host, (status, _) in statuses.items() if status.role is NodeRole.PRIMARY]
    try:
        members = database.list_members(primaries)
    except DatabaseError as error:
        gaps.append(Gap.of("", "the list of members", error, ("nodes", "regions", "links", "placement", "goals")))
        return (), {}
    nodes = []
    for member in members:
        status, uptime = statuses.get(member.host, (None, None))
        nodes.append(
            DatabaseNode(
                name=member.name,
                region=member.region,
                locality=f"region={member.region}" if member.region else "",
                advertised=f"{member.host}:{member.port}",
                live=member.serving,
                version=status.version if status else "",
                role=member.role,
                uptime=uptime,
                timeline=member.timeline,
            )
        )
    return tuple(nodes), {member.host: member.name for member in members}


def _links(
    nodes: Sequence[DatabaseNode],
    statuses: dict[str, tuple[patroni.MemberStatus, float | None]],
    names: dict[str, str],
    gaps: list[Gap],
) -> tuple[NodeLink, ...]:
    """Return each standby's replication connection as the primary reports it."""
    primaries = [
        (names[host], status)
        for host, (status, _) in statuses.items()
        if status.role is NodeRole.PRIMARY and host in names
    ]
    if len(primaries) != 1:
        error = f"{len(primaries)} members report the primary role, expected 1"
        gaps.append(Gap("", "replication connections", error, ("links",)))
        return ()
    [(primary, status)] = primaries
    return tuple(
        NodeLink(
            node.name,
            primary,
            healthy=(state := status.senders.get(node.name)) == "streaming",
            detail=f"replication state {state}" if state else "no replication connection",
        )
        for node in nodes
        if node.name != primary
    )


def _placement(nodes: Sequence[DatabaseNode]) -> tuple[Placement, ...]:
    """Return one `Placement` for the whole database, whose voters are the primary and the synchronous standbys."""
    if not nodes:
        return ()
    voters = (NodeRole.PRIMARY, NodeRole.SYNCHRONOUS)
    leader = next((node.name for node in nodes if node.role is NodeRole.PRIMARY), "")
    replicas = tuple(Replica(node.name, node.region, node.role in voters) for node in nodes)
    return (Placement("instance", "all databases", replicas, leader, system=True),)


def _goals(nodes: Sequence[DatabaseNode], synchronous: bool | None) -> tuple[SurvivalGoal, ...]:
    """Return the CockroachDB survival goal (zone or region) that PostgreSQL's replication is equivalent to."""
    primary = next((node.region for node in nodes if node.role is NodeRole.PRIMARY), "")
    if not nodes or synchronous is None:
        return ()
    remote_standby = any(node.role is NodeRole.SYNCHRONOUS and node.region != primary for node in nodes)
    goal = REGION if synchronous and remote_standby else ZONE
    regions = tuple(dict.fromkeys(node.region for node in nodes))
    return (SurvivalGoal(WORKLOADS_DATABASE, goal, regions, primary),)


def _read_strict_mode(database: PatroniClient, gaps: list[Gap]) -> bool | None:
    """Return whether strict synchronous mode is on, bypassing the client's cached configuration."""
    if not database.has_api:
        try:
            return database.read_reports()[0].settings.strict
        except DatabaseError as failure:
            gaps.append(Gap.of("", "Patroni's settings", failure, ("synchronous", "goals")))
            return None
    replies = database.request_all(database.members, patroni.SETTINGS)
    for _, reply in replies:
        try:
            return patroni.parse_config(reply).strict
        except ValueError:
            continue
    error = "; ".join(f"{member}: {reply.detail or reply.status}" for member, reply in replies)
    gaps.append(Gap("", "Patroni's settings", error, ("synchronous", "goals")))
    return None


# --- SQL ------------------------------------------------------------------------------------------------------------


def _query_servers(database: PatroniClient, names: dict[str, str]) -> dict[str, _ServerInfo]:
    """Query every member that accepts a session; return the results by member name."""
    max_uncertainty = database.fleet.plan.budgets.clock_offset

    def query(member: PlannedMember) -> _ServerInfo | None:
        try:
            with closing(database.connect_host(member.region, member.name, within=TIMEOUT)) as session:
                [(address, version)] = session.query(SERVER_INFO, within=TIMEOUT)
                return _ServerInfo(address, version, clock_offset(session, max_uncertainty))
        except DatabaseError:
            return None

    return {
        names.get(member.name, str(member)): server
        for member, server in map_concurrently(query, tuple(database.members))
        if server
    }


def clock_offset(session: SqlSession, max_uncertainty: timedelta) -> float | None:
    """Return the seconds by which a server's clock leads the runner's; None if latency makes that too uncertain."""
    rounds: list[tuple[float, float, float]] = []
    for _ in range(MAX_CLOCK_SAMPLES):
        sent = time.time()
        [(server_time,)] = session.query(CLOCK, within=TIMEOUT)
        rounds.append((sent, server_time, time.time()))
        offset, uncertainty = estimate_clock_offset(rounds)
        usable = 2 * uncertainty < max_uncertainty.total_seconds()
        if 2 * uncertainty <= CLOCK_PRECISION_S or (usable and len(rounds) >= CLOCK_SAMPLES):
            break
        if len(rounds) >= CLOCK_SAMPLES:
            time.sleep(CLOCK_PAUSE_S)
    return offset if usable else None


def _offset(name: str, servers: dict[str, _ServerInfo]) -> float | None:
    """Return the mean seconds by which the other servers' clocks lead that of server `name`; None if unknown."""
    offsets = {node: member.offset for node, member in servers.items() if member.offset is not None}
    own_offset = offsets.pop(name, None)
    return fmean(offsets.values()) - own_offset if own_offset is not None and offsets else None


def _commits_synchronously(database: PatroniClient, strict: bool | None, gaps: list[Gap]) -> bool | None:
    """Return whether Patroni is in strict mode and commits wait for a standby by default; None if unknown."""
    try:
        with database.primary_session(login_database(database.plan)) as session:
            [(standbys, commit)] = session.query(DURABILITY, within=TIMEOUT)
    except DatabaseError as error:
        gaps.append(Gap.of("", "session settings", error, ("synchronous", "goals")))
        return None
    waits = bool(standbys) and commit in DURABLE
    return (strict and waits) if strict is not None else None


@dataclass(frozen=True)
class _Writes:
    """The cross-region reads of small and large rows, and the error of each region that could not write."""

    small: tuple[CrossRegionRead, ...]
    large: tuple[CrossRegionRead, ...]
    errors: Mapping[str, DatabaseError]
    gaps: tuple[Gap, ...] = ()

    def apply(self, gateway: Gateway) -> Gateway:
        """Return `gateway` updated with whether its region could write and read the test rows, and any error."""
        if error := self.errors.get(gateway.region):
            gateway = gateway.with_error(str(error), error.code)
        return replace(
            gateway,
            # A client fails over to the next member if the local one is down.
            read=gateway.read or any(read.read_in == gateway.region and read.seen is not None for read in self.small),
            written=gateway.region not in self.errors,
        )


def _probe_writes(database: PatroniClient) -> _Writes:
    writes = None
    try:
        with _writers(database) as (writers, errors):
            small = tuple(rows.probe_small_rows(database.regions, writers, errors))
            connect = partial(database.connect, within=TIMEOUT)
            writes = _Writes(small, tuple(rows.probe_large_rows(database.regions, writers, connect, small)), errors)
    except DatabaseError as error:
        if writes is None:  # otherwise only the cleanup failed
            gap = Gap.of("", "the temporary table", error, ("cross_region_reads", "large_rows"))
            return _Writes((), (), dict.fromkeys(database.regions, error), (gap,))
    return writes


def _probe_gateway(database: PatroniClient, region: str) -> Gateway:
    """Query the database through a region's public Service. Return the answering server's IP address, or the error."""
    host, port = (
        f"{database.plan.public_service_in(region)}.{zone_of(database.fleet.plan, region)}",
        database.plan.sql_port,
    )
    endpoint = f"{host}:{port}"
    try:
        with closing(database.connect_host(region, host, within=TIMEOUT)) as session:
            [(address, version)] = session.query(SERVER_INFO, within=TIMEOUT)
            [(cluster,)] = session.query(CLUSTER_ID, within=TIMEOUT)
    except DatabaseError as error:
        failed = Gateway(region, endpoint, "", "", "", "", read=False, shows_fault=error.shows_fault)
        return failed.with_error(str(error), error.code)
    return Gateway(region, endpoint, address, "", cluster, version, read=True)


def _with_node(gateway: Gateway, nodes: Sequence[DatabaseNode], servers: dict[str, _ServerInfo]) -> Gateway:
    name = next((name for name, server in servers.items() if server.address == gateway.node), gateway.node)
    return replace(gateway, node=name, node_region=next((node.region for node in nodes if node.name == name), ""))


@contextmanager
def _writers(database: PatroniClient) -> Iterator[tuple[dict[str, SqlSession], dict[str, DatabaseError]]]:
    """Create the temporary test tables, and yield read-write sessions and connection errors, both by region."""
    with database.temporary_tables(rows.TABLES):
        writers: dict[str, SqlSession] = {}
        errors: dict[str, DatabaseError] = {}
        connect = partial(database.connect, within=TIMEOUT * 2)
        for region, session in map_concurrently(connect, database.regions, catch=DatabaseError):
            if isinstance(session, DatabaseError):
                errors[region] = session
            else:
                writers[region] = session
        try:
            yield writers, errors
        finally:
            for session in writers.values():
                session.close()
