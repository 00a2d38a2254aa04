"""RBAC objects of a lab cluster: for the CNI's stand-in and for the verifier."""

from __future__ import annotations

from collections.abc import Sequence

from meshproof.lab.kube.objects import KubeObject
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Cni, Plan
from meshproof.probes.runtime.rbac import probe_namespace, rbac_objects

_RBAC = "rbac.authorization.k8s.io"
_READ = ("get", "list", "watch")
_WRITE = ("create", "delete", "patch", "update")
_CALICO = "crd.projectcalico.org"
_CILIUM = "cilium.io"

_Rule = tuple[str, Sequence[str], Sequence[str]]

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
            ("", ("configmaps",), _READ),
            (_CILIUM, ("ciliumnodes", "ciliumnodes/status"), (*_READ, *_WRITE)),
        ),
    },
}

_SUBJECTS: dict[str, KubeObject] = {
    "calico-node": {"kind": "ServiceAccount", "name": "calico-node", "namespace": "calico-system"},
    "cilium": {"kind": "ServiceAccount", "name": "cilium", "namespace": "kube-system"},
    "cilium-operator": {"kind": "ServiceAccount", "name": "cilium-operator", "namespace": "kube-system"},
}


def mesh_roles(cni: Cni) -> list[KubeObject]:
    """Return a ClusterRole and ClusterRoleBinding for each component of a simulated CNI."""
    return [each for name, rules in _MESH_ROLES[cni].items() for each in (_cluster_role(name, rules), _binding(name))]


def verifier_roles(plan: Plan, region: str) -> list[KubeObject]:
    """Return the output of `meshproof rbac` with every capability enabled."""
    from meshproof.probes.preflight import roles  # the stand-ins import this module, and need no observers

    fleet = Fleet(plan, "lab", clusters=(), capabilities=frozenset(Capability), outage_timer=True)
    return [probe_namespace(fleet), *rbac_objects(fleet, roles(fleet, region))]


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
