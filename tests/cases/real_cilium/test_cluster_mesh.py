"""Output of Cilium 1.19.4, from the agent on crdb-eastus-node2 and from KVStoreMesh, parsed and judged."""

import json
import re
from dataclasses import replace
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from types import SimpleNamespace

import pytest
from tenacity import wait_none

from meshproof.analysis.parsers import cilium
from meshproof.analysis.parsers.kvstoremesh import parse_troubleshoot
from meshproof.model.facts import GlobalService
from meshproof.probes.observers.cilium import health
from meshproof.probes.observers.cilium.api import TIMED_OUT, CliOutput
from meshproof.probes.observers.cilium.federation import remote_cluster
from meshproof.probes.observers.cilium.forwarding import read_tunnels
from meshproof.probes.observers.cilium.kvstore import classify_access
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.provision.addons.cilium import wait_for_mesh
from meshproof.suites.control_plane.test_health import test_agents_reach_all_nodes as check_health
from tests.cases.tool_output.test_tool_output import Recording

AGENT = AgentPod("eastus", "crdb-eastus-node2", {})
EAST, WEST, NORTH = (f"crdb-cilium-{region}" for region in ("eastus", "westus", "northeurope"))


def captured(name):
    return Path(__file__).with_name(name).read_text(encoding="utf-8")


def succeeded(text):
    return CliOutput(0, text, "")


@pytest.fixture
def mesh():
    return Recording("real-cilium")


def test_agent_output(mesh):
    status = cilium.parse_status(captured("status.json"))
    assert (status.version, status.cluster, status.cluster_id, status.encapsulation) == ("1.19.4", EAST, 1, "vxlan")
    assert [(remote.name, remote.synced, remote.cached) for remote in status.remotes] == [
        (NORTH, True, True),
        (WEST, True, True),
    ]
    assert len(cilium.parse_nodes(captured("node-list.json"))) == 6
    assert {identity.cluster for identity in cilium.parse_identities(captured("identity-list.json"))} == {
        None,
        EAST,
        WEST,
        NORTH,
    }
    assert "kube-dns" in {service.name for service in cilium.parse_services(captured("service-list.json"))}
    outputs = {
        "ipcache": succeeded(captured("ipcache.txt")),
        "tunnels": CliOutput(1, "", captured("bpf-tunnel-list.txt")),
    }
    tunnels = read_tunnels(mesh.plan, outputs)
    assert (len(tunnels), tunnels[IPv4Network("10.12.0.0/24")]) == (5, IPv4Address("10.3.1.5"))


def test_addon_recognizes_the_status_line(mesh):
    commands = []
    wait_for_mesh(
        SimpleNamespace(plan=mesh.plan, wait_for_rollout=lambda *_: None, retry=lambda *args: commands.extend(args))
    )
    pattern = commands[-1].split("'")[1]
    assert re.search(pattern, captured("status.txt"), re.MULTILINE)
    assert not re.search(pattern, captured("status.txt").replace("2/2", "1/2"), re.MULTILINE)


def test_log_lines_are_neither_data_nor_errors():
    *logs, data, _exit = captured("kvstore-get-stdout.txt").splitlines(keepends=True)
    for output in ([*logs, data], [*logs[:4], data, *logs[4:]]):
        assert cilium.count_kvstore_entries("".join(output)) == (
            cilium.KvstoreEntries("cluster-config", WEST, None, False, 1),
        )
    assert cilium.count_kvstore_entries("".join([*logs, "{\n", logs[0], "}\n"])) == ()
    assert classify_access(CliOutput(TIMED_OUT, "".join(logs), "")) == (None, "timed out")
    assert classify_access(CliOutput(TIMED_OUT, data, ""))[1].startswith("timed out: cilium/")


def sample(name, time):
    clock = datetime.fromisoformat(f"2026-12-26T{time}Z").timestamp()
    return health.read_sample({"clock": succeeded(f"{clock:.0f}\n"), "health": succeeded(captured(name))})


