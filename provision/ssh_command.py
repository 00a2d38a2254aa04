"""Build non-interactive ssh command lines with strict host key checking and no agent forwarding."""

import shlex
from ipaddress import IPv4Address
from pathlib import Path

lazy from meshproof.provision.environment.sections.access import Ssh

CONNECT_TIMEOUT_S = 10

ROOT = "root"


def node_command(ssh: Ssh, node: IPv4Address) -> tuple[str, ...]:
    """Return the command prefix that runs a program on the node as root."""
    jump = ("-o", f"ProxyCommand={proxy_command(ssh, ssh.jump)}") if ssh.jump else ()
    become_root = () if ssh.user == ROOT else ("sudo", "-n", "--")
    return ("ssh", *_options(ssh), *jump, "-p", str(ssh.port), f"{ssh.user}@{node}", *become_root)


def _options(ssh: Ssh) -> tuple[str, ...]:
    return strict_options(ssh.known_hosts, ssh.identity_file)


def strict_options(known_hosts: Path | None, identity_file: Path | None) -> tuple[str, ...]:
    """Return the options of a non-interactive ssh that verifies the host key; None selects ssh's default file."""
    settings = ["BatchMode=yes", "StrictHostKeyChecking=yes", "ForwardAgent=no", f"ConnectTimeout={CONNECT_TIMEOUT_S}"]
    if known_hosts:
        settings.append(f"UserKnownHostsFile={_quoted(known_hosts)}")
    if identity_file:
        settings += [f"IdentityFile={_quoted(identity_file)}", "IdentitiesOnly=yes"]
    return ("-F", "none", "-T", *(word for setting in settings for word in ("-o", setting)))


def proxy_command(ssh: Ssh, jump: str) -> str:
    """Return the ProxyCommand for a jump host. ProxyJump would not apply the strict options to that host."""
    host, _, port = jump.partition(":")
    options = shlex.join([*_options(ssh), *(("-p", port) if port else ())])
    return f"ssh {options.replace('%', '%%')} -W '[%h]:%p' {host}"


def _quoted(path: Path) -> str:
    """Quote a path for ssh_config(5), escaping % tokens."""
    return '"' + str(path).replace("%", "%%") + '"'
