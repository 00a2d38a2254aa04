"""Which cluster a kubeconfig context really leads to, its nodes, and in plain words why it leads nowhere."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from http import HTTPStatus
from ipaddress import IPv4Address
from typing import Any, cast

from urllib3 import BaseHTTPResponse
from urllib3.exceptions import HTTPError, SSLError

from analysis.core.fleet import ClusterHandle
from analysis.core.plan import Cni
from kube.client import Client, status_message
from kube.config import KubeconfigError
from provision.errors import CompoundError, ProvisionError, UnreachableError

ANSWER_WITHIN = timedelta(seconds=10)
CNI_GROUPS = {Cni.CALICO_BGP: "crd.projectcalico.org/v1", Cni.CILIUM_CLUSTERMESH: "cilium.io/v2"}
FOLLOWED = tuple(
    f"/apis/{group}/remoteclusterconfigurations" for group in ("projectcalico.org/v3", "crd.projectcalico.org/v1")
)
"""Where Calico Enterprise keeps which clusters one follows. Open-source Calico does not know the kind."""

RBAC = "the output of `meshproof rbac FILE`"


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
    with api_client(handle) as client:
        answers = (_request(client, handle, path) for path in FOLLOWED)
        return any(answer.status == HTTPStatus.OK and answer.json()["items"] for answer in answers)


def server_versions(handles: Iterable[ClusterHandle]) -> dict[str, str]:
    """The version that each region's API server gives ("v1.31.4+k3s1"); "unknown" where it gives none."""
    handles = tuple(handles)
    with ThreadPoolExecutor(max_workers=len(handles)) as pool:
        return dict(zip((handle.region for handle in handles), pool.map(_version, handles), strict=True))


def _version(handle: ClusterHandle) -> str:
    with api_client(handle) as client:
        try:
            return str(_get(client, handle, "/version", "get /version")["gitVersion"])
        except (ProvisionError, KeyError):
            return "unknown"


def node_addresses(handle: ClusterHandle) -> list[tuple[str, IPv4Address]]:
    """Name and InternalIP of every node of the cluster.

    Raises:
        ProvisionError: the cluster does not tell.
    """
    with api_client(handle) as client:
        nodes = _get(client, handle, "/api/v1/nodes", "list nodes")
    return [
        (node["metadata"]["name"], IPv4Address(address["address"]))
        for node in nodes["items"]
        for address in node["status"].get("addresses", ())
        if address["type"] == "InternalIP" and ":" not in address["address"]
    ]


def _identity(handle: ClusterHandle, cni: Cni) -> str:
    """The UID of the cluster's kube-system namespace, which is made once in the cluster's life."""
    with api_client(handle) as client:
        namespace = _get(client, handle, "/api/v1/namespaces/kube-system", "get namespaces")
        # Whoever may not ask which kinds there are (403) finds out later; only "not there" is certain.
        if cni in CNI_GROUPS and _request(client, handle, f"/apis/{CNI_GROUPS[cni]}").status == HTTPStatus.NOT_FOUND:
            raise _wrong_cni(handle, cni)
    try:
        return str(namespace["metadata"]["uid"])
    except (KeyError, TypeError):
        raise UnreachableError(
            "the server is no Kubernetes API server",
            where=_where(client, handle),
            expected="the namespace kube-system",
            observed=str(namespace),
            remedy="correct server in the kubeconfig",
        ) from None


def api_client(handle: ClusterHandle) -> Client:
    """A client for that cluster, with the credentials of its context; no request is sent yet.

    Raises:
        ProvisionError: the kubeconfig or its context cannot be used.
    """
    try:
        return Client(handle.kubeconfig, handle.context)
    except KubeconfigError as error:
        raise _unusable(handle, error) from None


def _unusable(handle: ClusterHandle, error: KubeconfigError) -> ProvisionError:
    return ProvisionError(
        "the context cannot be used",
        where=f"{handle.region} ({handle.kubeconfig}, context {handle.context})",
        observed=str(error),
        remedy="correct that setting; docs/guides/attach.md lists what is supported in a kubeconfig",
    )


def _request(client: Client, handle: ClusterHandle, path: str) -> BaseHTTPResponse:
    """The response to a GET, whatever its status. Raises ProvisionError when there is none."""
    try:
        return client.request("GET", path, timeout=ANSWER_WITHIN.total_seconds())
    except KubeconfigError as error:
        raise _unusable(handle, error) from None
    except SSLError as error:
        raise UnreachableError(
            "the API server's certificate cannot be trusted",
            where=_where(client, handle),
            observed=str(error),
            cause="certificate-authority-data in the kubeconfig is not that of this server, or the certificate has "
            "expired or is for another name",
            remedy="renew the kubeconfig; certificates are always verified",
        ) from None
    except HTTPError as error:
        raise UnreachableError(
            "the API server does not answer",
            where=_where(client, handle),
            expected=f"an answer within {ANSWER_WITHIN.total_seconds():g} s",
            observed=str(error),
            cause="the address is wrong, a firewall, a proxy or a missing VPN is in the way, or the server is down",
            remedy=f"compare with KUBECONFIG={handle.kubeconfig} kubectl --context {handle.context} version",
        ) from None


def _get(client: Client, handle: ClusterHandle, path: str, permission: str) -> dict[str, Any]:
    """The object at that path, which takes that RBAC permission. Raises ProvisionError."""
    answer, where = _request(client, handle, path), _where(client, handle)
    if answer.status == HTTPStatus.OK:
        with suppress(ValueError):  # a gateway's login page, for example
            return cast(dict[str, Any], answer.json())
    if answer.status == HTTPStatus.UNAUTHORIZED:
        raise UnreachableError(
            "the API server does not accept the credentials",
            where=where,
            observed="401 Unauthorized",
            cause="the token or certificate in the kubeconfig has expired, or is another cluster's",
            remedy="renew the kubeconfig's credentials",
        )
    observed = f"{answer.status} {answer.reason}: {status_message(answer.data)}"
    if answer.status == HTTPStatus.FORBIDDEN:
        raise UnreachableError(
            "the API server forbids what is needed",
            where=where,
            expected=f"to be allowed to {permission}",
            observed=observed,
            remedy=f"apply {RBAC} to the cluster and use the service account that it makes",
        )
    raise UnreachableError("the API server answers with an error", where=where, observed=observed)


def _where(client: Client, handle: ClusterHandle) -> str:
    proxy = f" through proxy {client.proxy}" if client.proxy else ""
    return f"{handle.region} ({client.server}{proxy}, context {handle.context})"


def _wrong_cni(handle: ClusterHandle, cni: Cni) -> ProvisionError:
    return ProvisionError(
        f"the cluster has no {cni.value.partition('-')[0].capitalize()}",
        where=f"{handle.region} (context {handle.context})",
        expected=f"the kinds of {CNI_GROUPS[cni]}, as cni.kind is {cni.value}",
        observed="404 Not Found",
        remedy="correct cni.kind in the environment file, or the region's context",
    )
