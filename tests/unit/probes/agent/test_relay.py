"""Test the tunnel's relay as a local subprocess."""

import socket
import subprocess
import sys
import threading

import pytest

from meshproof.kube.frames import DATA, END, OPEN, frame, pop_frames
from meshproof.probes.runtime.agent_bundle import COMMAND, RELAY, agent_program


class Relay:
    """Exchanges frames with a relay process."""

    def __init__(self, timeout, idle):
        self.process = subprocess.Popen(
            [sys.executable, *COMMAND[1:], str(timeout), str(idle)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
        )
        self.process.stdin.write(agent_program(RELAY))
        self.received = bytearray()

    def open(self, connection_id, port):
        self.send(connection_id, OPEN, b"%d localhost" % port)

    def send(self, connection_id, kind, data=b""):
        self.process.stdin.write(frame(kind, connection_id, data))

    def receive(self):
        while not (parsed := next(pop_frames(self.received), None)):
            self.received += self.process.stdout.read(1) or pytest.fail("the relay has exited")
        kind, connection_id, data = parsed
        return connection_id, kind, data


@pytest.fixture
def relay():
    """A factory of relay processes."""
    started = []

    def start(timeout=5, idle=30):
        started.append(Relay(timeout, idle))
        return started[-1]

    yield start
    for running in started:
        running.process.kill()
        running.process.wait(5)
        for stream in (running.process.stdin, running.process.stdout, running.process.stderr):
            stream.close()


@pytest.fixture
def echo():
    """The port of a server that echoes in upper case."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=handle, args=(connection,), daemon=True).start()

    def handle(connection):
        with connection:
            while data := connection.recv(1 << 16):
                connection.sendall(data.upper())

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    yield listener.getsockname()[1]
    listener.shutdown(socket.SHUT_RDWR)
    thread.join(5)
    listener.close()


def test_queues_data_until_connected(relay, echo):
    running = relay()
    running.open(1, echo)
    running.send(1, DATA, b"hello")
    assert running.receive() == (1, DATA, b"HELLO")


def test_multiplexes_connections(relay, echo):
    running = relay()
    for connection_id in (1, 2):
        running.open(connection_id, echo)
    running.send(2, DATA, b"two")
    assert running.receive() == (2, DATA, b"TWO")
    running.send(1, DATA, b"one")
    assert running.receive() == (1, DATA, b"ONE")


def test_reports_server_close(relay):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        running = relay()
        running.open(7, listener.getsockname()[1])
        listener.accept()[0].close()
        assert running.receive() == (7, END, b"")


def test_forwards_client_close(relay):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        running = relay()
        running.open(7, listener.getsockname()[1])
        with listener.accept()[0] as server:
            running.send(7, END)
            assert server.recv(1) == b""
        assert running.receive() == (7, END, b"")


def test_reports_connection_refused(relay):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    running = relay()
    running.open(1, port)
    assert running.receive() == (1, END, b"Connection refused")


def test_exits_on_eof(relay, echo):
    running = relay()
    running.open(1, echo)
    running.process.stdin.close()
    assert running.process.wait(5) == 0


@pytest.mark.slow
def test_exits_when_idle(relay):
    assert relay(idle=1).process.wait(10) != 0
