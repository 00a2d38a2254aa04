"""Find the objects that the next pod of a workload needs, and whether they exist. Read-only.

A running pod keeps what it has loaded, so a deleted object shows only at its next start.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from http import HTTPStatus

from meshproof.analysis.scope import mesh_namespaces
from meshproof.kube.availability import DEPLOYMENT, Part, workload_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import STATEFUL_SET, controller_of, literal_environment, select_database_pods
from meshproof.kube.errors import suppress_status
from meshproof.kube.objects import is_ready
from meshproof.kube.view import SERVICES
from meshproof.model.facts import Presence, Reference
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan

SECRET, CONFIG_MAP, CLAIM, SERVICE = "Secret", "ConfigMap", "PersistentVolumeClaim", "Service"

CLUSTER_KINDS = {"PriorityClass": "scheduling.k8s.io", "RuntimeClass": "node.k8s.io"}
"""The API groups of the kinds that have no namespace."""

_SOURCES = {"secret": SECRET, "configMap": CONFIG_MAP}
_PROVIDED = {
    (CONFIG_MAP, "kube-root-ca.crt"),
    ("ServiceAccount", "default"),
    ("PriorityClass", "system-cluster-critical"),
    ("PriorityClass", "system-node-critical"),
}
"""The objects that Kubernetes itself keeps in existence."""


@dataclass(frozen=True)
class Workload:
    """A workload, or a pod whose template is unknown, with its Ready pods and what its next pod needs."""

    kind: str
    namespace: str
    name: str
    pods: tuple[KubeObject, ...]
    references: tuple[Reference, ...]


def find_workloads(cluster: Cluster, plan: Plan, part: Part, pods: Iterable[KubeObject]) -> Iterator[Workload]:
    """Yield the workloads of the database, DNS or the CNI, given the cluster's `pods`. Raises ApiError.

    Those without a Ready pod are left out: they are reported as down, with the kubelet's reason.
    """
    ready = _select(cluster, plan, part, [pod for pod in pods if is_ready(pod) and not _is_deleted(pod)])
    by_owner = grouped(((kind, pod["metadata"]["namespace"], workload_of(pod)), pod) for kind, pod in ready)
    for (kind, namespace, name), own in by_owner.items():
        template = _read_template(cluster, kind, namespace, name)
        if template is None:
            for pod in own:
                references = _needs(cluster, pod["spec"], namespace)
                yield Workload("Pod", namespace, pod["metadata"]["name"], (pod,), references)
            continue
        # A StatefulSet adds each pod's claims, which hold its data.
        of_pods = (found for pod in own if kind == STATEFUL_SET for found in pod_references(pod["spec"], namespace))
        claims = (reference for reference in of_pods if reference.kind == CLAIM)
        yield Workload(kind, namespace, name, tuple(own), (*_needs(cluster, template, namespace), *claims))


def list_config_maps(cluster: Cluster, plan: Plan) -> tuple[tuple[str, str], ...]:
    """Return (namespace, name) of the ConfigMaps that the database, DNS and the CNI need. Raises ApiError."""
    namespaces = sorted(mesh_namespaces(plan, cluster.region))
    pods = [pod for namespace in namespaces for pod in cluster.items(f"/api/v1/namespaces/{namespace}/pods")]
    workloads = (workload for part in Part for workload in find_workloads(cluster, plan, part, pods))
    references = (reference for workload in workloads for reference in workload.references)
    return tuple(sorted({(found.namespace, found.name) for found in references if found.kind == CONFIG_MAP}))


def _select(cluster: Cluster, plan: Plan, part: Part, pods: list[KubeObject]) -> Iterator[tuple[str, KubeObject]]:
    """Yield those of `pods` that belong to a part, each with the kind of its workload."""
    if part is Part.DATABASE:
        members = select_database_pods(cluster, plan.database, pods) if plan.database else []
        yield from ((controller_of(pod)[0], pod) for pod in members)
        return
    kinds = {Part.DNS: {plan.dns.deployment: DEPLOYMENT}, Part.CNI: plan.cni.traits.workloads}.get(part, {})
    namespaces = {plan.dns.namespace} if part is Part.DNS else mesh_namespaces(plan, cluster.region)
    for pod in pods:
        if pod["metadata"]["namespace"] in namespaces and workload_of(pod) in kinds:
            yield kinds[workload_of(pod)], pod


def _read_template(cluster: Cluster, kind: str, namespace: str, name: str) -> KubeObject | None:
    """Return the pod spec in a workload's template; None if it has none, as with an operator, or may not be read."""
    collection = f"/apis/apps/v1/namespaces/{namespace}/{kind.lower()}s"
    found: list[KubeObject] = []
    with suppress_status(HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
        if kind == STATEFUL_SET:  # a run may list these, and get the others by name
            found = [item for item in cluster.items(collection) if item["metadata"]["name"] == name]
        elif kind in (DEPLOYMENT, "DaemonSet"):
            found = [cluster.get(f"{collection}/{name}")]
    if not found:
        return None
    # The controller replaces a volume that has a claim template's name. CockroachDB's manifests all have one.
    replaced = {claim["metadata"]["name"] for claim in found[0]["spec"].get("volumeClaimTemplates") or ()}
    spec: KubeObject = found[0]["spec"]["template"]["spec"]
    return spec | {"volumes": [volume for volume in spec.get("volumes") or () if volume["name"] not in replaced]}


def _needs(cluster: Cluster, spec: KubeObject, namespace: str) -> tuple[Reference, ...]:
    """Return the references of a pod spec that its start depends on, and Typha's Service. Raises ApiError."""
    containers = _containers(spec)
    mounted = {mount["name"] for container in containers for mount in container.get("volumeMounts") or ()}
    # The kubelet skips a volume that no container mounts. The scheduler needs every claim.
    volumes = [each for each in spec.get("volumes") or () if each["name"] in mounted or "persistentVolumeClaim" in each]
    services = (service for container in containers for service in _typha_service(cluster, container, namespace))
    return (*pod_references(spec | {"volumes": volumes}, namespace), *services)


def _containers(spec: KubeObject) -> tuple[KubeObject, ...]:
    return (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))


