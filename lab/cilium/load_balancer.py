"""Balance Cilium's global services with nftables rules, ahead of those of kube-proxy.

Traffic to a ClusterIP is DNATed to a random endpoint. Traffic from outside the pod CIDR is also SNATed, so that replies
return through the same node. Nodes differ only in the remote endpoints of global services.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium import keys
from meshproof.lab.cluster.global_services import RemoteEndpoint, RemoteEndpointMap
from meshproof.lab.kube.client import ENDPOINT_SLICES, SERVICES, ApiClient, KubeObject, Reflector, synced
from meshproof.lab.runtime import kernel
from meshproof.lab.topology import LabRegion

log = logging.getLogger(__name__)

TABLE = "ip global-services"
DEBOUNCE_S = 0.05
RETRY_S = 1.0
_MASQUERADE_MARK = "0x4000"
_PROTOCOLS = ("TCP", "UDP")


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
) -> tuple[ServicePort, ...]:
    """Return the TCP and UDP ports of all Services with a ClusterIP, with their ready local and remote endpoints."""
    by_service: dict[tuple[str, str], list[KubeObject]] = {}
    for endpoint_slice in slices:
        meta = endpoint_slice["metadata"]
        service = (meta.get("labels") or {}).get("kubernetes.io/service-name", "")
        by_service.setdefault((meta["namespace"], service), []).append(endpoint_slice)
    remote_by_port: dict[tuple[str, ...], list[tuple[IPv4Address, int]]] = {}
    for entry in remote_endpoints:
        port_key = entry.namespace, entry.service, entry.port_name, entry.protocol
        remote_by_port.setdefault(port_key, []).append((entry.address, entry.port))
    ports = []
    for service in services:
        meta, spec = service["metadata"], service["spec"]
        if spec.get("clusterIP") in (None, "", "None"):
            continue
        for port in spec.get("ports") or ():
            protocol = port.get("protocol", "TCP")
            if protocol in _PROTOCOLS:
                local = _endpoints(by_service.get((meta["namespace"], meta["name"]), ()), port.get("name"), protocol)
                remote = remote_by_port.get((meta["namespace"], meta["name"], port.get("name") or "", protocol), ())
                ports.append(
                    ServicePort(
                        name=f"{meta['namespace']}/{meta['name']}",
                        address=IPv4Address(spec["clusterIP"]),
                        protocol=protocol.lower(),
                        port=int(port["port"]),
                        endpoints=tuple(sorted({*local, *remote})),
                    )
                )
    return tuple(sorted(ports, key=lambda entry: (entry.name, entry.protocol, entry.port)))


def _endpoints(slices: Iterable[KubeObject], port_name: str | None, protocol: str) -> Iterator[tuple[IPv4Address, int]]:
    for endpoint_slice in slices:
        for port in endpoint_slice.get("ports") or ():
            if (port.get("name") or "") != (port_name or "") or port.get("protocol", "TCP") != protocol:
                continue
            for endpoint in endpoint_slice.get("endpoints") or ():
                if (endpoint.get("conditions") or {}).get("ready", True):
                    for address in endpoint["addresses"]:
                        yield IPv4Address(address), int(port["port"])


def proxy_table(ports: Iterable[ServicePort], pod_cidr: IPv4Network) -> str:
    """Render the nftables table. Traffic from `pod_cidr` to a ClusterIP keeps its source address."""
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
        """Load the node's table again."""
        self._loaded.pop(node, None)
        self._changed.set()

    async def run(self) -> None:
        """Sync the rules until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for task in (self._services.run(), self._slices.run(), self._sync()):
                tasks.create_task(task)

    async def _sync(self) -> None:
        changed = self._changed
        for reflector in (self._services, self._slices):
            reflector.add_handler(lambda _change: changed.set())
        self._remote_endpoints.add_listener(changed.set)
        await synced(self._services, self._slices)
        changed.set()
        while True:
            await changed.wait()
            await asyncio.sleep(DEBOUNCE_S)
            changed.clear()
            tables = self._tables()
            outdated = [node for node in self._nodes if tables[node] != self._loaded.get(node)]
            try:
                await asyncio.gather(
                    *(asyncio.to_thread(kernel.load_rules, node, TABLE, tables[node]) for node in outdated)
                )
            except kernel.KernelError as error:
                log.warning("%s", error)
                await asyncio.sleep(RETRY_S)
                changed.set()
                continue
            self._loaded |= {node: tables[node] for node in outdated}

    def _tables(self) -> dict[str, str]:
        shared = list(filter(keys.is_global, self._services))
        global_services = {(service["metadata"]["namespace"], service["metadata"]["name"]) for service in shared}

        @cache
        def table(remote: frozenset[RemoteEndpoint]) -> str:
            backends = [entry for entry in remote if (entry.namespace, entry.service) in global_services]
            return proxy_table(service_ports(shared, self._slices, backends), self._pod_cidr)

        return {node: table(self._remote_endpoints.for_node(node)) for node in self._nodes}
