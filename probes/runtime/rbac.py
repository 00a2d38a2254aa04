"""Build and apply the Kubernetes objects that grant and restrict the roles of `permissions`."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from http import HTTPStatus
from pathlib import Path

import yaml

from meshproof.kube import node_statuses
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.kube.labels import OWNED
from meshproof.kube.pods import PROBE_RESOURCES
from meshproof.model.cni import Cni
from meshproof.model.fleet import Capability, Fleet
from meshproof.polling import poll
from meshproof.probes.runtime.cni_api import VERSIONS, calico_group
from meshproof.probes.runtime.footprint import footprint
from meshproof.probes.runtime.permissions import (
    CILIUM_GLOBAL_NAMESPACE,
    DISRUPTOR_ACCOUNT,
    RBAC_GROUP,
    TIMER_ACCOUNT,
    VERIFIER_ACCOUNT,
    FeatureRole,
    RbacRule,
    has_partitions,
    installed_name,
    own_priority_class,
)
from meshproof.probes.runtime.workloads import client_role

INSTALLATION = "meshproof/rbac"
"""The label of the generated objects. Its value is their account's namespace, which distinguishes installations."""

PRIORITY = -1000
"""The probe pods' priority. Any ordinary pod preempts them. Below -10, Cluster Autoscaler keeps no node for them."""

QUOTA_RUNS = 3
"""The number of concurrent runs that the quotas allow: the nightly run, `meshproof watch` and an outage."""

DELETION_TIMEOUT = timedelta(seconds=60)

POLICY = "ValidatingAdmissionPolicy"
_COLLECTIONS = {
    "Namespace": ("v1", "namespaces"),
    "ServiceAccount": ("v1", "serviceaccounts"),
    "RoleBinding": (f"{RBAC_GROUP}/v1", "rolebindings"),
    "ClusterRoleBinding": (f"{RBAC_GROUP}/v1", "clusterrolebindings"),
    "Role": (f"{RBAC_GROUP}/v1", "roles"),
    "ClusterRole": (f"{RBAC_GROUP}/v1", "clusterroles"),
    f"{POLICY}Binding": ("admissionregistration.k8s.io/v1", "validatingadmissionpolicybindings"),
    POLICY: ("admissionregistration.k8s.io/v1", "validatingadmissionpolicies"),
    "ResourceQuota": ("v1", "resourcequotas"),
    "PriorityClass": ("scheduling.k8s.io/v1", "priorityclasses"),
}
"""API version and resource by kind, in the order of deletion: the policy outlasts the roles that it restricts."""

_NETWORK_POLICIES = {"NetworkPolicy": "networkpolicies", "CiliumNetworkPolicy": "ciliumnetworkpolicies"}


@dataclass(frozen=True)
class Account:
    """A ServiceAccount of meshproof. Its RBAC objects are applied and revoked independently of other accounts'."""

    namespace: str
    name: str

    @property
    def user(self) -> str:
        """The name under which the API server authenticates the account."""
        return f"system:serviceaccount:{self.namespace}:{self.name}"

    def qualify(self, name: str) -> str:
        """Return the Kubernetes object name for one of the account's roles or policies: meshproof-NAME[-NAMESPACE]."""
        return installed_name(self.namespace, f"meshproof-{name}")


def account_of(fleet: Fleet) -> Account:
    """Return the ServiceAccount of a run: `disruptor` if the fleet allows disruption, and otherwise `verifier`."""
    if Capability.DISRUPTION in fleet.capabilities:
        return Account(fleet.outage_namespace, DISRUPTOR_ACCOUNT)
    return Account(fleet.probe_namespace, VERIFIER_ACCOUNT)


def outage_namespace(fleet: Fleet, region: str) -> KubeObject:
    """Build the Namespace for the ServiceAccount and the Jobs of outages. Revoking the account deletes it."""
    namespace = _object(account_of(fleet), "Namespace", fleet.outage_namespace)
    level = "privileged" if has_partitions(fleet, region) else "restricted"
    namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] = level
    return namespace


