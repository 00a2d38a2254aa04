"""Prepare workloads and monitor health on PostgreSQL with Patroni."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta

from meshproof.analysis.formation.connections import is_http_open, stand_in_remark
from meshproof.analysis.formation.members import PlannedMember
from meshproof.analysis.service.state import DatabaseState, decide_writes
from meshproof.logs import ignore_errors
from meshproof.model.database_condition import HEALTHY, DatabaseCondition, PodListing
from meshproof.model.facts import POSTGRESQL, NodeLoad, NodeRole, RangeSample, ReadinessSample
from meshproof.model.facts import Database as DatabaseFacts
from meshproof.model.facts.operation import TABLE_OPERATIONS
from meshproof.probes.database.canaries import run_canaries
from meshproof.probes.database.https import HttpsResponse
from meshproof.probes.database.interface import DatabaseError, EngineTimings
from meshproof.probes.database.postgresql import patroni
from meshproof.probes.database.postgresql.client import DDL_TIMEOUT, PatroniClient
from meshproof.probes.database.postgresql.observation import add_writes, read_health, read_placement, read_status
from meshproof.probes.database.workload import LEDGER_INDEX, TABLES

ELECTION_S, SETTLE_S = 15.0, 60.0
"""Seconds allowed for the election after twice the leader TTL, and then for all standbys to resume streaming."""


class PostgreSQL(PatroniClient):
    """The `DatabaseAdapter` for PostgreSQL with Patroni. Thread-safe."""

    engine = POSTGRESQL

    @property
    def limits(self) -> EngineTimings:
        """The expected failover and recovery times, derived from the TTL of Patroni's leader lock."""
        failover = timedelta(seconds=2 * self.settings().ttl + ELECTION_S)
        return EngineTimings(failover, failover + timedelta(seconds=SETTLE_S))

    def observe(
        self, condition: DatabaseCondition = HEALTHY, list_pods: Callable[[], PodListing] = PodListing
    ) -> DatabaseFacts:
        """Collect the database's status and, unless the database is degraded, the results of test writes."""
        facts = self.read_status()
        condition = decide_writes(condition, DatabaseState(self.fleet.plan, facts, list_pods()))
        if condition.degraded:
            return replace(facts, gaps=(*facts.gaps, condition.withheld("writes", "cross_region_reads", "large_rows")))
        with self._long_timeouts():
            return add_writes(self, facts)

    def read_status(self, *, with_placement: bool = True) -> DatabaseFacts:
        """Collect the database facts that need no write. They include the placement, whatever `with_placement` is."""
        self.members.refresh()
        with self._long_timeouts():
            return replace(read_status(self), canaries=run_canaries(self.fleet.plan, self))

    @contextmanager
    def _long_timeouts(self) -> Iterator[None]:
        """Quadruple the timeouts in the block. A busy runner delays the tunnels, which is no fault of the database."""
        self.timeout_factor = 4
        try:
            yield
        finally:
            self.timeout_factor = 1

    def read_placement(self) -> DatabaseFacts:
        """Read the Patroni members, their roles and their pods, and return them as database facts."""
        self.members.refresh()
        return read_placement(self)

    def prepare(self, *, indexed: bool = False) -> str:
        """Recreate the workload tables. Return a remark if some clients may not connect across regions, or ""."""
        self._ensure_database()
        with self.primary_session(self.database) as session:
            session.query(f"DROP TABLE IF EXISTS {', '.join(TABLE_OPERATIONS)}", within=DDL_TIMEOUT)
            for table in (*TABLES, LEDGER_INDEX) if indexed else TABLES:
                session.query(table, within=DDL_TIMEOUT)
        return stand_in_remark(self.fleet.plan)

    def unhealthy_reason(self) -> str:
        """Return "" if all planned members are live, ready and replicating, or else the reason."""
        if reason := self.members.incomplete_reason():
            return reason
        try:
            facts = read_health(self)
        except DatabaseError as error:
            return str(error)
        return DatabaseState(self.fleet.plan, facts).problem

    def is_degraded(self) -> bool:
        """Return whether Patroni reports a member that is missing, is not ready or does not replicate."""
        with ignore_errors("reading the members' states", DatabaseError):
            return bool(DatabaseState(self.fleet.plan, read_health(self)).fault)
        return False

    def read_load(self) -> Sequence[NodeLoad]:
        """Return nothing: the primary serves all clients."""
        return ()

    def read_dead_store_time(self) -> None:
        """Return None: no member takes over the data of an absent one."""

    def primary_region(self) -> str:
        """Return the primary's region; "" if unknown."""
        with ignore_errors("finding the primary", DatabaseError):
            regions = {member.name: member.region for member in self.members}
            for member in self.list_members():
                if member.role is NodeRole.PRIMARY:
                    return regions.get(member.host, member.region)
        return ""

    def sample_readiness(self, region: str) -> Sequence[ReadinessSample]:
        """Query the readiness and role of every member in a region, unless its port is closed."""
        if not is_http_open(self.fleet.plan, region):
            return ()
        replies = self.request_all(self.members.of(region), patroni.MEMBER)
        if sum(reply.status is not None for _, reply in replies) < self.plan.replicas_in(region):
            self.members.refresh_in_background(region)
        return [self._readiness_sample(member, reply) for member, reply in replies]

    def sample_ranges(self, region: str) -> Sequence[RangeSample]:
        """Return nothing: PostgreSQL has no ranges."""
        return ()

    def close(self) -> None:
        """Close the tunnels to the database, and all connections through them."""
        self._dialer.close()

    def _readiness_sample(self, member: PlannedMember, reply: HttpsResponse) -> ReadinessSample:
        at = time.monotonic()
        try:
            status = patroni.parse_member_status(reply)
        except ValueError:
            return ReadinessSample(at, member.region, member.pod, None)
        with ignore_errors("sampling readiness", DatabaseError):
            return ReadinessSample(
                at, member.region, member.pod, patroni.is_ready(status, self.settings(), reply.date), status.role.value
            )
        return ReadinessSample(at, member.region, member.pod, None, status.role.value)
