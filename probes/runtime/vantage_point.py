"""Run commands and the probe agent at vantage points outside pods: nodes, routers and external hosts.

A vantage point is reached through a command prefix: `nsenter` in the lab, `ssh` elsewhere, none for the runner.
"""

import errno
import os
import re
import shlex
import signal
import socket
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import takewhile
from pathlib import PurePath

from meshproof.concurrency import map_concurrently
from meshproof.kube.errors import DeadlineExceeded, ExecFailed
from meshproof.kube.exec import ExecResult, StdoutHandler, describe_command, run_to_completion
from meshproof.kube.redaction import MASK, credentials_in, register
from meshproof.kube.retries import RequestPolicy
from meshproof.logs import timed
from meshproof.model.facts import ProbeOutcome
from meshproof.model.fleet import Fleet, VantageKind, VantagePoint
from meshproof.probes.runtime.agent_client import AgentRun, run_agent
from meshproof.probes.runtime.ops import Operation

SSH = "ssh"
SSH_FAILED = 255
"""The exit code of `ssh` for its own errors."""

SBIN_DIRECTORIES = ("/usr/local/sbin", "/usr/sbin", "/sbin")
"""Appended to PATH, which may lack them for non-root users."""

_CONNECT_ERRORS = {
    "Connection refused": ProbeOutcome.REFUSED,
    "Connection timed out": ProbeOutcome.DROPPED,
    "Operation timed out": ProbeOutcome.DROPPED,  # macOS and musl
}
# Only as the last line: if a jump host cannot be reached, the outer `ssh` adds a line of its own.
_DIRECT_CONNECT = re.compile(r"^ssh: connect to host (?P<host>\S+) port \d+: (?P<error>[\w ]+)\s*\Z", re.MULTILINE)
_FORWARDED_CONNECT = re.compile(r"^channel \d+: open failed: connect failed: (?P<error>[\w ]+)", re.MULTILINE)


class SshFailed(ExecFailed):
    """`ssh` could not log in. `outcome` is what that shows about the host's SSH port."""

    def __init__(self, message: str, outcome: ProbeOutcome = ProbeOutcome.INCONCLUSIVE) -> None:
        super().__init__(message)
        self.outcome = outcome


def ssh_port_outcome(vantage_point: VantagePoint, stderr: str) -> ProbeOutcome:
    """Return what ssh's error output shows about the host's SSH port: refused, dropped or inconclusive.

    Only a failed TCP connection to the host itself, and not to a jump host, is conclusive.
    """
    direct = _DIRECT_CONNECT.search(stderr)
    if direct and _ssh_hops(vantage_point) > 1:
        last_hop = takewhile(lambda argument: PurePath(argument).name != SSH, reversed(vantage_point.command))
        if direct["host"] not in (argument.rpartition("@")[2] for argument in last_hop):
            return ProbeOutcome.INCONCLUSIVE
    failure = direct or _FORWARDED_CONNECT.search(stderr)
    return _CONNECT_ERRORS.get(failure["error"] if failure else "", ProbeOutcome.INCONCLUSIVE)


def list_vantage_points(fleet: Fleet, kind: VantageKind) -> tuple[VantagePoint, ...]:
    """Return the vantage points of one kind."""
    return tuple(vantage_point for vantage_point in fleet.vantage_points if vantage_point.kind is kind)


def find_vantage_point(
    fleet: Fleet, kind: VantageKind, region: str = "", name: str | None = None
) -> VantagePoint | None:
    """Return the first vantage point that matches the kind, the region and the name, if one is given."""
    matches = (
        point for point in list_vantage_points(fleet, kind) if point.region == region and name in (None, point.name)
    )
    return next(matches, None)


def run(vantage_point: VantagePoint, argv: list[str], *, stdin: bytes = b"", within: timedelta) -> ExecResult:
    """Run a command at a vantage point and wait for it to exit.

    It has no terminal, so it cannot prompt for a password. A timeout or interrupt kills the local process group.

    Raises:
        ExecFailed: the prefix cannot be executed, `ssh` failed (`SshFailed`), or the output is incomplete.
        DeadlineExceeded: it took longer than `within`, connecting included.
    """
    with timed(f"vantage point {vantage_point.name} {describe_command(argv)}") as entry:
        result = run_to_completion(
            vantage_point.name, argv, lambda command: _run(vantage_point, command, stdin=stdin, within=within)
        )
        entry.result = result.summary
    return result


