"""Collect the roles that a run needs, and verify them in every cluster before it creates anything.

The identities of the clusters and of the run's user, for the header of the reports, are read at the same time.
"""

from collections.abc import Callable, Iterable
from functools import cache, partial
from http import HTTPStatus
from typing import assert_never

from meshproof.analysis.drift.kinds import OTHER_POLICIES
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.database import STATEFUL_SET, controller_of, list_database_pods
from meshproof.kube.errors import ApiError, ProbeError, suppress_status
from meshproof.kube.mounted_secrets import required_secrets
from meshproof.kube.transport import IDLE_CONNECTIONS
from meshproof.logs import ignore_errors
from meshproof.model.cni import CALICO, CILIUM, Cni
from meshproof.model.facts import Policies
from meshproof.model.fleet import Capability, ClusterIdentity, Fleet
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.probes.observers.objects import object_rules
from meshproof.probes.observers.observer import families
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import calico_group, calico_namespace, cilium_namespace, served_groups
from meshproof.probes.runtime.namespace import is_owned, read_namespace
from meshproof.probes.runtime.permissions import (
    BASE_RULES,
    CALICO_GROUPS,
    CILIUM_GROUP,
    DatabaseNames,
    FeatureRole,
    RbacRule,
    RbacScope,
    run_roles,
)
from meshproof.probes.runtime.selectors import pod_selectors
from meshproof.probes.runtime.workloads import client_namespace, client_role

REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"

_AUTHENTICATION = "authentication.k8s.io/v1"


class MissingPermissions(ProbeError):  # noqa: N818
    """RBAC denies permissions that the probes need. The message lists them."""


def roles(
    fleet: Fleet, region: str, cni_namespace: str | None = None, names: DatabaseNames | None = None
) -> tuple[FeatureRole, ...]:
    """Return the RBAC roles that a run needs in a region's cluster: its own, and one per observer with rules.

    This is the single source for `meshproof rbac`, the preflight check and the lab's verifier account.

    Args:
        fleet: supplies the plan and the capabilities. No cluster is contacted.
        region: selects the database namespace.
        cni_namespace: where the CNI's agents run; by default `Plan.cni_namespace`.
        names: the database objects that outages may affect; by default, anything in the database's namespace.
    """
    scope = RbacScope(fleet, region, cni_namespace, names or DatabaseNames())
    of_observers = (
        FeatureRole(f"observe-{name.replace('_', '-')}", rules)
        for name, family in sorted(families().items())
        if scope.has(*family.needs) and (rules := tuple(family.rbac(scope)))
    )
    return (*run_roles(scope), *of_observers, FeatureRole("observe-objects", tuple(object_rules(scope))))


def database_names(fleet: Fleet, cluster: Cluster) -> DatabaseNames:
    """Return the names of the database's StatefulSets, pods and Secrets, to limit outage RBAC. Raises ApiError.

    Only a StatefulSet's pods keep their names, so other pods cannot be named in a rule.
    """
    if fleet.plan.database is None or not fleet.capabilities >= {Capability.DISRUPTION, Capability.DATABASE_PODS}:
        return DatabaseNames()
    pods = list_database_pods(cluster, fleet.plan.database)
    owners = set(map(controller_of, pods))
    stateful_sets = tuple(sorted(name for kind, name in owners if kind == STATEFUL_SET))
    if len(stateful_sets) < len(owners):
        return DatabaseNames(stateful_sets, secrets=required_secrets(pods))
    return DatabaseNames(stateful_sets, tuple(pod["metadata"]["name"] for pod in pods), required_secrets(pods))


def check(clusters: Clusters, policies: Callable[[], Policies] | None = None) -> None:
    """Verify that every reachable cluster grants the required permissions, and that test pods are safe to create.

    `policies` waits for a reading of the policies that is already in progress.

    Raises:
        MissingPermissions: lists the missing permissions and the remedy for each cluster.
        ProbeError: a cluster is unreachable, its kubeconfig is unusable, a namespace is not safe or ready for the
            run's pods, or network policy denies essential probe traffic.
    """
    errors = [
        error for _, error in clusters.each_reachable(lambda cluster: require_permissions(clusters, cluster)) if error
    ]
    for error in errors:
        if not isinstance(error, MissingPermissions):
            raise error
    if errors:
        raise MissingPermissions("\n".join(map(str, errors)))
    results = clusters.each_reachable(lambda cluster: check_namespaces(clusters, cluster))
    if conflicts := [str(error) for _, error in results if error]:
        raise ProbeError("\n".join(conflicts))
    require_probe_traffic(clusters, policies)


