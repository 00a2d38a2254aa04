"""Asks every cluster, before anything is made in it, whether it allows what the probes need."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus

from analysis.core.fleet import Capability
from analysis.core.plan import CLIENT, Cni
from analysis.formation.members import database_of
from probes.cluster import Cluster
from probes.observers.calico.api import calico_group, calico_namespace
from probes.runtime.deploy import namespaces
from probes.runtime.errors import ApiError, MissingPermissions, ProbeError
from probes.runtime.mesh import Mesh
from probes.runtime.permissions import (
    CALICO_GROUPS,
    CALICO_NAMESPACES,
    CILIUM_NAMESPACE,
    Rule,
    agent_rules,
    certificate_rules,
    cluster_rules,
    database_disruption_rules,
    database_rules,
    disruption_rules,
    dns_disruption_rules,
    dns_rules,
    partition_rules,
    policy_disruption_rules,
    policy_rules,
    probe_rules,
    selector_rules,
    timer_rules,
    workload_cluster_rules,
    workload_rules,
)
from probes.runtime.selectors import pod_selectors

REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
REMEDY = "kubectl --context CONTEXT apply -f docs/rbac.yaml -l 'meshproof/cni!=OTHER,HARMLESS'"
PARTITION_REMEDY = "kubectl --context CONTEXT apply -f docs/rbac-partition.yaml"
MANIFEST_REMEDY = "sed 's/namespace: calico-system/namespace: kube-system/' docs/rbac.yaml | " + REMEDY.replace(
    "docs/rbac.yaml", "-"
)
"""For Calico that was installed from its manifest: it runs in kube-system, and calico-system does not exist."""

SHIPPED_NAMESPACE = "meshproof"
DATABASE_REMEDY = "kubectl --context CONTEXT -n NAMESPACE apply -f docs/rbac-database.yaml -l 'HARMLESS'"
HARMLESS = "meshproof/disruption!=true"
"""Selects what a run needs that disrupts nothing."""

OTHER = {Cni.CALICO_BGP: "cilium", Cni.CILIUM_CLUSTERMESH: "calico", Cni.NATIVE: "calico,meshproof/cni!=cilium"}
"""How the roles for the other CNI are labelled."""


def check(mesh: Mesh) -> None:
    """Make sure that every cluster answers, allows every rule, and has the probe namespace or lets us make it.

    Raises:
        MissingPermissions: naming, for each cluster, what is missing and what to do.
        ProbeError: a cluster does not answer, its kubeconfig cannot be used, or a user's object would select our pods.
    """
    problems = []
    for region, missing in mesh.each_region(lambda cluster: _missing(mesh, cluster)):
        if isinstance(missing, MissingPermissions):
            problems += [f"{region}: {missing}", f"  remedy    {_remedy(mesh, region)}"]
        elif isinstance(missing, ProbeError):
            raise missing
        elif missing:
            problems += [
                f"{region}: the verifier may not",
                *(f"  {rule}, needed {rule.purpose}" for rule in missing),
                f"  remedy    {_remedy(mesh, region, missing)}",
            ]
    if problems:
        raise MissingPermissions("\n".join(problems))
    if refusals := [str(error) for _, error in mesh.each_region(lambda each: _refuse_selected(mesh, each)) if error]:
        raise ProbeError("\n".join(refusals))


def _remedy(mesh: Mesh, region: str, missing: Sequence[Rule] = ()) -> str:
    """The commands that grant what is missing."""
    context, other = mesh.fleet.cluster(region).context, OTHER[mesh.fleet.plan.cni]
    namespace = _database_namespace(mesh, region)
    concerns = [rule for rule in missing if namespace is not None and rule.namespace == namespace]
    elsewhere = [rule for rule in missing if rule.namespace in set(namespaces(mesh.fleet)) - {SHIPPED_NAMESPACE}]
    shipped = not missing or any(rule not in (*concerns, *elsewhere) for rule in missing)
    commands = [_apply_command(mesh, region).replace("OTHER", other)] if shipped else []
    commands += [DATABASE_REMEDY.replace("NAMESPACE", namespace or "")] if concerns else []
    commands += [PARTITION_REMEDY] if set(missing) & set(partition_rules(mesh.fleet.probe_namespace)) else []
    told = " && ".join(commands).replace("CONTEXT", context)
    if places := " and ".join(sorted({str(rule.namespace) for rule in elsewhere})):
        copy = f"copy the Roles and RoleBindings that docs/rbac.yaml has in namespace {SHIPPED_NAMESPACE} to {places}"
        told = f"{told}  # and {copy}" if told else copy
    if Capability.DISRUPTION in mesh.fleet.capabilities:
        return told.replace(",HARMLESS", "").replace(" -l 'HARMLESS'", "")
    return told.replace("HARMLESS", HARMLESS)


def _apply_command(mesh: Mesh, region: str) -> str:
    """The command that applies docs/rbac.yaml, adapted to where Calico runs if that can be seen."""
    with suppress(ApiError):
        if mesh.fleet.plan.cni is Cni.CALICO_BGP and calico_namespace(mesh.cluster(region)) == CALICO_NAMESPACES[1]:
            return MANIFEST_REMEDY
    return REMEDY


def _refuse_selected(mesh: Mesh, cluster: Cluster) -> None:
    """Raise ProbeError if an object of the user's would select the pods that get the labels of a policy role."""
    fleet, policy = mesh.fleet, mesh.fleet.plan.policy
    if policy is None or Capability.POLICY not in fleet.capabilities:
        return
    selectors = {namespace: pod_selectors(cluster, namespace) for namespace in namespaces(fleet)}
    for role in policy.roles:
        namespace = policy.namespace if policy.namespace and role.name != CLIENT else fleet.probe_namespace
        selectors[namespace].refuse(policy.labels(role.name, cluster.region))


