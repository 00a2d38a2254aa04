"""Map IP addresses to identity labels, as an agent's ipcache does, to resolve policy selectors.

Remote pods come from the cached kvstore contents of their clusters. An unknown address has the `world` identity.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.policy.selectors import CLUSTER_KEY, RESERVED, EndpointSelector, has_value
from meshproof.lab.cilium.remote import RemoteClusterSync
from meshproof.lab.cilium.state import HOST, REMOTE_NODE, RESERVED_LABELS, Labels, NodeEntry, NodeSource
from meshproof.lab.cilium.watch import CiliumWatch
from meshproof.lab.kube.client import KubeObject

_KUBE_API_SERVER = f"{RESERVED}:kube-apiserver"
_NODE_LABELS = frozenset({f"{RESERVED}:host", f"{RESERVED}:remote-node"})

NamedPorts = Mapping[tuple[str, str], int]
"""Port numbers by (name, lowercase protocol)."""


@dataclass(frozen=True)
class PolicyIpcache:
    """All addresses that have a security identity.

    Attributes:
        labels: the identity labels of each address; empty if the identity itself is unknown.
        ports: the named ports of the local cluster's pods.
    """

    labels: Mapping[IPv4Address, Labels]
    ports: Mapping[IPv4Address, NamedPorts] = field(default_factory=dict)

    def selected(self, selector: EndpointSelector) -> frozenset[IPv4Network]:
        """Return the addresses whose identity matches a selector."""
        return self._filter(selector.matches)

    def entity(self, name: str, cluster: str) -> frozenset[IPv4Network]:
        """Return the addresses of an entity other than `all` and `world`, which cannot be enumerated."""
        if name == "cluster":
            in_cluster = has_value(CLUSTER_KEY, cluster)
            return self._filter(lambda labels: in_cluster.matches(labels) or any(map(_is_reserved, labels)))
        return self._filter(lambda labels: f"{RESERVED}:{name}" in labels)

    @cached_property
    def addresses(self) -> frozenset[IPv4Network]:
        """All addresses, as /32 prefixes."""
        return frozenset(IPv4Network(int(address)) for address in self.labels)

    @cached_property
    def nodes(self) -> frozenset[IPv4Network]:
        """The addresses of local and remote nodes."""
        return self._filter(lambda labels: not _NODE_LABELS.isdisjoint(labels))

    def _filter(self, matches: Callable[[Labels], bool]) -> frozenset[IPv4Network]:
        # Replicas share an identity, so evaluate each label set only once.
        matching = {labels for labels in set(self.labels.values()) if matches(labels)}
        return frozenset(IPv4Network(int(address)) for address, labels in self.labels.items() if labels in matching)


def _is_reserved(label: str) -> bool:
    return label.startswith(f"{RESERVED}:")


def build_policy_ipcache(
    watch: CiliumWatch, nodes: Iterable[NodeEntry], remotes: Collection[RemoteClusterSync]
) -> PolicyIpcache:
    """Build the ipcache from the local cluster's resources, all known nodes and the remote cluster caches."""
    labels: dict[IPv4Address, Labels] = {}
    api_servers = _api_servers(watch)
    for node in nodes:
        role = RESERVED_LABELS[HOST if node.source is NodeSource.LOCAL else REMOTE_NODE]
        for address in filter(None, (node.address, node.router)):
            labels[address] = (*role, _KUBE_API_SERVER) if address in api_servers else role
    local_identities = {int(obj["metadata"]["name"]): keys.parse_cilium_identity(obj) for obj in watch.identities}
    for obj in watch.endpoints:
        if endpoint := keys.parse_cilium_endpoint(obj):
            labels[endpoint.address] = local_identities.get(endpoint.identity, ())
    for remote in remotes:
        remote_identities = dict(remote.cache.identities.values())
        for endpoint in remote.cache.endpoints.values():
            labels[endpoint.address] = remote_identities.get(endpoint.identity, ())
    return PolicyIpcache(labels, _named_ports(watch.pods))


def named_ports(pod: KubeObject) -> dict[tuple[str, str], int]:
    """Return a pod's named ports, by (name, lowercase protocol)."""
    return {
        (str(port["name"]), str(port.get("protocol") or "TCP").lower()): int(port["containerPort"])
        for container in pod["spec"].get("containers") or ()
        for port in container.get("ports") or ()
        if port.get("name")
    }


def _named_ports(pods: Iterable[KubeObject]) -> dict[IPv4Address, NamedPorts]:
    by_address: dict[IPv4Address, NamedPorts] = {}
    for pod in pods:
        address = (pod.get("status") or {}).get("podIP")
        if address and not pod["spec"].get("hostNetwork") and (ports := named_ports(pod)):
            by_address[IPv4Address(address)] = ports
    return by_address


def _api_servers(watch: CiliumWatch) -> frozenset[IPv4Address]:
    """Return the endpoint addresses of the `kubernetes` Service."""
    return frozenset(
        IPv4Address(address)
        for obj in watch.slices
        if (obj["metadata"]["namespace"], obj["metadata"]["name"]) == ("default", "kubernetes")
        for endpoint in obj.get("endpoints") or ()
        for address in endpoint.get("addresses") or ()
    )
