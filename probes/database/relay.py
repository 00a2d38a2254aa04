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
STALL = struct.pack("ll", 5, 0)
"""SO_SNDTIMEO as a struct timeval."""

saying = threading.Lock()


def say(connection_id: int, kind: int, data: bytes) -> None:
    """Write one frame to stdout without interleaving."""
    frame = FRAME.pack(connection_id, kind, len(data)) + data
    with saying:
        while frame:
            frame = frame[os.write(1, frame) :]


class Connection(threading.Thread):
    """A relayed connection. It has its own send queue, so a slow server does not block other connections."""

    def __init__(self, connection_id: int, host: str, port: int, timeout: float) -> None:
        super().__init__(daemon=True)
        self.number = connection_id
        self.place = (host, port)
        self.patience = timeout
        self.waiting: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self.ended = False

    def run(self) -> None:
        """Connect, then copy the server's data to stdout."""
        reason = ""
        try:
            with socket.create_connection(self.place, self.patience) as sock:
                sock.settimeout(None)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, STALL)
                threading.Thread(target=self.speak, args=(sock,), daemon=True).start()
                data = sock.recv(CHUNK)
                while data:
                    say(self.number, DATA, data)
                    data = sock.recv(CHUNK)
        except OSError as error:
            reason = error.strerror or str(error)
        self.waiting.put(None)
        say(self.number, END, b"" if self.ended else reason.encode())

    def speak(self, sock: socket.socket) -> None:
        """Send queued data until the client closes or a send fails, then shut down the socket to unblock `run`."""
        with suppress(OSError):
            while True:
                data = self.waiting.get()
                if data is None:
                    break
                sock.sendall(data)
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)

    def send(self, data: bytes) -> None:
        """Queue data for the server, even before the connection is established."""
        self.waiting.put(data)

    def end(self) -> None:
        """Close the connection after sending the queued data."""
        self.ended = True
        self.waiting.put(None)


def main() -> None:
    """Dispatch frames from stdin until EOF."""
    timeout, idle = float(sys.argv[1]), int(sys.argv[2])
    connections: dict[int, Connection] = {}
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
            connections[connection_id] = Connection(connection_id, host, int(port), timeout)
            connections[connection_id].start()
        elif connection_id in connections:
            if kind == DATA:
                connections[connection_id].send(data)
            else:
                connections.pop(connection_id).end()


if __name__ == "__main__":
    main()
