"""What this machine lets a lab do: which tools are there, and which namespaces it may make."""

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

_NO_COREDNS = f"name another, or none: without {COREDNS_VARIABLE}, and CoreDNS on the PATH, another server plays it"
_NO_COCKROACH = (
    f"name another, or none: without {COCKROACH_VARIABLE}, and cockroach on the PATH, PostgreSQL with Patroni plays it"
)
_TIMEOUT_S = 30.0
_SYSTEM_FOLDERS = ("/usr/local/sbin", "/usr/sbin", "/sbin")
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
_DEBIANS_POSTGRESQL = Path("/usr/lib/postgresql")
"""Has a folder for each version; none of them is on the path."""
_OWN_WORDS = re.compile(r"(?P<name>[A-Za-z]+(?: Recursor)?)\)?(?: [Vv]ersion:?)? (?P<version>\d+(?:\.\d+)+)")
"""Some begin with the time of day."""
_USER_NAMESPACE = (USER_NAMESPACE_OPTION, "--map-root-user")
_IDENTITIES = f"0 0 1\n1 {1 << 31} {(1 << 31) - 1}\n"
"""Who is who in a lab of root's, as uid_map has it: its root is the host's, who owns the files that the lab is made of.
All others are in the upper half of the host's ids, where nobody is."""
_NAMESPACES = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")


class LabUnavailableError(ProvisionError):
    """This machine cannot run labs; the text says what would have to change."""


@cache
def isolation(*, privileged: bool = False) -> tuple[str, ...]:
    """The options for `unshare` that give a lab its namespaces here, found by trying them.

    Args:
        privileged: do without a user namespace, as containerd must.

    Raises:
        LabUnavailableError: the machine allows neither user namespaces nor, for want of root, namespaces without one.
    """
    if sys.platform != "linux":
        raise LabUnavailableError(
            "the lab needs Linux network namespaces",
            observed=f"this is {sys.platform}",
            remedy="run it in a Linux virtual machine, or point --env at clusters of your own",
        )
    missing = {tool: package for tool, package in _TOOLS.items() if not shutil.which(tool, path=search_path())}
    if missing:
        raise LabUnavailableError(
            f"the lab needs tools that are not installed: {', '.join(missing)}",
            remedy=f"make setup, or sudo apt-get install {' '.join(sorted(set(missing.values())))}",
        )
    refused = "not root" if privileged else _refusal(_USER_NAMESPACE)
    if refused is None:
        return (*_USER_NAMESPACE, *_NAMESPACES)
    if os.geteuid() == 0:
        refused = _refusal(())
        if refused is None:
            return _NAMESPACES
    raise LabUnavailableError(
        "this machine does not let the lab make its network namespaces",
        observed=refused,
        cause="a container without the right to, AppArmor (Ubuntu 24.04: kernel.apparmor_restrict_unprivileged_userns) "
        "or a sysctl (user.max_user_namespaces, kernel.unprivileged_userns_clone)",
        remedy="allow user namespaces, or run as root (in Docker: --privileged)",
    )


@contextlib.contextmanager
def isolated(options: tuple[str, ...]) -> Iterator[tuple[list[str], tuple[int, ...]]]:
    """The command that runs another one in a lab's namespaces, and the descriptors that it has to inherit.

    Only root may give a user namespace more users than himself. With everybody else, and with the root of a container
    that has not all of the host's ids, all of the lab's processes are whoever starts it.

    Args:
        options: as `isolation` found them.
    """
    users = None
    if USER_NAMESPACE_OPTION in options and os.geteuid() == 0:
        with contextlib.suppress(PermissionError):
            users = _namespace_with_users()
    if users is None:
        yield ["unshare", *options], ()
        return
    try:
        yield ["nsenter", f"--user=/proc/self/fd/{users}", "--", "unshare", *_NAMESPACES], (users,)
    finally:
        os.close(users)


@cache
def etcd_program() -> Path:
    """The etcd to run: of $KUBEBUILDER_ASSETS, else on the path.

    Raises:
        LabUnavailableError: there is none.
    """
    folders = filter(None, (os.environ.get("KUBEBUILDER_ASSETS"), search_path()))
    found = shutil.which("etcd", path=os.pathsep.join(folders))
    if found is None:
        raise LabUnavailableError(
            "this lab needs etcd, which is not installed",
            remedy="make setup; or put an etcd of 3.4 or newer on the PATH (Debian: apt-get install etcd-server), "
            "or name the folder it is in by KUBEBUILDER_ASSETS",
        )
    return Path(found).resolve()


