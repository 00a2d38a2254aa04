"""The Cilium observers convert agent output, objects and kvstore responses to facts and gaps."""

import base64
import json
import os
import secrets
import subprocess
from dataclasses import replace
from datetime import timedelta
from io import StringIO
from ipaddress import IPv4Address, IPv4Network
from types import SimpleNamespace

import pytest

from meshproof.analysis.parsers.cilium import ListedService, parse_ipcache, parse_status
from meshproof.kube.errors import ExecFailed, PodGone, ProbeError
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    AccessKind,
    CredentialKind,
    FibRoute,
    KnownNode,
    LoadBalancingTrial,
    NetworkDevice,
    PolicyEndpoint,
)
from meshproof.probes.observers.cilium.addressing import read_blocks, read_pools
from meshproof.probes.observers.cilium.api import CliOutput, find_agent, list_agents, query_agent, split_outputs
from meshproof.probes.observers.cilium.components import read_datapath
from meshproof.probes.observers.cilium.federation import COMMANDS, observe_federation, unsynced_clusters
from meshproof.probes.observers.cilium.forwarding import effective_routes, map_commands, read_tunnels
from meshproof.probes.observers.cilium.kvstore import (
    classify_access,
    verify_kvstore_certificate,
    write_and_list_commands,
)
from meshproof.probes.observers.cilium.services import GLOBAL, global_services, observe_services
from meshproof.probes.observers.cilium.settings import read_settings
from meshproof.probes.observers.control_plane import global_service
from meshproof.probes.observers.control_plane.global_service import (
    create_global_service,
    delete_global_service,
    probe_global_service,
)
from meshproof.probes.observers.observer import observe
from meshproof.probes.observers.policy.remote_endpoints import read_identities
from meshproof.probes.observers.tls.certificates import self_signed_credential
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.scenarios.control_plane_outage import in_ipcache
from meshproof.scenarios.global_service import GlobalServiceScenario
from meshproof.storage.run_log import log_to_stream
from tests.topologies import aws_calico, vary

NO_PROBES = ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", ())
CONFIG = "/api/v1/namespaces/kube-system/configmaps/cilium-config"
EAST, WEST = "us-east-1", "us-east-2"
PLAN = vary(aws_calico("unit", regions=2).plan, cni=Cni.CILIUM_CLUSTERMESH, encapsulation=Encapsulation.VXLAN)
NODES = json.dumps(
    [
        {"name": f"mesh-east/{node}", "primary-address": {"ipv4": {"ip": address, "alloc-range": cidr}}}
        for node, address, cidr in (("e1", "10.0.1.10", "192.168.0.0/26"), ("w1", "10.1.1.10", "192.168.64.0/26"))
    ]
)


def cilium_pod(node="e1", aliases=()):
    metadata = {"namespace": "kube-system", "name": f"cilium-{node}", "labels": {"k8s-app": "cilium"}}
    spec = {"nodeName": node, "containers": [{"name": "cilium-agent", "image": "quay.io/cilium/cilium:v1.16.5"}]}
    return {"metadata": metadata, "spec": {**spec, "hostAliases": list(aliases)}, "status": {"phase": "Running"}}


def agent(node="e1", aliases=()):
    return AgentPod(EAST, node, cilium_pod(node, aliases))


def command_output(text="", code=0, error=""):
    return CliOutput(code, text, error)


def framed(**outputs):
    """Frame command outputs as a batched exec prints them."""
    return "".join(f"\x1e{name}\n{item.text}\n\x1e={item.exit_code} {item.error}\n" for name, item in outputs.items())


@pytest.fixture
def cilium_mesh(make_mesh):
    def make(*clusters):
        mesh = make_mesh(*clusters)
        mesh.fleet = replace(mesh.fleet, plan=PLAN)
        return mesh

    return make


# --- exec -------------------------------------------------------------------------------------------------------------


def test_accepted_write_counts_even_if_the_key_cannot_be_deleted(tmp_path):
    cli = tmp_path / "cilium"
    cli.write_text('#!/bin/sh\n[ "$2" = set ]\n')
    cli.chmod(0o755)
    command = write_and_list_commands(SimpleNamespace(file="etcd.yaml"), "key", counted=False)["write"]
    done = subprocess.run(["sh", "-c", f"cilium={cli}; {command}"], capture_output=True, text=True)
    assert classify_access(command_output(done.stdout, done.returncode)) == (
        True,
        "succeeded, but could not delete key",
    )


def test_splits_batched_output():
    outputs = split_outputs(
        framed(a=command_output('{"x": 1}\n'), b=command_output(code=1, error="Error: no\nsuch thing"))
    )
    assert json.loads(outputs["a"].text) == {"x": 1}
    assert (outputs["b"].exit_code, outputs["b"].summary) == (1, "Error: no such thing")


