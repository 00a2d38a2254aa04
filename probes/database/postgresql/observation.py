"""Collect the database facts from Patroni's REST API and from SQL sessions in every region."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from statistics import fmean
from typing import TYPE_CHECKING

from analysis.dns.config import zone_of
from analysis.facts import (
    POSTGRESQL,
    Crossing,
    DatabaseNode,
    Gap,
    Gateway,
    HealthAnswer,
    NodeLink,
    NodeRole,
    Placement,
    Replica,
    SurvivalGoal,
)
from analysis.facts import Database as DatabaseFacts
from analysis.formation.members import Member
from probes.database import large_rows, small_rows
from probes.database.concurrency import at_once
from probes.database.interface import DatabaseError
from probes.database.postgresql import patroni
from probes.database.session import SqlSession
from probes.database.workload import ADMINISTRATION, DATABASE
from probes.runtime.clocks import read_rounds

if TYPE_CHECKING:
    from probes.database.postgresql.client import PatroniClient

WITHIN = timedelta(seconds=5)

REGION, ZONE = "region", "zone"
PROMPT, TRIES = 0.05, 10
"""A clock is sampled until the uncertainty interval is this narrow (seconds), at most this many times."""

DURABLE = frozenset({"on", "remote_write", "remote_apply"})
"""Settings of `synchronous_commit` with which a commit waits for a standby."""

WHO = "SELECT host(inet_server_addr()), current_setting('server_version')"
CLOCK = "SELECT extract(epoch FROM clock_timestamp())::float8"
CLUSTER_ID = "SELECT system_identifier::text FROM pg_control_system()"
DURABILITY = "SELECT current_setting('synchronous_standby_names'), current_setting('synchronous_commit')"


@dataclass(frozen=True)
class _Met:
    """A server's own IP address, its version and, if measurable, its clock offset from the runner in seconds."""

    address: str
    version: str
    offset: float | None


def observe(database: PatroniClient) -> DatabaseFacts:
    """Collect the database facts. Failed queries become gaps."""
    gaps: list[Gap] = []
    statuses = _themselves(database)
    nodes, names = _nodes(database, statuses, gaps)
    servers = _meet(database, names)
    nodes = tuple(replace(node, clock_offset=_offset(node.name, servers)) for node in nodes)
    strict = _strict(database, gaps)
    synchronous = _waits(database, strict, gaps)
    gateways, small, large = _served(database, nodes, servers, gaps)
    return DatabaseFacts(
        POSTGRESQL,
        version=next((node.version for node in nodes if node.version), ""),
        regions=tuple(dict.fromkeys(node.region for node in nodes if node.region)),
        nodes=nodes,
        gateways=gateways,
        links=_links(nodes, statuses, names, gaps),
        placement=_placement(nodes),
        goals=_goals(database, nodes, synchronous),
        cross_region_reads=small,
        large_rows=large,
        health=_health(database),
        synchronous=synchronous,
        gaps=tuple(gaps),
    )


# --- Patroni REST API -----------------------------------------------------------------------------------------------


def _themselves(database: PatroniClient) -> dict[str, tuple[patroni.Member, float | None]]:
    """Return each responding member's status and uptime in seconds, by planned FQDN."""
    statuses = {}
    for member, reply in database.ask_members(database.members, patroni.MEMBER):
        with suppress(ValueError):  # /cluster still lists an unresponsive member
            status = patroni.read_member(reply)
            statuses[member.name] = status, (reply.date - status.started).total_seconds() if status.started else None
    return statuses


