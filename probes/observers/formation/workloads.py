"""Read the database's Kubernetes objects, and the capacity of its nodes, into the fact family "workloads".

Each kind is listed separately, so that a missing RBAC permission affects only the checks of that kind.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import replace

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.selectors.label_selector import matches, parse_label_selector
from meshproof.kube.absence import down_nodes
from meshproof.kube.availability import Part
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import (
    command_of,
    database_container,
    is_non_member,
    list_database_pods,
    list_stateful_sets,
    proxy_of,
    select_database_pods,
    service_selects,
)
from meshproof.kube.errors import ProbeError
from meshproof.kube.join_list import read_join_variables
from meshproof.kube.labels import OWNED
from meshproof.kube.nodes import may_run_on
from meshproof.kube.objects import is_ready
from meshproof.kube.stores import has_ephemeral_store
from meshproof.logs import ignore_errors
from meshproof.model.database_condition import PodListing
from meshproof.model.facts import (
    DatabasePod,
    DisruptionBudget,
    NodeCapacity,
    PodSample,
    StatefulSet,
    Workloads,
)
from meshproof.model.facts.workloads import NonMember
from meshproof.model.fleet import Capability
from meshproof.model.plan import DatabasePlan, Plan
from meshproof.model.quantity import parse_bytes, parse_millicores, pod_requests
from meshproof.probes.observers.availability import observe_down
from meshproof.probes.observers.inventory import TERMINAL_PHASES
from meshproof.probes.observers.observer import merge_parts, observer
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacRule, RbacScope, events_rule
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.probes.runtime.workloads import has_database_role

DEFAULT_GRACE_S = 30.0
"""The default of `terminationGracePeriodSeconds`."""

CPU, MEMORY = "cpu", "memory"


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    if not scope.has(Capability.DATABASE_PODS, Capability.DATABASE_WORKLOAD):
        return
    for group, kind in (("apps", "statefulsets"), ("policy", "poddisruptionbudgets")):
        yield RbacRule("list", group, kind, scope.database_namespace, "to read the database's workloads")
    yield events_rule(scope.database_namespace)
    for name in scope.names.config_maps:
        yield RbacRule("get", "", "configmaps", scope.database_namespace, "to read the join list", name, optional=True)


@observer("workloads", needs_database=True, needs=(), rbac=_rules)
def observe_database_workloads(clusters: Clusters, probe_set: ProbeSet) -> Workloads:
    """Read the database's StatefulSets, pods, Services, PDBs and node capacities. API errors become gaps."""
    plan = clusters.fleet.plan
    database = database_of(plan)
    readers: dict[str, Callable[[Cluster], Workloads]] = {
        "stateful_sets": lambda cluster: read_stateful_sets(cluster, database),
        "pods": lambda cluster: Workloads(pods=tuple(_read_pods_with_variables(cluster, database))),
        "services": lambda cluster: read_services(cluster, database),
        "capacities": lambda cluster: Workloads(capacities=read_node_capacities(cluster, database)),
        "budgets": lambda cluster: read_budgets(cluster, database),
        "non_members": lambda cluster: read_non_members(cluster, plan),
    }
    workloads = merge_parts(clusters, Workloads, readers, "the database")
    return replace(workloads, down=observe_down(clusters, Part.DATABASE))


def read_stateful_sets(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the database's StatefulSets. Raises ApiError."""
    found = []
    for obj in list_stateful_sets(cluster, database):
        variables = read_join_variables(cluster, obj["spec"]["template"]["spec"], database)
        found.append(replace(read_stateful_set(cluster.region, obj, database), variables=variables))
    return Workloads(stateful_sets=tuple(found))


def read_stateful_set(region: str, obj: KubeObject, database: DatabasePlan) -> StatefulSet:
    """Convert a StatefulSet object to a fact."""
    metadata, spec = obj["metadata"], obj["spec"]
    template = spec["template"]["spec"]
    container = database_container(template, database)
    command = command_of(container)
    affinity = template.get("affinity") or {}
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
        liveness_timeout=container["livenessProbe"].get("timeoutSeconds", 1) if "livenessProbe" in container else None,
        liveness_path=_http_path(container.get("livenessProbe")),
        readiness_path=_http_path(container.get("readinessProbe")),
        pod_management=spec.get("podManagementPolicy") or "OrderedReady",
        deletes_claims="Delete" in (spec.get("persistentVolumeClaimRetentionPolicy") or {}).values(),
        spreads_pods=bool(affinity.get("podAntiAffinity") or template.get("topologySpreadConstraints")),
    )


