"""Wait, once per run, until the database is fully replicated or stops making progress."""

import json
import time
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from functools import cache
from itertools import product
from typing import NamedTuple

from filelock import FileLock

from meshproof.analysis.diagnosis.partition import NodePaths, Partitions
from meshproof.analysis.formation.members import database_of
from meshproof.model.fleet import Capability
from meshproof.model.formatting import format_list
from meshproof.model.subjects import NodeRef
from meshproof.polling import poll
from meshproof.probes.database import factory
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.observers.database_pods import list_members
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.files import write_json
from meshproof.storage.run_folder import Run

REPLICATION_TIMEOUT = timedelta(seconds=60)
"""Time allowed for a database that was started together with its environment."""

STALL_TIMEOUT = timedelta(seconds=15)
"""If the status is unchanged for this long, stop waiting and evaluate the database as it is."""

PARTITION_CHECK_DELAY = timedelta(seconds=1)
"""Time to wait before checking whether a partition prevents replication."""

POLL_INTERVAL = 0.3
"""Seconds between status polls."""

SETTLED = "database.settled"
"""The file in facts/ that caches the result of `settle`."""


def wait_for_replication(database: DatabaseAdapter, should_abort: Callable[[], bool] = lambda: False) -> str:
    """Wait until the database is fully replicated or stalls. Return what is still missing, or "".

    Args:
        database: the database to poll.
        should_abort: returns True if waiting is futile. Not called before PARTITION_CHECK_DELAY.
    """
    start = time.monotonic()
    missing, since = "", start

    def finished(status: str) -> bool:
        nonlocal missing, since
        now = time.monotonic()
        if status != missing:
            missing, since = status, now
        if not status or now - since >= STALL_TIMEOUT.total_seconds():
            return True
        return now - start >= PARTITION_CHECK_DELAY.total_seconds() and should_abort()

    return poll(database.unhealthy_reason, until=finished, within=REPLICATION_TIMEOUT, wait=POLL_INTERVAL)


def settle(
    run: Run,
    clusters: Clusters,
    probe_set: ProbeSet,
    partitions: Callable[[], Partitions],
    dead_paths: Callable[[], NodePaths] = frozenset,
) -> str:
    """Wait for the fleet's database, if it has one. All processes of a run share one wait and its result.

    The wait ends early if the mesh is partitioned, or if one of the `dead_paths` leads to a node of the
    database. That function is called after `partitions`, which waits for the reachability matrix.

    Returns:
        Why queries could only time out: the database is degraded, and the mesh is partitioned or the run's clients do
        not reach a member. Otherwise "", even if the database is degraded.
    """
    if Capability.DATABASE not in clusters.fleet.capabilities:
        return ""
    result_file = run.facts / SETTLED
    with FileLock(run.facts / f".{SETTLED}.lock"):
        if not result_file.exists():
            tunnels = Tunnels(clusters, probe_set)
            with closing(factory.open_database(clusters, probe_set, tunnels)) as database:
                tunnels.start()
                write_json(result_file, _wait(database, clusters, probe_set, partitions, dead_paths))
        return str(json.loads(result_file.read_text(encoding="utf-8")))


def _wait(
    database: DatabaseAdapter,
    clusters: Clusters,
    probe_set: ProbeSet,
    partitions: Callable[[], Partitions],
    dead_paths: Callable[[], NodePaths],
) -> str:
    regions = [region.name for region in clusters.fleet.plan.regions]
    components = cache(lambda: partitions().components(regions))
    obstacles = cache(lambda: _find_obstacles(clusters, probe_set, dead_paths()))
    missing = wait_for_replication(database, lambda: clusters.cancelled or len(components()) > 1 or any(obstacles()))
    if not missing:
        return ""
    if len(components()) > 1:
        return (
            f"the mesh is split into {len(components())} partitions ({'; '.join(map(format_list, components()))}), "
            f"so the database cannot be fully replicated: {missing}"
        )
    if obstacles().from_clients:
        source, target = min(obstacles().from_clients)
        return f"pods on {NodeRef(*source)} do not reach the database's node {NodeRef(*target)}, and {missing}"
    return ""


class _Obstacles(NamedTuple):
    """The dead paths to the database's nodes: from each other, and from the pods through which the run connects."""

    between_members: NodePaths = frozenset()
    from_clients: NodePaths = frozenset()


def _find_obstacles(clusters: Clusters, probe_set: ProbeSet, dead_paths: NodePaths) -> _Obstacles:
    if not dead_paths:
        return _Obstacles()
    plan = database_of(clusters.fleet.plan)
    pods = clusters.observe_regions(lambda cluster: list_members(cluster, plan), [], "database pods")
    members = {(region, pod.node) for region in pods for pod in pods[region]}
    clients = {pod.region: pod.node_key for pod in reversed(probe_set.clients())}.values()
    return _Obstacles(
        between_members=dead_paths.intersection(product(members, members)),
        from_clients=dead_paths.intersection(product(clients, members)),
    )
