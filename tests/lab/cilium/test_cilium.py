"""Connectivity, IPAM and Cluster Mesh behaviour of the azure-cilium lab."""

import json
import re
import subprocess
from contextlib import contextmanager
from datetime import timedelta

import pytest
from kubernetes import client, config

from meshproof.lab.access import LabAccess, environment
from meshproof.lab.cluster.manifests import PAUSE_IMAGE
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageRequest
from tests.lab.drafts import assert_recovers_design
from tests.lab.polling import eventually

EAST, WEST = "eastus", "westus"
GROUP = "cilium.io"
APISERVER = "clustermesh-apiserver"

SERVE = """
import socket
with socket.create_server(("", 7000)) as server:
    connection, (source, _) = server.accept()
    connection.sendall(source.encode())
    connection.close()
"""
CONNECT = """
import socket, sys, time
deadline = time.monotonic() + 10
while True:
    try:
        print(socket.create_connection((sys.argv[1], 7000), timeout=1).makefile().read())
        break
    except OSError:
        if time.monotonic() > deadline:
            raise
        time.sleep(0.05)
"""

GET_STATUS = """
import json, socket
sock = socket.socket(socket.AF_UNIX)
sock.connect("/run/cilium/cilium.sock")
sock.sendall(json.dumps({"argv": ["cilium-dbg", "status", "-o", "json"]}).encode() + b"\\n")
print(json.loads(sock.makefile().readline())["out"])
"""


class Cluster:
    """API clients for one region."""

    def __init__(self, lab, region):
        api = config.new_client_from_config(str(lab.folder.admin_kubeconfig), context=region)
        self.core, self.apps = client.CoreV1Api(api), client.AppsV1Api(api)
        self._custom = client.CustomObjectsApi(api)

    def address(self, pod):
        return self.core.read_namespaced_pod(pod, "default").status.pod_ip

    def cilium_node(self, name):
        return self._custom.get_cluster_custom_object(GROUP, "v2", "ciliumnodes", name)

    def patch_node(self, name, spec):
        self._custom.patch_cluster_custom_object(GROUP, "v2", "ciliumnodes", name, {"spec": spec})

    def operator_error(self, name):
        status = self.cilium_node(name).get("status", {})
        return status.get("ipam", {}).get("operator-status", {}).get("error", "")

    def scale(self, replicas):
        body = {"spec": {"replicas": replicas}}
        self.apps.patch_namespaced_deployment_scale(APISERVER, "kube-system", body)

    @contextmanager
    def pod(self, name, node):
        """Run an idle pod and yield its address."""
        body = {
            "metadata": {"name": name},
            "spec": {
                "nodeName": node,
                "terminationGracePeriodSeconds": 0,
                "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
            },
        }
        self.core.create_namespaced_pod("default", body)
        try:
            assert eventually(lambda: self.core.read_namespaced_pod(name, "default").status.phase == "Running")
            yield self.address(name)
        finally:
            self.core.delete_namespaced_pod(name, "default", grace_period_seconds=0)


@pytest.fixture(scope="module")
def east(lab):
    return Cluster(lab, EAST)


@pytest.fixture(scope="module")
def west(lab):
    return Cluster(lab, WEST)


@pytest.fixture
def observed_source(lab, at):
    """Connect from a location to a pod and return the source address that the pod observes."""

    def connect(pod, address, location):
        server = subprocess.Popen(LabAccess(lab).command(pod, ["python3", "-c", SERVE]), env=environment())
        try:
            return at(location, "python3", "-c", CONNECT, address).stdout.strip()
        finally:
            server.kill()
            server.wait()

    return connect


def routes(at, location, *arguments):
    return at(location, "ip", "-4", "route", "show", *arguments).stdout.splitlines()


def test_cross_cluster_traffic_keeps_pod_source(east, west, observed_source):
    west_ip = west.address("demo-2-1")
    assert observed_source(f"{WEST}/demo-2-1", west_ip, f"{EAST}/demo-1-1") == east.address("demo-1-1")
    east_ip = east.address("demo-1-1")
    assert observed_source(f"{EAST}/demo-1-1", east_ip, f"{WEST}/demo-2-1") == west_ip


def test_node_reaches_remote_pods_from_cilium_internal_ip(west, observed_source):
    assert observed_source(f"{WEST}/demo-2-1", west.address("demo-2-1"), f"{EAST}/node-1") == "10.10.0.1"


def test_egress_snat_uses_node_public_address(at):
    result = at(f"{EAST}/demo-2-1", "bash", "-c", "cat < /dev/tcp/198.51.100.10/80")
    assert result.stdout.strip() == "198.18.0.11"


def test_routes_match_cilium(at):
    mesh = "via 10.10.0.1 dev cilium_host proto kernel src 10.10.0.1"
    assert [line.strip() for line in routes(at, f"{EAST}/node-1")] == [
        "default via 10.1.1.1 dev eth0",
        "10.1.1.0/24 dev eth0 proto kernel scope link src 10.1.1.4",
        f"10.10.0.0/24 {mesh}",
        "10.10.0.1 dev cilium_host proto kernel scope link",
        f"10.10.1.0/24 {mesh} mtu 1450",
        f"10.11.0.0/24 {mesh} mtu 1450",
        f"10.11.1.0/24 {mesh} mtu 1450",
    ]
    assert [line.strip() for line in routes(at, f"{EAST}/demo-1-1")] == [
        "default via 10.10.0.1 dev eth0 mtu 1450",
        "10.10.0.1 dev eth0 scope link",
    ]


