"""Read the database's Kubernetes objects into the fact family "workloads".

Each kind is listed separately, so that a missing RBAC permission affects only the checks of that kind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.parsers.cockroach import expand_variables, join_variables
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import (
    command_of,
    database_container,
    list_database_pods,
    select_database_pods,
    service_selects,
)
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import (
    BindingSubject,
    DatabasePod,
    DisruptionBudget,
    Gap,
    RoleBinding,
    StatefulSet,
    StorageClass,
    VolumeClaim,
    Workloads,
)
from meshproof.model.fleet import Capability
from meshproof.model.plan import DatabasePlan
from meshproof.model.quantity import parse_bytes, pod_requests
from meshproof.probes.observers.formation.capacity import CPU, MEMORY, read_node_capacities
from meshproof.probes.observers.observer import merge_facts, observer
from meshproof.probes.runtime.deploy import is_ready
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.permissions import RBAC_GROUP, RbacRule, RbacScope
from meshproof.probes.runtime.probe_pods import ProbeSet

RBAC = "/apis/rbac.authorization.k8s.io/v1"
DEFAULT_CLASS = (
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
)
DEFAULT_GRACE_S = 30.0
"""The default of `terminationGracePeriodSeconds`."""


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    if not scope.has(Capability.DATABASE_PODS, Capability.DATABASE_WORKLOAD):
        return
    purpose = "to read the database's workloads, volumes and role bindings"
    for group, kind in (("apps", "statefulsets"), ("", "persistentvolumeclaims"), ("policy", "poddisruptionbudgets")):
        yield RbacRule("list", group, kind, scope.database_namespace, purpose)
    yield RbacRule("list", RBAC_GROUP, "rolebindings", scope.database_namespace, purpose)
    yield RbacRule("list", RBAC_GROUP, "clusterrolebindings", None, purpose)
    yield RbacRule("list", "storage.k8s.io", "storageclasses", None, purpose)


@observer("workloads", needs_database=True, needs=(), rbac=_rules)
def observe_database_workloads(mesh: Mesh, probe_set: ProbeSet) -> Workloads:
    """List all kinds in all clusters concurrently. API errors become gaps."""
    plan = mesh.fleet.plan
    database = database_of(plan)
    names = sorted({database.namespace(region.name) for region in plan.regions})
    readers: dict[tuple[str, ...], Callable[[Cluster], Workloads]] = {
        ("stateful_sets",): lambda cluster: read_stateful_sets(cluster, database),
        ("pods", "service_accounts"): lambda cluster: read_pods_and_accounts(cluster, database),
        ("services",): lambda cluster: read_services(cluster, database),
        ("capacities",): lambda cluster: Workloads(capacities=read_node_capacities(cluster, database)),
        ("claims",): lambda cluster: read_claims(cluster, database),
        ("storage_classes",): read_storage_classes,
        ("budgets",): lambda cluster: read_budgets(cluster, database),
        ("bindings",): lambda cluster: read_bindings(cluster, database),
        ("namespaces",): lambda cluster: read_namespaces(cluster, names),
    }
    tasks = [(region, parts) for region in mesh.regions for parts in readers]
    results = mesh.each(tasks, lambda task: task[0], lambda cluster, task: readers[task[1]](cluster))
    gaps = [
        Gap.of(region, f"{' and '.join(parts)} of the database".replace("_", " "), result, parts)
        for (region, parts), result in results
        if isinstance(result, ProbeError)
    ]
    return merge_facts(
        Workloads, [*(result for _, result in results if isinstance(result, Workloads)), Workloads(gaps=tuple(gaps))]
    )


def read_stateful_sets(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the StatefulSets that refer to the headless Service, by `serviceName` or name. Raises ApiError."""
    namespace, region = database.namespace(cluster.region), cluster.region
    items = cluster.items(f"/apis/apps/v1/namespaces/{namespace}/statefulsets")
    matching = [obj for obj in items if database.service in (obj["metadata"]["name"], obj["spec"].get("serviceName"))]
    return Workloads(stateful_sets=tuple(read_stateful_set(region, obj, database) for obj in matching))


def read_stateful_set(region: str, obj: KubeObject, database: DatabasePlan) -> StatefulSet:
    """Convert a StatefulSet object to a fact."""
    metadata, spec = obj["metadata"], obj["spec"]
    template = spec["template"]["spec"]
    container = database_container(template, database)
    claims = spec.get("volumeClaimTemplates") or []
    command = command_of(container)
    return StatefulSet(
        region,
        metadata["namespace"],
        metadata["name"],
        replicas=spec.get("replicas", 1),
        ready=(obj.get("status") or {}).get("readyReplicas", 0),
        image=container["image"],
        command=command,
        service=spec.get("serviceName") or "",
        grace=float(template.get("terminationGracePeriodSeconds", DEFAULT_GRACE_S)),
        storage=tuple((claim["metadata"]["name"], _requested_storage(claim) or 0) for claim in claims),
        mounts=_mounts(container),
        liveness_timeout=container["livenessProbe"].get("timeoutSeconds", 1) if "livenessProbe" in container else None,
        explicit_class=all("storageClassName" in claim["spec"] for claim in claims),
        variables=join_variables(command, _literal_environment(container, metadata["namespace"])),
    )