# --- addressing -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("settings", "encapsulation", "mode"),
    [
        ({"routing-mode": "tunnel", "tunnel-protocol": "geneve"}, "geneve", "always"),
        ({}, "vxlan", "always"),
        ({"routing-mode": "native"}, "none", "never"),
        ({"tunnel": "disabled"}, "none", "never"),
    ],
)
def test_reads_pools(settings, encapsulation, mode):
    config = {"cluster-pool-ipv4-cidr": "10.10.0.0/16 10.20.0.0/16", "cluster-pool-ipv4-mask-size": "25", **settings}
    first, second = read_pools(EAST, config)
    assert (first.cidr, second.cidr) == (IPv4Network("10.10.0.0/16"), IPv4Network("10.20.0.0/16"))
    assert (first.block_size, first.nat_outgoing) == (25, True)
    assert (first.encapsulation, first.encapsulation_mode) == (encapsulation, mode)


def test_reads_blocks_with_used_addresses():
    node = {
        "metadata": {"name": "e1"},
        "spec": {
            "addresses": [{"type": "InternalIP", "ip": "10.1.1.4"}, {"type": "CiliumInternalIP", "ip": "10.10.0.1"}],
            "ipam": {"podCIDRs": ["10.10.0.0/24"]},
        },
        "status": {"ipam": {"operator-status": {"error": "no CIDR left"}}},
    }
    endpoints = [
        {"metadata": {"name": "a"}, "status": {"networking": {"addressing": [{"ipv4": text}]}}}
        for text in ("10.10.0.7", "10.42.0.7")
    ]
    (block,) = read_blocks(EAST, [node], endpoints)
    assert (block.cidr, block.node, block.confirmed) == (IPv4Network("10.10.0.0/24"), "e1", False)
    assert block.addresses == (IPv4Address("10.10.0.1"), IPv4Address("10.10.0.7"))


def test_failed_list_keeps_other_facts(cilium_mesh, make_cluster):
    cluster = make_cluster(EAST, {CONFIG: {"data": {"cluster-pool-ipv4-cidr": "10.10.0.0/16"}}})
    facts = observe("addressing", cilium_mesh(cluster), NO_PROBES)
    assert [pool.cidr for pool in facts.pools] == [IPv4Network("10.10.0.0/16")]
    assert [gap.subject for gap in facts.gaps] == ["ciliumnodes", "ciliumendpoints"]


def test_unsupported_ipam_mode_is_named(cilium_mesh, make_cluster):
    lists = {f"/apis/cilium.io/v2/{plural}": [] for plural in ("ciliumnodes", "ciliumendpoints")}
    cluster = make_cluster(EAST, {CONFIG: {"data": {"ipam": "delegated-plugin"}}, **lists})
    (gap,) = observe("addressing", cilium_mesh(cluster), NO_PROBES).gaps
    assert gap.error == "the IPAM mode delegated-plugin is not supported"


# --- forwarding -------------------------------------------------------------------------------------------------------


def maps(tunnels='{"192.168.64.0": ["10.1.1.10:0"]}', ipcache=None, no_tunnel_map=False):
    return {
        "nodes": command_output(NODES),
        "tunnels": command_output(code=1, error='unknown command "tunnel list"')
        if no_tunnel_map
        else command_output(tunnels),
        "ipcache": command_output("\n".join(["IP PREFIX/ADDRESS IDENTITY", *map(" ".join, (ipcache or {}).items())])),
    }


def entry(tunnel, identity=2):
    return f"identity={identity} encryptkey=0 tunnelendpoint={tunnel} flags=hastunnel"


def test_tunnel_map_uses_node_prefix_lengths():
    assert read_tunnels(PLAN, maps()) == {IPv4Network("192.168.64.0/26"): IPv4Address("10.1.1.10")}


def test_falls_back_to_ipcache():
    ipcache = {"192.168.64.0/26": entry("10.1.1.10"), "192.168.64.9/32": entry("10.1.1.10", 131912)}
    assert read_tunnels(PLAN, maps(ipcache=ipcache, no_tunnel_map=True)) == {
        IPv4Network("192.168.64.0/26"): IPv4Address("10.1.1.10")
    }


def test_removed_tunnel_command_is_not_an_error():
    usage = "Error: unknown shorthand flag: 'o' in -o\nUsage:\n  cilium-dbg bpf [command]\n" + 400 * " "
    assert read_tunnels(PLAN, maps() | {"tunnels": command_output(code=1, error=usage)}) == {}
    with pytest.raises(ExecFailed, match="not reachable"):
        read_tunnels(PLAN, maps() | {"tunnels": command_output(code=1, error="Error: the agent is not reachable")})


