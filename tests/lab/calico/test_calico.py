"""The simulated Calico applies changes to its resources to the nodes."""

import json
from contextlib import contextmanager
from ipaddress import IPv4Address, IPv4Network

import pytest
from kubernetes import client, config

from meshproof.lab.calico.federation import SELECTOR
from meshproof.lab.cluster.manifests import PAUSE_IMAGE
from tests.lab.polling import eventually

GROUP = "crd.projectcalico.org"
EAST, SECOND = "us-east-1", "us-east-2"


class Calico:
    """The custom resources of one region's cluster."""

    def __init__(self, api):
        self.core = client.CoreV1Api(api)
        self.discovery = client.DiscoveryV1Api(api)
        self._custom = client.CustomObjectsApi(api)

    def get(self, plural, name):
        return self._custom.get_cluster_custom_object(GROUP, "v1", plural, name)

    def patch(self, plural, name, spec):
        self._custom.patch_cluster_custom_object(GROUP, "v1", plural, name, {"spec": spec})

    def delete(self, plural, name):
        self._custom.delete_cluster_custom_object(GROUP, "v1", plural, name)

    @contextmanager
    def without(self, plural, name):
        """Delete the object temporarily."""
        original = self.get(plural, name)
        self.delete(plural, name)
        try:
            yield
        finally:
            meta = {"name": name}
            self._custom.create_cluster_custom_object(GROUP, "v1", plural, original | {"metadata": meta})

    @contextmanager
    def with_spec(self, plural, name, spec):
        """Patch the object's spec temporarily."""
        before = self.get(plural, name)["spec"]
        self.patch(plural, name, spec)
        try:
            yield
        finally:
            self.patch(plural, name, {key: before.get(key) for key in spec})

    @contextmanager
    def pod(self, name, node, **annotations):
        """Run an idle pod and yield its address."""
        body = {
            "metadata": {"name": name, "annotations": annotations},
            "spec": {
                "nodeName": node,
                "terminationGracePeriodSeconds": 0,
                "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
            },
        }
        self.core.create_namespaced_pod("default", body)
        try:
            running = eventually(lambda: self._running(name))
            assert running, f"pod {name} is not running"
            yield IPv4Address(running.status.pod_ip)
        finally:
            self.core.delete_namespaced_pod(name, "default", grace_period_seconds=0)
            assert eventually(lambda: not self._exists(name)), f"pod {name} was not deleted"

    def _running(self, name):
        pod = self.core.read_namespaced_pod(name, "default")
        return pod if pod.status.phase == "Running" and pod.status.pod_ip else None

    def _exists(self, name):
        return any(pod.metadata.name == name for pod in self.core.list_namespaced_pod("default").items)


@pytest.fixture(scope="module")
def east(lab):
    return Calico(config.new_client_from_config(str(lab.folder.admin_kubeconfig), context=EAST))


@pytest.fixture(scope="module")
def second(lab):
    return Calico(config.new_client_from_config(str(lab.folder.admin_kubeconfig), context=SECOND))


@pytest.fixture
def routes(at):
    """The kernel's routes of a node, by destination."""

    def read(node):
        return {route["dst"]: route for route in json.loads(at(node, "ip", "-j", "route").stdout)}

    return read


@pytest.fixture
def sessions(at):
    """Names and states of a node's BGP sessions."""

    def read(node):
        lines = at(node, "birdcl", "-r", "-s", "/var/run/calico/bird.ctl", "show", "protocols").stdout.splitlines()
        rows = [line.split() for line in lines]
        return {row[0]: row[5] for row in rows if len(row) > 5 and row[1] == "BGP"}

    return read


@pytest.fixture
def pings(at):
    def ping(location, address):
        return at(location, "ping", "-c", "1", "-W", "1", str(address)).returncode == 0

    return ping


@pytest.fixture(scope="module")
def demo(east, second):
    """Addresses of the sample pods, by region and name."""
    return {
        (region, pod.metadata.name): pod.status.pod_ip
        for region, cluster in ((EAST, east), (SECOND, second))
        for pod in cluster.core.list_namespaced_pod("default").items
    }


def test_pods_reach_each_other_across_regions(pings, demo):
    assert pings(f"{EAST}/demo-2-1", demo[SECOND, "demo-2-1"])
    assert pings(f"{SECOND}/demo-1-1", demo[EAST, "demo-1-1"])


