"""Find the namespace in which Cilium is installed."""

from collections.abc import Iterable
from http import HTTPStatus

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.probes.runtime.permissions import CILIUM_NAMESPACE

AGENT_SELECTOR = "k8s-app=cilium"


def cilium_namespace(cluster: Cluster) -> str:
    """Return the namespace of the Cilium agents, or the default if there are none. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return namespace_of_agents(cluster.items("/api/v1/pods", labelSelector=AGENT_SELECTOR))
    return CILIUM_NAMESPACE


def namespace_of_agents(pods: Iterable[KubeObject]) -> str:
    """Return the namespace of the agents among labelled pods. Any tenant can copy the label, but not hostNetwork."""
    namespaces = {str(pod["metadata"]["namespace"]) for pod in pods if pod["spec"].get("hostNetwork")}
    return CILIUM_NAMESPACE if CILIUM_NAMESPACE in namespaces else min(namespaces, default=CILIUM_NAMESPACE)
