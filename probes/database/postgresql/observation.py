"""The facts: what the members say of themselves, and what clients of every region find."""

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
"""A member is asked for its time until it answers within `PROMPT` (s), at most so often."""

DURABLE = frozenset({"on", "remote_write", "remote_apply"})
"""Settings of `synchronous_commit` with which a commit waits for a standby."""

WHO = "SELECT host(inet_server_addr()), current_setting('server_version')"
CLOCK = "SELECT extract(epoch FROM clock_timestamp())::float8"
CLUSTER_ID = "SELECT system_identifier::text FROM pg_control_system()"
DURABILITY = "SELECT current_setting('synchronous_standby_names'), current_setting('synchronous_commit')"


@dataclass(frozen=True)
class _Met:
    """Whom a session was with.

    Attributes:
        address: of the server, as it sees itself.
        offset: of its clock from the runner's (s); None where answers take too long to tell.
    """

    address: str
    version: str
    offset: float | None


def observe(database: PatroniClient) -> DatabaseFacts:
    """Everything that can be seen; what cannot is a gap."""
    gaps: list[Gap] = []
    own = _themselves(database)
    nodes, names = _nodes(database, own, gaps)
    met = _meet(database, names)
    nodes = tuple(replace(node, clock_offset=_offset(node.name, met)) for node in nodes)
    strict = _strict(database, gaps)
    synchronous = _waits(database, strict, gaps)
    gateways, crossings, large = _served(database, nodes, met, gaps)
    return DatabaseFacts(
        POSTGRESQL,
        version=next((node.version for node in nodes if node.version), ""),
        regions=tuple(dict.fromkeys(node.region for node in nodes if node.region)),
        nodes=nodes,
        gateways=gateways,
        links=_links(nodes, own, names, gaps),
        placement=_placement(nodes),
        goals=_goals(database, nodes, synchronous),
        crossings=crossings,
        large_rows=large,
        health=_health(database),
        synchronous=synchronous,
        gaps=tuple(gaps),
    )


# --- what members say -----------------------------------------------------------------------------------------------


def _themselves(database: PatroniClient) -> dict[str, tuple[patroni.Member, float | None]]:
    """Each member in its own words and for how long it has run, by the name that it is to have."""
    own = {}
    for member, reply in database.ask_members(database.members, patroni.MEMBER):
        with suppress(ValueError):  # whoever says nothing is told of by the others
            told = patroni.read_member(reply)
            own[member.name] = told, (reply.date - told.started).total_seconds() if told.started else None
    return own


def _nodes(
    database: PatroniClient, own: dict[str, tuple[patroni.Member, float | None]], gaps: list[Gap]
) -> tuple[tuple[DatabaseNode, ...], dict[str, str]]:
    """The nodes as Patroni lists them; their names by their hosts."""
    try:
        listed = database.listed()
    except DatabaseError as error:
        gaps.append(Gap("", "the list of members", str(error), ("nodes", "regions", "links", "placement", "goals")))
        return (), {}
    nodes = []
    for member in listed:
        told, uptime = own.get(member.host, (None, None))
        nodes.append(
            DatabaseNode(
                name=member.name,
                region=member.region,
                locality=f"region={member.region}" if member.region else "",
                advertised=f"{member.host}:{member.port}",
                live=member.serving,
                version=told.version if told else "",
                role=member.role,
                uptime=uptime,
                timeline=member.timeline,
            )
        )
    return tuple(nodes), {member.host: member.name for member in listed}


def _links(
    nodes: Sequence[DatabaseNode],
    own: dict[str, tuple[patroni.Member, float | None]],
    names: dict[str, str],
    gaps: list[Gap],
) -> tuple[NodeLink, ...]:
    """The connection of each standby with the primary, as the primary sees it."""
    primaries = [
        (names[host], told) for host, (told, _) in own.items() if told.role is NodeRole.PRIMARY and host in names
    ]
    if len(primaries) != 1:
        error = f"{len(primaries)} members say that they are the primary, who is to be asked"
        gaps.append(Gap("", "replication connections", error, ("links",)))
        return ()
    [(primary, told)] = primaries
    return tuple(
        NodeLink(
            node.name,
            primary,
            healthy=(state := told.senders.get(node.name)) == "streaming",
            detail=f"its replication is in state {state}" if state else "it has no replication connection",
        )
        for node in nodes
        if node.name != primary
    )


def _placement(nodes: Sequence[DatabaseNode]) -> tuple[Placement, ...]:
    """The one unit: every node has all data, and has a vote where no write is acknowledged without it."""
    if not nodes:
        return ()
    voters = (NodeRole.PRIMARY, NodeRole.SYNCHRONOUS)
    leader = next((node.name for node in nodes if node.role is NodeRole.PRIMARY), "")
    replicas = tuple(Replica(node.name, node.region, node.role in voters) for node in nodes)
    return (Placement("instance", "all databases", replicas, leader, system=True),)


def _goals(
    database: PatroniClient, nodes: Sequence[DatabaseNode], synchronous: bool | None
) -> tuple[SurvivalGoal, ...]:
    """What all databases of the instance survive."""
    primary = next((node.region for node in nodes if node.role is NodeRole.PRIMARY), "")
    if not nodes or synchronous is None:
        return ()
    elsewhere = any(node.role is NodeRole.SYNCHRONOUS and node.region != primary for node in nodes)
    goal = REGION if synchronous and elsewhere else ZONE
    regions = tuple(dict.fromkeys(node.region for node in nodes))
    named = dict.fromkeys((*database.plan.must_survive, DATABASE))
    return tuple(SurvivalGoal(name, goal, regions, primary) for name in named)


def _strict(database: PatroniClient, gaps: list[Gap]) -> bool | None:
    """Whether Patroni lets no write be acknowledged without a synchronous standby, as it is set now."""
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