def _http_path(probe: KubeObject | None) -> str:
    return str(((probe or {}).get("httpGet") or {}).get("path", ""))


def read_pods(cluster: Cluster, database: DatabasePlan) -> tuple[DatabasePod, ...]:
    """Read a cluster's database pods, without resolving the environment variables in `--join`. Raises ApiError."""
    return tuple(pod for pod, _ in read_pods_with_objects(cluster, database))


def read_pods_with_objects(cluster: Cluster, database: DatabasePlan) -> list[tuple[DatabasePod, KubeObject]]:
    """Return (fact, API object) for each database pod; the fact shows if its node is down. Raises ApiError."""
    objects = list_database_pods(cluster, database)
    down = down_nodes(cluster, objects)
    pods = (read_pod(cluster.region, item, database) for item in objects)
    facts = (pod.on_down_node(down[pod.node]) if pod.node in down else pod for pod in pods)
    return list(zip(facts, objects, strict=True))


def _read_pods_with_variables(cluster: Cluster, database: DatabasePlan) -> Iterator[DatabasePod]:
    for pod, item in read_pods_with_objects(cluster, database):
        yield replace(pod, variables=read_join_variables(cluster, item["spec"], database))


def list_pods(clusters: Clusters) -> PodListing:
    """Return the database's pods in the regions whose API servers answer, and the unreachable clusters."""
    database = database_of(clusters.fleet.plan)
    by_region = clusters.observe_regions(lambda cluster: read_pods(cluster, database), [], "database pods")
    return PodListing(tuple(pod for pods in by_region.values() for pod in pods), tuple(by_region), clusters.unreachable)


def sample_pods(clusters: Clusters, regions: Iterable[str]) -> list[PodSample]:
    """Return a timestamped snapshot of the database's pods for each of `regions` whose API server answers."""
    samples = []
    for region in regions:
        with ignore_errors(f"polling the database pods of {region}", ProbeError):
            pods = read_pods(clusters.cluster(region), database_of(clusters.fleet.plan))
            samples.append(PodSample.of(time.monotonic(), region, pods))
    return samples


def all_database_pods(clusters: Clusters) -> list[DatabasePod]:
    """Read the database's pods in every region. Raises ApiError."""
    database = database_of(clusters.fleet.plan)
    return [pod for region in clusters.regions for pod in read_pods(clusters.cluster(region), database)]