def health_verdict(mesh, taken):
    others = (row for row in mesh.federation.health if row.node != AGENT.node)
    age = max(health.success_ages(taken))
    mesh.federation = replace(mesh.federation, health=(*others, *taken.results(AGENT)), health_age=age)
    return mesh.judge("MESH-CP-015")


@pytest.mark.parametrize(
    ("name", "time", "outcome", "reason"),
    [
        ("health.json", "09:56:40", "met", "probes up to 147 s old"),
        ("health.json", "10:30:00", "inconclusive", "more than two probe intervals old"),
        (
            "vxlan-dropped-health.json",
            "10:06:31",
            "violated",
            "ICMP to health endpoint 10.12.0.99: Connection timed out",
        ),
        ("vxlan-dropped-health.json", "10:07:30", "inconclusive", "older than this observation"),
    ],
)
def test_health_probe_counts_with_its_age(mesh, name, time, outcome, reason):
    taken = sample(name, time)
    assert taken.report.interval // timedelta(seconds=1) == 153
    verdict, observed = health_verdict(mesh, taken)
    assert verdict == outcome
    assert reason in observed


@pytest.fixture
def cilium_config(monkeypatch):
    settings = {}
    monkeypatch.setattr(health, "config_map", lambda *_: settings)
    return settings


def health_policies(mesh, *specs, **fields):
    cluster = SimpleNamespace(region=WEST, items=lambda _: [{"metadata": {"name": "deny"}, "specs": specs, **fields}])
    return health.HealthPolicies(SimpleNamespace(fleet=mesh, cluster=lambda _: cluster))


PING = {"icmps": [{"fields": [{"type": 8}]}]}


def to_port(port):
    return {"toPorts": [{"ports": [{"port": port}]}]}


def deny(operator="NotIn", **fields):
    term = {"key": "io.kubernetes.pod.namespace", "operator": operator, "values": ["kube-system"]}
    return {"endpointSelector": {"matchExpressions": [term]}, "ingress": [{}], **fields}


@pytest.mark.parametrize(
    ("specs", "denied"),
    [
        ([deny()], True),
        ([deny(endpointSelector={}, ingress=[{"fromEndpoints": [{}]}])], True),
        ([deny("In")], False),
        ([deny("Unknown")], False),
        ([deny(ingress=[], egress=[{}])], False),
        ([deny(enableDefaultDeny={"ingress": False})], False),
        ([deny(endpointSelector=None, nodeSelector={})], False),
        ([deny(), deny(ingress=[{"fromEntities": ["remote-node"]}])], False),
        ([deny(ingress=[{"fromEndpoints": [{"matchLabels": {"reserved:remote-node": ""}}]}])], False),
        ([deny(ingress=[{"fromEntities": ["world", "host"]}])], True),
        ([deny(ingress=[{"fromEntities": ["cluster"]}])], False),
        ([deny(ingress=[{"fromNodes": [{}]}])], False),
        ([deny(egress=[{"toEntities": ["all"]}])], True),
        ([deny(ingress=[], ingressDeny=[{"fromEntities": ["all"]}])], True),
        ([deny(ingress=[PING])], False),
        ([deny(ingress=[to_port("4239"), to_port("4241"), to_port("http")])], True),
        ([deny(ingress=[to_port("4240")])], False),
        ([deny(ingress=[{"fromEntities": ["kube-apiserver"]}])], False),
    ],
)
def test_health_probe_that_policy_denies_is_neither_awaited_nor_violated(mesh, cilium_config, specs, denied):
    taken = health_policies(mesh, *specs).without_denied(sample("vxlan-dropped-health.json", "10:07:30"))
    assert taken.current is denied
    assert health_verdict(mesh, taken)[0] == ("met" if denied else "inconclusive")