@pytest.mark.changes_lab
def test_deleting_bgp_peer_withdraws_routes(east, sessions, routes):
    remote = "192.168.64.128/26"
    assert "Node_10_1_1_10" in sessions(f"{EAST}/node-1")
    # The third region's reflector would pass the route on.
    with east.without("bgppeers", "remote-rr-us-east-2"), east.without("bgppeers", "remote-rr-us-west-1"):
        assert eventually(lambda: "Node_10_1_1_10" not in sessions(f"{EAST}/node-1"))
        assert eventually(lambda: remote not in routes(f"{EAST}/node-2"))
    assert eventually(lambda: sessions(f"{EAST}/node-1").get("Node_10_1_1_10") == "Established")
    assert eventually(lambda: remote in routes(f"{EAST}/node-2"))


@pytest.mark.changes_lab
def test_wrong_asn_breaks_session(east, sessions):
    with east.with_spec("bgppeers", "remote-rr-us-east-2", {"asNumber": 64999}):
        assert eventually(lambda: sessions(f"{EAST}/node-1").get("Node_10_1_1_10") != "Established")
    assert eventually(lambda: sessions(f"{EAST}/node-1").get("Node_10_1_1_10") == "Established")


@pytest.mark.changes_lab
def test_reflector_becomes_next_hop_without_keep_original_next_hop(second, routes):
    with second.with_spec("bgppeers", "remote-rr-us-east-1", {"keepOriginalNextHop": False}):
        assert eventually(lambda: routes(f"{EAST}/node-2").get("192.168.64.128/26", {}).get("gateway") == "10.1.1.10")
    assert eventually(lambda: routes(f"{EAST}/node-2").get("192.168.64.128/26", {}).get("gateway") == "10.1.1.11")


@pytest.mark.changes_lab
def test_cidr_without_ip_pool_is_not_encapsulated(east, routes, pings, demo):
    """The reflector still learns the route, but the VPC drops its unencapsulated packets."""
    remote = "192.168.64.128/26"
    with east.without("ippools", "fed-ipv4-clusterb"):
        assert eventually(lambda: routes(f"{EAST}/node-1").get(remote, {}).get("dev") == "eth0")
        assert not pings(f"{EAST}/demo-1-1", demo[SECOND, "demo-2-1"])
    assert eventually(lambda: routes(f"{EAST}/node-1").get(remote, {}).get("dev") == "tunl0")
    assert eventually(lambda: pings(f"{EAST}/demo-1-1", demo[SECOND, "demo-2-1"]))


@pytest.mark.changes_lab
def test_block_without_affinity_is_not_advertised(second, routes):
    with second.without("blockaffinities", f"{SECOND}-node-2-192-168-64-128-26"):
        assert eventually(lambda: "192.168.64.128/26" not in routes(f"{EAST}/node-2"))
    assert eventually(lambda: "192.168.64.128/26" in routes(f"{EAST}/node-2"))


@pytest.mark.changes_lab
def test_remote_tunnels_require_external_nodes_list(second, pings, demo):
    with second.with_spec("felixconfigurations", "default", {"externalNodesList": []}):
        assert eventually(lambda: not pings(f"{EAST}/demo-2-1", demo[SECOND, "demo-2-1"]))
    assert eventually(lambda: pings(f"{EAST}/demo-2-1", demo[SECOND, "demo-2-1"]))


def test_ipam_allocates_and_releases_address(east):
    node, block = f"{EAST}-node-2", "192-168-0-128-26"

    def holders():
        spec = east.get("ipamblocks", block)["spec"]
        return {entry["secondary"].get("pod") for entry in spec["attributes"]}

    with east.pod("short-lived", node) as address:
        assert address in IPv4Network("192.168.0.128/26")
        assert eventually(lambda: "short-lived" in holders())
    assert eventually(lambda: "short-lived" not in holders())


def test_overflow_block_is_claimed_and_released(east, routes, pings):
    node = f"{EAST}-node-2"
    with east.with_spec("ipamblocks", "192-168-0-128-26", {"unallocated": []}), east.pod("overflow", node) as address:
        block = IPv4Network((address, 26), strict=False)
        assert block != IPv4Network("192.168.0.128/26")
        assert eventually(lambda: str(block) in routes(f"{SECOND}/node-2"))
        assert eventually(lambda: pings(f"{SECOND}/demo-2-1", address))
    assert eventually(lambda: str(block) not in routes(f"{SECOND}/node-2"))


