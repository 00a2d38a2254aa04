"""Test that observers convert API, BIRD, kernel and agent output to facts, and errors to gaps."""

import json
import secrets
from collections import Counter
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.kube.errors import ApiError, ExecFailed, PodGone
from meshproof.model.changes import Dependency
from meshproof.model.cni import Cni
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.decision import state_missing_access
from meshproof.model.facts import (
    Components,
    Gap,
    Inventory,
    NodePair,
    OversizeFailure,
    ProbeOutcome,
    ProbeProtocol,
    Routing,
)
from meshproof.model.plan import EgressTarget
from meshproof.model.quantity import pod_requests
from meshproof.model.verdict import GapReason, Outcome, conclude
from meshproof.probes.observers.calico.addressing import observe_addressing, read_blocks, read_pool
from meshproof.probes.observers.calico.configuration import observe_configuration, parse_asn, read_peering
from meshproof.probes.observers.calico.forwarding import observe_forwarding, read_sets
from meshproof.probes.observers.calico.routing import observe_routing, unsynchronized_peers
from meshproof.probes.observers.control_plane.workloads import read_workload
from meshproof.probes.observers.dns.discovery import find_cluster_dns
from meshproof.probes.observers.inventory import observe_inventory, read_service
from meshproof.probes.observers.mtu.path_mtu import SHORT_TRANSFER_BYTES, observe_mtu, read_path
from meshproof.probes.observers.observer import observe
from meshproof.probes.observers.reachability.idle import observe_idle
from meshproof.probes.observers.reachability.loss import observe_loss
from meshproof.probes.observers.reachability.matrix import observe_reachability
from meshproof.probes.observers.reachability.paths import observe_paths, responding_region
from meshproof.probes.observers.reachability.performance import observe_performance, read_transfer, summarize
from meshproof.probes.observers.routing.kernel import read_links
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.measurements import MeasurementCache
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.suites.control_plane import test_health as health_checks
from tests.kernel_routes import read_routes
from tests.topologies import vary
from tests.unit.probes.runtime.test_measurements import change_in

CRD = "/apis/crd.projectcalico.org/v1"
EMPTY = ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", ())


def named(name, spec=None, **metadata):
    return {"metadata": {"name": name, **metadata}, "spec": spec or {}}


def test_unsupported_family_is_empty(make_mesh, make_cluster):
    mesh = make_mesh(make_cluster("eastus"))
    mesh.fleet = replace(mesh.fleet, plan=vary(mesh.fleet.plan, cni=Cni.CILIUM_CLUSTERMESH))
    assert observe("routing", mesh, EMPTY) == Routing((), ())


# --- inventory --------------------------------------------------------------------------------------------------------


def api_pod(name, phase="Running", labels=None, annotations=None, **status):
    metadata = {"namespace": "meshproof", "labels": labels or {}, "annotations": annotations or {}}
    return {
        **named(name, {"nodeName": "n1"}, **metadata),
        "status": {
            "phase": phase,
            "podIP": "192.168.0.70",
            "conditions": [{"type": "Ready", "status": "True"}],
            **status,
        },
    }


