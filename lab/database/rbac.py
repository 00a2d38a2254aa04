"""The database's ServiceAccount, RBAC objects and PodDisruptionBudget.

Modelled on `cloud/kubernetes/multiregion` in cockroachdb/cockroach, except that bindings name the ServiceAccount's
actual namespace and the budget uses `policy/v1`.
"""

from __future__ import annotations

from meshproof.lab.cluster.manifests import service_account
from meshproof.lab.kube.objects import KubeObject
from meshproof.model.plan import DatabasePlan

LABELS = {"app": "cockroachdb"}

_RBAC = "rbac.authorization.k8s.io"
_SECRET_RULE = {"apiGroups": [""], "resources": ["secrets"], "verbs": ["create", "get"]}
_SIGNING_RULE = {
    "apiGroups": ["certificates.k8s.io"],
    "resources": ["certificatesigningrequests"],
    "verbs": ["create", "get", "watch"],
}


def objects(plan: DatabasePlan, region: str) -> list[KubeObject]:
    """Return the objects for the region's database namespace."""
    namespace, name = plan.namespace(region), plan.service_account
    return [
        service_account(namespace, name),
        _role("Role", name, _SECRET_RULE, namespace),
        _role("ClusterRole", name, _SIGNING_RULE),
        _binding("RoleBinding", name, namespace, namespace),
        _binding("ClusterRoleBinding", name, namespace),
        _budget(plan, namespace),
    ]


def _role(kind: str, name: str, rule: KubeObject, namespace: str = "") -> KubeObject:
    return {
        "apiVersion": f"{_RBAC}/v1",
        "kind": kind,
        "metadata": _metadata(name, namespace),
        "rules": [rule],
    }


def _binding(kind: str, name: str, account_namespace: str, namespace: str = "") -> KubeObject:
    return {
        "apiVersion": f"{_RBAC}/v1",
        "kind": kind,
        "metadata": _metadata(name, namespace),
        "roleRef": {"apiGroup": _RBAC, "kind": kind.removesuffix("Binding"), "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": account_namespace}],
    }


def _budget(plan: DatabasePlan, namespace: str) -> KubeObject:
    return {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": _metadata(f"{plan.service}-budget", namespace),
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": dict(LABELS)}},
    }


def _metadata(name: str, namespace: str) -> KubeObject:
    scope = {"namespace": namespace} if namespace else {}
    return {"name": name, **scope, "labels": dict(LABELS)}
