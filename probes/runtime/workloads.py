"""Find the real pods of the policy roles, and the namespace in which probe pods act as database clients."""

from collections.abc import Container, Iterable
from datetime import datetime

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import STATEFUL_SET, controller_of, is_non_member, list_database_pods
from meshproof.kube.labels import OWNED
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import CLIENT, DATABASE, Plan, PolicyPlan, PolicyRole
from meshproof.probes.runtime.clusters import Clusters

PODS_PER_ROLE = 2
"""How many pods per region represent a role other than the database."""


def running_pods(pods: Iterable[KubeObject], role: PolicyRole, *, host_network: bool = False) -> list[KubeObject]:
    """Return the user's running pods that have a policy role; hostNetwork pods only with `host_network`.

    The oldest come first, because they are the least likely to disappear while they are probed.
    """
    running = [
        pod
        for pod in pods
        if pod.get("status", {}).get("phase") == "Running"
        and not (pod["metadata"].get("deletionTimestamp") or (pod["spec"].get("hostNetwork") and not host_network))
        and OWNED not in (pod["metadata"].get("labels") or {})
        and has_role(pod, role)
    ]
    if role.name == DATABASE:
        return running
    return sorted(running, key=lambda pod: pod["metadata"].get("creationTimestamp") or "")


def non_members_with_role(pods: Iterable[KubeObject], plan: Plan, region: str) -> list[KubeObject]:
    """Return the pods that have the database's policy role but are no database members (see DB-FORM-024).

    The result is empty if no pod of the role is recognized as a member, because any of them may then be one.
    """
    with_role = [pod for pod in pods if has_database_role(pod, plan)]
    found = [pod for pod in with_role if is_non_member(pod, plan.database, region)]
    return found if len(found) < len(with_role) else []


def without_non_members(pods: list[KubeObject], plan: Plan, region: str) -> list[KubeObject]:
    """Return `pods` without those that have the database's policy role but are no database members."""
    omitted = non_members_with_role(pods, plan, region)
    return [pod for pod in pods if pod not in omitted]


def has_database_role(pod: KubeObject, plan: Plan) -> bool:
    """Return whether a pod matches the `database` role of the plan's `policy`. A run's own pods never do."""
    roles = plan.policy.roles if plan.policy and OWNED not in (pod["metadata"].get("labels") or {}) else ()
    return any(role.name == DATABASE and has_role(pod, role) for role in roles)


def lasting_pods(pods: Iterable[KubeObject], role: PolicyRole, clusters: Clusters) -> list[KubeObject]:
    """Return the `pods` to consider for `role`; in a repeated observation, without those that may soon disappear.

    A repetition omits the pods created during the run, unless `role` is the database. The first repetition also keeps
    the pods of a ReplicaSet, DaemonSet or StatefulSet.
    """
    if not clusters.repetition or role.name == DATABASE:
        return list(pods)

    def lasts(pod: KubeObject) -> bool:
        if clusters.repetition == 1 and controller_of(pod)[0] in ("ReplicaSet", "DaemonSet", STATEFUL_SET):
            return True
        return datetime.fromisoformat(pod["metadata"]["creationTimestamp"]) < clusters.created

    return list(filter(lasts, pods))


def role_pods(
    pods: Iterable[KubeObject], policy: PolicyPlan, role: PolicyRole, preferred_nodes: Container[str] = ()
) -> list[KubeObject]:
    """Return the running pods to probe for a policy role: all for the database role, and a few for any other.

    Except for the database role, a pod with several roles is skipped: a flow that is declared for one of its roles
    would look undeclared for another.
    """
    running = sorted(running_pods(pods, role), key=lambda pod: pod["spec"].get("nodeName") not in preferred_nodes)
    if role.name == DATABASE:
        return running
    return [pod for pod in running if sum(has_role(pod, declared) for declared in policy.roles) == 1][:PODS_PER_ROLE]


def has_role(pod: KubeObject, role: PolicyRole) -> bool:
    """Return whether a Pod meets the conditions of a role."""
    metadata = pod["metadata"]
    return role.matches(metadata.get("labels") or {}, metadata["namespace"], pod["spec"].get("serviceAccountName", ""))


def sending_roles(policy: PolicyPlan) -> list[PolicyRole]:
    """Return the roles from whose real pods probes are sent: the database, and the source of each declared flow."""
    names = {DATABASE, *(flow.source for flow in policy.allow)}
    return [role for role in policy.roles if role.name in names]


def flow_sources(plan: Plan, region: str) -> set[PolicyRole | None]:
    """Return the source roles of the plan's `flows` that start in a region; None for a source without a role."""
    return {plan.source_role(flow) for flow in plan.flows if region in plan.source_regions(flow)}


def namespace_of_test_pod(fleet: Fleet, role: PolicyRole | None) -> str:
    """Return the namespace for a role's test pod: the role's own if the role has no labels, else the shared one.

    In the role's own namespace, a pod with the role's labels would become a backend of the Services there.
    """
    policy = fleet.plan.policy
    return role.namespaces[0] if role and not role.labels else (policy and policy.namespace) or fleet.probe_namespace


def nodes_to_enter(fleet: Fleet, cluster: Cluster) -> set[str]:
    """Return the nodes of the database's pods, its clients and the sources of flows; none without workload probes.

    Only on these nodes does a probe pod get the privileges to enter other pods' network namespaces. Raises ApiError.
    """
    policy, database = fleet.plan.policy, fleet.plan.database
    if Capability.WORKLOAD_PROBES not in fleet.capabilities:
        return set()
    pods = list_database_pods(cluster, database) if database else []
    everywhere = cluster.items("/api/v1/pods") if policy or fleet.plan.flows else []
    everywhere = without_non_members(everywhere, fleet.plan, cluster.region)
    if policy:
        pods += (pod for role in sending_roles(policy) for pod in role_pods(everywhere, policy, role))
    for role in filter(None, flow_sources(fleet.plan, cluster.region)):
        pods += running_pods(everywhere, role)[:PODS_PER_ROLE]
    return {pod["spec"].get("nodeName", "") for pod in pods}


def client_role(fleet: Fleet) -> PolicyRole | None:
    """Return the role as which probe pods connect to the database, if the environment file declares it."""
    roles = fleet.plan.policy.roles if fleet.plan.policy and fleet.plan.protects_database else ()
    return next((role for role in roles if role.name == CLIENT), None)


def client_namespace(fleet: Fleet, region: str) -> str:
    """Return the namespace of the region's client pods.

    It is the probe namespace unless the client role names only others. Of those, the region's database namespace is
    preferred, because a role lists the namespaces of all regions.
    """
    role, database = client_role(fleet), fleet.plan.database
    if role is None or not role.namespaces:
        return fleet.probe_namespace
    preferred = (fleet.probe_namespace, database.namespace(region) if database else "")
    return next((name for name in preferred if name in role.namespaces), role.namespaces[0])
