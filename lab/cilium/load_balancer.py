"""Balance Cilium's global services with nftables rules, ahead of those of kube-proxy.

Traffic to a ClusterIP is DNATed to a random endpoint. Traffic from outside the pod CIDR is also SNATed, so that replies
return through the same node. Nodes differ only in the remote endpoints of global services.

Like a BPF map, a node's entries persist while its Cilium agent is down.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium import keys
from meshproof.lab.kube.client import ENDPOINT_SLICES, SERVICES, ApiClient, KubeObject, Reflector, reconcile
from meshproof.lab.runtime import kernel
from meshproof.lab.topology import LabRegion

TABLE = "ip global-services"
_MASQUERADE_MARK = "0x4000"
_PROTOCOLS = ("TCP", "UDP")


@dataclass(frozen=True, order=True)
class RemoteEndpoint:
    """A backend of a global service in another cluster.

    Attributes:
        port_name: "" for an unnamed port.
        protocol: "TCP" or "UDP".
    """

    namespace: str
    service: str
    port_name: str
    protocol: str
    address: IPv4Address
    port: int


class RemoteEndpointMap:
    """For each node, the remote-cluster backends of global services that its Cilium agent knows.

    A node is identified by the name of its network namespace.
    """

    def __init__(self) -> None:
        self._by_node: dict[str, frozenset[RemoteEndpoint]] = {}
        self._listeners: list[Callable[[], None]] = []

    def for_node(self, node: str) -> frozenset[RemoteEndpoint]:
        """Return the node's remote endpoints."""
        return self._by_node.get(node, frozenset())

    def update(self, node: str, endpoints: frozenset[RemoteEndpoint]) -> None:
        """Replace the node's remote endpoints, and notify the listeners if they changed."""
        if endpoints != self.for_node(node):
            self._by_node[node] = endpoints
            for listener in self._listeners:
                listener()

    def add_listener(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes on any node."""
        self._listeners.append(listener)


@dataclass(frozen=True, order=True)
class ServicePort:
    """A Service port and its (address, port) endpoints; `protocol` is "tcp" or "udp"."""

    name: str
    address: IPv4Address
    protocol: str
    port: int
    endpoints: tuple[tuple[IPv4Address, int], ...]


def service_ports(
    services: Iterable[KubeObject], slices: Iterable[KubeObject], remote_endpoints: Iterable[RemoteEndpoint] = ()
) -> Iterator[ServicePort]:
    """Yield the TCP and UDP ports of all Services with a ClusterIP, with their ready local and remote endpoints."""
    for service in services:
        namespace, name, spec = service["metadata"]["namespace"], service["metadata"]["name"], service["spec"]
        local = keys.ready_backends(slices, namespace, name, "")
        remote = [
            endpoint for endpoint in remote_endpoints if (endpoint.namespace, endpoint.service) == (namespace, name)
        ]
        for port in spec.get("ports") or ():
            key = _, protocol = port.get("name") or "", port.get("protocol", "TCP")
            endpoints = {
                (backend.address, backend.port) for backend in local if (backend.name, backend.protocol) == key
            }
            endpoints |= {
                (backend.address, backend.port) for backend in remote if (backend.port_name, backend.protocol) == key
            }
            if protocol in _PROTOCOLS and spec.get("clusterIP") not in (None, "", "None"):
                address = IPv4Address(spec["clusterIP"])
                yield ServicePort(
                    f"{namespace}/{name}", address, protocol.lower(), port["port"], tuple(sorted(endpoints))
                )


def proxy_table(ports: Iterable[ServicePort], pod_cidr: IPv4Network) -> str:
    """Render the nftables table that load-balances ClusterIP ports. Traffic from `pod_cidr` keeps its source IP."""
    cluster_ips, no_endpoints, chains = [], [], []
    for port in ports:
        key = f"{port.address} . {port.protocol} . {port.port}"
        if not port.endpoints:
            no_endpoints.append(key)
            continue
        chain = f"service-{port.address}-{port.protocol}-{port.port}"
        cluster_ips.append(f"{key} : goto {chain}")
        chains += _service_chains(chain, port, pod_cidr)
    newline = "\n"
    return f"""\
table {TABLE} {{
    map service-ips {{
        type ipv4_addr . inet_proto . inet_service : verdict
{_elements(cluster_ips)}    }}
    set no-endpoint-services {{
        type ipv4_addr . inet_proto . inet_service
{_elements(no_endpoints)}    }}
{newline.join(chains)}
    chain services {{
        ip daddr . meta l4proto . th dport vmap @service-ips
    }}
    chain nat-prerouting {{
        type nat hook prerouting priority dstnat - 1
        jump services
    }}
    chain nat-output {{
        type nat hook output priority -101
        jump services
    }}
    chain nat-postrouting {{
        type nat hook postrouting priority srcnat
        meta mark and {_MASQUERADE_MARK} == 0 return
        meta mark set meta mark xor {_MASQUERADE_MARK}
        masquerade
    }}
    chain no-endpoints {{
        ip daddr . meta l4proto . th dport @no-endpoint-services reject
    }}
    chain filter-forward {{
        type filter hook forward priority filter
        jump no-endpoints
    }}
    chain filter-output {{
        type filter hook output priority filter
        jump no-endpoints
    }}
}}
"""


def _service_chains(chain: str, port: ServicePort, pod_cidr: IPv4Network) -> list[str]:
    choices = ", ".join(f"{number} : goto {chain}-{number}" for number in range(len(port.endpoints)))
    chains = [
        f"    chain {chain}-{number} {{\n"
        # Hairpin traffic needs SNAT, or the reply would bypass the reverse DNAT.
        f"        ip saddr {address} meta mark set meta mark or {_MASQUERADE_MARK}\n"
        f"        meta l4proto {port.protocol} dnat to {address}:{target}\n    }}"
        for number, (address, target) in enumerate(port.endpoints)
    ]
    chains.append(
        f"    chain {chain} {{ # {port.name}\n"
        f"        ip saddr != {pod_cidr} meta mark set meta mark or {_MASQUERADE_MARK}\n"
        f"        numgen random mod {len(port.endpoints)} vmap {{ {choices} }}\n    }}"
    )
    return chains


def _elements(elements: list[str]) -> str:
    return f"        elements = {{ {', '.join(elements)} }}\n" if elements else ""


class LoadBalancer:
    """Programs the global services on all nodes of one cluster."""

    def __init__(self, client: ApiClient, region: LabRegion, remote_endpoints: RemoteEndpointMap) -> None:
        self._services, self._slices = Reflector(client, SERVICES), Reflector(client, ENDPOINT_SLICES)
        self._nodes = [node.netns for node in region.nodes]
        self._pod_cidr = region.plan.pod_cidr
        self._remote_endpoints = remote_endpoints
        self._loaded: dict[str, str] = {}
        self._changed = asyncio.Event()

    def node_booted(self, node: str) -> None:
        """Schedule a reload of the node's nftables table for global services after a reboot."""
        self._loaded.pop(node, None)
        self._changed.set()

    async def run(self) -> None:
        """Sync the load-balancing rules with the Services until cancelled."""
        self._remote_endpoints.add_listener(self._changed.set)
        await reconcile(self._load, self._services, self._slices, changed=self._changed)

    async def _load(self) -> None:
        for node, table in self._tables().items():
            if table != self._loaded.get(node):
                await asyncio.to_thread(kernel.load_rules, node, TABLE, table)
                self._loaded[node] = table

    def _tables(self) -> dict[str, str]:
        shared = list(filter(keys.is_global, self._services))
        remote = self._remote_endpoints.for_node
        return {
            node: proxy_table(sorted(service_ports(shared, self._slices, remote(node))), self._pod_cidr)
            for node in self._nodes
        }
