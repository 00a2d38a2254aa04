"""Socket limits, address families and TCP connections."""

from __future__ import annotations

import errno
import socket

from meshproof.probes.agent.linux import IP_RECVERR, IPV6_RECVERR, SO_TXREHASH

CONTROL_TIMEOUT = 2.0
BUFFER = 1 << 16
MAX_MSS = 32767  # the limit of TCP_MAXSEG
PROTOCOLS = "/proc/net/protocols"


def require_protocol(name: str) -> None:
    """Raise OSError unless the protocol `name` ("SCTP" or "PACKET") is built into the kernel or already loaded.

    socket(2) would load its module, even for an unprivileged process, and nothing would unload it.
    """
    with open(PROTOCOLS, encoding="ascii") as rows:
        if not any(row.startswith(name + " ") for row in rows):
            raise OSError(errno.EPROTONOSUPPORT, "the node's kernel has not loaded the protocol %s" % name)


def family_of(address: str) -> int:
    """Return the socket family of an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def enable_error_queue(sock: socket.socket, family: int) -> None:
    """Queue the ICMP or ICMPv6 errors of a socket, with their senders."""
    if family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_RECVERR, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)


def hold_path(sock: socket.socket) -> bool:
    """Keep a TCP socket on one ECMP path by fixing its flow hash; return False if unsupported (before Linux 5.18).

    UDP tunnels derive the outer source port from this hash, and not from the inner ports. By default, every
    retransmission timeout draws a new hash, which moves the connection off a dead ECMP path.
    """
    try:
        sock.setsockopt(socket.SOL_SOCKET, SO_TXREHASH, 0)
    except OSError:
        return False
    return True


def connect(address: str, port: int, timeout: float, mss: int = 0) -> socket.socket:
    """Open a TCP connection, optionally with a lower MSS. The timeout also applies to later I/O. Raises OSError."""
    sock = socket.socket(family_of(address), socket.SOCK_STREAM)
    try:
        sock.settimeout(timeout)
        if 0 < mss <= MAX_MSS:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, mss)
        sock.connect((address, port))
    except BaseException:
        sock.close()
        raise
    return sock
