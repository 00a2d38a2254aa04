"""Fault steps for the lab's PostgreSQL and Patroni cluster: SQL, files, certificates, settings and processes."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

import yaml
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshproof.analysis.formation.members import database_of
from meshproof.certificates import PrivateKey, certificate_pem, key_pem, named, new_key
from meshproof.lab.admin import FaultError, LabAdmin, wait_for
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.layer import Layer
from meshproof.model.plan import DatabasePlan
from tests.trials.faults.model import Confirm, Fault, NftFilter, Step
from tests.trials.faults.steps.database_client import (
    call_patroni,
    parse_rows,
    pod_address,
    pod_location,
    pod_path,
    primary_region,
    run_sql,
    standby_regions,
)
from tests.trials.faults.steps.node import SYN, RunProcess, chain, drop_in_region, python

RELOAD = "SELECT pg_reload_conf()"
_DATA_DIRECTORY = "/cockroach/cockroach-data/pgdata"
HBA_FILE = "pg_hba.conf"


# --- members ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class RunSql:
    """Run SQL statements in autocommit mode to inject a fault, and others to revert it.

    Attributes:
        region: the member's region; "" for the primary at the time of `apply`.
        replicated: the change is replicated, so revert it on the current primary, which a failover may have moved.
    """

    region: str
    inject: tuple[str, ...]
    revert: tuple[str, ...]
    replicated: bool = False
    database: str = "postgres"

    def apply(self, admin: LabAdmin) -> str:
        """Run the SQL of `inject`, and return the region in which it ran."""
        region = self.region or primary_region(admin)
        run_sql(admin, region, *self.inject, database=self.database)
        return region

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Run the SQL of `revert` in the region where `apply` ran (`saved`), or on the primary if `replicated`."""
        region = primary_region(admin) if self.replicated else saved
        run_sql(admin, region, *self.revert, database=self.database)


_MAX_FILE_BYTES = 1_000_000


@dataclass(frozen=True)
class WriteMemberFile:
    """A fault step that writes a file in a database pod through SQL, then reloads PostgreSQL's configuration.

    Attributes:
        path: the file's path, absolute or relative to the data directory.
        change: maps the previous content (None if the file is absent) to the new content.
    """

    region: str
    path: str
    change: Callable[[LabAdmin, str | None], str]

    def apply(self, admin: LabAdmin) -> str | None:
        """Write the file at `path` in the database pod, and return its previous content; None if it was absent."""
        # Before PostgreSQL 16, `missing_ok` requires an offset and a length.
        query = f"SELECT pg_read_file('{self.path}', 0, {_MAX_FILE_BYTES}, true)"
        rows = parse_rows(run_sql(admin, self.region, query))
        before: str | None = rows[0][0]
        self._write(admin, self.change(admin, before))
        return before

    def heal(self, admin: LabAdmin, saved: str | None) -> None:
        """Restore the previous content of the file in the database pod, or remove the file if it was absent."""
        if saved is None:
            run_sql(admin, self.region, _copy_to_program(f"rm -f {self.path}"), RELOAD)
        else:
            self._write(admin, saved)

    def _write(self, admin: LabAdmin, text: str) -> None:
        lines = "$line$" + "$line$, $line$".join(text.splitlines()) + "$line$"
        statement = f"COPY (SELECT unnest(ARRAY[{lines}])) TO PROGRAM 'cat > {self.path}; chmod 600 {self.path}'"
        run_sql(admin, self.region, statement, RELOAD)


def prepend_hba_rules(region: str, *rules: str) -> WriteMemberFile:
    """Return a step that prepends rules to a member's pg_hba.conf."""
    return WriteMemberFile(region, HBA_FILE, lambda _admin, old: "\n".join([*rules, old or ""]) + "\n")


def has_hba_rule(region: str, kind: str, method: str) -> Confirm:
    """Return a condition that pg_hba.conf has a rule of this connection type ("hostssl") and method ("trust")."""
    query = f"SELECT count(*) FROM pg_hba_file_rules WHERE type = '{kind}' AND auth_method = '{method}'"  # noqa: S608
    return lambda admin: parse_rows(run_sql(admin, region, query, check=False)) not in ([], [[0]])


