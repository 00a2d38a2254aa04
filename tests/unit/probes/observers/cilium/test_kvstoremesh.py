"""Observing remote kvstore endpoints and credentials through KVStoreMesh."""

import json
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509

from meshproof.kube.errors import PodGone
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import AccessKind
from meshproof.probes.observers.cilium.api import CliOutput, query_agent
from meshproof.probes.observers.cilium.federation import observe_federation
from meshproof.probes.observers.cilium.kvstore import read_command, verify_kvstore_certificate, with_config_file
from meshproof.probes.observers.cilium.settings import observe_kvstore_clients, read_files, read_settings, troubleshoot
from meshproof.probes.observers.tls.certificates import self_signed_credential
from tests.topologies import aws_calico, vary
from tests.unit.probes.observers.cilium.test_observers import (
    EAST,
    NO_PROBES,
    NODES,
    STATUS,
    WEST,
    agent,
    cilium_pod,
    command_output,
    framed,
)

BASE = aws_calico("unit", regions=2).plan
PLAN = vary(
    BASE,
    cni=Cni.CILIUM_CLUSTERMESH,
    encapsulation=Encapsulation.VXLAN,
    regions=tuple(
        replace(region, cluster_name=name, cluster_id=number)
        for region, name, number in zip(BASE.regions, ("mesh-east", "mesh-west"), ("1", "2"), strict=True)
    ),
)
CA, REMOTE = self_signed_credential("Cilium CA").certificate, self_signed_credential("remote").certificate
ADDRESSES = (IPv4Address("10.1.1.10"), IPv4Address("10.1.1.11"))
ALIASES = [{"ip": str(address), "hostnames": ["mesh-west.mesh.cilium.io"]} for address in ADDRESSES]
LOCAL = """endpoints:
- https://clustermesh-apiserver.kube-system.svc:2379
trusted-ca-file: /var/lib/cilium/clustermesh/local-etcd-client-ca.crt
key-file: /var/lib/cilium/clustermesh/local-etcd-client.key
cert-file: /var/lib/cilium/clustermesh/local-etcd-client.crt
"""
FILES = {
    "common-etcd-client-ca.crt": CA,
    "common-etcd-client.crt": REMOTE,
    "common-etcd-client.key": "",
    "local-etcd-client-ca.crt": CA,
    "local-etcd-client.crt": self_signed_credential("local-mesh-east").certificate,
    "local-etcd-client.key": "",
    "mesh-west": LOCAL,
}
MOUNTED = "".join(f"\x1d{name}\n{text}" for name, text in FILES.items())


def serial(pem):
    digits = f"{x509.load_pem_x509_certificate(pem.encode()).serial_number:x}"
    return ":".join(digits[start : start + 2] for start in range(0, len(digits), 2))


def report(client=REMOTE, ca=CA, resolved="❌ Cannot resolve hostname: no such host"):
    return f"""Found 1 cluster configurations

Cluster "mesh-west":
📄 Configuration path: /var/lib/cilium/clustermesh/mesh-west

🔌 Endpoints:
   - https://mesh-west.mesh.cilium.io:32380
     {resolved}

🔑 Digital certificates:
   ✅ TLS Root CA certificates:
      - Serial number:       {serial(ca)}
   ✅ TLS client certificates:
      - Serial number:       {serial(client)}
"""


def link(**fields):
    return {"name": "mesh-west", "connected": True, "ready": True, **fields}


def apiserver_pod(aliases=ALIASES):
    labels = {"k8s-app": "clustermesh-apiserver"}
    spec = {"nodeName": "e1", "containers": [{"name": "kvstoremesh"}], "hostAliases": aliases}
    metadata = {"namespace": "kube-system", "name": "clustermesh-apiserver-1", "labels": labels}
    return {"metadata": metadata, "spec": spec, "status": {"phase": "Running"}}


def kvstoremesh(output):
    """Return a fake `kvstoremesh-dbg` with this troubleshoot output."""
    return lambda command: json.dumps([link()]) if "status" in command else output


