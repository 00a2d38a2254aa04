"""Drop the temporary SQL databases of runs that were killed."""

import secrets
from collections.abc import Iterator
from contextlib import closing

from meshproof.gathering.on_demand import probe_pods
from meshproof.kube.labels import OWNED, ROLE, RUN
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import escape_controls, format_list
from meshproof.probes.database.factory import open_database
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.errors import ProvisionError


def drop_abandoned_databases(fleet: Fleet) -> Iterator[str]:
    """Drop the temporary databases unless a run may be using them, and yield a line about each.

    A database's name does not identify its run. But a run has probe pods for as long as it has a database, whichever
    machine it is on. The pods are listed after the databases, so that a run which starts meanwhile is noticed.

    Raises:
        ProbeError, DatabaseError: the databases or the runs could not be listed. Nothing was dropped.
        ProvisionError: a database was not dropped.
    """
    with (
        closing(Clusters(fleet, f"heal-{secrets.token_hex(3)}")) as clusters,
        probe_pods(clusters) as probes_on,
        closing(open_database(clusters, probes_on({(region, "") for region in clusters.regions}))) as database,
    ):
        names = database.list_temporary()
        if names and (runs := _other_runs(clusters)):
            owners = escape_controls(format_list(sorted(runs)))
            yield from (f"SQL database {name} is kept: the probe pods of run {owners} still exist" for name in names)
            return
        errors = []
        for name in names:
            try:
                database.drop(name)
            except DatabaseError as error:
                errors.append(f"{name}: {error}")
            else:
                yield f"SQL database {name} dropped"
        if errors:
            raise ProvisionError(
                "a temporary SQL database of a killed run was not dropped",
                where=fleet.plan.name,
                observed="; ".join(errors),
                remedy="run DROP DATABASE as its owner",
            )


def _other_runs(clusters: Clusters) -> set[str]:
    """Return the other runs that have a probe pod in any namespace of any cluster. Raises ProbeError."""
    runs = {
        pod["metadata"]["labels"].get(RUN, "")
        for handle in clusters.fleet.clusters
        for pod in clusters.cluster(handle.region).items("/api/v1/pods", labelSelector=f"{OWNED}=true,{ROLE}")
        if "deletionTimestamp" not in pod["metadata"] and pod["status"].get("phase") not in ("Succeeded", "Failed")
    }
    return runs - {clusters.run_id}
