"""Select the adapter for the environment's database engine."""

from collections.abc import Collection

from meshproof.analysis.formation.members import database_of
from meshproof.kube.database import list_database_pods
from meshproof.model.facts import COCKROACHDB
from meshproof.probes.database.interface import DatabaseAdapter, Dialer
from meshproof.probes.database.members import MemberCache
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
lazy from meshproof.probes.database.cockroachdb.adapter import CockroachDB
lazy from meshproof.probes.database.postgresql.adapter import PostgreSQL


def open_database(
    clusters: Clusters, probe_set: ProbeSet, dialer: Dialer | None = None, unlisted: Collection[str] = ()
) -> DatabaseAdapter:
    """Return the adapter for the plan's database. It connects through probe pods or `database.access.addresses`.

    The database pods of the `unlisted` regions are not listed, and keep their planned names.
    """
    adapter = CockroachDB if database_of(clusters.fleet.plan).engine == COCKROACHDB else PostgreSQL
    return adapter(clusters.fleet, dialer or Tunnels(clusters, probe_set), member_cache(clusters, unlisted))


def member_cache(clusters: Clusters, unlisted: Collection[str] = ()) -> MemberCache:
    """Return a cache of the database's pod names. For `unlisted` regions, it uses planned names and lists no pods."""

    def list_pods(region: str) -> list[str]:
        if region in unlisted:
            return []
        pods = list_database_pods(clusters.cluster(region), database_of(clusters.fleet.plan))
        return [pod["metadata"]["name"] for pod in pods]

    return MemberCache(clusters.fleet.plan, list_pods)


def regions_without_client(clusters: Clusters, probe_set: ProbeSet) -> list[str]:
    """Return the regions in which no database client can run, because they are unreachable or lack a probe pod.

    If this is true of every region, return [].
    """
    probed = {pod.region for pod in probe_set.clients() if pod.region in clusters.reachable_regions}
    return [region.name for region in clusters.fleet.plan.regions if probed and region.name not in probed]