def succeeds_in_container(region: str, command: str) -> Confirm:
    """Return a condition that a shell command exits with 0 in the database container of a region."""
    return lambda admin: run_sql(admin, region, _copy_to_program(command), check=False).code == 0


def _copy_to_program(command: str) -> str:
    # No rows: writing one to a command that has already exited fails with EPIPE.
    return f"COPY (SELECT 1 WHERE false) TO PROGRAM '{command}'"


def serve_plaintext_console(plan: DatabasePlan, region: LabRegion, clients: Iterable[LabRegion]) -> tuple[Step, ...]:
    """Return steps that serve plain HTTP on the console port of a region's database pod, to the pods of `clients`.

    This simulates a TLS-terminating proxy.
    """
    location, sources = pod_location(plan, region.name), ", ".join(str(client.plan.pod_cidr) for client in clients)
    rule = f"ip saddr {{ {sources} }} tcp dport {plan.console_port} redirect to :{_PLAIN_PORT}"
    redirect = NftFilter(location, chain("prerouting", rule, kind="nat", priority=-100))
    return RunProcess(location, lambda _: python(_PLAIN_SERVER)), redirect


_PLAIN_PORT = 18080
_PLAIN_SERVER = f"""
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"up 1")
http.server.ThreadingHTTPServer(("", {_PLAIN_PORT}), Handler).serve_forever()
"""


# --- certificates -------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class IssuedCertificate:
    """A certificate and its private key in PEM format."""

    certificate: bytes
    key: bytes


def issue_certificate(
    admin: LabAdmin,
    common_name: str,
    names: Iterable[str],
    *,
    days: int = 365,
    usages: Sequence[x509.ObjectIdentifier] = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
) -> IssuedCertificate:
    """Issue a certificate from the database CA with `names` and 127.0.0.1 as SANs, expiring in `days` days.

    Raises FaultError.
    """
    directory = admin.pki / "database"
    ca = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())
    ca_key = serialization.load_pem_private_key((directory / "ca-key.pem").read_bytes(), password=None)
    if not isinstance(ca_key, PrivateKey):
        raise FaultError(f"{directory}/ca-key.pem is not an EC private key")
    key = new_key()
    sans = [*(x509.DNSName(name) for name in names), x509.IPAddress(IPv4Address("127.0.0.1"))]
    extensions = x509.SubjectAlternativeName(sans), x509.ExtendedKeyUsage(usages)
    certificate = certificate_pem(
        named(common_name), key, ca.subject, ca_key, *extensions, age=timedelta(days=400), remaining=timedelta(days)
    )
    return IssuedCertificate(certificate, key_pem(key))


# --- replication --------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class PatchPatroniConfig:
    """Change Patroni's dynamic configuration, which all members share."""

    settings: Mapping[str, Any]

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Patch Patroni's dynamic configuration, and return the previous values of the changed keys."""
        before = self._request(admin, "GET", None)
        self._request(admin, "PATCH", dict(self.settings))
        wait_for(lambda: self._is_active(admin), RESTART_TIMEOUT, f"Patroni to report {self.settings}")
        return {name: before.get(name) for name in self.settings}

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Restore the previous values of Patroni's dynamic configuration."""
        self._request(admin, "PATCH", saved)

    def _is_active(self, admin: LabAdmin) -> bool:
        config = self._request(admin, "GET", None)
        return all(config.get(name) == value for name, value in self.settings.items())

    def _request(self, admin: LabAdmin, method: str, body: dict[str, Any] | None) -> dict[str, Any]:
        for region in admin.plan.regions:
            if config := call_patroni(admin, region.name, "/config", method=method, body=body):
                return config
        raise FaultError("no database member responds on the Patroni REST API")


