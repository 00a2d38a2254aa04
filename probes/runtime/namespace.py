"""The temporary probe namespace: the first run that needs it creates it, and the last one to finish deletes it."""

from http import HTTPStatus

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.kube.labels import OWNED
from meshproof.model.fleet import Fleet
from meshproof.polling import poll
from meshproof.probes.runtime.rbac import DELETION_TIMEOUT, probe_namespace

NAMESPACES = "/api/v1/namespaces"


def read_namespace(cluster: Cluster, name: str) -> KubeObject:
    """Return a namespace's metadata; {} if it does not exist. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return {"name": name, **cluster.get(f"{NAMESPACES}/{name}")["metadata"]}
    return {}


def is_owned(metadata: KubeObject) -> bool:
    """Return whether a run created the object."""
    return (metadata.get("labels") or {}).get(OWNED) == "true"


def temporary_namespace(fleet: Fleet) -> KubeObject:
    """Build the probe Namespace as a run creates it."""
    namespace = probe_namespace(fleet)
    namespace["metadata"]["labels"][OWNED] = "true"
    return namespace


def ensure_namespace(fleet: Fleet, cluster: Cluster) -> bool:
    """Create the probe namespace if it is missing; return whether it is temporary. Raises ApiError."""
    # The previous run's namespace accepts no pods while it terminates.
    metadata = poll(
        lambda: read_namespace(cluster, fleet.probe_namespace),
        until=lambda current: not current.get("deletionTimestamp"),
        within=DELETION_TIMEOUT,
    )
    if metadata:
        return is_owned(metadata)
    with suppress_status(HTTPStatus.CONFLICT):  # a concurrent run created it
        cluster.create(NAMESPACES, temporary_namespace(fleet))
    return True


def release_namespace(cluster: Cluster, name: str) -> None:
    """Delete the namespace if it is still temporary and all its pods are terminating. Raises ApiError."""
    if not is_owned(read_namespace(cluster, name)):
        return
    if all(pod["metadata"].get("deletionTimestamp") for pod in cluster.items(f"{NAMESPACES}/{name}/pods")):
        with suppress_status(HTTPStatus.CONFLICT):  # a concurrent run is deleting it
            cluster.delete(f"{NAMESPACES}/{name}")
