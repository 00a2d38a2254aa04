"""Monitor reachability and established connections over time, streaming each sample to the runner."""

from __future__ import annotations

import json
import select
import socket
import sys
import time

from meshproof.probes.agent.batch import EventLoop
from meshproof.probes.agent.outcomes import OPEN
from meshproof.probes.agent.probing import make_batch
from meshproof.probes.agent.sockets import CONTROL_TIMEOUT, connect, family_of
from meshproof.probes.agent.transfer import TCP_INFO_BYTES_ACKED, read_sink_greeting, tcp_info
from meshproof.probes.messages import HoldRequest, HoldResult, WatchRequest, WatchResult

ROUND_MARK = b"\x1eROUND "
"""Prefix of a streamed sample on stdout."""

STALE_ROUNDS = 8


class HeldConnection:
    """A non-blocking TCP connection to a sink listener, which sends a byte in every round of monitoring."""

    def __init__(self, address: str, port: int) -> None:
        self.target = address, port
        self.sock: socket.socket | None = None
        self.acked = 0
        self.stale_rounds = 0
        self.was_open = False

    def advance(self, reachable: bool) -> str:
        """Send a byte, and return the connection's state: "flowing" if data was ACKed since the last call.

        Otherwise it is "stalled" or, if no data was ever ACKed, "unopened". A connection that stays stalled while the
        target is `reachable` is replaced, because TCP retransmissions can be minutes apart.
        """
        if reachable and (self.sock is None or self.stale_rounds >= STALE_ROUNDS):
            self.close()
            self.sock = socket.socket(family_of(self.target[0]), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            self.sock.connect_ex(self.target)
            self.acked, self.stale_rounds = 1, 0  # the SYN counts as a byte
        if self.sock is None:
            return "unopened"
        acked = tcp_info(self.sock, "Q", TCP_INFO_BYTES_ACKED)
        try:
            self.sock.send(b".")
        except OSError:
            pass  # not yet established, or reset; both show as a lack of acknowledgements
        if acked > self.acked:
            self.acked, self.stale_rounds, self.was_open = acked, 0, True
            return "flowing"
        self.stale_rounds += reachable
        return "stalled" if self.was_open else "unopened"

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self.sock is not None:
            self.sock.close()


def watch(operation: WatchRequest, deadline: float) -> WatchResult:
    """Probe the TCP `targets` every `interval`, with `timeout`, until a line arrives on stdin.

    Every `dns_every` rounds, starting with the first, also query `names`: [[server, port, name], ...]. Each round is
    streamed as [number, start, end, [reachable, ...], [DNS response, ...], delay, [held, ...]], with local monotonic
    times. The agent was kept from running for `delay` seconds since the previous round. `held` is the state of a
    `HeldConnection` to the target's port in `sinks`.
    """
    connections = [HeldConnection(target[0], operation["sinks"][n]) for n, target in enumerate(operation["targets"])]
    rounds, late = 0, 0.0
    while time.monotonic() < deadline:
        started = time.monotonic()
        timeout = operation["timeout"]
        queries = [] if rounds % operation["dns_every"] else operation["names"]
        paths = make_batch({"kind": "tcp", "targets": operation["targets"], "timeout": timeout})
        names = make_batch({"kind": "dns-udp", "targets": queries, "timeout": timeout, "tries": 2})
        loop = EventLoop()
        loop.run([paths, names] if queries else [paths], min(deadline, started + 2 * timeout))
        reachable = [outcome == OPEN for outcome in paths.outcome]
        responses = [response or "" for response in names.columns["answer"]]
        held = [connection.advance(reachable[n]) for n, connection in enumerate(connections)]
        rounds += 1
        sample = [rounds, started, time.monotonic(), reachable, responses, late + loop.delay.total, held]
        sys.stdout.buffer.write(ROUND_MARK + json.dumps(sample).encode() + b"\n")
        sys.stdout.buffer.flush()
        pause = max(0.0, started + operation["interval"] - time.monotonic())
        if select.select([0], [], [], pause)[0]:
            sys.stdin.buffer.readline()
            break
        late = loop.delay.update(pause)
    for connection in connections:
        connection.close()
    return {"rounds": rounds}


def hold(operation: HoldRequest, deadline: float) -> HoldResult:
    """Send a byte to the sink listener `target` every `interval`, for `seconds` or until a line arrives on stdin.

    Returns the elapsed `seconds`; `last`, the seconds from the start to the last ACK; and the bytes `sent` or an
    `error_number`. Raises OSError if the connection cannot be established.
    """
    address, port, identity = operation["target"]
    with connect(address, port, CONTROL_TIMEOUT) as sock:
        read_sink_greeting(sock, identity)
        started = time.monotonic()
        stop = min(deadline, started + operation["seconds"])
        sock.setblocking(False)
        acked, last_ack, sent = 0, 0.0, 0
        while time.monotonic() < stop:
            sys.stdout.buffer.write(ROUND_MARK + json.dumps([time.monotonic(), last_ack, []]).encode() + b"\n")
            sys.stdout.buffer.flush()
            try:
                sent += sock.send(b".")
            except BlockingIOError:
                pass
            except OSError as error:
                return {"seconds": time.monotonic() - started, "last": last_ack, "error_number": error.errno}
            if select.select([0], [], [], operation["interval"])[0]:
                sys.stdin.buffer.readline()
                break
            total_acked = tcp_info(sock, "Q", TCP_INFO_BYTES_ACKED)
            if total_acked > acked:
                acked, last_ack = total_acked, time.monotonic() - started
        return {"seconds": time.monotonic() - started, "last": last_ack, "sent": sent}
