"""The images, entrypoint and configuration of the CockroachDB stand-in: PostgreSQL with Patroni and etcd."""

import shlex
from pathlib import Path, PurePosixPath
from typing import Any

from meshproof.lab.database.certificates import SUPERUSER
from meshproof.model.plan import DatabasePlan

POSTGRESQL = "17"
MEMBER_IMAGE, ETCD_IMAGE = f"lab.test/postgresql-patroni:{POSTGRESQL}", "lab.test/etcd:3.5.16-0"
UID = 1000
"""The user ID of Patroni and PostgreSQL, which refuses to run as root."""

CONFIGURATION = PurePosixPath("/etc/patroni/patroni.yaml")
"""The Patroni configuration of a region's first member. Beside it, each further member has POD.yaml."""
DCS_CERTIFICATES = PurePosixPath("/etc/database-store")
RUN = PurePosixPath("/run/cockroachdb")
"""The mount path of an in-memory emptyDir."""

DATA_FOLDER = "/cockroach/cockroach-data"
DATA_DIRECTORY = f"{DATA_FOLDER}/pgdata"
_PRIVATE = RUN / "private"
"""Mode 0700; holds copies of the database's and the DCS client's keys, and PostgreSQL's Unix socket."""
_KEYS, _DCS_KEYS, _SOCKETS = (f"{_PRIVATE}/{name}" for name in ("certificates", "store-certificates", "socket"))

CERTIFICATES_VARIABLE, ETCD_VARIABLE = "CERTIFICATES", "ETCD_URL"
_PACKAGES = PurePosixPath("/opt/python")


SYSCTLS = {"net.ipv4.tcp_syn_retries": "1"}
"""Make a standby's connection to a lost primary fail after 3 s instead of 2 min; PostgreSQL sets no timeout."""

_TIMERS = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}
"""Patroni's timers in seconds, each at its minimum. A failover takes at least the TTL of the leader key."""

_SYSTEM_USER = "postgres"
"""The OS user in the image's /etc/passwd."""

_NODE_CN = "node"
"""Common name of the members' certificates."""

_REPLICATION, _REWIND = "replicator", "rewind"
"""Patroni's replication and rewind roles. It compares timelines as the second, also without pg_rewind."""


def entry_point() -> tuple[str, ...]:
    """Return the command that starts Patroni in a database pod. It reads the node certificate from $CERTIFICATES.

    The private keys are copied because PostgreSQL requires an owner and mode that Secret volumes do not always have.
    Patroni is exec'd so that it receives SIGTERM and releases its leader lock in etcd.
    """
    wait_for_etcd = shlex.quote(Path(__file__).with_name("wait_for_etcd.py").read_text())
    script = f"""\
set -eu
umask 077
mkdir -p {_KEYS} {_DCS_KEYS} {_SOCKETS}
cp -f "${CERTIFICATES_VARIABLE}"/* {_KEYS}
cp -f {DCS_CERTIFICATES}/* {_DCS_KEYS}
chmod -R u=rwX,go= {_PRIVATE}
export HOME={_PRIVATE} PYTHONPATH={_PACKAGES} PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
python3 -c {wait_for_etcd} "${ETCD_VARIABLE}" {_DCS_KEYS}
chown -R {UID} {_PRIVATE}
file={CONFIGURATION.parent}/$(uname -n).yaml
[ -e "$file" ] || file={CONFIGURATION}
exec setpriv --reuid={UID} --regid={UID} --clear-groups python3 -m patroni "$file"
"""
    return ("sh", "-c", script)


def configuration(plan: DatabasePlan, region: str, ordinal: int, dcs_endpoint: str) -> dict[str, Any]:
    """Return Patroni's configuration for one pod of a region.

    `dcs_endpoint` is host:port of the region's etcd member. Patroni contacts no other etcd member.
    """
    host = f"{plan.service}-{ordinal}.{plan.service}.{plan.zone(region)}"
    # Patroni knows no regions. With one candidate in each, the synchronous standby is never in the primary's.
    standby_only = {"nofailover": True, "nosync": True} if ordinal else {}
    return {
        "scope": plan.service,
        "name": f"{host.partition('.')[0]}.{region}",
        "tags": {"region": region, **standby_only},
        "restapi": {
            "listen": f"0.0.0.0:{plan.console_port}",
            "connect_address": f"{host}:{plan.console_port}",
            "certfile": f"{_KEYS}/node.crt",
            "keyfile": f"{_KEYS}/node.key",
            "cafile": f"{_KEYS}/ca.crt",
            "verify_client": "optional",
            "thread_pool_size": 32,  # each connection that a TLS probe holds open takes a thread; the default is 5
        },
        "ctl": {
            "cacert": f"{_KEYS}/ca.crt",
            "certfile": f"{_KEYS}/node.crt",
            "keyfile": f"{_KEYS}/node.key",
        },
        "etcd3": {
            "hosts": [dcs_endpoint],
            "protocol": "https",
            # Disable member discovery, which would add the other regions' endpoints.
            "use_proxies": True,
            "cacert": f"{_DCS_KEYS}/ca.crt",
            "cert": f"{_DCS_KEYS}/client.crt",
            "key": f"{_DCS_KEYS}/client.key",
        },
        "bootstrap": {
            "dcs": _dynamic_configuration(plan.replicas),
            "initdb": [
                {"username": SUPERUSER},
                {"auth": "reject"},
                {"encoding": "UTF8"},
                {"locale": "C"},
                {"wal-segsize": "1"},
                "no-sync",
            ],
        },
        "postgresql": {
            "listen": f"0.0.0.0:{plan.sql_port}",
            "connect_address": f"{host}:{plan.sql_port}",
            "data_dir": DATA_DIRECTORY,
            "bin_dir": f"/usr/lib/postgresql/{POSTGRESQL}/bin",
            "basebackup": {"checkpoint": "fast", "compress": "server-lz4"},
            "use_unix_socket": True,
            "use_unix_socket_repl": True,
            "authentication": _authentication(),
            "parameters": _parameters(),
            "pg_hba": _PG_HBA,
            "pg_ident": _PG_IDENT,
        },
    }


