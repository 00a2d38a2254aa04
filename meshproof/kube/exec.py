"""Run commands in pods over `pods/exec`, with the WebSocket subprotocols v4 and v5 of channel.k8s.io."""

import json
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import websocket

from meshproof.kube.errors import DeadlineExceeded, ExecFailed, KubeconfigError
from meshproof.kube.redaction import redact
from meshproof.kube.transport import Transport, retry_after, status_message

type StdoutHandler = Callable[[bytes], bytes]
"""Called with each chunk of a running command's stdout; what it returns is written to stdin."""

STDIN, STDOUT, STDERR, STATUS = range(4)
"""Channels: the first byte of each message."""

OUTPUT_LIMIT = 16 << 20
STDIN_CHUNK = 1 << 15
TRAILER = b"\x1eEND OF OUTPUT\n"


@dataclass(frozen=True)
class ExecResult:
    """The exit code and output of a command that ran in a pod."""

    exit_code: int
    stdout: bytes
    stderr: bytes

    @property
    def summary(self) -> str:
        """The exit code and the size of the output, for the log."""
        return f"exit code {self.exit_code}, {len(self.stdout)} bytes"


class ExecStream:
    """A command running in a pod. Selectable; not thread-safe. Deadlines are values of `time.monotonic`.

    Attributes:
        stdout: output received so far; the caller may consume it.
        ended: the server has closed the stream.

    Raises:
        ExecFailed: from any method; the stream was refused or broke.
        DeadlineExceeded: from any method with a deadline.
    """

    def __init__(self, transport: Transport, path: str, query: list[tuple[str, str]], deadline: float) -> None:
        with _timeout(deadline) as seconds:
            self._socket: Any = transport.open_stream(path, query, timeout=seconds)
        self._descriptor: int = self._socket.fileno()
        self.stdout, self._stderr, self._status = bytearray(), bytearray(), bytearray()
        self.ended = False

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self._descriptor

    @property
    def stderr(self) -> bytes:
        """The error output received so far."""
        return bytes(self._stderr)

    def close(self) -> None:
        """Drop the connection."""
        self._socket.shutdown()

    def abort(self) -> None:
        """Interrupt a read or write in another thread."""
        if sock := self._socket.sock:
            with suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket.shutdown would discard the TLS state in use

    def ping(self, deadline: float) -> None:
        """Send a WebSocket keepalive."""
        self._call(deadline, self._socket.ping)

    def write(self, data: bytes, deadline: float) -> None:
        """Write to stdin. It cannot be closed: servers before 1.30 do not support that."""
        for start in range(0, len(data), STDIN_CHUNK):
            self._call(deadline, self._socket.send_binary, bytes([STDIN]) + data[start : start + STDIN_CHUNK])

    def receive(self, deadline: float) -> bytes:
        """Read a frame, and any that TLS has buffered; return the new stdout. Raises ExecFailed or DeadlineExceeded.

        The buffered frames must be read now, because `select` does not report the socket as readable for them.
        """
        channels, offset = {STDOUT: self.stdout, STDERR: self._stderr, STATUS: self._status}, len(self.stdout)
        while True:
            opcode, frame = self._call(deadline, self._socket.recv_data_frame, True)
            self.ended = opcode == websocket.ABNF.OPCODE_CLOSE
            if opcode in (websocket.ABNF.OPCODE_BINARY, websocket.ABNF.OPCODE_TEXT) and frame.data:
                channels.get(frame.data[0], bytearray()).extend(frame.data[1:])  # ignores v5's close signal
            if sum(map(len, channels.values())) > OUTPUT_LIMIT:
                raise ExecFailed(f"more than {OUTPUT_LIMIT >> 20} MiB of output")
            if self.ended or not (isinstance(self._socket.sock, ssl.SSLSocket) and self._socket.sock.pending()):
                return bytes(self.stdout[offset:])

    def first_line(self, deadline: float) -> str:
        """Read the first line of stdout without its line break; all of stdout if the command ends before one."""
        while b"\n" not in self.stdout and not self.ended:
            self.receive(deadline)
        return self.stdout.partition(b"\n")[0].decode(errors="replace")

    def wait(self, deadline: float, on_stdout: StdoutHandler | None = None) -> ExecResult:
        """Wait until the command exits, and return its exit code and output.

        `on_stdout` is called with each chunk of stdout, and what it returns is written to stdin.
        """
        while not self.ended:
            chunk = self.receive(deadline)
            if on_stdout and chunk:
                self.write(on_stdout(chunk), deadline)
        return ExecResult(_exit_code(bytes(self._status)), bytes(self.stdout), self.stderr)

    def _call(self, deadline: float, operation: Callable[..., Any], *arguments: object) -> Any:
        with _timeout(deadline) as seconds:
            self._socket.settimeout(seconds)
            return operation(*arguments)