def probe_namespace(fleet: Fleet) -> KubeObject:
    """Build the probe Namespace, with the strictest Pod Security level that admits this fleet's pods."""
    privileged = Capability.NODE_PROBES in fleet.effective_capabilities
    labels = {"pod-security.kubernetes.io/enforce": "privileged" if privileged else "restricted"}
    labels[OWNED] = "false"  # applying the manifest makes a temporary namespace permanent
    metadata: KubeObject = {"name": fleet.probe_namespace, "labels": labels}
    if fleet.plan.cni is Cni.CILIUM_CLUSTERMESH:  # a mesh may export only the namespaces that opt in
        metadata["annotations"] = {CILIUM_GLOBAL_NAMESPACE: "true"}
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}


def limit_objects(fleet: Fleet, region: str, *, own_namespace: bool = True) -> Iterator[KubeObject]:
    """Yield the PriorityClass of the probe pods, and the ResourceQuotas that bound the objects of runs.

    In a namespace with other workloads, a quota can tell the probe pods apart only by that class.
    """
    if Capability.PROBE_PODS not in fleet.effective_capabilities:
        return
    account, name = account_of(fleet), own_priority_class(fleet)
    own_class = not fleet.pod_settings.priority_class
    if own_class:
        yield _object(account, "PriorityClass", name) | {"value": PRIORITY, "preemptionPolicy": "Never"}
    for namespace, counts in footprint(fleet, region, fleet.plan.region(region).node_counts[-1]).items():
        hard = {resource: str(QUOTA_RUNS * counts["pods"]) for resource in counts}  # repetitions add Services
        if own_namespace and namespace == fleet.probe_namespace:
            yield _object(account, "ResourceQuota", account.qualify("objects"), namespace) | {"spec": {"hard": hard}}
        elif own_class:
            scope = {"scopeName": "PriorityClass", "operator": "In", "values": [name]}
            spec = {"hard": {"pods": hard["pods"]}, "scopeSelector": {"matchExpressions": [scope]}}
            yield _object(account, "ResourceQuota", name, namespace) | {"spec": spec}


def rbac_objects(
    fleet: Fleet, roles: Sequence[FeatureRole], account: Account, *others: Account
) -> Iterator[KubeObject]:
    """Yield the ServiceAccounts, then a Role or ClusterRole and its binding for each scope of each role.

    `others` are ServiceAccounts that exist already, and get the roles of `account` too.
    """
    timer = Account(fleet.outage_namespace, TIMER_ACCOUNT)
    for subject in dict.fromkeys(timer if role.for_timer else account for role in roles):
        yield _object(account, "ServiceAccount", subject.name, subject.namespace)
    for role in roles:
        name, subjects = account.qualify(role.name), [timer] if role.for_timer else [account, *others]
        for namespace in dict.fromkeys(rule.namespace for rule in role.rules):
            kind = "Role" if namespace else "ClusterRole"
            rules = [rule for rule in role.rules if rule.namespace == namespace]
            purposes = "; ".join(dict.fromkeys(rule.purpose for rule in rules))
            granted: KubeObject = _object(account, kind, name, namespace) | {"rules": _policy_rules(rules)}
            granted["metadata"]["annotations"] = {"kubernetes.io/description": f"Needed {purposes}."}
            yield granted
            yield _object(account, f"{kind}Binding", name, namespace) | {
                "roleRef": {"apiGroup": RBAC_GROUP, "kind": kind, "name": name},
                "subjects": [
                    {"kind": "ServiceAccount", "name": subject.name, "namespace": subject.namespace}
                    for subject in subjects
                ],
            }


def admission_objects(
    fleet: Fleet, roles: Sequence[FeatureRole], account: Account, *others: Account
) -> Iterator[KubeObject]:
    """Yield the ValidatingAdmissionPolicies that limit the accounts to the objects of runs, and their bindings."""
    users = json.dumps([subject.user for subject in (account, *others)])
    conditions = {"matchConditions": [{"name": account.name, "expression": f"request.userInfo.username in {users}"}]}
    values = _admission_values(fleet, roles)
    for_pods = _read_policy("admission.yaml")
    for_pods["variables"][:0] = [{"name": key, "expression": json.dumps(value)} for key, value in values.items()]
    specs = {account.qualify("probe-pods"): for_pods}
    if any(rule.resource == node_statuses.RESOURCE for role in roles for rule in role.rules):
        specs[account.qualify("node-statuses")] = _read_policy("node_status_admission.yaml")
    for name, spec in specs.items():
        yield _object(account, POLICY, name) | {"spec": spec | conditions}
        yield _object(account, f"{POLICY}Binding", name) | {"spec": {"policyName": name, "validationActions": ["Deny"]}}


