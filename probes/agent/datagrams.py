"""Send and retransmit datagram probes, and match replies and ICMP errors to them."""

from __future__ import annotations

import os
import select
import socket
import struct
import time
from collections import deque
from typing import Any

from meshproof.probes.agent.batch import Batch, EventLoop
from meshproof.probes.agent.linux import SO_TIMESTAMPNS
from meshproof.probes.agent.outcomes import (
    DROPPED,
    OPEN,
    IcmpError,
    classify_errno,
    classify_icmp_error,
    read_error_queue,
)
from meshproof.probes.agent.sockets import BUFFER, enable_error_queue, family_of
from meshproof.probes.messages import BatchSpec


class DatagramBatch(Batch):
    """Probes that share one socket and are identified by their payload, which subclasses define."""

    def __init__(self, spec: BatchSpec) -> None:
        super().__init__(spec)
        self.nonce = bytes.fromhex(spec["mark"]) if "mark" in spec else os.urandom(8)
        self.interval = self.timeout / self.tries
        self.any_sender = set(spec.get("any_sender", ()))
        self.sent: dict[int, list[float]] = {}
        # Retransmission timers. The interval is constant, so appending keeps them sorted.
        self.due: deque[tuple[float, int]] = deque()
        self.remarks: dict[int, str] = {}
        self.family = family_of(self.targets[0][0] if self.targets else self.source)
        self.ipv6 = self.family == socket.AF_INET6
        self.sock: socket.socket
        self.arrived = 0.0  # of the reply that is being parsed
        self.sender: Any = None  # likewise

    def open(self, loop: EventLoop) -> None:
        """Open the socket and enable its error queue."""
        super().open(loop)
        self.sock = self.make_socket()
        self.sock.setblocking(False)
        enable_error_queue(self.sock, self.family)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        self.sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        self.prepare(self.sock)
        if self.connected:
            self.sock.connect(tuple(self.targets[0][:2]))
        loop.watch(self.sock, select.EPOLLIN, self.on_event)

    def close(self) -> None:
        """Close the socket if there is one."""
        if hasattr(self, "sock"):
            self.sock.close()

    def pump(self, now: float) -> float:
        """Retransmit or expire the probes that are due, start new ones, and return the next wake-up time."""
        while self.due and self.due[0][0] <= now:
            index = self.due.popleft()[1]
            if self.outcome[index] is not None:
                continue
            if len(self.sent[index]) % self.tries:
                self.send(index)
            elif self.disturbed(index):
                self.start_sample(index)
                self.send(index)
            else:
                remark = self.remarks.get(index, "no answer")
                detail = "%s to %d tries within %g s" % (remark, self.tries, self.timeout)
                self.finish(index, DROPPED, sends=len(self.sent[index]), detail=detail)
        in_flight = self.launched - (len(self.targets) - self.pending)
        while self.launched < len(self.targets) and in_flight < self.window:
            self.sent[self.launched] = []
            self.start_sample(self.launched)
            self.send(self.launched)
            self.launched += 1
            in_flight += 1
        return self.due[0][0] if self.due else now

    def send(self, index: int) -> None:
        """Send the next datagram of a probe, and retry after a send error.

        The error may belong to an earlier datagram, so the socket's error queue is drained before the retry. The probe
        ends only if the error recurs while that queue is empty.
        """
        attempt = len(self.sent[index])
        datagram = self.build(index, attempt)
        now = time.monotonic()  # before sending: a local reply can arrive before sendto returns
        retried = False
        while True:
            try:
                self.sock.sendto(datagram, tuple(self.targets[index][:2]))
            except BlockingIOError:
                pass  # send buffer full: treat as packet loss
            except OSError as error:
                if self.read_errors() or not retried:
                    retried = True
                    continue
                outcome, detail = classify_errno(error.errno or 0)
                self.finish(index, outcome, sends=attempt + 1, detail="send: %s" % detail)
                return
            break
        self.sent[index].append(now)
        self.due.append((now + self.interval, index))

    def on_event(self, _fd: int, mask: int) -> None:
        """Read pending errors and replies."""
        if mask & select.EPOLLERR:
            self.read_errors()
        if not mask & select.EPOLLIN:
            return
        while True:
            try:
                data, ancillary, _flags, address = self.sock.recvmsg(BUFFER, 128)
            except BlockingIOError:
                return
            except OSError:
                self.read_errors()
                continue
            self.arrived, self.sender = arrival_time(ancillary), address
            reply = self.parse_reply(data, ancillary)
            if reply is None:
                continue
            index, attempt, outcome, columns = reply
            if not 0 <= index < len(self.targets) or attempt >= len(self.sent.get(index, ())):
                continue
            other_sender = self.other_sender(index)
            if other_sender and index not in self.any_sender:
                self.remarks[index] = "the answer came from %s; none from the target" % other_sender
                self.columns["other_sender"][index] = other_sender
                continue
            if outcome != OPEN:
                self.remarks[index] = columns["detail"]
                continue
            rtt = max(0.0, self.arrived - self.sent[index][attempt])
            self.finish(index, OPEN, rtt=rtt, sends=attempt + 1, **columns)

    def other_sender(self, index: int) -> str:
        """Return the last reply's source address or "port N" if it differs from the probe's target; otherwise "".

        A connected socket would discard such a reply.
        """
        address, port = self.sender[:2]
        if address != self.targets[index][0]:
            return str(address)
        is_icmp = self.sock.proto in (socket.IPPROTO_ICMP, socket.IPPROTO_ICMPV6)
        return "" if is_icmp or port == self.targets[index][1] else "port %d" % port

    def read_errors(self) -> int:
        """Drain the error queue and return the number of entries."""
        entries = 0
        while True:
            entry = read_error_queue(self.sock)
            if entry is None:
                # Clear SO_ERROR last: an error that arrives meanwhile is also queued, so it is not lost.
                self.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                return entries
            entries += 1
            quoted, address, icmp_error = entry
            if icmp_error is None:
                continue
            if icmp_error.too_large:
                self.on_too_large(quoted, address, icmp_error)
                continue
            index = self.match_quote(quoted, address)
            if index is not None:
                outcome, detail = classify_icmp_error(icmp_error, self.targets[index][0])
                sends = max(1, len(self.sent.get(index, ())))
                self.finish(
                    index,
                    outcome,
                    sends=sends,
                    offender=icmp_error.offender,
                    icmp=icmp_error.type_and_code,
                    detail=detail,
                )

    def on_too_large(self, quoted: bytes, address: Any, icmp_error: IcmpError) -> None:
        """Handle an ICMP "fragmentation needed" error. Does nothing by default; path MTU probes override it."""

    def find_pending(self, address: Any) -> int | None:
        """Return the index of a pending probe to (address, port), or None; for ICMP errors that quote too few bytes."""
        for index in self.sent:
            if self.outcome[index] is None and tuple(self.targets[index][:2]) == tuple(address[:2]):
                return index
        return None

    def make_socket(self) -> socket.socket:
        """Create a UDP socket."""
        return socket.socket(self.family, socket.SOCK_DGRAM)

    def body(self, index: int, attempt: int) -> bytes:
        """Return the token that identifies the batch, probe and attempt."""
        return TOKEN.pack(self.nonce, index, attempt % 256)

    def build(self, index: int, attempt: int) -> bytes:
        """Build the datagram for one attempt."""
        raise NotImplementedError

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Parse a reply into (probe index, attempt, outcome, further result fields); None if it is for no probe."""
        raise NotImplementedError

    def match_quote(self, quoted: bytes, address: Any) -> int | None:
        """Return the index of the probe whose datagram an ICMP error has `quoted`; None if no probe matches."""
        raise NotImplementedError


def arrival_time(ancillary: Any) -> float:
    """Return the monotonic time at which the kernel received a datagram, however late the agent reads it."""
    for level, kind, value in ancillary:
        if (level, kind) == (socket.SOL_SOCKET, SO_TIMESTAMPNS):
            seconds, nanoseconds = struct.unpack("ll", value)
            age = time.time_ns() - int(seconds) * 10**9 - int(nanoseconds)
            return time.monotonic() - max(0, age) / 1e9
    return time.monotonic()


TOKEN = struct.Struct("!8sIB")  # batch nonce, probe index, attempt
