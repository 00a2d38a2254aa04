"""Simulated images for the CockroachDB stand-in, built from the host's PostgreSQL, Patroni and etcd."""

from __future__ import annotations

import shlex
import sys
from dataclasses import dataclass
from functools import cache
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path, PurePosixPath

from lab.database.patroni import MemberPaths
from lab.runtime.host import LabUnavailableError, etcd_program, postgresql_bin_dir, program_version

MEMBER_IMAGE_NAME, ETCD_IMAGE = "meshproof/postgresql-patroni", "quay.io/coreos/etcd"
UID = 1000
"""PostgreSQL refuses to run as root."""

CONFIGURATION = PurePosixPath("/etc/patroni/patroni.yaml")
DCS_CERTIFICATES = PurePosixPath("/etc/database-store")
RUN = PurePosixPath("/run/cockroachdb")
"""An in-memory emptyDir."""

CERTIFICATES_VARIABLE, ETCD_VARIABLE = "CERTIFICATES", "ETCD_URL"
_PACKAGES = PurePosixPath("/opt/python")
_PASSWD = Path(__file__).parent / "passwd"


SYSCTLS = {"net.ipv4.tcp_syn_retries": "1"}
"""Make a standby's connection to a lost primary fail after 3 s instead of 2 min; PostgreSQL sets no timeout."""


@dataclass(frozen=True)
class StandInImages:
    """The PostgreSQL and etcd image names, and PostgreSQL's binary directory in the former."""

    member: str
    etcd: str
    bin_dir: str


def host_images() -> StandInImages:
    """Return the images backed by host programs. Raises LabUnavailableError if one is missing."""
    return StandInImages(member_image(), ETCD_IMAGE, str(postgresql_bin_dir()))


def member_paths(data: str, bin_dir: str = "") -> MemberPaths:
    """Return a member's directories, with its volume mounted at `data`."""
    return MemberPaths(data=data, private=str(RUN / "private"), bin_dir=bin_dir)


def member_image() -> str:
    """Return the image name, tagged with the PostgreSQL and Patroni versions.

    Raises:
        LabUnavailableError: PostgreSQL, etcd or a Python package is missing.
    """
    _packages()
    etcd_program()
    postgresql = program_version(postgresql_bin_dir() / "postgres").rpartition(" ")[2]
    return f"{MEMBER_IMAGE_NAME}:{postgresql}-{version('patroni')}"


def member_version() -> str:
    """Return a version string such as "PostgreSQL 15.18 with Patroni 4.1.5"."""
    return f"{program_version(postgresql_bin_dir() / 'postgres')} with Patroni {version('patroni')}"


def entry_point(*, real_image: bool = False) -> tuple[str, ...]:
    """Return the member's entrypoint; $CERTIFICATES is the mount path of the node Secret.

    Keys are copied because PostgreSQL requires an owner and mode that Secret volumes do not always have. Patroni is
    exec'd so that it receives SIGTERM and releases the leader key. `-S` hides the host's site-packages. A `real_image`
    has its own Python and starts as root.
    """
    private = member_paths("").private
    wait_for_etcd = shlex.quote(Path(__file__).with_name("wait_for_etcd.py").read_text())
    start, python = "exec", f"{_interpreter()} -S"
    if real_image:
        start = f"chown -R {UID} {private}\nexec setpriv --reuid={UID} --regid={UID} --clear-groups"
        python = "python3"
    script = f"""\
set -eu
umask 077
mkdir -p {private}/certificates {private}/store-certificates {private}/socket
cp -f "${CERTIFICATES_VARIABLE}"/* {private}/certificates
cp -f {DCS_CERTIFICATES}/* {private}/store-certificates
chmod -R u=rwX,go= {private}
export HOME={private} PYTHONPATH={_PACKAGES} PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
{python} -c {wait_for_etcd} "${ETCD_VARIABLE}" {private}/store-certificates
{start} {python} -m patroni {CONFIGURATION}
"""
    return ("sh", "-c", script)


def files() -> dict[str, Path]:
    """Return the image's files as {container path: host path}."""
    return {str(_PACKAGES): _packages(), "/etc/passwd": _PASSWD}


@cache
def _packages() -> Path:
    """Return the site-packages directory that contains Patroni, or raise LabUnavailableError."""
    missing = [name for name in ("patroni", "etcd", "psycopg") if find_spec(name) is None]
    if missing:
        raise LabUnavailableError(
            "the lab's database needs Python packages that are not installed",
            expected="patroni, python-etcd and psycopg",
            observed=f"no module {', '.join(missing)}",
            remedy="make setup",
        )
    spec = find_spec("patroni")
    assert spec is not None
    assert spec.origin is not None
    return Path(spec.origin).parents[1]


def _interpreter() -> Path:
    """Return the interpreter that the packages' C extensions were built for."""
    return Path(sys._base_executable).resolve()  # type: ignore[attr-defined]
