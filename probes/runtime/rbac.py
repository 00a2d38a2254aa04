"""Build and apply the Kubernetes objects that grant and restrict the roles of `permissions`."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from http import HTTPStatus
from pathlib import Path

import yaml

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.kube.labels import OWNED
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Cni
from meshproof.probes.runtime.cni_api import VERSIONS, calico_group
from meshproof.probes.runtime.permissions import (
    CILIUM_GLOBAL_NAMESPACE,
    RBAC_GROUP,
    TIMER_ACCOUNT,
    VERIFIER_ACCOUNT,
    FeatureRole,
    RbacRule,
)
from meshproof.probes.runtime.workloads import client_role

INSTALLATION = "meshproof/rbac"
"""The label of the generated objects. Its value is the probe namespace, which distinguishes installations."""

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
}
"""API version and resource by kind, in the order of deletion: the policy outlasts the roles that it restricts."""

_NETWORK_POLICIES = {"NetworkPolicy": "networkpolicies", "CiliumNetworkPolicy": "ciliumnetworkpolicies"}


def probe_namespace(fleet: Fleet) -> KubeObject:
    """Build the probe Namespace, with the strictest Pod Security level that admits this fleet's pods."""
    partitions = fleet.partition_image and Capability.DISRUPTION in fleet.capabilities
    privileged = partitions or Capability.NODE_PROBES in fleet.effective_capabilities
    labels = {"pod-security.kubernetes.io/enforce": "privileged" if privileged else "restricted"}
    labels[OWNED] = "false"  # applying the manifest makes a temporary namespace permanent
    metadata: KubeObject = {"name": fleet.probe_namespace, "labels": labels}
    if fleet.plan.cni is Cni.CILIUM_CLUSTERMESH:  # a mesh may export only the namespaces that opt in
        metadata["annotations"] = {CILIUM_GLOBAL_NAMESPACE: "true"}
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}


def rbac_objects(
    fleet: Fleet, roles: Sequence[FeatureRole], runner: tuple[str, str] | None = None
) -> Iterator[KubeObject]:
    """Yield the ServiceAccounts, then a Role or ClusterRole and its binding for each scope of each role.

    `runner` is the (namespace, name) of another ServiceAccount that gets the verifier's roles.
    """
    for account in dict.fromkeys(role.account for role in roles):
        yield _object(fleet, "ServiceAccount", account, fleet.probe_namespace)
    for role in roles:
        name, accounts = installed_name(fleet, f"meshproof-{role.name}"), _accounts(fleet, role.account, runner)
        for namespace in dict.fromkeys(rule.namespace for rule in role.rules):
            kind = "Role" if namespace else "ClusterRole"
            rules = [rule for rule in role.rules if rule.namespace == namespace]
            purposes = "; ".join(dict.fromkeys(rule.purpose for rule in rules))
            granted = _object(fleet, kind, name, namespace) | {"rules": _policy_rules(rules)}
            granted["metadata"]["annotations"] = {"kubernetes.io/description": f"Needed {purposes}."}
            yield granted
            yield _object(fleet, f"{kind}Binding", name, namespace) | {
                "roleRef": {"apiGroup": RBAC_GROUP, "kind": kind, "name": name},
                "subjects": [{"kind": "ServiceAccount", "name": each, "namespace": home} for home, each in accounts],
            }


def admission_objects(
    fleet: Fleet, roles: Sequence[FeatureRole], runner: tuple[str, str] | None = None
) -> Iterator[KubeObject]:
    """Yield the ValidatingAdmissionPolicy that limits the verifier to the pods of this fleet, then its binding."""
    enabled, client = fleet.effective_capabilities, client_role(fleet)
    partition = fleet.partition_image if Capability.DISRUPTION in enabled else None
    capabilities = {
        "NET_RAW": Capability.NODE_PROBES in enabled,
        "SYS_ADMIN": Capability.WORKLOAD_PROBES in enabled,
        "SYS_PTRACE": Capability.WORKLOAD_PROBES in enabled,
        "NET_ADMIN": partition,
    }
    # A role that creates pods needs its other verbs only for those, but RBAC cannot say so.
    others = [role for role in roles if ("create", "pods") not in ((rule.verb, rule.resource) for rule in role.rules)]
    rules = [rule for role in others for rule in role.rules]
    values = {
        "probeNamespace": fleet.probe_namespace,
        "images": [fleet.probe_image, *([partition] if partition else [])],
        "serviceAccounts": ["default", *([client.service_account] if client and client.service_account else [])],
        "priorityClass": fleet.pod_settings.priority_class or "",
        "timerAccount": TIMER_ACCOUNT if any(role.account == TIMER_ACCOUNT for role in roles) else "",
        "hostNetwork": any(capabilities.values()),
        "capabilities": [name for name, allowed in capabilities.items() if allowed],
        "execNamespaces": sorted({r.namespace for r in rules if r.namespace and r.resource == "pods/exec"}),
        "deleteNamespaces": sorted({r.namespace or "" for r in rules if (r.verb, r.resource) == ("delete", "pods")}),
    }
    users = [f"system:serviceaccount:{home}:{each}" for home, each in _accounts(fleet, VERIFIER_ACCOUNT, runner)]
    spec = yaml.safe_load(Path(__file__).with_name("admission.yaml").read_bytes())
    spec["matchConditions"] = [{"name": "verifier", "expression": f"request.userInfo.username in {json.dumps(users)}"}]
    spec["variables"][:0] = [{"name": key, "expression": json.dumps(value)} for key, value in values.items()]
    name = installed_name(fleet, "meshproof-probe-pods")
    yield _object(fleet, POLICY, name) | {"spec": spec}
    yield _object(fleet, f"{POLICY}Binding", name) | {"spec": {"policyName": name, "validationActions": ["Deny"]}}


