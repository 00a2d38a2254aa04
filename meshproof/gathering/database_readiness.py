"""Wait, once per run, until the database is fully replicated or stops making progress."""

import json
import time
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from functools import cache

from filelock import FileLock

from meshproof.analysis.diagnosis.partition import Partitions
from meshproof.model.fleet import Capability
from meshproof.model.formatting import format_list
from meshproof.polling import poll
from meshproof.probes.database import factory
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.database.tunnel import Tunnels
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


def settle(run: Run, clusters: Clusters, probe_set: ProbeSet, partitions: Callable[[], Partitions]) -> str:
    """Wait for the fleet's database, if it has one. All processes of a run share one wait and its result.

    Returns:
        The reason if a network partition prevents full replication; otherwise "", even if the database is degraded.
    """
    if Capability.DATABASE not in clusters.fleet.capabilities:
        return ""
    result_file = run.facts / SETTLED
    with FileLock(run.facts / f".{SETTLED}.lock"):
        if not result_file.exists():
            tunnels = Tunnels(clusters, probe_set)
            with closing(factory.open_database(clusters, probe_set, tunnels)) as database:
                tunnels.start()
                write_json(result_file, _wait(database, clusters, partitions))
        return str(json.loads(result_file.read_text(encoding="utf-8")))


def _wait(database: DatabaseAdapter, clusters: Clusters, partitions: Callable[[], Partitions]) -> str:
    regions = [region.name for region in clusters.fleet.plan.regions]
    components = cache(lambda: partitions().components(regions))
    missing = wait_for_replication(database, lambda: clusters.cancelled or len(components()) > 1)
    if not missing or len(components()) == 1:
        return ""
    return (
        f"the mesh is split into {len(components())} partitions ({'; '.join(map(format_list, components()))}), "
        f"so the database cannot be fully replicated: {missing}"
    )
