"""Find what the processes of a run created and did not remove, whether a deletion failed or was never attempted."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from http import HTTPStatus

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, ClusterUnreachable, ProbeError
from meshproof.logs import ignore_errors, log
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.resources import KubeResource, Resource, ResourceEvent, SqlDatabase
from meshproof.probes.database.interface import DatabaseAdapter, DatabaseError
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.outages import lease

DROP_ATTEMPTS = 3
"""The attempts at DROP DATABASE, which on a slow path times out until earlier large rows are replicated."""


def leftover_databases(events: Sequence[ResourceEvent]) -> Iterator[str]:
    """Describe each temporary database that was not dropped."""
    for resource in _not_deleted(events):
        if isinstance(resource, SqlDatabase):
            yield f"{resource}; remove it with DROP DATABASE"


def drop_leftover_databases(
    events: Sequence[ResourceEvent], connect: Callable[[], DatabaseAdapter], attempts: int = DROP_ATTEMPTS
) -> None:
    """Drop the temporary databases that remain, or log why that fails. None of them may be in use."""
    for resource in _not_deleted(events):
        if not isinstance(resource, SqlDatabase):
            continue
        for _ in range(attempts):
            with ignore_errors(f"dropping {resource}", DatabaseError, ProbeError), closing(connect()) as database:
                database.drop(resource.name)
                break


def leftover_objects(events: Sequence[ResourceEvent], clusters: Clusters) -> Iterator[str]:
    """Describe the Kubernetes objects that the run created and that may still exist, with how to remove them."""
    created = {event.resource.name for event in events if not event.deleted}
    by_region = grouped(
        (resource.region, resource) for resource in _not_deleted(events) if isinstance(resource, KubeResource)
    )
    pending = {region: _without_garbage(resources, created) for region, resources in by_region.items()}
    for region, found in clusters.each(pending, str, lambda cluster, region: _existing(cluster, pending[region])):
        left = pending[region] if isinstance(found, ProbeError) else _without_garbage(found, created)
        for resource in left:
            log.warning("not removed: %s", resource)
        if left and isinstance(found, ClusterUnreachable):
            yield f"up to {pluralize(len(left), 'object')} in {region}, which is unreachable; run.log names them"
            continue
        for remedy, resources in grouped((_remedy(resource), resource) for resource in left).items():
            yield f"{_describe(resources)} (in {region}); {remedy}"


def _remedy(resource: KubeResource) -> str:
    """Return the command that removes a leftover object: `kubectl delete`, or `meshproof heal` for the Lease.

    Deleting the outage Lease directly would lose the rollbacks that it records.
    """
    return "run `meshproof heal FILE`" if resource.path == lease.PATH else "use `kubectl delete`"


def _not_deleted(events: Sequence[ResourceEvent]) -> list[Resource]:
    latest = {event.resource: event for event in events}
    return [event.resource for event in latest.values() if not event.deleted]


def _without_garbage(existing: Sequence[KubeResource], created: set[str]) -> list[KubeResource]:
    """Return the `existing` objects, except those that the garbage collector will delete as their owners are gone.

    An owner is gone if its name is in `created`, but not among `existing`.
    """
    gone = created - {resource.name for resource in existing}
    return [resource for resource in existing if not (resource.owners and gone.issuperset(resource.owners))]


def _existing(cluster: Cluster, resources: Sequence[KubeResource]) -> list[KubeResource]:
    """Return the objects that may still exist and are not being deleted. Raises the first transient ApiError.

    It stops at that error to spare a failing API server.
    """
    existing = []
    for resource in resources:
        try:
            if not cluster.get(resource.path)["metadata"].get("deletionTimestamp"):
                existing.append(resource)
        except ApiError as error:
            if error.transient:
                raise
            if error.status != HTTPStatus.NOT_FOUND:
                existing.append(resource)
    return existing


def _describe(resources: Sequence[KubeResource]) -> str:
    """Format Kubernetes objects by kind, such as "pods NAMESPACE/a, NAMESPACE/b; namespaces c"."""
    names: dict[str, list[str]] = {}
    for resource in resources:
        *_, scope, namespace, plural, name = resource.path.split("/")
        names.setdefault(plural, []).append(f"{namespace}/{name}" if scope == "namespaces" else name)
    return "; ".join(f"{plural} {format_list(group, 2)}" for plural, group in names.items())
