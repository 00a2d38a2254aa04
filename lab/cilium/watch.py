"""Watch and cache the Kubernetes resources that Cilium uses in one cluster."""

from meshproof.lab.kube.client import (
    CONFIG_MAPS,
    ENDPOINT_SLICES,
    NAMESPACES,
    PODS,
    SECRETS,
    SERVICES,
    ApiClient,
    Reflector,
    run_all,
    synced,
)
from meshproof.lab.kube.objects import Resource

CILIUM_NODES = Resource("cilium.io", "v2", "ciliumnodes", "CiliumNode", namespaced=False)
CILIUM_ENDPOINTS = Resource("cilium.io", "v2", "ciliumendpoints", "CiliumEndpoint")
CILIUM_IDENTITIES = Resource("cilium.io", "v2", "ciliumidentities", "CiliumIdentity", namespaced=False)
CILIUM_POLICIES = Resource("cilium.io", "v2", "ciliumnetworkpolicies", "CiliumNetworkPolicy")
CILIUM_CLUSTER_POLICIES = Resource(
    "cilium.io", "v2", "ciliumclusterwidenetworkpolicies", "CiliumClusterwideNetworkPolicy", namespaced=False
)
NETWORK_POLICIES = Resource("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy")

NAMESPACE = "kube-system"
CONFIG_MAP = "cilium-config"


class CiliumWatch:
    """One cluster's reflectors, shared by its agents, CNI plugin and operator."""

    def __init__(self, client: ApiClient) -> None:
        self.client = client
        self.nodes = Reflector(client, CILIUM_NODES)
        self.endpoints = Reflector(client, CILIUM_ENDPOINTS)
        self.identities = Reflector(client, CILIUM_IDENTITIES)
        self.pods = Reflector(client, PODS)
        self.namespaces = Reflector(client, NAMESPACES)
        self.services = Reflector(client, SERVICES)
        self.slices = Reflector(client, ENDPOINT_SLICES)
        self.config_maps = Reflector(client, CONFIG_MAPS, namespace=NAMESPACE)
        self.secrets = Reflector(client, SECRETS, namespace=NAMESPACE)
        self.policies = Reflector(client, CILIUM_POLICIES)
        self.cluster_policies = Reflector(client, CILIUM_CLUSTER_POLICIES)
        self.network_policies = Reflector(client, NETWORK_POLICIES)
        self._all = [value for value in vars(self).values() if isinstance(value, Reflector)]

    @property
    def policy_inputs(self) -> tuple[Reflector, ...]:
        """The reflectors of policies, and of the resources that their selectors resolve against."""
        return (
            self.policies,
            self.cluster_policies,
            self.network_policies,
            self.endpoints,
            self.identities,
            self.nodes,
            self.pods,
        )

    async def run(self) -> None:
        """Keep the caches of all watched Kubernetes resources up to date until cancelled."""
        await run_all(*(reflector.run() for reflector in self._all))

    async def synced(self) -> None:
        """Wait for the initial list of every resource."""
        await synced(*self._all)
