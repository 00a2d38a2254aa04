"""A pytest plugin that hides the programs that .ci/setup.sh does not install.

A test that calls one fails here as it would on a new machine. To fix that, add it to lab/runtime/programs.txt.
A test that calls a declared program that is not installed, as for a user without sudo, is skipped, except in CI.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from meshproof.lab.runtime.host import programs, search_path

LAB_PATH = "MESHPROOF_TEST_LAB_PATH"
"""The variable with the PATH for shared labs, which lacks the programs that only tests need."""
PREREQUISITES = ("git", "make", "python3-minimal")
"""Debian packages that the README requires."""
_DIRECTORIES = {"/bin", "/sbin", "/usr/bin", "/usr/sbin"}
_ALTERNATIVES = ("awk", "which")
"""Essential programs that no package lists as a file."""


def pytest_configure(config):
    if not hasattr(config, "workerinput"):  # the workers of xdist inherit it
        directory, patch = Path(tempfile.mkdtemp(prefix="meshproof-path-")), pytest.MonkeyPatch()
        directory.chmod(0o755)  # some tests drop privileges
        config.add_cleanup(lambda: (patch.undo(), shutil.rmtree(directory)))
        patch.setenv(LAB_PATH, restricted_path(directory / "lab", "lab"))
        patch.setenv("PATH", restricted_path(directory, "lab", "test", "test-lab", "browser"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    try:
        return (yield)
    except FileNotFoundError as error:
        if error.filename in programs("test"):
            require_program(error.filename)
        raise


pytest_runtest_setup = pytest_runtest_call


def require_program(*alternatives: str) -> str:
    """Return the path of the first installed program. Without one, skip the test, or fail it in CI."""
    for name in alternatives:
        if path := shutil.which(name, path=search_path()):
            return path
    end_test = pytest.fail if os.environ.get("CI") else pytest.skip
    return end_test(f"needs {' or '.join(alternatives)}: run `make setup` with sudo")


def restricted_path(directory: Path, *users: str) -> str:
    """Return a PATH with only the programs of a minimal Debian and those that programs.txt declares for the users.

    It consists of links in `directory`. Without dpkg, which knows the programs of each package, it is $PATH.
    """
    if not Path("/var/lib/dpkg/status").exists():
        return os.environ["PATH"]
    declared = programs(*users)
    listing = _query("--show", "--showformat=${Essential} ${Package}\n")
    essential = [line.removeprefix("yes ") for line in listing if line.startswith("yes ")]
    files = _query("--listfiles", *essential, *PREREQUISITES, *(name for names in declared.values() for name in names))
    names = {name for folder, _, name in (file.rpartition("/") for file in files) if folder in _DIRECTORIES}
    links = directory / "sbin"  # `search_path` adds nothing to a PATH with this name
    links.mkdir(parents=True)
    path = os.pathsep.join((*sorted(_DIRECTORIES), search_path()))
    for name in {*names, *declared, *_ALTERNATIVES}:
        if program := shutil.which(name, path=path):
            (links / name).symlink_to(program)
    return str(links)


def _query(*arguments: str) -> list[str]:
    """Return the output lines of dpkg-query, which omits packages that are not installed."""
    return subprocess.run(["dpkg-query", *arguments], capture_output=True, text=True).stdout.splitlines()