def apply(cluster: Cluster, installation: str, objects: Sequence[KubeObject]) -> list[str]:
    """Create or update the objects, then delete the installation's other roles, bindings and policies.

    Returns:
        The deleted objects, as "KIND NAME".

    Raises:
        ApiError: a request failed.
    """
    paths, deleted = set(), []
    for each in objects:
        collection = _collection(each["kind"], each["metadata"].get("namespace"))
        paths.add(path := f"{collection}/{each['metadata']['name']}")
        with suppress_status(HTTPStatus.NOT_FOUND):
            cluster.patch(path, each)
            continue
        cluster.create(collection, each)
    for kind in (kind for kind, (version, _) in _COLLECTIONS.items() if version != "v1"):
        with suppress_status(HTTPStatus.NOT_FOUND):  # the cluster may be too old for admission policies
            for each in cluster.items(_collection(kind), labelSelector=f"{INSTALLATION}={installation}"):
                name = each["metadata"]["name"]
                if (path := f"{_collection(kind, each['metadata'].get('namespace'))}/{name}") not in paths:
                    cluster.delete(path)
                    deleted.append(f"{kind} {name}")
    return deleted


def apply_network_policies(cluster: Cluster, installation: str, policies: Sequence[KubeObject]) -> list[str]:
    """Create or replace network policies, then delete the installation's others. Returns and raises as `apply`."""
    group = calico_group(cluster)
    kinds = (
        ("networking.k8s.io/v1", "NetworkPolicy"),
        (f"{group}/{VERSIONS[group]}", "NetworkPolicy"),
        ("cilium.io/v2", "CiliumNetworkPolicy"),
    )
    # By UID, because some releases of Calico list a policy under another name than it was created with.
    applied = {_replace_policy(cluster, each)["metadata"]["uid"] for each in policies}
    deleted = []
    for version, kind in kinds:
        resource = _NETWORK_POLICIES[kind]
        with suppress_status(HTTPStatus.NOT_FOUND):
            for each in cluster.items(f"/apis/{version}/{resource}", labelSelector=f"{INSTALLATION}={installation}"):
                metadata = each["metadata"]
                if metadata["uid"] not in applied:
                    cluster.delete(f"/apis/{version}/namespaces/{metadata['namespace']}/{resource}/{metadata['name']}")
                    deleted.append(f"{kind} {metadata['name']}")
    return deleted


def _replace_policy(cluster: Cluster, policy: KubeObject) -> KubeObject:
    """A merge patch would keep the rules of a direction that the policy no longer has."""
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


def installed_name(fleet: Fleet, name: str) -> str:
    """Return an object's name, such that installations with different probe namespaces do not replace each other's."""
    return name + ("" if fleet.probe_namespace == "meshproof" else f"-{fleet.probe_namespace}")


def _accounts(fleet: Fleet, account: str, runner: tuple[str, str] | None) -> list[tuple[str, str]]:
    return [(fleet.probe_namespace, account), *([runner] if runner and account == VERIFIER_ACCOUNT else [])]


def installed_metadata(fleet: Fleet, name: str, namespace: str | None) -> KubeObject:
    """Build the metadata of an object of the manifest."""
    scope = {"namespace": namespace} if namespace else {}
    return {"name": name, **scope, "labels": {INSTALLATION: fleet.probe_namespace}}


def _object(fleet: Fleet, kind: str, name: str, namespace: str | None = None) -> KubeObject:
    return {"apiVersion": _COLLECTIONS[kind][0], "kind": kind, "metadata": installed_metadata(fleet, name, namespace)}


def _policy_rules(rules: Iterable[RbacRule]) -> list[dict[str, list[str]]]:
    """Merge the resources that have the same API group, object name and verbs."""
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
