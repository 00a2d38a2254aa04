"""Start and query the daemons (listeners, packet captures) that outlive one run of the agent."""

from __future__ import annotations

import json
import os
import select
import socket
import time
from typing import Any

from meshproof.probes.agent.bugs import ENVIRONMENT_ERRORS, describe_bug
from meshproof.probes.agent.sockets import BUFFER, CONTROL_TIMEOUT
from meshproof.probes.messages import DaemonRequest, DaemonSpec, DaemonState


class Daemon:
    """An epoll loop that is addressed by `name` over a control socket and exits after `lifetime` seconds."""

    def __init__(self, spec: DaemonSpec) -> None:
        self.deadline = time.monotonic() + spec["lifetime"]
        self.poll = select.epoll()
        self.handlers: dict[int, Any] = {}
        self.running = True
        self.control = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.control.bind(control_address(spec["name"]))
        self.control.listen(8)
        self.watch(self.control, self.on_control)

    def watch(self, sock: socket.socket, handler: Any) -> None:
        """Call `handler(mask)` when the socket is readable."""
        self.handlers[sock.fileno()] = handler
        self.poll.register(sock.fileno(), select.EPOLLIN)

    def disconnect(self, sock: socket.socket) -> None:
        """Unregister and close a connection."""
        del self.handlers[sock.fileno()]
        sock.close()

    def serve(self) -> None:
        """Dispatch events until stopped or expired."""
        while self.running:
            remaining = self.deadline - time.monotonic()
            if remaining <= 0:
                return
            for fd, mask in self.poll.poll(min(remaining, self.tick()), 64):
                handler = self.handlers.get(fd)
                if handler is not None:
                    handler(mask)

    def tick(self) -> float:
        """Do periodic work, and return the seconds until more is due."""
        return float("inf")

    def on_control(self, _mask: int) -> None:
        """Accept a connection on the control socket, and await its command without a timeout: the node can be busy."""
        try:
            connection, _ = self.control.accept()
        except OSError:
            return
        self.watch(connection, lambda _mask: self.on_command(connection))

    def on_command(self, connection: socket.socket) -> None:
        """Handle the command of a control connection."""
        del self.handlers[connection.fileno()]
        self.poll.unregister(connection)
        try:
            self.handle_command(connection, connection.recv(128))
        except OSError:
            connection.close()  # the client has exited

    def handle_command(self, connection: socket.socket, command: bytes) -> None:
        """Reply with the state as JSON; exit afterwards if the command is "stop"."""
        connection.sendall(json.dumps(self.state()).encode())
        connection.close()
        if command == b"stop":
            self.running = False

    def state(self) -> DaemonState:
        """Return the data collected so far."""
        raise NotImplementedError


def control_address(name: str) -> str:
    """Return the address of a daemon's control socket. It is abstract: no file, private to the network namespace."""
    return "\0meshproof/" + name


def query_daemon(name: str, command: bytes, deadline: float, minimum: float = CONTROL_TIMEOUT) -> Any:
    """Send a command to a daemon and return its state.

    Raises:
        OSError: it is absent, or has not replied by `deadline` and for `minimum` seconds.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(max(minimum, deadline - time.monotonic()))
        sock.connect(control_address(name))
        sock.sendall(command)
        response = b""
        while True:
            data = sock.recv(BUFFER)
            if not data:
                break
            response += data
    try:
        return json.loads(response)
    except ValueError:  # it was terminated, or its lifetime ended
        raise OSError("the reply of the daemon is incomplete") from None


def check(operation: DaemonRequest, deadline: float) -> DaemonState:
    """End the measurement of the daemon `name`, and return its state. A repeated request gets the same results."""
    state: DaemonState = query_daemon(operation["name"], b"check", deadline)
    return state


def start_daemon(daemon_class: type[Daemon], operation: DaemonSpec, deadline: float) -> Any:
    """Start a daemon unless one of that name is running; return its state and whether it was `started`.

    Raises OSError or RuntimeError.
    """
    try:
        return dict(query_daemon(operation["name"], b"counters", deadline), started=False)
    except OSError:
        pass
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(reader)
        daemonize(writer)
        run_daemon(daemon_class, operation, writer)
    os.close(writer)
    os.waitpid(child, 0)
    with os.fdopen(reader, "rb") as pipe:
        report = pipe.read()
    if not report:
        raise OSError("the daemon exited during startup")
    state: dict[str, Any] = json.loads(report)
    if "bug" in state:
        raise RuntimeError("the daemon crashed during startup:\n" + state["error"])
    if "error" in state:
        raise OSError(state["error"])
    return dict(state, started=True)


def daemonize(keep_fd: int) -> None:
    """Detach from the exec session and close all inherited descriptors except one."""
    os.setsid()
    if os.fork():
        os._exit(0)
    devnull = os.open(os.devnull, os.O_RDWR)
    for fd in (0, 1, 2):
        os.dup2(devnull, fd)
    os.closerange(3, keep_fd)
    os.closerange(keep_fd + 1, 256)
    os.chdir("/")


def run_daemon(daemon_class: type[Daemon], operation: DaemonSpec, pipe_fd: int) -> None:
    """Create a daemon, write its initial state or its startup error to `pipe_fd`, and run it. Never returns."""
    status = 1
    try:
        try:
            daemon = daemon_class(operation)
            state = dict(daemon.state())
        except ENVIRONMENT_ERRORS as error:
            state = {"error": str(error)}
        except Exception as error:
            state = {"error": describe_bug(error)["traceback"], "bug": True}
        os.write(pipe_fd, json.dumps(state).encode())
        os.close(pipe_fd)
        if "error" not in state:
            daemon.serve()
            status = 0
    finally:
        os._exit(status)
