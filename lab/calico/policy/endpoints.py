"""Convert pods to Calico workload endpoints, and cache those that Typha syncs from remote clusters.

An endpoint has an IP, named ports, and labels including inherited ones.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from ipaddress import IPv4Network

from meshproof.lab.calico.policy.compiler import Selectable
from meshproof.lab.calico.policy.objects import (
    ACCOUNT_LABEL,
    ACCOUNT_PREFIX,
    NAME_LABEL,
    NAMESPACE_LABEL,
    NAMESPACE_PREFIX,
    ORCHESTRATOR_LABEL,
)
from meshproof.lab.kube.client import NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS, ChangeKind
from meshproof.lab.kube.objects import KubeObject, Resource

Labels = Mapping[str, str]
_FINISHED = ("Succeeded", "Failed")


def pod_endpoints(
    pods: Iterable[KubeObject], namespaces: Iterable[KubeObject], accounts: Iterable[KubeObject]
) -> Iterator[tuple[KubeObject, Selectable]]:
    """Yield (pod, endpoint) for each pod that is a workload endpoint."""
    by_namespace = {obj["metadata"]["name"]: inherited_labels(NAMESPACE_PREFIX, obj) for obj in namespaces}
    by_account = {
        (obj["metadata"]["namespace"], obj["metadata"]["name"]): inherited_labels(ACCOUNT_PREFIX, obj)
        for obj in accounts
    }
    for pod in pods:
        if not is_endpoint(pod):
            continue
        namespace, account = pod["metadata"]["namespace"], pod["spec"].get("serviceAccountName", "")
        endpoint = Selectable(
            nets=(IPv4Network(pod["status"]["podIP"]),),
            labels={
                **by_namespace.get(namespace, {}),
                **by_account.get((namespace, account), {}),
                **_pod_labels(pod, namespace, account),
            },
            ports=tuple(_named_ports(pod)),
        )
        yield pod, endpoint


def is_endpoint(pod: KubeObject) -> bool:
    """Return whether policy applies to a pod: it is scheduled, has an IP on the pod network and has not terminated."""
    status = pod.get("status") or {}
    return (
        not pod["spec"].get("hostNetwork")
        and bool(pod["spec"].get("nodeName"))
        and bool(status.get("podIP"))
        and status.get("phase") not in _FINISHED
    )


def policy_fields(pod: KubeObject) -> object:
    """Return the mutable pod fields that affect policy, for change detection."""
    address = pod["status"].get("podIP") if is_endpoint(pod) else None
    return address, pod["metadata"].get("labels"), pod["spec"].get("nodeName")


def inherited_labels(prefix: str, owner: KubeObject) -> dict[str, str]:
    """Return the prefixed labels, including the name label, that pods inherit from a Namespace or ServiceAccount."""
    labels = {**(owner["metadata"].get("labels") or {}), NAME_LABEL: owner["metadata"]["name"]}
    return {prefix + key: value for key, value in labels.items()}


def _pod_labels(pod: KubeObject, namespace: str, account: str) -> dict[str, str]:
    # A pod must not be able to forge inherited labels.
    labels = pod["metadata"].get("labels") or {}
    explicit = {key: value for key, value in labels.items() if not key.startswith((NAMESPACE_PREFIX, ACCOUNT_PREFIX))}
    implied = {NAMESPACE_LABEL: namespace, ORCHESTRATOR_LABEL: "k8s", **({ACCOUNT_LABEL: account} if account else {})}
    return {**explicit, **implied}


def _named_ports(pod: KubeObject) -> Iterator[tuple[str, str, int]]:
    for container in pod["spec"].get("containers") or ():
        for port in container.get("ports") or ():
            if port.get("name"):
                yield port["name"], port.get("protocol", "TCP").lower(), int(port["containerPort"])


def _labels(obj: KubeObject) -> object:
    return obj["metadata"].get("labels")


_POLICY_FIELDS: Mapping[Resource, Callable[[KubeObject], object]] = {
    PODS: policy_fields,
    NAMESPACES: _labels,
    SERVICE_ACCOUNTS: _labels,
    NODES: lambda _node: None,
}


class RemoteEndpointCache:
    """A cache of remote clusters' objects, by RemoteClusterConfiguration name. Iteration yields their pod endpoints."""

    def __init__(self) -> None:
        self._objects: dict[str, dict[Resource, dict[tuple[str, str], KubeObject]]] = {}
        self._listeners: list[Callable[[], None]] = []

    def __iter__(self) -> Iterator[Selectable]:
        for objects in self._objects.values():
            pods, namespaces, accounts = (objects[kind].values() for kind in (PODS, NAMESPACES, SERVICE_ACCOUNTS))
            for _, endpoint in pod_endpoints(pods, namespaces, accounts):
                yield endpoint

    def on_change(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes that can affect policy."""
        self._listeners.append(listener)

    def replace(self, name: str, lists: dict[Resource, tuple[KubeObject, ...]]) -> None:
        """Replace a cluster's cached objects with new list results."""
        self._objects[name] = {kind: {_key(obj): obj for obj in items} for kind, items in lists.items()}
        self._notify()

    def apply_event(self, name: str, resource: Resource, kind: ChangeKind, obj: KubeObject) -> None:
        """Apply a watch event from the remote cluster `name` to the cache.

        Events of a cluster that was removed from the cache are ignored: a cancelled watch may still deliver one.
        """
        if name not in self._objects:
            return
        cached = self._objects[name][resource]
        previous = cached.pop(_key(obj), None)
        if kind is not ChangeKind.DELETED:
            cached[_key(obj)] = obj
        fields = _POLICY_FIELDS[resource]
        if previous is None or kind is ChangeKind.DELETED or fields(previous) != fields(obj):
            self._notify()

    def remove_cluster(self, name: str) -> None:
        """Remove a cluster from the cache."""
        if self._objects.pop(name, None) is not None:
            self._notify()

    def _notify(self) -> None:
        for listener in self._listeners:
            listener()


def _key(obj: KubeObject) -> tuple[str, str]:
    return obj["metadata"].get("namespace", ""), obj["metadata"]["name"]
