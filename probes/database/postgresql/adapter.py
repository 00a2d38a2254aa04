"""The `Database` interface for PostgreSQL with Patroni."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING

from analysis.facts import POSTGRESQL, NodeRole, NodeSight
from analysis.facts import Database as DatabaseFacts
from analysis.formation.members import Member
from probes.database.https import Reply
from probes.database.interface import DatabaseError, Limits
from probes.database.postgresql import patroni
from probes.database.postgresql.client import CHANGE_WITHIN, PatroniClient
from probes.database.postgresql.observation import observe
from probes.database.workload import DATABASE, TABLES, openings

if TYPE_CHECKING:
    from analysis.core.fleet import Fleet
    from probes.database.dialer import Dialer

GIVE_UP = timedelta(seconds=3)

ELECTION, SETTLE = 15.0, 60.0
"""Seconds beyond twice the lease until there is a new primary, and beyond that until all members follow it."""

WORKLOAD_TABLES = ("ledger", "bank", "register", "counter")


def connect(fleet: Fleet, dialer: Dialer) -> PostgreSQL:
    """The database of that fleet. Nothing is asked yet."""
    return PostgreSQL(fleet, dialer)


class PostgreSQL(PatroniClient):
    """See `probes.database.interface.Database`. Safe to use from many threads."""

    engine = POSTGRESQL

    @property
    def limits(self) -> Limits:
        """What follows from the lease of the primary."""
        failover = timedelta(seconds=2 * self.settings().ttl + ELECTION)
        return Limits(failover, failover + timedelta(seconds=SETTLE), GIVE_UP)

    def observe(self) -> DatabaseFacts:
        """See `Database.observe`."""
        return observe(self)

    def prepare(self, keys: Sequence[str]) -> str:
        """See `Database.prepare`."""
        self._make_database()
        with self.anywhere(DATABASE) as session:
            session.query(f"DROP TABLE IF EXISTS {', '.join(WORKLOAD_TABLES)}", within=CHANGE_WITHIN)
            for table in TABLES:
                session.query(table, within=CHANGE_WITHIN)
            for opening in openings(keys):
                session.query(opening.text, opening.values, within=CHANGE_WITHIN)
        return ""

    def whole(self) -> str:
        """See `Database.whole`. What the store remembers of a member may be old, so each is asked itself as well."""
        try:
            listed, settings = self.listed(), self.settings()
        except DatabaseError as error:
            return str(error)
        by_host = {member.host: member for member in listed}
        for planned in self.members:
            member = by_host.get(planned.name)
            if member is None or not member.serving:
                return f"{planned} takes no part: {member.state if member else 'Patroni does not list it'}"
        roles = [member.role for member in listed]
        if roles.count(NodeRole.PRIMARY) != 1:
            return "there is no primary"
        if settings.strict and len(roles) > 1 and NodeRole.SYNCHRONOUS not in roles:
            return "there is no synchronous standby"
        for planned, reply in self.ask_members(self.members, patroni.MEMBER):
            try:
                own = patroni.read_member(reply)
            except ValueError as error:
                return f"{planned} does not answer: {error}"
            if not patroni.is_ready(own, settings, reply.date):
                return f"{planned} does not follow: it is {own.state}"
        timelines = {member.timeline for member in listed}
        return "" if len(timelines) == 1 else f"members are on several timelines: {sorted(map(str, timelines))}"

    def primary_region(self) -> str:
        """See `Database.primary_region`."""
        with suppress(DatabaseError):
            homes = {member.name: member.region for member in self.members}
            for member in self.listed():
                if member.role is NodeRole.PRIMARY:
                    return homes.get(member.host, member.region)
        return ""

    def sight(self, region: str) -> Sequence[NodeSight]:
        """See `Database.sight`."""
        own = [member for member in self.members if member.region == region]
        return [self._sight(member, reply) for member, reply in self.ask_members(own, patroni.MEMBER)]

    def close(self) -> None:
        """See `Database.close`."""
        self._dialer.close()

    def _sight(self, member: Member, reply: Reply) -> NodeSight:
        at = time.monotonic()
        try:
            own = patroni.read_member(reply)
        except ValueError:
            return NodeSight(at, member.region, member.pod, None)
        with suppress(DatabaseError):
            return NodeSight(
                at, member.region, member.pod, patroni.is_ready(own, self.settings(), reply.date), own.role.value
            )
        return NodeSight(at, member.region, member.pod, None, own.role.value)