def test_ipcache_override_becomes_host_route():
    ipcache = {"192.168.64.9/32": entry("10.1.1.99", 131912)}
    result = read_tunnels(PLAN, maps(ipcache=ipcache))
    assert result[IPv4Network("192.168.64.9/32")] == IPv4Address("10.1.1.99")


def test_stale_block_has_planned_length():
    result = read_tunnels(PLAN, maps(tunnels='{"192.168.64.192": ["10.1.1.12:0"]}'))
    assert result == {IPv4Network("192.168.64.192/26"): IPv4Address("10.1.1.12")}


def kernel_route(prefix, gateway, device):
    hop = (IPv4Address(gateway) if gateway else None, device)
    return FibRoute(EAST, "e1", IPv4Network(prefix), "unicast", "kernel", (hop,))


def test_bpf_maps_replace_kernel_routes():
    kernel = [
        kernel_route("192.168.0.0/26", "192.168.0.1", "cilium_host"),
        kernel_route("192.168.64.0/26", "192.168.0.1", "cilium_host"),
        kernel_route("192.168.64.64/26", "192.168.0.1", "cilium_host"),
        kernel_route("192.168.64.128/26", "10.0.1.1", "eth0"),
    ]
    tunnels = {IPv4Network("192.168.64.0/26"): IPv4Address("10.1.1.10")}
    routes = {str(route.prefix): route for route in effective_routes(PLAN, agent(), kernel, tunnels)}
    assert set(routes) == {"192.168.0.0/26", "192.168.64.0/26", "192.168.64.128/26"}
    assert routes["192.168.64.0/26"].gateways == ((IPv4Address("10.1.1.10"), "cilium_vxlan"),)
    assert routes["192.168.64.0/26"].tunnel_endpoints == (IPv4Address("10.1.1.10"),)


def test_unreadable_maps_are_gap(cilium_mesh, make_cluster):
    cluster = make_cluster(EAST, {"/api/v1/pods": [cilium_pod()]}, exec_outputs={"cilium-e1": PodGone("pod deleted")})
    facts = observe("forwarding", cilium_mesh(cluster), NO_PROBES)
    assert facts.routes == ()
    assert ("node e1: tunnel map", "pod deleted") in [(gap.subject, gap.error) for gap in facts.gaps]


# --- configuration and components -------------------------------------------------------------------------------------

STATUS = {
    "cilium": {"state": "Ok", "msg": "1.16.5 (v1.16.5)"},
    "cluster": {"self": "mesh-east/e1"},
    "identity-range": {"min-identity": 131072, "max-identity": 196607},
    "masquerading": {"enabled": True, "enabledProtocols": {"ipv4": True}},
}


def test_reports_configured_and_running_identity(cilium_mesh, make_cluster):
    collections = {
        CONFIG: {"data": {"cluster-id": "1", "cluster-name": "mesh-east"}},
        "/api/v1/pods": [cilium_pod()],
        "/api/v1/services": [],
    }
    cluster = make_cluster(
        EAST, collections, exec_outputs={"cilium-e1": framed(status=command_output(json.dumps(STATUS)))}
    )
    facts = observe("configuration", cilium_mesh(cluster), NO_PROBES)
    assert [(identity.cluster_id, identity.cluster_name) for identity in facts.identities] == [
        (1, "mesh-east"),
        (2, "mesh-east"),
    ]


def test_falls_back_to_next_agent(cilium_mesh, make_cluster):
    collections = {CONFIG: {"data": {"cluster-id": "1"}}, "/api/v1/pods": [cilium_pod("e1"), cilium_pod("e2")]}
    healthy = framed(status=command_output(json.dumps(STATUS)))
    for others, ids in ((healthy, [1, 2]), (PodGone("pod deleted"), [])):
        cluster = make_cluster(
            EAST, collections, exec_outputs={"cilium-e1": PodGone("pod deleted"), "cilium-e2": others}
        )
        facts = observe("configuration", cilium_mesh(cluster), NO_PROBES)
        assert [identity.cluster_id for identity in facts.identities] == ids


