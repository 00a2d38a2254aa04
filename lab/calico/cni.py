"""Simulate Calico's CNI plugin: assign a pod IP from the node's IPAM blocks and create the veth pair."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from hashlib import sha1, sha256
from ipaddress import IPv4Address
from pathlib import Path

from meshproof.lab.calico.ipam import AllocationOwner, Ipam
from meshproof.lab.kube.client import KubeObject
from meshproof.lab.runtime import kernel, netns

ADDRESSES_ANNOTATION = "cni.projectcalico.org/ipAddrs"
POD_DEVICE = "eth0"
_GATEWAY = IPv4Address("169.254.1.1")
_HOST_SIDE_MAC = "ee:ee:ee:ee:ee:ee"

Admit = Callable[[KubeObject, IPv4Address], Awaitable[None]]
"""Waits until policy is programmed for a new pod with the given IP."""


class CalicoPodNetwork:
    """The CNI plugin of one cluster, called by its kubelets.

    Args:
        nodes: network namespace by node name.
        ipam: the cluster's IP allocator.
        mtu: returns the MTU for a new pod.
        admit: waits until a new pod's policy is programmed.
    """

    def __init__(self, nodes: Mapping[str, str], ipam: Ipam, mtu: Callable[[], int], admit: Admit) -> None:
        self._nodes = nodes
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
        await asyncio.to_thread(create_veth, self._nodes[owner.node], netns, device_name(pod), address, self._mtu())
        return address

    async def detach(self, pod: KubeObject, netns: str) -> None:
        """Delete the pod's veth pair and release its IP."""
        owner = _owner(pod)
        await asyncio.to_thread(
            kernel.delete_if_present, "ip", self._nodes[owner.node], [f"link del {device_name(pod)}"]
        )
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
    """Create the veth pair and the pod's default route, through a link-local gateway served by proxy ARP.

    Raises:
        KernelError: an `ip` command failed.
    """
    pair = f"link add {device} address {_HOST_SIDE_MAC} mtu {mtu} type veth peer name {POD_DEVICE}"
    kernel.ip(
        node_netns,
        [
            f"{pair} mtu {mtu} netns {pod_netns}",
            f"link set {device} up",
            f"route add {address}/32 dev {device} scope link",
        ],
    )
    with netns.inside(node_netns):
        Path(f"/proc/sys/net/ipv4/conf/{device}/proxy_arp").write_text("1")
        # By default the kernel delays proxy ARP replies by up to 0.8 s.
        Path(f"/proc/sys/net/ipv4/neigh/{device}/proxy_delay").write_text("0")
    kernel.ip(
        pod_netns,
        [
            f"address add {address}/32 dev {POD_DEVICE}",
            f"link set {POD_DEVICE} up",
            f"route add {_GATEWAY} dev {POD_DEVICE} scope link",
            f"route add default via {_GATEWAY} dev {POD_DEVICE}",
        ],
    )
