"""Decide, before the first observation, whether the database is degraded. A start or a restart is waited out."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cache, partial
from itertools import product
from operator import attrgetter
from typing import NamedTuple

from filelock import FileLock

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.reachability.partition import NodePaths
from meshproof.analysis.service.state import DatabaseState
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.pod_status import pod_problem
from meshproof.logs import ignore_errors, log
from meshproof.model.database_condition import HEALTHY, DatabaseCondition, Endpoint, PodListing
from meshproof.model.facts import Database
from meshproof.model.facts.availability import Problem, State
from meshproof.model.fleet import Capability
from meshproof.polling import poll
from meshproof.probes.database import factory
from meshproof.probes.database.endpoints import find_silent
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.observers.database_pods import list_members
from meshproof.probes.observers.formation.database import query_database
from meshproof.probes.observers.formation.workloads import read_pods_with_objects
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.files import write_text
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json, to_json

REPLICATION_TIMEOUT = timedelta(seconds=60)
"""Time allowed for a database that was started together with its environment."""

STALL_TIMEOUT = timedelta(seconds=15)
"""If the status is unchanged for this long, stop waiting and evaluate the database as it is."""

ABORT_DELAY = timedelta(seconds=1)
"""Time to wait before checking whether waiting is futile. A controller replaces a deleted pod within it."""

RESTART_TIME = timedelta(seconds=60)
"""A pod that has not been Ready for longer is not taken to be restarting."""

POLL_INTERVAL = 0.3
"""Seconds between status polls."""

SETTLED = "database.settled"
"""The file in facts/ that caches the result of `settle`."""


def wait_for_replication(
    read_status: Callable[[], str], should_abort: Callable[[], bool] = lambda: False, *, is_established: bool = False
) -> str:
    """Wait until the database is fully replicated or stalls. Return what is still missing, or "".

    Args:
        read_status: returns what is missing now, or "".
        should_abort: returns True if waiting is futile. Not called before ABORT_DELAY.
        is_established: the database was not started for this run. Its first status then counts as unchanged while it
            is being read, which takes all of `STALL_TIMEOUT` if the members do not answer.
    """
    start = time.monotonic()
    missing, since = "", start

    def finished(status: str) -> bool:
        nonlocal missing, since
        now = time.monotonic()
        if status != missing:
            missing, since = status, start if is_established and not missing else now
        if not status or now - since >= STALL_TIMEOUT.total_seconds():
            return True
        return now - start >= ABORT_DELAY.total_seconds() and should_abort()

    return poll(read_status, until=finished, within=REPLICATION_TIMEOUT, wait=POLL_INTERVAL)


def settle(run: Run, clusters: Clusters, probe_set: ProbeSet, dead_paths: Callable[[], NodePaths]) -> DatabaseCondition:
    """Wait, once per run, for the database to be fully replicated, and return whether it is healthy or degraded.

    `dead_paths` returns the node paths on which every probe was lost, and may wait for the reachability matrix. It is
    not called for a healthy database.
    """
    if clusters.fleet.capabilities.isdisjoint({Capability.DATABASE, Capability.DATABASE_WORKLOAD}):
        return HEALTHY
    result_file = run.facts / SETTLED
    with FileLock(run.facts / f".{SETTLED}.lock"):
        if not result_file.exists():
            condition = _decide(clusters, probe_set, dead_paths)
            if condition.degraded:
                log.warning("withholding writes, bulk transfers and full port scans: %s", condition.problem)
            write_text(result_file, to_json(condition))
        condition = from_json(DatabaseCondition, result_file.read_bytes())
    lost_since = _unobserved_regions(clusters, probe_set)
    return _condition_of(lost_since) if lost_since and not condition.degraded else condition


def read_status(clusters: Clusters, probe_set: ProbeSet, *, with_placement: bool) -> Database:
    """Return the database's present status, without a write. Raises as `query_database`."""
    find_silent_endpoints = partial(_find_silent, clusters, probe_set)
    return query_database(
        clusters, probe_set, lambda database: database.read_status(with_placement=with_placement), find_silent_endpoints
    )


class _Absence(NamedTuple):
    """Why a database member does not serve.

    Attributes:
        is_lasting: the absence is not just a restart, so waiting is futile.
        is_down: the member itself is down; the network is not the cause.
    """

    text: str
    is_lasting: bool = True
    is_down: bool = True


def _decide(clusters: Clusters, probe_set: ProbeSet, dead_paths: Callable[[], NodePaths]) -> DatabaseCondition:
    if Capability.DATABASE not in clusters.fleet.capabilities or not probe_set.clients():
        return _condition_of(_find_absences(clusters, probe_set))
    tunnels = Tunnels(clusters, probe_set)
    tunnels.unused = factory.regions_without_client(clusters, probe_set)
    with closing(factory.open_database(clusters, probe_set, tunnels)) as database:
        tunnels.start()
        is_cut_off = cache(lambda: _has_dead_path(clusters, probe_set, dead_paths()))
        problem = _wait(database, clusters, probe_set, is_cut_off)
        if not problem:
            return HEALTHY
        if clusters.cancelled:
            return DatabaseCondition(problem, degraded=True, explained=True)
        tunnels.silent = _find_silent(clusters, probe_set, tunnels)
        if is_cut_off():
            condition = DatabaseCondition(problem, degraded=True, explained=True)
        elif absences := _find_absences(clusters, probe_set):
            condition = _condition_of(absences)
        else:
            condition = DatabaseCondition(problem, degraded=database.is_degraded())
        return replace(condition, silent=tunnels.silent)