def test_missing_workload_and_unhealthy_agent(cilium_mesh, make_cluster):
    apps = "/apis/apps/v1/namespaces/kube-system"
    containers = [
        {"name": "etcd", "image": "q/etcd:v3.5.1"},
        {"name": "apiserver", "image": "q/clustermesh-apiserver:v1.16.5"},
    ]
    deployment = {
        "spec": {"replicas": 2, "template": {"spec": {"containers": containers}}},
        "status": {"readyReplicas": 1},
    }
    collections = {
        CONFIG: {"data": {}},
        "/api/v1/pods": [cilium_pod()],
        f"{apps}/deployments/clustermesh-apiserver": {"metadata": {"name": "clustermesh-apiserver"}, **deployment},
    }
    failure = STATUS | {"cilium": {"state": "Failure", "msg": "Kubernetes service is not ready"}}
    cluster = make_cluster(
        EAST, collections, exec_outputs={"cilium-e1": framed(status=command_output(json.dumps(failure)))}
    )
    facts = {
        component.name: component for component in observe("components", cilium_mesh(cluster), NO_PROBES).components
    }
    assert (facts["cilium"].healthy, facts["cilium"].desired) == (False, 0)
    assert (facts["clustermesh-apiserver"].desired, facts["clustermesh-apiserver"].ready) == (2, 1)
    assert facts["clustermesh-apiserver"].version == "v1.16.5"
    agent = facts["cilium-agent"]
    assert (agent.node, agent.healthy, agent.version) == ("e1", False, "1.16.5")


def test_reads_datapath():
    def link(name, kind="", up=True, **fields):
        return NetworkDevice(EAST, "e1", name, kind, 1500, up, **fields)

    tunnel = link("cilium_vxlan", "vxlan", port=8473, vni=0)
    links = [tunnel, link("cni0"), link("tunl0", "ipip", up=False), link("eth0")]
    old = read_datapath(agent(), parse_status(json.dumps(STATUS)), {"tunnel-protocol": "vxlan"}, links)
    assert (old.routing, old.encapsulation, old.port, old.vni) == ("tunnel", "vxlan", 8473, None)
    assert old.foreign_devices == ("cni0",)
    assert old.masquerades is True


# --- federation -------------------------------------------------------------------------------------------------------

ALIASES = ({"ip": "10.1.1.10", "hostnames": ["mesh-west.mesh.cilium.io"]},)
YAML = """endpoints:
- https://mesh-west.mesh.cilium.io:32380
trusted-ca-file: '/var/lib/cilium/clustermesh/common-etcd-client-ca.crt'
key-file: '/var/lib/cilium/clustermesh/common-etcd-client.key'
cert-file: '/var/lib/cilium/clustermesh/common-etcd-client.crt'
"""


def settings_files(ca):
    files = {"common-etcd-client-ca.crt": ca, "common-etcd-client.key": "", "mesh-west": YAML}
    return "".join(f"\x1d{name}\n{text}" for name, text in files.items())


def test_reads_endpoint_and_credentials():
    (setting,) = read_settings(agent(aliases=ALIASES), settings_files(self_signed_credential("ca").certificate))
    fact = setting.fact
    assert (fact.remote, fact.host, fact.port) == ("mesh-west", "mesh-west.mesh.cilium.io", 32380)
    assert fact.addresses == (IPv4Address("10.1.1.10"),)
    assert fact.credentials == ("ca", "key")


def test_verifies_kvstore_certificate():
    server, other = self_signed_credential("mesh-west.mesh.cilium.io"), self_signed_credential("other")
    handshake = {"certificate": base64.b64encode(der(server.certificate)).decode()}
    (trusting,) = read_settings(agent(aliases=ALIASES), settings_files(server.certificate))
    (distrusting,) = read_settings(agent(aliases=ALIASES), settings_files(other.certificate))
    assert verify_kvstore_certificate(WEST, trusting, handshake).verified is True
    assert "not signed by any of 1 trusted CAs" in verify_kvstore_certificate(WEST, distrusting, handshake).problem
    untrusted = {"certificate": base64.b64encode(der(other.certificate)).decode()}
    assert "not valid for mesh-west.mesh.cilium.io" in verify_kvstore_certificate(WEST, trusting, untrusted).problem
    assert verify_kvstore_certificate(WEST, trusting, {"detail": "hung up"}).verified is None


@pytest.mark.parametrize(
    ("clusters", "lost"), [(("ready", "synced"), set()), (("ready",), {"mesh-west"}), ((), {"mesh-west"})]
)
def test_unsynced_clusters(make_cluster, clusters, lost):
    kinds = dict.fromkeys(("nodes", "endpoints", "identities", "services"), "synced" in clusters)
    west = {"name": "mesh-west", "connected": True, "ready": "ready" in clusters, "synced": kinds}
    status = command_output(json.dumps(STATUS | {"cluster-mesh": {"clusters": [west]}}))
    cluster = make_cluster(EAST, {"/api/v1/pods": [cilium_pod()]}, exec_outputs={"cilium-e1": framed(status=status)})
    assert unsynced_clusters(cluster, ProbePod(EAST, "e1", "meshproof", "probe", on_host=True)) == lost


