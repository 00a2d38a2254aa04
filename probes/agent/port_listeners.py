"""Listen on specific TCP, UDP and SCTP ports and record which probes arrive, for network policy tests."""

from __future__ import annotations

import socket
from typing import Any

from meshproof.probes.agent.background import query_daemon, start_daemon
from meshproof.probes.agent.datagrams import TOKEN
from meshproof.probes.agent.linux import SCTP
from meshproof.probes.agent.listeners import BACKLOG, MAX_ECHO, Listeners
from meshproof.probes.agent.sockets import BUFFER, family_of, require_protocol
from meshproof.probes.messages import DaemonRequest, ListenRequest, PortListenerState


class PortListeners(Listeners):
    """TCP, UDP and SCTP listeners on exact ports. They report an unavailable port instead of using another one."""

    def __init__(self, spec: ListenRequest) -> None:
        self.failed: dict[str, str] = {}
        super().__init__({**spec, "sink": ()})
        self.seen["sctp"] = {}
        opened = (self.listen(spec["address"], port, socket.SOCK_STREAM, None, SCTP) for port in spec.get("sctp", ()))
        self.ports["sctp"] = list(opened)

    def listen(self, address: str, port: int, socket_type: int, _handler: Any, protocol: int = 0) -> int:
        """Listen on the port and return it; 0 on failure."""
        kind = "sctp" if protocol else "tcp" if socket_type == socket.SOCK_STREAM else "udp"
        try:
            if protocol == SCTP:
                require_protocol("SCTP")
            sock = socket.socket(family_of(address), socket_type | socket.SOCK_NONBLOCK, protocol)
            if socket_type == socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            else:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 21)
            sock.bind((address, port))
            if socket_type == socket.SOCK_STREAM:
                sock.listen(BACKLOG)
        except OSError as error:
            self.failed["%s %d" % (kind, port)] = str(error.strerror)
            return 0
        bound = int(sock.getsockname()[1])
        on_readable = self.on_datagrams if kind == "udp" else self.on_streams
        self.watch(sock, lambda mask: on_readable(sock, kind, bound))
        return bound

    def on_streams(self, sock: socket.socket, kind: str, port: int) -> None:
        """Accept pending connections, count each under the key "LOCAL_PORT PEER_ADDRESS", then greet and close it."""
        for _ in range(64):
            try:
                connection, peer = sock.accept()
            except OSError:
                return
            self.count(kind, "%d %s" % (port, peer[0]))
            try:
                connection.send(self.greeting(peer))
            except OSError:
                pass  # the peer has disconnected
            connection.close()

    def on_datagrams(self, sock: socket.socket, kind: str, _port: int) -> None:
        """Echo pending datagrams, and count each under the key "MARK INDEX": its batch's nonce and its probe index.

        That key is taken from the payload because, unlike the source address, the payload survives SNAT.
        """
        for _ in range(64):
            try:
                data, peer = sock.recvfrom(BUFFER)
                if len(data) >= TOKEN.size:
                    mark, index, _attempt = TOKEN.unpack_from(data)
                    self.count(kind, "%s %d" % (mark.hex(), index))
                sock.sendto(self.greeting(peer) + data[:MAX_ECHO], peer)
            except BlockingIOError:
                return
            except OSError:
                continue

    def handle_command(self, connection: socket.socket, command: bytes) -> None:
        """Reply with the daemon's state, and then reset the counters if the command is "take_counters"."""
        super().handle_command(connection, command)
        if command == b"take_counters":
            self.seen = {kind: {} for kind in self.seen}

    def state(self) -> PortListenerState:
        """Return the bound `ports`, the numbers of connections and datagrams `seen`, and the binds that `failed`.

        `failed` has the error messages by "PROTOCOL PORT".
        """
        ports = {kind: [port for port in opened if port] for kind, opened in self.ports.items()}
        return {"ports": ports, "seen": self.seen, "failed": self.failed}


def listen_ports(operation: ListenRequest, deadline: float) -> PortListenerState:
    """Start a daemon that listens as `identity` on `address` and exactly the port lists `tcp`, `udp` and `sctp`."""
    state: PortListenerState = start_daemon(PortListeners, operation, deadline)
    return state


def take_counters(operation: DaemonRequest, deadline: float) -> PortListenerState:
    """Return the state of the daemon `name` and reset its counters."""
    state: PortListenerState = query_daemon(operation["name"], b"take_counters", deadline)
    return state
