"""Run a TCP connect scan of one address."""

from __future__ import annotations

import errno
import resource
import select
import socket
import time
from typing import Any

from meshproof.probes.agent.linux import RESET_ON_CLOSE
from meshproof.probes.agent.sockets import family_of
from meshproof.probes.messages import PortScanRequest, PortScanResult

RESERVED_FDS = 64


def port_scan(operation: PortScanRequest, deadline: float) -> PortScanResult:
    """Scan `ports`, [[first, last], ...], of `address`, `window` at a time, each with `timeout`.

    Returns the ports `reached` (accepted or refused) and `undecided` (local error or deadline). `TcpBatch` is too slow
    for 65,535 ports.
    """
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    window = max(1, min(operation["window"], limit - RESERVED_FDS))
    ports = (port for first, last in operation["ports"] for port in range(first, last + 1))
    address, timeout = operation["address"], operation["timeout"]
    poll = select.epoll()
    in_flight: dict[int, tuple[Any, int, float]] = {}
    reached: list[int] = []
    undecided: list[int] = []
    started = time.monotonic()
    more = True
    try:
        while (more or in_flight) and time.monotonic() < deadline:
            # Limit the burst, so that it does not overflow queues on the path.
            for _ in range(min(512, window - len(in_flight))):
                port = next(ports, 0)
                if not port:
                    more = False
                    break
                sock = socket.socket(family_of(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
                code = sock.connect_ex((address, port))
                if code == errno.EINPROGRESS:
                    in_flight[sock.fileno()] = sock, port, time.monotonic()
                    poll.register(sock.fileno(), select.EPOLLOUT)
                    continue
                (reached if code in (0, errno.ECONNREFUSED) else undecided).append(port)
                sock.close()
            full = not more or len(in_flight) >= window
            # Read the clock first: a response that arrives while the process is descheduled is not a timeout.
            cutoff = time.monotonic() - timeout
            for fd, _mask in poll.poll(0.02 if full else 0, window):
                sock, port, _launched = in_flight.pop(fd)
                code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if code in (0, errno.ECONNREFUSED, errno.ECONNRESET):
                    reached.append(port)
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
                sock.close()
            while in_flight:
                fd, (sock, _port, launched) = next(iter(in_flight.items()))
                if launched > cutoff:
                    break
                del in_flight[fd]
                sock.close()
        undecided += [port for _sock, port, _launched in in_flight.values()]
        undecided += ports
    finally:
        for sock, _port, _launched in in_flight.values():
            sock.close()
        poll.close()
    return {"reached": sorted(reached), "undecided": sorted(undecided), "seconds": time.monotonic() - started}