def test_finds_agent_by_field_selector(make_cluster):
    """Listing all agents for each node would be quadratic."""
    cluster = make_cluster(EAST, {"/api/v1/pods": [cilium_pod("e1"), cilium_pod("e2")]})
    assert [result.node for result in list_agents(cluster, "e2")] == ["e2"]
    assert find_agent(cluster, "e2").pod["metadata"]["name"] == "cilium-e2"
    with pytest.raises(PodGone, match="no running cilium pod on node e3"):
        find_agent(cluster, "e3")


IPCACHE = """
IP PREFIX/ADDRESS   IDENTITY
10.1.2.3/32         identity=66236 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>
10.1.2.33/32        identity=66236 encryptkey=0 tunnelendpoint=0.0.0.0 flags=<none>
10.2.0.0/24         identity=2 encryptkey=0 tunnelendpoint=10.1.1.10 flags=hastunnel
10.2.0.9/32         identity=131912 encryptkey=0 tunnelendpoint=10.1.1.10 flags=hastunnel
10.2.0.10/32        identity=131912 encryptkey=0 tunnelendpoint=10.1.1.10 flags=hastunnel
10.2.0.11/32        identity=131912 encryptkey=0 tunnelendpoint=10.1.1.12 flags=hastunnel
10.2.0.73/32        identity=131912 encryptkey=0 tunnelendpoint=10.1.1.10 flags=hastunnel
fd00:10:2::9/128    identity=131912 encryptkey=0 tunnelendpoint=10.1.1.10 flags=hastunnel
""".lstrip()


@pytest.fixture
def run_in_shell(make_cluster, tmp_path, monkeypatch):
    """Run commands in a local shell against a fake `cilium-dbg` that prints IPCACHE, or an error if `fail` is set."""
    tool, observer = tmp_path / "cilium-dbg", ProbePod(EAST, "e1", "meshproof", "probe", on_host=False)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    def run(condition, *, fail=False):
        (tmp_path / "ipcache").write_text(IPCACHE)
        tool.write_text("#!/bin/sh\n" + ("echo no agent >&2; exit 1" if fail else f"cat {tmp_path}/ipcache") + "\n")
        tool.chmod(0o755)
        return condition(make_cluster(EAST, {"/api/v1/pods": [cilium_pod()]}), observer)

    return run


def test_ipcache_lookup(run_in_shell):
    def has(address):
        return in_ipcache(ProbePod(EAST, "node-1", "probes", "probe", False, IPv4Address(address)))

    assert run_in_shell(has("10.1.2.3")) == (True, "")
    assert run_in_shell(has("10.2.0.9"))[0]
    assert not run_in_shell(has("10.1.2.0"))[0]
    assert not run_in_shell(has("10.2.0.0"))[0], "that is a block"
    with pytest.raises(ExecFailed, match="no agent"):
        run_in_shell(has("10.1.2.3"), fail=True)


def test_ipcache_sampled_per_block_and_endpoint(run_in_shell):
    """The total output must not grow as nodes times pods."""

    def run(cluster, observer):
        outputs = query_agent(cluster, find_agent(cluster, observer.node), {"ipcache": map_commands(PLAN)["ipcache"]})
        return [str(entry.prefix) for entry in outputs["ipcache"].read(parse_ipcache)]

    blocks_of_64 = ["10.1.2.3/32", "10.2.0.0/24", "10.2.0.10/32", "10.2.0.11/32", "10.2.0.73/32"]
    assert run_in_shell(run) == blocks_of_64


def test_ipcache_filtered_to_database_pods(cilium_mesh, make_cluster):
    scripts = []

    def respond(command):
        scripts.append(command[-1])
        endpoints = command_output("677  Disabled (Audit)  Enabled  76858  k8s:app=cockroachdb  10.1.2.3  ready")
        return framed(ipcache=command_output(IPCACHE), status=command_output(json.dumps(STATUS)), endpoints=endpoints)

    pods = [
        PolicyEndpoint(region, region, f"cockroachdb-{number}", "n", IPv4Address(address), False, ())
        for number, (region, address) in enumerate([(EAST, "10.1.2.3"), (WEST, "10.2.0.9"), (WEST, "10.2.0.99")])
    ]
    cluster = make_cluster(EAST, {"/api/v1/pods": [cilium_pod()]}, exec_outputs={"cilium-e1": respond})
    facts = read_identities(cilium_mesh(cluster), pods)
    (known,) = facts.remotes
    assert facts.audited == ((EAST, IPv4Address("10.1.2.3")),)
    assert (known.node, known.remote, known.networks) == ("e1", WEST, (IPv4Network("10.2.0.9/32"),))
    assert all(f" {pod.address}/32 " in scripts[0] for pod in pods)