def _typha_service(cluster: Cluster, container: KubeObject, namespace: str) -> Iterator[Reference]:
    """Yield the Service in which Felix looks up Typha's addresses when it starts. It exits if there are none."""
    name = _variable(cluster, container, namespace, "FELIX_TYPHAK8SSERVICENAME")
    if name and name.lower() != "none":
        place = _variable(cluster, container, namespace, "FELIX_TYPHAK8SNAMESPACE")
        if place is not None:
            yield Reference(SERVICE, place or "kube-system", name)


def _variable(cluster: Cluster, container: KubeObject, namespace: str, name: str) -> str | None:
    """Return a container's variable, which may come from a ConfigMap; "" if it is not set, None if it is unknown."""
    variable = {each["name"]: each for each in container.get("env") or ()}.get(name)
    if variable is None:
        return ""
    if source := (variable.get("valueFrom") or {}).get("configMapKeyRef"):
        with suppress_status(HTTPStatus.FORBIDDEN):  # the ConfigMap is then reported as unseen
            config_map = read_object(cluster, Reference(CONFIG_MAP, namespace, source["name"])) or {}
            return (config_map.get("data") or {}).get(source["key"], "" if source.get("optional") else None)
    return literal_environment(container, namespace).get(name)


def pod_references(spec: KubeObject, namespace: str) -> tuple[Reference, ...]:
    """Return the objects and keys without which a pod with this spec cannot start.

    `imagePullSecrets` are not among them, because the kubelet pulls without one that is missing.
    """
    found = [Reference("ServiceAccount", namespace, spec.get("serviceAccountName") or "default")]
    for kind in CLUSTER_KINDS:
        if name := spec.get(f"{kind[0].lower()}{kind[1:]}Name"):
            found.append(Reference(kind, "", name))
    for volume in spec.get("volumes") or ():
        found += _volume_references(volume, namespace)
    for container in _containers(spec):
        found += _environment_references(container, namespace)
    return tuple(reference for reference in dict.fromkeys(found) if (reference.kind, reference.name) not in _PROVIDED)