# --- what clients find ----------------------------------------------------------------------------------------------


def _meet(database: PatroniClient, names: dict[str, str]) -> dict[str, _Met]:
    """A session with each member that lets one in; whom it was with, by the member's name."""
    uncertain = database.fleet.plan.budgets.clock_offset

    def meet(member: Member) -> _Met | None:
        try:
            with closing(database.session(member.region, (member,), ADMINISTRATION, within=WITHIN)) as session:
                [(address, version)] = session.query(WHO, within=WITHIN)
                return _Met(address, version, clock_offset(session, uncertain))
        except DatabaseError:
            return None

    return {names.get(member.name, str(member)): met for member, met in at_once(meet, database.members) if met}


def clock_offset(session: SqlSession, uncertain: timedelta) -> float | None:
    """How far a server's clock is ahead of the runner's (s); None when no answer comes sooner than `uncertain`."""
    rounds: list[tuple[float, float, float]] = []
    for _ in range(TRIES):
        asked = time.time()
        [(told,)] = session.query(CLOCK, within=WITHIN)
        rounds.append((asked, told, time.time()))
        offset, doubt = read_rounds(rounds)
        if 2 * doubt <= PROMPT:
            break
    return offset if 2 * doubt < uncertain.total_seconds() else None


def _offset(name: str, met: dict[str, _Met]) -> float | None:
    """The mean offset of the other clocks from that of a node."""
    offsets = {whose: member.offset for whose, member in met.items() if member.offset is not None}
    own = offsets.pop(name, None)
    return fmean(offsets.values()) - own if own is not None and offsets else None


def _waits(database: PatroniClient, strict: bool | None, gaps: list[Gap]) -> bool | None:
    """Whether a commit waits for another region, as sessions get it without asking."""
    try:
        with database.anywhere(ADMINISTRATION) as session:
            [(standbys, commit)] = session.query(DURABILITY, within=WITHIN)
    except DatabaseError as error:
        gaps.append(Gap("", "settings of a session", str(error), ("synchronous", "goals")))
        return None
    waits = bool(standbys) and commit in DURABLE
    return (strict and waits) if strict is not None else None


def _served(
    database: PatroniClient, nodes: Sequence[DatabaseNode], met: dict[str, _Met], gaps: list[Gap]
) -> tuple[tuple[Gateway, ...], tuple[Crossing, ...], tuple[Crossing, ...]]:
    """What each region's clients find at their entrance, and what they see of each other's rows, small and large."""
    entered = [gateway for _, gateway in at_once(lambda region: _enter(database, region, nodes, met), database.regions)]
    try:
        with _writers(database) as (writers, refused):
            crossings = tuple(small_rows.cross_small_rows(database.regions, writers, refused))
            large = _large_rows(database, writers, gaps)
    except DatabaseError as error:
        gaps.append(Gap("", "a table to write to", str(error), ("crossings", "large_rows")))
        return (
            tuple(replace(gateway, written=False, detail=gateway.detail or str(error)) for gateway in entered),
            (),
            (),
        )
    reading = {crossing.read_in for crossing in crossings if crossing.seen is not None}
    return (
        tuple(
            replace(
                gateway,
                # A client goes on to the next member where that of its region does not answer.
                read=gateway.region in reading or gateway.read,
                written=gateway.region not in refused,
                detail=gateway.detail or refused.get(gateway.region, ""),
            )
            for gateway in entered
        ),
        crossings,
        large,
    )


def _large_rows(database: PatroniClient, writers: dict[str, SqlSession], gaps: list[Gap]) -> tuple[Crossing, ...]:
    """Rows of megabytes, each region's once. What came of them counts even where the table cannot be dropped."""
    found: tuple[Crossing, ...] = ()
    try:
        with database.scratch(large_rows.TABLE, large_rows.COLUMNS):
            found = tuple(large_rows.cross_large_rows(database.regions, writers))
    except DatabaseError as error:
        if not found:
            gaps.append(Gap("", "a table for large rows", str(error), ("large_rows",)))
    return found


def _enter(database: PatroniClient, region: str, nodes: Sequence[DatabaseNode], met: dict[str, _Met]) -> Gateway:
    """Go in by the public Service of a region, as its clients do."""
    host, port = f"{database.plan.public_service}.{zone_of(database.fleet.plan, region)}", database.plan.sql_port
    entrance = f"{host}:{port}"
    try:
        with closing(database.enter(region, host, within=WITHIN)) as session:
            [(address, version)] = session.query(WHO, within=WITHIN)
            [(cluster,)] = session.query(CLUSTER_ID, within=WITHIN)
    except DatabaseError as error:
        return Gateway(region, entrance, "", "", "", "", read=False, detail=str(error))
    name = next((name for name, other in met.items() if other.address == address), address)
    home = next((node.region for node in nodes if node.name == name), "")
    return Gateway(region, entrance, name, home, cluster, version, read=True)


@contextmanager
def _writers(database: PatroniClient) -> Iterator[tuple[dict[str, SqlSession], dict[str, str]]]:
    """A session that writes for each region, over a table for crossings; why a region has none."""
    with database.scratch(small_rows.TABLE, small_rows.COLUMNS):
        writers: dict[str, SqlSession] = {}
        refused: dict[str, str] = {}

        def connect(region: str) -> SqlSession | DatabaseError:
            try:
                return database.connect(region, within=2 * WITHIN)
            except DatabaseError as error:
                return error

        for region, session in at_once(connect, database.regions):
            if isinstance(session, DatabaseError):
                refused[region] = str(session)
            else:
                writers[region] = session
        try:
            yield writers, refused
        finally:
            for session in writers.values():
                session.close()
