"""Establish that deleted pods would be recreated unchanged and with their data, and that others stay. Read-only.

Every function raises PreconditionError if that is false or unknown, and ApiError if an object cannot be read.
Source: "StatefulSets", "DaemonSet" and "Assigning Pods to Nodes" in the Kubernetes manual.
"""

import re
from collections.abc import Iterable

from meshproof.analysis.references import describe_fault
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import STATEFUL_SET, controller_of, database_container
from meshproof.kube.nodes import is_cordoned, matches_node_affinity, may_run_on
from meshproof.kube.objects import uid_of
from meshproof.kube.references import CLAIM, SECRET, Lookup, pod_references
from meshproof.kube.stores import DATA_LOSS, require_durable_stores
from meshproof.model.cni import MESHES
from meshproof.model.plan import DatabasePlan
from meshproof.model.preconditions import Established, PreconditionError, reading

_CNI_AGENTS = {mesh.agent for mesh in MESHES}

REVISION_LABEL = "controller-revision-hash"

_NOT_RECREATED = "pods would not be recreated"
_NOT_SCHEDULED = "database pods might not be scheduled again"
_CHANGED = "pods might be recreated from another template"
_FINISH_ROLLOUT = "finish the rollout, or revert the template"

_HEALTHY_NODE = {"Ready": "True", "MemoryPressure": "False", "DiskPressure": "False", "PIDPressure": "False"}
_PINNED_IMAGE = re.compile(r"@sha256:|:v?\d+\.\d+\.\d+[^/]*$")


def require_recreation(
    cluster: Cluster, database: DatabasePlan, pods: Iterable[KubeObject], *, scale_down: bool = False
) -> list[Established]:
    """Verify that deleted database pods would return unchanged and with their data; return what was verified.

    `scale_down` says that the outage scales the StatefulSets to zero.
    Pods that an operator controls are not compared with their template, because no standard field holds their revision.
    """
    stateful_sets = cluster.items(f"/apis/apps/v1/namespaces/{database.namespace(cluster.region)}/statefulsets")
    nodes = cluster.items("/api/v1/nodes")
    stores, successors, lookup = [], [], Lookup(cluster)
    for pod in pods:
        name = pod["metadata"]["name"]
        with reading(f"the recreation of pod {name}"):
            node = _by_name(nodes)[pod["spec"]["nodeName"]]
            stores += require_durable_stores(cluster, database, pod, node)
            kind, controller = _require_controller(pod)
            if kind == STATEFUL_SET:
                _require_same_replica(pod, _by_name(stateful_sets)[controller], scale_down=scale_down)
            node_name = _require_schedulable(pod, node)
            _require_references(pod, lookup)
            image = _require_same_image(database_container(pod["spec"], database))
        text = f"{cluster.region}/{name}: by {kind} {controller}, with {image}; its node {node_name} is schedulable"
        successors.append(Established("Recreated", text))
    return stores + successors


def require_rest(cluster: Cluster, database: DatabasePlan, pods: Iterable[KubeObject]) -> Established:
    """Verify that no rollout, scale-down, drain or eviction may stop one of `pods`, which must survive an outage.

    Return what was verified, or raise PreconditionError.
    """
    stateful_sets = cluster.items(f"/apis/apps/v1/namespaces/{database.namespace(cluster.region)}/statefulsets")
    nodes = cluster.items("/api/v1/nodes")
    for pod in pods:
        name = pod["metadata"]["name"]
        with reading(f"the state of pod {name}"):
            kind, controller = controller_of(pod)
            try:
                _require_healthy_node(pod, _by_name(nodes)[pod["spec"]["nodeName"]])
                if kind == STATEFUL_SET:
                    _require_same_replica(pod, _by_name(stateful_sets)[controller], scale_down=False)
            except PreconditionError as error:
                what = f"pod {name} must survive the outage, but may stop during it"
                raise PreconditionError(what, observed=error.observed, remedy=error.remedy) from None
    return Established(
        "Survivors", f"{cluster.region}: no rollout is pending, and no node is cordoned or under pressure"
    )


def require_stateless_recreation(cluster: Cluster, pods: Iterable[KubeObject]) -> list[Established]:
    """Verify that a controller would recreate each stateless pod, such as a DNS pod. Raises PreconditionError.

    Return one verified precondition per pod, which names the pod's controller.
    """
    established = []
    for pod in pods:
        name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        with reading(f"the recreation of pod {name}"):
            kind, controller = _require_controller(pod)
            if kind == "DaemonSet" and controller in _CNI_AGENTS:  # RBAC lets a run read no other
                path = f"/apis/apps/v1/namespaces/{namespace}/daemonsets/{controller}"
                _require_same_daemon(f"{kind} {controller}", cluster.get(path))
        established.append(Established("Recreated", f"{cluster.region}/{name}: by {kind} {controller}"))
    return established


def _by_name(objects: Iterable[KubeObject]) -> dict[str, KubeObject]:
    return {resource["metadata"]["name"]: resource for resource in objects}


def _require_controller(pod: KubeObject) -> tuple[str, str]:
    uid_of(pod)  # the deletion names it, so that it cannot hit a successor
    kind, name = controller_of(pod)
    if not kind:
        observed = f"pod {pod['metadata']['name']} has no controller in ownerReferences"
        raise PreconditionError(_NOT_RECREATED, observed=observed, remedy="give it a controller")
    return kind, name


