"""Simulate Calico's CNI plugin: assign a pod IP from the node's IPAM blocks and create the veth pair."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from hashlib import sha1, sha256
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from meshproof.lab.calico.ipam import AllocationOwner, Ipam
from meshproof.lab.kube.client import KubeObject
from meshproof.lab.runtime import kernel

ADDRESSES_ANNOTATION = "cni.projectcalico.org/ipAddrs"
POD_DEVICE = "eth0"
_GATEWAY = IPv4Address("169.254.1.1")
_HOST_SIDE_MAC = "ee:ee:ee:ee:ee:ee"

Admit = Callable[[KubeObject, IPv4Address], Awaitable[None]]
"""Waits until policy is programmed for a new pod with the given IP."""


class CalicoPodNetwork:
    """The CNI plugin of one cluster, called by its kubelets.

    Args:
        ipam: the cluster's IP allocator.
        mtu: returns the MTU for a new pod.
        admit: waits until a new pod's policy is programmed.
    """

    def __init__(self, ipam: Ipam, mtu: Callable[[], int], admit: Admit) -> None:
        self._ipam = ipam
        self._mtu = mtu
        self._admit = admit

    async def attach(self, pod: KubeObject, netns: str) -> IPv4Address:
        """Connect the pod's network namespace to its node and return the pod IP.

        Unlike Calico, this does not validate the annotation `cni.projectcalico.org/ipAddrs` (a JSON list of one IP), so
        a fault can give a pod an IP outside its pool.

        Raises:
            NoAddressError: all pools are exhausted.
            KernelError: a device, address or route could not be created.
        """
        owner = _owner(pod)
        requested = (pod["metadata"].get("annotations") or {}).get(ADDRESSES_ANNOTATION)
        if requested:
            address = IPv4Address(json.loads(requested)[0])
            await self._ipam.assign_requested(owner, address)
        else:
            address = await self._ipam.assign(owner)
        await self._admit(pod, address)
        await asyncio.to_thread(create_veth, owner.node, netns, device_name(pod), address, self._mtu())
        return address

    async def detach(self, pod: KubeObject, netns: str) -> None:
        """Delete the pod's veth pair and release its IP."""
        owner = _owner(pod)
        await asyncio.to_thread(kernel.delete_link, owner.node, device_name(pod))
        self._ipam.release(owner.handle)


def _owner(pod: KubeObject) -> AllocationOwner:
    meta = pod["metadata"]
    sandbox = sha256(meta["uid"].encode()).hexdigest()
    return AllocationOwner(f"k8s-pod-network.{sandbox}", meta["namespace"], meta["name"], pod["spec"]["nodeName"])


def device_name(pod: KubeObject) -> str:
    """Return the host-side veth name: "cali" and 11 hex digits hashed from the pod's namespace and name."""
    meta = pod["metadata"]
    name = f"{meta['namespace']}.{meta['name']}"
    return f"cali{sha1(name.encode(), usedforsecurity=False).hexdigest()[:11]}"


def create_veth(node_netns: str, pod_netns: str, device: str, address: IPv4Address, mtu: int) -> None:
    """Create the veth pair and the pod's default route, through a gateway served by proxy ARP. Raises KernelError."""
    with kernel.netlink(node_netns) as node:
        node.add_veth(device, POD_DEVICE, pod_netns, mtu)
        node.set_up(device, IFLA_ADDRESS=_HOST_SIDE_MAC)
        node.set_route(f"{address}/32", device)
        Path(f"/proc/sys/net/ipv4/conf/{device}/proxy_arp").write_text("1")
        # By default the kernel delays proxy ARP replies by up to 0.8 s.
        Path(f"/proc/sys/net/ipv4/neigh/{device}/proxy_delay").write_text("0")
    with kernel.netlink(pod_netns) as pod:
        pod.set_up(POD_DEVICE, IPv4Interface(address))
        pod.set_route(f"{_GATEWAY}/32", POD_DEVICE)
        pod.set_route("default", POD_DEVICE, _GATEWAY)
