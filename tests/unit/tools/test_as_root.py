"""Tests for .ci/as-root.sh, with doubles for sudo."""

import os
import shutil
import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it uses sudo only on Linux")
USER = 12345


@pytest.fixture
def script(tmp_path, pytestconfig):
    (tmp_path / ".ci").mkdir()
    return shutil.copy(pytestconfig.rootpath / ".ci/as-root.sh", tmp_path / ".ci")


def run_as_user(tmp_path, sudo, *command, **variables):
    """Run the command with an `id` that denies being root, and the shell code `sudo` as sudo."""
    for name, code in (("id", f"echo {USER}"), ("sudo", sudo)):
        (tmp_path / name).write_text(f"#!/bin/sh\n{code}\n")
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", **variables}
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)


def test_sudo_keeps_settings_but_not_the_users_directories(tmp_path, script):
    variables = {"https_proxy": "http://user:secret@proxy", "CI": "1", "HOME": "/home/u", "XDG_CACHE_HOME": "/home/u/c"}
    output = run_as_user(tmp_path, '[ "$1" = -n ] || echo "$@"', script, "true", **variables).stdout

    kept = output.partition("--preserve-env=")[2].split()[0].split(",")
    assert variables.keys() & kept == {"https_proxy", "CI"}
    assert "secret" not in output


def test_user_without_sudo_is_pointed_to_the_demo(tmp_path, script):
    result = run_as_user(tmp_path, "exit 1", script, "echo", "ran")
    assert (result.returncode, result.stdout) == (4, "")
    assert "meshproof demo" in result.stderr

    assert run_as_user(tmp_path, "exit 1", script, "--if-possible", "echo", "ran").stdout == "ran\n"


@pytest.mark.needs_root
def test_owner_gets_the_files_even_after_sigterm(tmp_path, script):
    os.chown(tmp_path, USER, USER)
    command = [script, "sh", "-c", "mkdir reports cache && touch reports/a cache/a && echo ready && exec cat"]
    environment = os.environ | {"MESHPROOF_CACHE": str(tmp_path / "cache")}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert run.stdout.readline() == b"ready\n"
        run.terminate()
        assert run.wait() == 128 + signal.SIGTERM

    assert [(tmp_path / name).stat().st_uid for name in ("reports", "reports/a", "cache/a")] == [USER, USER, 0]
