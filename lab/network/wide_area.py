"""Carry the peerings of a wide-area lab: a relay that delays frames between two TAP devices. Many kernels lack netem.

Usage, inside the lab: `python -m meshproof.lab.network.wide_area FOLDER`.

Like a cloud's backbone, it hashes each flow onto one of several paths of different length, and keeps the order of the
packets on a path. It sees only outer headers, so all IP-in-IP packets from one node to another take the same path.
"""

import fcntl
import heapq
import os
import random
import select
import socket
import struct
import sys
import time
import zlib
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path

from meshproof.lab.runtime import kernel, netns
from meshproof.lab.runtime.paths import LabFolder

PATH_DELAYS = (0.030, 0.031, 0.032, 0.034)
"""The one-way delay of each path, in seconds."""
JITTER = 0.001
"""The maximum of a further, random delay in seconds."""

_TUNSETIFF, _IFF_TAP_NO_PI = 0x400454CA, 0x1002
_IPV4, _ETHERNET_HEADER, _MAX_FRAME = b"\x08\x00", 14, 1 << 16
_FRAGMENT_BITS = 0x3FFF


def path_of(frame: bytes) -> int:
    """Return the index in `PATH_DELAYS` for an Ethernet frame: a hash of IPs, protocol and, if unfragmented, ports."""
    if frame[12:14] != _IPV4:
        return 0
    packet = frame[_ETHERNET_HEADER : _ETHERNET_HEADER + 64]
    flow, payload = packet[9:10] + packet[12:20], (packet[0] & 15) * 4
    whole = not int.from_bytes(packet[6:8], "big") & _FRAGMENT_BITS
    if whole and packet[9] in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
        flow += packet[payload : payload + 4]
    return zlib.crc32(flow) % len(PATH_DELAYS)


def attach(namespace: str, device: str) -> int:
    """Return a non-blocking file descriptor for a TAP device. Raises OSError."""
    with netns.inside(namespace):
        tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH", device.encode(), _IFF_TAP_NO_PI))
    return tap


def relay(peers: Mapping[int, int]) -> None:
    """Copy Ethernet frames from each TAP file descriptor to its peer, with a wide-area delay and jitter, forever."""
    queue: list[tuple[float, int, int, bytes]] = []
    last: dict[tuple[int, int], float] = {}
    order = count()
    while True:
        wait = max(0.0, queue[0][0] - time.monotonic()) if queue else None
        for tap in select.select(list(peers), [], [], wait)[0]:
            frame = os.read(tap, _MAX_FRAME)
            path = path_of(frame)
            due = time.monotonic() + PATH_DELAYS[path] + random.uniform(0, JITTER)  # noqa: S311 - not a secret
            last[tap, path] = max(due, last.get((tap, path), 0.0))
            heapq.heappush(queue, (last[tap, path], next(order), peers[tap], frame))
        while queue and queue[0][0] <= time.monotonic():
            with suppress(OSError):  # the device is down
                os.write(*heapq.heappop(queue)[2:])


def main(folder: str) -> None:
    """Relay the traffic of all VPC peerings with a wide-area delay until the lab stops."""
    topology = LabFolder(Path(folder)).topology()
    peers: dict[int, int] = {}
    for peering in topology.peerings:
        a, b = (
            attach(topology.region(here).router, there)
            for here, there in ((peering.a, peering.b), (peering.b, peering.a))
        )
        peers |= {a: b, b: a}
    kernel.schedule_first()
    relay(peers)


if __name__ == "__main__":
    main(sys.argv[1])
