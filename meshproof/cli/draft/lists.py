"""List each collection of a cluster once, and reduce it page by page to what the drafts read."""

from dataclasses import dataclass, field

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import runs_database
from meshproof.kube.objects import MULTUS_ANNOTATIONS, Transform, field_mask, reduce_node, summarize, trim
from meshproof.kube.view import NODES, PODS
from meshproof.probes.observers.dns.discovery import find_node_cache
from meshproof.probes.runtime.permissions import CILIUM_GROUP

_CONTAINER = field_mask("name", "image", "command", "args", "ports")
_POD = field_mask(
    metadata=field_mask(
        *("namespace", "name", "labels", "ownerReferences", "deletionTimestamp"),
        annotations=field_mask(*MULTUS_ANNOTATIONS),
    ),
    spec=field_mask(
        *("nodeName", "serviceAccountName", "subdomain", "hostNetwork", "hostAliases"),
        containers=_CONTAINER,
        initContainers=_CONTAINER,
    ),
    status=field_mask("phase", "podIP", "podIPs"),
)
_CILIUM_ENDPOINT = field_mask(status=field_mask("networking"))


def _reduce_pod(pod: KubeObject) -> KubeObject:
    """Strip a pod to the fields that `meshproof init` reads. Database and DNS cache pods are kept whole."""
    if runs_database(pod) or find_node_cache([pod]):
        return trim(pod)
    return summarize(pod, _POD)


_REDUCTIONS: dict[str, Transform] = {
    NODES: reduce_node,
    PODS: _reduce_pod,
    f"/apis/{CILIUM_GROUP}/v2/ciliumendpoints": lambda endpoint: summarize(endpoint, _CILIUM_ENDPOINT),
}


@dataclass(frozen=True, eq=False)
class CachingCluster:
    """A wrapper of a `Cluster` client that caches list results. A copy with another `region` shares the cache."""

    region: str
    client: Cluster
    lists: dict[tuple[object, ...], list[KubeObject]] = field(default_factory=dict)

    def items(self, path: str, **query: str) -> list[KubeObject]:
        """Return a collection's items, cached after the first success. Without a `query`, fields may be stripped."""
        key = (path, *query.items())
        if key not in self.lists:
            transform = trim if query else _REDUCTIONS.get(path, trim)
            self.lists[key] = self.client.list_pages(path, transform, **query).items
        return self.lists[key]

    def __getattr__(self, name: str) -> object:
        return getattr(self.client, name)
