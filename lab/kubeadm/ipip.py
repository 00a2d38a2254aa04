#!/usr/bin/python3 -IS
"""Provide `tunl0` on a node: the kernel's IP-in-IP device (RFC 2003) or, without that module, a TUN relay.

The relay sends real IP-in-IP through a raw socket, so routes, filters and captures are those of the kernel's device.
Unlike it, the relay uses only the first next hop of a route, and does not report a lower path MTU to the sender.

This script runs on the node, so it uses only the standard library.
"""

import fcntl
import os
import select
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

DEVICE = "tunl0"
_TUNSETIFF, _TUNSETLINK, _IFF_TUN_NO_PI, _ARPHRD_TUNNEL = 0x400454CA, 0x400454CD, 0x1001, 768
_SO_RCVBUFFORCE, _RTMGRP_IPV4_ROUTE = 33, 0x40
_IP_MTU_DISCOVER, _PMTUDISC_DONT, _PMTUDISC_DO = 10, 0, 2
_HEADER_BYTES, _DONT_FRAGMENT = 20, 0x40
_BURST = 64
"""Packets in one direction before the other is served."""


def next_hops(table: str) -> Callable[[bytes], str | None]:
    """Return a longest prefix match over the routes through `tunl0` in `table`, the text of /proc/net/route.

    The function maps a packed destination address to the gateway, which is the outer destination.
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


def _has_kernel_device() -> bool:
    """Creating any tunnel loads the module, which adds `tunl0` to every network namespace."""
    create = f"ip link add ipip0 type ipip remote 192.0.2.1 && ip link del ipip0 && ip link show {DEVICE}"
    return subprocess.run(["sh", "-c", create], capture_output=True, check=False).returncode == 0


def _encapsulate(tun: int, raw: socket.socket, next_hop: Callable[[bytes], str | None]) -> None:
    for _ in range(_BURST):
        packet = os.read(tun, 65536)
        if packet[0] >> 4 == 4 and (gateway := next_hop(packet[16:20])):
            # The outer header inherits DF (RFC 2003, section 3.1).
            discovery = _PMTUDISC_DO if packet[6] & _DONT_FRAGMENT else _PMTUDISC_DONT
            raw.setsockopt(socket.SOL_IP, _IP_MTU_DISCOVER, discovery)
            raw.sendto(packet, (gateway, 0))


def _decapsulate(tun: int, raw: socket.socket) -> None:
    for _ in range(_BURST):
        packet = raw.recv(65536)
        if len(inner := packet[(packet[0] & 15) * 4 :]) >= _HEADER_BYTES:
            os.write(tun, inner)


def _relay() -> None:
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH", DEVICE.encode(), _IFF_TUN_NO_PI))
    fcntl.ioctl(tun, _TUNSETLINK, _ARPHRD_TUNNEL)
    # Both queues must hold a burst of probes while the relay waits for a CPU.
    subprocess.run(["ip", "link", "set", DEVICE, "txqueuelen", "20000"], check=True)
    raw = socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_IPIP)
    raw.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 24)
    changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    changes.bind((0, _RTMGRP_IPV4_ROUTE))
    next_hop = next_hops("")
    while True:
        readable = select.select([changes.fileno(), tun, raw.fileno()], [], [])[0]
        # An OSError is an empty queue or a dropped packet.
        if changes.fileno() in readable:
            with suppress(OSError):
                changes.recv(65536)
            next_hop = next_hops(Path("/proc/net/route").read_text())
        if tun in readable:
            with suppress(OSError):
                _encapsulate(tun, raw, next_hop)
        if raw.fileno() in readable:
            with suppress(OSError):
                _decapsulate(tun, raw)


if __name__ == "__main__":
    if _has_kernel_device():
        signal.pause()
    else:
        _relay()
