"""Measure TCP throughput and stalls with bulk transfers to a sink."""

from __future__ import annotations

import select
import socket
import struct
import time

from meshproof.probes.agent.flows import tcp_state
from meshproof.probes.agent.integrity import (
    HANDSHAKE_FIELDS,
    describe_handshake,
    offered_options,
    parse_numbers,
    payload,
)
from meshproof.probes.agent.linux import RESET_ON_CLOSE, SO_MAX_PACING_RATE
from meshproof.probes.agent.outcomes import OPEN
from meshproof.probes.agent.protocols import check_greeting
from meshproof.probes.agent.scheduling import SchedulingDelay
from meshproof.probes.agent.sockets import CONTROL_TIMEOUT, connect
from meshproof.probes.messages import TransferRequest, TransferResult, TransferRound

PROGRESS_TICK = 0.02  # seconds; ACKs raise no event, so TCP_INFO is polled
SLOW_ROUNDS = 2
INITIAL_WINDOW = 14000  # bytes (RFC 6928)
JIFFY = 0.005  # seconds; about the resolution of the kernel's busy time
TCP_INFO_BYTES_ACKED, TCP_INFO_DELIVERY_RATE = 120, 160  # byte offsets in struct tcp_info


def transfer(operation: TransferRequest, deadline: float) -> TransferResult:
    """Repeat a bulk TCP transfer until its rate reaches `goal`, at most `rounds` times. Raises OSError.

    With `goal_is_sustained`, the rate that counts is `sustained`, and not that of the whole transfer.
    Load can only slow a transfer down, so the fastest one counts. Stop after `SLOW_ROUNDS` transfers if all would have
    missed `goal` even without the time spent waiting for a busy receiver.
    """
    rounds: list[TransferRound] = []
    goal = operation.get("goal") or float("inf")

    def reaches_goal(result: TransferRound) -> bool:
        return (result["sustained"] if operation.get("goal_is_sustained") else result["rate"]) >= goal

    while len(rounds) < operation["rounds"] and not any(map(reaches_goal, rounds)):
        if len(rounds) >= SLOW_ROUNDS and all(result["ceiling"] < goal for result in rounds):
            break
        rounds.append(transfer_once(operation, deadline))
    return {"rounds": rounds}