def _volume_references(volume: KubeObject, namespace: str) -> Iterator[Reference]:
    if claim := volume.get("persistentVolumeClaim"):
        yield Reference(CLAIM, namespace, claim["claimName"], volume=volume["name"])
    if credentials := (volume.get("csi") or {}).get("nodePublishSecretRef"):
        yield Reference(SECRET, namespace, credentials["name"])
    for projection in (volume, *((volume.get("projected") or {}).get("sources") or ())):
        for field, kind in _SOURCES.items():
            if (source := projection.get(field)) and not source.get("optional"):
                name = source.get("secretName") or source["name"]
                keys = [item["key"] for item in source.get("items") or ()] or [""]
                yield from (Reference(kind, namespace, name, key, volume["name"]) for key in keys)


def _environment_references(container: KubeObject, namespace: str) -> Iterator[Reference]:
    values = (variable.get("valueFrom") or {} for variable in container.get("env") or ())
    for value in (*values, *(container.get("envFrom") or ())):
        for field, kind in _SOURCES.items():
            if (source := value.get(f"{field}KeyRef") or value.get(f"{field}Ref")) and not source.get("optional"):
                yield Reference(kind, namespace, source["name"], source.get("key", ""))


class Lookup:
    """Finds out whether the objects of a cluster exist, and reads each only once. It keeps none of their values."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: dict[str, tuple[Presence, frozenset[str]]] = {}

    def presence(self, reference: Reference) -> Presence:
        """Return whether an object and its key exist; `Presence.UNSEEN` if RBAC forbids the read. Raises ApiError."""
        if str(reference) not in self._known:
            self._known[str(reference)] = self._examine(reference)
        presence, keys = self._known[str(reference)]
        lacks_key = presence is Presence.EXISTS and reference.key and reference.key not in keys
        return Presence.LACKS_KEY if lacks_key else presence

    def _examine(self, reference: Reference) -> tuple[Presence, frozenset[str]]:
        with suppress_status(HTTPStatus.FORBIDDEN):
            if (item := read_object(self._cluster, reference)) is None:
                return Presence.MISSING, frozenset()
            keys = frozenset((*(item.get("data") or ()), *(item.get("binaryData") or ())))
            return Presence.DELETING if _is_deleted(item) else Presence.EXISTS, keys
        return Presence.UNSEEN, frozenset()


def read_object(cluster: Cluster, reference: Reference) -> KubeObject | None:
    """Return the object that a pod refers to; None if it does not exist. Raises ApiError.

    A Secret or a claim is listed by its name, which RBAC allows whether it grants `list` on all or on this one.
    """
    group = CLUSTER_KINDS.get(reference.kind)
    scope = f"/apis/{group}/v1" if group else f"/api/v1/namespaces/{reference.namespace}"
    if reference.kind == SERVICE:
        items = [item for item in cluster.items(SERVICES) if item["metadata"]["namespace"] == reference.namespace]
    elif reference.kind in (SECRET, CLAIM):
        items = cluster.items(f"{scope}/{reference.resource}", fieldSelector=f"metadata.name={reference.name}")
    else:
        with suppress_status(HTTPStatus.NOT_FOUND):
            return cluster.get(f"{scope}/{reference.resource}/{reference.name}")
        return None
    return next((item for item in items if item["metadata"]["name"] == reference.name), None)


def _is_deleted(item: KubeObject) -> bool:
    return bool(item["metadata"].get("deletionTimestamp"))
