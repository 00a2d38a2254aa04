"""Test that the suite's parsers recover the agent state from the lab's `cilium-dbg`, in every version and format."""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

import pytest

from analysis.parsers.cilium import (
    CiliumParseError,
    parse_health,
    parse_identities,
    parse_ipcache,
    parse_nodes,
    parse_services,
    parse_status,
    parse_tunnels,
)
from lab.cilium.dbg import health, lists, status
from lab.cilium.dbg.command import render_list, render_version
from lab.cilium.dbg.commandline import parse
from lab.cilium.dbg.status import StatusOptions
from tests.unit.lab.cilium.sample_state import EAST, NORTH, NOW, VERSIONS, WEST, agent_state

FORMATS = ("json", "text")
VERBOSE = StatusOptions(all_addresses=True, all_clusters=True, all_controllers=True, all_health=True)


@pytest.fixture(params=VERSIONS)
def state(request):
    return agent_state(request.param)


@pytest.fixture(params=FORMATS)
def output_format(request):
    return request.param


def list_output(state, output_format, resource):
    return getattr(lists, f"{resource}_{output_format}")(state)


def status_output(state, output_format):
    return status.status_json(state) if output_format == "json" else status.status_text(state, VERBOSE, NOW)


def test_remote_clusters(state, output_format):
    down, ready = parse_status(status_output(state, output_format)).remotes
    assert (down.name, down.connected, down.ready, down.synced) == (NORTH, False, False, False)
    assert (down.failures, down.cluster_id, down.nodes) == (4, None, 0)
    assert down.status == "Waiting for initial connection to be established"
    assert (ready.name, ready.connected, ready.ready, ready.synced) == (WEST, True, True, True)
    assert (ready.nodes, ready.endpoints, ready.identities, ready.failures, ready.cluster_id) == (3, 14, 9, 0, 2)
    assert ready.status.startswith("etcd: 1/1 connected")


def test_partially_synced_cluster(state, output_format):
    down, ready = state.remotes
    syncing = replace(ready, synced=replace(ready.synced, identities=False))
    parsed = parse_status(status_output(replace(state, remotes=(down, syncing)), output_format)).remotes[1]
    assert (parsed.ready, parsed.synced) == (True, False)


def test_agent_status(state, output_format):
    parsed = parse_status(status_output(state, output_format))
    assert (parsed.state, parsed.version, parsed.cluster_id) == ("Ok", state.version, 1)
    assert parsed.masquerades is True
    has_routing = state.minor >= (1, 16)
    assert (parsed.routing, parsed.encapsulation) == (("tunnel", "vxlan") if has_routing else (None, None))


def test_api_server_failure(state, output_format):
    parsed = parse_status(status_output(replace(state, kubernetes_error="no route to host"), output_format))
    assert parsed.state == "Failure"
    assert "no route to host" in parsed.message


def test_native_routing_without_masquerading(state, output_format):
    settings = state.settings | {"enable-ipv4-masquerade": "false", "routing-mode": "native"}
    parsed = parse_status(status_output(replace(state, settings=settings), output_format))
    assert parsed.masquerades is False
    assert (parsed.routing, parsed.encapsulation) == (("native", None) if state.minor >= (1, 16) else (None, None))


def test_identity_bits_with_511_clusters(state, output_format):
    settings = state.settings | {"max-connected-clusters": "511"}
    parsed = parse_status(status_output(replace(state, settings=settings, cluster_id=300), output_format))
    assert (parsed.cluster_id, parsed.identity_bits) == (300, 15)


def test_failing_controllers(state):
    (failing,) = parse_status(status.status_json(state)).failing
    assert failing.startswith(f"remote-etcd-{NORTH}: dial tcp")


def test_nodes(state, output_format):
    parsed = parse_nodes(list_output(state, output_format, "nodes"))
    assert {(entry.cluster, entry.name, entry.address, entry.pod_cidrs) for entry in parsed} == {
        (entry.cluster, entry.name, entry.address, (entry.pod_cidr,)) for entry in state.nodes
    }


def test_node_without_pod_cidr(state, output_format):
    nodes = tuple(replace(entry, pod_cidr=None) for entry in state.nodes)
    assert {
        entry.pod_cidrs for entry in parse_nodes(list_output(replace(state, nodes=nodes), output_format, "nodes"))
    } == {()}


def test_tunnel_map(state, output_format):
    reply = render_list(state, parse(["bpf", "tunnel", "list", *(["-o", "json"] if output_format == "json" else [])]))
    if state.minor >= (1, 18):
        assert "unknown command" in reply.err
    else:
        assert parse_tunnels(reply.out) == {entry.prefix.network_address: entry.endpoint for entry in state.tunnels}


def test_empty_tunnel_map(state, output_format):
    assert parse_tunnels(list_output(replace(state, tunnels=()), output_format, "tunnels")) == {}


def test_ipcache(state, output_format):
    parsed = parse_ipcache(list_output(state, output_format, "ipcache"))
    assert {(entry.prefix, entry.identity, entry.tunnel) for entry in parsed} == {
        (entry.prefix, entry.identity, entry.tunnel) for entry in state.ipcache
    }


def test_identities(state, output_format):
    parsed = parse_identities(list_output(state, output_format, "identities"))
    assert [(entry.number, entry.cluster) for entry in parsed] == [(1, None), (110119, EAST)]


def test_node_health(state, output_format):
    assert state.health is not None
    output = health.health_json(state.health) if output_format == "json" else health.health_text(state.health, NOW)
    healthy, unhealthy = parse_health(output)
    assert (healthy.cluster, healthy.name, healthy.problem) == (EAST, "crdb-eastus-node1", "")
    assert (unhealthy.cluster, unhealthy.name) == (WEST, "crdb-westus-node1")
    assert "Connection timed out" in unhealthy.problem


def test_versions(state, output_format):
    command = parse(["version", *(["-o", "json"] if output_format == "json" else [])])
    assert state.version in render_version(state.version, command).out


def test_services(state):
    (service,) = parse_services(lists.services_json(state))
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
    (parsed,) = parse_ipcache(f'{{"{key}": ["{value}"], "fd00::1/128": ["identity=1"]}}')
    assert parsed.prefix == IPv4Network(key.partition("@")[0])
    assert (parsed.tunnel and str(parsed.tunnel), parsed.cluster_id) == entry