def _database_namespace(mesh: Mesh, region: str) -> str | None:
    """Where database pods are to be looked at; None when there are none."""
    if Capability.DATABASE_PODS not in mesh.fleet.capabilities:
        return None
    return database_of(mesh.fleet.plan).namespace(region)


def _missing(mesh: Mesh, cluster: Cluster) -> list[Rule]:
    namespace, cni = mesh.fleet.probe_namespace, mesh.fleet.plan.cni
    rules = [*cluster_rules(cni), *dns_rules(), *probe_rules(namespace), *_rules_of_policy(mesh)]
    missing = lacking(cluster, rules)
    if cni is Cni.CALICO_BGP:
        other_groups = set(CALICO_GROUPS) - {calico_group(cluster)}
        missing = [rule for rule in missing if rule.group not in other_groups]
    unlisted = any(rule.resource == "pods" and rule.namespace is None for rule in missing)
    where = agents_namespace(cluster, cni, unlisted=unlisted)
    further, database = [*agent_rules(cni, where)], _database_namespace(mesh, cluster.region)
    if database is not None:
        further += database_rules(database)
    if database is not None and Capability.DATABASE_WORKLOAD in mesh.fleet.effective_capabilities:
        further += (*workload_rules(database), *workload_cluster_rules(), *certificate_rules(database))
    if Capability.DISRUPTION in mesh.fleet.capabilities:
        further += (*disruption_rules(cni, where), *dns_disruption_rules())
        further += timer_rules(namespace) if mesh.fleet.outage_timer else ()
        further += partition_rules(namespace) if mesh.fleet.partition_image else ()
        further += database_disruption_rules(database) if database is not None else ()
    missing += lacking(cluster, dict.fromkeys(further))
    if not any(rule.resource == "namespaces" for rule in missing) and not cluster.has_namespace(namespace):
        create = Rule("create", "", "namespaces", None, f"because namespace {namespace} does not exist yet")
        missing += lacking(cluster, [create])
    return missing


def _rules_of_policy(mesh: Mesh) -> list[Rule]:
    """What flows under policy need, where there is something said about it."""
    fleet = mesh.fleet
    if Capability.POLICY not in fleet.capabilities or fleet.plan.policy is None:
        return []
    namespace = fleet.plan.policy.namespace or fleet.probe_namespace
    disrupts = Capability.DISRUPTION in fleet.capabilities
    return [
        *policy_rules(fleet.plan.cni, namespace),
        *(probe_rules(namespace) if namespace != fleet.probe_namespace else ()),
        *(rule for place in namespaces(fleet) for rule in selector_rules(place)),
        *(policy_disruption_rules(namespace) if disrupts else ()),
    ]


def agents_namespace(cluster: Cluster, cni: Cni, *, unlisted: bool = False) -> str:
    """Where the CNI's agents run; `unlisted` when pods cannot be listed, so that it cannot be seen. Raises ApiError."""
    if cni is not Cni.CALICO_BGP:
        return CILIUM_NAMESPACE
    return (None if unlisted else calico_namespace(cluster)) or "calico-system"


def lacking(cluster: Cluster, rules: Iterable[Rule]) -> list[Rule]:
    """Those of the rules that the cluster does not allow. Raises ProbeError when it does not tell."""
    return [rule for rule in rules if not _allowed(cluster, rule)]


def _allowed(cluster: Cluster, rule: Rule) -> bool:
    resource, _, subresource = rule.resource.partition("/")
    attributes = {"verb": rule.verb, "group": rule.group, "resource": resource}
    if subresource:
        attributes["subresource"] = subresource
    if rule.name:
        attributes["name"] = rule.name
    if rule.namespace:
        attributes["namespace"] = rule.namespace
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
                "the verifier may not even ask what it may do "
                f"(create selfsubjectaccessreviews.authorization.k8s.io): {error.reason}"
            ) from error
        raise
