"""Collect the fact family "database" through the engine's adapter."""

import time
from collections.abc import Callable, Collection
from concurrent.futures import CancelledError
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from meshproof.analysis.formation.members import database_of
from meshproof.kube.errors import ExecFailed, ProbeError
from meshproof.model.database_condition import Endpoint
from meshproof.model.facts import COCKROACHDB, CrossRegionRead, Database, Gap, ReplicationCount
from meshproof.model.network_use import NetworkUse
from meshproof.probes.database.endpoints import probe_sql_ports
from meshproof.probes.database.factory import member_cache, open_database, regions_without_client
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.observers.formation.workloads import list_pods
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
lazy from meshproof.probes.database import rows
lazy from meshproof.probes.database.cockroachdb import adapter, console, rebalancing
lazy from meshproof.probes.database.postgresql import patroni


# Its writes are replicated to the other regions. It lets `loss` go first, for which the port scans wait.
@observer(
    "database",
    phase=Phase.IMMEDIATE,
    after=["loss"],
    network=NetworkUse.BULK,
    needs_database=True,
    needs=["probe-pods", "database-ca"],
)
def observe_database(clusters: Clusters, probe_set: ProbeSet) -> Database:
    """Collect the database's status and, unless it is degraded, the results of writes. Raises as `query_database`."""
    condition = clusters.database_condition()

    def observe(database: DatabaseAdapter) -> Database:
        return database.observe(condition, partial(list_pods, clusters))

    facts = query_database(clusters, probe_set, observe, lambda _tunnels: condition.silent)
    return replace(facts, large_rows=tuple(check_own_throughput(clusters, probe_set, row) for row in facts.large_rows))


def query_database(
    clusters: Clusters,
    probe_set: ProbeSet,
    read: Callable[[DatabaseAdapter], Database],
    find_silent: Callable[[Tunnels], frozenset[Endpoint]],
) -> Database:
    """Return the database facts that `read` collects through tunnels in the probe pods.

    Without a database login, the facts come from the HTTP port instead. Results from a failing tunnel are discarded,
    because its errors would be attributed to the database. `find_silent` returns the database endpoints that do not
    respond, so that no time is spent waiting for them.

    Raises:
        ProbeError: a tunnel failed in every attempt.
        CancelledError: the run was stopped before an attempt.
    """

    def attempt() -> Database:
        if clusters.cancelled:  # the run might end before it has dropped another temporary database
            raise CancelledError
        unprobed = regions_without_client(clusters, probe_set)  # the loss of a region may have ended the last attempt
        with closing(Tunnels(clusters, probe_set)) as tunnels:
            tunnels.unused = unprobed
            tunnels.start()
            tunnels.silent = find_silent(tunnels)
            facts = (
                read(open_database(clusters, probe_set, tunnels, unprobed))
                if clusters.fleet.database
                else observe_without_login(clusters, tunnels, unprobed)
            )
            if failure := tunnels.failure():
                raise ExecFailed(failure)
        for region in unprobed:
            facts = without_clients(facts, region, probe_set.absence(region))
        return facts

    reachable = next(region for region in clusters.regions if region not in regions_without_client(clusters, probe_set))
    return clusters.cluster(reachable).policy.call(attempt)


def without_clients(facts: Database, region: str, error: Exception) -> Database:
    """Return `facts` with the gateway, port, health and canary results of `region` replaced by a gap for `error`.

    It is for a region without a probe pod, whose requests were never sent.
    """
    gap = Gap.of(region, "the database's clients", error, ("gateways", "health", "canaries", "pods"))
    return replace(
        facts,
        gateways=tuple(gateway for gateway in facts.gateways if gateway.region != region),
        health=tuple(reply for reply in facts.health if reply.region != region),
        sql_ports=tuple(port for port in facts.sql_ports if port.region != region),
        canaries=tuple(canary for canary in facts.canaries if canary.region != region),
        gaps=(*facts.gaps, gap),
    )


def check_own_throughput(clusters: Clusters, probe_set: ProbeSet, row: CrossRegionRead) -> CrossRegionRead:
    """Return `row`, a cross-region read of a large row, marked with a control failure if the runner's link is slow.

    The row also travels between the runner and the client pods, which is not the network under test. If the read failed
    twice, that link is timed by echoing the row's size in bytes through the client pods of both regions.
    """
    if row.seen is not None or row.repetition is None or row.repetition.control_failure:
        return row

    echo = ["python3", "-ISc", f"import sys; sys.stdout.buffer.write(sys.stdin.buffer.read({row.size}))"]
    pods = {pod.region: pod for pod in probe_set.clients() if pod.region in (row.written_in, row.read_in)}
    for region, pod in pods.items():
        started = time.monotonic()
        try:
            clusters.cluster(region).exec(pod.namespace, pod.name, echo, stdin=bytes(row.size))
        except ProbeError as error:
            return replace(row, repetition=replace(row.repetition, control_failure=str(error)))
        if (seconds := time.monotonic() - started) > rows.TIMEOUT.total_seconds() / 2:
            failure = f"the runner needs {seconds:.0f} s to exchange that much with a pod in {region}"
            return replace(row, repetition=replace(row.repetition, control_failure=failure))
    return row


def observe_without_login(clusters: Clusters, tunnels: Tunnels, unlisted: Collection[str] = ()) -> Database:
    """Collect the database's health and range counts from its HTTP port, without an SQL login. Raises ProbeError.

    In the `unlisted` regions, the database pods are not listed, and their planned names are used.
    """
    plan, members = database_of(clusters.fleet.plan), member_cache(clusters, unlisted)
    members.refresh()
    parts = (*adapter.STATUS_PARTS, *adapter.WRITE_PARTS, "gateways")
    gap = Gap("", "SQL queries", "needs database.access", parts)
    facts = Database(plan.engine, pods=members.pods, gaps=(gap,), read_at=datetime.now(UTC))
    facts = replace(facts, sql_ports=probe_sql_ports(clusters.fleet, tunnels, members))
    client = console.ConsoleClient(None, tunnels, clusters.fleet.plan)
    if plan.engine != COCKROACHDB:
        return replace(facts, health=client.health(members, patroni.LIVENESS, patroni.READINESS))

    def read_counts() -> tuple[tuple[ReplicationCount, ...], list[Gap]]:
        counts, _, gaps = client.metrics(members)
        return counts, gaps

    counts, gaps = read_counts()
    health = client.health(members, console.HEALTH, console.READY)
    facts = replace(facts, health=health, counts=counts, gaps=(*facts.gaps, *gaps))
    return rebalancing.await_healthy_ranges(clusters.fleet.plan, facts, read_counts)
