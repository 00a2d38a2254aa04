"""Probe reachability with UDP echo, optionally with fragmented datagrams."""

from __future__ import annotations

import socket
from typing import Any

from meshproof.probes.agent.batch import EventLoop
from meshproof.probes.agent.datagrams import TOKEN, DatagramBatch
from meshproof.probes.agent.linux import IP_MTU, IP_MTU_DISCOVER, IP_PMTUDISC_DONT, IPV6_MTU
from meshproof.probes.agent.outcomes import OPEN
from meshproof.probes.agent.protocols import check_greeting


class UdpBatch(DatagramBatch):
    """UDP probes of an agent's listener."""

    def build(self, index: int, attempt: int) -> bytes:
        """Return the UDP payload of one probe attempt."""
        return self.body(index, attempt)

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Return (probe index, attempt, outcome, columns) for a listener's reply; None for an unrelated datagram."""
        greeting, newline, body = data.partition(b"\n")
        if not newline or len(body) < TOKEN.size:
            return None
        nonce, index, attempt = TOKEN.unpack_from(body)
        if nonce != self.nonce or index >= len(self.targets):
            return None
        outcome, columns = check_greeting(greeting, self.targets[index][2])
        return index, attempt, outcome, columns

    def match_quote(self, quoted: bytes, address: Any) -> int | None:
        """Return the index of the probe that an ICMP error quotes, by its token or else its destination; or None."""
        if len(quoted) >= TOKEN.size:
            nonce, index, _attempt = TOKEN.unpack_from(quoted)
            if nonce == self.nonce and index < len(self.targets):
                return int(index)
        return self.find_pending(address)


class AnyReplyBatch(UdpBatch):
    """UDP probes of a server that is not an agent's listener: any reply counts as open."""

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Return (probe index, latest attempt, OPEN, {}) for any datagram from a pending probe's target; else None."""
        index = self.find_pending(self.sender)
        return None if index is None else (index, len(self.sent[index]) - 1, OPEN, {})


FRAGMENTED_SIZE, JUMBO_MTU = 4000, 9216  # bytes


class UdpFragmentBatch(UdpBatch):
    """Fragmented UDP probes. Only the first fragment carries the port that a filter matches."""

    def open(self, loop: EventLoop) -> None:
        """Open the socket with DF cleared."""
        super().open(loop)
        self.sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)

    def build(self, index: int, attempt: int) -> bytes:
        """Return a probe's UDP payload: its token, padded so that the packet exceeds the route's MTU."""
        return self.body(index, attempt).ljust(max(FRAGMENTED_SIZE, min(self.route_mtu(index), JUMBO_MTU)), b".")

    def route_mtu(self, index: int) -> int:
        """Return the MTU towards a target in bytes; 0 without a route."""
        with self.make_socket() as sock:
            if sock.connect_ex(tuple(self.targets[index][:2])):
                return 0
            option = (socket.IPPROTO_IPV6, IPV6_MTU) if self.ipv6 else (socket.IPPROTO_IP, IP_MTU)
            return sock.getsockopt(*option)
