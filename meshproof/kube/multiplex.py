"""Run concurrent requests over one exec stream. probes/agent/multiplexer.py is the other end."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass, field
from datetime import timedelta

from urllib3.util import wait_for_read

from meshproof.kube.errors import DeadlineExceeded, ExecFailed
from meshproof.kube.exec import OUTPUT_LIMIT, ExecResult, ExecStream, StdoutHandler, deadline_in
from meshproof.kube.frames import DATA, END, KEEPALIVE, frame, pop_frames

IDLE_TIMEOUT = timedelta(seconds=45)
"""How long a silent stream is reused. Load balancers drop idle connections, the earliest after a minute."""

KEEPALIVE_INTERVAL = timedelta(seconds=15)
KEEPALIVE_TIMEOUT = timedelta(seconds=1)
"""How long a keepalive waits for the rest of a frame that has begun to arrive, or to leave."""


@dataclass
class _Response:
    stdout: bytearray = field(default_factory=bytearray)
    exit_code: int | None = None


class MultiplexedStream:
    """An exec stream to a pod that carries concurrent requests. The first request opens it. Thread-safe.

    It has no thread of its own, since a run may have thousands: one of the waiting callers reads for all of them.
    After any failure it accepts no further request, and it is closed when the last pending one returns.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._stream: ExecStream | None = None
        self._responses: dict[int, _Response] = {}
        self._last_id = 0
        self._reading = self._responded = False
        self._failure: ExecFailed | None = None
        self._usable_until = deadline_in(IDLE_TIMEOUT)

    @property
    def usable(self) -> bool:
        """Whether the stream accepts another request: it has not failed, been closed, or been idle for too long."""
        return time.monotonic() < self._usable_until

    def close(self) -> None:
        """Accept no further request, and close the stream once none is pending."""
        self._usable_until = 0
        if self._stream and not self._responses:
            self._stream.close()

    def abort(self) -> None:
        """Make the pending requests raise ExecFailed."""
        self._usable_until = 0
        if self._stream:
            self._stream.abort()

    def keep_alive(self) -> None:
        """Read the reply to the last keepalive, and send another. Without replies, the stream ceases to be `usable`."""
        if not self._changed.acquire(blocking=False):
            return  # it is in use
        try:
            if self._stream and self.usable:
                self._exchange_keepalive(self._stream, deadline_in(KEEPALIVE_TIMEOUT))
        except ExecFailed, DeadlineExceeded, OSError:
            self.close()
        finally:
            self._changed.release()

    def _exchange_keepalive(self, stream: ExecStream, deadline: float) -> None:
        # The caller of a pending request reads the reply, and would not wake up if its own were read here.
        while not self._responses and wait_for_read(stream, 0):  # type: ignore[arg-type]
            stream.receive(deadline)
            if stream.ended:
                raise ExecFailed("the persistent command has exited")
            self._distribute(stream.stdout)
        self._write(KEEPALIVE, b"", deadline)

    def request(
        self, connect: Callable[[], ExecStream], stdin: bytes, deadline: float, on_stdout: StdoutHandler | None
    ) -> ExecResult:
        """Send `stdin` as one request, and return its exit code and output.

        `connect` starts the command if it is not running. `on_stdout` is called with each chunk of the request's
        output, and what it returns is sent as further input.

        Raises:
            ExecFailed: the stream could not be opened, or broke.
            DeadlineExceeded: `deadline`, a value of `time.monotonic`, has passed.
        """
        with self._locked(deadline):
            self._last_id = request = self._last_id + 1
            response = self._responses[request] = _Response()
            try:
                if self._stream is None and self._failure is None:
                    self._stream = connect()
                self._write(request, stdin, deadline)
                return self._wait(request, response, deadline, on_stdout)
            except BaseException as error:
                self._usable_until = 0
                if self._stream is None or isinstance(error, ExecFailed):
                    self._failure = self._failure or (
                        error if isinstance(error, ExecFailed) else ExecFailed(str(error))
                    )
                raise
            finally:
                del self._responses[request]
                self._changed.notify_all()
                if not self.usable:
                    self.close()

    @contextmanager
    def _locked(self, deadline: float) -> Iterator[None]:
        if not self._changed.acquire(timeout=max(0.0, deadline - time.monotonic())):
            raise DeadlineExceeded("the exec stream is blocked")
        try:
            yield
        finally:
            self._changed.release()

    def _write(self, request: int, data: bytes, deadline: float) -> None:
        try:
            self._open_stream().write(frame(DATA, request, data), deadline)
        except DeadlineExceeded:
            self._failure = ExecFailed("another request was sent only in part")
            raise

    def _open_stream(self) -> ExecStream:
        if self._failure or self._stream is None:
            raise copy(self._failure or ExecFailed("the stream is not open"))
        return self._stream

    def _wait(self, request: int, response: _Response, deadline: float, on_stdout: StdoutHandler | None) -> ExecResult:
        handled = 0
        while response.exit_code is None:
            stream = self._open_stream()
            if stream.ended:
                completed = stream.wait(deadline)
                if self._responded:
                    raise ExecFailed("the persistent command has exited")
                self._usable_until = 0
                return completed  # it did not start, and its exit code and stderr say why
            if on_stdout and handled < len(response.stdout):
                chunk, handled = bytes(response.stdout[handled:]), len(response.stdout)
                if reply := on_stdout(chunk):
                    self._write(request, reply, deadline)
            else:
                self._receive(stream, deadline)
        if on_stdout and handled < len(response.stdout):
            on_stdout(bytes(response.stdout[handled:]))
        assert self._stream is not None
        return ExecResult(
            response.exit_code, bytes(response.stdout), self._stream.stderr if response.exit_code else b""
        )

    def _receive(self, stream: ExecStream, deadline: float) -> None:
        """Read the next frames into their requests' responses, or wait while another thread does so."""
        if (remaining := deadline - time.monotonic()) <= 0:
            raise DeadlineExceeded("the exec stream timed out")
        if self._reading:
            self._changed.wait(remaining)
            return
        self._reading, readable = True, True
        self._changed.release()  # other callers may write meanwhile; TLS allows no write during the read itself
        try:
            with suppress(OSError):  # `receive` reports it
                readable = wait_for_read(stream, remaining)  # type: ignore[arg-type]
        finally:
            self._changed.acquire()
            self._reading = False
            self._changed.notify_all()
        if readable:
            stream.receive(deadline)
            self._distribute(stream.stdout)

    def _distribute(self, received: bytearray) -> None:
        for kind, request, payload in pop_frames(received):
            response = self._responses.get(request, _Response())
            if kind == END:
                response.exit_code = int(payload)
            else:
                response.stdout += payload
            self._responded = True
            if self._usable_until:
                self._usable_until = deadline_in(IDLE_TIMEOUT)
            if len(response.stdout) > OUTPUT_LIMIT:
                raise ExecFailed(f"more than {OUTPUT_LIMIT >> 20} MiB of output")
