"""Socket limits and IPv4 TCP connections."""

from __future__ import annotations

import socket

CONTROL_TIMEOUT = 2.0
BUFFER = 1 << 16


def connect(address: str, port: int, timeout: float) -> socket.socket:
    """Open a TCP connection; the timeout also applies to later I/O. Raises OSError."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        sock.settimeout(timeout)
        sock.connect((address, port))
    except BaseException:
        sock.close()
        raise
    return sock
