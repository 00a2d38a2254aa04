"""Multiplex TCP connections over stdin and stdout in a probe pod: `relay.py CONNECT_TIMEOUT IDLE_TIMEOUT`.

A frame is a connection ID, a kind, a length and a payload. OPEN carries "PORT HOST" and DATA carries stream bytes. END
closes a connection and, from the relay, carries any error. The relay exits when stdin closes or stays idle. Timeouts
are in seconds. Requires only the standard library of Python 3.8.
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

FRAME = struct.Struct("!IBI")
OPEN, DATA, END = 0, 1, 2
CHUNK = 1 << 16
SEND_TIMEOUT = struct.pack("ll", 5, 0)
"""SO_SNDTIMEO as a struct timeval."""

stdout_lock = threading.Lock()


def write_frame(connection_id: int, kind: int, data: bytes) -> None:
    """Write one frame to stdout without interleaving."""
    frame = FRAME.pack(connection_id, kind, len(data)) + data
    with stdout_lock:
        while frame:
            frame = frame[os.write(1, frame) :]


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
                data = sock.recv(CHUNK)
                while data:
                    write_frame(self.connection_id, DATA, data)
                    data = sock.recv(CHUNK)
        except OSError as error:
            reason = error.strerror or str(error)
        self.send_queue.put(None)
        write_frame(self.connection_id, END, b"" if self.ended else reason.encode())

    def send_loop(self, sock: socket.socket) -> None:
        """Send queued data until the client closes or a send fails, then shut down the socket to unblock `run`."""
        with suppress(OSError):
            while True:
                data = self.send_queue.get()
                if data is None:
                    break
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


def main() -> None:
    """Dispatch frames from stdin until EOF."""
    timeout, idle = float(sys.argv[1]), int(sys.argv[2])
    connections: dict[int, RelayConnection] = {}
    stdin = sys.stdin.buffer
    while True:
        signal.alarm(idle)  # SIGALRM terminates the process by default
        header = stdin.read(FRAME.size)
        if len(header) < FRAME.size:
            return
        connection_id, kind, size = FRAME.unpack(header)
        data = stdin.read(size)
        if kind == OPEN:
            port, _, host = data.decode().partition(" ")
            connections[connection_id] = RelayConnection(connection_id, host, int(port), timeout)
            connections[connection_id].start()
        elif connection_id in connections:
            if kind == DATA:
                connections[connection_id].send(data)
            else:
                connections.pop(connection_id).end()


if __name__ == "__main__":
    main()
