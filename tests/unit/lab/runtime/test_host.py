"""What a user sees on a host that cannot run the lab, and which programs the tests can call."""

import os
import shutil
import subprocess
import sys

import pytest

from meshproof.lab.runtime import host
from tests.programs import LAB_PATH

on_debian = pytest.mark.skipif(not shutil.which("dpkg-query"), reason="needs dpkg")


def refusal():
    with pytest.raises(host.LabUnavailableError) as caught:
        host.check_host.__wrapped__()
    return str(caught.value)


@pytest.mark.parametrize(("system", "machine"), [("Darwin", "x86_64"), ("Linux", "aarch64")])
def test_other_platform_is_pointed_to_the_demo(monkeypatch, system, machine):
    monkeypatch.setattr("platform.system", lambda: system)
    monkeypatch.setattr("platform.machine", lambda: machine)

    assert f"{system} {machine}" in refusal()
    assert "meshproof demo" in refusal()


def test_user_is_given_the_command_under_sudo(monkeypatch):
    monkeypatch.setattr("platform.system", lambda: "Linux")
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("sys.argv", ["pytest"])
    monkeypatch.setattr("sys.orig_argv", ["python", "-m", "pytest", "-k", "a b"])

    assert f".ci/as-root.sh {sys.executable} -m pytest -k 'a b'\n" in refusal()
    assert "meshproof demo" in refusal()


@pytest.mark.needs_root
def test_container_is_refused_before_anything_is_installed(pytestconfig):
    without_privileges = ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-all"]
    without_packages = [sys.executable, "-S", "-m", "meshproof.lab.runtime.host"]
    result = subprocess.run(
        [*without_privileges, *without_packages], cwd=pytestconfig.rootpath, capture_output=True, text=True
    )

    assert result.returncode == 4
    assert result.stderr.startswith("the lab cannot")
    assert "meshproof demo" in result.stderr


def test_missing_programs_are_named_with_their_packages(monkeypatch, tmp_path):
    for program in host.programs("lab").keys() - {"nft", "ping"}:
        (tmp_path / program).touch(mode=0o755)
    monkeypatch.setattr(host, "search_path", lambda: str(tmp_path))
    monkeypatch.setattr(host, "_check_machine", lambda: None)

    assert "not installed: nft, ping" in refusal()
    assert "apt-get install iputils-ping nftables" in refusal()


@on_debian
def test_tests_find_only_declared_programs():
    assert shutil.which("sed", path=host.search_path())
    assert not shutil.which("apt-get", path=host.search_path())


@on_debian
def test_programs_of_the_tests_are_hidden_from_the_lab():
    path = os.environ[LAB_PATH]

    only_for_tests = host.programs("test", "test-lab", "browser").keys() - host.programs("lab")
    assert [name for name in only_for_tests if shutil.which(name, path=path)] == []
