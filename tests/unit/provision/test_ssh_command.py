"""The ssh command lines, as parsed by `ssh -G`."""

import shlex
import shutil
import subprocess
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from meshproof.provision.environment.sections.access import Ssh
from meshproof.provision.ssh_command import node_command

NODE = IPv4Address("10.0.1.7")
needs_ssh = pytest.mark.skipif(shutil.which("ssh") is None, reason="no ssh on this machine")


def effective_config(command: tuple[str, ...]) -> dict[str, str]:
    """Return the effective ssh configuration without connecting."""
    result = subprocess.run([command[0], "-G", *command[1:]], capture_output=True, text=True, check=True)
    return dict(line.partition(" ")[::2] for line in result.stdout.splitlines())


def settings(**ssh: object) -> Ssh:
    return Ssh.parse({"user": "ubuntu"} | ssh)


@needs_ssh
def test_strict_and_non_interactive() -> None:
    config = effective_config(node_command(settings(known_hosts=Path("/keys/known hosts 100%"), port=2222), NODE))
    assert config["stricthostkeychecking"] == "true"
    assert config["batchmode"] == "yes"
    assert config["forwardagent"] == "no"
    assert config["userknownhostsfile"] in (
        "/keys/known hosts 100%",
        '"/keys/known hosts 100%"',
        "/keys/known hosts 100%%",
    )
    assert (config["user"], config["hostname"], config["port"]) == ("ubuntu", "10.0.1.7", "2222")


@needs_ssh
def test_offers_only_configured_key() -> None:
    config = effective_config(node_command(settings(identity_file=Path("/keys/mesh")), NODE))
    assert (config["identityfile"], config["identitiesonly"]) == ("/keys/mesh", "yes")


@needs_ssh
def test_verifies_jump_host() -> None:
    command = node_command(settings(known_hosts=Path("/keys/100%"), jump="me@bastion.example:2022"), NODE)
    proxy = effective_config(command)["proxycommand"]
    # Expand the tokens as ssh does.
    words = shlex.split(proxy.replace("%h", str(NODE)).replace("%p", "22").replace("%%", "%"))
    assert words[-1] == "me@bastion.example"
    assert words[words.index("-W") + 1] == "[10.0.1.7]:22"
    config = effective_config(tuple(words))
    assert (config["stricthostkeychecking"], config["batchmode"], config["port"]) == ("true", "yes", "2022")


def test_non_root_user_uses_sudo() -> None:
    assert node_command(settings(user="ubuntu"), NODE)[-4:] == ("ubuntu@10.0.1.7", "sudo", "-n", "--")
    assert node_command(settings(user="root"), NODE)[-1] == "root@10.0.1.7"
