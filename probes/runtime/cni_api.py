"""Find Calico's API group, resources and calico-node pods in a cluster, and the namespace of Cilium."""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from http import HTTPStatus
from weakref import WeakKeyDictionary

from meshproof.kube.absence import ObservedCluster
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import command_of
from meshproof.kube.errors import ApiError, ProbeError, suppress_status
from meshproof.model.cni import CILIUM
from meshproof.model.facts.inventory import CALICO_API
from meshproof.probes.runtime.permissions import CALICO_GROUPS, CALICO_NAMESPACES

STORED_GROUP, SERVED_GROUP = CALICO_GROUPS
VERSIONS = {STORED_GROUP: "v1", SERVED_GROUP: "v3"}
CALICO_NODE_SELECTOR = "k8s-app=calico-node"
CONTAINER = "calico-node"
STORED_METADATA = "projectcalico.org/metadata"

AGENT_SELECTOR = "k8s-app=cilium"

_known_groups: WeakKeyDictionary[Cluster, str] = WeakKeyDictionary()


@dataclass(frozen=True)
class AgentPod:
    """The calico-node or cilium pod of a node."""

    region: str
    node: str
    pod: KubeObject


def served_groups(cluster: Cluster) -> set[str]:
    """Return the names of the cluster's API groups. Raises ApiError."""
    return {group["name"] for group in cluster.get("/apis").get("groups") or []}


def calico_group(cluster: Cluster) -> str:
    """Return the API group for Calico's resources: `projectcalico.org` if the cluster serves it, else the CRDs' own."""
    if cluster not in _known_groups:
        served = served_groups(cluster)
        if served.isdisjoint(CALICO_GROUPS):  # an API server that is starting lists them late
            return STORED_GROUP
        _known_groups[cluster] = SERVED_GROUP if SERVED_GROUP in served else STORED_GROUP
    return _known_groups[cluster]


def calico_objects(cluster: Cluster, group: str, plural: str) -> list[KubeObject]:
    """List a resource, falling back to its CRD if Calico's API server is unavailable. Raises ProbeError."""
    try:
        items = cluster.items(f"/apis/{group}/{VERSIONS[group]}/{plural}")
    except ApiError as error:
        if group == SERVED_GROUP and (error.status == 404 or error.status >= 500):
            return calico_objects(cluster, STORED_GROUP, plural)
        raise
    return [with_stored_metadata(item) for item in items]


def api_version_of(item: KubeObject) -> str:
    """Return the API version of a listed Calico object. Calico's API server omits it from the items of a list."""
    return str(item.get("apiVersion") or CALICO_API)


def with_stored_metadata(item: KubeObject) -> KubeObject:
    """Return an object with the labels and annotations that Calico sees.

    Calico's API server and calicoctl store them as JSON in one annotation of the custom resource, where they take
    precedence. Source: `ConvertK8sResourceToCalicoResource` in libcalico-go.

    Raises:
        ProbeError: the annotation is malformed.
    """
    metadata = dict(item.get("metadata") or {})
    annotations = metadata.get("annotations") or {}
    if STORED_METADATA not in annotations:
        return item
    try:
        stored = json.loads(annotations[STORED_METADATA])
        for key in ("labels", "annotations"):
            if stored.get(key):
                metadata[key] = (metadata.get(key) or {}) | stored[key]
    except AttributeError, TypeError, ValueError:
        raise ProbeError(f"the annotation {STORED_METADATA} of {metadata['name']} is malformed") from None
    return item | {"metadata": metadata}


def calico_node_pods(cluster: Cluster) -> list[KubeObject]:
    """List the running calico-node pods. Raises ApiError."""
    pods = cluster.items("/api/v1/pods", labelSelector=CALICO_NODE_SELECTOR)
    return [
        pod
        for pod in pods
        if pod["metadata"]["namespace"] in CALICO_NAMESPACES
        and pod.get("status", {}).get("phase") == "Running"
        and not pod["metadata"].get("deletionTimestamp")
    ]


def calico_agents(cluster: Cluster) -> list[AgentPod]:
    """List the running calico-node pods with their nodes. Raises ApiError."""
    return [AgentPod(cluster.region, pod["spec"]["nodeName"], pod) for pod in calico_node_pods(cluster)]


def calico_namespace(cluster: Cluster) -> str | None:
    """Return the namespace of calico-node, or None if it is not running. Raises ApiError."""
    namespaces = {pod["metadata"]["namespace"] for pod in calico_node_pods(cluster)}
    return next((namespace for namespace in CALICO_NAMESPACES if namespace in namespaces), None)


def cilium_namespace(cluster: Cluster) -> str:
    """Return the namespace of the Cilium agents, or the default if there are none. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return namespace_of_agents(cluster, cluster.items("/api/v1/pods", labelSelector=AGENT_SELECTOR))
    return CILIUM.namespace


def namespace_of_agents(cluster: Cluster, pods: Iterable[KubeObject]) -> str:
    """Return the namespace of the Cilium agents among `pods`, or Cilium's default namespace if there are none.

    Only hostNetwork pods count as agents: any tenant can copy the agents' label, but not hostNetwork. Among several
    namespaces, `cni.namespace` is preferred, and then the default.
    """
    namespaces = {str(pod["metadata"]["namespace"]) for pod in pods if pod["spec"].get("hostNetwork")}
    planned = cluster.plan.cni_settings.namespace if isinstance(cluster, ObservedCluster) else None
    return min(namespaces, key=lambda name: (name != planned, name != CILIUM.namespace, name), default=CILIUM.namespace)


def container_setting(container: KubeObject, key: str, prefix: str) -> str:
    """Return a container's setting from its flag `--KEY`, or else from an environment variable; "" if it is unset.

    The variable's name is `prefix` plus the key in upper case with underscores. Only a literal `value` is read.
    """
    if flag := re.search(rf"--{key}(?:[= ]([^-\s]\S*)|(?!\S))", " ".join(command_of(container))):
        return flag[1] or "true"
    variables = {variable["name"].upper(): variable.get("value") for variable in container.get("env") or ()}
    return variables.get(prefix + key.upper().replace("-", "_")) or ""
