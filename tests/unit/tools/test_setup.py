"""Tests for tools/setup.sh and the dependency locks."""

from __future__ import annotations

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[3]

FAKE_PYTHON = """\
#!/bin/sh
[ "$1" = -c ] && exit 0
echo "$@" >>"$(dirname "$0")/../../calls"
[ ! -e "$(dirname "$0")/../../offline" ]
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A checkout whose virtual environment has a fake Python that logs its arguments."""
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools" / "setup.sh", tmp_path / "tools")
    (tmp_path / "requirements.txt").write_text("a==1\n")
    (tmp_path / "requirements-dev.txt").write_text("b==1\n")
    python = tmp_path / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text(FAKE_PYTHON)
    python.chmod(0o755)
    return tmp_path


def run_setup(checkout: Path, *arguments: str) -> tuple[int, list[str]]:
    """Run setup.sh and return its exit code and pip invocations."""
    calls = checkout / "calls"
    calls.unlink(missing_ok=True)
    # Stub the system tools, so that the test installs nothing on the host.
    tools = checkout / "bin"
    tools.mkdir(exist_ok=True)
    for name in ("wg", "wireguard-go"):
        (tools / name).touch(mode=0o755)
    for name in ("ip", "nft", "bird", "birdc", "ping", "dnsmasq", "pdns_recursor", "unshare", "nsenter", "setpriv"):
        (tools / name).touch(mode=0o755)
    for name in ("mmdebstrap", "ssh", "etcd", "etcdctl", "postgres"):
        (tools / name).touch(mode=0o755)
    result = subprocess.run(
        [checkout / "tools" / "setup.sh", *arguments],
        env=os.environ | {"PATH": f"{tools}:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    return result.returncode, calls.read_text().splitlines() if calls.exists() else []


def test_second_run_installs_nothing(checkout: Path) -> None:
    code, calls = run_setup(checkout, "--dev")
    assert code == 0
    assert [call.rpartition(" ")[2] for call in calls] == ["requirements.txt", "requirements-dev.txt"]
    assert run_setup(checkout, "--dev") == (0, [])


@pytest.mark.parametrize(("mode", "installed"), [("--test", True), ("--dev", False)])
def test_only_tests_install_a_browser(checkout: Path, mode: str, installed: bool) -> None:
    script = checkout / "tools/setup.sh"
    text = script.read_text().replace("have chrom", "have no-chrom").replace("have google", "have no-google")
    script.write_text(text.replace("install_packages() {", 'install_packages() { touch "$@"; return'))
    assert run_setup(checkout, mode)[0] == 0
    assert (checkout / "chromium-headless-shell").exists() == installed


def test_default_omits_development_tools(checkout: Path) -> None:
    _, calls = run_setup(checkout)
    assert [call.rpartition(" ")[2] for call in calls] == ["requirements.txt"]


def test_installs_changed_pin(checkout: Path) -> None:
    run_setup(checkout, "--dev")
    (checkout / "requirements-dev.txt").write_text("b==2\n")
    _, calls = run_setup(checkout, "--dev")
    assert [call.rpartition(" ")[2] for call in calls] == ["requirements-dev.txt"]


def test_retries_failed_installation(checkout: Path) -> None:
    (checkout / "offline").touch()
    code, calls = run_setup(checkout)
    assert (code != 0, len(calls)) == (True, 1)
    (checkout / "offline").unlink()
    code, calls = run_setup(checkout)
    assert (code, len(calls)) == (0, 1)


@pytest.mark.parametrize(
    ("environment", "content", "lab"),
    [("prod.yaml", "# kind: lab", False), ("prod.yaml", "provider: {kind: lab}", True), ("lab:kubeadm", "", True)],
)
def test_only_a_lab_installs_system_packages(checkout: Path, environment: str, content: str, lab: bool) -> None:
    (checkout / "prod.yaml").write_text(content)
    script = checkout / "tools/setup.sh"
    script.write_text(script.read_text().replace("TOOLS='", "TOOLS='no-such-tool:its-package "))
    (checkout / "bin").mkdir()
    for name in ("bin/sudo", "bin/apt-get", "tools/install-packages.sh"):
        (checkout / name).write_text("#!/bin/sh\ntouch privileged\n")
        (checkout / name).chmod(0o755)
    code, (call,) = run_setup(checkout, "--env", environment)
    assert (checkout / "privileged").exists() == call.endswith("-r requirements.txt") == bool(code) == lab
    assert os.access(checkout / ".venv/bin/meshproof", os.X_OK)
    assert run_setup(checkout, "--env", environment)[1] == []


@pytest.mark.parametrize(("lock", "omitted"), [("requirements.txt", {"dev", "docs"}), ("requirements-dev.txt", set())])
def test_lock_satisfies_pyproject(lock: str, omitted: set[str]) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [each for name, group in project["optional-dependencies"].items() if name not in omitted for each in group]
    text = (ROOT / lock).read_text()
    pins = dict(line.split()[0].split("==") for line in text.splitlines() if line[:1].isalnum())
    for needed in map(Requirement, project["dependencies"] + extras):
        assert needed.name == "meshproof" or pins[canonicalize_name(needed.name)] in needed.specifier, "run make lock"
    assert "://" not in text


def test_every_installed_package_is_pinned() -> None:
    for name in ("requirements.txt", "requirements-dev.txt"):
        lines = [line.partition("#")[0].partition(";")[0].strip() for line in (ROOT / name).read_text().splitlines()]
        assert [line for line in lines if line and line.count("==") != 1] == []
