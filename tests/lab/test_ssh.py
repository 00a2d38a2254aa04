"""SSH to simulated nodes: sessions, host key verification and client authentication."""

import json
import subprocess
import sys

import asyncssh
import pytest
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from lab.access import LabAccess, environment
from lab.topology import ADMIN_ADDRESS

CLIENT = """
import asyncio, json, sys
import asyncssh

async def main(host, source, known_hosts, keys, command, terminal):
    options = {"known_hosts": known_hosts, "client_keys": keys, "config": []}
    async with asyncssh.connect(host, username="ubuntu", local_addr=(source, 0), **options) as connection:
        result = await connection.run(command, input="from here", term_type=terminal)
        return {"code": result.exit_status, "out": result.stdout, "err": result.stderr}

try:
    print(json.dumps(asyncio.run(main(*json.loads(sys.argv[1])))))
except asyncssh.Error as error:
    print(json.dumps({"refused": type(error).__name__}))
"""


HOST = "198.18.1.11"


def untrusted_key(file):
    key = asyncssh.generate_private_key("ssh-ed25519")
    key.write_private_key(file)
    file.chmod(0o600)
    return key


@pytest.fixture(scope="module")
def keys(lab):
    """The lab's SSH directory, once the server (which starts last) is listening."""

    @retry(
        stop=stop_after_delay(30), wait=wait_fixed(0.05), retry=retry_if_exception_type(AssertionError), reraise=True
    )
    def listening():
        argv = LabAccess(lab).command("us-east-1/node-1", ["ss", "-Htln", "sport = :22"])
        assert subprocess.run(argv, env=environment(), capture_output=True, text=True).stdout

    listening()
    return lab.folder.ssh


@pytest.fixture
def ssh(at, keys):
    """Run a command over SSH from the administrator's address to the node's public address."""

    def run(command, *, key=keys / "id_ed25519", known_hosts=keys / "known_hosts", terminal=None):
        arguments = [HOST, str(ADMIN_ADDRESS), str(known_hosts), [str(key)], command, terminal]
        result = at("internet", sys.executable, "-c", CLIENT, json.dumps(arguments))
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    return run


def test_passes_streams_and_exit_code(ssh):
    result = ssh("cat; hostname -I; echo aside >&2; exit 3")

    assert result["code"] == 3
    assert result["out"].startswith("from here")
    assert "10.1.1.11" in result["out"]
    assert result["err"] == "aside\n"


def test_allocates_terminal(ssh):
    assert "/dev/pts/" in ssh("tty", terminal="xterm")["out"]


def test_wrong_host_key_fails_verification(ssh, keys, tmp_path):
    other = tmp_path / "known_hosts"
    other.write_text(f"{HOST} {untrusted_key(tmp_path / 'key').export_public_key().decode()}")

    assert ssh("true", known_hosts=other) == {"refused": "HostKeyNotVerifiable"}


def test_rejects_unknown_client_key(ssh, tmp_path):
    untrusted_key(tmp_path / "key")

    assert ssh("true", key=tmp_path / "key") == {"refused": "PermissionDenied"}


def test_client_key_is_private(keys):
    assert (keys / "id_ed25519").stat().st_mode & 0o077 == 0
