"""Replication, mTLS and failover of the lab's PostgreSQL cluster."""

import contextlib
import json
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import psutil
import pytest
from kubernetes import client, config
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from meshproof.lab import state
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.database.certificates import DCS_NAME, database_access
from meshproof.lab.database.standin import CONFIGURATION
from meshproof.provision.errors import ProvisionError

MEMBER = "cockroachdb-0"
TIMEOUT = timedelta(seconds=120)
"""Ten times the longest wait on an idle host."""

PROGRAMS = {
    "PostgreSQL": "/bin/postgres",
    "Patroni": str(CONFIGURATION),
    "etcd": f"--data-dir=/var/lib/{DCS_NAME}",
}
"""A substring that identifies each program's command line."""

until = retry(
    retry=retry_if_exception_type((AssertionError, LookupError)),
    stop=stop_after_delay(TIMEOUT),
    wait=wait_fixed(0.2),
    reraise=True,
)


EXECUTE = """
import sys, psycopg
with psycopg.connect(sys.argv[1], autocommit=True) as connection:
    result = connection.execute(sys.argv[2]).pgresult
    for row in range(result.ntuples):
        print(result.get_value(row, 0).decode())
"""

GET_PATRONI_CLUSTER = """
import http.client, socket, ssl, sys
host, address, ca_file = sys.argv[1:]
sock = socket.create_connection((address, 8080), timeout=5)
connection = http.client.HTTPSConnection(host)
connection.sock = ssl.create_default_context(cafile=ca_file).wrap_socket(sock, server_hostname=host)
connection.request("GET", "/cluster")
print(connection.getresponse().read().decode())
"""


class Members:
    """The database members. Clients run in each member's own pod, because network policy blocks other sources."""

    def __init__(self, lab: state.Lab) -> None:
        self.lab = lab
        self.entry = LabAccess(lab)
        self.regions = [region.name for region in self.entry.topology.regions]
        self.access = database_access(lab.folder.pki)

    def execute(self, region: str, statement: str, **options: str) -> subprocess.CompletedProcess[str]:
        """Run a statement as root; `options` override libpq parameters. Raises LookupError without a member."""
        member = next((pod for pod in self.entry.pods(region) if pod.name == MEMBER), None)
        if member is None:
            raise LookupError(f"no pod {MEMBER} in {region}")
        parameters = {
            "host": f"{MEMBER}.cockroachdb.{region}.svc.cluster.local",
            "hostaddr": str(member.address),
            "port": "26257",
            "user": self.access.user,
            "dbname": "postgres",
            "sslmode": "verify-full",
            "sslrootcert": self.access.ca_file,
            "sslcert": str(self.access.certificate),
            "sslkey": str(self.access.key),
            "connect_timeout": "5",
        } | options
        connection = " ".join(f"{name}={value}" for name, value in parameters.items())
        return self._run(region, [sys.executable, "-c", EXECUTE, connection, statement])

    def _run(self, region: str, argv: list[str]) -> subprocess.CompletedProcess[str]:
        """Run a command in the member's network namespace. Raises LookupError if the pod is gone."""
        try:
            command = self.entry.command(f"{region}/{MEMBER}", argv)
        except ProvisionError as error:
            raise LookupError(str(error)) from error
        return subprocess.run(command, capture_output=True, text=True, timeout=60, env=environment())

    def query(self, region: str, statement: str) -> list[str]:
        """Return the first column as text. Raises LookupError if the statement fails."""
        result = self.execute(region, statement)
        if result.returncode != 0:
            raise LookupError(result.stderr)
        return result.stdout.splitlines()

    def primary(self) -> str:
        """Return the primary's region. Raises LookupError if there is none."""
        for region in self.regions:
            with contextlib.suppress(LookupError):
                if self.query(region, "SELECT pg_is_in_recovery()") == ["f"]:
                    return region
        raise LookupError("no primary")

    def roles(self, region: str) -> list[str]:
        """Return all members' roles from the region's Patroni API. Raises LookupError if the request fails."""
        member = next((pod for pod in self.entry.pods(region) if pod.name == MEMBER), None)
        host = f"{MEMBER}.cockroachdb.{region}.svc.cluster.local"
        argv = [sys.executable, "-c", GET_PATRONI_CLUSTER, host, str(member and member.address), self.access.ca_file]
        result = self._run(region, argv)
        if result.returncode != 0:
            raise LookupError(result.stderr)
        return sorted(member["role"] for member in json.loads(result.stdout)["members"])

    @until
    def wait_healthy(self) -> str:
        """Wait until all standbys are streaming, one synchronously, and return the primary's region.

        Patroni must also have recorded the synchronous standby, or no member is eligible for failover.
        """
        primary = self.primary()
        assert self.roles(primary) == ["leader", *["replica"] * (len(self.regions) - 2), "sync_standby"]
        rows = self.query(primary, "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'")
        assert sorted(rows) == ["async"] * (len(self.regions) - 2) + ["sync"]
        return primary

    def scale(self, region: str, replicas: int) -> None:
        api = config.new_client_from_config(str(self.lab.folder.admin_kubeconfig), region)
        body = {"spec": {"replicas": replicas}}
        client.AppsV1Api(api).patch_namespaced_stateful_set_scale("cockroachdb", region, body)

    def kill(self, region: str) -> None:
        """Scale the region to zero, and delete its member with no grace period."""
        api = config.new_client_from_config(str(self.lab.folder.admin_kubeconfig), region)
        pods = client.CoreV1Api(api)  # its import can take longer than a graceful shutdown
        self.scale(region, 0)
        pods.delete_namespaced_pod(MEMBER, region, grace_period_seconds=0)


