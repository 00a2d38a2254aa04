"""Read which namespaces a cluster exports to Cluster Mesh (global namespaces, from Cilium 1.19)."""

from dataclasses import dataclass, field
from http import HTTPStatus

from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.model.facts import Gap
from meshproof.probes.observers.cilium.api import cilium_pods, config_map
from meshproof.probes.observers.cilium.settings import SELECTOR
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import container_setting
from meshproof.probes.runtime.permissions import CILIUM_CONFIG, CILIUM_GLOBAL_NAMESPACE

GLOBAL_BY_DEFAULT = "clustermesh-default-global-namespace"


def is_global(cluster: Cluster, namespace: str) -> bool:
    """Return whether the cluster exports the namespace's identities, endpoints and Services. Raises ApiError."""
    metadata = None
    with suppress_status(HTTPStatus.NOT_FOUND):
        metadata = cluster.get(f"/api/v1/namespaces/{namespace}")["metadata"]
    if metadata is None:  # Cilium 1.19 withdraws its identities at once, but keeps them locally for 15 minutes or more
        return False
    annotations = metadata.get("annotations") or {}
    value: str | None = annotations.get(CILIUM_GLOBAL_NAMESPACE)
    return value.lower() == "true" if value else _is_global_by_default(cluster)


def _is_global_by_default(cluster: Cluster) -> bool:
    """Return whether a cluster exports namespaces to Cluster Mesh by default.

    clustermesh-apiserver's flag decides if it has a literal value, and otherwise cilium-config. Some Helm charts fill
    the flag from cilium-config, but the chart of Cilium 1.19.4 does not.
    """
    containers = (container for pod in cilium_pods(cluster, SELECTOR) for container in pod["spec"]["containers"])
    values = (container_setting(container, GLOBAL_BY_DEFAULT, "CILIUM_") for container in containers)
    literal = next((value for value in values if value and not value.startswith("$(")), None)
    return (literal or config_map(cluster, CILIUM_CONFIG).get(GLOBAL_BY_DEFAULT, "true")).lower() in ("true", "t", "1")


@dataclass
class NamespaceExports:
    """Which namespaces each cluster exports to Cluster Mesh. A namespace is read on demand, and once.

    Attributes:
        gaps: the namespaces that could not be read.
    """

    clusters: Clusters
    gaps: list[Gap] = field(default_factory=list)
    _global: dict[tuple[str, str], bool | None] = field(default_factory=dict)

    def is_needed(self, region: str, namespace: str) -> bool:
        """Return whether other clusters must know the security identities of a namespace in `region`.

        They must if the namespace is global (exported to Cluster Mesh), is the database's, or is "".
        """
        if not namespace:
            return True
        if (region, namespace) not in self._global:
            self._global[region, namespace] = self._read(region, namespace)
        return bool(self._global[region, namespace]) or namespace == self._database_namespace(region)

    def withheld_database(self, region: str) -> str:
        """Return the database's namespace if `is_needed` found that the region does not export it, or ""."""
        namespace = self._database_namespace(region)
        return namespace if self._global.get((region, namespace)) is False else ""

    def _database_namespace(self, region: str) -> str:
        return database_of(self.clusters.fleet.plan).namespace(region)

    def _read(self, region: str, namespace: str) -> bool | None:
        try:
            return is_global(self.clusters.cluster(region), namespace)
        except ProbeError as error:
            self.gaps.append(Gap.of(region, f"whether namespace {namespace} is global", error, ("identities",)))
            return None
