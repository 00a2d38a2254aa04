"""Output, exit codes and error messages of `meshproof lab`."""

import json
import os
import pty
import subprocess
import sys

import pytest


@pytest.fixture
def at(lab, meshproof):
    """Like the fixture of the same name, but through the command line."""
    return lambda location, *command, **options: meshproof(
        "lab", "exec", lab.state.name, location, "--", *command, **options
    )


def test_exec_passes_streams_and_exit_code_through(at):
    result = at("us-east-1/node-1", "sh", "-c", "cat; echo aside >&2; exit 7", input="hello\n")

    assert (result.returncode, result.stdout, result.stderr) == (7, "hello\n", "aside\n")


@pytest.mark.parametrize(("command", "code"), [("no-such-program", 127), ("/etc/passwd", 126)])
def test_exec_uses_shell_exit_codes(at, command, code):
    assert at("us-east-1/node-1", command).returncode == code


def test_exec_runs_as_root(at):
    assert at("us-east-1/vpc", "ip", "link", "add", "planted", "type", "bridge").returncode == 0
    assert "planted" in at("us-east-1/vpc", "ip", "-br", "link").stdout
    assert at("us-east-1/vpc", "ip", "link", "delete", "planted").returncode == 0


def test_exec_enters_pod_netns(at, lab, meshproof):
    address = next(
        pod["address"]
        for pod in json.loads(meshproof("lab", "status", lab.state.name, "--json").stdout)["regions"]["us-east-1"][
            "pods"
        ]
        if pod["name"] == "demo-1-1"
    )

    assert f"{address}/32" in at("us-east-1/demo-1-1", "ip", "-br", "address", "show", "eth0").stdout
    assert f"{address}/32" in at("us-east-1/default/demo-1-1", "ip", "-br", "address", "show", "eth0").stdout


def test_bird_socket_is_at_calico_path(at):
    result = at("us-east-1/node-1", "birdcl", "-s", "/var/run/calico/bird.ctl", "show", "protocols")

    assert "Established" in result.stdout


def test_shell_works_on_a_terminal(lab, pytestconfig):
    pty_fd, tty_fd = pty.openpty()
    shell = subprocess.Popen(
        [sys.executable, "-m", "meshproof", "lab", "shell", lab.state.name, "us-east-1/node-2"],
        cwd=pytestconfig.rootpath,
        stdin=tty_fd,
        stdout=tty_fd,
        stderr=tty_fd,
        start_new_session=True,
    )
    os.close(tty_fd)
    os.write(pty_fd, b"ip -color=never -br address show eth0; exit 3\n")
    output = b""
    try:
        while chunk := os.read(pty_fd, 4096):
            output += chunk
    except OSError:  # EIO: the other end of the pty was closed
        pass
    os.close(pty_fd)

    assert shell.wait(30) == 3
    assert b"10.0.1.11/24" in output
    assert b"us-east-1/node-2 # " in output


def test_list_shows_running_lab(lab, meshproof):
    labs = {entry["name"]: entry for entry in json.loads(meshproof("lab", "list", "--json").stdout)}

    assert labs[lab.state.name]["state"] == "ready"
    assert labs[lab.state.name]["environment"] == str(lab.folder.environment)
    assert lab.state.name in meshproof("lab", "list").stdout


def test_status_describes_every_node(lab, meshproof):
    status = json.loads(meshproof("lab", "status", lab.state.name, "--json").stdout)

    assert status["state"] == "ready"
    assert status["kubeconfig"] == str(lab.folder.admin_kubeconfig)
    assert status["regions"]["us-east-2"]["nodes"][1] == {
        "name": "us-east-2-node-2",
        "alias": "node-2",
        "address": "10.1.1.11",
        "reflector": False,
    }


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["up", "lab:aws-calco", "--name", "x"], "did you mean 'lab:aws-calico'?"),
        (["up", "lab:aws-calico", "--name", "X y"], "lowercase letters"),
        (["up", "lab:aws-calico", "--name", "x", "--regions", "9"], "2 to 8 regions, not 9"),
        (["up", "lab:aws-calico"], "--name"),
        (["down", "missing"], "no such lab"),
        (["frobnicate"], "No such command"),
    ],
)
def test_usage_error_exits_with_4(home, arguments, message, meshproof):
    result = meshproof("lab", *arguments)

    assert result.returncode == 4
    assert message in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.parametrize(
    ("location", "message"),
    [
        ("us-est-1/node-1", "us-east-1, us-east-2"),
        ("us-east-1/node-9", "did you mean 'node-"),
        ("us-east-1/demo-1-2", "default/demo-1-1"),
    ],
)
def test_unknown_location_lists_alternatives(at, location, message):
    result = at(location, "true")

    assert result.returncode == 4
    assert message in result.stderr


def test_rejects_duplicate_lab_name(lab, meshproof):
    result = meshproof("lab", "up", "lab:aws-calico", "--name", lab.state.name)

    assert result.returncode == 4
    assert "already exists" in result.stderr
