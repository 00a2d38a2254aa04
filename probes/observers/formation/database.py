"""Collect the fact family "database" through the engine's adapter."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING

from analysis.core.plan import DatabasePlan
from analysis.facts import COCKROACHDB, Database, Gap
from analysis.formation.members import PlannedMember, database_of, member_of
from kube.cluster import KubeObject
from kube.errors import ProbeError
from probes.database.factory import open_database
from probes.database.tunnel import Tunnels
from probes.observers.formation.workloads import database_container
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

if TYPE_CHECKING:
    from probes.database.cockroachdb.init import ClientContainer


def observe_database(mesh: Mesh, probe_set: ProbeSet) -> Database:
    """Collect the database's status and, for CockroachDB, the result of a second init.

    Results from a failing tunnel are discarded, because its errors would be attributed to the database.

    Raises:
        ProbeError: a tunnel failed in both attempts.
    """
    if mesh.fleet.database is None:
        gap = Gap("", "the state of the database", "needs database.access")
        return Database(engine=database_of(mesh.fleet.plan).engine, version="", gaps=(gap,))
    for retry in (False, True):
        mesh.cluster(mesh.regions[0]).retries += retry
        tunnels = Tunnels(mesh, probe_set)
        with closing(open_database(mesh, probe_set, tunnels)) as database:
            facts = database.observe()
            failure = tunnels.failure()
        if not failure:
            return probe_second_init(mesh, facts) if facts.engine == COCKROACHDB else facts
    raise ProbeError(failure)


def probe_second_init(mesh: Mesh, facts: Database) -> Database:
    """Add the result of running `cockroach init` against a live node.

    No other pod is ever used: one that has not joined would accept the command and form a second cluster.
    """
    from probes.database.cockroachdb.init import try_init

    plan, database = mesh.fleet.plan, database_of(mesh.fleet.plan)
    live = (member_of(plan, node) for node in facts.nodes if node.live)
    member = next(filter(None, live), None)
    try:
        if member is None:
            raise ProbeError("no planned pod is reported as a live node")
        cluster = mesh.cluster(member.region)
        pods = cluster.items(f"/api/v1/namespaces/{database.namespace(member.region)}/pods")
    except ProbeError as error:
        return replace(facts, gaps=(*facts.gaps, Gap("", "a second init", str(error), ("init",))))
    return replace(facts, init=(try_init(cluster, member, database, _choose_container(pods, member, database)),))


def _choose_container(pods: Sequence[KubeObject], member: PlannedMember, database: DatabasePlan) -> ClientContainer:
    """Prefer a client pod, and fall back to the member's own container."""
    from probes.database.cockroachdb.init import ClientContainer, find_client_containers

    for container in find_client_containers(pods, database):
        return container
    containers = next((pod["spec"]["containers"] for pod in pods if pod["metadata"]["name"] == member.pod), None)
    name = database_container(containers, database.service)["name"] if containers else database.service
    return ClientContainer(member.pod, name, database.certificate_folder)
