"""Read the objects that configure the mesh, its DNS and the database. A run does that once, during its setup.

An object is in scope if the mesh's pods use it or it selects them, or if it is a policy that the run evaluates. One
that the baseline has stays in scope by its name, so that an edit cannot hide it.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from itertools import chain

from meshproof.analysis.drift import kinds
from meshproof.analysis.drift.kinds import Kind, Selection
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.selectors.label_selector import matches, parse_label_selector
from meshproof.analysis.scope import is_flow_target, mesh_namespaces
from meshproof.concurrency import map_concurrently
from meshproof.kube.absence import list_unfiltered
from meshproof.kube.availability import PROXY, PROXY_NAMESPACE, workload_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import controller_of, list_stateful_sets, select_database_pods, service_selects
from meshproof.kube.errors import ApiError, ProbeError
from meshproof.kube.labels import OWNED
from meshproof.kube.references import CONFIG_MAP, pod_references
from meshproof.kube.stored import FAILED_REQUEST, is_pod_address, key_of, store, with_direct_writers, with_pod_addresses
from meshproof.kube.transport import IDLE_CONNECTIONS
from meshproof.kube.view import PODS, SERVICES
from meshproof.model.cni import CILIUM, Cni
from meshproof.model.facts import Policies
from meshproof.model.facts.inventory import CALICO_API
from meshproof.model.facts.objects import ObjectKey, Objects, Purpose, StoredObject, Unread
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import grouped
from meshproof.model.plan import CLIENT, DatabasePlan, Plan
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import SERVED_GROUP, served_groups, with_stored_metadata
from meshproof.probes.runtime.permissions import CALICO_GROUPS, CILIUM_CONFIG, OPERATOR_GROUP, RbacRule, RbacScope
from meshproof.probes.runtime.workloads import has_role

NODE_CACHE = "node-local-dns"
SINGLETON = "default"
"""The name of Calico's only Installation and ClusterInformation."""

_CREATED_BY_CALICO = "projectcalico.org/created-by"
"""The label of the HostEndpoints that come and go with nodes."""


type _Scope = dict[ObjectKey, Purpose]


