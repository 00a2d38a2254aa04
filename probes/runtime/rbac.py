"""Build the Kubernetes objects that grant the roles of `meshproof.probes.runtime.permissions`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from meshproof.kube.labels import OWNED
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.runtime.permissions import RBAC_GROUP, FeatureRole, RbacRule


def probe_namespace(fleet: Fleet) -> dict[str, Any]:
    """Build the probe Namespace, with the strictest Pod Security level that admits this fleet's pods."""
    partitions = fleet.partition_image and Capability.DISRUPTION in fleet.capabilities
    privileged = partitions or Capability.NODE_PROBES in fleet.capabilities
    labels = {"pod-security.kubernetes.io/enforce": "privileged" if privileged else "restricted"}
    labels[OWNED] = "false"  # applying the manifest makes a temporary namespace permanent
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": fleet.probe_namespace, "labels": labels}}


def rbac_objects(
    fleet: Fleet, roles: Sequence[FeatureRole], runner: tuple[str, str] | None = None
) -> Iterator[dict[str, Any]]:
    """Yield the ServiceAccounts, then a Role or ClusterRole and its binding for each scope of each role.

    `runner` is the (namespace, name) of another ServiceAccount that gets the verifier's roles.
    """
    account_namespace = fleet.probe_namespace
    for account in dict.fromkeys(role.account for role in roles):
        yield _object("ServiceAccount", account, account_namespace) | {"apiVersion": "v1"}
    for role in roles:
        # Installations with different probe namespaces must not replace each other's bindings.
        name = f"meshproof-{role.name}" + ("" if account_namespace == "meshproof" else f"-{account_namespace}")
        accounts = [(account_namespace, role.account), *([runner] if runner and role.account == "verifier" else [])]
        for namespace in dict.fromkeys(rule.namespace for rule in role.rules):
            kind = "Role" if namespace else "ClusterRole"
            rules = [rule for rule in role.rules if rule.namespace == namespace]
            purposes = "; ".join(dict.fromkeys(rule.purpose for rule in rules))
            granted = _object(kind, name, namespace) | {"rules": _policy_rules(rules)}
            granted["metadata"]["annotations"] = {"kubernetes.io/description": f"Needed {purposes}."}
            yield granted
            yield _object(f"{kind}Binding", name, namespace) | {
                "roleRef": {"apiGroup": RBAC_GROUP, "kind": kind, "name": name},
                "subjects": [{"kind": "ServiceAccount", "name": each, "namespace": home} for home, each in accounts],
            }


def _object(kind: str, name: str, namespace: str | None) -> dict[str, Any]:
    scope = {"namespace": namespace} if namespace else {}
    metadata = {"name": name, **scope, "labels": {"meshproof/rbac": "true"}}
    return {"apiVersion": f"{RBAC_GROUP}/v1", "kind": kind, "metadata": metadata}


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
