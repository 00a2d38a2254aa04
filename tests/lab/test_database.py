"""The database of a lab is a real one: it replicates, it lets in who has a certificate, and it outlives its primary."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest
import yaml
from kubernetes import client, config
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from lab import state
from lab.database.certificates import STORE, database_access
from lab.database.standin import CONFIGURATION
from lab.entry import Entry, environment
from lab.kube.kubelet.process import identity_is_mapped
from lab.launcher import await_stage, launch
from lab.runtime.host import postgresql_programs
from lab.runtime.stages import Stage
from lab.topology import aws_calico
from provision.errors import ProvisionError
from provision.process import Process
from provision.progress import NoProgress

MEMBER = "cockroachdb-0"
PATIENCE = timedelta(seconds=120)
"""Ten times what anything here takes on a quiet machine."""

PROGRAMS = {
    "PostgreSQL": "/bin/postgres",
    "Patroni": str(CONFIGURATION),
    "etcd": f"--data-dir=/var/lib/{STORE}",
}
"""What tells each program's command line from all others of a lab."""

until = retry(
    retry=retry_if_exception_type((AssertionError, LookupError)),
    stop=stop_after_delay(PATIENCE),
    wait=wait_fixed(0.2),
    reraise=True,
)


ASK_PATRONI = """
import http.client, socket, ssl, sys
host, address, authority = sys.argv[1:]
near = socket.create_connection((address, 8080), timeout=5)
connection = http.client.HTTPSConnection(host)
connection.sock = ssl.create_default_context(cafile=authority).wrap_socket(near, server_hostname=host)
connection.request("GET", "/cluster")
print(connection.getresponse().read().decode())
"""


class Members:
    """The members of a lab's database, each asked by psql from its own pod: policy lets in no others but clients."""

    def __init__(self, lab: state.Lab) -> None:
        self.lab = lab
        self.entry = Entry(lab)
        self.regions = [region.name for region in self.entry.topology.regions]
        self.access = database_access(lab.folder.pki)

    def ask(self, region: str, statement: str, **options: str) -> subprocess.CompletedProcess[str]:
        """What psql says; `options` are libpq's, and replace those of the superuser.

        Raises:
            LookupError: the region has no member.
        """
        member = next((pod for pod in self.entry.pods(region) if pod.name == MEMBER), None)
        if member is None:
            raise LookupError(f"no pod {MEMBER} in {region}")
        asked = {
            "host": f"{MEMBER}.cockroachdb.{region}.svc.cluster.local",
            "hostaddr": str(member.address),
            "port": "26257",
            "user": self.access.user,
            "dbname": "postgres",
            "sslmode": "verify-full",
            "sslrootcert": self.access.authority,
            "sslcert": str(self.access.certificate),
            "sslkey": str(self.access.key),
            "connect_timeout": "5",
        } | options
        connection = " ".join(f"{name}={value}" for name, value in asked.items())
        argv = [str(postgresql_programs() / "psql"), "-XAtc", statement, connection]
        return self._run(region, argv)

    def _run(self, region: str, argv: list[str]) -> subprocess.CompletedProcess[str]:
        """A command in the member's surroundings. Raises LookupError: the region's member has gone meanwhile."""
        try:
            command = self.entry.command(f"{region}/{MEMBER}", argv)
        except ProvisionError as error:
            raise LookupError(str(error)) from error
        return subprocess.run(command, capture_output=True, text=True, timeout=60, env=environment())

    def answer(self, region: str, statement: str) -> list[str]:
        """The rows, columns divided by "|".

        Raises:
            LookupError: it could not be asked.
        """
        done = self.ask(region, statement)
        if done.returncode != 0:
            raise LookupError(done.stderr)
        return done.stdout.splitlines()

    def primary(self) -> str:
        """The region whose member takes writes.

        Raises:
            LookupError: there is none.
        """
        for region in self.regions:
            with contextlib.suppress(LookupError):
                if self.answer(region, "SELECT pg_is_in_recovery()") == ["f"]:
                    return region
        raise LookupError("no member takes writes")

    def roles(self, region: str) -> list[str]:
        """What Patroni has every member down for, as the region's member tells it.

        Raises:
            LookupError: it could not be asked.
        """
        member = next((pod for pod in self.entry.pods(region) if pod.name == MEMBER), None)
        host = f"{MEMBER}.cockroachdb.{region}.svc.cluster.local"
        argv = [sys.executable, "-c", ASK_PATRONI, host, str(member and member.address), self.access.authority]
        done = self._run(region, argv)
        if done.returncode != 0:
            raise LookupError(done.stderr)
        return sorted(each["role"] for each in json.loads(done.stdout)["members"])

    @until
    def whole(self) -> str:
        """Wait until the primary streams to all others, to one of them synchronously; returns its region.

        That one must also be known to Patroni: until it is, nobody may take the primary's place, and nobody would.
        """
        primary = self.primary()
        assert self.roles(primary) == ["leader", *["replica"] * (len(self.regions) - 2), "sync_standby"]
        rows = self.answer(primary, "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'")
        assert sorted(rows) == ["async"] * (len(self.regions) - 2) + ["sync"]
        return primary

    def scale(self, region: str, replicas: int) -> None:
        """How many members the region is to have."""
        api = config.new_client_from_config(str(self.lab.folder.admin_kubeconfig), region)
        body = {"spec": {"replicas": replicas}}
        client.AppsV1Api(api).patch_namespaced_stateful_set_scale("cockroachdb", region, body)

    def kill(self, region: str) -> None:
        """End the region's member without a word of warning."""
        api = config.new_client_from_config(str(self.lab.folder.admin_kubeconfig), region)
        client.CoreV1Api(api).delete_namespaced_pod(MEMBER, region, grace_period_seconds=0)


