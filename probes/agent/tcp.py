"""Probe reachability and latency with concurrent non-blocking TCP connections."""

from __future__ import annotations

import errno
import select
import socket
import struct
import time
from typing import Any

from meshproof.probes.agent.batch import Batch
from meshproof.probes.agent.linux import RESET_ON_CLOSE
from meshproof.probes.agent.outcomes import (
    DROPPED,
    INCONCLUSIVE,
    OPEN,
    classify_errno,
    classify_icmp_error,
    read_error_queue,
)
from meshproof.probes.agent.protocols import ConnectOnly, Exchange
from meshproof.probes.agent.sockets import enable_error_queue, family_of
from meshproof.probes.messages import BatchSpec

RECV_SIZE = 1 << 11  # small, because each recv allocates a buffer of this size
MIN_SYN_TIMEOUT_US = 900_000  # the initial RTO of 1 s (RFC 6298), less the timers' error
TCP_HANDSHAKE = struct.Struct("68xI28xI")  # struct tcp_info: tcpi_rtt (µs), tcpi_total_retrans


class TcpBatch(Batch):
    """TCP probes with one connection each. Only the kernel retransmits, so `tries` has no effect."""

    def __init__(self, spec: BatchSpec, exchange: Exchange) -> None:
        super().__init__(spec)
        self.exchange = exchange
        self.spacing, self.next_launch = spec.get("spacing", 0.0), 0.0
        # By file descriptor, oldest first: all have the same timeout, so the first is the first to expire.
        self.in_flight: dict[int, tuple[int, socket.socket, float]] = {}
        self.received: dict[int, bytes] = {}

    def pump(self, now: float) -> float:
        """Expire timed-out connections, start new ones up to `window`, and return the next wake-up time."""
        while self.in_flight:
            fd, (index, _sock, started) = next(iter(self.in_flight.items()))
            if started + self.timeout > now:
                break
            if self.disturbed(index):
                self.disconnect(fd)
                self.launch(index)
            else:
                self.expire(fd)
        while self.launched < len(self.targets) and len(self.in_flight) < self.window and now >= self.next_launch:
            if not self.launch(self.launched):
                break
            self.launched += 1
            self.next_launch = now + self.spacing
        if not self.in_flight:
            return max(now, self.next_launch)
        return next(iter(self.in_flight.values()))[2] + self.timeout

    def create_socket(self, family: int) -> socket.socket:
        """Return a non-blocking socket. Raises OSError."""
        return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

    def launch(self, index: int) -> bool:
        """Start a connection. Return False if it must wait for a free file descriptor."""
        target = self.targets[index]
        family = family_of(target[0])
        try:
            sock = self.create_socket(family)
        except OSError as error:
            if self.in_flight:
                return False
            self.finish(index, INCONCLUSIVE, detail="socket: %s" % error.strerror)
            return True
        enable_error_queue(sock, family)
        try:
            self.prepare(sock)
        except OSError as error:
            sock.close()
            self.finish(index, INCONCLUSIVE, detail="source %s: %s" % (self.source, error.strerror))
            return True
        code = sock.connect_ex((target[0], target[1]))
        if code not in (0, errno.EINPROGRESS):
            outcome, detail = classify_errno(code)
            self.finish(index, outcome, detail="connect: %s" % detail)
            sock.close()
            return True
        mask = select.EPOLLIN | select.EPOLLOUT if self.exchange.sends_first else select.EPOLLIN
        self.in_flight[sock.fileno()] = (index, sock, time.monotonic())
        self.start_sample(index)
        self.loop.watch(sock, mask, self.on_event)
        return True

    def on_event(self, fd: int, mask: int) -> None:
        """Handle a socket error, a completed handshake or incoming data."""
        index, sock, _started = self.in_flight[fd]
        if mask & select.EPOLLERR:
            self.on_socket_error(fd)
            return
        if mask & select.EPOLLOUT:
            request = self.exchange.request(index, self.targets[index])
            if not request:
                self.succeed(fd, OPEN, {})
                return
            sock.send(request)
            self.loop.poll.modify(fd, select.EPOLLIN)
        if not mask & (select.EPOLLIN | select.EPOLLHUP):
            return
        try:
            data = sock.recv(RECV_SIZE)
        except BlockingIOError:
            return
        except OSError as error:
            outcome, detail = classify_errno(error.errno or 0)
            self.close_probe(fd, outcome, detail="after the connection was open: %s" % detail)
            return
        received = self.received.pop(fd, b"") + data
        reply = self.exchange.parse_reply(index, self.targets[index], received)
        if reply is not None:
            self.succeed(fd, *reply)
        elif data:
            self.received[fd] = received
        else:
            self.close_probe(fd, INCONCLUSIVE, detail="connected, but closed after %d bytes" % len(received))

    def on_socket_error(self, fd: int) -> None:
        """End the probe with the outcome of its ICMP error or, without one, of its errno."""
        index, sock, _started = self.in_flight[fd]
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        entry = read_error_queue(sock)
        icmp_error = entry[2] if entry else None
        if icmp_error:
            outcome, detail = classify_icmp_error(icmp_error, self.targets[index][0])
            self.close_probe(fd, outcome, detail=detail, icmp=icmp_error.type_and_code, offender=icmp_error.offender)
        elif code:
            outcome, detail = classify_errno(code)
            self.close_probe(fd, outcome, detail=detail)

    def succeed(self, fd: int, outcome: str, columns: dict[str, Any]) -> None:
        """Record the outcome of a completed exchange, with its RTT."""
        _index, sock, started = self.in_flight[fd]
        rtt, retransmits = TCP_HANDSHAKE.unpack(
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_HANDSHAKE.size)
        )
        elapsed = time.monotonic() - started
        if outcome == OPEN and self.exchange.resets:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        if isinstance(self.exchange, ConnectOnly):
            # With timestamps, the RTT is that of the SYN that was answered. A long one means that it was only queued.
            columns["syn_lost"] = retransmits > 0 and rtt < MIN_SYN_TIMEOUT_US
        # Prefer the kernel's RTT, which excludes scheduling delay.
        self.close_probe(
            fd, outcome, rtt=rtt / 1e6 if rtt and not retransmits else elapsed, sends=1 + retransmits, **columns
        )

    def close_probe(self, fd: int, outcome: str, rtt: float | None = None, **columns: Any) -> None:
        """Close the connection and record its outcome."""
        self.finish(self.disconnect(fd), outcome, rtt=rtt if outcome == OPEN else None, **columns)

    def disconnect(self, fd: int) -> int:
        """Close the connection and return the index of its probe."""
        index, sock, _started = self.in_flight.pop(fd)
        del self.loop.handlers[fd]
        self.received.pop(fd, None)  # the next connection may get the same descriptor
        sock.close()
        return index

    def expire(self, fd: int) -> None:
        """Record a timeout: a drop if the handshake did not complete, otherwise inconclusive."""
        sock = self.in_flight[fd][1]
        try:
            sock.getpeername()
        except OSError:
            self.close_probe(fd, DROPPED, detail="no answer within %g s" % self.timeout)
        else:
            problem = "an incomplete reply" if fd in self.received else "no data"
            self.close_probe(
                fd, INCONCLUSIVE, detail="connected, but received %s within %g s" % (problem, self.timeout)
            )

    def close(self) -> None:
        """Close the remaining connections."""
        for _index, sock, _started in self.in_flight.values():
            sock.close()
        self.in_flight.clear()
