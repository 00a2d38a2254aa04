"""The lab on restricted hosts, simulated with a user namespace."""

import os
import subprocess
import sys

import pytest

from lab.runtime.host import USER_NAMESPACE_OPTION, LabUnavailableError, unshare_options

WITHOUT_USER_NAMESPACES = "echo 0 > /proc/sys/user/max_user_namespaces && "
WITHOUT_CAPABILITIES = "exec setpriv --bounding-set=-all --inh-caps=-all "


@pytest.fixture
def restricted_host(home, pytestconfig):
    """Run `meshproof lab` as root of a user namespace, after a shell prefix that restricts it."""
    if USER_NAMESPACE_OPTION not in unshare_options():
        pytest.skip("needs user namespaces")

    def run(preparation, *arguments):
        command = [sys.executable, "-m", "meshproof", "lab", *arguments]
        return subprocess.run(
            ["unshare", "--user", "--map-root-user", "sh", "-c", f'{preparation} "$@"', "sh", *command],
            cwd=pytestconfig.rootpath,
            capture_output=True,
            text=True,
            timeout=90,
        )

    return run


def test_root_needs_no_user_namespaces(restricted_host):
    up = ["up", "lab:aws-calico", "--name", "rooted", "--regions", "2", "--nodes", "1", "--pods", "0"]
    try:
        result = restricted_host(WITHOUT_USER_NAMESPACES, *up)
    finally:
        down = restricted_host("", "down", "rooted")

    assert result.returncode == 0, result.stderr
    assert down.returncode == 0, down.stderr


def test_missing_namespace_support_has_remedy(restricted_host):
    result = restricted_host(
        WITHOUT_USER_NAMESPACES + WITHOUT_CAPABILITIES, "up", "lab:aws-calico", "--name", "nowhere"
    )

    assert result.returncode == 4
    assert "cannot create network namespaces" in result.stderr
    assert "allow user namespaces, or run as root" in result.stderr
    assert "nowhere" not in restricted_host("", "list").stdout


def test_missing_tools_are_named_with_their_packages(monkeypatch, tmp_path):
    for tool in ("unshare", "nsenter", "ip", "nft", "dnsmasq", "pdns_recursor"):
        (tmp_path / tool).touch(mode=0o755)
    monkeypatch.setattr("lab.runtime.host.search_path", lambda: os.fspath(tmp_path))

    with pytest.raises(LabUnavailableError, match="not installed: bird, ping") as caught:
        unshare_options.__wrapped__()
    assert "apt-get install bird2 iputils-ping" in str(caught.value)