@pytest.fixture(scope="module")
def members(home):
    topology = aws_calico(f"database-{os.getpid()}", nodes=2, database=True)
    lab = launch(topology, state.claim(topology.name), progress=NoProgress())
    try:
        await_stage(lab, Stage.READY, progress=NoProgress())
        found = Members(lab)
        found.whole()
        yield found
    finally:
        state.remove(lab)


def below(process: Process) -> list[Process]:
    return [process, *(each for child in state.children_of(process) for each in below(child))]


@until
def owners(lab: state.Lab) -> dict[str, int]:
    """Who runs each of the database's programs, as the host has it."""
    found = {}
    for process in below(lab.state.process):
        with contextlib.suppress(OSError):  # it has ended
            command = Path(f"/proc/{process.pid}/cmdline").read_text(errors="replace")
            owner = Path(f"/proc/{process.pid}").stat().st_uid
            found |= {name: owner for name, mark in PROGRAMS.items() if mark in command}
    assert found.keys() == PROGRAMS.keys()
    return found


def test_no_member_is_the_hosts_root(members):
    if not identity_is_mapped(1 << 31):
        pytest.skip("whoever is root here is not the host's")
    seen = set(owners(members.lab).values())
    assert 0 not in seen
    assert os.getuid() == 0 or seen == {os.getuid()}


def test_an_acknowledged_write_is_on_the_synchronous_standby(members):
    primary = members.whole()
    members.answer(primary, "CREATE TABLE kept (n int)")
    (standby,) = members.answer(primary, "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
    (flushed,) = members.answer(primary, "INSERT INTO kept VALUES (1) RETURNING pg_current_wal_insert_lsn()")[:1]
    received = f"SELECT pg_last_wal_receive_lsn() >= '{flushed}'"
    assert members.answer(standby.removeprefix(f"{MEMBER}."), received) == ["t"]


def test_without_a_login_workloads_and_certificates_are_still_verified(members, tmp_path):
    members.whole()
    described = yaml.safe_load(members.lab.folder.environment.read_text())
    del described["provider"]
    (tmp_path / "prod.yaml").write_text(yaml.safe_dump(described))
    command = [sys.executable, "-m", "pytest", "suites/formation", "suites/tls", "-q", "-p", "no:cacheprovider"]
    command += [f"--env={tmp_path}/prod.yaml", f"--reports={tmp_path}"]
    run = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert run.returncode == 11, run.stdout + run.stderr
    report = json.loads((tmp_path / "latest" / "compliance.json").read_text())
    assert [report["counts"][verdict] for verdict in ("met", "violated", "inconclusive")] == [18, 0, 0], run.stdout
    assert "(needs database.access)" in report["summary"]


def test_a_standby_takes_no_writes(members):
    primary = members.whole()
    standby = next(region for region in members.regions if region != primary)
    assert "read-only transaction" in members.ask(standby, "CREATE TABLE not_here (n int)").stderr


def test_nothing_is_said_without_tls(members):
    region = members.whole()
    done = members.ask(region, "SELECT 1", sslmode="disable")
    assert done.returncode != 0
    assert "no encryption" in done.stderr


def test_a_certificate_of_another_authority_lets_nobody_in(members):
    region = members.whole()
    foreign = members.lab.folder.pki / STORE
    certificate = next(path for path in foreign.rglob("*.pem") if path.with_name(f"{path.stem}-key.pem").exists())
    key = certificate.with_name(f"{certificate.stem}-key.pem")
    done = members.ask(region, "SELECT 1", sslcert=str(certificate), sslkey=str(key))
    assert done.returncode != 0
    assert "unknown ca" in done.stderr


def test_a_certificate_of_somebody_else_lets_nobody_in_as_root(members):
    region = members.whole()
    node = members.lab.folder.pki / "database" / region
    done = members.ask(region, "SELECT 1", sslcert=str(node / "node.pem"), sslkey=str(node / "node-key.pem"))
    assert done.returncode != 0
    assert "certificate authentication failed" in done.stderr


def test_when_the_primary_is_killed_another_takes_over_and_it_comes_back_as_a_standby(members):
    primary = members.whole()
    members.answer(primary, "CREATE TABLE outlives (n int)")
    members.answer(primary, "INSERT INTO outlives VALUES (1)")
    members.scale(primary, 0)
    members.kill(primary)
    others = [region for region in members.regions if region != primary]

    @until
    def taken_over() -> str:
        heir = members.primary()
        assert heir in others
        members.answer(heir, "INSERT INTO outlives VALUES (2)")
        return heir

    heir = taken_over()
    members.scale(primary, 1)
    assert members.whole() == heir
    assert "1" in members.answer(primary, "SELECT n FROM outlives")


def test_a_primary_that_is_asked_to_go_hands_over(members):
    primary = members.whole()
    members.scale(primary, 0)

    @until
    def handed_over() -> None:
        heir = members.primary()
        assert heir != primary
        members.answer(heir, "SELECT 1")

    handed_over()
    members.scale(primary, 1)
    members.whole()