def _require_current(subject: str, workload: KubeObject) -> None:
    """Raise PreconditionError if a workload is being deleted, or its controller has not seen its latest spec."""
    if workload["metadata"].get("deletionTimestamp"):
        raise PreconditionError(_NOT_RECREATED, observed=f"{subject} has been deleted", remedy="create it again")
    if workload["status"]["observedGeneration"] != workload["metadata"]["generation"]:
        observed = f"{subject} has a change that its controller has not observed"
        raise PreconditionError(_CHANGED, observed=observed, remedy=_FINISH_ROLLOUT)


def _require_same_daemon(subject: str, daemon_set: KubeObject) -> None:
    _require_current(subject, daemon_set)
    status = daemon_set["status"]
    if status.get("updatedNumberScheduled") != status["desiredNumberScheduled"]:
        observed = f"{subject} has an update that is not rolled out (status.updatedNumberScheduled)"
        raise PreconditionError(_CHANGED, observed=observed, remedy=_FINISH_ROLLOUT)


def _require_same_replica(pod: KubeObject, stateful_set: KubeObject, *, scale_down: bool) -> None:
    name, spec = stateful_set["metadata"]["name"], stateful_set["spec"]
    subject = f"{STATEFUL_SET} {name}"
    _require_current(subject, stateful_set)
    # The API server fills this in since Kubernetes 1.27.
    if scale_down and (policy := spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"]) != "Retain":
        observed = f"{subject} has persistentVolumeClaimRetentionPolicy.whenScaled: {policy}"
        raise PreconditionError(DATA_LOSS, observed=observed, remedy="set whenScaled to Retain, or use a partition")
    first = spec.get("ordinals", {}).get("start", 0)
    if pod["metadata"]["name"] not in (f"{name}-{first + offset}" for offset in range(spec["replicas"])):
        raise PreconditionError(_NOT_RECREATED, observed=f"{subject} is scaling down", remedy="wait until it is done")
    # The pod's label decides: with OnDelete, currentRevision can stay behind although every pod has been replaced.
    if pod["metadata"]["labels"][REVISION_LABEL] != stateful_set["status"]["updateRevision"]:
        observed = f"{subject} has an update that is not rolled out (status.updateRevision)"
        raise PreconditionError(_CHANGED, observed=observed, remedy=_FINISH_ROLLOUT)


def _require_healthy_node(pod: KubeObject, node: KubeObject) -> None:
    """Raise PreconditionError if a pod's node is cordoned, not Ready or under pressure, and so takes no new pod."""
    subject = f"node {node['metadata']['name']} of pod {pod['metadata']['name']}"
    if is_cordoned(node):
        observed = f"{subject} is cordoned or is being removed"
        raise PreconditionError(_NOT_SCHEDULED, observed=observed, remedy="uncordon the node, or finish draining it")
    conditions = {condition["type"]: condition["status"] for condition in node["status"]["conditions"]}
    for condition, healthy in _HEALTHY_NODE.items():
        if conditions[condition] != healthy:
            raise PreconditionError(_NOT_SCHEDULED, observed=f"{subject} has {condition}={conditions[condition]}")


def _require_schedulable(pod: KubeObject, node: KubeObject) -> str:
    """Return the node's name, or raise PreconditionError if the pod could not be scheduled on that node again.

    It must be that node, because no other one may fit the pod.
    """
    name = str(node["metadata"]["name"])
    subject = f"node {name} of pod {pod['metadata']['name']}"
    _require_healthy_node(pod, node)
    taints = ", ".join(f"{taint['key']}:{taint['effect']}" for taint in node["spec"].get("taints", ())) or "none"
    if not (may_run_on(node, pod["spec"]) and matches_node_affinity(node, pod["spec"])):
        observed = f"{subject} no longer matches its tolerations, nodeSelector or node affinity (taints: {taints})"
        raise PreconditionError(_NOT_SCHEDULED, observed=observed, remedy="restore the node's labels and taints")
    return name


def _require_references(pod: KubeObject, lookup: Lookup) -> None:
    """Raise PreconditionError if an object that the pod needs to start is known to be missing.

    Its Secrets and claims have stricter preconditions of their own.
    """
    for reference in pod_references(pod["spec"], pod["metadata"]["namespace"]):
        if reference.kind not in (SECRET, CLAIM) and (fault := describe_fault(reference, lookup.presence(reference))):
            observed = f"pod {pod['metadata']['name']} needs {reference}, which {fault}"
            raise PreconditionError("database pods could not start again", observed=observed, remedy="restore it")


def _require_same_image(container: KubeObject) -> str:
    """Return a container's image, or raise PreconditionError if a restart could pull another release of its tag.

    Tags such as latest and v25.2 can move with each release, so a pull could be an upgrade.
    """
    image = container["image"]
    if not _PINNED_IMAGE.search(image) and container["imagePullPolicy"] not in ("IfNotPresent", "Never"):
        raise PreconditionError(
            "database pods might return with another release",
            observed=f"the image {image} is pulled at every start, and its tag names no single release",
            remedy="pin the image to a release or a digest",
        )
    return str(image)
