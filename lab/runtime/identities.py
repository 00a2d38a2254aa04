"""The Kubernetes users and ServiceAccounts of the lab's components.

Separate from the PKI module, which takes 0.1 s to import.
"""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class ApiIdentity:
    """An API user and its groups, as named in RBAC bindings."""

    user: str
    groups: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ClusterPki:
    """The directory with a cluster's CA and tokens."""

    folder: Path

    @property
    def ca(self) -> Path:
        """The CA certificate, in PEM format."""
        return self.folder / "ca.pem"

    @property
    def tokens(self) -> Path:
        """The API server's static token file, with rows of token, user, UID and groups."""
        return self.folder / "tokens.csv"

    def token(self, identity: ApiIdentity) -> str:
        """Return the identity's bearer token. Raises KeyError if it has none."""
        rows = (line.split(",") for line in self.tokens.read_text().splitlines())
        return {user: token for token, user, *_ in rows}[identity.user]


def service_account(namespace: str, name: str) -> ApiIdentity:
    """Return the user name and groups of a ServiceAccount."""
    return ApiIdentity(
        f"system:serviceaccount:{namespace}:{name}",
        ("system:serviceaccounts", f"system:serviceaccounts:{namespace}"),
    )


ADMIN = ApiIdentity("admin", ("system:masters",))
VERIFIER = service_account("meshproof", "verifier")
CALICO_NODE = service_account("calico-system", "calico-node")
CILIUM = service_account("kube-system", "cilium")
CILIUM_OPERATOR = service_account("kube-system", "cilium-operator")
CALICO_TYPHA = service_account("calico-system", "calico-typha")
CALICO_KUBE_CONTROLLERS = service_account("calico-system", "calico-kube-controllers")
TIGERA_OPERATOR = service_account("tigera-operator", "tigera-operator")
TIGERA_FEDERATION = service_account("kube-system", "tigera-federation-remote-cluster")
"""Used by remote clusters for Calico federation."""

IDENTITIES = (
    ADMIN,
    VERIFIER,
    CALICO_NODE,
    CILIUM,
    CILIUM_OPERATOR,
    CALICO_TYPHA,
    CALICO_KUBE_CONTROLLERS,
    TIGERA_OPERATOR,
    TIGERA_FEDERATION,
)
