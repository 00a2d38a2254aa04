"""The images and entrypoint of the CockroachDB stand-in: PostgreSQL with Patroni and etcd."""

import shlex
from pathlib import Path, PurePosixPath

from meshproof.lab.database.patroni import MemberPaths

POSTGRESQL = "17"
MEMBER_IMAGE, ETCD_IMAGE = f"lab.test/postgresql-patroni:{POSTGRESQL}", "lab.test/etcd:3.5.16-0"
UID = 1000
"""PostgreSQL refuses to run as root."""

CONFIGURATION = PurePosixPath("/etc/patroni/patroni.yaml")
DCS_CERTIFICATES = PurePosixPath("/etc/database-store")
RUN = PurePosixPath("/run/cockroachdb")
"""An in-memory emptyDir."""

CERTIFICATES_VARIABLE, ETCD_VARIABLE = "CERTIFICATES", "ETCD_URL"
_PACKAGES = PurePosixPath("/opt/python")


SYSCTLS = {"net.ipv4.tcp_syn_retries": "1"}
"""Make a standby's connection to a lost primary fail after 3 s instead of 2 min; PostgreSQL sets no timeout."""


def member_paths(data: str) -> MemberPaths:
    """Return a member's directories, with its volume mounted at `data`."""
    return MemberPaths(data=data, private=str(RUN / "private"), bin_dir=f"/usr/lib/postgresql/{POSTGRESQL}/bin")


def entry_point() -> tuple[str, ...]:
    """Return the member's entrypoint; $CERTIFICATES is the mount path of the node Secret.

    Keys are copied because PostgreSQL requires an owner and mode that Secret volumes do not always have. Patroni is
    exec'd so that it receives SIGTERM and releases the leader key.
    """
    private = member_paths("").private
    wait_for_etcd = shlex.quote(Path(__file__).with_name("wait_for_etcd.py").read_text())
    script = f"""\
set -eu
umask 077
mkdir -p {private}/certificates {private}/store-certificates {private}/socket
cp -f "${CERTIFICATES_VARIABLE}"/* {private}/certificates
cp -f {DCS_CERTIFICATES}/* {private}/store-certificates
chmod -R u=rwX,go= {private}
export HOME={private} PYTHONPATH={_PACKAGES} PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
python3 -c {wait_for_etcd} "${ETCD_VARIABLE}" {private}/store-certificates
chown -R {UID} {private}
exec setpriv --reuid={UID} --regid={UID} --clear-groups python3 -m patroni {CONFIGURATION}
"""
    return ("sh", "-c", script)
