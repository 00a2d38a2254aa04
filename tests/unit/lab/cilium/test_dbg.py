"""Test the output of the simulated `cilium-dbg` for each Cilium version."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from lab.cilium.dbg import health as health_output
from lab.cilium.dbg.command import render_list, render_status
from lab.cilium.dbg.commandline import parse
from tests.unit.lab.cilium.sample_state import NORTH, NOW, VERSIONS, WEST, agent_state, health


def status_json(version: str) -> dict:
    return json.loads(render_status(agent_state(version), parse(["status", "-o", "json"]), NOW).out)


def status_text(version: str, *options: str) -> str:
    return render_status(agent_state(version), parse(["status", *options]), NOW).out


def list_output(version: str, command: str) -> str:
    return render_list(agent_state(version), parse(command.split())).out


@pytest.mark.parametrize("version", VERSIONS)
def test_ready_remote_cluster_fields(version):
    remote = next(cluster for cluster in status_json(version)["cluster-mesh"]["clusters"] if cluster["name"] == WEST)
    assert remote["ready"]
    assert remote["connected"]
    assert (remote["num-nodes"], remote["num-endpoints"], remote["num-identities"]) == (3, 14, 9)
    assert remote["synced"] == {"nodes": True, "endpoints": True, "identities": True, "services": True}
    assert remote["config"]["cluster-id"] == 2
    assert remote["last-failure"] == "0001-01-01T00:00:00.000Z"


@pytest.mark.parametrize("version", VERSIONS)
def test_json_omits_zero_values(version):
    remote = next(cluster for cluster in status_json(version)["cluster-mesh"]["clusters"] if cluster["name"] == NORTH)
    assert remote == {
        "name": NORTH,
        "status": "Waiting for initial connection to be established",
        "num-failures": 4,
        "last-failure": "2026-11-22T09:41:37.000Z",
        "synced": {},
    }


@pytest.mark.parametrize(
    ("version", "line"),
    [
        ("1.14.9", "1/2 clusters ready, 1 global-services"),
        ("1.15.4", "1/2 clusters ready, 1 global-services"),
        ("1.16.5", "1/2 remote clusters ready, 1 global-services"),
        ("1.18.0", "1/2 remote clusters ready, 1 global-services"),
        ("1.19.1", "1/2 remote clusters ready"),
    ],
)
def test_clustermesh_summary_by_version(version, line):
    assert f"ClusterMesh:             {line}\n" in status_text(version)


def test_lists_ready_clusters_only_on_request():
    assert f"   {WEST}:" not in status_text("1.16.5")
    assert f"   {NORTH}: not-ready" in status_text("1.16.5")
    assert f"   {WEST}: ready, 3 nodes, 14 endpoints" in status_text("1.16.5", "--all-clusters")


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        ("1.15.4", "1 services, 0 failures (last: never)"),
        ("1.16.5", "1 services, 0 reconnections (last: never)"),
        ("1.17.2", "1 services, 0 MCS-API service exports, 0 reconnections (last: never)"),
    ],
)
def test_failure_counter_label_by_version(version, expected):
    assert expected in status_text(version, "--verbose")


def test_unretrieved_remote_config_is_unknown():
    assert "remote configuration: expected=unknown, retrieved=unknown" in status_text("1.16.5")


@pytest.mark.parametrize("version", VERSIONS)
def test_routing_fields_by_version(version):
    status = status_json(version)
    if version < "1.16":
        assert status["host-routing"] == {"mode": "Legacy"}
        assert "routing" not in status
    else:
        assert status["routing"]["inter-host-routing-mode"] == "Tunnel"
        assert status["routing"]["tunnel-protocol"] == "vxlan"
        assert "Network: Tunnel [vxlan]   Host: Legacy" in status_text(version)


def test_api_server_error_sets_exit_code_only_for_text():
    state = replace(agent_state(), kubernetes_error="connection refused")
    assert render_status(state, parse(["status", "--brief"]), NOW).code == 1
    reply = render_status(state, parse(["status", "-o", "json"]), NOW)
    assert reply.code == 0
    assert json.loads(reply.out)["cilium"]["state"] == "Failure"


@pytest.mark.parametrize(("version", "has_source"), [("1.14.9", False), ("1.15.4", True), ("1.19.1", True)])
def test_node_source_since_1_15(version, has_source):
    assert ("Source" in list_output(version, "node list").splitlines()[0]) is has_source
    nodes = json.loads(list_output(version, "node list -o json"))
    assert [node.get("source") for node in nodes] == (
        ["local", "custom-resource", "clustermesh"] if has_source else [None] * 3
    )
    assert nodes[0]["primary-address"]["ipv4"]["alloc-range"] == "10.10.0.0/24"


@pytest.mark.parametrize("version", VERSIONS)
def test_tunnel_map_removed_in_1_18(version):
    reply = render_list(agent_state(version), parse(["bpf", "tunnel", "list", "-o", "json"]))
    if version >= "1.18":
        assert reply.code == 1
        assert "unknown command" in reply.err
    else:
        assert json.loads(reply.out)["10.11.0.0"] == ["10.2.1.4:0"]


@pytest.mark.parametrize(
    ("version", "value"),
    [
        ("1.14.9", "identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4"),
        ("1.16.5", "identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 flags=hastunnel"),
        ("1.19.1", "identity=131912 encryptkey=0 tunnelendpoint=10.2.1.4 flags=hastunnel,remotecluster"),
    ],
)
def test_ipcache_format_by_version(version, value):
    assert json.loads(list_output(version, "bpf ipcache list -o json"))["10.11.0.17/32"] == [value]
    assert value in list_output(version, "bpf ipcache list")


def test_identity_list_has_one_line_per_label():
    lines = list_output("1.16.5", "identity list").splitlines()
    assert [line.split() for line in lines[2:4]] == [
        ["110119", "k8s:app=demo"],
        ["k8s:io.cilium.k8s.policy.cluster=crdb-cilium-eastus"],
    ]


def test_service_backends_include_cluster():
    (service,) = json.loads(list_output("1.16.5", "service list -o json"))
    assert [backend["clusterName"] for backend in service["spec"]["backend-addresses"]] == [
        "crdb-cilium-eastus",
        WEST,
    ]


def test_endpoint_includes_interface_name():
    (endpoint,) = json.loads(list_output("1.16.5", "endpoint list -o json"))
    assert endpoint["status"]["networking"]["interface-name"] == "lxc0123456789ab"


def test_successful_probe_omits_status():
    reachable, unreachable = json.loads(health_output.health_json(health()))["nodes"]
    assert "status" not in reachable["host"]["primary-address"]["icmp"]
    assert unreachable["host"]["primary-address"]["http"]["status"] == "Connection timed out"
    assert "Connection timed out" in health_output.health_text(health(), NOW)


def test_rejects_unknown_command():
    reply = render_list(agent_state(), parse(["bpf", "nothing", "list"]))
    assert (reply.code, reply.out) == (1, "")


@pytest.mark.parametrize("options", [["-o", "json"], ["-ojson"], ["--output", "json"], ["--output=json"]])
def test_parses_all_option_syntaxes(options):
    command = parse(["kvstore", "get", "--recursive", "cilium/", *options])
    assert command.positionals == ("kvstore", "get", "cilium/")
    assert command.output == "json"
    assert command.has("recursive")
