"""Run a paced TCP connect scan of one address."""

from __future__ import annotations

import errno
import resource
import select
import socket
import time
from collections import deque
from itertools import chain, islice
from typing import Iterable

from meshproof.probes.agent.linux import RESET_ON_CLOSE
from meshproof.probes.agent.outcomes import read_error_queue
from meshproof.probes.agent.sockets import enable_error_queue, family_of
from meshproof.probes.messages import PortScanRequest, PortScanResult

RESERVED_FDS = 64
BURST_INTERVAL = 0.02  # seconds
BURSTS_PER_CONTROL = 5


class Burst:
    """A port scan's connection attempts that started together. `attempts` has (socket, port) by file descriptor."""

    def __init__(self, attempts: dict[int, tuple[socket.socket, int]]) -> None:
        self.attempts = attempts
        self.sent = time.monotonic()
        self.poll = select.poll()
        for fd in attempts:
            self.poll.register(fd, select.POLLOUT)

    def take_answered(self) -> list[tuple[socket.socket, int]]:
        """Remove the connection attempts that have a response, and return the (socket, port) of each."""
        answered = [fd for fd, _mask in self.poll.poll(0)]
        for fd in answered:
            self.poll.unregister(fd)
        return [self.attempts.pop(fd) for fd in answered]


class PortScan:
    """The open connection attempts to an address, and the results so far.

    Creating and closing a socket costs more than its SYN, so one that got no response is used for another port.
    """

    def __init__(self, address: str, timeout: float) -> None:
        self.address, self.timeout = address, timeout
        self.bursts: deque[Burst] = deque()
        self.idle: list[socket.socket] = []
        self.accepted: list[int] = []
        self.reset: list[int] = []
        self.undecided: list[int] = []
        self.denied = 0

    def launch(self, ports: Iterable[int]) -> None:
        """Send a SYN to each port."""
        attempts = {}
        for port in ports:
            if sock := self.connect(port):
                attempts[sock.fileno()] = sock, port
            else:
                self.undecided.append(port)
        self.bursts.append(Burst(attempts))

    def connect(self, port: int) -> socket.socket | None:
        """Return a connecting socket; None after a local error."""
        if self.idle:
            sock = self.idle.pop()
            if sock.connect_ex((self.address, port)) == errno.EINPROGRESS:
                return sock
            sock.close()
        sock = socket.socket(family_of(self.address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        enable_error_queue(sock, family_of(self.address))
        # This delays the ACK of the handshake. If the reset comes first, the server's process sees no connection.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
        if sock.connect_ex((self.address, port)) in (0, errno.EINPROGRESS):
            return sock
        sock.close()
        return None

    def collect(self) -> None:
        """Record the responses to the newest burst of SYNs, and end the bursts that timed out or are fully answered."""
        # Read the clock first: a response that arrives while the process is descheduled is not a timeout.
        cutoff = time.monotonic() - self.timeout
        if self.bursts:
            self.record(self.bursts[-1])
        while self.bursts and (self.bursts[0].sent <= cutoff or not self.bursts[0].attempts):
            burst = self.bursts.popleft()
            self.record(burst)
            self.denied += len(burst.attempts)
            for sock, _port in burst.attempts.values():
                try:
                    sock.shutdown(socket.SHUT_RDWR)  # aborts the attempt without sending a packet
                    self.idle.append(sock)
                except OSError:
                    sock.close()

    def record(self, burst: Burst) -> None:
        """Record each answered port of a burst as accepted or reset, or count it as denied after an ICMP error.

        An ICMP error can have the errno of a reset, but only a filter or a router sends it.
        """
        for sock, port in burst.take_answered():
            code = None if read_error_queue(sock) else sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code == errno.ECONNREFUSED:
                self.reset.append(port)
            elif code in (0, errno.ECONNRESET, errno.EPIPE):
                self.accepted.append(port)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
            else:
                self.denied += 1
            sock.close()

    def close(self) -> None:
        """Close all sockets, and record the ports that have not yet responded as undecided."""
        for burst in self.bursts:
            self.record(burst)
            for sock, port in burst.attempts.values():
                self.undecided.append(port)
                sock.close()
        for sock in self.idle:
            sock.close()


def port_scan(operation: PortScanRequest, deadline: float) -> PortScanResult:
    """Scan `ports`, [[first, last], ...], of `address`: at most `rate` per second, each for `timeout` seconds.

    `control` is an [address, port] that must respond. It gets a SYN at the end of every fifth burst, where a full
    queue would drop it. `TcpBatch` is too slow for 65,535 ports.

    Returns the ports `reached` (accepted or reset), those `accepted`, and those `undecided` (local error or deadline);
    whether the scan `timed_out`; and the number of `controls`, of which `lost_controls` got no response.
    """
    window = max(1, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - RESERVED_FDS)
    size = max(1, min(window, int(operation["rate"] * BURST_INTERVAL)))
    ports = chain.from_iterable(range(first, last + 1) for first, last in operation["ports"])
    control_address, control_port = operation.get("control") or ("", 0)
    scan = PortScan(operation["address"], operation["timeout"])
    controls = PortScan(control_address, operation["timeout"])
    started, launched, burst = time.monotonic(), 0, list(islice(ports, size))
    try:
        while (burst or scan.bursts or controls.bursts) and time.monotonic() < deadline:
            # Lost time is not made up for: a larger burst could overflow the queues of a busy node.
            next_burst = time.monotonic() + size / operation["rate"]
            if burst and len(scan.bursts) < window // size:
                scan.launch(burst)
                if control_port and launched % BURSTS_PER_CONTROL == 0:
                    controls.launch([control_port])
                launched, burst = launched + 1, list(islice(ports, size))
            scan.collect()
            controls.collect()
            time.sleep(max(0.0, next_burst - time.monotonic()))
    finally:
        scan.close()
        controls.close()
    return {
        "reached": sorted(scan.accepted + scan.reset),
        "accepted": sorted(scan.accepted),
        "undecided": sorted([*scan.undecided, *burst, *ports]),
        "timed_out": bool(burst or scan.bursts),
        "controls": len(controls.accepted) + len(controls.reset) + controls.denied,
        "lost_controls": controls.denied,
        "seconds": time.monotonic() - started,
    }
