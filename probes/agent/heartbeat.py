"""Send ICMP echo requests for the length of a run, and find the periods in which none was answered."""

from __future__ import annotations

import re
import socket
import struct
import time
from contextlib import suppress

from meshproof.probes.agent.background import Daemon, start_daemon
from meshproof.probes.agent.outcomes import ICMP_ECHO
from meshproof.probes.messages import Beats, HeartbeatRequest, HeartbeatState

BEAT = struct.Struct("!B7xII")  # the ICMP header, which a ping socket completes; the target's index; the number


class Heartbeat(Daemon):
    """A daemon that pings each of `addresses` every `interval`, `limit` times or until the command "check".

    A busy process causes no loss: the target's kernel replies, a reply counts however late it is, and the requests
    that were due while the agent was not running are not sent.
    """

    def __init__(self, spec: HeartbeatRequest) -> None:
        super().__init__(spec)
        self.spec, self.limit, self.due = spec, spec["limit"], 0.0
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP)
        self.answered = [bytearray() for _ in spec["addresses"]]
        self.sent_at: list[float] = []

    def tick(self) -> float:
        """Read the echo replies, send the requests if they are due, and return the seconds until the next ones."""
        with suppress(BlockingIOError):
            while True:
                with suppress(struct.error, IndexError):
                    _type, index, number = BEAT.unpack(self.sock.recv(BEAT.size))
                    self.answered[index][number] = 1
        if len(self.sent_at) >= self.limit:
            return super().tick()
        if time.monotonic() >= self.due:
            for index, address in enumerate(self.spec["addresses"]):
                self.answered[index].append(0)
                with suppress(OSError):  # a packet that cannot be sent is lost
                    self.sock.sendto(BEAT.pack(ICMP_ECHO, index, len(self.sent_at)), (address, 0))
            self.sent_at.append(time.time())
            self.due = time.monotonic() + self.spec["interval"]
        return max(0.0, self.due - time.monotonic())

    def handle_command(self, connection: socket.socket, command: bytes) -> None:
        """Reply with the daemon's state; if the command is "check", also stop sending echo requests."""
        if command == b"check":
            self.limit = 0
        super().handle_command(connection, command)

    def state(self) -> HeartbeatState:
        """Return for each address the requests `sent` and `answered`, and its `blackouts` as [Unix time, requests].

        A blackout is `min_lost` or more unanswered requests in a row, between two that were answered.
        """
        blackout = re.compile(rb"(?<=\x01)\x00{%d,}(?=\x01)" % self.spec["min_lost"])
        targets: list[Beats] = []
        for answered in self.answered:
            blackouts = [(self.sent_at[match.start()], len(match[0])) for match in blackout.finditer(bytes(answered))]
            targets.append({"sent": len(answered), "answered": sum(answered), "blackouts": blackouts})
        return {"targets": targets}


def heartbeat(operation: HeartbeatRequest, deadline: float) -> HeartbeatState:
    """Start the `Heartbeat` daemon `name`, unless it is running."""
    state: HeartbeatState = start_daemon(Heartbeat, operation, deadline)
    return state
