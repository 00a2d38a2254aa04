"""Check that this host can run a lab.

`python -m meshproof.lab.runtime.host` runs the checks that no installation can fix. It needs only the standard
library, so that .ci/setup.sh can run it first.
"""

import os
import platform
import shlex
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

from meshproof.lab.runtime import cgroups
from meshproof.provision.errors import ProvisionError

NAMESPACES = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")
"""The `unshare` options of a lab's container."""

_AS_ROOT = Path(__file__).resolve().parents[2] / ".ci/as-root.sh"
_SBIN_DIRECTORIES = ("/usr/local/sbin", "/usr/sbin", "/sbin")
_DEMO = "; `meshproof demo` (in a clone: `make demo`) shows the reports without a lab"


class LabUnavailableError(ProvisionError):
    """This host cannot run the lab."""


@cache
def check_host() -> None:
    """Raise LabUnavailableError unless the platform, the privileges and the installed programs suffice for a lab."""
    _check_machine()
    missing = {
        name: packages for name, packages in programs("lab").items() if not shutil.which(name, path=search_path())
    }
    if missing:
        packages = sorted({package for packages in missing.values() for package in packages})
        raise LabUnavailableError(
            f"the lab needs programs that are not installed: {', '.join(missing)}",
            remedy=f"make setup, or apt-get install {' '.join(packages)}",
        )


def sudo_command() -> str:
    """Return the command prefix for running as root: .ci/as-root.sh in a clone of the repository, else "sudo".

    The script leaves no files owned by root in the clone.
    """
    return shlex.quote(str(_AS_ROOT)) if _AS_ROOT.exists() else "sudo"


def programs(*users: str) -> dict[str, list[str]]:
    """Return {program: its Debian packages} for the programs that parts of the project need, per programs.txt.

    `users` names those parts, such as "lab".
    """
    rows = map(str.split, Path(__file__).with_name("programs.txt").read_text().splitlines())
    needed = (row for row in rows if row and set(row[0].split(",")) & set(users))
    return {name: row[2:] for row in needed for name in row[1].split("|")}


def search_path() -> str:
    """Return $PATH, plus the sbin directories if it has none, as after `su`."""
    path = os.environ.get("PATH", "/usr/bin:/bin").split(os.pathsep)
    return os.pathsep.join(
        path if any(directory.endswith("/sbin") for directory in path) else (*path, *_SBIN_DIRECTORIES)
    )


def _check_machine() -> None:
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        raise LabUnavailableError(
            "the lab cannot run on this platform",
            expected="Linux x86_64",
            observed=f"{platform.system()} {platform.machine()}",
            remedy="use such a machine or virtual machine" + _DEMO,
        )
    _check_root()
    try:
        _try_namespaces()
        cgroups.parents(Path("/proc/self/cgroup").read_text())
    except OSError as error:
        raise LabUnavailableError(
            "the lab cannot create namespaces and cgroups here",
            observed=str(error),
            cause="this is a container",
            remedy="use a virtual machine, or `docker run --privileged --cgroupns=host`" + _DEMO,
        ) from None


def _check_root() -> None:
    """Raise LabUnavailableError unless this process runs as root. The error suggests the same command under sudo."""
    if os.geteuid() == 0:
        return
    script = Path(sys.executable).with_name("meshproof")
    command = [str(script), *sys.argv[1:]] if sys.argv[0] == "-c" else [sys.executable, *sys.orig_argv[1:]]
    raise LabUnavailableError(
        "the lab needs root",
        remedy=f"{sudo_command()} {shlex.join(command)}\n{'':12}without sudo, run it as root{_DEMO}",
    )


def _try_namespaces() -> None:
    """Test whether this host can create a lab's namespaces and mount a new /proc in them.

    Raises OSError with the output of `unshare`, or if root is confined to a user namespace.
    """
    result = subprocess.run(["unshare", *NAMESPACES, "--mount-proc", "true"], capture_output=True, text=True)
    if result.returncode:
        raise OSError(" ".join(result.stderr.split()))
    # In a rootless or system container, root can create namespaces but no devices, which the nodes need.
    users = Path("/proc/self/uid_map")
    if users.exists() and users.read_text().split() != ["0", "0", str(2**32 - 1)]:
        raise OSError("root is confined to a user namespace")


if __name__ == "__main__":
    try:
        _check_machine()
    except LabUnavailableError as error:
        sys.stderr.write(f"{error}\n")
        sys.exit(error.exit_code)
