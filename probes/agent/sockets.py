"""Socket limits, address families and TCP connections."""

from __future__ import annotations

import socket

from probes.agent.linux import IP_RECVERR, IPV6_RECVERR

CONTROL_TIMEOUT = 2.0
BUFFER = 1 << 16


def family_of(address: str) -> int:
    """Return the socket family of an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def enable_error_queue(sock: socket.socket, family: int) -> None:
    """Queue the ICMP or ICMPv6 errors of a socket, with their senders."""
    if family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_RECVERR, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)


def connect(address: str, port: int, timeout: float) -> socket.socket:
    """Open a TCP connection; the timeout also applies to later I/O. Raises OSError."""
    sock = socket.socket(family_of(address), socket.SOCK_STREAM)
    try:
        sock.settimeout(timeout)
        sock.connect((address, port))
    except BaseException:
        sock.close()
        raise
    return sock
