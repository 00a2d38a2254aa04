"""The temporary probe namespace: the first run that needs it creates it, and the last one to finish deletes it."""

from http import HTTPStatus

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.kube.labels import OWNED
from meshproof.model.fleet import Fleet
from meshproof.polling import poll
from meshproof.probes.runtime.rbac import DELETION_TIMEOUT, probe_namespace

NAMESPACES = "/api/v1/namespaces"
API_SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"


def read_namespace(cluster: Cluster, name: str) -> KubeObject:
    """Return a namespace's metadata; {} if it does not exist. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return {"name": name, **cluster.get(f"{NAMESPACES}/{name}")["metadata"]}
    return {}


def is_owned(metadata: KubeObject) -> bool:
    """Return whether a Kubernetes object's metadata has the label that marks it as created by a run."""
    return (metadata.get("labels") or {}).get(OWNED) == "true"


def temporary_namespace(fleet: Fleet) -> KubeObject:
    """Build the probe Namespace as a run creates it."""
    namespace = probe_namespace(fleet)
    namespace["metadata"]["labels"][OWNED] = "true"
    return namespace


def ensure_namespace(fleet: Fleet, cluster: Cluster) -> None:
    """Create the probe namespace if it is missing. Raises ProbeError."""
    # The previous run's namespace accepts no pods while it terminates.
    metadata = poll(
        lambda: read_namespace(cluster, fleet.probe_namespace),
        until=lambda current: not current.get("deletionTimestamp"),
        within=DELETION_TIMEOUT,
    )
    if metadata.get("deletionTimestamp"):
        raise ProbeError(_describe_termination(cluster, fleet.probe_namespace))
    if metadata:
        return
    with suppress_status(HTTPStatus.CONFLICT):  # a concurrent run created it
        cluster.create(NAMESPACES, temporary_namespace(fleet))


def _describe_termination(cluster: Cluster, name: str) -> str:
    conditions = _conditions(cluster.get(f"{NAMESPACES}/{name}"))
    causes = [
        condition.get("message") or condition["type"] for condition in conditions if condition["status"] == "True"
    ]
    return "; ".join(
        (f"the namespace {name} is still terminating", *causes, "resolve that, or set probes.namespace to another name")
    )


def _conditions(item: KubeObject) -> list[KubeObject]:
    return item.get("status", {}).get("conditions") or []


def _has_unavailable_api(cluster: Cluster) -> bool:
    with suppress_status(HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
        conditions = (condition for service in cluster.items(API_SERVICES) for condition in _conditions(service))
        return any((condition["type"], condition["status"]) == ("Available", "False") for condition in conditions)
    return False


def release_namespace(cluster: Cluster, name: str) -> None:
    """Delete a namespace if a run created it and all its pods are gone or terminating. Raises ApiError.

    While an aggregated API is unavailable, Kubernetes cannot finish the deletion, and the namespace would accept no
    pods. It is then left to a later run.
    """
    metadata = read_namespace(cluster, name)
    if not is_owned(metadata) or _has_unavailable_api(cluster):
        return
    if all(pod["metadata"].get("deletionTimestamp") for pod in cluster.items(f"{NAMESPACES}/{name}/pods")):
        cluster.delete(f"{NAMESPACES}/{name}", uid=metadata["uid"])