def der(pem):
    return base64.b64decode("".join(line for line in pem.splitlines() if not line.startswith("-")))


@pytest.mark.parametrize(
    ("output", "allowed"),
    [
        (command_output("key => value"), True),
        (command_output(code=1, error="Error: key cilium/x is not found"), True),
        (command_output(code=1, error="Unable to set key: etcdserver: permission denied"), False),
        (command_output(code=1, error="Unable to setup kvstore: connection refused"), None),
    ],
)
def test_classifies_kvstore_errors(output, allowed):
    assert classify_access(output)[0] is allowed


def test_kvstore_access_with_agent_credentials(cilium_mesh, make_cluster):
    west = {"name": "mesh-west", "connected": True, "ready": True, "config": {"retrieved": True, "cluster-id": 2}}
    entries = {"cilium/state/nodes/v1/mesh-west/w1": {"Data": ""}}
    denied = command_output(code=1, error="etcdserver: permission denied")
    outputs = framed(
        status=command_output(json.dumps(STATUS | {"cluster-mesh": {"clusters": [west]}})),
        nodes=command_output(NODES),
        identities=command_output('[{"id": 131900, "labels": ["k8s:io.cilium.k8s.policy.cluster=mesh-west"]}]'),
        health=command_output(code=1, error="no daemon"),
        clock=command_output("0"),
        troubleshoot=command_output(code=1, error='Error: unknown command "troubleshoot" for "cilium-dbg"'),
        settings=command_output(settings_files(self_signed_credential("ca").certificate)),
        **{
            "0.read": command_output("x => y"),
            "0.write": denied,
            "0.state": command_output(json.dumps(entries)),
            "0.cache": denied,
            "0.config": denied,
        },
    )
    plan = replace(
        PLAN,
        regions=tuple(
            replace(region, cluster_name=name, cluster_id=number)
            for region, name, number in zip(PLAN.regions, ("mesh-east", "mesh-west"), ("1", "2"), strict=True)
        ),
    )
    collections = {"/api/v1/pods": [cilium_pod(aliases=ALIASES)], "/api/v1/services": []}
    mesh = cilium_mesh(make_cluster(EAST, collections, exec_outputs={"cilium-e1": outputs}))
    mesh.fleet = replace(mesh.fleet, plan=plan)
    facts = observe_federation(mesh, NO_PROBES)
    (remote,) = facts.remotes
    assert (remote.remote, remote.ready, remote.synced, remote.cluster_id) == ("mesh-west", True, False, 2)
    assert [
        (trial.region, trial.tried_from, trial.credential, trial.access, trial.allowed) for trial in facts.trials
    ] == [
        (WEST, EAST, CredentialKind.REMOTE, AccessKind.READ, True),
        (WEST, EAST, CredentialKind.REMOTE, AccessKind.WRITE, False),
    ]
    (content,) = facts.contents
    assert (content.region, content.owner, content.kind, content.entries) == (WEST, "mesh-west", "nodes", 1)
    assert [(identity.cluster, identity.identities, identity.out_of_range) for identity in facts.identities] == [
        ("mesh-west", 1, 0)
    ]
    assert [gap.subject for gap in facts.gaps] == ["node e1: node health", "connections from its nodes"]
    assert facts.balance == ()


@pytest.mark.parametrize(
    ("text", "code", "problem"),
    [
        ('endpoints: []\npassword: "c4nary\n', 0, "west is not valid YAML at line 3"),
        ("{endpoints: [], password: c4nary, cilium-host-aliases: [1]}", 0, "not a list of hostname and ips"),
        ("endpoints: []\npassword: c4nary\n", 137, "exit code 137"),
    ],
)
def test_an_unreadable_secret_is_neither_logged_nor_quoted(cilium_mesh, make_cluster, text, code, problem):
    outputs = dict.fromkeys(COMMANDS, command_output(code=1)) | {"settings": command_output(f"\x1dwest\n{text}", code)}
    collections = {"/api/v1/pods": [cilium_pod()], "/api/v1/services": []}
    clusters = cilium_mesh(make_cluster(EAST, collections, exec_outputs={"cilium-e1": framed(**outputs)}))
    regions = tuple(replace(region, cluster_id=str(number)) for number, region in enumerate(PLAN.regions, start=1))
    clusters.fleet = replace(clusters.fleet, plan=replace(PLAN, regions=regions))
    with log_to_stream(log := StringIO(), "debug"):
        facts = observe_federation(clusters, NO_PROBES)
    assert any(problem in gap.error for gap in facts.gaps_naming("settings"))
    assert "c4nary" not in log.getvalue() + repr(facts)


