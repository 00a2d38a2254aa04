"""Identify the cluster behind each kubeconfig context: its UID, version, CNI, federation and node addresses."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from ipaddress import IPv4Address

from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, suppress_status
from meshproof.kube.nodes import list_nodes
from meshproof.logs import ignore_errors
from meshproof.model.cni import Cni
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.connection import connected
from meshproof.provision.errors import CompoundError, ProvisionError, UnreachableError

REMOTE_CLUSTER_PATHS = tuple(
    f"/apis/{group}/remoteclusterconfigurations" for group in ("projectcalico.org/v3", "crd.projectcalico.org/v1")
)
"""The API paths of RemoteClusterConfigurations, which only Calico Enterprise serves."""

_ERROR_STATUSES = range(300, 600)


@contextmanager
def _waiting_client(handle: ClusterHandle) -> Iterator[Cluster]:
    """Yield a client that waits for its API server from the first request on, as a run can begin during a restart."""
    with connected(handle) as cluster:
        cluster.policy.mark_available()
        yield cluster


def identify(handles: Iterable[ClusterHandle], cni: Cni) -> dict[str, str]:
    """Return the UID of each region's kube-system namespace, which is constant for a cluster's lifetime.

    Raises:
        ProvisionError: a cluster is unreachable, denies access or lacks the CNI's API group.
    """
    results = map_concurrently(lambda handle: _cluster_uid(handle, cni), handles, catch=ProvisionError)
    errors = [result for _, result in results if isinstance(result, ProvisionError)]
    if len(errors) == 1:
        raise errors[0]
    if errors:
        raise CompoundError(f"{len(errors)} of {len(results)} clusters cannot be used", errors)
    return {handle.region: str(uid) for handle, uid in results}


def require_distinct_clusters(handles: Iterable[ClusterHandle], identities: Mapping[str, str]) -> None:
    """Raise `ProvisionError` if two contexts reach the same cluster, possibly at different addresses."""
    first: dict[str, ClusterHandle] = {}
    for handle in handles:
        other = first.setdefault(identities[handle.region], handle)
        if other is not handle:
            raise ProvisionError(
                f"regions {other.region} and {handle.region} are the same cluster",
                where=f"contexts {other.context} and {handle.context}",
                expected="a separate cluster behind each region's context",
                observed=f"both have the kube-system namespace {identities[handle.region]}",
                remedy="correct context (or kubeconfig) of one of the two regions in the environment file",
            )


def detect_federation(handles: Iterable[ClusterHandle]) -> bool:
    """Return whether any cluster has a RemoteClusterConfiguration. Raises `ProvisionError` if one is unreachable."""
    return any(found for _, found in map_concurrently(_has_remote_clusters, handles))


def _has_remote_clusters(handle: ClusterHandle) -> bool:
    # An error status: the kind is not served, or a permission is missing, which the preflight check reports.
    with _waiting_client(handle) as cluster:
        for path in REMOTE_CLUSTER_PATHS:
            with suppress_status(*_ERROR_STATUSES):
                if cluster.items(path):
                    return True
    return False


def server_versions(handles: Iterable[ClusterHandle]) -> dict[str, str]:
    """Return each region's API server version ("v1.31.4+k3s1"), or "unknown"."""
    return {handle.region: version for handle, version in map_concurrently(_version, handles)}


def _version(handle: ClusterHandle) -> str:
    with _waiting_client(handle) as cluster, ignore_errors("reading the Kubernetes version", ApiError, KeyError):
        return str(cluster.get("/version")["gitVersion"])
    return "unknown"


def node_addresses(handle: ClusterHandle, exclude: tuple[str, ...] = ()) -> list[tuple[str, IPv4Address]]:
    """Return the name and IPv4 InternalIP of every node that `list_nodes` selects. Raises `ProvisionError`."""
    with _waiting_client(handle) as cluster:
        nodes = list_nodes(cluster, exclude)
    return [
        (node["metadata"]["name"], IPv4Address(address["address"]))
        for node in nodes
        for address in node["status"].get("addresses", ())
        if address["type"] == "InternalIP" and ":" not in address["address"]
    ]


def _cluster_uid(handle: ClusterHandle, cni: Cni) -> str:
    with _waiting_client(handle) as cluster:
        namespace = cluster.get("/api/v1/namespaces/kube-system")
        if cni.traits.api_versions and all(_is_absent(cluster, group) for group in cni.traits.api_versions):
            raise _cni_mismatch(handle, cni)
    try:
        return str(namespace["metadata"]["uid"])
    except KeyError, TypeError:
        raise UnreachableError(
            "the server is not a Kubernetes API server",
            where=cluster.description,
            expected="the namespace kube-system",
            observed=str(namespace),
            remedy="correct server in the kubeconfig",
        ) from None


def _is_absent(cluster: Cluster, group: str) -> bool:
    try:
        cluster.get(f"/apis/{group}")
    except ApiError as error:
        return error.status == HTTPStatus.NOT_FOUND  # the only conclusive status: API discovery may be forbidden
    return False


def _cni_mismatch(handle: ClusterHandle, cni: Cni) -> ProvisionError:
    return ProvisionError(
        f"the cluster has no {cni.traits.title}",
        where=f"{handle.region} (context {handle.context})",
        expected=f"API group {' or '.join(cni.traits.api_versions)}, as cni.kind is {cni.value}",
        observed="404 Not Found",
        remedy="correct cni.kind in the environment file, or the region's context",
    )
