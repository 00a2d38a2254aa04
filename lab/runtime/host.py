"""Check that this host can run a lab."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from functools import cache

from provision.errors import ProvisionError

_SBIN_DIRECTORIES = ("/usr/local/sbin", "/usr/sbin", "/sbin")
_TOOLS = {
    "unshare": "util-linux",
    "nsenter": "util-linux",
    "ip": "iproute2",
    "nft": "nftables",
    "ping": "iputils-ping",
    "dnsmasq": "dnsmasq-base",
    "ssh": "openssh-client",
}
NAMESPACES = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")
"""The `unshare` options of a lab's container."""


_DEMO = "; `meshproof demo` shows the reports without a lab"


class LabUnavailableError(ProvisionError):
    """This host cannot run the lab."""


@cache
def check_host() -> None:
    """Raise LabUnavailableError if a required program is missing, or namespaces cannot be created."""
    if sys.platform != "linux":
        raise LabUnavailableError(
            "the lab needs Linux network namespaces",
            observed=f"platform {sys.platform}",
            remedy="use a Linux virtual machine, or attach to existing clusters with --env" + _DEMO,
        )
    missing = {tool: package for tool, package in _TOOLS.items() if not shutil.which(tool, path=search_path())}
    if missing:
        raise LabUnavailableError(
            f"the lab needs tools that are not installed: {', '.join(missing)}",
            remedy=f"make setup, or sudo apt-get install {' '.join(sorted(set(missing.values())))}",
        )
    if error := "not root" if os.geteuid() else _try_unshare():
        raise LabUnavailableError(
            "cannot create network namespaces on this host",
            observed=error,
            remedy="run as root (in Docker: --privileged)" + _DEMO,
        )


def search_path() -> str:
    """Return $PATH plus the sbin directories, which an unprivileged user's $PATH may lack."""
    return os.pathsep.join((os.environ.get("PATH", "/usr/bin:/bin"), *_SBIN_DIRECTORIES))


def _try_unshare() -> str | None:
    """Create and use the namespaces once. Return the error output, or None on success."""
    script = "mount -t tmpfs tmpfs /run && ip link set lo up"
    result = subprocess.run(
        ["unshare", *NAMESPACES, "sh", "-c", script],
        capture_output=True,
        text=True,
        env={**os.environ, "PATH": search_path()},
    )
    return None if result.returncode == 0 else " ".join(result.stderr.split()) or f"exit code {result.returncode}"