def _dynamic_configuration(pods_per_region: int) -> dict[str, Any]:
    """Return Patroni's cluster-wide configuration, which Patroni writes to etcd when it bootstraps the cluster."""
    return {
        **_TIMERS,
        "maximum_lag_on_failover": 1 << 20,
        # Fail over at once instead of restarting a crashed primary.
        "primary_start_timeout": 0,
        "primary_stop_timeout": 5,
        "synchronous_mode": True,
        "synchronous_mode_strict": True,
        # With two, the loss of any region would stop all writes.
        "synchronous_node_count": 1,
        "postgresql": {
            # Replace the data of a former primary, whose divergent writes were not acknowledged. A compressed base
            # backup is smaller than the WAL that pg_rewind would copy.
            "remove_data_directory_on_diverged_timelines": True,
            "use_slots": True,
            "parameters": {
                "max_connections": 100,
                "max_wal_senders": 8 * pods_per_region,
                "max_replication_slots": 8 * pods_per_region,
                "max_worker_processes": 4,
                "wal_log_hints": "off",
                "wal_keep_size": "16MB",
            },
        },
    }


def _authentication() -> dict[str, Any]:
    """Return Patroni's `authentication` section, in which all roles use the node's client certificate."""
    member = {
        "sslmode": "verify-full",
        "sslrootcert": f"{_KEYS}/ca.crt",
        "sslcert": f"{_KEYS}/node.crt",
        "sslkey": f"{_KEYS}/node.key",
    }
    roles = {"superuser": SUPERUSER, "replication": _REPLICATION, "rewind": _REWIND}
    return {role: {"username": user, **member} for role, user in roles.items()}


def _parameters() -> dict[str, Any]:
    return {
        "unix_socket_directories": _SOCKETS,
        "unix_socket_permissions": "0700",
        "ssl": "on",
        "ssl_cert_file": f"{_KEYS}/node.crt",
        "ssl_key_file": f"{_KEYS}/node.key",
        "ssl_ca_file": f"{_KEYS}/ca.crt",
        "ssl_min_protocol_version": "TLSv1.2",
        "password_encryption": "scram-sha-256",
        # Loading the JIT compiler takes longer than any statement here.
        "jit": "off",
        "shared_buffers": "32MB",
        # Both reduce the WAL that crosses the peerings: a checkpoint is followed by full-page images.
        "max_wal_size": "64MB",
        "wal_compression": "lz4",
        "min_wal_size": "2MB",
        "wal_sender_timeout": "3s",
        "wal_receiver_timeout": "3s",
        "wal_receiver_status_interval": "1s",
        "wal_retrieve_retry_interval": "200ms",
        "tcp_user_timeout": "3s",
        "tcp_keepalives_idle": "1",
        "tcp_keepalives_interval": "1",
        "tcp_keepalives_count": "3",
        "logging_collector": "off",
    }


_PG_HBA = [
    f"local all {SUPERUSER} peer map=local",
    f"local replication {_REPLICATION} peer map=local",
    f"hostssl all {SUPERUSER} all cert",
    f"hostssl replication {_REPLICATION} all cert map=member",
    f"hostssl all {_REWIND} all cert map=member",
]
"""Certificate authentication over TCP, peer authentication over the Unix socket."""

_PG_IDENT = [
    f"local {_SYSTEM_USER} {SUPERUSER}",
    f"local {_SYSTEM_USER} {_REPLICATION}",
    f"member {_NODE_CN} {_REPLICATION}",
    f"member {_NODE_CN} {_REWIND}",
]
"""Columns: map name, system user or common name, database role."""
