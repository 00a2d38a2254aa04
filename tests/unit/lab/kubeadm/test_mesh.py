"""The simulated CNI on real nodes: CNI calls, and Calico's objects against those of a real mesh."""

import asyncio
import json
import sys
from pathlib import Path
from subprocess import PIPE
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from meshproof.lab.kubeadm import cni_plugin, mesh
from meshproof.lab.runtime import netns
from meshproof.lab.topology import aws_calico
from tests.cases.real_calico import captured_mesh

LAB = aws_calico("x")
NODE = LAB.nodes[1]
LINK = "us-east-1.db.db-0"

SERVER_DEFAULTS = {
    *("allowedUses", "assignmentMode", "serviceLoadBalancerAggregation", "floatingIPs", "reportingInterval"),
    *("bpfConnectTimeLoadBalancing", "bpfHostNetworkedNATWithoutCTLB", "bpfLogLevel", "usageReportingEnabled"),
}
"""Fields that Calico 3.31 fills in, and that affect no route."""


@pytest.mark.parametrize("kind", ["IPPool", "BGPConfiguration", "BGPPeer", "FelixConfiguration"])
def test_objects_have_the_values_of_real_calico(kind):
    real = [manifest["spec"] for manifest in captured_mesh.objects(kind)]
    ours = [manifest["spec"] for manifest in mesh.objects(LAB, LAB.regions[0]) if manifest["kind"] == kind]
    assert len(ours) == len(real)
    for spec in real:
        assert [
            candidate
            for candidate in ours
            if all(candidate.get(key) == spec[key] for key in spec.keys() - SERVER_DEFAULTS)
        ], spec


@pytest.fixture
def cni(tmp_path, monkeypatch):
    monkeypatch.setattr(netns, "NETNS_DIR", tmp_path)
    monkeypatch.setattr(mesh, "node_roots", lambda _nodes: {NODE.name: tmp_path})
    network = SimpleNamespace(attach=AsyncMock(return_value="192.168.0.130"), detach=AsyncMock())
    server = mesh.CniServer(NODE, AsyncMock(), network)

    def call(command, container):
        variables = {"COMMAND": command, "CONTAINERID": container, "NETNS": f"/var/run/netns/{container}"}
        variables |= {"IFNAME": "eth0", "ARGS": "IgnoreUnknown=1;K8S_POD_NAMESPACE=db;K8S_POD_NAME=db-0"}
        return asyncio.run(server.call({f"CNI_{name}": value for name, value in variables.items()}))

    return SimpleNamespace(call=call, network=network)


def test_add_connects_and_del_is_idempotent(cni):
    assert cni.call("ADD", "a")["ips"] == [{"address": "192.168.0.130/32", "interface": 0}]
    assert netns.path(LINK).readlink().name == "a"
    assert cni.call("DEL", "a") == cni.call("DEL", "a") == {}
    assert cni.network.detach.await_count == 1
    assert not netns.path(LINK).is_symlink()


def test_late_del_keeps_the_successor_connected(cni):
    cni.call("ADD", "a")
    cni.call("ADD", "b")
    assert cni.network.detach.await_count == 1
    cni.call("DEL", "a")
    assert cni.network.detach.await_count == 1
    assert netns.path(LINK).readlink().name == "b"


def test_plugin_relays_the_call_and_the_error_status(tmp_path):
    script = f"import {cni_plugin.__name__} as p; p.SOCKET = {str(tmp_path / 's')!r}; raise SystemExit(p.main())"

    async def call(command):
        variables = {"CNI_COMMAND": command, "PYTHONPATH": str(Path(cni_plugin.__file__).parents[3])}
        plugin = await asyncio.create_subprocess_exec(sys.executable, "-c", script, env=variables, stdout=PIPE)
        output, _ = await plugin.communicate()
        return plugin.returncode, json.loads(output)

    async def calls():
        unserved = await call("VERSION")
        async with await asyncio.start_unix_server(mesh.CniServer(NODE, None, None)._reply, tmp_path / "s"):
            return unserved, await call("VERSION"), await call("ADD")

    unserved, version, invalid = asyncio.run(calls())
    assert version == (0, {"cniVersion": "1.0.0", "supportedVersions": ["1.0.0"]})
    assert [(status, reply["code"]) for status, reply in (unserved, invalid)] == [(1, cni_plugin.TRY_AGAIN_LATER)] * 2
