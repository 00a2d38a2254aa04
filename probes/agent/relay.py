"""Relay TCP connections over stdin and stdout, for the tunnel to the database. Arguments: CONNECT_TIMEOUT IDLE_TIMEOUT.

Each connection is a channel of `meshproof.kube.frames`. OPEN carries "PORT HOST". END closes a connection and, from the
relay, carries any error. The relay exits when stdin closes or stays idle. Timeouts are in seconds.
"""

from __future__ import annotations

import os
import queue
import signal
import socket
import struct
import sys
import threading
from contextlib import suppress

from meshproof.kube.frames import DATA, END, OPEN, frame, pop_frames

CHUNK = 1 << 16
SEND_TIMEOUT = struct.pack("ll", 5, 0)
"""SO_SNDTIMEO as a struct timeval."""

stdout_lock = threading.Lock()


def write_frame(connection_id: int, kind: bytes, data: bytes) -> None:
    """Write one frame to stdout without interleaving."""
    unsent = frame(kind, connection_id, data)
    with stdout_lock:
        while unsent:
            unsent = unsent[os.write(1, unsent) :]


class RelayConnection(threading.Thread):
    """A relayed connection. It has its own send queue, so a slow server does not block other connections."""

    def __init__(self, connection_id: int, host: str, port: int, timeout: float) -> None:
        super().__init__(daemon=True)
        self.connection_id = connection_id
        self.target = (host, port)
        self.timeout = timeout
        self.send_queue: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self.ended = False

    def run(self) -> None:
        """Connect, then copy the server's data to stdout."""
        reason = ""
        try:
            with socket.create_connection(self.target, self.timeout) as sock:
                sock.settimeout(None)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, SEND_TIMEOUT)
                threading.Thread(target=self.send_loop, args=(sock,), daemon=True).start()
                while data := sock.recv(CHUNK):
                    write_frame(self.connection_id, DATA, data)
        except OSError as error:
            reason = error.strerror or str(error)
        self.send_queue.put(None)
        write_frame(self.connection_id, END, b"" if self.ended else reason.encode())

    def send_loop(self, sock: socket.socket) -> None:
        """Send queued data until the client closes or a send fails, then shut down the socket to unblock `run`."""
        with suppress(OSError):
            while (data := self.send_queue.get()) is not None:
                sock.sendall(data)
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)

    def send(self, data: bytes) -> None:
        """Queue data for the server, even before the connection is established."""
        self.send_queue.put(data)

    def end(self) -> None:
        """Close the connection after sending the queued data."""
        self.ended = True
        self.send_queue.put(None)


def run_from_stdin() -> None:
    """Dispatch frames from stdin until EOF."""
    timeout, idle = float(sys.argv[1]), int(sys.argv[2])
    connections: dict[int, RelayConnection] = {}
    received = bytearray()
    signal.alarm(idle)  # SIGALRM terminates the process by default
    while chunk := os.read(0, CHUNK):
        signal.alarm(idle)
        received += chunk
        for kind, connection_id, data in pop_frames(received):
            if kind == OPEN:
                port, _, host = data.decode().partition(" ")
                connections[connection_id] = RelayConnection(connection_id, host, int(port), timeout)
                connections[connection_id].start()
            elif kind == DATA and connection_id in connections:
                connections[connection_id].send(data)
            elif connection_id in connections:
                connections.pop(connection_id).end()