@pytest.mark.parametrize(
    ("spec", "settings", "denied"),
    [
        (deny(enableDefaultDeny={"ingress": False}), {"enable-non-default-deny-policies": "false"}, True),
        (deny(ingress=[{"fromCIDR": ["10.0.0.0/8"]}]), {}, True),
        (deny(ingress=[{"fromCIDR": ["10.0.0.0/8"]}]), {"policy-cidr-match-mode": "nodes"}, False),
        (deny(), {"enable-cilium-clusterwide-network-policy": "false"}, False),
        (deny(ingress=[to_port("4241")]), {"cluster-health-port": "4241"}, False),
        (deny(), {"enable-policy": "never"}, False),
        (deny(), {"policy-audit-mode": "true"}, False),
    ],
)
def test_settings_decide_whether_policy_denies_health_probes(mesh, cilium_config, spec, settings, denied):
    cilium_config.update(settings)
    assert health_policies(mesh, spec).without_denied(sample("vxlan-dropped-health.json", "10:07:30")).current is denied


def test_rejected_policy_denies_no_health_probe(mesh, cilium_config):
    policies = health_policies(mesh, deny(), status={"conditions": [{"type": "Valid", "status": "False"}]})
    taken = sample("vxlan-dropped-health.json", "10:07:30")
    assert policies.without_denied(taken) == taken


def test_policy_of_health_endpoints_is_named_and_excuses_no_node(mesh, cilium_config):
    failed = {"primary-address": {"ip": "10.2.1.10", "icmp": {"status": "timed out"}, "http": {}}}
    report = json.dumps({"nodes": [{"name": f"{WEST}/node", "host": failed, "health-endpoint": failed}]})
    policies = health_policies(mesh, deny())
    taken = policies.without_denied(health.read_sample({"clock": succeeded("1"), "health": succeeded(report)}))
    assert [(row.reachable, row.detail) for row in taken.results(AGENT)] == [
        (False, "ICMP to node 10.2.1.10: timed out")
    ]
    assert policies.denying == {WEST: ["deny"]}
    facts = replace(mesh.federation, health_denials=((WEST, "deny"),))
    assert "Policy deny" in check_health(mesh.plan, mesh.inventory, facts).remarks[0]


@pytest.mark.parametrize(("cancelled", "verdict"), [(False, "violated"), (True, "inconclusive")])
def test_waits_for_the_next_health_probe(mesh, cilium_config, monkeypatch, cancelled, verdict):
    old = sample("vxlan-dropped-health.json", "10:07:30")
    nodes = tuple(replace(node, probed=old.read + timedelta(seconds=95)) for node in old.report.nodes)
    new = replace(sample("vxlan-dropped-health.json", "10:09:15"), report=replace(old.report, nodes=nodes))
    samples = iter((old, new))
    monkeypatch.setattr(health, "query_agents", lambda *_: [(AGENT, next(samples))])
    monkeypatch.setattr(health, "POLL_BACKOFF", wait_none())
    ((_, last),) = health.await_current(SimpleNamespace(cancelled=cancelled), [(AGENT, old)], health_policies(mesh))
    assert health_verdict(mesh, last)[0] == verdict


@pytest.mark.parametrize(
    "output", [(0, '{"local": {}}', ""), (1, "", "dial unix health.sock: connect: connection refused")]
)
def test_waits_for_an_agent_that_has_just_started(output):
    assert not health.read_sample({"clock": CliOutput(0, "1", ""), "health": CliOutput(*output)}).current


def test_replicas_on_one_node(mesh):
    assert mesh.judge("NET-ROUTE-004")[0] == "met"
    pods = (replace(pod, node=AGENT.node) if pod.region == AGENT.region else pod for pod in mesh.inventory.pods)
    mesh.inventory = replace(mesh.inventory, pods=tuple(pods))
    outcome, observed = mesh.judge("NET-ROUTE-004")
    assert outcome == "violated"
    assert "all ready replicas are on crdb-eastus-node2" in observed


