"""The lab's cluster DNS resolves the names of other regions and of the internet."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from kubernetes import client, config
from kubernetes.stream import stream

from meshproof.lab.access import LabAccess, environment
from tests.lab.polling import eventually
from tests.trials.faults.model import PlantedFault

EAST, SECOND = "us-east-1", "us-east-2"
EAST_DNS, THIRD_DNS = "172.20.0.10", "172.22.0.10"
MEMBERS = f"cockroachdb.{SECOND}.svc.cluster.local"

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

    def member(self):
        return self.core.read_namespaced_pod("cockroachdb-0", self._region)

    def run(self, *command):
        """Run a command in a database pod and return its stdout."""
        socket = stream(
            self.core.connect_get_namespaced_pod_exec,
            "cockroachdb-0",
            self._region,
            command=list(command),
            stdout=True,
            stderr=True,
            _preload_content=False,
        )
        socket.run_forever(timeout=30)
        return socket.read_stdout()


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
        argv = [sys.executable, "-c", QUERY, transport, server, name, kind]
        command = LabAccess(lab).command(f"{EAST}/node-2", argv, network_only=True)
        result = subprocess.run(command, env=environment(), capture_output=True, text=True)
        code, *records = result.stdout.split("\n")[:-1] or [result.stderr.strip().rpartition("\n")[2]]
        return code, records

    return lookup


@pytest.mark.parametrize("transport", ["udp", "tcp"])
def test_resolves_remote_pods(resolve, second, transport):
    address = second.member().status.pod_ip
    assert resolve(MEMBERS, transport=transport) == ("NOERROR", [address])
    assert resolve(f"cockroachdb-0.{MEMBERS}", transport=transport) == ("NOERROR", [address])


def test_resolves_remote_srv_records(resolve):
    code, records = resolve(f"_grpc._tcp.{MEMBERS}", "SRV", transport="tcp")
    assert code == "NOERROR"
    assert [record.split()[2:] for record in records] == [["26257", f"cockroachdb-0.{MEMBERS}."]]


def test_unknown_name_is_nxdomain(resolve):
    for name in (f"cockroachdb-9.{MEMBERS}", f"cockroachdb.{EAST}.svc.cluster.local.cluster.local", "www.example.org"):
        assert resolve(name) == ("NXDOMAIN", []), name


def test_resolves_external_name(resolve):
    assert resolve("www.example.net") == ("NOERROR", ["198.51.100.10"])


@pytest.mark.changes_lab
def test_external_resolution_recovers_with_default_route(admin, faults, resolve):
    def codes():  # enough queries to reach every replica
        with ThreadPoolExecutor(8) as pool:
            return set(pool.map(lambda _: resolve("www.example.net", server=THIRD_DNS)[0], range(8)))

    planted = PlantedFault(faults["no-default-route"], admin)
    try:
        planted.apply()
        assert eventually(lambda: codes() == {"SERVFAIL"})
    finally:
        planted.heal()
    assert eventually(lambda: codes() == {"NOERROR"})


def test_pod_fqdn_and_search_path(east, second):
    assert east.run("hostname", "-f").strip() == f"cockroachdb-0.cockroachdb.{EAST}.svc.cluster.local"
    fields = east.run("getent", "hosts", f"cockroachdb-0.cockroachdb.{SECOND}").split()
    assert fields == [second.member().status.pod_ip, f"cockroachdb-0.{MEMBERS}"]


@pytest.mark.changes_lab
def test_recreated_pod_resolves_to_new_address(resolve, second):
    before = second.member()
    second.core.delete_namespaced_pod("cockroachdb-0", SECOND, grace_period_seconds=0)

    def replaced():
        try:
            pod = second.member()
        except client.ApiException:
            return None
        return pod if pod.metadata.uid != before.metadata.uid and pod.status.pod_ip else None

    address = eventually(replaced).status.pod_ip
    assert address != before.status.pod_ip
    assert eventually(lambda: resolve(f"cockroachdb-0.{MEMBERS}") == ("NOERROR", [address]))