@pytest.fixture
def make_cached_mesh(make_mesh, make_cluster, fake_clock):
    """Return a factory for a mesh whose first cluster runs KVStoreMesh."""

    def build(output, pod=None, **outputs):
        collections = {"/api/v1/pods": [cilium_pod(), pod or apiserver_pod()], "/api/v1/services": []}
        agents = framed(
            status=command_output(
                json.dumps(STATUS | {"cluster-mesh": {"clusters": [link(config={"kvstoremesh": True})]}}),
            ),
            nodes=command_output(NODES),
            identities=command_output("[]"),
            health=command_output('{"nodes": []}'),
            clock=command_output("0"),
            troubleshoot=command_output(report()),
            settings=command_output(MOUNTED),
            **outputs,
        )
        by_pod = {"cilium-e1": agents, "clustermesh-apiserver-1": output}
        mesh = make_mesh(make_cluster(EAST, collections, exec_outputs=by_pod))
        mesh.fleet = replace(mesh.fleet, plan=PLAN)
        return mesh

    return build


def test_uses_kvstoremesh_endpoints(make_cached_mesh):
    denied = command_output(code=1, error="etcdserver: permission denied")
    kvstore_outputs = {
        "setup": command_output(),
        "read": command_output("x => y"),
        "write": denied,
        "state": command_output("{}"),
        "cache": denied,
        "config": denied,
        "cleanup": command_output(),
    }
    mesh = make_cached_mesh(kvstoremesh(report()), **{f"0.{name}": output for name, output in kvstore_outputs.items()})
    facts = observe_federation(mesh, NO_PROBES)
    (setting,) = facts.settings
    assert (setting.remote, setting.host, setting.port) == ("mesh-west", "mesh-west.mesh.cilium.io", 32380)
    assert (setting.addresses, setting.credentials) == (ADDRESSES, ("ca", "certificate", "key"))
    assert [(remote.node, remote.remote, remote.cached) for remote in facts.remotes] == [
        ("e1", "mesh-west", True),
        (None, "mesh-west", False),
    ]
    assert [(trial.region, trial.access, trial.allowed) for trial in facts.trials] == [
        (WEST, AccessKind.READ, True),
        (WEST, AccessKind.WRITE, False),
    ]


def test_unreachable_kvstoremesh_is_gap(make_cached_mesh):
    facts = observe_federation(make_cached_mesh(PodGone("container not found")), NO_PROBES)
    assert (facts.settings, facts.trials, len(facts.remotes)) == ((), (), 1)
    (gap,) = (gap for gap in facts.gaps if "KVStoreMesh" in gap.subject)
    assert (gap.region, gap.error) == (EAST, "container not found")
    assert {"settings", "remotes", "trials"} <= set(gap.parts)


def kvstore_clients(mesh):
    return observe_kvstore_clients(mesh, read_settings(agent(), MOUNTED), {EAST: read_files(MOUNTED)})


def test_truncated_report_is_gap(make_cached_mesh):
    (gap,) = kvstore_clients(make_cached_mesh(kvstoremesh(report().splitlines()[0]))).gaps
    assert "troubleshoot: unrecognized output" in gap.error
    (gap,) = kvstore_clients(make_cached_mesh(kvstoremesh("Found 0 cluster configurations"))).gaps
    assert "does not report on mesh-west" in gap.error


def test_detects_cache_in_external_etcd(make_cached_mesh):
    external = MOUNTED.replace("clustermesh-apiserver.kube-system.svc:2379", "etcd.example.org:2379")
    settings = read_settings(agent(), external)
    (setting,) = observe_kvstore_clients(
        make_cached_mesh(kvstoremesh(report())), settings, {}, {(EAST, "mesh-west")}
    ).settings
    assert setting.fact.addresses == ADDRESSES


def test_uses_resolved_addresses(make_cached_mesh):
    output = report(resolved="✅ Hostname resolved to: 203.0.113.7")
    (setting,) = kvstore_clients(make_cached_mesh(kvstoremesh(output), apiserver_pod(aliases=[]))).settings
    assert setting.fact.addresses == (IPv4Address("203.0.113.7"),)


def test_certificates_unavailable_to_agents(make_cached_mesh):
    other = self_signed_credential("other").certificate
    (setting,) = kvstore_clients(make_cached_mesh(kvstoremesh(report(client=other, ca=other)))).settings
    assert setting.fact.credentials == ("ca", "certificate", "key")
    assert (setting.file, setting.content) == ("", "")
    # Only the CA's serial number is known, so the result is unknown rather than invalid.
    assert verify_kvstore_certificate(WEST, setting, {"certificate": "AAAA"}).verified is None