def require_probe_traffic(clusters: Clusters, policies: Callable[[], Policies] | None = None) -> None:
    """Raise ProbeError, with each policy and its remedy, if denied probes would make a healthy mesh appear broken."""
    if Capability.PROBE_PODS not in clusters.fleet.effective_capabilities:
        return
    traffic = ProbeTraffic(clusters.fleet, policies() if policies else read_policies(clusters))
    problems: list[str] = []
    for region in clusters.regions:
        command = grant_command(region, "FILE")
        problems += (
            f"{region}: {obstacle.describe(command)}" for obstacle in traffic.obstacles(region) if obstacle.fatal
        )
    if problems:
        raise ProbeError("\n".join(problems))


def require_permissions(clusters: Clusters, cluster: Cluster, file: str = "FILE") -> None:
    """Raise MissingPermissions, with the remedy for this environment file, if a required permission is denied."""
    try:
        missing = _missing_permissions(clusters, cluster)
        if not missing:
            return
        problem = "the verifier may not" + "".join(f"\n  {rule}, needed {rule.purpose}" for rule in missing)
    except MissingPermissions as error:
        problem = str(error)
    raise MissingPermissions(
        f"{cluster.region}: {problem}\n  remedy    {permission_remedy(clusters.fleet, cluster.region, file)}"
    )


def denied_optional_rules(clusters: Clusters, cluster: Cluster) -> list[RbacRule]:
    """Return the optional permissions that the verifier lacks. Raises ProbeError."""
    return denied_permissions(cluster, _rules(roles(clusters.fleet, cluster.region), optional=True))


def _rules(needed: Iterable[FeatureRole], *, optional: bool) -> Iterable[RbacRule]:
    """Return the distinct optional or required RBAC rules of the roles, except the roles of outage timers."""
    rules = (rule for role in needed if not role.for_timer for rule in role.rules)
    return {str(rule): rule for rule in rules if rule.optional is optional}.values()


def grant_command(region: str, file: str) -> str:
    """Return the `meshproof rbac` command line that applies a run's RBAC and network policies in a region."""
    return f"meshproof rbac {file} --region {region} --apply"


def permission_remedy(fleet: Fleet, region: str, file: str) -> str:
    """Return the commands that give a run its permissions."""
    if Capability.DISRUPTION not in fleet.capabilities:
        return grant_command(region, file)
    outages = "".join(f" --outage {outage.name}" for outage in fleet.chosen_outages)
    return (
        f"meshproof rbac {file} --region {region} --disruption{outages} --apply, "
        f"and use the token of meshproof kubeconfig {file} --disruption"
    )


def check_namespaces(clusters: Clusters, cluster: Cluster) -> None:
    """Raise ProbeError if the run's pods cannot be created safely in a cluster.

    That is so if a namespace or ServiceAccount that they need is missing, or if an existing Service, controller or
    PodDisruptionBudget would select them.
    """
    fleet, policy = clusters.fleet, clusters.fleet.plan.policy
    if Capability.PROBE_PODS not in fleet.effective_capabilities:
        return
    if secrets := fleet.pod_settings.pull_secrets:
        metadata = read_namespace(cluster, fleet.probe_namespace)
        if not metadata or is_owned(metadata):
            raise ProbeError(
                f"{cluster.region}: probes.pull_secret needs a permanent namespace {fleet.probe_namespace}, because "
                f"a run does not copy Secrets; apply `meshproof rbac`, then create {', '.join(secrets)} there"
            )
    labels = dict(fleet.pod_settings.labels)
    selectors = cache(partial(pod_selectors, cluster))
    selectors(fleet.probe_namespace).refuse(labels)  # a PodDisruptionBudget may select every pod
    if policy is None or Capability.POLICY not in fleet.capabilities:
        return
    _check_client_account(fleet, cluster)
    for role in policy.roles:
        if role.name == CLIENT:
            selectors(client_namespace(fleet, cluster.region)).refuse(labels | role.labels)
        elif role.name == DATABASE or not role.namespaces:
            selectors(policy.namespace or fleet.probe_namespace).refuse(
                labels | policy.labels(role.name, cluster.region)
            )


def _check_client_account(fleet: Fleet, cluster: Cluster) -> None:
    """Raise ProbeError if the client role's namespace or ServiceAccount is missing. A run creates neither."""
    role, namespace = client_role(fleet), client_namespace(fleet, cluster.region)
    if namespace != fleet.probe_namespace and not cluster.has_namespace(namespace):
        raise ProbeError(
            f"{cluster.region}: the client pods need namespace {namespace}, which does not exist; create it, "
            "or list a namespace of every cluster first in policy.roles.client.namespace"
        )
    if role and role.service_account not in (None, "default"):
        accounts = cluster.items(f"/api/v1/namespaces/{namespace}/serviceaccounts")
        if all(account["metadata"]["name"] != role.service_account for account in accounts):
            raise ProbeError(
                f"{cluster.region}: the client pods need ServiceAccount {role.service_account} in namespace "
                f"{namespace}, which does not exist; create it, or correct policy.roles.client.service_account"
            )


