"""Run provisioning steps: concurrently across regions or hosts, each with a timeout and a log file.

The runner keeps no record of what is done. Steps are idempotent, so resuming is running them again.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

from tenacity import wait_exponential

from meshproof.kube.exec import describe_command
from meshproof.kube.redaction import redact
from meshproof.logs import describe_error, timed
from meshproof.model.bugs import is_bug, report_bug
from meshproof.polling import poll
from meshproof.provision.errors import CompoundError, ProvisionError
lazy from meshproof.provision.progress import Progress

LOG_TAIL_LINES = 15


class ProgressLog:
    """One line on standard error for each step, with the elapsed time."""

    def __init__(self) -> None:
        self._started = time.monotonic()

    def stage(self, text: str) -> None:
        """Print the step that begins."""
        minutes, seconds = divmod(int(time.monotonic() - self._started), 60)
        sys.stderr.write(f"[{minutes:02}:{seconds:02}] {text}\n")


class StepTimeoutError(ProvisionError):
    """A step has reached its deadline."""


class StepError(ProvisionError):
    """A step failed. The message names it and ends with the last lines of its log."""

    def __init__(self, title: str, error: ProvisionError, log: Path) -> None:
        super().__init__(
            f"{error.where}: {error.what}" if error.where else error.what,
            where=f"step '{title}' failed",
            expected=error.expected,
            observed=error.observed,
            cause=error.cause,
            remedy=error.remedy,
        )
        self.log = log
        self.tail = log.read_text(encoding="utf-8", errors="replace").splitlines()[-LOG_TAIL_LINES:]

    def __str__(self) -> str:
        """Return the error message, followed by the path and the last lines of the step's log."""
        return "\n".join([super().__str__(), f"  {'log':<8}  {self.log}", *(f"    | {line}" for line in self.tail)])


@dataclass
class StepContext:
    """A running step's log and deadline, which is `timeout` seconds after the monotonic time `started`.

    A thread cannot be killed, so the timeout is cooperative: block only in `run`, `wait_for`, or for `remaining()`.
    """

    log_file: Path
    timeout: float
    cancelled: threading.Event = field(default_factory=threading.Event)
    started: float = field(default_factory=time.monotonic)

    def log(self, text: str) -> None:
        """Append timestamped lines. They may be printed: never log a secret."""
        with self.log_file.open("a", encoding="utf-8") as file:
            file.writelines(f"{datetime.now(UTC):%H:%M:%S} {line}\n" for line in text.splitlines())

    def remaining(self, waiting_for: str = "") -> float:
        """Return the seconds until the deadline.

        Raises:
            ProvisionError: the deadline has passed, or the run was interrupted.
        """
        if self.cancelled.is_set():
            raise ProvisionError("interrupted")
        seconds = self.started + self.timeout - time.monotonic()
        if seconds <= 0:
            raise StepTimeoutError(f"timed out after {self.timeout:g} s{waiting_for and ' waiting for '}{waiting_for}")
        return seconds

    def wait_for[T](self, what: str, fetch: Callable[[], T | None], *, interval: float = 2.0) -> T:
        """Call `fetch` until its result is truthy and return that, backing off to `interval` seconds.

        Raises:
            ProvisionError: timed out waiting for `what`.
        """

        def pause(seconds: float) -> None:
            self.cancelled.wait(min(seconds, self.remaining(what)))
            self.remaining(what)

        self.log(f"waiting for {what}")
        return cast(T, poll(fetch, wait=wait_exponential(0.2, max=interval), sleep=pause))

    def run(
        self,
        argv: Sequence[str],
        *,
        stdin: str = "",
        env: Mapping[str, str] | None = None,
        check: bool = True,
        log_stdout: bool = True,
    ) -> subprocess.CompletedProcess[str]:
        """Run a local program until the deadline, with `env` added to the environment.

        The command line and the output are logged; `stdin` and `env` are not, so secrets go there.

        Raises:
            ProvisionError: it cannot be started, timed out or, with `check`, exited with a non-zero status.
        """
        name = Path(argv[0]).name
        self.remaining()
        self.log(f"$ {shlex.join(argv)}")
        try:
            process = subprocess.Popen(
                argv,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env={**os.environ, **(env or {})},
                errors="replace",
                process_group=0,  # az is a shell script: killing it alone would leave its child running
            )
        except OSError as error:
            raise ProvisionError(f"cannot run {name}: {error.strerror}") from None
        with timed(f"run {describe_command(argv)}") as entry, ThreadPoolExecutor(1) as pool:
            output = pool.submit(process.communicate, stdin)
            try:
                while not output.done():
                    with suppress(TimeoutError):
                        output.result(min(0.5, self.remaining(name)))
            finally:
                if not output.done():
                    with suppress(ProcessLookupError, PermissionError):  # macOS: EPERM if only zombies are left
                        os.killpg(process.pid, signal.SIGKILL)
                stdout, stderr = output.result()
                self.log(stdout if log_stdout else "")
                self.log(stderr)
            entry.result = f"exit code {process.returncode}"
        if check and process.returncode:
            raise ProvisionError(f"{name} exited with status {process.returncode}")
        return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)


