"""Compare the lab's `cilium-dbg` with output captured from Cilium 1.19.4, and with samples of other states."""

import asyncio
import json
from dataclasses import replace
from ipaddress import IPv4Address
from unittest.mock import AsyncMock

import pytest

from meshproof.analysis.parsers import cilium as parsers
from meshproof.analysis.parsers.kvstoremesh import parse_troubleshoot
from meshproof.kube.errors import ExecFailed
from meshproof.lab.cilium.connection import BadCertificateError, EtcdTarget, EtcdUnreachableError, TlsCredentials
from meshproof.lab.cilium.dbg.command import CliRequest, run_command
from meshproof.lab.cilium.etcd import EtcdClient
from meshproof.lab.cilium.remote import KvstoreAccess
from meshproof.lab.cilium.state import NodeHealth
from meshproof.probes.observers.cilium.api import CliOutput
from meshproof.probes.observers.reachability.conntrack import CILIUM_COMMANDS, cilium_tables
from tests.cases.real_cilium.test_cluster_mesh import captured
from tests.unit.analysis.parsers.test_cilium_output import SAMPLES
from tests.unit.lab.cilium.sample_state import EAST, NORTH, WEST, agent_state

STATE = agent_state()
HEALTH = (
    NodeHealth(f"{EAST}/crdb-eastus-node1", IPv4Address("10.1.1.4"), "", ""),
    NodeHealth(f"{WEST}/crdb-westus-node1", IPv4Address("10.2.1.4"), "Connection timed out", "Connection timed out"),
)


def run(line, state=STATE):
    agent = AsyncMock(**{"state.return_value": state, "probe.return_value": HEALTH})
    agent.access = lambda name: KvstoreAccess(
        EtcdTarget(None, f"{name}.mesh.cilium.io", (), 32379), TlsCredentials(b"ca", b"certificate", b"key")
    )
    return asyncio.run(run_command(CliRequest(tuple(line.split()), 1), agent))


@pytest.mark.parametrize(
    ("line", "sample"),
    [
        ("cilium-dbg node list -o json", "nodes"),
        ("cilium-dbg bpf ipcache list", "ipcache"),
        ("cilium-dbg identity list -o json", "identities"),
        ("cilium-dbg service list -o json", "services"),
    ],
)
def test_lists_match_samples(line, sample):
    read = getattr(parsers, f"parse_{sample}")
    assert read(run(line).out) == read(SAMPLES["1.19.1"][sample])


@pytest.mark.parametrize(
    ("sample", "changes"),
    [
        ("status", {}),
        ("status-api-server-failure", {"kubernetes_error": "no route to host"}),
        ("status-native-routing", {"settings": {"enable-ipv4-masquerade": "false", "routing-mode": "native"}}),
        ("status-511-clusters", {"settings": {"max-connected-clusters": "511"}, "cluster_id": 300}),
    ],
)
def test_status_matches_sample(sample, changes):
    reply = run("cilium-dbg status -o json", replace(STATE, **changes))
    assert reply.code == 0
    assert parsers.parse_status(reply.out) == parsers.parse_status(SAMPLES["1.19.1"][sample])


def fields(value, path=""):
    """The paths and types of all values in a JSON document."""
    if isinstance(value, dict):
        return {field for key, item in value.items() for field in fields(item, f"{path}.{key}")}
    if isinstance(value, list):
        return {field for item in value for field in fields(item, path)}
    return {(path, type(value))}


@pytest.mark.parametrize(
    ("line", "file"),
    [
        ("cilium-dbg status -o json", "status.json"),
        ("cilium-dbg node list -o json", "node-list.json"),
        ("cilium-dbg identity list -o json", "identity-list.json"),
        ("cilium-dbg service list -o json", "service-list.json"),
    ],
)
def test_prints_only_fields_of_real_cilium(line, file):
    healthy = replace(STATE, remotes=STATE.remotes[1:], controllers=STATE.controllers[:1])
    assert fields(json.loads(run(line, healthy).out)) <= fields(json.loads(captured(file)))