@pytest.mark.parametrize("requirement", ["MESH-CP-002", "NET-ROUTE-006"])
@pytest.mark.parametrize(
    ("status", "report", "outcome", "reason"),
    [
        ("", "", "met", ""),
        ("", "bad-client-cert-", "violated", "client certificate is not signed by any acceptable CA"),
        ("", "unreachable-", "violated", "dial tcp 10.2.1.4:32379: i/o timeout"),
        ("unreachable-", "unreachable-", "violated", "dial tcp 10.2.1.4:32379: i/o timeout"),
    ],
)
def test_connection_counts_only_if_a_new_one_succeeds(mesh, requirement, status, report, outcome, reason):
    errors = {
        diagnostic.remote: diagnostic.error
        for diagnostic in parse_troubleshoot(captured(f"{report}kvstoremesh-troubleshoot.txt"))
    }
    links = cilium.parse_remotes(captured(f"{status}kvstoremesh-status.json"))
    replica = (remote_cluster("eastus", None, link, errors.get(link.name, "")) for link in links)
    mesh.federation = replace(mesh.federation, remotes=(*mesh.federation.remotes, *replica))
    verdict, observed = mesh.judge(requirement)
    assert verdict == outcome
    assert reason in observed


@pytest.mark.parametrize("requirement", ["MESH-CP-002", "NET-ROUTE-006"])
@pytest.mark.parametrize(
    ("status", "error", "outcome"),
    [
        ("", "context deadline exceeded", "inconclusive"),
        ("", "etcdserver: permission denied", "violated"),
        ("unreachable-", "context deadline exceeded", "violated"),
    ],
)
def test_a_timeout_after_the_handshakes_is_no_measurement(mesh, requirement, status, error, outcome):
    links = cilium.parse_remotes(captured(f"{status}kvstoremesh-status.json"))
    replica = (remote_cluster("eastus", None, link, f"Failed to retrieve key from etcd: {error}") for link in links)
    mesh.federation = replace(mesh.federation, remotes=(*mesh.federation.remotes, *replica))
    assert mesh.judge(requirement)[0] == outcome


def test_agent_reconnects_to_its_own_kvstore():
    reports = parse_troubleshoot(captured("troubleshoot-agent.txt"))
    assert [(report.remote, report.error) for report in reports] == [(NORTH, ""), (WEST, "")]


@pytest.mark.parametrize(
    ("third", "reason"),
    [
        (None, ""),
        ({"backends": ((EAST, 1), (WEST, 1), (NORTH, 1)), "shared": False}, ""),
        ({"backends": ((NORTH, 1),), "annotated": False}, "app/echo in northeurope: the Service is not global"),
        ({"backends": ((EAST, 1), (WEST, 1), (NORTH, 1))}, f"app/echo in eastus: no backends in {NORTH}"),
    ],
)
def test_service_that_is_global_in_two_clusters(mesh, third, reason):
    services = [GlobalService(region, "app", "echo", ((EAST, 1), (WEST, 1))) for region in ("eastus", "westus")]
    services += [GlobalService("northeurope", "app", "echo", **third)] if third else []
    mesh.federation = replace(mesh.federation, services=tuple(services))
    outcome, observed = mesh.judge("MESH-CP-018")
    assert outcome == ("violated" if reason else "met")
    assert reason in observed


def test_node_with_smaller_mtu_is_named(mesh):
    def shrink(path):
        affected = path.source.on_host and AGENT.node in (path.source.node, path.target.node)
        return replace(path, largest=1400) if affected else path

    mesh.mtu = replace(mesh.mtu, paths=tuple(map(shrink, mesh.mtu.paths)))
    outcome, observed = mesh.judge("NET-MTU-001")
    assert outcome == "violated"
    assert "eastus/crdb-eastus-node2 -> westus" in observed
    assert "crdb-eastus-node1" not in observed
