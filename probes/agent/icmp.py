"""Probe reachability with ICMP and ICMPv6 echo requests (RFC 792, RFC 4443)."""

from __future__ import annotations

import socket
import struct
from typing import Any

from meshproof.probes.agent.datagrams import TOKEN, DatagramBatch
from meshproof.probes.agent.linux import IP_RECVTTL, IP_TTL
from meshproof.probes.agent.outcomes import ICMP_ECHO, ICMP_ECHO_REPLY, ICMPV6_ECHO, ICMPV6_ECHO_REPLY, OPEN


class IcmpBatch(DatagramBatch):
    """ICMP echo probes."""

    raw = False
    identifier = 0

    def make_socket(self) -> socket.socket:
        """Create a ping socket if `ping_group_range` allows it, otherwise a raw socket (CAP_NET_RAW)."""
        protocol = socket.IPPROTO_ICMPV6 if self.ipv6 else socket.IPPROTO_ICMP
        try:
            sock = socket.socket(self.family, socket.SOCK_DGRAM, protocol)
        except PermissionError:
            sock = socket.socket(self.family, socket.SOCK_RAW, protocol)
            self.raw = True
            self.identifier = struct.unpack("!H", self.nonce[:2])[0]
        option = (socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT) if self.ipv6 else (socket.IPPROTO_IP, IP_RECVTTL)
        sock.setsockopt(*option, 1)
        return sock

    def build(self, index: int, attempt: int) -> bytes:
        """Build an echo request with the probe index as sequence number."""
        body = self.body(index, attempt)
        header = struct.pack("!BBHHH", ICMPV6_ECHO if self.ipv6 else ICMP_ECHO, 0, 0, self.identifier, index & 0xFFFF)
        if self.ipv6:
            return header + body  # the kernel computes the checksum, which covers the addresses
        return header[:2] + struct.pack("!H", checksum(header + body)) + header[4:] + body

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Return (probe index, attempt, OPEN, {"ttl": TTL}) for an echo reply to this batch; otherwise None."""
        if self.raw and not self.ipv6:
            data = data[(data[0] & 15) * 4 :]
        if len(data) < 8 + TOKEN.size or data[0] != (ICMPV6_ECHO_REPLY if self.ipv6 else ICMP_ECHO_REPLY):
            return None
        nonce, index, attempt = TOKEN.unpack_from(data, 8)
        if nonce != self.nonce:
            return None
        ttl = None
        for level, kind, value in ancillary:
            if (level, kind) in ((socket.IPPROTO_IP, IP_TTL), (socket.IPPROTO_IPV6, socket.IPV6_HOPLIMIT)):
                ttl = struct.unpack("=i", value)[0]
        return index, attempt, OPEN, {"ttl": ttl}

    def match_quote(self, quoted: bytes, address: Any) -> int | None:
        """Return the index of the probe that an ICMP error quotes, by its sequence number; None if none matches.

        The sequence number is within the 8 bytes that every ICMP error quotes.
        """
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
