"""Parsing the output of `cilium-dbg` and `cilium-health`, in every version."""

from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
import yaml

from meshproof.analysis.parsers.cilium import (
    CiliumParseError,
    parse_health,
    parse_identities,
    parse_ipcache,
    parse_nodes,
    parse_services,
    parse_status,
    parse_tunnels,
)

SAMPLES = yaml.safe_load(Path(__file__).with_name("cilium_output.yaml").read_text(encoding="utf-8"))
EAST, WEST, NORTH = "crdb-cilium-eastus", "crdb-cilium-westus", "crdb-cilium-northeurope"


@pytest.fixture(params=SAMPLES)
def version(request):
    return request.param


@pytest.fixture
def output(version):
    return SAMPLES[version]


def test_remote_clusters(output):
    down, ready = parse_status(output["status"]).remotes
    assert (down.name, down.connected, down.ready, down.synced) == (NORTH, False, False, False)
    assert (down.failures, down.cluster_id, down.nodes) == (4, None, 0)
    assert down.status == "Waiting for initial connection to be established"
    assert (ready.name, ready.connected, ready.ready, ready.synced) == (WEST, True, True, True)
    assert (ready.nodes, ready.endpoints, ready.identities, ready.failures, ready.cluster_id) == (3, 14, 9, 0, 2)
    assert ready.status.startswith("etcd: 1/1 connected")


def test_partially_synced_cluster(output):
    parsed = parse_status(output["status-partially-synced"]).remotes[1]
    assert (parsed.ready, parsed.synced) == (True, False)


def test_agent_status(version, output):
    parsed = parse_status(output["status"])
    assert (parsed.state, parsed.version, parsed.cluster_id) == ("Ok", version, 1)
    assert parsed.masquerades is True
    assert (parsed.routing, parsed.encapsulation) == (("tunnel", "vxlan") if version >= "1.16" else (None, None))


def test_api_server_failure(output):
    parsed = parse_status(output["status-api-server-failure"])
    assert parsed.state == "Failure"
    assert "no route to host" in parsed.message


def test_native_routing_without_masquerading(version, output):
    parsed = parse_status(output["status-native-routing"])
    assert parsed.masquerades is False
    assert (parsed.routing, parsed.encapsulation) == (("native", None) if version >= "1.16" else (None, None))


def test_identity_bits_with_511_clusters(output):
    parsed = parse_status(output["status-511-clusters"])
    assert (parsed.cluster_id, parsed.identity_bits) == (300, 15)


def test_failing_controllers(version):
    (failing,) = parse_status(SAMPLES[version]["status"]).failing
    assert failing.startswith(f"remote-etcd-{NORTH}: dial tcp")


def test_nodes(output):
    assert {(node.cluster, node.name, node.address, node.pod_cidrs) for node in parse_nodes(output["nodes"])} == {
        (EAST, "crdb-eastus-node1", IPv4Address("10.1.1.4"), (IPv4Network("10.10.0.0/24"),)),
        (EAST, "crdb-eastus-node2", IPv4Address("10.1.1.5"), (IPv4Network("10.10.1.0/24"),)),
        (WEST, "crdb-westus-node1", IPv4Address("10.2.1.4"), (IPv4Network("10.11.0.0/24"),)),
    }


def test_node_without_pod_cidr(output):
    assert {node.pod_cidrs for node in parse_nodes(output["nodes-without-pod-cidr"])} == {()}


@pytest.mark.parametrize("version", [sample for sample in SAMPLES if sample < "1.18"])
def test_tunnel_map(output):
    assert parse_tunnels(output["tunnels"]) == {
        IPv4Address("10.10.1.0"): IPv4Address("10.1.1.5"),
        IPv4Address("10.11.0.0"): IPv4Address("10.2.1.4"),
    }
    assert parse_tunnels(output["tunnels-empty"]) == {}


def test_ipcache(output):
    assert {(entry.prefix, entry.identity, entry.tunnel) for entry in parse_ipcache(output["ipcache"])} == {
        (IPv4Network("10.1.1.4/32"), 1, None),
        (IPv4Network("10.10.0.17/32"), 110119, None),
        (IPv4Network("10.11.0.17/32"), 131912, IPv4Address("10.2.1.4")),
    }


def test_identities(output):
    parsed = parse_identities(output["identities"])
    assert [(entry.number, entry.cluster) for entry in parsed] == [(1, None), (110119, EAST)]


def test_node_health(output):
    healthy, unhealthy = parse_health(output["health"]).nodes
    assert (healthy.cluster, healthy.name, healthy.problem) == (EAST, "crdb-eastus-node1", "")
    assert (unhealthy.cluster, unhealthy.name) == (WEST, "crdb-westus-node1")
    assert "Connection timed out" in unhealthy.problem


def test_services(version):
    (service,) = parse_services(SAMPLES[version]["services"])
    assert (service.namespace, service.name) == ("default", "echo")
    assert service.backends == (IPv4Address("10.10.0.17"), IPv4Address("10.11.0.17"))


@pytest.mark.parametrize(
    "parser",
    [parse_status, parse_nodes, parse_tunnels, parse_ipcache, parse_identities, parse_health],
)
@pytest.mark.parametrize("output", ["", "Error: cannot connect to the agent", "{", '{"unexpected": 1}', "[3]"])
def test_rejects_unexpected_output(parser, output):
    with pytest.raises(CiliumParseError):
        parser(output)


@pytest.mark.parametrize(
    ("key", "value", "entry"),
    [
        ("10.11.0.0/24", "identity=2 encryptkey=0 tunnelendpoint=10.2.1.4, flags=hastunnel", ("10.2.1.4", 0)),
        ("10.11.0.17/32@2", "identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 nodeid=7", ("10.2.1.4", 2)),
        ("10.10.0.1/32", "identity=1 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>", (None, 0)),
    ],
)
def test_ipcache_formats_of_other_releases(key, value, entry):
    (parsed,) = parse_ipcache(f"IP PREFIX/ADDRESS IDENTITY\n{key} {value}\nfd00::1/128 identity=1\n")
    assert parsed.prefix == IPv4Network(key.partition("@")[0])
    assert (parsed.tunnel and str(parsed.tunnel), parsed.cluster_id) == entry
