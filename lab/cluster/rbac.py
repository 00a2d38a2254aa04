"""RBAC objects of a lab cluster: for its components and for the verifier."""

from __future__ import annotations

from collections.abc import Sequence

from analysis.core.fleet import Capability, Fleet
from analysis.core.plan import Cni, Plan
from lab.kube.objects import KubeObject
from lab.runtime.identities import CONTROLLER_MANAGER, KUBE_PROXY, NODE_AGENT
from probes.runtime.permissions import roles
from probes.runtime.rbac import probe_namespace, rbac_objects

_RBAC = "rbac.authorization.k8s.io"
_READ = ("get", "list", "watch")
_WRITE = ("create", "delete", "patch", "update")
_CALICO = "crd.projectcalico.org"
_CILIUM = "cilium.io"

_Rule = tuple[str, Sequence[str], Sequence[str]]

# Prefixed to avoid a conflict with a real API server's default roles.
_ROLES: dict[str, tuple[_Rule, ...]] = {
    "meshproof:node-agents": (
        ("", ("nodes", "pods"), (*_READ, "create", "delete", "patch", "update")),
        ("", ("nodes/status", "pods/status"), ("patch", "update")),
        ("", ("configmaps", "secrets", "services", "serviceaccounts", "namespaces"), _READ),
        ("", ("serviceaccounts/token",), ("create",)),
        ("", ("persistentvolumes", "persistentvolumeclaims"), _READ),
        ("", ("events",), ("create", "patch", "update")),
        ("coordination.k8s.io", ("leases",), ("get", "create", "patch", "update")),
    ),
    "meshproof:controllers": (
        ("", ("pods", "services", "nodes", "configmaps", "secrets"), _READ),
        ("", ("pods", "endpoints", "persistentvolumeclaims", "persistentvolumes", "serviceaccounts"), _WRITE),
        ("", ("services",), ("delete",)),
        ("", ("endpoints", "namespaces", "persistentvolumeclaims", "persistentvolumes", "serviceaccounts"), _READ),
        ("", ("pods/binding", "pods/eviction"), ("create",)),
        (
            "",
            ("nodes", "nodes/status", "pods/status", "namespaces", "namespaces/status"),
            ("patch", "update", "delete"),
        ),
        ("", ("namespaces/finalize",), ("update",)),
        ("", ("persistentvolumes/status", "persistentvolumeclaims/status", "services/status"), ("patch", "update")),
        ("", ("events",), ("create", "patch", "update")),
        ("apps", ("*",), (*_READ, *_WRITE)),
        ("batch", ("*",), (*_READ, *_WRITE)),
        ("policy", ("poddisruptionbudgets",), _READ),
        ("policy", ("poddisruptionbudgets/status",), ("patch", "update")),
        ("storage.k8s.io", ("storageclasses",), _READ),
        ("discovery.k8s.io", ("endpointslices",), (*_READ, *_WRITE)),
        ("coordination.k8s.io", ("leases",), (*_READ, *_WRITE)),
    ),
    "meshproof:kube-proxy": (
        ("", ("services", "nodes", "configmaps", "pods"), _READ),
        ("discovery.k8s.io", ("endpointslices",), _READ),
        ("", ("events",), ("create", "patch", "update")),
    ),
    "meshproof:coredns": (
        ("", ("endpoints", "services", "pods", "namespaces"), ("list", "watch")),
        ("discovery.k8s.io", ("endpointslices",), ("list", "watch")),
    ),
}

_MESH_ROLES: dict[Cni, dict[str, tuple[_Rule, ...]]] = {
    Cni.CALICO_BGP: {
        "calico-node": (
            ("", ("nodes", "pods", "namespaces", "services", "serviceaccounts"), _READ),
            ("", ("pods/status", "nodes/status"), ("patch",)),
            ("networking.k8s.io", ("networkpolicies",), _READ),
            (_CALICO, ("*",), (*_READ, *_WRITE)),
        ),
    },
    Cni.CILIUM_CLUSTERMESH: {
        # One process simulates the agents and clustermesh-apiserver, so it needs the permissions of both.
        "cilium": (
            ("", ("nodes", "pods", "namespaces", "services", "configmaps", "secrets"), _READ),
            ("", ("nodes/status",), ("patch",)),
            ("discovery.k8s.io", ("endpointslices",), _READ),
            ("networking.k8s.io", ("networkpolicies",), _READ),
            (_CILIUM, ("*",), (*_READ, *_WRITE)),
        ),
        "cilium-operator": (
            ("", ("nodes", "configmaps"), _READ),
            (_CILIUM, ("ciliumnodes", "ciliumnodes/status"), (*_READ, *_WRITE)),
        ),
    },
}

_SUBJECTS: dict[str, KubeObject] = {
    "meshproof:node-agents": {"apiGroup": _RBAC, "kind": "User", "name": NODE_AGENT.user},
    "meshproof:controllers": {"apiGroup": _RBAC, "kind": "User", "name": CONTROLLER_MANAGER.user},
    "calico-node": {"kind": "ServiceAccount", "name": "calico-node", "namespace": "calico-system"},
    "cilium": {"kind": "ServiceAccount", "name": "cilium", "namespace": "kube-system"},
    "cilium-operator": {"kind": "ServiceAccount", "name": "cilium-operator", "namespace": "kube-system"},
    "meshproof:kube-proxy": {"apiGroup": _RBAC, "kind": "User", "name": KUBE_PROXY.user},
    "meshproof:coredns": {"kind": "ServiceAccount", "name": "coredns", "namespace": "kube-system"},
}


def component_roles() -> list[KubeObject]:
    """Return a ClusterRole and ClusterRoleBinding for each component of the simulated Kubernetes."""
    return _bound_roles(_ROLES)


def mesh_roles(cni: Cni) -> list[KubeObject]:
    """Return a ClusterRole and ClusterRoleBinding for each component of a simulated CNI."""
    return _bound_roles(_MESH_ROLES[cni])


def verifier_roles(plan: Plan, region: str) -> list[KubeObject]:
    """Return the output of `meshproof rbac` with every capability enabled."""
    fleet = Fleet(plan, "lab", clusters=(), capabilities=frozenset(Capability), outage_timer=True)
    return [probe_namespace(fleet), *rbac_objects(fleet, roles(fleet, region, policy_dry_run=True))]


def _bound_roles(rules_by_name: dict[str, tuple[_Rule, ...]]) -> list[KubeObject]:
    return [each for name, rules in rules_by_name.items() for each in (_cluster_role(name, rules), _binding(name))]


def _cluster_role(name: str, rules: Sequence[_Rule]) -> KubeObject:
    return {
        "apiVersion": f"{_RBAC}/v1",
        "kind": "ClusterRole",
        "metadata": {"name": name},
        "rules": [
            {"apiGroups": [group], "resources": list(resources), "verbs": list(verbs)}
            for group, resources, verbs in rules
        ],
    }


def _binding(name: str) -> KubeObject:
    return {
        "apiVersion": f"{_RBAC}/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": _RBAC, "kind": "ClusterRole", "name": name},
        "subjects": [_SUBJECTS[name]],
    }
