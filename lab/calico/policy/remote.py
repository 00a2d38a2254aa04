"""Cache the pods that Typha syncs from remote clusters, so that policy can select them as federated endpoints."""

from collections.abc import Callable, Iterator, Mapping

from meshproof.lab.calico.policy.compiler import Selectable
from meshproof.lab.calico.policy.endpoints import pod_endpoints, policy_fields
from meshproof.lab.kube.client import NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS, ChangeKind
from meshproof.lab.kube.objects import KubeObject, Resource


def _labels(obj: KubeObject) -> object:
    return obj["metadata"].get("labels")


_POLICY_FIELDS: Mapping[Resource, Callable[[KubeObject], object]] = {
    PODS: policy_fields,
    NAMESPACES: _labels,
    SERVICE_ACCOUNTS: _labels,
    NODES: lambda _node: None,
}


class RemoteEndpointCache:
    """The objects of remote clusters, by RemoteClusterConfiguration name. Iteration yields their endpoints."""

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
        """Apply a watch event, unless the cluster was removed: a cancelled watch may still deliver one."""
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
