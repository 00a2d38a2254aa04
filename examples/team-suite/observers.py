"""The facts that only this suite needs."""

from dataclasses import dataclass

from meshproof import Clusters, FactFamily, Gap, ProbeSet, RbacRule, observer


@dataclass(frozen=True)
class StorageClass:
    """A StorageClass and its `volumeBindingMode`."""

    region: str
    name: str
    binding_mode: str


@dataclass(frozen=True)
class StorageClasses(FactFamily):
    """The StorageClasses of all clusters."""

    items: tuple[StorageClass, ...]
    gaps: tuple[Gap, ...]


@observer(
    "storage_classes",
    needs=[],  # it only reads the API, so it works in the read-only tier
    rbac=[RbacRule("list", "storage.k8s.io", "storageclasses", None, "to read the volume binding modes")],
)
def observe_storage_classes(clusters: Clusters, _probe_set: ProbeSet) -> StorageClasses:
    """List the StorageClasses. A cluster that does not answer becomes a gap."""
    items: list[StorageClass] = []
    gaps: list[Gap] = []
    for region, result in clusters.each_region(lambda cluster: cluster.items("/apis/storage.k8s.io/v1/storageclasses")):
        if isinstance(result, Exception):
            gaps.append(Gap.of(region, "StorageClasses", result))
        else:
            items += (StorageClass(region, item["metadata"]["name"], item["volumeBindingMode"]) for item in result)
    return StorageClasses(tuple(items), tuple(gaps))
