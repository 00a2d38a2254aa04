"""Build RBAC roles and bindings for Calico's components."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from meshproof.lab.calico.authentication import BGP_SECRET, BGP_SECRET_NAMESPACE
from meshproof.lab.kube.objects import KubeObject

_RBAC = "rbac.authorization.k8s.io"
READ = ("get", "list", "watch")


def rule(group: str, resources: Sequence[str], verbs: Sequence[str], names: Sequence[str] = ()) -> dict[str, Any]:
    """Return an RBAC PolicyRule, restricted to the `resourceNames` in `names` if there are any."""
    base: dict[str, Any] = {"apiGroups": [group], "resources": list(resources), "verbs": list(verbs)}
    return base | ({"resourceNames": list(names)} if names else {})


def role_with_binding(
    name: str, account: tuple[str, str], rules: Sequence[dict[str, Any]], *, namespace: str | None = None
) -> list[KubeObject]:
    """Return a Role and RoleBinding, or a ClusterRole and ClusterRoleBinding if `namespace` is None.

    Both objects are called `name`. `account` is the (namespace, name) of the ServiceAccount.
    """
    prefix = "" if namespace else "Cluster"
    metadata = {"name": name} | ({"namespace": namespace} if namespace else {})
    account_namespace, account_name = account
    return [
        {"apiVersion": f"{_RBAC}/v1", "kind": f"{prefix}Role", "metadata": metadata, "rules": list(rules)},
        {
            "apiVersion": f"{_RBAC}/v1",
            "kind": f"{prefix}RoleBinding",
            "metadata": dict(metadata),
            "roleRef": {"apiGroup": _RBAC, "kind": f"{prefix}Role", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": account_name, "namespace": account_namespace}],
        },
    ]


def bgp_password_rbac() -> list[KubeObject]:
    """Return the Role and RoleBinding that let calico-node read the BGP password."""
    rules = [rule("", ["secrets"], READ, [BGP_SECRET])]
    return role_with_binding("bgp-passwords", ("calico-system", "calico-node"), rules, namespace=BGP_SECRET_NAMESPACE)