@cache
def postgresql_programs() -> Path:
    """The folder with the programs of the PostgreSQL to run: the newest where Debian keeps them, else on the path.

    Raises:
        LabUnavailableError: there is none.
    """
    versions = sorted(_DEBIANS_POSTGRESQL.glob("*/bin"), key=lambda folder: _numbers(folder.parent.name), reverse=True)
    found = shutil.which("postgres", path=os.pathsep.join((*map(str, versions), search_path())))
    if found is None:
        raise LabUnavailableError(
            "the lab's database needs PostgreSQL, which is not installed",
            remedy="make setup; or put its server on the PATH (Debian: apt-get install postgresql)",
        )
    return Path(found).resolve().parent


@cache
def version_in_words(program: str | Path) -> str:
    """What a program says of itself on `--version`: "BIRD 2.0.12", "PowerDNS Recursor 4.8.8", "etcd 3.4.23".

    Returns:
        the name alone, as on the path, when the program is not there or says none.
    """
    path, name = shutil.which(program, path=search_path()), Path(program).name
    if path is None:
        return name
    done = subprocess.run([path, "--version"], capture_output=True, text=True)
    said = _OWN_WORDS.search(done.stdout or done.stderr)
    return f"{said['name']} {said['version']}" if said else name


def coredns_program() -> Path | None:
    """The CoreDNS to run in place of what plays it: what $MESHPROOF_COREDNS names, else one on the path.

    Raises:
        LabUnavailableError: the variable names no program.
    """
    return _program("CoreDNS", "coredns", (COREDNS_OPTION, COREDNS_VARIABLE), _NO_COREDNS)


def coredns_version() -> str | None:
    """What the CoreDNS that is to run says of itself: "CoreDNS 1.12.1"; None when there is none.

    Raises:
        LabUnavailableError: as `coredns_program`; or it does not run here.
    """
    program = coredns_program()
    if program is None:
        return None
    try:
        done = subprocess.run([program, "-version"], capture_output=True, text=True, timeout=_TIMEOUT_S, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        raise LabUnavailableError(
            "that CoreDNS does not run here", where=str(program), observed=str(error), remedy=_NO_COREDNS
        ) from None
    return done.stdout.split("\n")[0].replace("-", " ")


def cockroach_program() -> Path | None:
    """The CockroachDB to run in place of its stand-in: what $COCKROACH names, else one on the path.

    Raises:
        LabUnavailableError: the variable names no program.
    """
    return _program("CockroachDB", "cockroach", (COCKROACH_OPTION, COCKROACH_VARIABLE), _NO_COCKROACH)


def _program(product: str, program: str, names: tuple[str, str], remedy: str) -> Path | None:
    """A real component to run in place of what plays it: the one that is named, else one on the path.

    Args:
        product: whose program it is.
        program: what it is called on the path.
        names: the option and the variable that name another.
        remedy: what to do when nothing is where they lead.
    """
    option, variable = names
    named = os.environ.get(variable)
    found = shutil.which(named or program, path=search_path())
    if named and found is None:
        raise LabUnavailableError(
            f"no {product} there",
            where=f"{option} or {variable}: {named}",
            expected="the program itself",
            remedy=remedy,
        )
    return Path(found).resolve() if found else None


def search_path() -> str:
    """$PATH and the folders of the system's tools, which an ordinary user's $PATH may lack."""
    return os.pathsep.join((os.environ.get("PATH", "/usr/bin:/bin"), *_SYSTEM_FOLDERS))


def _numbers(version: str) -> tuple[int, ...]:
    """For the order of versions: "9.6" comes before "15"."""
    return tuple(map(int, re.findall(r"\d+", version)))


def _namespace_with_users() -> int:
    """A descriptor of a new user namespace in which there is everybody."""
    with subprocess.Popen(["unshare", "--user", "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdin is not None
        assert holder.stdout is not None
        holder.stdin.write(b"\n")
        holder.stdin.flush()
        holder.stdout.readline()  # cat runs, so the namespace is there
        for table in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{table}").write_text(_IDENTITIES)
        return os.open(f"/proc/{holder.pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)


def _refusal(user: tuple[str, ...]) -> str | None:
    """Make the namespaces and use them as a lab would; None when that works, else what was said."""
    script = "mount -t tmpfs tmpfs /run && ip link set lo up"
    done = subprocess.run(
        ["unshare", *user, *_NAMESPACES, "sh", "-c", script],
        capture_output=True,
        text=True,
        env={**os.environ, "PATH": search_path()},
    )
    return None if done.returncode == 0 else " ".join(done.stderr.split()) or f"exit code {done.returncode}"
