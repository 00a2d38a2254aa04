"""The family "database": what the database tells of itself, through the adapter of its engine."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING

from analysis.core.plan import DatabasePlan
from analysis.facts import COCKROACHDB, Database, Gap
from analysis.formation.members import Member, database_of, member_of
from kube.cluster import KubeObject
from kube.errors import ProbeError
from probes.database.factory import open_database
from probes.database.tunnel import Tunnels
from probes.observers.formation.workloads import database_container
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

if TYPE_CHECKING:
    from probes.database.cockroachdb.init import Shell


def observe_database(mesh: Mesh, probe_set: ProbeSet) -> Database:
    """Ask the database; one that knows such a thing is also asked to be initialised once more.

    What was observed through a failing tunnel is discarded: its errors would be attributed to the database.

    Raises:
        ProbeError: a tunnel failed in both of two attempts.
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
            return initialised_again(mesh, facts) if facts.engine == COCKROACHDB else facts
    raise ProbeError(failure)


def initialised_again(mesh: Mesh, facts: Database) -> Database:
    """The facts with what a live node says to a further init.

    A pod that is not known to be one is never asked: where it has not joined the others, and waits for an init, the
    attempt would make a second database of it.
    """
    from probes.database.cockroachdb.init import try_init

    plan, database = mesh.fleet.plan, database_of(mesh.fleet.plan)
    live = (member_of(plan, node) for node in facts.nodes if node.live)
    member = next(filter(None, live), None)
    try:
        if member is None:
            raise ProbeError("no planned pod is known as a live node")
        cluster = mesh.cluster(member.region)
        pods = cluster.items(f"/api/v1/namespaces/{database.namespace(member.region)}/pods")
    except ProbeError as error:
        return replace(facts, gaps=(*facts.gaps, Gap("", "a further init", str(error), ("init",))))
    return replace(facts, init=(try_init(cluster, member, database, _shell(pods, member, database)),))


def _shell(pods: Sequence[KubeObject], member: Member, database: DatabasePlan) -> Shell:
    """From where a node is asked: from a client's pod, else from its own."""
    from probes.database.cockroachdb.init import Shell, clients

    for shell in clients(pods, database):
        return shell
    containers = next((pod["spec"]["containers"] for pod in pods if pod["metadata"]["name"] == member.pod), None)
    name = database_container(containers, database.service)["name"] if containers else database.service
    return Shell(member.pod, name, database.certificate_folder)