def test_counts_backends_by_cluster():
    declared = {"metadata": {"namespace": "app", "name": "echo", "annotations": {"service.cilium.io/shared": "false"}}}
    nodes = [
        KnownNode(EAST, "e1", cluster, "n", None, (IPv4Network(cidr),))
        for cluster, cidr in (("mesh-east", "10.10.0.0/24"), ("mesh-west", "10.11.0.0/24"))
    ]
    backends = tuple(map(IPv4Address, ("10.10.0.7", "10.11.0.7", "10.11.0.8")))
    (service,) = global_services(EAST, [declared], [ListedService("app", "echo", backends)] * 2, nodes)
    assert service.backends == (("mesh-east", 1), ("mesh-west", 2))
    assert not service.shared


@pytest.mark.parametrize(
    ("settings", "keeps"),
    [({}, True), ({"clustermesh-cache-ttl": "0s"}, True), ({"clustermesh-cache-ttl": "1m30s"}, False)],
)
def test_cache_ttl(cilium_mesh, make_cluster, settings, keeps):
    declared = {"namespace": "kube-system", "name": "echo", "annotations": {"service.cilium.io/global": "true"}}
    collections = {"/api/v1/services": [{"metadata": declared}], CONFIG: {"data": settings}}
    cluster = make_cluster(EAST, collections, exec_outputs={"cilium-e1": framed(services=command_output("[]"))})
    (service,), gaps = observe_services(cilium_mesh(cluster), {EAST: agent()}, ())
    assert (service.keeps_stale_backends, gaps) == (keeps, [])


def test_lists_local_service_that_is_global_elsewhere(cilium_mesh, make_cluster):
    def cluster(region, annotations):
        items = [{"metadata": {"namespace": "kube-system", "name": "echo", "annotations": annotations}}]
        items.append({"metadata": {"namespace": "other", "name": "echo"}})
        outputs = {"cilium-e1": framed(services=command_output("[]"))}
        return make_cluster(region, {"/api/v1/services": items, CONFIG: {"data": {}}}, exec_outputs=outputs)

    mesh = cilium_mesh(cluster(EAST, {"service.cilium.io/global": "True"}), cluster(WEST, {}))
    services, gaps = observe_services(mesh, {EAST: agent(), WEST: replace(agent(), region=WEST)}, ())
    assert [(service.region, service.namespace, service.annotated) for service in services] == [
        (EAST, "kube-system", True),
        (WEST, "kube-system", False),
    ]
    assert not gaps


@pytest.fixture
def probe_cluster(make_cluster):
    """Yield a cluster and its only probe pod, which listens on loopback."""
    cluster = make_cluster(EAST)
    address = IPv4Address("127.2.1.1")
    name = f"probe-{secrets.token_hex(4)}"
    pod = ProbePod(EAST, "e1", "meshproof", name, on_host=False, address=address)
    pod = deploy._start_listeners(cluster, pod=pod, ttl=timedelta(seconds=30))
    metadata = {
        "name": name,
        "namespace": "meshproof",
        "uid": "1",
        "labels": {deploy.OWNED: "true", deploy.RUN: "run"},
        "annotations": {deploy.EXPIRES: "2999-01-01T00:00:00+00:00"},
    }
    cluster.collections[deploy.pod_path(pod)] = {"metadata": metadata}
    yield cluster, pod
    cluster.local.run({"op": "stop", "name": pod.listener_name})


def test_counts_connections_by_region(cilium_mesh, probe_cluster):
    cluster, pod = probe_cluster
    mesh, probe_set = cilium_mesh(cluster), replace(NO_PROBES, pods=(pod,))
    service = create_global_service(mesh, probe_set, GLOBAL)
    ((_, created),) = cluster.created
    assert created["metadata"]["annotations"]["service.cilium.io/global"] == "true"
    assert created["metadata"]["ownerReferences"][0]["name"] == pod.name

    spec = service.objects[EAST][0]["spec"]
    spec["clusterIP"], spec["ports"][0]["port"] = str(pod.address), pod.tcp_port  # stands in for the ClusterIP
    flags = {"namespace": "meshproof", "name": created["metadata"]["name"]}
    known = [{"spec": {"flags": flags, "backend-addresses": [{"ip": str(pod.address)}]}}]
    cluster.collections["/api/v1/pods"] = [cilium_pod()]
    cluster.exec_outputs["cilium-e1"] = framed(services=command_output(json.dumps(known)))
    assert probe_global_service(mesh, probe_set, service, [pod], ()) == (
        [LoadBalancingTrial(EAST, "e1", known=(EAST,), direct=(EAST,), served_by=((EAST, 1),))],
        [],
    )
    delete_global_service(mesh, service)
    assert cluster.deleted == [f"/api/v1/namespaces/meshproof/services/{created['metadata']['name']}"]


