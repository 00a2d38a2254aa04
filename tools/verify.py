"""Verify both simulated labs in parallel: the first step of `make verify-all`.

Runs mostly wait for convergence, so they overlap well. Each writes its own report. The worse run determines the exit
code and `reports/latest`.

    tools/verify.py [ARGUMENTS FOR PYTEST]
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import IO

from rich.console import Console
from rich.markup import escape

PROJECT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(PROJECT))

from lab.topology import SIMULATED  # noqa: E402
from provision.provider import LAB  # noqa: E402
from reporting.gate import EXIT_MET, EXIT_UNDECIDED, EXIT_VIOLATED  # noqa: E402
from storage.run_folder import point_latest_at  # noqa: E402

_SEVERITY = {EXIT_MET: 0, EXIT_UNDECIDED: 1, EXIT_VIOLATED: 2}
_ABORTED_SEVERITY = 3
_POLL_INTERVAL_S = 0.25
_TAIL_BYTES = 2000
_STATUS_WIDTH = 100
_REPORT = re.compile(r"^report: (.+)$", re.MULTILINE)


@dataclass(frozen=True)
class ProfileRun:
    """A pytest run on one profile. Its output is buffered in a file to prevent interleaving."""

    profile: str
    process: subprocess.Popen[bytes]
    output: IO[str]

    def finish(self) -> int:
        """Wait for the run, print its output and return its exit code."""
        code = self.process.wait()
        print(f"== {LAB}:{self.profile}", flush=True)
        self.output.seek(0)
        shutil.copyfileobj(self.output, sys.stdout)
        return code

    def progress(self) -> str:
        """Return the last non-empty line of output."""
        tail = os.pread(self.output.fileno(), _TAIL_BYTES, max(0, os.fstat(self.output.fileno()).st_size - _TAIL_BYTES))
        lines = tail.decode(errors="replace").split("\n")
        return next((line.strip() for line in reversed(lines) if line.strip()), "starting")

    def report(self) -> Path | None:
        """Return the report path that the run printed, if any."""
        self.output.seek(0)
        paths = _REPORT.findall(self.output.read())
        return PROJECT / paths[-1] if paths else None


def start(profile: str, arguments: list[str]) -> ProfileRun:
    """Start the suites on a lab of that profile."""
    output = tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace")  # noqa: SIM115 - outlives this call
    command = [sys.executable, "-m", "pytest", "suites/", "-n", "auto", "--env", f"{LAB}:{profile}", "--gate=all"]
    command += arguments
    return ProfileRun(profile, subprocess.Popen(command, cwd=PROJECT, stdout=output, stderr=subprocess.STDOUT), output)


def watch(runs: list[ProfileRun]) -> None:
    """Show progress until all runs exit. Return immediately if stdout is not a terminal."""
    if not sys.stdout.isatty():
        return
    with Console().status("") as line:
        while running := [run for run in runs if run.process.poll() is None]:
            line.update("\n".join(f"{LAB}:{run.profile}: {escape(run.progress())[-_STATUS_WIDTH:]}" for run in runs))
            with suppress(subprocess.TimeoutExpired):
                running[0].process.wait(_POLL_INTERVAL_S)


def forward_signals(runs: list[ProfileRun]) -> None:
    """Forward SIGTERM and SIGHUP to the runs. The terminal already sends them SIGINT."""

    def forward(number: int, _frame: FrameType | None) -> None:
        for run in runs:
            run.process.send_signal(number)
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, forward)


def main() -> int:
    """Run all profiles and return the worst exit code."""
    if {"-h", "--help"} & set(sys.argv[1:]):
        return subprocess.call([sys.executable, "-m", "pytest", "suites/", "--help"], cwd=PROJECT)
    if any(argument.partition("=")[0] in ("--record", "--replay", "--env") for argument in sys.argv[1:]):
        print(
            "--record, --replay and --env need a single environment.\n"
            f"Use make verify ENV={LAB}:{SIMULATED[0]} ARGS=..., or run pytest suites/ directly.",
            file=sys.stderr,
        )
        return 4
    print(f"verifying {' and '.join(f'{LAB}:{name}' for name in SIMULATED)} in parallel …", flush=True)
    runs = [start(profile, sys.argv[1:]) for profile in SIMULATED]
    forward_signals(runs)
    try:
        watch(runs)
        codes = [run.finish() for run in runs]
    except KeyboardInterrupt:  # the runs received the signal too and are removing their labs
        for run in runs:
            run.process.wait()
        return 130
    print()
    for run, code in zip(runs, codes, strict=True):
        print(f"{LAB}:{run.profile}: exit code {code}, {run.report() or 'no report'}")
    worst, code = max(zip(runs, codes, strict=True), key=lambda result: _SEVERITY.get(result[1], _ABORTED_SEVERITY))
    if report := worst.report():
        point_latest_at(report.parent)
    return code


if __name__ == "__main__":
    sys.exit(main())
