"""Identify the cluster behind each kubeconfig context: its UID, version, CNI, federation and node addresses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http import HTTPStatus
from ipaddress import IPv4Address

from analysis.core.fleet import ClusterHandle
from analysis.core.plan import Cni
from kube.errors import ApiError, suppress_status
from provision.connection import connected
from provision.errors import CompoundError, ProvisionError, UnreachableError

CNI_GROUPS = {Cni.CALICO_BGP: "crd.projectcalico.org/v1", Cni.CILIUM_CLUSTERMESH: "cilium.io/v2"}
FOLLOWED = tuple(
    f"/apis/{group}/remoteclusterconfigurations" for group in ("projectcalico.org/v3", "crd.projectcalico.org/v1")
)
"""Where Calico Enterprise keeps which clusters one follows. Open-source Calico does not know the kind."""

_ERROR_STATUSES = range(300, 600)


def identify(handles: Iterable[ClusterHandle], cni: Cni) -> dict[str, str]:
    """The identity of every cluster, by region: all are asked at once.

    Raises:
        ProvisionError: one or more do not answer, or not as they must.
    """
    identities: dict[str, str] = {}
    errors: list[ProvisionError] = []
    handles = tuple(handles)
    with ThreadPoolExecutor(max_workers=len(handles)) as pool:
        answers = [(handle, pool.submit(_identity, handle, cni)) for handle in handles]
    for handle, answer in answers:
        try:
            identities[handle.region] = answer.result()
        except ProvisionError as error:
            errors.append(error)
    if len(errors) == 1:
        raise errors[0]
    if errors:
        raise CompoundError(f"{len(errors)} of {len(handles)} clusters cannot be used", errors)
    return identities


def refuse_one_cluster_twice(handles: Iterable[ClusterHandle], identities: Mapping[str, str]) -> None:
    """Two contexts may reach one cluster by different addresses; its identity tells.

    Raises:
        ProvisionError: two regions are the same cluster.
    """
    first: dict[str, ClusterHandle] = {}
    for handle in handles:
        other = first.setdefault(identities[handle.region], handle)
        if other is not handle:
            raise ProvisionError(
                f"regions {other.region} and {handle.region} are one and the same cluster",
                where=f"contexts {other.context} and {handle.context}",
                expected="a cluster of its own behind each region's context",
                observed=f"both have the kube-system namespace {identities[handle.region]}",
                remedy="correct context (or kubeconfig) of one of the two regions in the environment file",
            )


def follow_each_other(handles: Iterable[ClusterHandle]) -> bool:
    """Whether any of these Calico clusters was told to follow another.

    Raises:
        ProvisionError: a cluster does not answer.
    """
    handles = tuple(handles)
    with ThreadPoolExecutor(max_workers=len(handles)) as pool:
        return any(pool.map(_follows_others, handles))


def _follows_others(handle: ClusterHandle) -> bool:
    # An error status: the kind is not served, or a permission is missing, which the preflight check reports.
    with connected(handle) as cluster:
        for path in FOLLOWED:
            with suppress_status(*_ERROR_STATUSES):
                if cluster.items(path):
                    return True
    return False


def server_versions(handles: Iterable[ClusterHandle]) -> dict[str, str]:
    """The version that each region's API server gives ("v1.31.4+k3s1"); "unknown" where it gives none."""
    handles = tuple(handles)
    with ThreadPoolExecutor(max_workers=len(handles)) as pool:
        return dict(zip((handle.region for handle in handles), pool.map(_version, handles), strict=True))


def _version(handle: ClusterHandle) -> str:
    with connected(handle) as cluster, suppress(ApiError, KeyError):
        return str(cluster.get("/version")["gitVersion"])
    return "unknown"


def node_addresses(handle: ClusterHandle) -> list[tuple[str, IPv4Address]]:
    """Name and InternalIP of every node of the cluster.

    Raises:
        ProvisionError: the cluster does not tell.
    """
    with connected(handle) as cluster:
        nodes = cluster.items("/api/v1/nodes")
    return [
        (node["metadata"]["name"], IPv4Address(address["address"]))
        for node in nodes
        for address in node["status"].get("addresses", ())
        if address["type"] == "InternalIP" and ":" not in address["address"]
    ]


def _identity(handle: ClusterHandle, cni: Cni) -> str:
    """The UID of the cluster's kube-system namespace, which is made once in the cluster's life."""
    with connected(handle) as cluster:
        namespace = cluster.get("/api/v1/namespaces/kube-system")
        try:
            if cni in CNI_GROUPS:
                cluster.get(f"/apis/{CNI_GROUPS[cni]}")
        except ApiError as error:
            if error.status == HTTPStatus.NOT_FOUND:  # the only conclusive status: API discovery may be forbidden
                raise _wrong_cni(handle, cni) from None
    try:
        return str(namespace["metadata"]["uid"])
    except (KeyError, TypeError):
        raise UnreachableError(
            "the server is no Kubernetes API server",
            where=cluster.description,
            expected="the namespace kube-system",
            observed=str(namespace),
            remedy="correct server in the kubeconfig",
        ) from None


def _wrong_cni(handle: ClusterHandle, cni: Cni) -> ProvisionError:
    return ProvisionError(
        f"the cluster has no {cni.value.partition('-')[0].capitalize()}",
        where=f"{handle.region} (context {handle.context})",
        expected=f"the kinds of {CNI_GROUPS[cni]}, as cni.kind is {cni.value}",
        observed="404 Not Found",
        remedy="correct cni.kind in the environment file, or the region's context",
    )