@dataclass(frozen=True)
class ReconfigureMember:
    """Restart a member with an edited Patroni configuration file.

    Attributes:
        change: edits the parsed configuration in place.
        wipe_data: whether to delete the data directory before each restart.
    """

    region: str
    change: Callable[[dict[str, Any]], None]
    wipe_data: bool = False

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Edit Patroni's ConfigMap, recreate the database pod, and return the old ConfigMap. Raises FaultError."""
        before = admin.get(self.region, self._path(admin))
        if before is None:
            raise FaultError(f"{self.region}: the database has no ConfigMap")
        ((file, text),) = before["data"].items()
        settings = yaml.safe_load(text)
        self.change(settings)
        admin.patch(self.region, self._path(admin), {"data": {file: yaml.safe_dump(settings, sort_keys=False)}})
        self._restart(admin)
        return before

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Restore Patroni's ConfigMap and recreate the database pod."""
        admin.replace(self.region, self._path(admin), saved)
        self._restart(admin)

    def _path(self, admin: LabAdmin) -> str:
        plan = database_of(admin.plan)
        return f"/api/v1/namespaces/{plan.namespace(self.region)}/configmaps/{plan.service}"

    def _restart(self, admin: LabAdmin) -> None:
        plan = database_of(admin.plan)
        pod = pod_path(plan, self.region)
        before = _uid(admin.get(self.region, pod))
        if self.wipe_data:
            run_sql(admin, self.region, _copy_to_program(f"rm -rf {_DATA_DIRECTORY}/*"), check=False)
        admin.delete(self.region, pod)

        def recreated() -> bool:
            current = admin.get(self.region, pod)
            return _uid(current) not in ("", before) and is_ready(current or {})

        wait_for(recreated, RESTART_TIMEOUT, f"{self.region}/{plan.service}-0 to become Ready")


@dataclass(frozen=True)
class TagStandbys:
    """Restart the current standbys with additional Patroni tags.

    Attributes:
        tags: maps the primary's region to the tags to set.
        limit: maximum number of standbys; None for all.
    """

    tags: Callable[[str], Mapping[str, Any]]
    limit: int | None = None

    def apply(self, admin: LabAdmin) -> dict[str, dict[str, Any]]:
        """Restart the standbys and return their previous ConfigMaps by region."""
        tags = self.tags(primary_region(admin))
        return {
            region: ReconfigureMember(region, lambda settings: settings["tags"].update(tags)).apply(admin)
            for region in standby_regions(admin)[: self.limit]
        }

    def heal(self, admin: LabAdmin, saved: dict[str, dict[str, Any]]) -> None:
        """Restart the standbys with their previous tags."""
        for region, before in saved.items():
            ReconfigureMember(region, lambda settings: None).heal(admin, before)


@dataclass(frozen=True)
class FilterStandby:
    """Load an nftables filter in a pod of the last region that currently has a standby.

    Attributes:
        pod: name of a pod in the database namespace.
        matches: nftables matches for the packets to other regions' pods that it drops.
    """

    pod: str
    matches: tuple[str, ...]

    def apply(self, admin: LabAdmin) -> str:
        """Drop the matching cross-region packets in a pod of a region with a standby. Raises FaultError.

        Return the pod's location as "REGION/NAMESPACE/POD".
        """
        standbys = standby_regions(admin)
        region = next((region.name for region in reversed(admin.plan.regions) if region.name in standbys), None)
        if region is None:
            raise FaultError("the database has no standby")
        location = f"{region}/{database_of(admin.plan).namespace(region)}/{self.pod}"
        remote_cidrs = ", ".join(str(other.pod_cidr) for other in admin.plan.others(region))
        rules = "; ".join(f"ip daddr {{ {remote_cidrs} }} {match} drop" for match in self.matches)
        NftFilter(location, chain("output", rules)).apply(admin)
        return location

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Delete the injected nftables table from the pod at the location `saved`."""
        NftFilter(saved, "").heal(admin, None)


RESTART_TIMEOUT = timedelta(seconds=90)


def _uid(manifest: dict[str, Any] | None) -> str:
    return str((manifest or {}).get("metadata", {}).get("uid", ""))


@dataclass(frozen=True)
class SuspendMember:
    """Suspend Patroni and PostgreSQL in a region without closing their connections."""

    region: str

    def apply(self, admin: LabAdmin) -> None:
        """Suspend the region's Patroni and PostgreSQL processes with SIGSTOP."""
        self._signal(admin, "SIGSTOP")

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Resume the region's Patroni and PostgreSQL processes with SIGCONT."""
        self._signal(admin, "SIGCONT")

    def _signal(self, admin: LabAdmin, name: str) -> None:
        admin.run(pod_location(database_of(admin.plan), self.region), python(_SIGNAL_SCRIPT, name))