def test_static_ip_outside_pool(east):
    requested = json.dumps(["10.77.0.1"])
    with east.pod("static-ip", f"{EAST}-node-1", **{"cni.projectcalico.org/ipAddrs": requested}) as address:
        assert address == IPv4Address("10.77.0.1")


def test_egress_snat_uses_node_public_address(at):
    script = "import socket; print(socket.create_connection(('198.51.100.10', 80), 3).recv(64).decode().strip())"
    assert at(f"{EAST}/demo-2-1", "python3", "-c", script).stdout.split() == ["198.18.0.11"]


@pytest.mark.parametrize("region", [EAST, SECOND])
def test_cluster_ip_is_reachable_from_every_region(at, region):
    script = "import socket; socket.create_connection(('172.20.0.10', 53), 3)"
    result = at(f"{region}/demo-2-1", "python3", "-c", script)
    assert result.returncode == 0, result.stderr


# --- federation ---------------------------------------------------------------------------------------------------


def last_typha_log_line(core):
    """Return the last line of Typha's log about the second region."""
    (pod,) = core.list_namespaced_pod("calico-system", label_selector="k8s-app=calico-typha").items
    # With preloading, the client returns the repr of a bytes object.
    log = core.read_namespaced_pod_log(pod.metadata.name, "calico-system", _preload_content=False)
    return [line for line in log.data.decode().splitlines() if SECOND in line][-1]


@pytest.mark.changes_lab
def test_typha_resyncs_after_remote_api_outage(at, east):
    in_sync = f"in-sync update for RemoteClusterConfiguration(calico-cluster-{SECOND})"
    assert in_sync in last_typha_log_line(east.core)
    # Drop both directions: the server's retransmissions would keep the client's connection alive.
    drops = f'oifname "{EAST}" tcp sport 6443 drop; iifname "{EAST}" tcp dport 6443 drop;'
    rules = f"table ip cut {{ chain forward {{ type filter hook forward priority -10; {drops} }}; }}"
    cut = at(f"{SECOND}/vpc", "nft", rules)
    assert cut.returncode == 0, cut.stderr
    try:
        assert eventually(lambda: in_sync not in last_typha_log_line(east.core))
    finally:
        at(f"{SECOND}/vpc", "nft", "delete table ip cut")
    assert eventually(lambda: in_sync in last_typha_log_line(east.core))


@pytest.mark.changes_lab
def test_wrong_bgp_password_breaks_session(sessions, east):
    original = east.core.read_namespaced_secret("bgp-secrets", "calico-system").data
    node, session = f"{EAST}/node-1", "Node_10_1_1_10"
    east.core.patch_namespaced_secret("bgp-secrets", "calico-system", {"data": {"mesh": "d3Jvbmc="}})
    try:
        assert eventually(lambda: sessions(node)[session] != "Established")
    finally:
        east.core.patch_namespaced_secret("bgp-secrets", "calico-system", {"data": original})
    assert eventually(lambda: sessions(node)[session] == "Established")


def test_federated_service_tracks_remote_endpoints(east, second):
    ports = [{"name": "tcp", "port": 80}]

    def backends():
        selector = "kubernetes.io/service-name=everywhere"
        slices = east.discovery.list_namespaced_endpoint_slice("default", label_selector=selector).items
        return {
            address
            for endpoint_slice in slices
            for endpoint in endpoint_slice.endpoints
            for address in endpoint.addresses
        }

    backing = {"metadata": {"name": "front", "labels": {"run": "front"}}, "spec": {"ports": ports}}
    endpoint_slice = {
        "metadata": {"name": "front-1", "labels": {"kubernetes.io/service-name": "front"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["192.0.2.1"]}],
        "ports": ports,
    }
    federated = {
        "metadata": {"name": "everywhere", "annotations": {SELECTOR: "run == 'front'"}},
        "spec": {"ports": ports},
    }
    second.core.create_namespaced_service("default", backing)
    east.core.create_namespaced_service("default", federated)
    try:
        second.discovery.create_namespaced_endpoint_slice("default", endpoint_slice)
        assert eventually(backends) == {"192.0.2.1"}
        second.discovery.delete_namespaced_endpoint_slice("front-1", "default")
        assert not eventually(backends, predicate=lambda found: not found)
    finally:
        east.core.delete_namespaced_service("everywhere", "default")
        second.core.delete_namespaced_service("front", "default")
