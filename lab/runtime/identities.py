"""The Kubernetes users and ServiceAccounts of the lab's components.

Separate from the PKI module, which takes 0.1 s to import.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ApiIdentity:
    """An API user and its groups, as named in RBAC bindings."""

    user: str
    groups: tuple[str, ...] = ()


def service_account(namespace: str, name: str) -> ApiIdentity:
    """Return the user name and groups of a ServiceAccount."""
    return ApiIdentity(
        f"system:serviceaccount:{namespace}:{name}",
        ("system:serviceaccounts", f"system:serviceaccounts:{namespace}"),
    )


ADMIN = ApiIdentity("admin", ("system:masters",))
VERIFIER = service_account("meshproof", "verifier")
NODE_AGENT = ApiIdentity("system:node-agent")
CONTROLLER_MANAGER = ApiIdentity("system:kube-controller-manager")
CALICO_NODE = service_account("calico-system", "calico-node")
CILIUM = service_account("kube-system", "cilium")
CILIUM_OPERATOR = service_account("kube-system", "cilium-operator")
KUBE_PROXY = ApiIdentity("system:kube-proxy")
CALICO_TYPHA = service_account("calico-system", "calico-typha")
CALICO_KUBE_CONTROLLERS = service_account("calico-system", "calico-kube-controllers")
TIGERA_OPERATOR = service_account("tigera-operator", "tigera-operator")
TIGERA_FEDERATION = service_account("kube-system", "tigera-federation-remote-cluster")
"""Used by remote clusters for Calico federation."""
KUBERNETES_COMPONENTS = (NODE_AGENT, CONTROLLER_MANAGER, KUBE_PROXY)
"""Those of the simulated Kubernetes; kubeadm issues its own credentials."""

IDENTITIES = (
    ADMIN,
    VERIFIER,
    *KUBERNETES_COMPONENTS,
    CALICO_NODE,
    CILIUM,
    CILIUM_OPERATOR,
    CALICO_TYPHA,
    CALICO_KUBE_CONTROLLERS,
    TIGERA_OPERATOR,
    TIGERA_FEDERATION,
)