def test_health_probes_have_times():
    output, real = run("cilium-health status -o json").out, captured("vxlan-dropped-health.json")
    # The capture has a failed probe of a health endpoint only, which has the same fields as that of a host.
    assert fields(json.loads(output.replace('"host"', '"health-endpoint"'))) <= fields(json.loads(real))
    assert [(node.reachable, bool(node.probed)) for node in parsers.parse_health(output).nodes] == [
        (True, True),
        (False, True),
    ]


def test_pod_cidrs_are_not_in_a_tunnel_list():
    reply = run("cilium-dbg bpf tunnel list -o json")
    assert reply.code == 1
    assert captured("bpf-tunnel-list.txt").startswith(reply.err)
    assert run("cilium-dbg bpf ipcache list").out.splitlines()[0] == captured("ipcache.txt").splitlines()[0]


def test_kvstore_logs_to_stdout():
    logged = run("cilium-dbg kvstore get key --kvstore etcd --kvstore-opt etcd.config=/missing").out
    assert logged.startswith("time=")
    assert logged.strip().partition(" ")[2] in captured("kvstore-get-stdout.txt")


@pytest.mark.parametrize(
    ("error", "prefix"),
    [
        (None, ""),
        (BadCertificateError("sslv3 alert bad certificate"), "bad-client-cert-"),
        (EtcdUnreachableError("dial tcp 10.2.1.4:32379: i/o timeout"), "unreachable-"),
    ],
)
def test_troubleshoot_prints_lines_of_real_cilium(error, prefix, monkeypatch):
    monkeypatch.setattr(EtcdClient, "connect", AsyncMock(side_effect=error))
    output, real = run("cilium-dbg troubleshoot clustermesh").out, captured(f"{prefix}kvstoremesh-troubleshoot.txt")
    assert set(output[output.index(f'Cluster "{WEST}"') :].splitlines()) <= set(real.splitlines())
    assert parse_troubleshoot(output)[-1].error == parse_troubleshoot(real)[-1].error


def test_status_omits_zero_values():
    assert json.loads(run("cilium-dbg status -o json").out)["cluster-mesh"]["clusters"][0] == {
        "name": NORTH,
        "status": "Waiting for initial connection to be established",
        "num-failures": 4,
        "synced": {},
    }


def test_endpoint_list_shows_enforced_directions():
    enforced = replace(STATE, endpoints=(replace(STATE.endpoints[0], enforcement=(True, False)),))
    (endpoint,) = json.loads(run("cilium-dbg endpoint list -o json", enforced).out)
    assert endpoint["status"]["policy"]["realized"]["policy-enabled"] == "ingress"


def test_rejects_unknown_command():
    reply = run("cilium-dbg bpf nothing list")
    assert (reply.code, reply.out) == (1, "")
    assert "node list" in reply.err


def connection_maps(state, **texts):
    texts = {name: run(line, state).out for name, line in CILIUM_COMMANDS.items()} | texts
    tables = cilium_tables(EAST, "node", {name: CliOutput(0, text, "") for name, text in texts.items()})
    return [(table.name, table.entries, table.limit, table.timeout) for table in tables]


def test_connection_maps_are_read():
    state = replace(STATE, connections=1 << 17, settings={"bpf-ct-timeout-service-tcp": "1h0m0s"})
    assert connection_maps(state) == [("cilium_ct4_global", 131072, 524288, 3600)]
    real = connection_maps(state, status=captured("status.json"), service_timeout="8e+12\n")
    assert real == [("cilium_ct4_global", 55424, 221697, 8000)]


def test_a_connection_map_without_a_metric_is_not_taken_for_empty():
    with pytest.raises(ExecFailed, match="does not report"):
        connection_maps(STATE)
