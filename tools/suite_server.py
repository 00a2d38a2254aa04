"""A fork server that runs pytest repeatedly without the cost of interpreter start-up and imports.

It reads one JSON request per line from stdin, `{"arguments", "output"}`, and forks a child for each. It responds with
two lines: `{"pid"}` at the start and `{"code", "cpu"}` on exit.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import pkgutil
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

LIBRARIES = (
    "pytest",
    "_pytest.junitxml",
    "_pytest.skipping",
    "allure_pytest",
    "xdist.plugin",
    "pytest_timeout",
    "jinja2",
)
PACKAGES = ("analysis", "probes", "provision.providers")
"""Packages to preload. Suites and fixtures are excluded, so that pytest can rewrite their assertions."""


class SuitesTimeoutError(Exception):
    """A run timed out and was killed."""


@dataclass(frozen=True)
class PytestResult:
    """The exit code, combined output and CPU seconds of a pytest run."""

    code: int
    output: str
    cpu: float


class SuiteServer:
    """Starts and controls a fork server, which exits with its parent. Not thread-safe."""

    def __init__(self, scratch: Path) -> None:
        self._output = scratch / "output.txt"
        self._process = subprocess.Popen(
            [sys.executable, __file__], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        )
        self._buffer = b""

    def pytest(self, arguments: Sequence[str], timeout: timedelta) -> PytestResult:
        """Run pytest in the project root.

        Raises:
            SuitesTimeoutError: the run timed out and was killed.
        """
        assert self._process.stdin is not None
        deadline = time.monotonic() + timeout.total_seconds()
        request = {"arguments": list(arguments), "output": str(self._output)}
        self._process.stdin.write(json.dumps(request).encode() + b"\n")
        pid = self._read_response(deadline)["pid"]
        try:
            result = self._read_response(deadline)
        except KeyboardInterrupt:  # the child's separate session gets no terminal signals
            with suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)
            raise
        except SuitesTimeoutError:
            with suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)
            self._read_response(time.monotonic() + timeout.total_seconds())
            raise
        return PytestResult(result["code"], self._output.read_text(errors="replace"), result["cpu"])

    def close(self) -> None:
        """Stop the server."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait()

    def _read_response(self, deadline: float) -> dict[str, Any]:
        assert self._process.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            while b"\n" not in self._buffer:
                if not selector.select(max(0.0, deadline - time.monotonic())):
                    raise SuitesTimeoutError("pytest timed out")
                chunk = os.read(self._process.stdout.fileno(), 1 << 16)
                if not chunk:
                    raise RuntimeError(f"the fork server exited with {self._process.wait()}")
                self._buffer += chunk
        line, _, self._buffer = self._buffer.partition(b"\n")
        response: dict[str, Any] = json.loads(line)
        return response


def serve() -> None:
    """Serve requests until stdin is closed."""
    sys.path.insert(0, str(ROOT))
    _preload()
    gc.collect()
    gc.freeze()  # avoid GC scans and copy-on-write of the preloaded modules
    for line in sys.stdin:
        request = json.loads(line)
        pid = os.fork()
        if pid == 0:
            _run(request)
        _respond({"pid": pid})
        _, status, usage = os.wait4(pid, 0)
        _respond({"code": os.waitstatus_to_exitcode(status), "cpu": usage.ru_utime + usage.ru_stime})


def _run(request: dict[str, Any]) -> None:
    """Run pytest in the forked child and exit."""
    os.setsid()
    devnull = os.open(os.devnull, os.O_RDONLY)
    try:
        output = os.open(request["output"], os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    except FileNotFoundError:  # the client has exited and removed its directory
        os._exit(3)
    for source, target in ((devnull, 0), (output, 1), (output, 2)):
        os.dup2(source, target)
    import pytest

    try:
        exit_code = int(pytest.main(request["arguments"]))
    except BaseException as error:
        print(f"{type(error).__name__}: {error}")
        exit_code = 3
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(exit_code)


def _preload() -> None:
    """Import the libraries and build the probe agent once for all runs."""
    for name in LIBRARIES:
        importlib.import_module(name)
    for name in PACKAGES:
        package = importlib.import_module(name)
        for module in pkgutil.walk_packages(package.__path__, f"{name}."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
    from probes.runtime.agent_client import agent_program

    agent_program()


def _respond(response: dict[str, Any]) -> None:
    os.write(sys.stdout.fileno(), json.dumps(response).encode() + b"\n")


if __name__ == "__main__":
    with suppress(BrokenPipeError):  # the client has exited
        serve()
