"""The lab's cluster DNS follows the Corefile and fails like CoreDNS."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from kubernetes import client, config
from kubernetes.stream import stream

from lab.access import LabAccess, environment
from lab.faults import CATALOGUES
from lab.faults.control import LabControl
from lab.faults.model import PlantedFault
from tests.lab.polling import eventually

EAST, SECOND = "us-east-1", "us-east-2"
EAST_DNS, SECOND_DNS = "172.20.0.10", "172.21.0.10"
MEMBERS = f"cockroachdb.{SECOND}.svc.cluster.local"
DEAD_UPSTREAM = "10.1.1.99"

QUERY = """\
import sys
import dns.message, dns.query, dns.rcode
transport, server, name, kind = sys.argv[1:]
reply = getattr(dns.query, transport)(dns.message.make_query(name, kind), server, timeout=10)
print(dns.rcode.to_text(reply.rcode()), *sorted(rr.to_text() for rrset in reply.answer for rr in rrset), sep="\\n")
"""


class Cluster:
    """An admin client for one region."""

    def __init__(self, lab, region):
        settings = client.Configuration()
        config.load_kube_config(str(lab.folder.admin_kubeconfig), context=region, client_configuration=settings)
        self.core = client.CoreV1Api(client.ApiClient(settings))
        self._region = region

    def member(self, number):
        return self.core.read_namespaced_pod(f"cockroachdb-{number}", self._region)

    def run(self, number, *command):
        """Run a command in a database pod and return its stdout."""
        socket = stream(
            self.core.connect_get_namespaced_pod_exec,
            f"cockroachdb-{number}",
            self._region,
            command=list(command),
            stdout=True,
            stderr=True,
            _preload_content=False,
        )
        socket.run_forever(timeout=30)
        return socket.read_stdout()

    def dns_logs(self):
        pods = self.core.list_namespaced_pod("kube-system", label_selector="k8s-app=kube-dns").items
        return [self.core.read_namespaced_pod_log(pod.metadata.name, "kube-system") for pod in pods]

    @contextmanager
    def corefile(self, change) -> Iterator[None]:
        """Change the Corefile temporarily."""
        before = self.core.read_namespaced_config_map("coredns", "kube-system").data["Corefile"]
        after = change(before)
        assert after != before
        self._write(after)
        try:
            yield
        finally:
            self._write(before)

    def _write(self, text):
        self.core.patch_namespaced_config_map("coredns", "kube-system", {"data": {"Corefile": text}})


@pytest.fixture(scope="module")
def east(lab):
    return Cluster(lab, EAST)


@pytest.fixture(scope="module")
def second(lab):
    return Cluster(lab, SECOND)


@pytest.fixture
def resolve(lab):
    """Query from a node in the first region and return (RCODE, records)."""

    def lookup(name, kind="A", *, transport="udp", server=EAST_DNS):
        command = LabAccess(lab).command(f"{EAST}/node-2", [sys.executable, "-c", QUERY, transport, server, name, kind])
        result = subprocess.run(command, env=environment(), capture_output=True, text=True)
        code, *records = result.stdout.split("\n")[:-1] or [result.stderr.strip().rpartition("\n")[2]]
        return code, records

    return lookup


@pytest.mark.parametrize("transport", ["udp", "tcp"])
def test_resolves_remote_pods(resolve, second, transport):
    pods = [second.member(number).status.pod_ip for number in range(3)]
    assert resolve(MEMBERS, transport=transport) == ("NOERROR", sorted(pods))
    assert resolve(f"cockroachdb-2.{MEMBERS}", transport=transport) == ("NOERROR", [pods[2]])


def test_resolves_remote_srv_records(resolve):
    code, records = resolve(f"_grpc._tcp.{MEMBERS}", "SRV", transport="tcp")
    assert code == "NOERROR"
    assert [record.split()[2:] for record in records] == [
        ["26257", f"cockroachdb-{number}.{MEMBERS}."] for number in range(3)
    ]


def test_unknown_name_is_nxdomain(resolve):
    for name in (f"cockroachdb-9.{MEMBERS}", f"cockroachdb.{EAST}.svc.cluster.local.cluster.local", "www.example.org"):
        assert resolve(name) == ("NXDOMAIN", []), name


def test_resolves_external_name(resolve):
    assert resolve("www.example.net") == ("NOERROR", ["198.51.100.10"])


def test_external_resolution_recovers_with_gateway(lab, resolve):
    def codes():  # enough queries to reach every replica
        return {resolve("www.example.net", server=SECOND_DNS)[0] for _ in range(8)}

    control = LabControl(lab.state.name)
    detached = next(fault for fault in CATALOGUES["aws-calico"]() if fault.name == "internet-gateway-detached")
    planted = PlantedFault(detached, control)
    try:
        planted.apply()
        assert eventually(lambda: codes() == {"SERVFAIL"})
    finally:
        planted.heal()
    assert eventually(lambda: codes() == {"NOERROR"})


def test_pod_fqdn_and_search_path(east, second):
    assert east.run(1, "hostname", "-f").strip() == f"cockroachdb-1.cockroachdb.{EAST}.svc.cluster.local"
    fields = east.run(1, "getent", "hosts", f"cockroachdb-0.cockroachdb.{SECOND}").split()
    assert fields == [second.member(0).status.pod_ip, f"cockroachdb-0.{MEMBERS}"]


def test_recreated_pod_resolves_to_new_address(resolve, second):
    before = second.member(1)
    second.core.delete_namespaced_pod("cockroachdb-1", SECOND, grace_period_seconds=0)

    def replaced():
        try:
            pod = second.member(1)
        except client.ApiException:
            return None
        return pod if pod.metadata.uid != before.metadata.uid and pod.status.pod_ip else None

    address = eventually(replaced).status.pod_ip
    assert address != before.status.pod_ip
    assert eventually(lambda: resolve(f"cockroachdb-1.{MEMBERS}") == ("NOERROR", [address]))


def test_dead_upstream_is_servfail(resolve, east):
    with east.corefile(lambda text: text.replace(f"forward . {SECOND_DNS}", f"forward . {DEAD_UPSTREAM}")):
        assert eventually(lambda: resolve(f"cockroachdb-0.{MEMBERS}") == ("SERVFAIL", []))
        assert resolve("kubernetes.default.svc.cluster.local") == ("NOERROR", ["172.20.0.1"])
    assert eventually(lambda: resolve(f"cockroachdb-0.{MEMBERS}")[0] == "NOERROR")


def test_fails_over_to_second_upstream(resolve, east):
    with east.corefile(lambda text: text.replace(f"forward . {SECOND_DNS}", f"forward . {DEAD_UPSTREAM} {SECOND_DNS}")):
        for name, code in [(0, "NOERROR"), (1, "NOERROR"), (2, "NOERROR"), (9, "NXDOMAIN")]:
            assert eventually(lambda name=name, code=code: resolve(f"cockroachdb-{name}.{MEMBERS}")[0] == code), name


def test_unforwarded_zone_is_nxdomain(resolve, east):
    with east.corefile(lambda text: text.replace(f"{SECOND}.svc", "us-east-3.svc")):
        assert eventually(lambda: resolve(f"cockroachdb-0.{MEMBERS}") == ("NXDOMAIN", []))
    assert eventually(lambda: resolve(f"cockroachdb-0.{MEMBERS}")[0] == "NOERROR")


def test_invalid_corefile_is_logged_and_ignored(resolve, east):
    broken = f"lop\n}}\n{SECOND}.svc"

    def all_log_error():
        return all("[ERROR] Restart failed: " in log and "Corefile:" in log for log in east.dns_logs())

    with east.corefile(lambda text: text.replace(f"}}\n{SECOND}.svc", broken)):
        assert eventually(all_log_error), east.dns_logs()
        assert resolve(f"cockroachdb-0.{MEMBERS}")[0] == "NOERROR"