def _wait(database: DatabaseAdapter, clusters: Clusters, probe_set: ProbeSet, is_cut_off: Callable[[], bool]) -> str:
    """Wait until the database's pods are up and its data is replicated; return what is still missing, or "".

    The pods are read first, because a query to one that is down would time out.
    """

    def read_status() -> str:
        absences = _find_absences(clusters, probe_set)
        for absence in absences:
            if absence.is_lasting or not _may_be_new(clusters):  # only the database shows the progress of its start
                return absence.text
        return database.unhealthy_reason() or next((absence.text for absence in absences), "")

    def is_futile() -> bool:
        is_lasting = any(absence.is_lasting for absence in _find_absences(clusters, probe_set))
        return clusters.cancelled or is_lasting or is_cut_off()

    return wait_for_replication(read_status, is_futile, is_established=not _may_be_new(clusters))


def _may_be_new(clusters: Clusters) -> bool:
    return clusters.fleet.provider != "attach"


def _condition_of(absences: list[_Absence]) -> DatabaseCondition:
    if not absences:
        return HEALTHY
    first = max(absences, key=lambda absence: absence.is_down)
    return DatabaseCondition(first.text, degraded=True, explained=first.is_down)


def _unobserved_regions(clusters: Clusters, probe_set: ProbeSet) -> list[_Absence]:
    regions = factory.regions_without_client(clusters, probe_set)
    return [_Absence(f"its members in {region} cannot be observed") for region in regions]


def _find_absences(clusters: Clusters, probe_set: ProbeSet) -> list[_Absence]:
    unprobed = factory.regions_without_client(clusters, probe_set)
    absences = _unobserved_regions(clusters, probe_set)
    for region in clusters.regions:
        if region not in unprobed:
            with ignore_errors(f"reading the database pods of {region}", ProbeError):
                absences += _absent_pods(clusters, clusters.cluster(region))
    return absences


def _absent_pods(clusters: Clusters, cluster: Cluster) -> Iterator[_Absence]:
    """Yield why each of a region's database members does not serve, and whether that can be a restart."""
    plan, region = clusters.fleet.plan, cluster.region
    listed = read_pods_with_objects(cluster, database_of(plan))
    pods = {f"{region}/{pod.name}": (pod, item) for pod, item in listed}
    state = DatabaseState(plan, None, PodListing(tuple(pod for pod, _ in listed), (region,)))
    is_established = not _may_be_new(clusters)
    for member in filter(attrgetter("reason"), state.members):
        if member.name not in pods:
            yield _Absence(state.fault, is_lasting=is_established)
            continue
        pod, item = pods[member.name]
        if pod.node_state:
            yield _Absence(f"{member.name} is {member.reason}")
        elif problem := pod_problem(item):
            is_lasting = is_established and not _may_be_restart(problem, clusters.created)
            yield _Absence(
                f"{member.name} {problem.state.value}", is_lasting, not problem.state.may_follow_from_network
            )
        else:  # it is still Ready, so that it has only just begun to stop
            yield _Absence(f"{member.name} is {member.reason}", is_lasting=False)


def _may_be_restart(problem: Problem, run_start: datetime) -> bool:
    if not problem.since:
        return True
    since = datetime.fromisoformat(problem.since)
    if problem.state.is_transitional or problem.state is State.CRASHING:
        return since > run_start - RESTART_TIME
    return since > run_start


def _has_dead_path(clusters: Clusters, probe_set: ProbeSet, dead_paths: NodePaths) -> bool:
    """Return whether `dead_paths` has a path to a database pod's node, from a database or client pod's node."""
    if not dead_paths:
        return False
    plan = database_of(clusters.fleet.plan)
    pods = clusters.observe_regions(lambda cluster: list_members(cluster, plan), [], "database pods")
    members = {(region, pod.node) for region in pods for pod in pods[region]}
    clients = {pod.region: pod.node_key for pod in reversed(probe_set.clients())}.values()
    return not dead_paths.isdisjoint(product({*members, *clients}, members))


def _find_silent(clusters: Clusters, probe_set: ProbeSet, tunnels: Tunnels) -> frozenset[Endpoint]:
    """Return the database endpoints that time out; none if the exec tunnel to the probe pods has failed too."""
    unprobed = factory.regions_without_client(clusters, probe_set)
    members = factory.member_cache(clusters, unprobed)
    with ignore_errors("listing the database pods", ProbeError):
        members.refresh()
    regions = [region for region in clusters.regions if region not in unprobed]
    silent = find_silent(clusters.fleet, tunnels, list(members), regions)
    return frozenset() if silent and tunnels.failure() else silent
