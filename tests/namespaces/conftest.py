"""Tests of the lab's networking in empty namespaces. They need no lab, and no root if user namespaces are allowed."""

import os
import subprocess
import sys
from textwrap import dedent

import pytest

from meshproof.lab.runtime.host import search_path
from tests.programs import require_program
from tests.shared_lab import skip_without_lab

UNSHARE = (
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child"),
    *(("--user", "--map-root-user") if os.geteuid() else ()),
)
PREAMBLE = """
import os, socket, subprocess
from meshproof.lab.runtime import kernel, netns
from meshproof.lab.runtime.supervisor import mount_private_trees
mount_private_trees()
def ip(name, *commands):
    return "".join(subprocess.check_output(["ip", "-n", name, *command.split()], text=True) for command in commands)
"""


@pytest.fixture(scope="session")
def contained(pytestconfig):
    """Run a Python script in fresh namespaces and return its stdout."""
    for program in ("unshare", "ip", "nft", "ping"):
        require_program(program)
    options = {"cwd": pytestconfig.rootpath, "env": {"PATH": search_path()}, "capture_output": True, "text": True}
    if (probe := subprocess.run([*UNSHARE, "ip", "link", "set", "lo", "up"], **options)).returncode:
        skip_without_lab(probe.stderr.strip())

    def run(script):
        result = subprocess.run([*UNSHARE, sys.executable, "-c", PREAMBLE + dedent(script)], **options)
        assert result.returncode == 0, result.stderr
        return result.stdout

    return run


@pytest.fixture(scope="module")
def mesh(contained, pytestconfig):
    """A `Mesh`. It needs root."""
    from tests.namespaces.mesh import BUILD, Mesh  # slow to import

    command = [*UNSHARE, sys.executable, "-c", PREAMBLE + BUILD]
    with subprocess.Popen(command, cwd=pytestconfig.rootpath, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"built\n"
        yield Mesh(holder.pid)