def object_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the permissions for the objects that no check reads. Without one, its object is not compared."""
    rule = partial(RbacRule, "get", purpose="to say what has changed since the last pass", optional=True)
    yield rule("", "configmaps", PROXY_NAMESPACE, name=PROXY)
    yield rule("apps", "daemonsets", PROXY_NAMESPACE, name=PROXY)
    yield rule("apps", "daemonsets", scope.fleet.plan.dns.namespace, name=NODE_CACHE)
    if scope.cni is Cni.CALICO_BGP:
        yield rule(OPERATOR_GROUP, kinds.INSTALLATION.resource, None, name=SINGLETON)
        yield from (rule(group, kinds.CLUSTER_INFORMATION.resource, None, name=SINGLETON) for group in CALICO_GROUPS)


def read_objects(clusters: Clusters, policies: Callable[[], Policies], baseline: Iterable[StoredObject]) -> Objects:
    """Read the objects of all clusters. `policies` waits for those that the run evaluates."""
    read_at, followed = datetime.now(UTC), grouped((stored.key.region, stored) for stored in baseline)
    reader = partial(_read_cluster, clusters.fleet, policies, followed)
    parts = [
        _Reading(unread=(_unread(ObjectKey(region, "", "", "", ""), part),)) if isinstance(part, ProbeError) else part
        for region, part in clusters.each_region(reader)
    ]
    whole = _joined(parts)
    system = (stored for stored in whole.objects if stored.key[2:] == (kinds.NAMESPACE.name, "", "kube-system"))
    return Objects(
        read_at,
        tuple(sorted(whole.objects, key=lambda stored: stored.key)),
        tuple(sorted({kind.name for kind in kinds.KINDS.values()})),
        whole.absent,
        whole.unread,
        {stored.key.region: stored.uid for stored in system},
    )


@dataclass(frozen=True)
class _Reading:
    objects: tuple[StoredObject, ...] = ()
    absent: tuple[ObjectKey, ...] = ()
    unread: tuple[Unread, ...] = ()


def _joined(parts: Sequence[_Reading]) -> _Reading:
    return _Reading(*(tuple(entry for part in parts for entry in getattr(part, name)) for name in vars(_Reading())))


def _unread(key: ObjectKey, error: ProbeError) -> Unread:
    is_denied = isinstance(error, ApiError) and error.status == HTTPStatus.FORBIDDEN
    return Unread(key, "no permission; `meshproof rbac` grants it" if is_denied else FAILED_REQUEST)


def _read_cluster(
    fleet: Fleet, policies: Callable[[], Policies], followed: dict[str, list[StoredObject]], cluster: Cluster
) -> _Reading:
    region, plan, served = cluster.region, fleet.plan, served_groups(cluster) | {""}
    earlier = {stored.key: stored.purpose for stored in followed.get(region, ())}
    scope = {key: purpose for key, purpose in earlier.items() if key.kind != kinds.NODE.name}
    unread = []
    try:
        scope |= _scope_of_pods(cluster, fleet)
    except ApiError as error:  # the objects of the baseline are still followed
        unread.append(_unread(ObjectKey(region, "", "new workloads and Services", "", ""), error))
    scope |= _scope_of_policies(region, plan, policies())
    if plan.cni is Cni.CALICO_BGP:
        for kind in (kinds.INSTALLATION, kinds.CLUSTER_INFORMATION):
            scope[key_of(region, kind, "", SINGLETON)] = Purpose.CNI
    requests = {key_of(region, kind, "", "") for kind in (kinds.NODE, *_whole_kinds(plan.cni))}
    requests.update(filter(None, map(_request_for, scope)))

    def read(request: ObjectKey) -> _Reading:
        try:
            found = {stored.key: stored for stored in _fetch(cluster, request, served, scope)}
        except ApiError as error:
            return _Reading(unread=(_unread(request, error),))
        absent = (key for key in earlier if _request_for(key) == request and key not in found)
        return _Reading(tuple(found.values()), tuple(absent))

    reading = _joined([part for _, part in map_concurrently(read, sorted(requests), limit=IDLE_CONNECTIONS)])
    is_pod = is_pod_address(policies(), plan)
    objects = tuple(with_pod_addresses(stored, is_pod) for stored in reading.objects)
    if any(gap.region == region for gap in policies().gaps_in("objects")):
        unread.append(Unread(ObjectKey(region, "", "new policies", "", ""), FAILED_REQUEST))
    return _Reading(objects, reading.absent, (*reading.unread, *unread))


def _whole_kinds(cni: Cni) -> tuple[Kind, ...]:
    """Return the kinds of which every object configures the CNI."""
    match cni:
        case Cni.CALICO_BGP:
            return kinds.FELIX, *kinds.CALICO_ROUTING
        case Cni.CILIUM_CLUSTERMESH:
            return (kinds.NODE_CONFIG,)
        case Cni.NATIVE:  # either may enforce policy
            return kinds.FELIX, kinds.NODE_CONFIG


def _request_for(key: ObjectKey) -> ObjectKey | None:
    """Return what to ask for to get an object: itself or, without a name, its namespace's. None if all are read."""
    kind = kinds.kind_of(key)
    if kind is None or kind.selection is Selection.ALL:
        return None
    return key if kind.selection is Selection.NAMED else key._replace(name="")


def _fetch(cluster: Cluster, request: ObjectKey, served: set[str], scope: _Scope) -> list[StoredObject]:
    kind = kinds.KINDS[request.group, request.kind]
    version, items = _read_any_version(cluster, kind, request, served)
    found = list(_in_scope(cluster.region, kind, version, items, scope))
    twins = {}
    if found and version == CALICO_API:
        with suppress(ApiError):  # only names and times depend on it
            answer = _read_any_version(cluster, kind, request, served - {SERVED_GROUP})
            twins = {twin.key: twin for twin in _in_scope(cluster.region, kind, *answer, scope)}
    return [with_direct_writers(stored, twins[stored.key]) if stored.key in twins else stored for stored in found]


