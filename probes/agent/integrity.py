"""Compare the two ends of a transfer: its payload, and the TCP options that each end offered and got."""

from __future__ import annotations

import socket
import struct

from meshproof.probes.agent.sysctl import read_files

CHUNK = 1 << 18  # bytes; the most that is sent or compared at once
PERIOD = 257  # a prime, so that data which is moved by a segment or a page differs too
PATTERN = bytes(n * 101 % PERIOD % 256 for n in range(PERIOD)) * (CHUNK // PERIOD + 2)
"""The payload of every transfer. A comparison with it is much faster than a checksum, and counts the differences."""

OPTION_SYSCTLS = ("tcp_timestamps", "tcp_sack", "tcp_window_scaling")  # in the order of the bits of tcpi_options
TCP_OPTIONS = struct.Struct("=5xBB9xI40xI20xI")  # tcpi_options, both window scales, snd_mss, pmtu, advmss
MAX_HEADERS = {socket.AF_INET: 52, socket.AF_INET6: 72}  # bytes of IP and TCP with timestamps
HANDSHAKE_FIELDS = ("offered", "agreed", "own_scale", "peer_scale", "own_mss", "mss")


def payload(offset: int, size: int) -> memoryview:
    """Return `size` bytes of a transfer's fixed test pattern from `offset` on, but at most `CHUNK`."""
    return memoryview(PATTERN)[offset % PERIOD :][: min(size, CHUNK)]


def count_changed(data: bytes, offset: int) -> int:
    """Return how many bytes of `data` differ from the transfer's test pattern, starting at `offset` in the pattern."""
    if PATTERN.startswith(data, offset % PERIOD):
        return 0
    difference = int.from_bytes(data, "big") ^ int.from_bytes(payload(offset, len(data)), "big")
    return len(data) - difference.to_bytes(len(data), "big").count(0)


def offered_options() -> int:
    """Return the bit mask of the TCP options (timestamps, SACK, window scaling) that the sysctls here enable.

    TCP_INFO has only the options that both ends agreed on.
    """
    values = read_files({"files": ["/proc/sys/net/ipv4/" + name for name in OPTION_SYSCTLS]}, 0)["contents"]
    return sum(1 << bit for bit, value in enumerate(values) if value and int(value))


def describe_handshake(sock: socket.socket, offered: int) -> bytes:
    """Return a line of numbers with a connection's TCP options, window scales and MSS: the `HANDSHAKE_FIELDS`."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_OPTIONS.size)
    agreed, scales, mss, path_mtu, advertised = TCP_OPTIONS.unpack(info)
    own_mss = max(0, min(advertised, path_mtu - MAX_HEADERS[sock.family]))
    return b"%d %d %d %d %d %d\n" % (offered, agreed, scales >> 4, scales & 15, own_mss, mss)


def parse_numbers(line: bytes, names: tuple[str, ...]) -> dict[str, int]:
    """Return a line's space-separated integers, keyed by `names` in order; {} if it is incomplete or damaged."""
    words = line.split()
    if len(words) != len(names) or not line.endswith(b"\n") or not all(word.isdigit() for word in words):
        return {}
    return {name: int(words[index]) for index, name in enumerate(names)}