def _run(vantage_point: VantagePoint, argv: list[str], *, stdin: bytes, within: timedelta) -> ExecResult:
    command = command_line(vantage_point, argv)
    path = os.pathsep.join((os.environ.get("PATH", os.defpath), *SBIN_DIRECTORIES))
    try:
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={**os.environ, "PATH": path},
            start_new_session=True,
        )
    except OSError as error:
        program = re.split(r"[\s=]", command[0])[0]  # the rest would be a whole command line, or a variable's value
        raise ExecFailed(f"{vantage_point.name}: {program} cannot be run: {error.strerror}") from None
    try:
        stdout, stderr = process.communicate(stdin, within.total_seconds())
    except subprocess.TimeoutExpired:  # its message quotes the command line, which can hold a password
        raise DeadlineExceeded(
            f"{vantage_point.name}: the command did not finish within {within.total_seconds():g} s"
        ) from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError, PermissionError):  # macOS: EPERM if only zombies are left
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
    if vantage_point.kind is VantageKind.INTERNET:  # the user's own command, which may echo its arguments
        for secret in sorted(credentials_in(vantage_point.command), key=len, reverse=True):
            stderr = stderr.replace(register(secret).encode(), MASK.encode())
    if process.returncode == SSH_FAILED and uses_ssh(vantage_point):
        message = stderr[-400:].decode("utf-8", "replace").strip()
        outcome = ssh_port_outcome(vantage_point, message)
        raise SshFailed(f"{vantage_point.name}: ssh failed: {message or 'no error output'}", outcome)
    return ExecResult(process.returncode, stdout, stderr)


def run_agent_at(
    vantage_point: VantagePoint, operations: list[Operation[object]], *, within: timedelta | None = None
) -> AgentRun:
    """Run agent operations at a vantage point, which needs python3. Raises as `run_agent`.

    The host's routes select the source address unless a batch sets "source".
    """
    return run_agent(_VantagePointExecutor(vantage_point), "", vantage_point.name, operations, within=within)


def connect_from_runner(targets: Iterable[tuple[str, int]], timeout: float) -> list[tuple[ProbeOutcome, str]]:
    """Open a TCP connection to each (IPv4 address, port); return (outcome, detail) for each. The timeout is in seconds.

    The agent needs Linux, so it is not used on the runner. Unlike the agent, this cannot tell who sent an ICMP error.
    """

    def connect(target: tuple[str, int]) -> tuple[ProbeOutcome, str]:
        try:
            socket.create_connection(target, timeout).close()
        except TimeoutError:
            return ProbeOutcome.DROPPED, f"no answer within {timeout:g} s"
        except (ConnectionRefusedError, ConnectionResetError) as error:
            return ProbeOutcome.REFUSED, error.strerror or ""
        except OSError as error:
            rejected = error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EACCES, errno.EPERM)
            return ProbeOutcome.PROHIBITED if rejected else ProbeOutcome.INCONCLUSIVE, error.strerror or ""
        return ProbeOutcome.OPEN, ""

    return [result for _, result in map_concurrently(connect, targets, limit=64)]


def command_line(vantage_point: VantagePoint, argv: list[str]) -> list[str]:
    """Return the local command line that runs `argv` at a vantage point, quoted once for each `ssh` hop."""
    for _ in range(_ssh_hops(vantage_point)):
        argv = [shlex.join(argv)]
    return [*vantage_point.command, *argv]


def uses_ssh(vantage_point: VantagePoint) -> bool:
    """Return whether the vantage point is reached over SSH."""
    return _ssh_hops(vantage_point) > 0


def _ssh_hops(vantage_point: VantagePoint) -> int:
    return sum(PurePath(argument).name == SSH for argument in vantage_point.command)


@dataclass
class _VantagePointExecutor:
    """Adapts a vantage point to the executor interface of `run_agent`."""

    vantage_point: VantagePoint
    policy: RequestPolicy = field(default_factory=RequestPolicy)

    def exec(
        self,
        namespace: str,
        pod: str,
        command: list[str],
        *,
        within: timedelta,
        stdin: bytes = b"",
        on_stdout: StdoutHandler | None = None,
    ) -> ExecResult:
        """Run the command. Output is not streamed, so `on_stdout` is ignored and the "clock" operation cannot work."""
        return run(self.vantage_point, command, stdin=stdin, within=within + self.policy.timeout)
