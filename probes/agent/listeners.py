"""Serve as the target of probes: TCP and UDP listeners that report the client's address, and a TCP sink."""

from __future__ import annotations

import errno
import socket
import struct
import time
from typing import Any

from meshproof.probes.agent.background import Daemon, query_daemon, start_daemon
from meshproof.probes.agent.integrity import CHUNK, count_changed, describe_handshake, offered_options
from meshproof.probes.agent.sockets import BUFFER, family_of, hold_path
from meshproof.probes.messages import (
    DaemonRequest,
    DaemonState,
    HalfOpenRequest,
    HalfOpenResult,
    ListenerState,
    ListenRequest,
    WaitMarksRequest,
)

BACKLOG = 4096
MAX_ECHO = 512  # bytes; keeps a UDP reply below any path MTU

MARK_PREFIX = b"mark "
"""Prefix of a mark: a one-way datagram whose arrival is recorded without a reply."""

TRACE_PREFIX = b"trace"
"""Prefix of a nonce whose arrival is recorded like a mark, in hex. The datagram gets its reply."""

SYN_RECV = "03"  # in /proc/net/tcp
MAX_MARKS = 1 << 14
MARK_LENGTH = 48


class Listeners(Daemon):
    """A daemon with the listeners that answer probes: TCP, UDP and sink (a TCP receiver of bulk transfers)."""

    def __init__(self, spec: ListenRequest) -> None:
        super().__init__(spec)
        self.identity = spec["identity"].encode("ascii")
        self.seen: dict[str, dict[str, int]] = {"tcp": {}, "udp": {}, "sink": {}, "marked": {}}
        self.offered = offered_options()
        self.waiters: list[tuple[socket.socket, str, int]] = []
        self.ports: dict[str, list[int]] = {}
        for kind, ports, socket_type, handler in (
            ("tcp", spec.get("tcp", ()), socket.SOCK_STREAM, self.on_tcp),
            ("udp", spec.get("udp", ()), socket.SOCK_DGRAM, self.on_udp),
            ("sink", spec.get("sink", ()), socket.SOCK_STREAM, self.on_sink),
        ):
            self.ports[kind] = [self.listen(spec["address"], port, socket_type, handler) for port in ports]

    def listen(self, address: str, port: int, socket_type: int, handler: Any) -> int:
        """Listen on the port, or on a free one if it is in use; return the bound port."""
        sock = socket.socket(family_of(address), socket_type | socket.SOCK_NONBLOCK)
        if socket_type == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if handler == self.on_sink:
                hold_path(sock)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 21)
        try:
            sock.bind((address, port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            sock.bind((address, 0))
        if socket_type == socket.SOCK_STREAM:
            sock.listen(BACKLOG)
        self.watch(sock, lambda mask: handler(sock))
        return int(sock.getsockname()[1])

    def count(self, kind: str, peer: str) -> None:
        """Count one connection or datagram."""
        self.seen[kind][peer] = self.seen[kind].get(peer, 0) + 1

    def greeting(self, peer: Any) -> bytes:
        """Return the line "<identity> <peer address> <peer port>"."""
        return b"%s %s %d\n" % (self.identity, peer[0].encode("ascii"), peer[1])

    def on_tcp(self, sock: socket.socket) -> None:
        """Accept pending connections, send each the `greeting` line, and close it.

        Closing first keeps TIME_WAIT off the client.
        """
        for _ in range(64):
            try:
                connection, peer = sock.accept()
            except OSError:
                return
            self.count("tcp", peer[0])
            try:
                connection.send(self.greeting(peer), socket.MSG_MORE)  # coalesces the data with the FIN
            except OSError:
                pass  # the peer has disconnected
            connection.close()

    def on_udp(self, sock: socket.socket) -> None:
        """Answer pending datagrams with the `greeting` line and the start of their payload.

        The echo is truncated so that the return path's MTU does not affect a probe.
        """
        for _ in range(64):
            try:
                data, peer = sock.recvfrom(BUFFER)
                if data.startswith(MARK_PREFIX):
                    self.record_mark(data[len(MARK_PREFIX) :][:MARK_LENGTH].decode("ascii", "replace"))
                    continue
                if data.startswith(TRACE_PREFIX):
                    self.record_mark(data[:8].hex())
                self.count("udp", peer[0])
                sock.sendto(self.greeting(peer) + data[:MAX_ECHO], peer)
            except OSError:
                return

    def on_sink(self, sock: socket.socket) -> None:
        """Accept a bulk transfer's connection, and send the `greeting` line and a line with its TCP options and MSS."""
        try:
            connection, peer = sock.accept()
            connection.send(self.greeting(peer) + describe_handshake(connection, self.offered))
        except OSError:
            return
        self.count("sink", peer[0])
        connection.setblocking(False)
        counts = {"bytes": 0, "changed": 0}
        self.watch(connection, lambda mask: self.compare_input(connection, counts))

    def compare_input(self, connection: socket.socket, counts: dict[str, int]) -> None:
        """Read a transfer's data. At EOF, reply with the bytes received and how many differ from the test pattern."""
        try:
            for _ in range(16):
                data = connection.recv(CHUNK)
                counts["changed"] += count_changed(data, counts["bytes"])
                counts["bytes"] += len(data)
                if not data:
                    connection.send(b"%d %d\n" % (counts["bytes"], counts["changed"]))
                    self.disconnect(connection)
                    return
        except BlockingIOError:
            return
        except OSError:
            self.disconnect(connection)

    def record_mark(self, mark: str) -> None:
        """Count the arrival of a mark, the label in a probe datagram.

        Then reply to each `wait_marks` request whose marks have now all arrived.
        """
        if mark in self.seen["marked"] or len(self.seen["marked"]) < MAX_MARKS:
            self.count("marked", mark)
        for waiter in [entry for entry in self.waiters if self.has_marks(*entry[1:])]:
            self.waiters.remove(waiter)
            try:
                super().handle_command(waiter[0], b"")
            except OSError:
                waiter[0].close()  # its client has timed out

    def has_marks(self, prefix: str, count: int) -> bool:
        """Return whether at least `count` distinct marks (labels in probe datagrams) with `prefix` have arrived."""
        return sum(mark.startswith(prefix) for mark in self.seen["marked"]) >= count

    def handle_command(self, connection: socket.socket, command: bytes) -> None:
        """Reply to a command with the daemon's state.

        The reply to "marked PREFIX COUNT" waits until COUNT distinct datagram labels with PREFIX have arrived.
        """
        if not command.startswith(b"marked "):
            super().handle_command(connection, command)
            return
        prefix, count = command.decode("ascii").split()[1:]
        if self.has_marks(prefix, int(count)):
            super().handle_command(connection, b"")
        else:
            self.waiters.append((connection, prefix, int(count)))

    def state(self) -> ListenerState:
        """Return the bound `ports` and, in `seen`, the number of connections or datagrams that were received.

        `seen` is keyed by listener kind and then peer address or, under "marked", by the label (mark) in the datagram.
        """
        return {"ports": self.ports, "seen": self.seen}


def listen(operation: ListenRequest, deadline: float) -> ListenerState:
    """Start a daemon that listens as `identity` on `address` and the port lists `tcp`, `udp` and `sink`."""
    state: ListenerState = start_daemon(Listeners, operation, deadline)
    return state


def counters(operation: DaemonRequest, deadline: float) -> DaemonState:
    """Return the state of the daemon `name`."""
    state: DaemonState = query_daemon(operation["name"], b"counters", deadline)
    return state


def wait_marks(operation: WaitMarksRequest, deadline: float) -> ListenerState:
    """Wait up to `timeout` for `count` distinct marks with `prefix`; return the state of the listener daemon `name`.

    A mark is the label in a probe datagram, whose arrival the listener records.
    """
    until = min(time.monotonic() + operation["timeout"], deadline)
    command = "marked %s %d" % (operation["prefix"], operation["count"])
    try:
        state: ListenerState = query_daemon(operation["name"], command.encode("ascii"), until, minimum=0.001)
    except socket.timeout:
        state = query_daemon(operation["name"], b"counters", deadline)
    return state


def half_open(operation: HalfOpenRequest, _deadline: float) -> HalfOpenResult:
    """Wait `delay` seconds, then return the `clients`, [address, port], in state SYN_RECV on a local IPv4 `port`.

    The SYN of such a client has arrived, but not its final ACK.
    """
    time.sleep(operation["delay"])
    clients = []
    with open("/proc/net/tcp", encoding="ascii") as rows:
        for row in rows:
            _number, local, remote, state = row.split()[:4]
            if state == SYN_RECV and local.endswith(":%04X" % operation["port"]):
                address, port = remote.split(":")
                clients.append((socket.inet_ntoa(struct.pack("=I", int(address, 16))), int(port, 16)))
    return {"clients": clients}


def stop(operation: DaemonRequest, deadline: float) -> DaemonState:
    """Stop the daemon `name` and return its final state."""
    state: DaemonState = query_daemon(operation["name"], b"stop", deadline)
    return state
