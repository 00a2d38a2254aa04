"""Commands and the agent at vantage points: quoting, exit codes and timeouts."""

import errno
import os
import shlex
import socket
import stat
import sys
import time
import traceback
from datetime import timedelta
from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import DeadlineExceeded, ExecFailed
from meshproof.model.facts import ProbeOutcome
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.probes.runtime.agent_client import AgentCrashed
from meshproof.probes.runtime.vantage_point import command_line, connect_from_runner, run, run_agent_at

WITHIN = timedelta(seconds=20)
RUNNER = VantagePoint(VantageKind.ADMIN, "the runner", ())


def program(tmp_path, name, text):
    """Write an executable shell script and return its path."""
    path = tmp_path / name
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(path.stat().st_mode | stat.S_IXUSR)
    return str(path)


def test_runs_behind_prefix_with_stdin(tmp_path):
    prefix = program(tmp_path, "enter", 'echo entered >&2; exec "$@"')
    result = run(VantagePoint(VantageKind.NODE, "n", (prefix,)), ["cat"], stdin=b"\0\xff words", within=WITHIN)
    assert (result.exit_code, result.stdout, result.stderr) == (0, b"\0\xff words", b"entered\n")


def test_returns_exit_code():
    assert run(RUNNER, ["sh", "-c", "exit 7"], within=WITHIN).exit_code == 7


def test_quotes_arguments_for_each_ssh_hop(tmp_path):
    # Like sshd, join the arguments after the host and pass them to a shell.
    ssh = program(tmp_path, "ssh", 'shift; exec sh -c "$*"')
    argv = ["printf", "%s|", "a b", "$HOME", "it's", ""]
    node = VantagePoint(VantageKind.NODE, "n", (ssh, "host"))
    assert run(node, argv, within=WITHIN).stdout == b"a b|$HOME|it's||"
    via_bastion = VantagePoint(VantageKind.NODE, "n", (ssh, "bastion", ssh, "host"))
    assert run(via_bastion, argv, within=WITHIN).stdout == b"a b|$HOME|it's||"


def test_does_not_quote_prefix():
    node = VantagePoint(VantageKind.NODE, "n", ("ssh", "host", "sudo", "-n"))
    assert command_line(node, ["cat", "a b"]) == ["ssh", "host", "sudo", "-n", shlex.join(["cat", "a b"])]


def test_ssh_failure_raises(tmp_path):
    ssh = program(tmp_path, "ssh", "echo 'Connection refused' >&2; exit 255")
    with pytest.raises(ExecFailed, match="n1: ssh failed: Connection refused"):
        run(VantagePoint(VantageKind.NODE, "n1", (ssh, "host")), ["true"], within=WITHIN)


def test_missing_prefix_raises(tmp_path):
    with pytest.raises(ExecFailed, match=r"n1: .*nowhere cannot be run: No such file"):
        run(VantagePoint(VantageKind.NODE, "n1", (str(tmp_path / "nowhere"),)), ["true"], within=WITHIN)


def test_timeout_kills_children(tmp_path):
    pid_file = tmp_path / "child"
    script = f"sleep 600 & echo $! > {pid_file}; wait"
    with pytest.raises(DeadlineExceeded, match=r"the runner: the command did not finish within 0\.5 s"):
        run(RUNNER, ["sh", "-c", script], within=timedelta(seconds=0.5))
    child = int(pid_file.read_text())
    deadline = time.monotonic() + 10
    while _is_alive(child) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert not _is_alive(child)


def _is_alive(pid):
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError:
        return False
    return state != "Z"


@pytest.mark.parametrize("prefix", [(), (sys.executable, "-c", "import os,sys; os.execvp(sys.argv[1], sys.argv[1:])")])
def test_runs_agent(prefix):
    vantage_point = VantagePoint(VantageKind.ADMIN, "here", prefix, address=IPv4Address("127.0.0.1"))
    result = run_agent_at(vantage_point, [{"op": "counters", "name": "none of that name"}], within=WITHIN)
    assert "counters" in result.operations[0]["error"]


def test_missing_python_is_a_crash(tmp_path):
    prefix = program(tmp_path, "enter", "echo 'python3: not found' >&2; exit 127")
    with pytest.raises(AgentCrashed, match="bare: the agent exited with code 127: python3: not found"):
        run_agent_at(VantagePoint(VantageKind.NODE, "bare", (prefix,)), [], within=WITHIN)


def test_retries_ssh_failure(tmp_path):
    mark = tmp_path / "tried"
    ssh = program(tmp_path, "ssh", f'[ -e {mark} ] || {{ touch {mark}; exit 255; }}; shift; exec sh -c "$*"')
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    vantage_point = VantagePoint(VantageKind.NODE, "n", ("env", f"PATH={path}", ssh, "host"))
    assert run_agent_at(vantage_point, [], within=WITHIN).retries == 1


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (TimeoutError(), ProbeOutcome.DROPPED),
        (OSError(errno.EHOSTUNREACH, "No route to host"), ProbeOutcome.PROHIBITED),
        (OSError(errno.EMFILE, "Too many open files"), ProbeOutcome.INCONCLUSIVE),
    ],
)
def test_connect_errors_on_the_runner_are_classified(monkeypatch, error, outcome):
    monkeypatch.setattr(socket, "create_connection", Mock(side_effect=error))
    assert connect_from_runner([("127.0.0.1", 22)], 3)[0][0] is outcome


@pytest.mark.parametrize(
    "prefix",
    [
        ("sshpass", "-p", "c4nary"),
        ("sshpass", "-v", "-P", "Passwort", "-pc4nary"),
        ("sshpass", "-p", "$a 'b\" c4nary"),
        ("env", "SSHPASS=c4nary", "sshpass", "-e"),
        ("sh", "-c", "sshpass -p 'a c4nary' ssh host"),
        ("plink", "-batch", "-pw", "c4nary"),
        ("proxy", "--password", "c4nary"),
    ],
)
def test_password_that_the_outside_command_echoes_is_masked(tmp_path, prefix):
    failing = program(tmp_path, "failing", 'printf "%s\\n" "$@" >&2; exit 255')
    with pytest.raises(ExecFailed, match="ssh\nhost") as error:
        run(VantagePoint(VantageKind.INTERNET, "outside", (failing, *prefix, "ssh", "host")), [], within=WITHIN)
    assert "c4nary" not in str(error.value)


@pytest.mark.parametrize("prefix", [("absent -x c4nary",), ("PIN=c4nary", "ssh"), ("sh", "-c", "read _ <$1", "c4nary")])
def test_traceback_does_not_quote_the_outside_command(tmp_path, prefix):
    os.mkfifo(tmp_path / "silent")
    outside = VantagePoint(VantageKind.INTERNET, "outside", prefix)
    with pytest.raises((ExecFailed, DeadlineExceeded)) as error:
        run(outside, [str(tmp_path / "silent")], within=timedelta(milliseconds=10))
    assert "c4nary" not in "".join(traceback.format_exception(error.value))