def test_temporary_etcd_config_is_removed(make_cached_mesh, make_cluster, tmp_path, monkeypatch):
    tool = tmp_path / "cilium-dbg"
    tool.write_text('#!/bin/sh\nfor last; do :; done\ncat "${last#etcd.config=}"\n')
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    (setting,) = kvstore_clients(make_cached_mesh(kvstoremesh(report()))).settings
    commands = with_config_file(setting, {"read": read_command(setting)})
    config = json.loads(query_agent(make_cluster(EAST), agent(), commands)["read"].text)
    assert config["endpoints"] == [f"https://{ADDRESSES[0]}:32380"]
    assert config["key-file"] == "/var/lib/cilium/clustermesh/common-etcd-client.key"
    assert not Path(setting.file).exists()


def test_etcd_client_has_the_one_address_that_was_reached(make_cached_mesh):
    output = report(resolved=f"✅ TCP connection successfully established to {ADDRESSES[1]}:32380")
    (setting,) = kvstore_clients(make_cached_mesh(kvstoremesh(output))).settings
    assert json.loads(setting.content)["endpoints"] == [f"https://{ADDRESSES[1]}:32380"]


@pytest.mark.parametrize(("failures", "error"), [(1, ""), (2, "Failed to establish connection")])
def test_new_connection_must_fail_twice(make_cached_mesh, failures, error):
    failed = report(resolved="") + "⚙️ Etcd client:\n   ❌ Failed to establish connection\n"
    outputs = iter([*[failed] * failures, report()])
    mesh = make_cached_mesh(lambda command: kvstoremesh(next(outputs) if "troubleshoot" in command else "")(command))
    assert [entry[2] for entry in kvstore_clients(mesh).remotes] == [error]


SLOW_VERSION = "Failed to retrieve GET /version answer: read tcp 10.0.0.1:40000->10.0.0.2:2379: i/o timeout"
SLOW, REFUSED = "Failed to retrieve key from etcd: context deadline exceeded", "Failed to establish connection"


@pytest.mark.parametrize(
    ("attempts", "cancelled", "errors"),
    [
        pytest.param([("", "")], False, ["", ""], id="idle"),
        pytest.param([(SLOW, SLOW), (SLOW, ""), (SLOW, SLOW), ("", SLOW)], False, ["", ""], id="busy"),
        pytest.param([(SLOW_VERSION, "")] * 2 + [("", "")], False, ["", ""], id="version-request"),
        pytest.param([(SLOW, ""), (REFUSED, ""), ("", "")], False, ["", ""], id="refused-once"),
        pytest.param([(SLOW, ""), (REFUSED, ""), (REFUSED, "")], False, [REFUSED, ""], id="refused-twice"),
        pytest.param([(REFUSED, SLOW)] * 2 + [("", "")], False, [REFUSED, ""], id="failure-is-kept"),
        pytest.param([(REFUSED, SLOW)] * 2 + [()] * 25, False, [REFUSED, SLOW], id="later-output-truncated"),
        pytest.param([(REFUSED, "")] + [(SLOW, "")] * 26, False, [SLOW, ""], id="slow-for-two-minutes"),
        pytest.param([(SLOW, "")] * 2, True, [SLOW, ""], id="interrupted"),
    ],
)
def test_read_timeout_is_repeated_until_each_kvstore_has_a_result(fake_clock, attempts, cancelled, errors):
    """Beside the other probes, an agent of Cilium 1.19.4 timed out twice on a healthy kvstore, also with 20 s."""
    names, remaining = ("north", "west"), list(attempts)

    def run(_timeout, _option):
        text = "Found 2 cluster configurations\n"
        for name, error in zip(names, remaining.pop(0), strict=False):
            text += f'Cluster "{name}":\n⚙️ Etcd client:\n' + (error and f"   ❌ {error}\n")
        return CliOutput(0, text, "")

    assert [
        diagnostic.error for diagnostic in troubleshoot(SimpleNamespace(cancelled=cancelled), run, names).values()
    ] == errors
    assert not remaining