def test_inventory_survives_failed_list(make_mesh, make_cluster):
    node = named("n1", labels={"route-reflector": "true"})
    node["status"] = {
        "addresses": [{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.1.10"}],
        "conditions": [{"type": "Ready", "status": "True"}],
    }
    headless = named("db", {"clusterIP": "None"}, namespace="us-east-1")
    dns = named("kube-dns", {"clusterIP": "172.20.0.10", "type": "ClusterIP"}, namespace="kube-system")
    good = make_cluster(
        "us-east-1",
        {
            "/api/v1/nodes": [node],
            "/api/v1/pods": [api_pod("a"), api_pod("done", phase="Succeeded")],
            "/api/v1/services": [dns, headless],
        },
    )
    bad = make_cluster(
        "us-east-2",
        {
            "/api/v1/nodes": [],
            "/api/v1/pods": ApiError("us-east-2", "GET /api/v1/pods", 403, "forbidden"),
            "/api/v1/services": [],
        },
    )
    facts = observe_inventory(make_mesh(good, bad), EMPTY)
    assert (facts.nodes[0].internal_ip, facts.nodes[0].ready) == (IPv4Address("10.0.1.10"), True)
    assert facts.nodes[0].label("route-reflector") == "true"
    assert (facts.pods, [len(pod.addresses) for pod in facts.other_pods]) == ((), [1])
    assert [service.cluster_ip for service in facts.services] == [IPv4Address("172.20.0.10"), None]
    assert [(gap.region, gap.subject) for gap in facts.gaps] == [("us-east-2", "pods")]


@pytest.mark.parametrize(("port", "resolved"), [({"port": 2379}, 1), ({"port": 2379, "nodePort": 32379}, 0)])
def test_resolves_load_balancer_only_without_node_port(port, resolved):
    service = named("clustermesh-apiserver", {"type": "LoadBalancer", "clusterIP": "10.43.0.7", "ports": [port]})
    service["metadata"]["namespace"] = "kube-system"
    service["status"] = {"loadBalancer": {"ingress": [{"hostname": "localhost"}]}}
    assert read_service("eastus", service).balancers == (IPv4Address("127.0.0.1"),) * resolved


# --- addressing -------------------------------------------------------------------------------------------------------


def test_pool_defaults():
    pool = read_pool("us-east-1", named("p", {"cidr": "192.168.0.0/18"}))
    assert (pool.block_size, pool.disabled, pool.nat_outgoing) == (26, False, False)
    assert (pool.encapsulation, pool.encapsulation_mode) == ("none", "never")


@pytest.mark.parametrize(
    ("spec", "encapsulation", "mode"),
    [
        ({"ipipMode": "Always"}, "ipip", "always"),
        ({"ipipMode": "Never", "vxlanMode": "CrossSubnet"}, "vxlan", "cross-subnet"),
        ({"ipipMode": "Always", "vxlanMode": "Always"}, "ipip+vxlan", "always"),
        ({"ipipMode": "Never", "vxlanMode": "Never"}, "none", "never"),
    ],
)
def test_normalizes_pool_encapsulation(spec, encapsulation, mode):
    pool = read_pool("us-east-1", named("p", {"cidr": "192.168.0.0/18", **spec}))
    assert (pool.encapsulation, pool.encapsulation_mode) == (encapsulation, mode)


def block(cidr, affinity="host:n1", allocations=(), **spec):
    return named("b", {"cidr": cidr, "affinity": affinity, "allocations": list(allocations), **spec})


def affinity(cidr, node, state="confirmed", deleted="false"):
    return named("a", {"cidr": cidr, "node": node, "state": state, "deleted": deleted})


def test_merges_blocks_and_affinities():
    blocks = read_blocks(
        "us-east-1",
        [
            block("192.168.0.64/26", allocations=[0, None, 1]),
            block("192.168.0.128/26", affinity="host:n2"),
            block("192.168.0.192/26", affinity=None),
            block("192.168.1.0/26", deleted=True),
        ],
        [
            affinity("192.168.0.64/26", "n1"),
            affinity("192.168.0.64/26", "n9"),
            affinity("192.168.0.128/26", "n2", state="pending"),
            affinity("192.168.2.0/26", "n3", deleted="true"),
        ],
    )
    assert [(str(block.cidr), block.node, block.confirmed) for block in blocks] == [
        ("192.168.0.64/26", "n1", True),
        ("192.168.0.128/26", "n2", False),
        ("192.168.0.192/26", None, True),
        ("192.168.0.64/26", "n9", True),
    ]
    assert blocks[0].addresses == (IPv4Address("192.168.0.64"), IPv4Address("192.168.0.66"))


def test_falls_back_to_crds_when_calico_apiserver_is_down(make_mesh, make_cluster):
    pools = [named("p", {"cidr": "192.168.0.0/18"}), named("six", {"cidr": "fd00::/48"})]
    stored = {f"{CRD}/ippools": pools, f"{CRD}/ipamblocks": [], f"{CRD}/blockaffinities": []}
    down = ApiError("us-east-1", "GET", 503, "the server is currently unable")
    served = {path.replace(CRD, "/apis/projectcalico.org/v3"): down for path in stored}
    cluster = make_cluster("us-east-1", {**stored, **served}, groups=("crd.projectcalico.org", "projectcalico.org"))
    facts = observe_addressing(make_mesh(cluster), EMPTY)
    assert [pool.name for pool in facts.pools] == ["p"]
    assert not facts.gaps


def test_failed_list_is_a_gap(make_mesh, make_cluster):
    facts = observe_addressing(make_mesh(make_cluster("us-east-1", {f"{CRD}/ippools": []})), EMPTY)
    assert [gap.subject for gap in facts.gaps] == ["ipamblocks", "blockaffinities"]


# --- configuration ----------------------------------------------------------------------------------------------------


def calico_node(name, node, env=()):
    spec = {"nodeName": node, "containers": [{"name": "calico-node", "env": list(env)}]}
    metadata = {"namespace": "calico-system", "labels": {"k8s-app": "calico-node"}}
    return {**named(name, spec, **metadata), "status": {"phase": "Running"}}


def configured(bgp=None, felix=None, peers=(), env=()):
    reflector = named("n1", annotations={"projectcalico.org/RouteReflectorClusterID": "244.0.0.1"})
    return {
        "/api/v1/nodes": [reflector, named("n2")],
        "/api/v1/pods": [calico_node("calico-node-a", "n1", env)],
        f"{CRD}/bgpconfigurations": [named("default", bgp)] if bgp is not None else [],
        f"{CRD}/felixconfigurations": [named("default", felix)] if felix is not None else [],
        f"{CRD}/bgppeers": list(peers),
    }


def test_configuration_reads_identity_overrides_and_peerings(make_mesh, make_cluster):
    bgp = {"asNumber": 64513, "nodeToNodeMeshEnabled": False, "serviceClusterIPs": [{"cidr": "172.21.0.0/16"}]}
    peer = named("remote-rr-b", {"nodeSelector": "route-reflector == 'true'", "peerIP": "10.1.1.10", "asNumber": 64513})
    felix = {"externalNodesList": ["10.1.1.0/24"]}
    facts = observe_configuration(make_mesh(make_cluster("us-east-1", configured(bgp, felix, [peer]))), EMPTY)
    (identity,) = facts.identities
    assert (identity.as_number, identity.full_node_mesh) == (64513, False)
    assert identity.advertised_service_cidrs == (IPv4Network("172.21.0.0/16"),)
    assert identity.accepted_tunnel_sources == (IPv4Network("10.1.1.0/24"),)
    assert [(override.node, override.reflector_cluster_id) for override in facts.node_overrides] == [
        ("n1", "244.0.0.1")
    ]
    assert (facts.peerings[0].peer_ip, facts.peerings[0].as_number) == (IPv4Address("10.1.1.10"), 64513)


def test_bgp_configuration_defaults(make_mesh, make_cluster):
    (identity,) = observe_configuration(make_mesh(make_cluster("us-east-1", configured())), EMPTY).identities
    assert (identity.as_number, identity.full_node_mesh) == (64512, True)


def test_felix_environment_takes_precedence(make_mesh, make_cluster):
    env = [{"name": "FELIX_EXTERNALNODESCIDRLIST", "value": "10.9.0.0/16, 10.8.0.0/16"}]
    cluster = make_cluster("us-east-1", configured(felix={"externalNodesList": ["10.1.1.0/24"]}, env=env))
    (identity,) = observe_configuration(make_mesh(cluster), EMPTY).identities
    assert identity.accepted_tunnel_sources == (IPv4Network("10.9.0.0/16"), IPv4Network("10.8.0.0/16"))


@pytest.mark.parametrize(
    ("value", "number"), [(64512, 64512), ("64512", 64512), ("1.10", 65546), (None, None), ("", None)]
)
def test_parses_asn(value, number):
    assert parse_asn(value) == number


@pytest.mark.parametrize(
    ("spec", "address", "keep"),
    [
        ({"peerIP": "10.1.1.10:1790"}, "10.1.1.10", False),
        ({"peerIP": "10.1.1.10", "keepOriginalNextHop": True}, "10.1.1.10", True),
        ({"peerIP": "10.1.1.10", "nextHopMode": "Keep"}, "10.1.1.10", True),
        ({"peerIP": "", "peerSelector": "all()"}, None, False),
    ],
)
def test_parses_bgp_peer(spec, address, keep):
    peering = read_peering("us-east-1", named("p", spec))
    assert (peering.peer_ip, peering.keep_next_hop) == (address and IPv4Address(address), keep)


# --- routing ----------------------------------------------------------------------------------------------------------

BIRD = """BIRD v0.3.3+birdv1.6.8 ready.
name     proto    table    state  since       info
static1  Static   master   up     09:14:02
Node_10_0_1_10 BGP      master   up     09:14:09    Established
  BGP state:          Established
    Neighbor address: 10.0.1.10
    Neighbor AS:      64512
    Session:          internal multihop AS4
    Hold timer:       171/240
--- routes ---
BIRD v0.3.3+birdv1.6.8 ready.
192.168.0.128/26   blackhole [static1 09:14:02] * (200)
\tType: static unicast univ
192.168.64.64/26   via 10.0.1.1 on eth0 [Node_10_0_1_10 09:14:10 from 10.0.1.10] * (100/?) [AS64513i]
\tType: BGP unicast univ
\tBGP.origin: IGP
\tBGP.as_path: 64513
\tBGP.next_hop: 10.1.1.10
\tBGP.local_pref: 100
"""


def test_routing_records_gap_per_failed_node(make_mesh, make_cluster):
    pods = {"/api/v1/pods": [calico_node(f"calico-node-{number}", f"n{number}") for number in (1, 2, 3, 4)]}
    output = {
        "calico-node-1": BIRD,
        "calico-node-2": ExecFailed("us-east-1/calico-node-2: the stream broke"),
        "calico-node-3": "Unable to connect to server control socket",
        "calico-node-4": BIRD.replace("Neighbor AS:      64512", "Neighbour something"),
    }
    facts = observe_routing(make_mesh(make_cluster("us-east-1", pods, output)), EMPTY)
    assert [(session.node, session.established) for session in facts.sessions] == [("n1", True)]
    assert [(str(route.prefix), route.next_hop, route.as_path) for route in facts.routes] == [
        ("192.168.0.128/26", None, ()),
        ("192.168.64.64/26", IPv4Address("10.1.1.10"), (64513,)),
    ]
    assert [gap.subject[:7] for gap in facts.gaps] == ["node n2", "node n3", "node n4"]


@pytest.mark.parametrize(
    ("output", "lost"),
    [
        (BIRD, set()),
        (BIRD.replace("BGP state:          Established", "BGP state:          Active"), {"Node_10_0_1_10"}),
        (BIRD.replace("    Neighbor AS", "  GR recovery:    pending\n    Neighbor AS"), {"Node_10_0_1_10"}),
        (BIRD.replace(BIRD[BIRD.index("Node_") : BIRD.index("---")], ""), {"all peers"}),
    ],
    ids=["established", "down", "graceful restart", "none"],
)
def test_reports_unsynchronized_peers(make_cluster, output, lost):
    cluster = make_cluster(
        "us-east-1",
        {"/api/v1/pods": [calico_node("calico-node-1", "n1")]},
        {"calico-node-1": output.partition("---")[0]},
    )
    observer = ProbePod("us-east-1", "n1", "meshproof", "probe", on_host=True)
    assert unsynchronized_peers(cluster, observer) == lost


def test_a_region_without_calico_node_is_a_gap(make_mesh, make_cluster):
    facts = observe_routing(make_mesh(make_cluster("us-east-1", {"/api/v1/pods": []})), EMPTY)
    assert "no calico-node pod" in facts.gaps[0].error


# --- forwarding -------------------------------------------------------------------------------------------------------

TABLES = {
    "links": [
        {"index": 1, "name": "eth0", "kind": "veth", "mtu": 1500, "up": True},
        {"index": 2, "name": "vxlan.calico", "kind": "vxlan", "mtu": 1450, "up": True, "vni": 4096, "port": 4789},
        {"index": 3, "name": "tunl0", "kind": "ipip", "mtu": 1480, "up": True},
    ],
    "addresses": [{"index": 2, "address": "192.168.0.64", "length": 32}],
    "neighbours": [{"index": 2, "address": "192.168.64.64", "mac": "66:00:00:01:00:01"}],
    "forwarding": [{"index": 2, "address": "10.1.1.10", "mac": "66:00:00:01:00:01"}],
    "routes": [],
}


def fib(*hops, kind="unicast", table=254):
    return {
        "prefix": "192.168.64.64/26",
        "table": table,
        "kind": kind,
        "protocol": 12,
        "hops": list(hops),
        "metric": 32,
    }


@pytest.mark.parametrize(
    ("hop", "endpoints"),
    [
        (["192.168.64.64", 2, True], (IPv4Address("10.1.1.10"),)),
        (["192.168.64.99", 2, True], (None,)),
        (["10.1.1.10", 3, True], (IPv4Address("10.1.1.10"),)),
        (["10.0.1.1", 1, False], ()),
    ],
)
def test_resolves_tunnel_endpoints(hop, endpoints):
    (route,) = read_routes("us-east-1", "n1", {**TABLES, "routes": [fib(hop)]})
    assert route.tunnel_endpoints == endpoints
    assert (route.protocol, route.metric, route.onlink) == ("bird", 32, hop[2])


def test_omits_local_routes_and_keeps_blackholes():
    tables = {
        **TABLES,
        "routes": [fib(kind="local", table=255), fib(kind="blackhole"), fib(kind="broadcast", table=254)],
    }
    assert [route.kind for route in read_routes("us-east-1", "n1", tables)] == ["blackhole"]


def test_links_have_their_addresses_and_tunnel_parameters():
    (_, vxlan, _) = read_links("us-east-1", "n1", TABLES)
    assert (vxlan.kind, vxlan.mtu, vxlan.vni, vxlan.port) == ("vxlan", 1450, 4096, 4789)
    assert vxlan.addresses == (IPv4Address("192.168.0.64"),)


def test_sets_are_read_from_ipset_and_from_nftables():
    ipset = (
        "create cali40all-hosts-net hash:net family inet\nadd cali40all-hosts-net 10.0.1.10\n"
        "add cali40all-hosts-net 10.1.1.0/24\ncreate other hash:ip\nadd other 1.2.3.4\n"
    )
    elements = ["10.0.1.10", {"prefix": {"addr": "10.1.1.0", "len": 24}}, {"range": ["10.2.1.0", "10.2.1.255"]}]
    nft = {"nftables": [{"metainfo": {}}, {"set": {"name": "cali40masq-ipam-pools", "elem": elements}}]}
    assert read_sets(ipset + json.dumps(nft)) == [
        ("cali40all-hosts-net", (IPv4Network("10.0.1.10/32"), IPv4Network("10.1.1.0/24"))),
        (
            "cali40masq-ipam-pools",
            (IPv4Network("10.0.1.10/32"), IPv4Network("10.1.1.0/24"), IPv4Network("10.2.1.0/24")),
        ),
    ]


def test_reads_ip_sets_without_host_probes(make_mesh, make_cluster):
    output = {"calico-node-1": "create cali40masq-ipam-pools hash:net\nadd cali40masq-ipam-pools 192.168.0.0/18\n"}
    cluster = make_cluster("us-east-1", {"/api/v1/pods": [calico_node("calico-node-1", "n1")]}, output)
    facts = observe_forwarding(make_mesh(cluster), EMPTY)
    assert [(item.node, item.name, item.members) for item in facts.filter_sets] == [
        ("n1", "cali40masq-ipam-pools", members) for members in ((), (IPv4Network("192.168.0.0/18"),))
    ]
    assert [gap.error for gap in facts.gaps] == ["no host network probe pod"]


# --- probe agents, with listeners on loopback -------------------------------------------------------------------------


@pytest.fixture
def deployed(make_mesh, make_cluster):
    """Two regions with one node each: a pod and a host probe per node, their listeners on loopback."""
    clusters = [make_cluster(region) for region in ("us-east-1", "us-east-2")]
    pods = []
    run = secrets.token_hex(4)
    for number, cluster in enumerate(clusters, 1):
        for on_host in (False, True):
            address = IPv4Address(f"127.1.{number}.{2 if on_host else 1}")
            pod = ProbePod(cluster.region, f"n{number}", "meshproof", f"{run}-{number}-{on_host}", on_host, address)
            pods.append(deploy._start_listeners(cluster, pod=pod, ttl=timedelta(seconds=30)))
    yield make_mesh(*clusters), ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", tuple(pods))
    for pod in pods:
        clusters[0].local.run({"op": "stop", "name": pod.listener_name})


def test_matrix_covers_all_ordered_pairs(deployed):
    facts = observe_reachability(*deployed)
    ends = [(facts.endpoints[probe.source], facts.endpoints[probe.target]) for probe in facts.probes]
    assert {(source.node, source.on_host, target.node, target.on_host) for source, target in ends} == {
        (source, on_host, target, on_host)
        for on_host in (False, True)
        for source, target in (("n1", "n2"), ("n2", "n1"))
    }
    stream = [probe for probe in facts.probes if probe.protocol is not ProbeProtocol.ICMP]
    assert {probe.outcome for probe in stream} == {ProbeOutcome.OPEN}
    assert {probe.protocol for probe in facts.probes if facts.endpoints[probe.source].on_host} == {
        ProbeProtocol.ICMP,
        ProbeProtocol.TCP,
    }
    assert all(agent.loopback_ok for agent in facts.agents)
    assert len(facts.agents) == 4


def test_matrix_omits_client_pods(deployed):
    mesh, probe_set = deployed
    client = replace(probe_set.pods[0], name="client", namespace="web", client_only=True)
    facts = observe_reachability(mesh, replace(probe_set, pods=(*probe_set.pods, client)))
    assert facts.endpoints == tuple(pod.endpoint for pod in probe_set.pods)


def test_deleted_probe_pod_is_inconclusive(deployed):
    mesh, probe_set = deployed
    deleted = probe_set.pods[0].name
    mesh.cluster("us-east-1").exec_outputs[deleted] = PodGone(f"us-east-1/{deleted} not found")
    facts = observe_reachability(mesh, probe_set)
    lost = [probe for probe in facts.probes if facts.endpoints[probe.source].name == deleted]
    assert [(probe.outcome, probe.detail) for probe in lost] == [
        (ProbeOutcome.INCONCLUSIVE, f"us-east-1/{deleted} not found")
    ] * 3
    assert [agent.error for agent in facts.agents if not agent.loopback_ok] == [lost[0].detail]


def probes_by_endpoints(facts):
    return [
        (facts.endpoints[probe.source], facts.endpoints[probe.target], probe.protocol, probe.outcome)
        for probe in facts.probes
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("observe", "results"),
    [
        (observe_reachability, probes_by_endpoints),
        (observe_loss, lambda facts: facts.samples),
        (observe_mtu, lambda facts: facts.paths + facts.transfers),
    ],
)
def test_change_in_a_third_region_repeats_no_probe(deployed, monkeypatch, observe, results):
    mesh, probe_set = deployed
    mesh = mesh.with_measurements(MeasurementCache(Dependency.NETWORK))
    monkeypatch.setattr("meshproof.probes.observers.reachability.matrix.protocols_of", lambda _: [ProbeProtocol.TCP])
    first = results(observe(mesh, probe_set))
    mesh.measurements.prepare_repetition([change_in("us-west-1")])
    for pod in probe_set.pods:
        mesh.cluster(pod.region).exec_outputs[pod.name] = PodGone("a probe would fail")
    second = results(observe(mesh, replace(probe_set, pods=probe_set.pods[::-1])))
    assert first
    assert Counter(second) == Counter(first)


def test_loss_counts_every_flow_and_packet(deployed):
    samples = observe_loss(*deployed).samples
    assert [
        (sample.delivered, sample.lost_segments, sample.datagrams, sample.lost_datagrams) for sample in samples
    ] == [(36, 0, 36, 0)] * 2
    assert min(sample.segments for sample in samples) >= 4.6 / deployed[0].fleet.plan.budgets.loss


@pytest.mark.parametrize("observe", [observe_loss, observe_performance])
def test_traffic_limit_is_kept_and_reported(deployed, observe):
    mesh, probe_set = deployed
    mesh.fleet = replace(mesh.fleet, plan=replace(mesh.fleet.plan, traffic_limit=100_000))
    facts = observe(mesh, probe_set)
    assert facts.sent_bytes <= 100_000
    assert "traffic_limit is too low to cover every node" in {gap.error for gap in facts.gaps}


def test_repeated_idle_check_gets_the_first_result(deployed):
    mesh, probe_set = deployed
    try:
        first, second = observe_idle(mesh, probe_set), observe_idle(mesh, probe_set)
    finally:
        for pod in probe_set.pods:
            mesh.cluster(pod.region).local.run({"op": "stop", "name": f"{pod.name}-idle-0"})
    assert first == second
    assert [(sample.survived, sample.control) for sample in first.samples] == [(True, True)] * 4


@pytest.mark.slow
def test_performance_measures_pods_and_nodes(deployed):
    facts = observe_performance(*deployed)
    assert [(pair.source_region, pair.target_region) for pair in facts.pairs] == [
        ("us-east-1", "us-east-2"),
        ("us-east-2", "us-east-1"),
    ]
    for pair in facts.pairs:
        assert pair.samples == 16
        assert pair.pod_rtt
        assert pair.node_rtt
        assert pair.pod_throughput
        assert pair.node_throughput


def test_paths_probe_every_region_and_record_errors(deployed):
    mesh, probe_set = deployed
    plan = mesh.fleet.plan
    regions = tuple(replace(region, dns_address=IPv4Address("127.1.9.9")) for region in plan.regions)
    plan = replace(plan, regions=regions, egress=EgressTarget(IPv4Address("127.1.9.9"), 9))
    mesh.fleet = replace(mesh.fleet, plan=plan)
    facts = observe_paths(mesh, probe_set)
    assert {(probe.source.region, probe.target_region, probe.protocol) for probe in facts.services} == {
        (a, b, protocol)
        for a in mesh.regions
        for b in mesh.regions
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP)
    }
    assert {probe.outcome for probe in (*facts.services, *facts.egress)} == {ProbeOutcome.REFUSED}
    assert all(probe.detail for probe in (*facts.services, *facts.egress))
    assert [probe.source.name for probe in facts.egress] == [pod.name for pod in probe_set.on_pods()]


def test_mtu_measures_paths_and_transfers(deployed):
    facts = observe_mtu(*deployed)
    assert {(path.source.node, path.target.node, path.source.on_host) for path in facts.paths} == {
        (source, target, on_host) for source, target in (("n1", "n2"), ("n2", "n1")) for on_host in (False, True)
    }
    assert {(path.largest, path.interface_mtu) for path in facts.paths} == {(65535, 65536)}  # loopback's
    assert [(transfer.source.node, transfer.target.node) for transfer in facts.transfers] == [
        ("n1", "n2"),
        ("n2", "n1"),
    ]
    assert all(
        transfer.sent == transfer.requested and transfer.longest_stall < transfer.seconds + 1
        for transfer in facts.transfers
    )


@pytest.mark.parametrize("observe", [observe_mtu, observe_paths])
def test_node_without_probe_pods_is_a_gap(deployed, observe):
    mesh, probe_set = deployed
    plan = mesh.fleet.plan
    regions = tuple(replace(region, dns_address=IPv4Address("127.1.9.9")) for region in plan.regions)
    plan = replace(plan, regions=regions, egress=EgressTarget(IPv4Address("127.1.9.9"), 9))
    mesh.fleet = replace(mesh.fleet, plan=plan)
    missing = Gap("us-east-1", "probe pods on node n3", "the node is not Ready")
    assert missing.subject in {gap.subject for gap in observe(mesh, replace(probe_set, gaps=(missing,))).gaps}


def test_mtu_records_deleted_probe_pod(deployed):
    mesh, probe_set = deployed
    deleted = probe_set.pods[0]
    mesh.cluster("us-east-1").exec_outputs[deleted.name] = PodGone("pod not found")
    facts = observe_mtu(mesh, probe_set)
    assert deleted.endpoint not in {path.source for path in facts.paths}
    assert [(gap.region, gap.error) for gap in facts.gaps] == [("us-east-1", "pod not found")]
    (lost,) = [transfer for transfer in facts.transfers if transfer.source == deleted.endpoint]
    assert (lost.seconds, lost.detail) == (0.0, "pod not found")


def test_mtu_without_probe_pods_is_a_gap(make_mesh, make_cluster):
    assert [gap.region for gap in observe_mtu(make_mesh(make_cluster("us-east-1")), EMPTY).gaps] == ["us-east-1"]


def probe_on(region, node):
    return ProbePod(region, f"n{node}", "meshproof", f"{region}-{node}", False, IPv4Address(f"127.2.0.{node}"), 1, 1, 1)


def test_records_source_of_fragmentation_needed():
    result = {"interface_mtu": 1500, "route_mtu": 1450, "largest": 1400, "refused": 1401, "segment": None}
    result |= {"tcp_options": 0, "cached": 1450}
    result |= {"refusal": "fragmentation-needed", "refused_by": "10.0.1.1", "reported": 1400, "by": "udp"}
    path = read_path(probe_on("a", 1), probe_on("b", 2), result)
    assert (path.effective_mtu, path.refusal, path.refused_by) == (
        1450,
        OversizeFailure.FRAGMENTATION_NEEDED,
        IPv4Address("10.0.1.1"),
    )
    unroutable = {"interface_mtu": None, "route_mtu": None, "largest": None, "segment": None, "detail": "no route"}
    unroutable |= {"tcp_options": 0, "cached": None}
    assert read_path(probe_on("a", 1), probe_on("b", 2), unroutable).detail == "no route"


def test_performance_reports_missing_host_probes():
    nodes = NodePair(("a", "n1"), ("b", "n2"))
    pair = summarize([nodes], {nodes: [20_000, 30_000, 40_000]}, {}, {})
    assert (pair.pod_rtt, pair.node_rtt, pair.samples) == (0.03, None, 3)
    assert "nodes: no probe pod" in pair.detail


def test_uses_fastest_transfer():
    rounds = [
        {"bytes": 1000, "rtt": 0, "mss": 1400, "rate": rate, "sustained": rate, "steady": rate + 1, "ceiling": rate + 2}
        for rate in (5, 10)
    ]
    sample = read_transfer(NodePair(("a", "n1"), ("b", "n2")), rounds)
    assert (sample.rate, sample.steady, sample.ceiling, sample.transfers) == (10, 11, 12, 2)


def test_dns_response_identifies_cluster(make_mesh, make_cluster):
    plan = make_mesh(make_cluster("us-east-1")).fleet.plan
    assert responding_region(plan, {}, "NOERROR 172.21.0.1") == "us-east-2"
    assert responding_region(plan, {}, "NXDOMAIN") == ""
    assert responding_region(plan, {}, "NOERROR 203.0.113.9") == ""
    assert responding_region(plan, {"us-east-2": IPv4Address("192.168.64.9")}, "NOERROR 192.168.64.9") == "us-east-2"


def test_dns_query_name_is_cluster_specific(make_cluster):
    labels = {"k8s-app": "kube-dns"}
    starting = api_pod("coredns-0", labels=labels, podIP="10.10.0.8", conditions=[{"type": "Ready", "status": "False"}])
    serving = api_pod("coredns-1", labels=labels, podIP="10.10.0.9")
    for pod in (starting, serving):
        pod["metadata"]["namespace"] = "kube-system"
    cluster = make_cluster(
        "eastus", {"/api/v1/services": [], "/api/v1/pods": [api_pod("impostor", labels=labels), starting, serving]}
    )
    dns = find_cluster_dns(cluster)
    assert dns.endpoint == IPv4Address("10.10.0.9")
    assert dns.endpoint_name(dns.endpoint, "cluster.local") == "10-10-0-9.kube-dns.kube-system.svc.cluster.local"


@pytest.mark.parametrize("phase", ["Failed", "Succeeded"])
def test_dns_pod_that_the_kubelet_has_evicted_is_no_server(make_cluster, phase):
    evicted, successor = (api_pod(name, labels={"k8s-app": "kube-dns"}) for name in ("coredns-0", "coredns-1"))
    evicted["status"] = {"phase": phase}
    for pod in (evicted, successor):
        pod["metadata"]["namespace"] = "kube-system"
    cluster = make_cluster("eastus", {"/api/v1/services": [], "/api/v1/pods": [evicted, successor]})
    assert find_cluster_dns(cluster).pods == (successor,)


@pytest.mark.parametrize(("pods", "outcome"), [(1, Outcome.MET), (2, Outcome.VIOLATED)])
def test_rollout_that_is_stuck_at_its_surge_pod_is_unhealthy(make_mesh, make_cluster, pods, outcome):
    template = {"spec": {"containers": [{"name": "operator", "image": "operator:v1.16.5"}]}}
    deployment = {
        "metadata": {"name": "cilium-operator"},
        "spec": {"replicas": 1, "template": template},
        "status": {"replicas": pods, "readyReplicas": 1},
    }
    plan = make_mesh(make_cluster("us-east-1")).fleet.plan
    components = tuple(read_workload(region.name, "deployments", deployment) for region in plan.regions)
    assert (
        health_checks.test_components_are_healthy(plan, Components(components, ()), Inventory((), (), ())).outcome
        is outcome
    )


def test_init_container_request_includes_running_sidecars():
    one_core = {"resources": {"requests": {"cpu": "1"}}}
    spec = {"initContainers": [one_core | {"restartPolicy": "Always"}, one_core]}
    assert pod_requests({"spec": spec})["cpu"] == 2000


@pytest.mark.parametrize("served", [True, False])
def test_reads_the_bgp_filters_in_use_if_it_can(served, make_mesh, make_cluster):
    api = configured(peers=[named("remote", {"peerIP": "10.1.1.10", "filters": ["edge"]})])
    if served:
        api[f"{CRD}/bgpfilters"] = [named("edge", {"importV4": [{"action": "Reject"}]}), named("unused", {})]
    facts = observe_configuration(make_mesh(make_cluster("us-east-1", api)), EMPTY)
    assert ([rule.name for rule in facts.filters], facts.gaps) == (["edge"] * served, ())


@pytest.mark.parametrize(
    ("setting", "block", "disabled"),
    [
        ({"nodeSelector": "!all()"}, "10.8.0.0/26", True),
        ({"assignmentMode": "Manual"}, "10.8.0.0/26", True),
        ({"nodeSelector": "!all()"}, "10.9.0.0/26", False),
        ({"nodeSelector": "all()"}, "10.8.0.0/26", False),
    ],
)
def test_an_unused_manual_pool_counts_as_disabled(setting, block, disabled):
    pool = {"metadata": {"name": "remote"}, "spec": {"cidr": "10.9.0.0/16", **setting}}
    assert read_pool("east", pool, read_blocks("east", [{"spec": {"cidr": block}}], None)).disabled is disabled


@pytest.mark.parametrize("explained", [True, False])
def test_a_degraded_database_is_spared_bulk_transfers(deployed, monkeypatch, explained):
    condition = DatabaseCondition("no standby", degraded=True, explained=explained)
    monkeypatch.setattr(deployed[0], "database_condition", lambda: condition)
    mtu, performance = observe_mtu(*deployed), observe_performance(*deployed)
    assert bool(mtu.transfers) == bool(performance.transfers) == (not explained)
    assert all(transfer.sent == transfer.requested <= SHORT_TRANSFER_BYTES for transfer in mtu.transfers)
    gaps = (*mtu.gaps_naming("transfers"), *performance.gaps_naming("throughput ratio"))
    assert [gap.reason for gap in gaps] == [GapReason.WITHHELD] * 2
    assert mtu.paths
    verdict = state_missing_access(conclude(expected="", examined=1, gaps=gaps))
    assert (verdict.outcome, verdict.opt_in) == (Outcome.NOT_TESTED, False)