def _nodes(
    database: PatroniClient, statuses: dict[str, tuple[patroni.Member, float | None]], gaps: list[Gap]
) -> tuple[tuple[DatabaseNode, ...], dict[str, str]]:
    """Return the nodes that Patroni lists, and their names by host."""
    try:
        members = database.listed()
    except DatabaseError as error:
        gaps.append(Gap("", "the list of members", str(error), ("nodes", "regions", "links", "placement", "goals")))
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
    statuses: dict[str, tuple[patroni.Member, float | None]],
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
    """Model the instance as one unit whose voters are the primary and the synchronous standbys."""
    if not nodes:
        return ()
    voters = (NodeRole.PRIMARY, NodeRole.SYNCHRONOUS)
    leader = next((node.name for node in nodes if node.role is NodeRole.PRIMARY), "")
    replicas = tuple(Replica(node.name, node.region, node.role in voters) for node in nodes)
    return (Placement("instance", "all databases", replicas, leader, system=True),)


def _goals(
    database: PatroniClient, nodes: Sequence[DatabaseNode], synchronous: bool | None
) -> tuple[SurvivalGoal, ...]:
    """Derive the equivalent survival goal, which all databases of the instance share."""
    primary = next((node.region for node in nodes if node.role is NodeRole.PRIMARY), "")
    if not nodes or synchronous is None:
        return ()
    remote_standby = any(node.role is NodeRole.SYNCHRONOUS and node.region != primary for node in nodes)
    goal = REGION if synchronous and remote_standby else ZONE
    regions = tuple(dict.fromkeys(node.region for node in nodes))
    names = dict.fromkeys((*database.plan.must_survive, DATABASE))
    return tuple(SurvivalGoal(name, goal, regions, primary) for name in names)


def _strict(database: PatroniClient, gaps: list[Gap]) -> bool | None:
    """Return whether strict synchronous mode is on, bypassing the client's cached configuration."""
    replies = database.ask_members(database.members, patroni.SETTINGS)
    for _, reply in replies:
        try:
            return patroni.read_settings(reply).strict
        except ValueError:
            continue
    error = "; ".join(f"{member}: {reply.detail or reply.status}" for member, reply in replies)
    gaps.append(Gap("", "Patroni's settings", error, ("synchronous", "goals")))
    return None


def _health(database: PatroniClient) -> tuple[HealthAnswer, ...]:
    return tuple(
        HealthAnswer(member.region, member.pod, path, reply.status, reply.detail)
        for path in (patroni.LIVENESS, patroni.READINESS)
        for member, reply in database.ask_members(database.members, path)
    )


# --- SQL ------------------------------------------------------------------------------------------------------------


def _meet(database: PatroniClient, names: dict[str, str]) -> dict[str, _Met]:
    """Query every member that accepts a session; return the results by member name."""
    max_uncertainty = database.fleet.plan.budgets.clock_offset

    def query(member: Member) -> _Met | None:
        try:
            with closing(database.session(member.region, (member,), ADMINISTRATION, within=WITHIN)) as session:
                [(address, version)] = session.query(WHO, within=WITHIN)
                return _Met(address, version, clock_offset(session, max_uncertainty))
        except DatabaseError:
            return None

    return {
        names.get(member.name, str(member)): server for member, server in at_once(query, database.members) if server
    }


def clock_offset(session: SqlSession, max_uncertainty: timedelta) -> float | None:
    """Return the seconds by which a server's clock leads the runner's; None if latency makes that too uncertain."""
    rounds: list[tuple[float, float, float]] = []
    for _ in range(TRIES):
        sent = time.time()
        [(server_time,)] = session.query(CLOCK, within=WITHIN)
        rounds.append((sent, server_time, time.time()))
        offset, uncertainty = read_rounds(rounds)
        if 2 * uncertainty <= PROMPT:
            break
    return offset if 2 * uncertainty < max_uncertainty.total_seconds() else None


def _offset(name: str, servers: dict[str, _Met]) -> float | None:
    """Return the mean offset of the other nodes' clocks from this node's."""
    offsets = {node: member.offset for node, member in servers.items() if member.offset is not None}
    own_offset = offsets.pop(name, None)
    return fmean(offsets.values()) - own_offset if own_offset is not None and offsets else None