def _literal_environment(container: KubeObject, namespace: str) -> dict[str, str]:
    """Return the variables that the manifest alone determines. A value may refer to earlier variables."""
    values: dict[str, str] = {}
    for variable in container.get("env") or ():
        name, source = variable["name"], variable.get("valueFrom")
        if not source:
            values[name] = expand_variables(variable.get("value", ""), values, shell=False)
        elif source.get("fieldRef", {}).get("fieldPath") == "metadata.namespace":
            values[name] = namespace
        else:
            values.pop(name, None)
    return values


# --- pods ---------------------------------------------------------------------------------------------------------


def read_pods(cluster: Cluster, database: DatabasePlan) -> tuple[DatabasePod, ...]:
    """Read the database's pods. Raises ApiError."""
    return read_pods_and_accounts(cluster, database).pods


def read_pods_and_accounts(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the database's pods and the names of their ServiceAccounts. Raises ApiError."""
    pods = list_database_pods(cluster, database)
    return Workloads(
        pods=tuple(read_pod(cluster.region, pod, database) for pod in pods),
        service_accounts=tuple(sorted({(cluster.region, account_of(pod)) for pod in pods})),
    )


def account_of(pod: KubeObject) -> str:
    """Return the name of a pod's ServiceAccount."""
    return pod["spec"].get("serviceAccountName") or "default"


def read_services(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the names and ports of the Services that select a database pod. Raises ApiError."""
    pods = list_database_pods(cluster, database)
    services = cluster.items(f"/api/v1/namespaces/{database.namespace(cluster.region)}/services")
    selecting = {each["metadata"]["name"]: each for each in services if any(service_selects(each, pod) for pod in pods)}
    return Workloads(
        services=tuple((cluster.region, name) for name in selecting),
        service_ports=tuple(
            (cluster.region, name, port["name"], port["port"])
            for name, service in selecting.items()
            for port in service["spec"].get("ports") or ()
            if port.get("name") and port.get("protocol", "TCP") == "TCP"
        ),
    )


def _mounts(container: KubeObject) -> tuple[tuple[str, str], ...]:
    return tuple((mount["name"], mount["mountPath"]) for mount in container.get("volumeMounts") or ())


def read_pod(region: str, pod: KubeObject, database: DatabasePlan) -> DatabasePod:
    """Convert a Pod object to a fact, using the status of its database container."""
    metadata, spec, status = pod["metadata"], pod["spec"], pod.get("status") or {}
    container = database_container(spec, database)
    states = {state["name"]: state for state in status.get("containerStatuses") or []}
    state = states.get(container["name"]) or {}
    running = (state.get("state") or {}).get("running") or {}
    requests = pod_requests(pod)
    return DatabasePod(
        region,
        metadata["namespace"],
        metadata["name"],
        uid=metadata["uid"],
        node=spec.get("nodeName") or "",
        phase=status.get("phase") or "",
        ready=is_ready(pod),
        restarts=state.get("restartCount", 0),
        image=container["image"],
        started=running.get("startedAt") or "",
        cpu=requests.get(CPU),
        memory=requests.get(MEMORY),
        command=command_of(container),
        mounts=_mounts(container),
        variables=join_variables(command_of(container), _literal_environment(container, metadata["namespace"])),
        claims=tuple(
            (volume["name"], volume["persistentVolumeClaim"]["claimName"])
            for volume in spec.get("volumes") or ()
            if "persistentVolumeClaim" in volume
        ),
    )


# --- volumes, budgets, RBAC, namespaces ---------------------------------------------------------------------------


def read_claims(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the PersistentVolumeClaims of the database's pods. Raises ApiError."""
    namespace = database.namespace(cluster.region)
    items = cluster.items(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims")
    used = {claim for pod in read_pods(cluster, database) for _, claim in pod.claims}
    own = (obj for obj in items if obj["metadata"]["name"] in used or _is_member_claim(obj, database))
    return Workloads(claims=tuple(read_claim(cluster.region, obj) for obj in own))


def _is_member_claim(claim: KubeObject, database: DatabasePlan) -> bool:
    """Match the name TEMPLATE-STATEFULSET-ORDINAL."""
    stem, _, ordinal = claim["metadata"]["name"].rpartition("-")
    return bool(stem.endswith(f"-{database.service}") and ordinal.isdigit())


def read_claim(region: str, obj: KubeObject) -> VolumeClaim:
    """Convert a PersistentVolumeClaim object to a fact."""
    status, spec = obj.get("status") or {}, obj["spec"]
    size = (status.get("capacity") or {}).get("storage")
    return VolumeClaim(
        region,
        obj["metadata"]["namespace"],
        obj["metadata"]["name"],
        phase=status.get("phase") or "Pending",
        requested=_requested_storage(obj),
        size=None if size is None else parse_bytes(size),
        storage_class=spec.get("storageClassName") or "",
    )


def read_storage_classes(cluster: Cluster) -> Workloads:
    """Read the cluster's StorageClasses. Raises ApiError."""
    return Workloads(
        storage_classes=tuple(
            StorageClass(cluster.region, obj["metadata"]["name"], default=_is_default(obj))
            for obj in cluster.items("/apis/storage.k8s.io/v1/storageclasses")
        )
    )


def _is_default(storage_class: KubeObject) -> bool:
    annotations = storage_class["metadata"].get("annotations") or {}
    return any(annotations.get(name) == "true" for name in DEFAULT_CLASS)


def read_budgets(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the PodDisruptionBudgets of the database's namespace. Raises ApiError."""
    namespace = database.namespace(cluster.region)
    pods = list_database_pods(cluster, database)
    items = cluster.items(f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets")
    return Workloads(budgets=tuple(read_budget(cluster.region, obj, pods) for obj in items))


def read_budget(region: str, obj: KubeObject, pods: Iterable[KubeObject]) -> DisruptionBudget:
    """Convert a PodDisruptionBudget to a fact. An empty selector matches all pods, a missing one none (policy/v1)."""
    spec = obj["spec"]
    selector = spec.get("selector")
    covers = [pod["metadata"]["name"] for pod in pods if selector is not None and selects(selector, pod)]
    limits = [str(spec[name]) if name in spec else "" for name in ("maxUnavailable", "minAvailable")]
    return DisruptionBudget(
        region, obj["metadata"]["namespace"], obj["metadata"]["name"], limits[0], limits[1], tuple(sorted(covers))
    )


def selects(selector: Mapping[str, Any], obj: KubeObject) -> bool:
    """Return whether a LabelSelector matches the object."""
    labels: Mapping[str, str] = obj["metadata"].get("labels") or {}
    exact = (selector.get("matchLabels") or {}).items() <= labels.items()
    return exact and all(_matches(term, labels) for term in selector.get("matchExpressions") or ())


def _matches(term: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    key, values = term["key"], term.get("values") or ()
    return {
        "In": labels.get(key) in values,
        "NotIn": labels.get(key) not in values,
        "Exists": key in labels,
        "DoesNotExist": key not in labels,
    }[term["operator"]]


def read_bindings(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the namespace's RoleBindings and the ClusterRoleBindings of the ServiceAccount's name. Raises ApiError."""
    namespace, pods = database.namespace(cluster.region), cluster.items("/api/v1/pods")
    names = {database.service_account, *map(account_of, select_database_pods(cluster, database, pods))} - {"default"}
    # A ServiceAccount of the same name that pods of another namespace use belongs to another installation.
    foreign = {(pod["metadata"]["namespace"], account_of(pod)) for pod in pods} - {(namespace, name) for name in names}
    bindings = [
        read_binding(cluster.region, obj) for obj in cluster.items(f"{RBAC}/namespaces/{namespace}/rolebindings")
    ]
    for obj in cluster.items(f"{RBAC}/clusterrolebindings"):
        binding = read_binding(cluster.region, obj)
        named = (each for each in binding.subjects if each.kind == "ServiceAccount" and each.name in names)
        if subjects := tuple(each for each in named if (each.namespace, each.name) not in foreign):
            bindings.append(replace(binding, subjects=subjects))
    return Workloads(bindings=tuple(bindings))


def read_binding(region: str, obj: KubeObject) -> RoleBinding:
    """Convert a RoleBinding or ClusterRoleBinding object to a fact."""
    metadata = obj["metadata"]
    subjects = [
        BindingSubject(subject.get("kind") or "", subject.get("namespace") or "", subject["name"])
        for subject in obj.get("subjects") or ()
    ]
    return RoleBinding(
        region, metadata.get("namespace") or "", metadata["name"], obj["roleRef"]["name"], tuple(subjects)
    )


def read_namespaces(cluster: Cluster, names: Iterable[str]) -> Workloads:
    """Return those of the named namespaces that exist in the cluster. Raises ApiError."""
    existing = [name for name in names if cluster.has_namespace(name)]
    return Workloads(namespaces=tuple((cluster.region, name) for name in existing))


def _requested_storage(claim: KubeObject) -> int | None:
    request = ((claim["spec"].get("resources") or {}).get("requests") or {}).get("storage")
    return None if request is None else parse_bytes(request)
