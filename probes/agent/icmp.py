"""Probe reachability with ICMP echo requests (RFC 792)."""

from __future__ import annotations

import socket
import struct
from typing import Any

from probes.agent.datagrams import TOKEN, DatagramBatch
from probes.agent.linux import IP_RECVTTL, IP_TTL
from probes.agent.outcomes import ICMP_ECHO, ICMP_ECHO_REPLY, OPEN


class IcmpBatch(DatagramBatch):
    """ICMP echo probes."""

    raw = False
    identifier = 0

    def make_socket(self) -> socket.socket:
        """Create a ping socket if `ping_group_range` allows it, otherwise a raw socket (CAP_NET_RAW)."""
        try:
            sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP)
        except PermissionError:
            sock = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
            self.raw = True
            self.identifier = struct.unpack("!H", self.nonce[:2])[0]
        sock.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)
        return sock

    def build(self, index: int, attempt: int) -> bytes:
        """Build an echo request with the probe index as sequence number."""
        body = self.body(index, attempt)
        header = struct.pack("!BBHHH", ICMP_ECHO, 0, 0, self.identifier, index & 0xFFFF)
        return header[:2] + struct.pack("!H", checksum(header + body)) + header[4:] + body

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Parse an echo reply that carries this batch's nonce."""
        if self.raw:
            data = data[(data[0] & 15) * 4 :]
        if len(data) < 8 + TOKEN.size or data[0] != ICMP_ECHO_REPLY:
            return None
        nonce, index, attempt = TOKEN.unpack_from(data, 8)
        if nonce != self.nonce:
            return None
        ttl = None
        for level, kind, value in ancillary:
            if level == socket.IPPROTO_IP and kind == IP_TTL:
                ttl = struct.unpack("=i", value)[0]
        return index, attempt, OPEN, {"ttl": ttl}

    def match_quote(self, quoted: bytes, address: Any) -> int | None:
        """Match by sequence number, which is within the 8 bytes that every ICMP error quotes."""
        if len(quoted) < 8:
            return None
        identifier, index = struct.unpack_from("!HH", quoted, 4)
        in_batch = (not self.raw or identifier == self.identifier) and index < len(self.targets)
        return index if in_batch and self.targets[index][0] == address[0] else None


def checksum(data: bytes) -> int:
    """Compute the Internet checksum (RFC 1071)."""
    if len(data) % 2:
        data += b"\0"
    total: int = sum(struct.unpack("!%dH" % (len(data) // 2), data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
