"""Clusters whose agents read copies of the others' stores: the ways there are those of their KVStoreMesh."""

import json
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

import pytest
from cryptography import x509

from analysis.core.plan import Cni, Encapsulation
from analysis.facts import Access
from kube.errors import PodGone
from lab.topology import aws_calico
from probes.observers.cilium.api import ask_agent
from probes.observers.cilium.federation import observe_federation
from probes.observers.cilium.kvstore import read_question, shown_certificate, with_settings
from probes.observers.cilium.kvstoremesh import observe_readers
from probes.observers.cilium.settings import read_files, read_settings
from probes.observers.tls.handshakes import throwaway_credential
from tests.unit.probes.observers.cilium.test_observers import (
    EAST,
    NO_PROBES,
    NODES,
    STATUS,
    WEST,
    agent,
    answer,
    cilium_pod,
    told,
)

BASE = aws_calico("unit", regions=2).plan
PLAN = replace(
    BASE,
    cni=Cni.CILIUM_CLUSTERMESH,
    encapsulation=Encapsulation.VXLAN,
    regions=tuple(
        replace(region, cluster_name=name, cluster_id=number)
        for region, name, number in zip(BASE.regions, ("mesh-east", "mesh-west"), ("1", "2"), strict=True)
    ),
)
AUTHORITY, REMOTE = throwaway_credential("Cilium CA").certificate, throwaway_credential("remote").certificate
ADDRESSES = (IPv4Address("10.1.1.10"), IPv4Address("10.1.1.11"))
ALIASES = [{"ip": str(address), "hostnames": ["mesh-west.mesh.cilium.io"]} for address in ADDRESSES]
LOCAL = """endpoints:
- https://clustermesh-apiserver.kube-system.svc:2379
trusted-ca-file: /var/lib/cilium/clustermesh/local-etcd-client-ca.crt
key-file: /var/lib/cilium/clustermesh/local-etcd-client.key
cert-file: /var/lib/cilium/clustermesh/local-etcd-client.crt
"""
FILES = {
    "common-etcd-client-ca.crt": AUTHORITY,
    "common-etcd-client.crt": REMOTE,
    "common-etcd-client.key": "",
    "local-etcd-client-ca.crt": AUTHORITY,
    "local-etcd-client.crt": throwaway_credential("local-mesh-east").certificate,
    "local-etcd-client.key": "",
    "mesh-west": LOCAL,
}
MOUNTED = "".join(f"\x1d{name}\n{text}" for name, text in FILES.items())


def serial(pem):
    digits = f"{x509.load_pem_x509_certificate(pem.encode()).serial_number:x}"
    return ":".join(digits[start : start + 2] for start in range(0, len(digits), 2))


def report(own=REMOTE, authority=AUTHORITY, resolved="❌ Cannot resolve hostname: no such host"):
    return f"""Found 1 cluster configurations

Cluster "mesh-west":
📄 Configuration path: /var/lib/cilium/clustermesh/mesh-west

🔌 Endpoints:
   - https://mesh-west.mesh.cilium.io:32380
     {resolved}

🔑 Digital certificates:
   ✅ TLS Root CA certificates:
      - Serial number:       {serial(authority)}
   ✅ TLS client certificates:
      - Serial number:       {serial(own)}
"""


def link(**more):
    return {"name": "mesh-west", "connected": True, "ready": True, **more}


def store_pod(aliases=ALIASES):
    labels = {"k8s-app": "clustermesh-apiserver"}
    spec = {"nodeName": "e1", "containers": [{"name": "kvstoremesh"}], "hostAliases": aliases}
    metadata = {"namespace": "kube-system", "name": "clustermesh-apiserver-1", "labels": labels}
    return {"metadata": metadata, "spec": spec, "status": {"phase": "Running"}}


def kvstoremesh(says):
    """What the command in its container prints."""
    return lambda command: json.dumps([link()]) if "status" in command else says


@pytest.fixture
def make(make_mesh, make_cluster):
    """A mesh whose first cluster has this KVStoreMesh."""

    def made(says, pod=None, **answers):
        collections = {"/api/v1/pods": [cilium_pod(), pod or store_pod()], "/api/v1/services": []}
        agents = told(
            status=answer(
                json.dumps(STATUS | {"cluster-mesh": {"clusters": [link(config={"kvstoremesh": True})]}}),
            ),
            nodes=answer(NODES),
            identities=answer("[]"),
            health=answer('{"nodes": []}'),
            settings=answer(MOUNTED),
            **answers,
        )
        spoken = {"cilium-e1": agents, "clustermesh-apiserver-1": says}
        mesh = make_mesh(make_cluster(EAST, collections, told=spoken))
        mesh.fleet = replace(mesh.fleet, plan=PLAN)
        return mesh

    return made