def _in_scope(
    region: str, kind: Kind, version: str, items: Iterable[KubeObject], scope: _Scope
) -> Iterator[StoredObject]:
    for item in items:
        metadata = item["metadata"]
        key = key_of(region, kind, metadata.get("namespace", ""), metadata["name"])
        is_transient = not {OWNED, _CREATED_BY_CALICO}.isdisjoint(metadata.get("labels") or ())
        if (key in scope or kind.selection is Selection.ALL or kind is kinds.NODE) and not is_transient:
            yield store(with_stored_metadata(item), region, kind, version, scope.get(key, Purpose.CNI))


def _read_any_version(
    cluster: Cluster, kind: Kind, request: ObjectKey, served: set[str]
) -> tuple[str, list[KubeObject]]:
    """Return the first API version that serves a request, and the objects with their `managedFields`."""
    failure = None
    for version in (version for version in kind.versions if version.rpartition("/")[0] in served):
        namespace = f"/namespaces/{request.namespace}" if request.namespace else ""
        path = f"/{'apis' if '/' in version else 'api'}/{version}{namespace}/{kind.resource}"
        try:
            if request.name:
                return version, [cluster.get(f"{path}/{request.name}")]
            return version, cluster.list_pages(path, lambda item: item | {"status": bool(item.get("status"))}).items
        except ApiError as error:
            if error.status >= HTTPStatus.INTERNAL_SERVER_ERROR:  # Calico's API server can be down, and its CRDs served
                failure = error
            elif error.status != HTTPStatus.NOT_FOUND:
                raise
    if failure:
        raise failure
    return "", []


def _scope_of_policies(region: str, plan: Plan, policies: Policies) -> _Scope:
    keys = [
        key_of(region, kind, policy.namespace, policy.name)
        for policy in policies.objects
        if policy.region == region and (kind := kinds.KINDS.get((kinds.group_of(policy.api_version), policy.kind)))
    ]
    namespaces = {
        *mesh_namespaces(plan, region),
        *(entry.name for entry in policies.namespaces if entry.region == region),
    }
    return dict.fromkeys((*keys, *(key_of(region, kinds.NAMESPACE, "", name) for name in namespaces)), Purpose.POLICY)


def _scope_of_pods(cluster: Cluster, fleet: Fleet) -> _Scope:
    """Return the workloads of the CNI, kube-proxy, DNS and the database, and what they use or are selected by."""
    plan, region = fleet.plan, cluster.region
    namespaces = mesh_namespaces(plan, region)
    local = (pod for pod in list_unfiltered(cluster, PODS) if pod["metadata"]["namespace"] in namespaces)
    pods = [pod for pod in local if OWNED not in (pod["metadata"].get("labels") or ())]
    workloads = _workloads(plan, pods)
    scope = {key_of(region, *place): purpose for place, purpose in workloads.items()}
    by_name = {(namespace, name): purpose for (_, namespace, name), purpose in workloads.items()}
    members = [
        (pod, purpose) for pod in pods if (purpose := by_name.get((pod["metadata"]["namespace"], workload_of(pod))))
    ]
    helpers: list[tuple[KubeObject, Purpose]] = []  # a run may not read their ConfigMaps
    if plan.database and Capability.DATABASE_PODS in fleet.effective_capabilities:
        database = select_database_pods(cluster, plan.database, pods)
        others = [pod for pod in pods if pod not in database and _serves_database(pod, plan, plan.database, region)]
        members += ((pod, Purpose.DATABASE) for pod in database)
        helpers += ((pod, Purpose.DATABASE) for pod in others)
        scope |= dict.fromkeys(_of_database(cluster, plan.database, [*database, *others]), Purpose.DATABASE)
    scope |= {key: purpose for pod, purpose in members for key in _config_maps_of(pod, region)}
    scope |= {key_of(region, kinds.CONFIG_MAP, plan.dns.namespace, name): Purpose.DNS for name in plan.dns.config_maps}
    for service in cluster.items(SERVICES):
        if purpose := _purpose_of_service(service, plan, region, chain(members, helpers)):
            metadata = service["metadata"]
            scope[key_of(region, kinds.SERVICE, metadata["namespace"], metadata["name"])] = purpose
    return scope


