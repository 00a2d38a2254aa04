"""Run batches of concurrent probes on one epoll loop and collect their results in columns."""

from __future__ import annotations

import select
import socket
import time
from typing import Any, Sequence

from meshproof.probes.agent.linux import IP_TTL
from meshproof.probes.agent.outcomes import INCONCLUSIVE, OPEN
from meshproof.probes.agent.scheduling import SCHEDULING_TICK, SchedulingDelay
from meshproof.probes.messages import BatchResult, BatchSpec, Column

DEFAULT_TIMEOUT = 3.0  # seconds


def full_timestamp_option(overflow_at: int) -> bytes:
    """Return an IPv4 timestamp option without room for a timestamp (RFC 791, section 3.1).

    Each hop adds one to its four-bit overflow count. That overflows at hop `overflow_at` (1 to 16), which discards the
    packet and sends "parameter problem".
    """
    kind, length, pointer = 68, 4, 5
    return bytes([kind, length, pointer, (16 - overflow_at) << 4])


class Batch:
    """A set of concurrent probes of one kind, with their results. Subclasses send them, and call `finish` for each."""

    def __init__(self, spec: BatchSpec) -> None:
        self.kind: str = spec["kind"]
        self.targets: Sequence[Any] = spec["targets"]
        self.window: int = spec.get("window", 256)
        self.timeout: float = spec.get("timeout", DEFAULT_TIMEOUT)
        self.tries: int = spec.get("tries", 1)
        self.max_failures: int = spec.get("max_failures", 0)
        self.source: str = spec.get("source") or ""
        self.source_port = spec.get("source_port", 0)
        self.connected = spec.get("connected", False)
        self.ttl: int | None = spec.get("ttl")
        self.overflow_at: int | None = spec.get("overflow_at")
        self.start_after: float = spec.get("start_after", 0.0)
        self.failed = 0
        size = len(self.targets)
        self.outcome: list[str | None] = [None] * size
        self.rtt: list[int | None] = [None] * size
        self.columns: dict[str, list[Any]] = {
            name: [None] * size
            for name in ("peer", "ttl", "sends", "syn_lost", "answer", "offender", "icmp", "detail", "other_sender")
        }
        self.launched = 0
        self.pending = size
        self.loop: EventLoop
        self.delay_at_start = [0.0] * size

    def prepare(self, sock: socket.socket) -> None:
        """Apply the batch's TTL, IP options and source address, if it has them, to a socket. Raises OSError."""
        if self.ttl is not None and sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, self.ttl)
        elif self.ttl is not None:
            sock.setsockopt(socket.IPPROTO_IP, IP_TTL, self.ttl)
        if self.overflow_at is not None:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_OPTIONS, full_timestamp_option(self.overflow_at))
        if self.connected:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if self.source:
            sock.bind((self.source, self.source_port))

    def start_sample(self, index: int) -> None:
        """Record the agent's scheduling delay at the start of a probe's timeout, for `disturbed` to compare."""
        self.delay_at_start[index] = self.loop.delay.total

    def disturbed(self, index: int) -> bool:
        """Return whether the agent was kept from running for half of a probe's timeout.

        Such a timeout says nothing about the network, so the probe is sent again, if need be until the deadline.
        """
        return self.loop.delay.total - self.delay_at_start[index] > self.timeout / 2

    def finish(self, index: int, outcome: str, rtt: float | None = None, **columns: Any) -> None:
        """Record a probe's outcome and RTT (seconds), unless it already has an outcome."""
        if self.outcome[index] is not None:
            return
        self.outcome[index] = outcome
        self.rtt[index] = None if rtt is None else int(rtt * 1e6)
        for name, value in columns.items():
            self.columns[name][index] = value
        self.pending -= 1
        if outcome != OPEN:
            self.failed += 1
            if self.failed == self.max_failures:
                self.abort("skipped after %d failed probes" % self.failed)

    def abort(self, reason: str) -> None:
        """Mark all unfinished probes inconclusive."""
        for index, outcome in enumerate(self.outcome):
            if outcome is None:
                self.finish(index, INCONCLUSIVE, detail=reason)

    def open(self, loop: EventLoop) -> None:
        """Attach the batch to the event loop."""
        self.loop = loop

    def pump(self, now: float) -> float:
        """Launch, retransmit and expire the probes that are due; return the next wake-up time."""
        raise NotImplementedError

    def close(self) -> None:
        """Close all sockets."""
        raise NotImplementedError

    def result(self) -> BatchResult:
        """Return the batch's results, a row per probe: RTTs in microseconds, and other fields dictionary-encoded."""
        columns: dict[str, list[Any]] = {**self.columns, "outcome": self.outcome}
        return {
            "kind": self.kind,
            "count": len(self.targets),
            "rtt_us": self.rtt,
            "columns": {name: encode_column(values) for name, values in columns.items()},
        }


def encode_column(values: list[Any]) -> Column:
    """Dictionary-encode a column: its distinct `values`, and an `index` per row unless there is only one value."""
    positions: dict[Any, int] = {}
    index = [positions.setdefault(value, len(positions)) for value in values]
    return {"values": list(positions), "index": index if len(positions) > 1 else None}


def _pump(batch: Batch, now: float, start: float) -> float:
    return batch.pump(now) if now >= start else start


class EventLoop:
    """The epoll instance that the batches of an operation share."""

    def __init__(self) -> None:
        self.poll = select.epoll()
        self.handlers: dict[int, Any] = {}
        self.delay = SchedulingDelay()

    def watch(self, sock: socket.socket, mask: int, handler: Any) -> None:
        """Call `handler(fd, mask)` for events on the socket, until it is closed."""
        self.handlers[sock.fileno()] = handler
        self.poll.register(sock.fileno(), mask)

    def run(self, batches: list[Batch], deadline: float) -> None:
        """Run the batches until every probe has an outcome or the deadline passes."""
        try:
            for batch in batches:
                try:
                    batch.open(self)
                except OSError as error:
                    batch.abort("%s socket: %s" % (batch.kind, error.strerror))
            active = [batch for batch in batches if batch.pending]
            started = wake = time.monotonic()
            while active:
                # Read before the poll: a probe expires only after everything that arrived in time has been handled.
                now = time.monotonic()
                if now >= deadline:
                    break
                wait = max(0.0, min(wake - now, deadline - now, SCHEDULING_TICK))
                for fd, mask in self.poll.poll(wait):
                    self.handlers[fd](fd, mask)
                self.delay.update(wait)
                wake = min(_pump(batch, now, started + batch.start_after) for batch in active)
                active = [batch for batch in active if batch.pending]
        finally:
            for batch in batches:
                batch.abort("the agent's deadline was exceeded")
                batch.close()
            self.poll.close()
