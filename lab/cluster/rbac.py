"""Build the RBAC roles and bindings of the lab's stand-ins."""

from collections.abc import Sequence

from meshproof.lab.kube.objects import KubeObject
from meshproof.model.plan import Cni

_RBAC = "rbac.authorization.k8s.io"
READ = ("get", "list", "watch")
_WRITE = ("create", "delete", "patch", "update")
_CALICO = "crd.projectcalico.org"
_CILIUM = "cilium.io"

_Rule = tuple[str, Sequence[str], Sequence[str]]

_MESH_ROLES: dict[Cni, dict[str, tuple[_Rule, ...]]] = {
    Cni.CALICO_BGP: {
        "calico-node": (
            ("", ("nodes", "pods", "namespaces", "services", "serviceaccounts"), READ),
            ("", ("pods/status", "nodes/status"), ("patch",)),
            ("networking.k8s.io", ("networkpolicies",), READ),
            (_CALICO, ("*",), (*READ, *_WRITE)),
        ),
    },
    Cni.CILIUM_CLUSTERMESH: {
        # One process simulates the agents and clustermesh-apiserver, so it needs the permissions of both.
        "cilium": (
            ("", ("nodes", "pods", "namespaces", "services", "configmaps", "secrets"), READ),
            ("", ("nodes/status",), ("patch",)),
            ("discovery.k8s.io", ("endpointslices",), READ),
            ("networking.k8s.io", ("networkpolicies",), READ),
            (_CILIUM, ("*",), (*READ, *_WRITE)),
        ),
        "cilium-operator": (
            ("", ("configmaps",), READ),
            (_CILIUM, ("ciliumnodes", "ciliumnodes/status"), (*READ, *_WRITE)),
        ),
    },
}


def rule(group: str, resources: Sequence[str], verbs: Sequence[str], names: Sequence[str] = ()) -> KubeObject:
    """Return an RBAC PolicyRule, restricted to the `resourceNames` in `names` if there are any."""
    base: KubeObject = {"apiGroups": [group], "resources": list(resources), "verbs": list(verbs)}
    return base | ({"resourceNames": list(names)} if names else {})


def role_with_binding(
    name: str,
    account: tuple[str, str],
    rules: Sequence[KubeObject],
    *,
    namespace: str | None = None,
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


def mesh_roles(cni: Cni) -> list[KubeObject]:
    """Return a ClusterRole and ClusterRoleBinding for each component of a simulated CNI."""
    namespace = "calico-system" if cni is Cni.CALICO_BGP else "kube-system"
    return [
        each
        for name, rules in _MESH_ROLES[cni].items()
        for each in role_with_binding(name, (namespace, name), [rule(*values) for values in rules])
    ]
