"""Select the adapter for the environment's database engine."""

from importlib import import_module
from typing import cast

from meshproof.analysis.formation.members import database_of
from meshproof.kube.database import (
    list_database_pods,
)
from meshproof.model.facts import COCKROACHDB, POSTGRESQL
from meshproof.probes.database.interface import DatabaseAdapter, Dialer
from meshproof.probes.database.members import MemberCache
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbeSet

ADAPTERS = {
    COCKROACHDB: "meshproof.probes.database.cockroachdb",
    POSTGRESQL: "meshproof.probes.database.postgresql",
}
"""Modules with a `connect(fleet, dialer, members)` function, by engine. Imported lazily: psycopg is slow to load."""


def open_database(mesh: Mesh, probe_set: ProbeSet, dialer: Dialer | None = None) -> DatabaseAdapter:
    """Return an adapter that connects through probe pods or `database.access.addresses`."""
    from meshproof.probes.database.tunnel import Tunnels

    plan = mesh.fleet.plan.database
    assert plan is not None, "the environment must declare a database"
    adapter = import_module(ADAPTERS[plan.engine])
    return cast(DatabaseAdapter, adapter.connect(mesh.fleet, dialer or Tunnels(mesh, probe_set), member_cache(mesh)))


def member_cache(mesh: Mesh) -> MemberCache:
    """Return a cache that lists the database's pods through the Kubernetes API."""

    def list_pods(region: str) -> list[str]:
        pods = list_database_pods(mesh.cluster(region), database_of(mesh.fleet.plan))
        return [pod["metadata"]["name"] for pod in pods]

    return MemberCache(mesh.fleet.plan, list_pods)