def transfer_once(operation: TransferRequest, deadline: float) -> TransferRound:
    """Send `bytes` to `target`, [address, port, identity], for at most `seconds` or until `stall_timeout`.

    Returns the `bytes` delivered, `seconds`, `retransmits` and the longest `stall`. If the transfer ends before the
    sink reports its count, acknowledged bytes are used: on a slow path, much of the data is still in the send buffer.
    The number of `changed` bytes is then None.
    Also returns the fields of `ThroughputSample`: `rate`, `sustained`, `steady`, `ceiling`, `rtt`, `mss`, `sender` and
    `receiver`.
    An `mss` in the operation limits the segment size, and a `max_rate` the bytes per second.
    """
    address, port, identity = operation["target"]
    block = payload(0, operation["bytes"])
    with connect(address, port, CONTROL_TIMEOUT, operation.get("mss", 0)) as sock:
        receiver = read_sink_greeting(sock, identity)
        sender = parse_numbers(describe_handshake(sock, offered_options()), HANDSHAKE_FIELDS)
        progress = TransferProgress(sock, operation.get("stall_timeout"))
        started, sent = progress.last_ack, 0
        deadline = min(deadline, started + operation["seconds"])
        # What a slow path has not delivered must not delay the next transfer.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        if "max_rate" in operation:
            sock.setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, operation["max_rate"])
        sock.settimeout(0)
        reply = b""
        while not reply.endswith(b"\n") and progress.wait_for(select.POLLOUT if block else select.POLLIN, deadline):
            if not block:
                data = sock.recv(256)
                if not data:
                    break
                reply += data
                continue
            sent += sock.send(block)
            block = payload(sent, operation["bytes"] - sent)
            if not block:
                sock.shutdown(socket.SHUT_WR)
        seconds = time.monotonic() - started
        counts = parse_numbers(reply, ("bytes", "changed"))
        arrived = counts.get("bytes", progress.acked)
        state, mss = tcp_state(sock), sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
    # The kernel's busy time excludes the time that this process waited for a CPU.
    busy = min(seconds, state["busy_us"] / 1e6 + JIFFY) if state["busy_us"] else seconds
    steady = max(busy - (1 + (arrived // INITIAL_WINDOW).bit_length()) * state["min_rtt_us"] / 1e6, busy / 100)
    return {
        "bytes": arrived,
        "changed": counts.get("changed"),
        "sender": sender,
        "receiver": receiver,
        "seconds": seconds,
        "retransmits": state["retransmits"],
        "stall": progress.longest_stall,
        "rtt": state["min_rtt_us"] / 1e6,
        "mss": mss,
        "rate": arrived / busy,
        # Over a short round trip, a shaper's burst passes at any rate. `steady` spans the whole transfer.
        "sustained": max(arrived / busy, min(progress.peak_rate, arrived / steady)),
        "steady": arrived / steady,
        "ceiling": arrived / max(steady - state["window_limited_us"] / 1e6, busy / 100),
    }


class TransferProgress:
    """The acknowledged bytes of a connection, and the longest interval without progress in seconds.

    `peak_rate` is the highest of the kernel's delivery rates that was read, in bytes per second. Each spans at least a
    round trip, and is no higher than the rate at which its data was sent or acknowledged (net/ipv4/tcp_rate.c).
    """

    def __init__(self, sock: socket.socket, stall_timeout: float | None) -> None:
        self.sock = sock
        self.stall_timeout = stall_timeout
        self.poll = select.poll()
        self.delay = SchedulingDelay()
        self.acked, self.last_ack, self.longest_stall = 0, time.monotonic(), 0.0
        self.peak_rate = 0

    def wait_for(self, event: int, deadline: float) -> bool:
        """Wait for a poll event; return False on a stall or at the deadline."""
        self.poll.register(self.sock.fileno(), event)
        while True:
            ready = self.poll.poll(1000 * PROGRESS_TICK)
            self.last_ack += self.delay.update(PROGRESS_TICK)  # ACKs may have arrived at any time during a delay
            now = time.monotonic()
            acked = tcp_info(self.sock, "Q", TCP_INFO_BYTES_ACKED)
            self.peak_rate = max(self.peak_rate, tcp_info(self.sock, "Q", TCP_INFO_DELIVERY_RATE))
            self.longest_stall = max(self.longest_stall, now - self.last_ack)
            if acked > self.acked:
                self.acked, self.last_ack = acked, now
            if now >= deadline or (self.stall_timeout is not None and self.longest_stall > self.stall_timeout):
                return False
            if ready:
                return True


def tcp_info(sock: socket.socket, struct_format: str, offset: int) -> int:
    """Read one field of struct tcp_info (linux/tcp.h); 0 if the kernel lacks it."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 256)
    return int(struct.unpack_from(struct_format, info.ljust(256, b"\0"), offset)[0])


def read_sink_greeting(sock: socket.socket, identity: str) -> dict[str, int]:
    """Read a sink's greeting; return its view of the TCP handshake, or {}. Raises OSError for another `identity`."""
    greeting, _, handshake = read_line(sock).partition(b"\n")  # both lines come in one segment
    outcome, columns = check_greeting(greeting, identity)
    if outcome != OPEN:
        raise OSError(columns["detail"])
    return parse_numbers(handshake, HANDSHAKE_FIELDS)


def read_line(sock: socket.socket) -> bytes:
    """Read until a newline or EOF."""
    line = b""
    while not line.endswith(b"\n"):
        data = sock.recv(256)
        if not data:
            break
        line += data
    return line