def test_resamples_until_datapath_is_ready(cilium_mesh, probe_cluster, monkeypatch):
    cluster, pod = probe_cluster
    mesh, probe_set = cilium_mesh(cluster), replace(NO_PROBES, pods=(pod,))
    service = create_global_service(mesh, probe_set, GLOBAL)
    flags = {"namespace": "meshproof", "name": service.objects[EAST][0]["metadata"]["name"]}
    known = [{"spec": {"flags": flags, "backend-addresses": [{"ip": str(pod.address)}]}}]
    cluster.collections["/api/v1/pods"] = [cilium_pod()]
    cluster.exec_outputs["cilium-e1"] = framed(services=command_output(json.dumps(known)))
    early, later = (LoadBalancingTrial(EAST, "e1", (EAST,), (EAST,), outputs) for outputs in ((), ((EAST, 1),)))
    samples = iter((early, later))
    monkeypatch.setattr(global_service, "DATAPATH_TIMEOUT", timedelta(0))  # expires during the first sample
    monkeypatch.setattr(global_service, "connect_to_service", lambda *_: next(samples))
    assert probe_global_service(mesh, probe_set, service, [pod], ()) == ([later], [])


def test_skips_region_where_service_was_not_created(cilium_mesh, probe_cluster, monkeypatch):
    cluster, pod = probe_cluster
    mesh = cilium_mesh(cluster)
    kind = replace(GLOBAL, backends=lambda *_: [pod.address])
    service = create_global_service(mesh, replace(NO_PROBES, pods=(pod,)), kind)
    spec = service.objects[EAST][0]["spec"]
    spec["clusterIP"], spec["ports"][0]["port"] = str(pod.address), pod.tcp_port
    targets, connect = [], global_service.connect_to_service
    monkeypatch.setattr(global_service, "connect_to_service", lambda *args: targets.append(args[3]) or connect(*args))
    probe_global_service(mesh, replace(NO_PROBES, pods=(pod, replace(pod, region="other"))), service, [pod], ())
    assert targets == [[pod]]


def test_scenario_detects_backend_and_failures(cilium_mesh, probe_cluster):
    cluster, pod = probe_cluster
    churn = SimpleNamespace(run="run-churn-1", probe_pods=lambda **_where: ())
    service = GlobalServiceScenario(cilium_mesh(cluster), replace(NO_PROBES, pods=(pod,)), churn)
    assert service.create(EAST)
    ((_, created),) = cluster.created
    assert created["spec"]["selector"][deploy.RUN] == churn.run

    flags = {"namespace": "meshproof", "name": created["metadata"]["name"]}
    known = [{"spec": {"flags": flags, "backend-addresses": [{"ip": str(pod.address)}]}}]
    cluster.collections["/api/v1/pods"] = [cilium_pod()]
    cluster.exec_outputs["cilium-e1"] = framed(services=command_output(json.dumps(known)))
    assert service.has_backend(pod)(cluster, pod)[0]
    assert not service.has_backend(replace(pod, address=IPv4Address("127.2.1.2")))(cluster, pod)[0]

    (served,) = service._service.objects[EAST]
    served["spec"]["clusterIP"], served["spec"]["ports"][0]["port"] = str(pod.address), pod.tcp_port
    assert service.loses_connections(pod)(cluster, pod) == (False, "")
    served["spec"]["ports"][0]["port"] = 1
    fails, remark = service.loses_connections(pod)(cluster, pod)
    assert fails
    assert remark.startswith("1 of 1: ")

    known[0]["spec"]["backend-addresses"].append({"ip": "127.2.1.2"})  # a probe pod without a listener
    cluster.exec_outputs["cilium-e1"] = framed(services=command_output(json.dumps(known)))
    with pytest.raises(ProbeError, match=r"the backend 127\.2\.1\.2 does not answer"):
        service.loses_connections(pod)(cluster, pod)


def test_without_ipam_settings_the_blocks_are_the_pools():
    blocks = read_blocks(EAST, [{"metadata": {"name": "n"}, "spec": {"ipam": {"podCIDRs": ["10.9.0.0/24"]}}}], [])
    assert [str(pool.cidr) for pool in read_pools(EAST, {"tunnel": "vxlan"}, blocks)] == ["10.9.0.0/24"]