def _waits(database: PatroniClient, strict: bool | None, gaps: list[Gap]) -> bool | None:
    """Return whether commits wait for a standby under the default session settings."""
    try:
        with database.anywhere(ADMINISTRATION) as session:
            [(standbys, commit)] = session.query(DURABILITY, within=WITHIN)
    except DatabaseError as error:
        gaps.append(Gap("", "session settings", str(error), ("synchronous", "goals")))
        return None
    waits = bool(standbys) and commit in DURABLE
    return (strict and waits) if strict is not None else None


def _served(
    database: PatroniClient, nodes: Sequence[DatabaseNode], servers: dict[str, _Met], gaps: list[Gap]
) -> tuple[tuple[Gateway, ...], tuple[Crossing, ...], tuple[Crossing, ...]]:
    """Return the gateways and the cross-region reads of small and large rows."""
    gateways = [
        gateway for _, gateway in at_once(lambda region: _enter(database, region, nodes, servers), database.regions)
    ]
    try:
        with _writers(database) as (writers, errors):
            small = tuple(small_rows.cross_small_rows(database.regions, writers, errors))
            large = _large_rows(database, writers, gaps)
    except DatabaseError as error:
        gaps.append(Gap("", "the temporary table", str(error), ("cross_region_reads", "large_rows")))
        return (
            tuple(replace(gateway, written=False, detail=gateway.detail or str(error)) for gateway in gateways),
            (),
            (),
        )
    reading = {read.read_in for read in small if read.seen is not None}
    return (
        tuple(
            replace(
                gateway,
                # A client fails over to the next member if the local one is down.
                read=gateway.region in reading or gateway.read,
                written=gateway.region not in errors,
                detail=gateway.detail or errors.get(gateway.region, ""),
            )
            for gateway in gateways
        ),
        small,
        large,
    )


def _large_rows(database: PatroniClient, writers: dict[str, SqlSession], gaps: list[Gap]) -> tuple[Crossing, ...]:
    """Probe large rows, keeping the results even if dropping the table fails."""
    reads: tuple[Crossing, ...] = ()
    try:
        with database.scratch(large_rows.TABLE, large_rows.COLUMNS):
            reads = tuple(large_rows.cross_large_rows(database.regions, writers))
    except DatabaseError as error:
        if not reads:
            gaps.append(Gap("", "a table for large rows", str(error), ("large_rows",)))
    return reads


def _enter(database: PatroniClient, region: str, nodes: Sequence[DatabaseNode], servers: dict[str, _Met]) -> Gateway:
    host, port = f"{database.plan.public_service}.{zone_of(database.fleet.plan, region)}", database.plan.sql_port
    endpoint = f"{host}:{port}"
    try:
        with closing(database.enter(region, host, within=WITHIN)) as session:
            [(address, version)] = session.query(WHO, within=WITHIN)
            [(cluster,)] = session.query(CLUSTER_ID, within=WITHIN)
    except DatabaseError as error:
        return Gateway(region, endpoint, "", "", "", "", read=False, detail=str(error))
    name = next((name for name, other in servers.items() if other.address == address), address)
    node_region = next((node.region for node in nodes if node.name == name), "")
    return Gateway(region, endpoint, name, node_region, cluster, version, read=True)


@contextmanager
def _writers(database: PatroniClient) -> Iterator[tuple[dict[str, SqlSession], dict[str, str]]]:
    """Create the table for small rows; yield read-write sessions and connection errors, both by region."""
    with database.scratch(small_rows.TABLE, small_rows.COLUMNS):
        writers: dict[str, SqlSession] = {}
        errors: dict[str, str] = {}

        def connect(region: str) -> SqlSession | DatabaseError:
            try:
                return database.connect(region, within=2 * WITHIN)
            except DatabaseError as error:
                return error

        for region, session in at_once(connect, database.regions):
            if isinstance(session, DatabaseError):
                errors[region] = str(session)
            else:
                writers[region] = session
        try:
            yield writers, errors
        finally:
            for session in writers.values():
                session.close()
