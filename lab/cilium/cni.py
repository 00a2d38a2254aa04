"""Simulate Cilium's CNI plugin: assign a pod IP from the node's pod CIDR and create the veth pair."""

import asyncio
from collections.abc import Awaitable, Callable
from hashlib import sha256
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from itertools import chain

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.datapath import ENDPOINT_TABLE, VXLAN_OVERHEAD
from meshproof.lab.kube.client import KubeObject, Reflector
from meshproof.lab.runtime import kernel

ADDRESS_ANNOTATION = "lab.meshproof/address"
"""Lab-only annotation that forces a pod's IP, even outside the node's pod CIDR, for fault injection."""

POD_DEVICE = "eth0"
_RESERVED = 3
"""The number of reserved addresses of a pod CIDR: the network address, the router IP and the health endpoint."""


class PodCidrError(Exception):
    """The node has no pod CIDR, or it is exhausted."""


class CiliumPodNetwork:
    """The CNI plugin of one cluster, called by its kubelets.

    Args:
        cilium_nodes: the CiliumNode reflector.
        mtu: returns the device MTU for a node name.
        admit: waits until a new pod's policy is programmed.
    """

    def __init__(
        self,
        cilium_nodes: Reflector,
        mtu: Callable[[str], int],
        admit: Callable[[KubeObject, IPv4Address], Awaitable[None]],
    ) -> None:
        self._cilium_nodes = cilium_nodes
        self._mtu = mtu
        self._admit = admit
        self._allocated: dict[str, IPv4Address] = {}
        self._freed: list[IPv4Address] = []

    async def attach(self, pod: KubeObject, netns: str) -> IPv4Address:
        """Connect the pod's network namespace to its node and return the pod IP.

        Raises:
            PodCidrError: the node has no pod CIDR yet, or it is exhausted.
            KernelError: a device, address or route could not be created.
        """
        await self._cilium_nodes.synced.wait()
        node = pod["spec"]["nodeName"]
        cilium_node = self._cilium_nodes.get(node)
        addressing = keys.parse_cilium_node(cilium_node, "", 0) if cilium_node is not None else None
        if addressing is None or addressing.pod_cidr is None or addressing.router is None:
            raise PodCidrError(f"{node} has no pod CIDR: see status.ipam.operator-status of its CiliumNode")
        address = self._assign(pod, addressing.pod_cidr)
        await self._admit(pod, address)
        device, mtu = device_name(pod), self._mtu(node)
        await asyncio.to_thread(create_veth, node, netns, device, mtu, address, addressing.router)
        return address

    async def detach(self, pod: KubeObject, netns: str) -> None:
        """Delete the pod's veth pair, which removes its route, and release its IP."""
        node = pod["spec"]["nodeName"]
        await asyncio.to_thread(kernel.delete_link, node, device_name(pod))
        if (address := self._allocated.pop(pod["metadata"]["uid"], None)) is not None:
            self._freed.append(address)

    def _assign(self, pod: KubeObject, pod_cidr: IPv4Network) -> IPv4Address:
        metadata = pod["metadata"]
        in_use = {address for uid, address in self._allocated.items() if uid != metadata["uid"]}
        requested = (metadata.get("annotations") or {}).get(ADDRESS_ANNOTATION)
        if requested:
            address = IPv4Address(requested)
        else:
            # Prefer the most recently released IP, so that tests can provoke IP reuse.
            freed = (address for address in reversed(self._freed) if address in pod_cidr)
            hosts = (pod_cidr[offset] for offset in range(_RESERVED, pod_cidr.num_addresses - 1))
            free = next((address for address in chain(freed, hosts) if address not in in_use), None)
            if free is None:
                raise PodCidrError(f"pod CIDR {pod_cidr} of node {pod['spec']['nodeName']} is exhausted")
            address = free
        self._freed = [freed for freed in self._freed if freed != address]
        self._allocated[metadata["uid"]] = address
        return address


def device_name(pod: KubeObject) -> str:
    """Return the host-side veth name: "lxc" and 12 hex digits hashed from the pod's UID."""
    return f"lxc{sha256(pod['metadata']['uid'].encode()).hexdigest()[:12]}"


def create_veth(
    node_netns: str, pod_netns: str, device: str, mtu: int, address: IPv4Address, router: IPv4Address
) -> None:
    """Create a pod's veth pair, its routes through the gateway `router`, and the node's route to the pod.

    Raises KernelError.
    """
    with kernel.netlink(node_netns) as node:
        node.add_veth(device, POD_DEVICE, pod_netns, mtu)
        node.set_up(device)
        node.set_route(f"{address}/32", device, table=ENDPOINT_TABLE)
    with kernel.netlink(pod_netns) as pod:
        pod.set_up(POD_DEVICE, IPv4Interface(address))
        pod.set_route(f"{router}/32", POD_DEVICE)
        pod.set_route("default", POD_DEVICE, router, metrics={"mtu": mtu - VXLAN_OVERHEAD})