def _read_policy(file: str) -> KubeObject:
    return dict(yaml.safe_load(Path(__file__).with_name(file).read_bytes()))


def _admission_values(fleet: Fleet, roles: Sequence[FeatureRole]) -> dict[str, object]:
    enabled, client, settings = fleet.effective_capabilities, client_role(fleet), fleet.pod_settings
    capabilities = {
        "NET_RAW": Capability.NODE_PROBES in enabled,
        "SYS_ADMIN": Capability.WORKLOAD_PROBES in enabled,
        "SYS_PTRACE": Capability.WORKLOAD_PROBES in enabled,
    }
    # A role that creates pods needs its other verbs only for those, but RBAC cannot say so.
    others = [role for role in roles if ("create", "pods") not in ((rule.verb, rule.resource) for rule in role.rules)]

    def targets(verb: str, resource: str) -> list[str]:
        rules = (rule for role in others for rule in role.rules if (rule.verb, rule.resource) == (verb, resource))
        return sorted({f"{rule.namespace}/{rule.name or '*'}" for rule in rules})

    return {
        "probeNamespace": fleet.probe_namespace,
        "image": fleet.probe_image,
        "serviceAccounts": ["default", *([client.service_account] if client and client.service_account else [])],
        "priorityClass": settings.priority_class or own_priority_class(fleet),
        # A request defaults to its limit.
        "requests": PROBE_RESOURCES["requests"] | dict(settings.limits) | dict(settings.requests),
        "limits": dict(settings.limits) if settings.requests or settings.limits else PROBE_RESOURCES["limits"],
        "capabilities": [name for name, allowed in capabilities.items() if allowed],
        "execTargets": targets("create", "pods/exec"),
        "deleteTargets": targets("delete", "pods"),
        "outageNamespace": fleet.outage_namespace if Capability.DISRUPTION in enabled else "",
        "timerAccount": TIMER_ACCOUNT,
        "partitionImage": fleet.partition_image if any(role.name == "partition" for role in roles) else "",
    }


def create_or_update(cluster: Cluster, objects: Sequence[KubeObject]) -> set[str]:
    """Create or update `objects`, and return their API paths. Raises ApiError."""
    paths = set()
    for manifest in objects:
        collection = _collection(manifest["kind"], manifest["metadata"].get("namespace"))
        paths.add(path := f"{collection}/{manifest['metadata']['name']}")
        with suppress_status(HTTPStatus.NOT_FOUND):
            cluster.patch(path, manifest)
            continue
        cluster.create(collection, manifest)
    return paths


def apply(cluster: Cluster, installation: str, objects: Sequence[KubeObject]) -> list[str]:
    """Create or update `objects`, then delete the other objects of `installation`, except its Namespace.

    Network policies are left to `apply_network_policies`.

    Returns:
        The deleted objects, as "KIND NAME".

    Raises:
        ApiError: a request failed.
    """
    paths, deleted = create_or_update(cluster, objects), []
    for kind in (kind for kind in _COLLECTIONS if kind != "Namespace"):
        with suppress_status(HTTPStatus.NOT_FOUND):  # the cluster may be too old for admission policies
            for item in cluster.items(_collection(kind), labelSelector=f"{INSTALLATION}={installation}"):
                name = item["metadata"]["name"]
                if (path := f"{_collection(kind, item['metadata'].get('namespace'))}/{name}") not in paths:
                    cluster.delete(path)
                    deleted.append(f"{kind} {name}")
    return deleted


