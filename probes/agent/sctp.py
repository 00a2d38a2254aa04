"""Probe reachability with SCTP associations."""

from __future__ import annotations

import socket
import time
from typing import Any

from meshproof.probes.agent.linux import SCTP
from meshproof.probes.agent.sockets import require_protocol
from meshproof.probes.agent.tcp import TcpBatch


class SctpBatch(TcpBatch):
    """Probes over one-to-one SCTP sockets (RFC 6458), which behave like TCP sockets."""

    def create_socket(self, family: int) -> socket.socket:
        """Return a non-blocking socket. Raises OSError if the kernel has not loaded SCTP."""
        require_protocol("SCTP")
        return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK, SCTP)

    def succeed(self, fd: int, outcome: str, columns: dict[str, Any]) -> None:
        """Record the outcome with the elapsed time as RTT, since TCP_INFO is unavailable."""
        self.close_probe(fd, outcome, rtt=time.monotonic() - self.in_flight[fd][2], sends=1, **columns)
