"""Establish that every store of a database pod outlives the pod. Read-only.

Source: "Volumes" and "Persistent Volumes" in the Kubernetes manual.
"""

from collections.abc import Iterator
from posixpath import normpath

from meshproof.analysis.parsers.cockroach import IN_MEMORY, store_paths
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import command_of, database_container, literal_environment
from meshproof.model.facts import POSTGRESQL
from meshproof.model.plan import DatabasePlan
from meshproof.model.preconditions import Established, PreconditionError, reading

PATRONI_DATA = "PATRONI_POSTGRESQL_DATA_DIR"
_EPHEMERAL = frozenset({"emptyDir", "ephemeral"})
_READ_ONLY = frozenset({"configMap", "downwardAPI", "projected", "secret"})

DATA_LOSS = "database pods might lose their data"

_HOSTNAME = "kubernetes.io/hostname"
_KARPENTER_POOL, _DO_NOT_DISRUPT = "karpenter.sh/nodepool", "karpenter.sh/do-not-disrupt"
_SCALE_DOWN_DISABLED = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
_NO_CLOUD = frozenset({"", "k3s", "kind"})
"""The schemes of a Node's providerID that name no cloud's machine."""

_NODE_DIRECTORIES = frozenset({"local", "hostPath"})
_MANAGED_VOLUMES = frozenset(
    {"csi", "awsElasticBlockStore", "azureDisk", "gcePersistentDisk", "cinder", "vsphereVolume", "portworxVolume"}
    | {"fc", "iscsi", "nfs", "rbd"}
)
"""The sources of PersistentVolumes that follow a pod to any node on which the scheduler may place it."""


def require_durable_stores(
    cluster: Cluster, database: DatabasePlan, pod: KubeObject, node: KubeObject
) -> list[Established]:
    """Verify that each data directory of a database pod outlives the pod, and return the volume that holds each.

    Raises:
        PreconditionError: a store cannot be located, or is not known to be there for the pod's successor.
        ApiError: a claim or a volume could not be read.
    """
    name = pod["metadata"]["name"]
    with reading(f"the storage of pod {name}"):
        stores = list(_locate_stores(pod, database))
        # A successor does not start without any one of its claims, also that of its logs.
        claimed = (volume for volume in pod["spec"].get("volumes", ()) if "persistentVolumeClaim" in volume)
        places = {volume["name"]: _require_claim(cluster, pod, node, volume) for volume in claimed}
        established = []
        for path, volume in stores:
            place = places.get(volume.get("name")) or _require_pinned_host_path(cluster, pod, node, path, volume)
            established.append(Established("Store", f"{cluster.region}/{name}: {path} is on {place}"))
    return established


def has_ephemeral_store(pod: KubeObject, database: DatabasePlan) -> bool:
    """Return whether a database pod's data is known to be lost with it. False does not mean that deletion is safe."""
    try:
        volumes = [volume for _, volume in _locate_stores(pod, database)]
    except PreconditionError:
        return _mounts_only_ephemeral_storage(pod, database)
    return any(not volume or volume.keys() & _EPHEMERAL for volume in volumes)


def _mounts_only_ephemeral_storage(pod: KubeObject, database: DatabasePlan) -> bool:
    """Return whether all writable mounts of the database container, and so its stores, are lost with the pod."""
    volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes") or ()}
    mounts = database_container(pod["spec"], database).get("volumeMounts") or ()
    mounted = [volumes.get(mount["name"], {}) for mount in mounts]
    writable = [volume for volume in mounted if not volume.keys() & _READ_ONLY]
    return bool(writable) and all(volume.keys() & _EPHEMERAL for volume in writable)


def _locate_stores(pod: KubeObject, database: DatabasePlan) -> Iterator[tuple[str, KubeObject]]:
    """Yield (path, volume) for each data directory of a database pod. Raises PreconditionError.

    The volume is {} if the directory is not on a mounted volume.
    """
    container = database_container(pod["spec"], database)
    volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes") or ()}
    mounts = {normpath(mount["mountPath"]): mount for mount in container.get("volumeMounts") or ()}
    for path in _paths(pod, container, database):
        directory = max((mount for mount in mounts if f"{path}/".startswith(f"{mount}/")), key=len, default="")
        if not directory:
            yield path, {}
        elif mounts[directory].get("subPathExpr"):
            raise _not_located(pod, f"{directory} has a subPathExpr, which may differ in the next pod", "use subPath")
        else:
            # The volume of a claim template is absent from a pod that was derived from its StatefulSet.
            yield path, volumes.get(mounts[directory]["name"], {"name": mounts[directory]["name"]})


def _paths(pod: KubeObject, container: KubeObject, database: DatabasePlan) -> list[str]:
    variables = literal_environment(container, pod["metadata"]["namespace"])
    if database.engine == POSTGRESQL:
        if not variables.get(PATRONI_DATA, "").startswith("/") or "$" in variables[PATRONI_DATA]:
            raise _not_located(pod, f"{PATRONI_DATA} is no absolute path", "set it in the container's env")
        return [normpath(variables[PATRONI_DATA])]
    try:
        return store_paths(command_of(container), variables, working_directory=container.get("workingDir"))
    except ValueError as error:
        remedy = "run `cockroach start` in the container's command, with a literal path for each --store"
        raise _not_located(pod, str(error), remedy) from None