def read_services(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the names and ports of the Services that select a database pod. Raises ApiError."""
    pods = list_database_pods(cluster, database)
    services = cluster.items(f"/api/v1/namespaces/{database.namespace(cluster.region)}/services")
    selecting = {
        service["metadata"]["name"]: service
        for service in services
        if any(service_selects(service, pod) for pod in pods)
    }
    return Workloads(
        services=tuple((cluster.region, name) for name in selecting),
        service_ports=tuple(
            (cluster.region, name, port["name"], port["port"])
            for name, service in selecting.items()
            for port in service["spec"].get("ports") or ()
            if port.get("name") and port.get("protocol", "TCP") == "TCP"
        ),
    )


def read_non_members(cluster: Cluster, plan: Plan) -> Workloads:
    """Find pods that are not database members but match its Services or its policy role. Raises ApiError."""
    database, region = database_of(plan), cluster.region
    names = database.service_in(region), database.public_service_in(region)
    listed = cluster.items(f"/api/v1/namespaces/{database.namespace(region)}/services")
    services = [item for item in listed if item["metadata"]["name"] in names]
    found = []
    for pod in filter(_is_active, cluster.items("/api/v1/pods")):
        metadata, has_role = pod["metadata"], has_database_role(pod, plan)
        selecting = tuple(service["metadata"]["name"] for service in services if service_selects(service, pod))
        if (selecting or has_role) and OWNED not in metadata.get("labels", ()) and is_non_member(pod, database, region):
            found.append(NonMember(region, metadata["namespace"], metadata["name"], selecting, has_role))
    return Workloads(non_members=tuple(found))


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
        terminating=bool(metadata.get("deletionTimestamp")),
        ephemeral_store=has_ephemeral_store(pod, database),
        restarts=state.get("restartCount", 0),
        image=container["image"],
        started=running.get("startedAt") or "",
        cpu=requests.get(CPU),
        memory=requests.get(MEMORY),
        command=command_of(container),
        proxy=proxy_of(pod),
    )


def read_budgets(cluster: Cluster, database: DatabasePlan) -> Workloads:
    """Read the PodDisruptionBudgets of the database's namespace. Raises ApiError."""
    namespace = database.namespace(cluster.region)
    pods = cluster.items(f"/api/v1/namespaces/{namespace}/pods")
    members = {pod["metadata"]["name"] for pod in select_database_pods(cluster, database, pods)}
    items = cluster.items(f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets")
    return Workloads(budgets=tuple(read_budget(cluster.region, obj, pods, members) for obj in items))


def read_budget(region: str, obj: KubeObject, pods: Iterable[KubeObject], members: Container[str]) -> DisruptionBudget:
    """Convert a PodDisruptionBudget to a fact, given its namespace's pods and the names of the database's.

    An empty selector matches all pods, a missing one none (policy/v1).
    """
    metadata, spec, status = obj["metadata"], obj["spec"], obj.get("status") or {}
    selector = spec.get("selector")
    selected = {
        pod["metadata"]["name"]: pod
        for pod in pods
        if selector is not None and matches(parse_label_selector(selector), pod["metadata"].get("labels") or {})
    }
    others = {name: pod for name, pod in selected.items() if name not in members and _is_active(pod)}
    is_current = status.get("observedGeneration") == metadata.get("generation")
    return DisruptionBudget(
        region=region,
        namespace=metadata["namespace"],
        name=metadata["name"],
        max_unavailable=str(spec.get("maxUnavailable", "")),
        min_available=str(spec.get("minAvailable", "")),
        covers=tuple(sorted(name for name in selected if name in members)),
        others=tuple(sorted(others)),
        unmanaged=sum(not _has_controller(pod) for pod in others.values()),
        reported=status.get("disruptionsAllowed") if is_current else None,
    )


def _is_active(pod: KubeObject) -> bool:
    return (pod.get("status") or {}).get("phase") not in TERMINAL_PHASES and "deletionTimestamp" not in pod["metadata"]


def _has_controller(pod: KubeObject) -> bool:
    return any(owner.get("controller") for owner in pod["metadata"].get("ownerReferences") or ())


def read_node_capacities(cluster: Cluster, database: DatabasePlan) -> tuple[NodeCapacity, ...]:
    """Return the capacity of each node that is eligible for database pods. Raises ApiError."""
    reserved: defaultdict[str, dict[str, int]] = defaultdict(dict)
    pods = cluster.items("/api/v1/pods")
    members = select_database_pods(cluster, database, pods)
    for pod in pods:
        if pod in members:
            continue
        if (node := pod["spec"].get("nodeName")) and (pod.get("status") or {}).get("phase") not in TERMINAL_PHASES:
            for resource, amount in pod_requests(pod).items():
                reserved[node][resource] = reserved[node].get(resource, 0) + amount
    nodes = cluster.items("/api/v1/nodes")
    return tuple(
        NodeCapacity(
            cluster.region,
            node["metadata"]["name"],
            cpu=parse_millicores(allocatable[CPU]),
            memory=parse_bytes(allocatable[MEMORY]),
            cpu_requested=reserved[node["metadata"]["name"]].get(CPU, 0),
            memory_requested=reserved[node["metadata"]["name"]].get(MEMORY, 0),
        )
        for node in nodes
        if all(may_run_on(node, pod["spec"]) for pod in members[:1])
        and (allocatable := node["status"].get("allocatable"))
    )
