"""Detect the host's namespace support and locate the programs that the lab needs."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from provision.errors import ProvisionError
from provision.lab_options import (
    COCKROACH_OPTION,
    COCKROACH_VARIABLE,
    COREDNS_OPTION,
    COREDNS_VARIABLE,
)

USER_NAMESPACE_OPTION = "--user"

_COREDNS_REMEDY = f"correct the path; without {COREDNS_VARIABLE} or coredns on PATH, the lab uses PowerDNS Recursor"
_COCKROACH_REMEDY = f"correct the path; without {COCKROACH_VARIABLE} or cockroach on PATH, the lab uses PostgreSQL"
_TIMEOUT_S = 30.0
_SBIN_DIRECTORIES = ("/usr/local/sbin", "/usr/sbin", "/sbin")
_TOOLS = {
    "unshare": "util-linux",
    "nsenter": "util-linux",
    "ip": "iproute2",
    "nft": "nftables",
    "bird": "bird2",
    "ping": "iputils-ping",
    "dnsmasq": "dnsmasq-base",
    "pdns_recursor": "pdns-recursor",
}
_DEBIAN_POSTGRESQL = Path("/usr/lib/postgresql")
"""Has one directory per major version, none of them on $PATH."""
_VERSION_PATTERN = re.compile(r"(?P<name>[A-Za-z]+(?: Recursor)?)\)?(?: [Vv]ersion:?)? (?P<version>\d+(?:\.\d+)+)")
"""Not anchored: some programs print a timestamp first."""
_USER_NAMESPACE = (USER_NAMESPACE_OPTION, "--map-root-user")
_ID_MAP = f"0 0 1\n1 {1 << 31} {(1 << 31) - 1}\n"
"""uid_map when run as root: root maps to itself to access the lab's files, all others to unused host IDs."""
_NAMESPACES = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")


_DEMO = "; `meshproof demo` shows the reports without a lab"


class LabUnavailableError(ProvisionError):
    """This host cannot run the lab."""


@cache
def unshare_options(*, privileged: bool = False) -> tuple[str, ...]:
    """Return the `unshare` options that work on this host.

    Args:
        privileged: do not use a user namespace; containerd requires this.

    Raises:
        LabUnavailableError: a required program is missing, or namespaces cannot be created.
    """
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
    error = "not root" if privileged else _try_unshare(_USER_NAMESPACE)
    if error is None:
        return (*_USER_NAMESPACE, *_NAMESPACES)
    if os.geteuid() == 0:
        error = _try_unshare(())
        if error is None:
            return _NAMESPACES
    raise LabUnavailableError(
        "cannot create network namespaces on this host",
        observed=error,
        cause="an unprivileged container, AppArmor (Ubuntu 24.04: kernel.apparmor_restrict_unprivileged_userns) "
        "or a sysctl (user.max_user_namespaces, kernel.unprivileged_userns_clone)",
        remedy="allow user namespaces, or run as root (in Docker: --privileged)" + _DEMO,
    )


@contextlib.contextmanager
def unshare_command(options: tuple[str, ...]) -> Iterator[tuple[list[str], tuple[int, ...]]]:
    """Yield the command prefix for the options from `isolation`, and the descriptors that it must inherit.

    Only root with the host's full ID range can map several UIDs. Otherwise all lab processes run as the caller.
    """
    userns = None
    if USER_NAMESPACE_OPTION in options and os.geteuid() == 0:
        with contextlib.suppress(PermissionError):
            userns = _create_user_namespace()
    if userns is None:
        yield ["unshare", *options], ()
        return
    try:
        yield ["nsenter", f"--user=/proc/self/fd/{userns}", "--", "unshare", *_NAMESPACES], (userns,)
    finally:
        os.close(userns)


@cache
def etcd_program() -> Path:
    """Return etcd from $KUBEBUILDER_ASSETS or $PATH. Raises LabUnavailableError if it is missing."""
    folders = filter(None, (os.environ.get("KUBEBUILDER_ASSETS"), search_path()))
    path = shutil.which("etcd", path=os.pathsep.join(folders))
    if path is None:
        raise LabUnavailableError(
            "this lab needs etcd, which is not installed",
            remedy="make setup; or put etcd 3.4 or newer on PATH (Debian: apt-get install etcd-server), "
            "or set KUBEBUILDER_ASSETS to its directory",
        )
    return Path(path).resolve()