def _serves_database(pod: KubeObject, plan: Plan, database: DatabasePlan, region: str) -> bool:
    """Return whether a pod has a role beside the database, such as the store in which its members elect a leader."""
    roles = (role for role in (plan.policy.roles if plan.policy else ()) if role.name != CLIENT)
    return pod["metadata"]["namespace"] == database.namespace(region) and any(has_role(pod, role) for role in roles)


def _config_maps_of(pod: KubeObject, region: str) -> list[ObjectKey]:
    namespace = pod["metadata"]["namespace"]
    names = [found.name for found in pod_references(pod["spec"], namespace) if found.kind == CONFIG_MAP]
    names += [CILIUM_CONFIG] * (workload_of(pod) == CILIUM.agent)  # an init container reads it through the API
    return [key_of(region, kinds.CONFIG_MAP, namespace, name) for name in names]


def _workloads(plan: Plan, pods: Sequence[KubeObject]) -> dict[tuple[Kind, str, str], Purpose]:
    """Return the purpose of the workloads, by (kind, namespace, name). One without pods counts where it is planned."""
    running = {(pod["metadata"]["namespace"], workload_of(pod)) for pod in pods}
    of_cni = plan.cni.traits.workloads
    in_use = {namespace for namespace, name in running if name in of_cni} or {plan.cni_namespace}
    found = {
        (kinds.KINDS["apps", kind], namespace, name): Purpose.CNI
        for namespace in filter(None, in_use)
        for name, kind in of_cni.items()
    }
    found[kinds.DEPLOYMENT, plan.dns.namespace, plan.dns.deployment] = Purpose.DNS
    optional = {(PROXY_NAMESPACE, PROXY): Purpose.PROXY, (plan.dns.namespace, NODE_CACHE): Purpose.DNS}
    return found | {(kinds.DAEMON_SET, *place): purpose for place, purpose in optional.items() if place in running}


def _of_database(cluster: Cluster, database: DatabasePlan, pods: Sequence[KubeObject]) -> Iterator[ObjectKey]:
    namespace = database.namespace(cluster.region)
    names = {name for kind, name in map(controller_of, pods) if kind == kinds.STATEFUL_SET.name}
    names.update(item["metadata"]["name"] for item in list_stateful_sets(cluster, database))
    yield from (key_of(cluster.region, kinds.STATEFUL_SET, namespace, name) for name in names)
    for budget in cluster.items(f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets"):
        selector = parse_label_selector(budget["spec"].get("selector"))
        if any(matches(selector, pod["metadata"].get("labels") or {}) for pod in pods):
            yield key_of(cluster.region, kinds.DISRUPTION_BUDGET, namespace, budget["metadata"]["name"])


def _purpose_of_service(
    service: KubeObject, plan: Plan, region: str, members: Iterable[tuple[KubeObject, Purpose]]
) -> Purpose | None:
    namespace, name = service["metadata"]["namespace"], service["metadata"]["name"]
    if is_flow_target(plan, namespace, name):
        return Purpose.FLOW
    if namespace not in mesh_namespaces(plan, region):
        return None
    if namespace == plan.dns.namespace and any(port["port"] == DNS_PORT for port in service["spec"].get("ports") or ()):
        return Purpose.DNS
    if plan.database and (namespace, name) == (plan.database.namespace(region), plan.database.service_in(region)):
        return Purpose.DATABASE
    return next((purpose for pod, purpose in members if service_selects(service, pod)), None)
