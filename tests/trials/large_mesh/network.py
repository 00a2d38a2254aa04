"""One router, a network namespace for each pod, and a relay that delays the packets between regions.

Usage, in the router's namespace: `python -m tests.trials.large_mesh.network` runs the relay.
"""

import fcntl
import os
import select
import struct
import subprocess
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import permutations
from pathlib import Path

from meshproof.lab.runtime import kernel
from tests.trials.large_mesh.objects import HOST, REGIONS

ROUND_TRIP_S = 0.06
DEVICE = "wan"

_TICK_S = 0.001
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_IFF_TUN_NO_PI_VNET_HDR, _TUN_F_CSUM_TSO4 = 0x5001, 0x03
_MAX_PACKET = (1 << 16) + 10
"""The size in bytes of the largest packet, with its struct virtio_net_hdr."""

# Only Services need connection tracking. Real nodes would each have a table of their own.
_RULES = f"""
table ip mesh {{
    chain raw {{
        type filter hook prerouting priority raw
        iifname {DEVICE} notrack
        ip protocol icmp notrack
        tcp dport 20258 notrack
        tcp sport 20258 notrack
        udp dport 20257 notrack
        udp sport 20257 notrack
    }}
    chain services {{ type nat hook prerouting priority dstnat; }}
    chain faults {{ type filter hook forward priority filter; }}
}}
"""

_SYSCTLS = {
    "ipv4/ip_forward": 1,
    "ipv4/icmp_ratemask": 0,
    "ipv4/conf/all/rp_filter": 0,
    "ipv4/conf/default/rp_filter": 0,
    "ipv6/conf/default/disable_ipv6": 1,
}


def namespace_of(address: str) -> Path:
    """Return the mount point of a pod's network namespace."""
    return Path("/run/netns", address)


def device_of(address: str) -> str:
    """Return the name of the router's veth interface to the pod with this address."""
    return f"v{address}"


def set_up_router() -> None:
    """Set up this network namespace as the mesh's router, which sends inter-region packets to the delay relay."""
    for name, value in _SYSCTLS.items():
        Path("/proc/sys/net", name).write_text(str(value))
    _run(["nft", "--file", "-"], _RULES)
    _ip(
        "link set lo up",
        f"address add {HOST}/14 dev lo",
        f"tuntap add {DEVICE} mode tun vnet_hdr",
        f"link set {DEVICE} up txqueuelen 30000",
        f"route add default dev {DEVICE} table 9",
        f"rule add pref 1 iif {DEVICE} table main",
        *(f"rule add pref 2 from {a.pod_cidr} to {b.pod_cidr} table 9" for a, b in permutations(REGIONS, 2)),
    )


def add_pod(address: str) -> None:
    """Create a pod's network namespace, with a veth to the router and routes, unless the namespace exists."""
    if namespace_of(address).exists():
        return
    device, enter = device_of(address), ("nsenter", f"--net={namespace_of(address)}")
    _ip(
        f"netns add {address}",
        f"link add {device} up type veth peer eth0 netns {address}",
        f"route add {address} dev {device}",
    )
    _run([*enter, "tee", "/proc/sys/net/ipv4/ping_group_range"], "0 2147483647")
    _ip(
        "link set lo up",
        "link set eth0 up",
        f"address add {address} dev eth0",
        f"route add default via {HOST} dev eth0 onlink",
        enter=enter,
    )


def delete_pod(address: str) -> None:
    """Delete the namespace of a pod address, and with it the route."""
    _ip(f"link delete {device_of(address)}", f"netns delete {address}")


def add_service(address: str, backends: Sequence[str]) -> None:
    """Send the connections to a ClusterIP to its backends in turn."""
    choices = ", ".join(f"{index}: {backend}" for index, backend in enumerate(backends))
    target = f"numgen inc mod {len(backends)} map {{ {choices} }}"
    _run(["nft", "--file", "-"], f"insert rule ip mesh services ip daddr {address} dnat to {target}")


def _ip(*commands: str, enter: Sequence[str] = ()) -> None:
    _run([*enter, "ip", "-batch", "-"], "\n".join(commands))


def _run(argv: Sequence[str], stdin: str) -> None:
    subprocess.run(argv, input=f"{stdin}\n", text=True, stdout=subprocess.DEVNULL, check=True)


def relay() -> None:
    """Delay each packet of the TUN device by half a round trip and write it back, forever. Many kernels lack netem.

    This one process serves all regions, and shares the host's cores with hundreds of agents. It raises its priority,
    because it would otherwise lag, and the TUN device would drop packets that a real network would not. Segmentation
    offload reduces the number of packets that the process handles.
    """
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH", DEVICE.encode(), _IFF_TUN_NO_PI_VNET_HDR))
    fcntl.ioctl(tun, _TUNSETOFFLOAD, _TUN_F_CSUM_TSO4)
    kernel.schedule_first()
    queue: deque[tuple[float, bytes]] = deque()
    while True:
        if queue:
            time.sleep(_TICK_S)
        else:
            select.select([tun], [], [])
        now = time.monotonic()
        with suppress(BlockingIOError):
            while True:
                queue.append((now + ROUND_TRIP_S / 2, os.read(tun, _MAX_PACKET)))
        while queue and queue[0][0] <= now:
            os.write(tun, queue.popleft()[1])


if __name__ == "__main__":
    relay()
