"""Open a `meshproof.kube.cluster.Cluster` for provisioning, with its errors explained as `ProvisionError`."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import responses

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, ApiTlsError, ApiUnreachable, KubeconfigError, LoginError, ProbeError
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.errors import ProvisionError, UnreachableError


@contextmanager
def connected(handle: ClusterHandle, error_type: type[ProvisionError] = UnreachableError) -> Iterator[Cluster]:
    """Yield a Kubernetes client for a cluster. Its errors in the block are raised as `error_type`."""
    try:
        with closing(Cluster(handle)) as cluster:
            yield cluster
    except LoginError as error:  # the plugin's output may hold credentials
        raise error_type(str(error), remedy=f"to see the plugin's message, run {_kubectl_version(handle)}") from None
    except KubeconfigError as error:
        remedy = 'edit the kubeconfig; "Verify existing clusters" in the manual lists the supported settings'
        raise error_type(str(error), remedy=remedy) from None
    except ApiError as error:
        raise explain_error(error, cluster, handle, error_type) from None
    except ProbeError as error:
        raise error_type("a command in a pod failed", where=handle.region, observed=str(error)) from None


def explain_error(
    error: ApiError, cluster: Cluster, handle: ClusterHandle, error_type: type[ProvisionError]
) -> ProvisionError:
    """Convert a failed Kubernetes API request to an `error_type` with its likely cause and remedy."""
    what, cause, remedy = _explain(error, handle)
    status = f"{error.status} {responses.get(error.status, '')}: " if error.status else ""
    observed = f"{status}{error.reason} ({error.request})"
    return error_type(what, where=cluster.description, observed=observed, cause=cause, remedy=remedy)


def _kubectl_version(handle: ClusterHandle) -> str:
    return f"KUBECONFIG={handle.kubeconfig} kubectl --context {handle.context} version"


def _explain(error: ApiError, handle: ClusterHandle) -> tuple[str, str, str]:
    """Return (summary, likely cause, remedy) for a failed Kubernetes API request; the last two may be ""."""
    if isinstance(error, ApiTlsError):
        return (
            "the API server's certificate cannot be trusted",
            "the kubeconfig has another server's CA, or the certificate has expired or lacks a SAN for this name",
            "renew the kubeconfig; certificates are always verified",
        )
    if error.unconfirmed_denial:
        return (
            "the API server denies the request, but no access review confirms that",
            "the server is still starting and has not loaded its RBAC rules, or the user is anonymous",
            "try again; if the error stays, check the kubeconfig's credentials",
        )
    if isinstance(error, ApiUnreachable) or not error.status:
        return (
            "the API server is unreachable",
            "a wrong address, a firewall, a proxy, a missing VPN, or a stopped server",
            f"compare with {_kubectl_version(handle)}",
        )
    if error.status == HTTPStatus.UNAUTHORIZED:
        return (
            "the API server does not accept the credentials",
            "the token or certificate in the kubeconfig has expired, or is another cluster's",
            "renew the kubeconfig's credentials; for the verifier, run `meshproof kubeconfig FILE`",
        )
    if error.status == HTTPStatus.FORBIDDEN:
        return (
            "an RBAC permission is missing",
            "",
            "run `meshproof rbac FILE --apply` (for outages, with --disruption) and use its ServiceAccount",
        )
    return "the API server returned an error", "", ""