def _missing_permissions(clusters: Clusters, cluster: Cluster) -> list[RbacRule]:
    namespace, cni = clusters.fleet.probe_namespace, clusters.fleet.plan.cni
    missing = denied_permissions(cluster, BASE_RULES)
    cni_namespace = agents_namespace(cluster, cni, list_denied=any(rule.resource == "pods" for rule in missing))
    names = DatabaseNames()
    with suppress_status(HTTPStatus.FORBIDDEN):  # that permission is among those reported
        names = database_names(clusters.fleet, cluster)
    required = _rules(roles(clusters.fleet, cluster.region, cni_namespace, names), optional=False)
    unused, reviewed = _unused_groups(cluster, cni), set(map(str, BASE_RULES))
    missing += denied_permissions(
        cluster,
        (permission for permission in required if str(permission) not in reviewed and permission.group not in unused),
    )
    creates_pods = Capability.PROBE_PODS in clusters.fleet.effective_capabilities
    if creates_pods and all(rule.resource != "namespaces" for rule in missing) and not cluster.has_namespace(namespace):
        purpose = f"because namespace {namespace} does not exist yet"
        rules = (RbacRule(verb, "", "namespaces", None, purpose) for verb in ("create", "delete"))
        missing += denied_permissions(cluster, rules)
    return missing


def _unused_groups(cluster: Cluster, cni: Cni) -> set[str]:
    """Return the API groups of policy engines that a run does not read in this cluster."""
    used = served_groups(cluster).union(cni.traits.api_groups)
    others = {kind.group for kind in OTHER_POLICIES}
    return ({CILIUM_GROUP, *others, *CALICO_GROUPS} - used) | (set(CALICO_GROUPS) - {calico_group(cluster)})


def agents_namespace(cluster: Cluster, cni: Cni, *, list_denied: bool = False) -> str | None:
    """Return the namespace of the CNI's agents; None if it has none. Raises ApiError.

    With `list_denied`, which says that RBAC denies `list pods`, return the CNI's default namespace without a request.
    """
    match cni:
        case Cni.CALICO_BGP:
            return (None if list_denied else calico_namespace(cluster)) or CALICO.namespace
        case Cni.CILIUM_CLUSTERMESH:
            return CILIUM.namespace if list_denied else cilium_namespace(cluster)
        case Cni.NATIVE:
            return None
        case _:
            assert_never(cni)


def denied_permissions(cluster: Cluster, rules: Iterable[RbacRule]) -> list[RbacRule]:
    """Return the permissions that a SelfSubjectAccessReview denies. Raises ProbeError if a review fails."""
    asked = list(rules)
    return [
        rule
        for rule, allowed in map_concurrently(partial(_allowed, cluster), asked, limit=IDLE_CONNECTIONS)
        if not allowed
    ]


def _allowed(cluster: Cluster, rule: RbacRule) -> bool:
    resource, _, subresource = rule.resource.partition("/")
    values = {"resource": resource, "subresource": subresource, "name": rule.name, "namespace": rule.namespace}
    attributes = {"verb": rule.verb, "group": rule.group} | {key: value for key, value in values.items() if value}
    body = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    }
    try:
        return bool(cluster.create(REVIEWS, body)["status"]["allowed"])
    except ApiError as error:
        if error.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            raise MissingPermissions(
                "the verifier may not review its own permissions "
                f"(create selfsubjectaccessreviews.authorization.k8s.io): {error.reason}"
            ) from error
        raise


def identify_clusters(clusters: Clusters) -> tuple[ClusterIdentity, ...]:
    """Return each cluster's API server URL, UID, version and user name. A value that cannot be read is left unset."""
    results = clusters.each_region(_identify)
    return tuple(
        result if isinstance(result, ClusterIdentity) else ClusterIdentity(region) for region, result in results
    )


def _identify(cluster: Cluster) -> ClusterIdentity:
    uid = version = user = None
    with ignore_errors("reading the cluster's UID", ApiError, KeyError):
        uid = cluster.get("/api/v1/namespaces/kube-system")["metadata"]["uid"]
    with ignore_errors("reading the Kubernetes version", ApiError, KeyError):
        version = cluster.get("/version")["gitVersion"]
    # `kubectl auth whoami`: Kubernetes 1.28+, granted by system:basic-user.
    with ignore_errors("reading the user name", ApiError, KeyError):
        review = {"apiVersion": _AUTHENTICATION, "kind": "SelfSubjectReview"}
        user = cluster.create(f"/apis/{_AUTHENTICATION}/selfsubjectreviews", review)["status"]["userInfo"]["username"]
    return ClusterIdentity(cluster.region, cluster.server, uid, version, user)