@dataclass(frozen=True)
class Step[T]:
    """One idempotent unit of work.

    Attributes:
        name: what it does, such as "kubeadm init".
        scope: the region or host that it works on. Steps of one scope run in order, scopes concurrently.
        action: does the work; raises `ProvisionError`.
        timeout: seconds.
    """

    name: str
    scope: str
    action: Callable[[StepContext], T]
    timeout: float = 300

    @property
    def title(self) -> str:
        """The step's name in progress lines and errors."""
        return f"{self.name} ({self.scope})" if self.scope else self.name


@dataclass(frozen=True)
class StepRunner:
    """Runs steps, with one log file for each in the directory `logs`."""

    logs: Path
    progress: Progress

    def run[T](self, steps: Iterable[Step[T]]) -> list[T]:
        """Run the steps and return their results in the order given. Nothing is still running afterwards.

        A failure skips the rest of its scope; the other scopes finish.

        Raises:
            ProvisionError: a `StepError`, or a `CompoundError` of several.
        """
        scopes: dict[str, dict[int, Step[T]]] = {}
        for index, step in enumerate(steps):
            scopes.setdefault(step.scope, {})[index] = step
        results: dict[int, T] = {}
        cancelled, reporting = threading.Event(), threading.Lock()

        def run_scope(scope: dict[int, Step[T]]) -> StepError | None:
            for index, step in scope.items():
                with reporting:
                    self.progress.stage(step.title)
                try:
                    results[index] = self._run_step(step, cancelled)
                except StepError as error:
                    return error
            return None

        with ThreadPoolExecutor(max(1, len(scopes))) as pool:
            try:
                errors = [error for error in pool.map(run_scope, scopes.values()) if error]
            finally:
                cancelled.set()
        if errors:
            raise errors[0] if len(errors) == 1 else CompoundError(f"{len(errors)} steps failed", errors)
        return [results[index] for index in sorted(results)]

    def _run_step[T](self, step: Step[T], cancelled: threading.Event) -> T:
        self.logs.mkdir(mode=0o700, parents=True, exist_ok=True)
        stem = re.sub(r"[^\w.]+", "-", f"{step.scope} {step.name}").strip("-").lower()
        context = StepContext(self.logs / f"{stem}.log", step.timeout, cancelled)
        context.log(f"--- {step.title}")
        try:
            context.remaining()
            with timed(f"step {step.title}", change=True):
                result = step.action(context)
        except ProvisionError as error:
            raise StepError(step.title, error, context.log_file) from error
        except Exception as error:
            what = report_bug("this step", error) if is_bug(error) else "unexpected error"
            failure = StepError(step.title, ProvisionError(what, observed=describe_error(error)), context.log_file)
            context.log(redact(traceback.format_exc()))
            raise failure from error
        context.log(f"done in {time.monotonic() - context.started:.1f} s")
        return result


def require_tools(tools: Iterable[str]) -> None:
    """Raise `ProvisionError` unless the programs are on the PATH."""
    if missing := [tool for tool in dict.fromkeys(tools) if not shutil.which(tool)]:
        raise ProvisionError(
            f"{', '.join(missing)} not found on the PATH; nothing was changed",
            remedy='install the prerequisites that "Provision clusters" in the manual lists',
        )
