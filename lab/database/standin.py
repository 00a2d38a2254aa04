"""The stand-in's images: PostgreSQL under Patroni, and etcd, as they are installed on this machine."""

from __future__ import annotations

import shlex
import sys
from dataclasses import dataclass
from functools import cache
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path, PurePosixPath

from lab.database.patroni import Folders
from lab.runtime.host import LabUnavailableError, etcd_program, postgresql_programs, version_in_words

MEMBER_IMAGE_NAME, STORE_IMAGE = "meshproof/postgresql-patroni", "quay.io/coreos/etcd"
UID = 1000
"""Who the processes are: PostgreSQL refuses to run as root."""

CONFIGURATION = PurePosixPath("/etc/patroni/patroni.yaml")
STORE_CERTIFICATES = PurePosixPath("/etc/database-store")
RUN = PurePosixPath("/run/cockroachdb")
"""A folder that goes with the pod, in memory."""

CERTIFICATES_VARIABLE, ETCD_VARIABLE = "CERTIFICATES", "ETCD_URL"
_PACKAGES = PurePosixPath("/opt/python")
_PASSWD = Path(__file__).parent / "passwd"


SYSCTLS = {"net.ipv4.tcp_syn_retries": "1"}
"""A standby that looks for the primary at an address where nobody is any more gives up after 3 s, not two minutes:
PostgreSQL sets no limit of its own there."""


@dataclass(frozen=True)
class Images:
    """The names of the two images, and the directory of PostgreSQL's programs in the member's."""

    member: str
    store: str
    programs: str


def host_images() -> Images:
    """Those made of this machine's programs. Raises as `member_image`."""
    return Images(member_image(), STORE_IMAGE, str(postgresql_programs()))


def folders(data: str, programs: str = "") -> Folders:
    """Where a member's files are, when its volume is mounted there."""
    return Folders(data=data, private=str(RUN / "private"), programs=programs)


def member_image() -> str:
    """The image's name, with what is in it for a tag.

    Raises:
        LabUnavailableError: as `_packages`; or PostgreSQL is missing, or etcd, without which no member does anything.
    """
    _packages()
    etcd_program()
    postgresql = version_in_words(postgresql_programs() / "postgres").rpartition(" ")[2]
    return f"{MEMBER_IMAGE_NAME}:{postgresql}-{version('patroni')}"


def version_of_member() -> str:
    """What is in the member's image, in words: "PostgreSQL 15.18 with Patroni 4.1.5"."""
    return f"{version_in_words(postgresql_programs() / 'postgres')} with Patroni {version('patroni')}"


def entry_point(*, real_image: bool = False) -> tuple[str, ...]:
    """What a member's container runs; $CERTIFICATES is where the database's certificates are mounted.

    PostgreSQL wants its keys to be its own and nobody else's to read, which mounted Secrets are not in every lab: it
    gets copies. Patroni takes the script's place and so gets the signals: on SIGTERM it hands over and ends PostgreSQL.
    The host's own Python packages are kept away from the image's (-S): they are of other versions. A `real_image`
    has its own Python, and starts as root.
    """
    private = folders("").private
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
cp -f {STORE_CERTIFICATES}/* {private}/store-certificates
chmod -R u=rwX,go= {private}
export HOME={private} PYTHONPATH={_PACKAGES} PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
{python} -c {wait_for_etcd} "${ETCD_VARIABLE}" {private}/store-certificates
{start} {python} -m patroni {CONFIGURATION}
"""
    return ("sh", "-c", script)


def files() -> dict[str, Path]:
    """What the member's image has, and the host has not, in those places."""
    return {str(_PACKAGES): _packages(), "/etc/passwd": _PASSWD}


@cache
def _packages() -> Path:
    """The folder with the Python packages.

    Raises:
        LabUnavailableError: they are not installed.
    """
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
    """The very Python that the packages were installed for: some of them are compiled."""
    return Path(sys._base_executable).resolve()  # type: ignore[attr-defined]
