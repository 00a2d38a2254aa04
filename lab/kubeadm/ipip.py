"""Provide `tunl0` on the nodes: the kernel's IP-in-IP device (RFC 2003) or, without that module, a TUN relay.

Usage, inside the lab: `python -m meshproof.lab.kubeadm.ipip NETNS...`.

The relay sends real IP-in-IP through a raw socket, so routes, filters and captures are those of the kernel's device.
Unlike it, the relay uses only the first next hop of a route, and does not report a lower path MTU to the sender.
"""

import fcntl
import os
import select
import signal
import socket
import struct
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from meshproof.lab.runtime import kernel, netns

DEVICE = "tunl0"
_TUNSETIFF, _TUNSETLINK, _IFF_TUN_NO_PI, _ARPHRD_TUNNEL = 0x400454CA, 0x400454CD, 0x1001, 768
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE, _RTMGRP_IPV4_ROUTE = 32, 33, 0x40
_IP_MTU_DISCOVER, _PMTUDISC_DONT, _PMTUDISC_DO = 10, 0, 2
_DONT_FRAGMENT = 0x40
_MAX_PACKET, _BUFFER_BYTES = 1 << 16, 1 << 24


def next_hops(table: str) -> Callable[[bytes], str | None]:
    """Return a function that maps a packed destination IP to its tunnel endpoint, or to None if it has no route.

    The endpoint is the gateway of the longest matching route through `tunl0` in `table`, the text of /proc/net/route.
    """
    rows = (line.split() for line in table.splitlines())
    routes = [(int(row[1], 16), int(row[7], 16), int(row[2], 16)) for row in rows if row[0] == DEVICE]
    routes.sort(key=lambda route: -route[1].bit_count())

    @lru_cache(maxsize=4096)
    def lookup(destination: bytes) -> str | None:
        address = int.from_bytes(destination, sys.byteorder)
        gateways = (gateway for prefix, mask, gateway in routes if address & mask == prefix)
        return next((socket.inet_ntoa(gateway.to_bytes(4, sys.byteorder)) for gateway in gateways), None)

    return lookup


class _Relay:
    """The TUN device and raw socket of one node. Its handlers raise OSError if a packet is dropped."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._next_hop = next_hops("")
        with netns.inside(namespace):
            self._tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(self._tun, _TUNSETIFF, struct.pack("16sH", DEVICE.encode(), _IFF_TUN_NO_PI))
            fcntl.ioctl(self._tun, _TUNSETLINK, _ARPHRD_TUNNEL)
            self._raw = socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_IPIP)
            self._routes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
        self._routes.bind((0, _RTMGRP_IPV4_ROUTE))
        # The queues hold a burst of probes. Packets that wait at a peering still count against the send buffer.
        with kernel.netlink(namespace) as net:
            net.ip.link("set", index=socket.if_nametoindex(DEVICE), txqlen=20000)
        for option in (_SO_SNDBUFFORCE, _SO_RCVBUFFORCE):
            self._raw.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
        self.handlers = {
            self._tun: self._encapsulate,
            self._raw.fileno(): self._decapsulate,
            self._routes.fileno(): self._read_routes,
        }

    def _encapsulate(self) -> None:
        packet = os.read(self._tun, _MAX_PACKET)
        if packet[0] >> 4 == 4 and (gateway := self._next_hop(packet[16:20])):
            # The outer header inherits DF (RFC 2003, section 3.1).
            discovery = _PMTUDISC_DO if packet[6] & _DONT_FRAGMENT else _PMTUDISC_DONT
            self._raw.setsockopt(socket.SOL_IP, _IP_MTU_DISCOVER, discovery)
            # So does the TTL on the kernel's tunl0, which `ip tunnel` shows as "ttl inherit".
            self._raw.setsockopt(socket.SOL_IP, socket.IP_TTL, packet[8])
            self._raw.sendto(packet, (gateway, 0))

    def _decapsulate(self) -> None:
        packet = self._raw.recv(_MAX_PACKET)
        os.write(self._tun, packet[(packet[0] & 15) * 4 :])

    def _read_routes(self) -> None:
        with suppress(OSError):  # ENOBUFS: notifications were lost
            self._routes.recv(_MAX_PACKET)
        with netns.inside(self._namespace):
            self._next_hop = next_hops(Path("/proc/thread-self/net/route").read_text())


def _has_kernel_device(namespace: str) -> bool:
    """Return whether the kernel supports IP-in-IP, by creating and deleting a tunnel in a network namespace.

    As a side effect, this loads the `ipip` module, which adds `tunl0` to every network namespace.
    """
    try:
        with kernel.netlink(namespace) as net:
            net.ip.link("add", ifname="ipip0", kind="ipip", ipip_remote="192.0.2.1")
            net.ip.link("del", index=socket.if_nametoindex("ipip0"))
            socket.if_nametoindex(DEVICE)
    except kernel.KernelError:
        return False
    return True


def main(namespaces: Sequence[str]) -> None:
    """Relay IP-in-IP for `tunl0` in these network namespaces until the lab stops; idle if the kernel has IP-in-IP."""
    if _has_kernel_device(namespaces[0]):
        signal.pause()
        return
    handlers = {fd: handler for namespace in namespaces for fd, handler in _Relay(namespace).handlers.items()}
    kernel.schedule_first()
    poller = select.epoll()
    for fd in handlers:
        poller.register(fd, select.EPOLLIN)
    while True:
        for fd, _ in poller.poll():
            try:
                handlers[fd]()
            except OSError:
                continue


if __name__ == "__main__":
    main(sys.argv[1:])