def revoke(cluster: Cluster, installation: str) -> list[str]:
    """Delete the objects that `meshproof rbac` created for `installation`, which invalidates its tokens.

    Return the deleted objects as "KIND NAME". Raises ApiError.
    """
    deleted = apply(cluster, installation, []) + apply_network_policies(cluster, installation, [])
    labelled = cluster.items(_collection("Namespace"), labelSelector=f"{INSTALLATION}={installation}")
    if any(item["metadata"]["name"] == installation for item in labelled):
        with suppress_status(HTTPStatus.CONFLICT):  # it is terminating already
            cluster.delete(f"{_collection('Namespace')}/{installation}")
        poll(lambda: not cluster.has_namespace(installation), within=DELETION_TIMEOUT)  # it may be granted again
        deleted.append(f"Namespace {installation}")
    return deleted


def apply_network_policies(cluster: Cluster, installation: str, policies: Sequence[KubeObject]) -> list[str]:
    """Apply `policies`, and delete the other network policies of `installation`. Raises ApiError.

    Return the deleted policies as "KIND NAME".
    """
    group = calico_group(cluster)
    kinds = (
        ("networking.k8s.io/v1", "NetworkPolicy"),
        (f"{group}/{VERSIONS[group]}", "NetworkPolicy"),
        ("cilium.io/v2", "CiliumNetworkPolicy"),
    )
    # By UID, because some releases of Calico list a policy under another name than it was created with.
    applied = {_replace_policy(cluster, policy)["metadata"]["uid"] for policy in policies}
    deleted = []
    for version, kind in kinds:
        resource = _NETWORK_POLICIES[kind]
        with suppress_status(HTTPStatus.NOT_FOUND):
            for item in cluster.items(f"/apis/{version}/{resource}", labelSelector=f"{INSTALLATION}={installation}"):
                metadata = item["metadata"]
                if metadata["uid"] not in applied:
                    cluster.delete(f"/apis/{version}/namespaces/{metadata['namespace']}/{resource}/{metadata['name']}")
                    deleted.append(f"{kind} {metadata['name']}")
    return deleted


def _replace_policy(cluster: Cluster, policy: KubeObject) -> KubeObject:
    """Create a network policy, or replace its spec.

    A merge patch would keep the old ingress or egress rules if the new spec omits that direction.
    """
    metadata = policy["metadata"]
    collection = f"/apis/{policy['apiVersion']}/namespaces/{metadata['namespace']}/{_NETWORK_POLICIES[policy['kind']]}"
    path = f"{collection}/{metadata['name']}"
    with suppress_status(HTTPStatus.NOT_FOUND):
        return cluster.update(path, cluster.get(path) | {"spec": policy["spec"]})
    return cluster.create(collection, policy)


def serves_admission_policies(cluster: Cluster) -> bool:
    """Return whether the API server has ValidatingAdmissionPolicy v1, as it does from 1.30. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        cluster.get(_collection(POLICY), limit="1")
        return True
    return False


def _collection(kind: str, namespace: str | None = None) -> str:
    version, resource = _COLLECTIONS[kind]
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"/{'apis' if '/' in version else 'api'}/{version}{scope}/{resource}"


def installed_metadata(installation: str, name: str, namespace: str | None) -> KubeObject:
    """Build the metadata of an object of `meshproof rbac`, with the label that names its installation."""
    scope = {"namespace": namespace} if namespace else {}
    return {"name": name, **scope, "labels": {INSTALLATION: installation}}


def _object(account: Account, kind: str, name: str, namespace: str | None = None) -> KubeObject:
    metadata = installed_metadata(account.namespace, name, namespace)
    return {"apiVersion": _COLLECTIONS[kind][0], "kind": kind, "metadata": metadata}


def _policy_rules(rules: Iterable[RbacRule]) -> list[dict[str, list[str]]]:
    """Convert permissions to the `rules` of a Role, merging resources with the same group, name and verbs."""
    verbs: dict[tuple[str, str, str | None], set[str]] = defaultdict(set)
    resources: dict[tuple[str, str | None, frozenset[str]], list[str]] = defaultdict(list)
    for rule in rules:
        verbs[rule.group, rule.resource, rule.name].add(rule.verb)
    for (group, resource, name), allowed in verbs.items():
        resources[group, name, frozenset(allowed)].append(resource)
    return [
        {"apiGroups": [group], "resources": merged, "verbs": sorted(allowed)}
        | ({"resourceNames": [name]} if name else {})
        for (group, name, allowed), merged in resources.items()
    ]