def test_devices_match_cilium(at):
    links = json.loads(at(f"{EAST}/node-1", "ip", "-json", "-details", "link").stdout)
    by_name = {link["ifname"]: link for link in links}
    assert {"cilium_host", "cilium_net", "cilium_vxlan"} <= by_name.keys()
    tunnel = by_name["cilium_vxlan"]["linkinfo"]
    assert (tunnel["info_kind"], tunnel["info_data"]["external"], tunnel["info_data"]["port"]) == ("vxlan", True, 8472)
    assert {link["mtu"] for name, link in by_name.items() if name.startswith(("cilium_", "lxc"))} == {1500}


def test_tunnel_pmtu_is_1450(at, west):
    ping = ("ping", "-c", "1", "-W", "2", "-M", "do", "-s")
    assert at(f"{EAST}/demo-1-1", *ping, "1422", west.address("demo-1-1")).returncode == 0
    assert at(f"{EAST}/demo-1-1", *ping, "1423", west.address("demo-1-1")).returncode != 0


def test_deleted_pod_address_is_reused(east, at):
    def has_route(address):
        return any(line.startswith(address) for line in routes(at, f"{EAST}/node-2", "table", "1001"))

    with east.pod("first", "crdb-eastus-node2") as address:
        assert has_route(address)
        assert at(f"{WEST}/demo-1-1", "ping", "-c", "1", "-W", "2", address).returncode == 0
    assert eventually(lambda: not has_route(address))
    assert at(f"{WEST}/demo-1-1", "ping", "-c", "1", "-W", "1", address).returncode != 0
    with east.pod("second", "crdb-eastus-node2") as reused:
        assert reused == address
        assert at(f"{WEST}/demo-1-1", "ping", "-c", "1", "-W", "2", reused).returncode == 0


@pytest.mark.changes_lab
def test_operator_reports_pod_cidr_outside_pool(east):
    before = east.cilium_node("crdb-eastus-node2")["spec"]["ipam"]
    east.patch_node("crdb-eastus-node2", {"ipam": {"podCIDRs": ["10.99.0.0/24"]}})
    try:
        assert "10.99.0.0/24 is not part of" in eventually(lambda: east.operator_error("crdb-eastus-node2"))
    finally:
        east.patch_node("crdb-eastus-node2", {"ipam": before})
    assert eventually(lambda: not east.operator_error("crdb-eastus-node2"))


@pytest.fixture
def ready(at):
    """Return whether a westus agent reports the remote cluster as ready."""

    def poll():
        status = at(f"{WEST}/node-1", "python3", "-c", GET_STATUS).stdout
        (remote,) = json.loads(status)["cluster-mesh"]["clusters"]
        return bool(remote.get("ready"))

    return poll


@pytest.mark.changes_lab
def test_traffic_and_global_service_backends_outlast_a_kvstore_outage(east, west, at, ready):
    body = {
        "metadata": {"name": "everywhere", "annotations": {"service.cilium.io/global": "true"}},
        "spec": {"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53, "protocol": "TCP"}]},
    }
    addresses = [
        cluster.core.create_namespaced_service("kube-system", body).spec.cluster_ip for cluster in (east, west)
    ]

    def clusters():
        """Return the first two octets of the DNAT targets, which identify their clusters."""
        table = at(f"{WEST}/node-1", "nft", "list", "table", "ip", "global-services").stdout
        chains = re.findall(rf"chain service-{re.escape(addresses[1])}-tcp-53-\d+ {{([^}}]*)}}", table)
        return {re.search(r"dnat to (\d+\.\d+)\.", chain)[1] for chain in chains}

    try:
        assert eventually(lambda: clusters() == {"10.10", "10.11"})
        assert eventually(ready)
        east.scale(0)
        assert eventually(lambda: not ready())
        assert clusters() == {"10.10", "10.11"}
        assert at(f"{WEST}/demo-1-1", "ping", "-c", "1", "-W", "2", east.address("demo-1-1")).returncode == 0
        east.scale(1)
        assert eventually(ready)
        east.core.delete_namespaced_service("everywhere", "kube-system")
        assert eventually(lambda: clusters() == {"10.11"})
    finally:
        east.scale(1)
        west.core.delete_namespaced_service("everywhere", "kube-system")


@pytest.mark.changes_lab
def test_routing_outage_restarts_clustermesh_apiserver(east, outages):
    def apiserver_uids():
        pods = east.core.list_namespaced_pod("kube-system", label_selector=f"k8s-app={APISERVER}").items
        return {pod.metadata.uid for pod in pods}

    before = apiserver_uids()

    outages.begin(OutageRequest(OutageMode.ROUTING, (EAST,)))
    outages.heal()

    assert before
    assert not before & apiserver_uids()


@pytest.mark.changes_lab
def test_region_rejoins_after_power_loss(at, admin, outages, west):
    outages.begin(OutageRequest(OutageMode.POWER, (WEST,)))
    outages.heal()

    admin.wait_healthy(timedelta(minutes=3))
    ping = ("ping", "-c", "1", "-W", "1")
    assert eventually(lambda: at(f"{EAST}/demo-2-1", *ping, str(west.address("demo-2-1"))).returncode == 0)


def test_init_recovers_design(lab, tmp_path):
    drafted = assert_recovers_design(lab, tmp_path / "draft.yaml", "networks", "node_cidrs")

    assert drafted.database is None, "idle pods are no database"
    assert drafted.scope.exclude == ()