@pytest.fixture(scope="module")
def members(lab):
    return Members(lab)


@until
def processes(lab: state.Lab) -> dict[str, tuple[int, str]]:
    """Return the host UID and the cgroups of each program."""
    found = {}
    for process in psutil.Process(lab.state.process.pid).children(recursive=True):
        with contextlib.suppress(OSError):  # the process has exited
            command = Path(f"/proc/{process.pid}/cmdline").read_text(errors="replace")
            owner = Path(f"/proc/{process.pid}").stat().st_uid
            cgroups = Path(f"/proc/{process.pid}/cgroup").read_text()
            found |= {name: (owner, cgroups) for name, mark in PROGRAMS.items() if mark in command}
    assert found.keys() == PROGRAMS.keys()
    return found


def test_members_do_not_run_as_host_root(members):
    assert 0 not in {uid for uid, _ in processes(members.lab).values()}


def test_members_do_not_share_a_cpu_weight_with_probe_pods(members):
    assert [name for name, (_, cgroups) in processes(members.lab).items() if "/k8s.io/" in cgroups] == []


def test_acknowledged_write_reaches_synchronous_standby(members):
    primary = members.wait_healthy()
    members.query(primary, "CREATE TABLE replicated (n int)")
    (standby,) = members.query(primary, "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
    (flushed,) = members.query(primary, "INSERT INTO replicated VALUES (1) RETURNING pg_current_wal_insert_lsn()")[:1]
    received = f"SELECT pg_last_wal_receive_lsn() >= '{flushed}'"
    assert members.query(standby.removeprefix(f"{MEMBER}."), received) == ["t"]


def test_standby_rejects_writes(members):
    primary = members.wait_healthy()
    standby = next(region for region in members.regions if region != primary)
    assert "read-only transaction" in members.execute(standby, "CREATE TABLE not_here (n int)").stderr


@pytest.fixture(scope="module")
def region(members):
    """A region whose member accepts connections."""
    return members.wait_healthy()


def test_rejects_plaintext(members, region):
    result = members.execute(region, "SELECT 1", sslmode="disable")
    assert result.returncode != 0
    assert "no encryption" in result.stderr


def test_rejects_certificate_from_other_ca(members, region):
    dcs_pki = members.lab.folder.pki / DCS_NAME
    certificate = next(path for path in dcs_pki.rglob("*.pem") if path.with_name(f"{path.stem}-key.pem").exists())
    key = certificate.with_name(f"{certificate.stem}-key.pem")
    result = members.execute(region, "SELECT 1", sslcert=str(certificate), sslkey=str(key))
    assert result.returncode != 0
    assert "unknown ca" in result.stderr


def test_rejects_node_certificate_for_root(members, region):
    node = members.lab.folder.pki / "database" / region
    result = members.execute(region, "SELECT 1", sslcert=str(node / "node.pem"), sslkey=str(node / "node-key.pem"))
    assert result.returncode != 0
    assert "certificate authentication failed" in result.stderr


@pytest.mark.changes_lab
def test_failover_and_rejoin_after_primary_is_killed(members):
    primary = members.wait_healthy()
    members.query(primary, "CREATE TABLE failover (n int)")
    members.query(primary, "INSERT INTO failover VALUES (1)")
    members.kill(primary)
    others = [region for region in members.regions if region != primary]

    @until
    def await_failover() -> str:
        new_primary = members.primary()
        assert new_primary in others
        members.query(new_primary, "INSERT INTO failover VALUES (2)")
        return new_primary

    new_primary = await_failover()
    members.scale(primary, 1)
    assert members.wait_healthy() == new_primary
    assert "1" in members.query(primary, "SELECT n FROM failover")


@pytest.mark.changes_lab
def test_failover_after_graceful_shutdown(members):
    primary = members.wait_healthy()
    members.scale(primary, 0)

    @until
    def await_failover() -> None:
        new_primary = members.primary()
        assert new_primary != primary
        members.query(new_primary, "SELECT 1")

    await_failover()
    members.scale(primary, 1)
    members.wait_healthy()
