"""Generate the Patroni configuration for one member of the lab's PostgreSQL cluster."""

from dataclasses import dataclass
from typing import Any

from meshproof.lab.database.certificates import SUPERUSER
from meshproof.model.plan import DatabasePlan

_TIMERS = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}
"""Seconds; each is the minimum that Patroni accepts. A failover takes at least the TTL of the leader key."""

_SYSTEM_USER = "postgres"
"""The OS user in the image's /etc/passwd."""

_NODE_CN = "node"
"""Common name of the members' certificates."""

_REPLICATION, _REWIND = "replicator", "rewind"
"""Patroni compares timelines as the second role, also without pg_rewind."""


@dataclass(frozen=True)
class MemberPaths:
    """Directories in a member's container.

    Attributes:
        data: the persistent volume.
        private: mode 0700; holds copies of the keys, and the Unix socket.
        bin_dir: PostgreSQL's binaries.
    """

    data: str
    private: str
    bin_dir: str

    @property
    def certificates(self) -> str:
        """The database's certificates."""
        return f"{self.private}/certificates"

    @property
    def dcs_certificates(self) -> str:
        """The DCS client certificates."""
        return f"{self.private}/store-certificates"

    @property
    def socket(self) -> str:
        """PostgreSQL's Unix socket directory."""
        return f"{self.private}/socket"


def configuration(
    plan: DatabasePlan, region: str, host: str, dcs_endpoint: str, folders: MemberPaths
) -> dict[str, Any]:
    """Return the content of patroni.yaml for the member with FQDN `host`.

    `dcs_endpoint` is host:port of the region's etcd member, the only one that it uses.
    """
    certificates, dcs_certificates = folders.certificates, folders.dcs_certificates
    return {
        "scope": plan.service,
        "name": f"{host.partition('.')[0]}.{region}",
        "tags": {"region": region},
        "restapi": {
            "listen": f"0.0.0.0:{plan.console_port}",
            "connect_address": f"{host}:{plan.console_port}",
            "certfile": f"{certificates}/node.crt",
            "keyfile": f"{certificates}/node.key",
            "cafile": f"{certificates}/ca.crt",
            "verify_client": "optional",
            "thread_pool_size": 32,  # each connection that a TLS probe holds open takes a thread; the default is 5
        },
        "ctl": {
            "cacert": f"{certificates}/ca.crt",
            "certfile": f"{certificates}/node.crt",
            "keyfile": f"{certificates}/node.key",
        },
        "etcd3": {
            "hosts": [dcs_endpoint],
            "protocol": "https",
            # Disable member discovery, which would add the other regions' endpoints.
            "use_proxies": True,
            "cacert": f"{dcs_certificates}/ca.crt",
            "cert": f"{dcs_certificates}/client.crt",
            "key": f"{dcs_certificates}/client.key",
        },
        "bootstrap": {
            "dcs": _dynamic_configuration(),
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
            "data_dir": f"{folders.data}/pgdata",
            "bin_dir": folders.bin_dir,
            "basebackup": {"checkpoint": "fast", "compress": "server-lz4"},
            "use_unix_socket": True,
            "use_unix_socket_repl": True,
            "authentication": _authentication(folders),
            "parameters": _parameters(folders),
            "pg_hba": _PG_HBA,
            "pg_ident": _PG_IDENT,
        },
    }


def _dynamic_configuration() -> dict[str, Any]:
    """Return the cluster-wide configuration that bootstrap writes to the DCS."""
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
                "max_wal_senders": 8,
                "max_replication_slots": 8,
                "max_worker_processes": 4,
                "wal_log_hints": "off",
                "wal_keep_size": "16MB",
            },
        },
    }


def _authentication(folders: MemberPaths) -> dict[str, Any]:
    """Authenticate all roles by client certificate."""
    certificates = folders.certificates
    member = {
        "sslmode": "verify-full",
        "sslrootcert": f"{certificates}/ca.crt",
        "sslcert": f"{certificates}/node.crt",
        "sslkey": f"{certificates}/node.key",
    }
    roles = {"superuser": SUPERUSER, "replication": _REPLICATION, "rewind": _REWIND}
    return {role: {"username": user, **member} for role, user in roles.items()}


def _parameters(folders: MemberPaths) -> dict[str, Any]:
    certificates = folders.certificates
    return {
        "unix_socket_directories": folders.socket,
        "unix_socket_permissions": "0700",
        "ssl": "on",
        "ssl_cert_file": f"{certificates}/node.crt",
        "ssl_key_file": f"{certificates}/node.key",
        "ssl_ca_file": f"{certificates}/ca.crt",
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