def describe_command(command: Sequence[str]) -> str:
    """Return a command on one line for the log, shortened in the middle if it is long.

    The end is kept because scripts differ there: they begin with the same helper functions.
    """
    line = " ".join(redact(" ".join(command)).split())
    return f"`{line}`" if len(line) <= 160 else f"`{line[:30]} ... {line[-125:]}`"


def deadline_in(duration: timedelta) -> float:
    """Return the `time.monotonic` value at which `duration` will have elapsed from now."""
    return time.monotonic() + duration.total_seconds()


@contextmanager
def _timeout(deadline: float) -> Iterator[float]:
    """Yield the seconds until `deadline`, and convert WebSocket errors to DeadlineExceeded or ExecFailed."""
    try:
        if (seconds := deadline - time.monotonic()) <= 0:
            raise TimeoutError
        yield seconds
    except websocket.WebSocketTimeoutException, TimeoutError:
        raise DeadlineExceeded("the exec stream timed out") from None
    except websocket.WebSocketBadStatusException as error:
        message = f"exec refused with {error.status_code}: {status_message(error.resp_body or b'')}"
        raise ExecFailed(message, error.status_code, retry_after(error.resp_headers)) from None
    except (websocket.WebSocketException, OSError, KubeconfigError) as error:
        raise ExecFailed(str(error)) from None


def _exit_code(status: bytes) -> int:
    """Parse the exit code from the Status object of the status channel. Raises ExecFailed if there is none."""
    if not status:
        raise ExecFailed("the stream ended without a status")
    try:
        result = json.loads(status)
    except ValueError:
        raise ExecFailed(f"the stream ended with a broken status: {status[:200]!r}") from None
    if result.get("status") == "Success":
        return 0
    if result.get("reason") == "NonZeroExitCode":
        causes = {cause.get("reason"): cause.get("message") for cause in result.get("details", {}).get("causes", ())}
        return int(causes["ExitCode"])
    raise ExecFailed(str(result.get("message") or result))


def run_to_completion(location: str, command: list[str], run: Callable[[list[str]], ExecResult]) -> ExecResult:
    """Run a command; if it is `sh -c SCRIPT ...`, verify that all of its standard output arrived.

    The exit status travels apart from the output, so 0 does not prove that the output is complete, and a table that
    lost its last lines still parses. The script is therefore followed by `TRAILER`, which is removed again here.

    Raises:
        ExecFailed: the output is truncated, or a signal ended the script.
    """
    if command[:2] not in (["sh", "-c"], ["/bin/sh", "-c"]):
        return run(command)
    script = f"(\n{command[2]}\n); code=$?; [ $code -gt 128 ] || printf '\\036END OF OUTPUT\\n'; exit $code"
    result = run([*command[:2], script, *command[3:]])
    if not result.stdout.endswith(TRAILER):
        stderr = result.stderr[-300:].decode("utf-8", "replace").strip()
        problem = f"{location}: incomplete output ({len(result.stdout)} bytes, exit code {result.exit_code})"
        raise ExecFailed(f"{problem}: {stderr}" if stderr else problem)
    return ExecResult(result.exit_code, result.stdout.removesuffix(TRAILER), result.stderr)