def test_stores_are_where_kvstoremesh_finds_them(make):
    denied = answer(code=1, error="etcdserver: permission denied")
    of_store = {
        "made": answer(),
        "read": answer("x => y"),
        "write": denied,
        "state": answer("{}"),
        "cache": denied,
        "config": denied,
        "removed": answer(),
    }
    mesh = make(kvstoremesh(report()), **{f"0.{name}": each for name, each in of_store.items()})
    seen = observe_federation(mesh, NO_PROBES)
    (setting,) = seen.settings
    assert (setting.remote, setting.host, setting.port) == ("mesh-west", "mesh-west.mesh.cilium.io", 32380)
    assert (setting.addresses, setting.credentials) == (ADDRESSES, ("ca", "certificate", "key"))
    assert len(setting.trusted) == 1
    assert [(one.node, one.remote, one.cached) for one in seen.remotes] == [
        ("e1", "mesh-west", True),
        (None, "mesh-west", False),
    ]
    assert [(one.region, one.access, one.allowed) for one in seen.trials] == [
        (WEST, Access.READ, True),
        (WEST, Access.WRITE, False),
    ]


def test_without_its_word_nothing_is_said_of_the_stores(make):
    seen = observe_federation(make(PodGone("container not found")), NO_PROBES)
    assert (seen.settings, seen.trials, len(seen.remotes)) == ((), (), 1)
    (gap,) = (gap for gap in seen.gaps if "KVStoreMesh" in gap.subject)
    assert (gap.region, gap.error) == (EAST, "container not found")
    assert {"settings", "remotes", "trials"} <= set(gap.parts)


def readers(mesh):
    return observe_readers(mesh, read_settings(agent(), MOUNTED), {EAST: read_files(MOUNTED)})


def test_a_truncated_report_is_a_gap(make):
    (gap,) = readers(make(kvstoremesh(report().splitlines()[0]))).gaps
    assert "troubleshoot: not understood" in gap.error
    (gap,) = readers(make(kvstoremesh("Found 0 cluster configurations"))).gaps
    assert "does not report on mesh-west" in gap.error


def test_copies_in_an_etcd_of_one_s_own_are_known_by_what_agents_say(make):
    elsewhere = MOUNTED.replace("clustermesh-apiserver.kube-system.svc:2379", "etcd.example.org:2379")
    settings = read_settings(agent(), elsewhere)
    (setting,) = observe_readers(make(kvstoremesh(report())), settings, {}, {(EAST, "mesh-west")}).settings
    assert setting.fact.addresses == ADDRESSES


def test_names_that_dns_knows_have_the_addresses_that_it_gave(make):
    told_by = report(resolved="✅ Hostname resolved to: 203.0.113.7")
    (setting,) = readers(make(kvstoremesh(told_by), store_pod(aliases=[]))).settings
    assert setting.fact.addresses == (IPv4Address("203.0.113.7"),)


def test_certificates_of_kvstoremesh_alone_are_in_no_agent_s_hands(make):
    other = throwaway_credential("other").certificate
    (setting,) = readers(make(kvstoremesh(report(own=other, authority=other)))).settings
    assert setting.fact.credentials == ("ca", "certificate", "key")
    assert (setting.file, setting.content) == ("", "")
    # Nobody can verify by an authority that is known by its number alone: that is no bad certificate.
    assert shown_certificate(WEST, setting, {"certificate": "AAAA"}).verified is None


def test_an_agent_has_the_way_to_the_store_for_as_long_as_it_is_asked(make, make_cluster, tmp_path, monkeypatch):
    tool = tmp_path / "cilium-dbg"
    tool.write_text('#!/bin/sh\nfor last; do :; done\ncat "${last#etcd.config=}"\n')
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    (setting,) = readers(make(kvstoremesh(report()))).settings
    questions = with_settings(setting, {"read": read_question(setting)})
    config = json.loads(ask_agent(make_cluster(EAST), agent(), questions)["read"].text)
    assert config["endpoints"] == [f"https://{address}:32380" for address in ADDRESSES]
    assert config["key-file"] == "/var/lib/cilium/clustermesh/common-etcd-client.key"
    assert not Path(setting.file).exists()