def _not_located(pod: KubeObject, reason: str, remedy: str) -> PreconditionError:
    observed = f"the stores of pod {pod['metadata']['name']} cannot be located: {reason}"
    return PreconditionError(DATA_LOSS, observed=observed, remedy=remedy)


def _require_pinned_host_path(
    cluster: Cluster, pod: KubeObject, node: KubeObject, path: str, volume: KubeObject
) -> str:
    selected = pod["spec"].get("nodeSelector", {}).get(_HOSTNAME)
    if selected and "hostPath" in volume:
        _require_lasting_node(cluster, node)
        return f"{volume['hostPath']['path']} of node {selected}, which the pod selects"
    source = next((f"the {key} volume {volume['name']}" for key in volume if key != "name"), "no volume")
    place = "in memory" if path == IN_MEMORY else f"at {path}, on {source}"
    observed = f"pod {pod['metadata']['name']} has a store {place}"
    raise PreconditionError(DATA_LOSS, observed=observed, remedy="put every store on a PersistentVolumeClaim")


def _require_claim(cluster: Cluster, pod: KubeObject, node: KubeObject, volume: KubeObject) -> str:
    name = volume["persistentVolumeClaim"]["claimName"]
    claims = cluster.items(f"/api/v1/namespaces/{pod['metadata']['namespace']}/persistentvolumeclaims")
    claim = {claim["metadata"]["name"]: claim for claim in claims}[name]
    _require_bound(f"PersistentVolumeClaim {name}", claim)
    volume_name = claim["spec"]["volumeName"]
    persistent = cluster.get(f"/api/v1/persistentvolumes/{volume_name}")
    _require_bound(f"PersistentVolume {volume_name}", persistent)
    spec = persistent["spec"]
    durable = _MANAGED_VOLUMES | _NODE_DIRECTORIES if _is_on_one_node(spec, node) else _MANAGED_VOLUMES
    if not (sources := durable & spec.keys()):
        raise PreconditionError(
            DATA_LOSS,
            observed=f"PersistentVolume {volume_name} is not known to have the same data on every node that it allows",
            remedy=f"use a CSI volume, or one with a nodeAffinity for one {_HOSTNAME}",
        )
    if _is_on_one_node(spec, node):
        _require_lasting_node(cluster, node)
    return f"claim {name}, bound to the {min(sources)} volume {volume_name}"


def _require_lasting_node(cluster: Cluster, node: KubeObject) -> None:
    """Raise PreconditionError if an autoscaler may delete the node, and its local disks, once the node is empty.

    See "Disruption" in Karpenter's manual, and the FAQ of Cluster Autoscaler.
    """
    metadata = node["metadata"]
    if _KARPENTER_POOL in metadata["labels"]:
        autoscaler, annotation = "Karpenter", _DO_NOT_DISRUPT
    elif _may_be_autoscaled(cluster, node):
        autoscaler, annotation = "Cluster Autoscaler", _SCALE_DOWN_DISABLED
    else:
        return
    if metadata.get("annotations", {}).get(annotation) != "true":
        name = metadata["name"]
        raise PreconditionError(
            DATA_LOSS,
            observed=f"a volume is local to node {name}, which {autoscaler} may delete once the pod is gone",
            remedy=f"kubectl annotate node {name} {annotation}=true",
        )


def _may_be_autoscaled(cluster: Cluster, node: KubeObject) -> bool:
    """Return whether a node is a cloud's machine, or Cluster Autoscaler runs in its usual namespace.

    A managed control plane hides its autoscaler, so the absence of a pod does not rule one out on a cloud.
    """
    if node["spec"].get("providerID", "").partition(":")[0] not in _NO_CLOUD:
        return True
    pods = cluster.items("/api/v1/namespaces/kube-system/pods")
    return any("cluster-autoscaler" in pod["metadata"]["name"] for pod in pods)


def _require_bound(subject: str, item: KubeObject) -> None:
    if item["metadata"].get("deletionTimestamp"):
        observed = f"{subject} has been deleted, and lasts only as long as it is used"
        raise PreconditionError(DATA_LOSS, observed=observed, remedy="retain the volume, or replace that database node")
    if any(owner["kind"] == "Pod" for owner in item["metadata"].get("ownerReferences", ())):
        observed = f"{subject} is owned by a pod, and would be deleted with it"
        raise PreconditionError(DATA_LOSS, observed=observed, remedy="remove the pod from its ownerReferences")
    if (phase := item["status"]["phase"]) != "Bound":
        raise PreconditionError(DATA_LOSS, observed=f"{subject} is {phase}, not Bound")


def _is_on_one_node(volume_spec: KubeObject, node: KubeObject) -> bool:
    """Return whether a volume's affinity names a single node: by host name, or by a CSI driver's topology key."""
    terms = volume_spec.get("nodeAffinity", {}).get("required", {}).get("nodeSelectorTerms", ())
    if len(terms) != 1:
        return False
    name = node["metadata"]["name"]
    return any(
        term["operator"] == "In"
        and len(term["values"]) == 1
        and (term["key"] in (_HOSTNAME, "metadata.name") or ("csi" in volume_spec and name in term["values"]))
        for term in (*terms[0].get("matchExpressions", ()), *terms[0].get("matchFields", ()))
    )