@cache
def postgresql_bin_dir() -> Path:
    """Return PostgreSQL's binary directory: Debian's newest, else from $PATH. Raises LabUnavailableError."""
    versions = sorted(
        _DEBIAN_POSTGRESQL.glob("*/bin"), key=lambda folder: _version_key(folder.parent.name), reverse=True
    )
    path = shutil.which("postgres", path=os.pathsep.join((*map(str, versions), search_path())))
    if path is None:
        raise LabUnavailableError(
            "the lab's database needs PostgreSQL, which is not installed",
            remedy="make setup; or put postgres on PATH (Debian: apt-get install postgresql)",
        )
    return Path(path).resolve().parent


@cache
def program_version(program: str | Path) -> str:
    """Return a name and version such as "BIRD 2.0.12", or only the file name if `--version` reports none."""
    path, name = shutil.which(program, path=search_path()), Path(program).name
    if path is None:
        return name
    result = subprocess.run([path, "--version"], capture_output=True, text=True)
    match = _VERSION_PATTERN.search(result.stdout or result.stderr)
    return f"{match['name']} {match['version']}" if match else name


def coredns_program() -> Path | None:
    """Return CoreDNS from $MESHPROOF_COREDNS or $PATH. Raises LabUnavailableError if the variable is invalid."""
    return _find_optional_program("CoreDNS", "coredns", (COREDNS_OPTION, COREDNS_VARIABLE), _COREDNS_REMEDY)


def coredns_version() -> str | None:
    """Return a string such as "CoreDNS 1.12.1", or None without CoreDNS. Raises LabUnavailableError if it fails."""
    program = coredns_program()
    if program is None:
        return None
    try:
        result = subprocess.run([program, "-version"], capture_output=True, text=True, timeout=_TIMEOUT_S, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        raise LabUnavailableError(
            "cannot run CoreDNS", where=str(program), observed=str(error), remedy=_COREDNS_REMEDY
        ) from None
    return result.stdout.split("\n")[0].replace("-", " ")


def cockroach_program() -> Path | None:
    """Return CockroachDB from $COCKROACH or $PATH. Raises LabUnavailableError if the variable is invalid."""
    return _find_optional_program("CockroachDB", "cockroach", (COCKROACH_OPTION, COCKROACH_VARIABLE), _COCKROACH_REMEDY)


def _find_optional_program(product: str, program: str, names: tuple[str, str], remedy: str) -> Path | None:
    """Find an optional program; `names` are the option and the environment variable that override $PATH."""
    option, variable = names
    configured = os.environ.get(variable)
    path = shutil.which(configured or program, path=search_path())
    if configured and path is None:
        raise LabUnavailableError(
            f"{product} not found",
            where=f"{option} or {variable}: {configured}",
            expected="the path of an executable",
            remedy=remedy,
        )
    return Path(path).resolve() if path else None


def search_path() -> str:
    """Return $PATH plus the sbin directories, which an unprivileged user's $PATH may lack."""
    return os.pathsep.join((os.environ.get("PATH", "/usr/bin:/bin"), *_SBIN_DIRECTORIES))


def _version_key(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))


def _create_user_namespace() -> int:
    """Return a descriptor of a new user namespace with the full ID map."""
    with subprocess.Popen(["unshare", "--user", "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdin is not None
        assert holder.stdout is not None
        holder.stdin.write(b"\n")
        holder.stdin.flush()
        holder.stdout.readline()  # once cat echoes, the namespace exists
        for table in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{table}").write_text(_ID_MAP)
        return os.open(f"/proc/{holder.pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)


def _try_unshare(user: tuple[str, ...]) -> str | None:
    """Create and use the namespaces once. Return the error output, or None on success."""
    script = "mount -t tmpfs tmpfs /run && ip link set lo up"
    result = subprocess.run(
        ["unshare", *user, *_NAMESPACES, "sh", "-c", script],
        capture_output=True,
        text=True,
        env={**os.environ, "PATH": search_path()},
    )
    return None if result.returncode == 0 else " ".join(result.stderr.split()) or f"exit code {result.returncode}"