_SIGNAL_SCRIPT = """
import os, pathlib, signal, sys
netns = os.readlink("/proc/self/ns/net")
for folder in pathlib.Path("/proc").iterdir():
    try:
        program, *args = (folder / "cmdline").read_bytes().split(b"\\0")
        if folder.name.isdigit() and os.readlink(folder / "ns/net") == netns and int(folder.name) != os.getpid():
            patroni = b"/etc/patroni/patroni.yaml" in args
            if patroni or program.startswith(b"postgres") or program.endswith(b"/postgres"):
                os.kill(int(folder.name), getattr(signal, sys.argv[1]))
    except OSError:
        continue
"""


@dataclass(frozen=True)
class BlockClientFailover:
    """A fault step that drops new SQL connections from clients in the primary's region to other regions.

    The connections of that region's own database pod are exempt.
    """

    lab: LabTopology

    def apply(self, admin: LabAdmin) -> tuple[NftFilter, ...]:
        """Drop clients' new cross-region SQL connections on the primary region's nodes; return the filter steps."""
        region = self.lab.region(primary_region(admin))
        remote_cidrs = ", ".join(str(other.pod_cidr) for other in admin.plan.others(region.name))
        clients = f"ip saddr {region.plan.pod_cidr} ip saddr != {pod_address(admin, region.name)}"
        port = database_of(admin.plan).sql_port
        filters = drop_in_region(region, f"{clients} ip daddr {{ {remote_cidrs} }} tcp dport {port} {SYN}")
        for step in filters:
            step.apply(admin)
        return filters

    def heal(self, admin: LabAdmin, saved: tuple[NftFilter, ...]) -> None:
        """Delete the nftables filters that `apply` loaded on the nodes of the primary's region."""
        for step in saved:
            step.heal(admin, None)


def kill_on_peer_loss(plan: DatabasePlan, region: str, other: str) -> RunProcess:
    """Return a step that kills the database in `region` once the one in `other` has been unreachable for 2 s.

    A single failed connection is ignored, because a busy host can cause it.
    """

    def command(admin: LabAdmin) -> Sequence[str]:
        return python(_KILL_ON_PEER_LOSS_SCRIPT, pod_address(admin, other), str(plan.sql_port), _SIGNAL_SCRIPT)

    return RunProcess(pod_location(plan, region), command)


_KILL_ON_PEER_LOSS_SCRIPT = """
import socket, subprocess, sys, time
address, port, script = sys.argv[1:]
down_since, killed = None, False
while True:
    try:
        socket.create_connection((address, int(port)), 1).close()
        down_since, killed = None, False
    except OSError:
        down_since = down_since or time.monotonic()
    if down_since and not killed and time.monotonic() - down_since > 2:
        subprocess.run([sys.executable, "-I", "-c", script, "SIGKILL"])
        killed = True
    time.sleep(0.2)
"""


def database_fault(
    name: str,
    summary: str,
    requirement: str,
    *steps: Step,
    confirm: Confirm = lambda _admin: True,
    follows: Iterable[str] = (),
    layer: Layer | None = None,
) -> Fault:
    """Return a `Fault` with these attributes that needs a running database.

    `layer` is where the root cause must be reported. By default it follows from the prefix of the id `requirement`.
    """
    layer = layer or _LAYERS[requirement.rpartition("-")[0]]
    return Fault(
        name=name,
        summary=summary,
        layer=layer,
        requirement=requirement,
        steps=steps,
        confirm=confirm,
        follows=frozenset(follows) - {requirement},
        database=True,
    )


_LAYERS = {"DB-FORM": Layer.SQL, "DB-SURV": Layer.SERVICE, "SEC-TLS": Layer.TLS}


NO_ROLLOUT = {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}
"""Part of a patch to a StatefulSet's spec: running pods keep their previous template."""


def stateful_set_path(plan: DatabasePlan, region: LabRegion) -> str:
    """Return the API path of the database's StatefulSet."""
    return f"/apis/apps/v1/namespaces/{plan.namespace(region.name)}/statefulsets/{plan.service}"
