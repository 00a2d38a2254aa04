"""Run the scripts of `scripts/` as root on a host, with OpenSSH and a verified host key."""

import shlex
from dataclasses import dataclass
from pathlib import Path

from meshproof.provision.cluster_spec import Host
from meshproof.provision.errors import ProvisionError
from meshproof.provision.ssh_command import ROOT, strict_options
from meshproof.provision.steps import StepContext, StepTimeoutError

SCRIPTS = Path(__file__).with_name("scripts")

_SSH_FAILED = 255
_SCRIPT_FAILED = 70
"""The status of `fail` in host.sh, whose last two lines are the problem and its remedy."""


@dataclass(frozen=True)
class RemoteHost:
    """A host, and the ssh command line that runs a command on it as root."""

    host: Host
    command: tuple[str, ...]

    @classmethod
    def of(cls, host: Host, pinned_keys: Path) -> RemoteHost:
        """Build the command line. If the host has `host_keys`, write them to `pinned_keys` and trust no others."""
        settings = [*host.ssh_options, "ServerAliveInterval=15", "ServerAliveCountMax=4"]
        if host.host_keys:
            pinned_keys.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            pinned_keys.write_text("".join(f"{host.name} {key.strip()}\n" for key in host.host_keys))
            settings += [f"HostKeyAlias={host.name}", "GlobalKnownHostsFile=/dev/null"]
        # ssh uses the first value of an option, so `ssh_options` cannot turn verification off.
        strict = strict_options(pinned_keys if host.host_keys else host.known_hosts, host.identity_file)
        target = ("-p", str(host.port), "-l", host.user, "--", host.address)
        sudo = () if host.user == ROOT else ("sudo", "-n", "--")
        return cls(host, ("ssh", *strict, *(f"-o{setting}" for setting in settings), *target, *sudo))

    def wait(self, step: StepContext) -> None:
        """Wait until a login works. A refused login is retried: cloud-init installs keys after sshd has started.

        Raises:
            ProvisionError: the host key is unknown or wrong, sudo fails, or the step timed out.
        """

        def try_login() -> bool:
            result = step.run([*self.command, "true"], check=False)
            if "Host key verification failed" in result.stderr:
                raise ProvisionError(
                    "the SSH host key is unknown or has changed",
                    where=self.host.address,
                    remedy="read the key from the machine's console, compare, and put it into known_hosts",
                )
            if result.returncode not in (0, _SSH_FAILED):
                raise ProvisionError(
                    f"{self.host.user} cannot run commands as root",
                    where=self.host.address,
                    expected="root, or a user with passwordless sudo",
                )
            return result.returncode == 0

        try:
            step.wait_for(f"SSH login as {self.host.user} at {self.host.address}:{self.host.port}", try_login)
        except StepTimeoutError as error:
            error.remedy = (
                "check that underlay.administrators, or your own firewall, admits this machine's public address"
            )
            raise

    def call(self, step: StepContext, function: str, **variables: str) -> str:
        """Call a shell function, written "SCRIPT:FUNCTION", and return what it writes to descriptor 3.

        The variables (upper-cased) and the result may be secret: they appear in no command line and no log. All other
        output is logged. A lock on the host makes a resumed run wait for what a killed one left running.

        Raises:
            ProvisionError: the connection or the function failed, or the step timed out.
        """
        script, _, name = function.partition(":")
        lines = (
            *((SCRIPTS / f"{stem}.sh").read_text() for stem in dict.fromkeys(("host", script))),
            *(f"{key.upper()}={shlex.quote(value)}" for key, value in variables.items()),
            f"{name} 3>&1 1>&2 </dev/null\n",
        )
        shell = ("flock", "--close", "/run/meshproof-bootstrap.lock", "bash", "-s")
        result = step.run([*self.command, *shell], stdin="\n".join(lines), log_stdout=False, check=False)
        if result.returncode == _SSH_FAILED:
            raise ProvisionError("the SSH connection failed", where=self.host.address)
        if result.returncode == _SCRIPT_FAILED:
            what, remedy = ["", "", *result.stderr.splitlines()][-2:]
            raise ProvisionError(what, where=self.host.address, remedy=remedy)
        if result.returncode:
            raise ProvisionError(f"{function} exited with status {result.returncode}", where=self.host.address)
        return result.stdout
