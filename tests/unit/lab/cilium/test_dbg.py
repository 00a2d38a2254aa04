"""Test that the suite's parsers read the same from the lab's `cilium-dbg` as from the samples of Cilium 1.16."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from ipaddress import IPv4Address
from unittest.mock import AsyncMock

import pytest

from analysis.parsers import cilium as parsers
from lab.cilium.api import CliRequest
from lab.cilium.dbg.command import run_command
from lab.cilium.dbg.commandline import parse
from lab.cilium.state import NodeHealth
from tests.unit.analysis.parsers.test_cilium_output import SAMPLES
from tests.unit.lab.cilium.sample_state import EAST, NORTH, WEST, agent_state

STATE = agent_state()
HEALTH = (
    NodeHealth(f"{EAST}/crdb-eastus-node1", IPv4Address("10.1.1.4"), "", ""),
    NodeHealth(f"{WEST}/crdb-westus-node1", IPv4Address("10.2.1.4"), "Connection timed out", "Connection timed out"),
)


def run(line, state=STATE):
    agent = AsyncMock(**{"state.return_value": state, "probe.return_value": HEALTH})
    return asyncio.run(run_command(CliRequest(tuple(line.split()), 1), agent))


@pytest.mark.parametrize(
    ("line", "sample"),
    [
        ("cilium-dbg node list -o json", "nodes"),
        ("cilium-dbg bpf tunnel list -o json", "tunnels"),
        ("cilium-dbg bpf ipcache list", "ipcache"),
        ("cilium-dbg identity list -o json", "identities"),
        ("cilium-dbg service list -o json", "services"),
    ],
)
def test_lists_match_samples(line, sample):
    read = getattr(parsers, f"parse_{sample}")
    assert read(run(line).out) == read(SAMPLES["1.16.5"][sample])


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
    assert parsers.parse_status(reply.out) == parsers.parse_status(SAMPLES["1.16.5"][sample])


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


@pytest.mark.parametrize("options", [["-o", "json"], ["-ojson"], ["--output", "json"], ["--output=json"]])
def test_parses_all_option_syntaxes(options):
    command = parse(["kvstore", "get", "--recursive", "cilium/", *options])
    assert command.positionals == ("kvstore", "get", "cilium/")
    assert command.options == {"output": "json", "recursive": "true"}
