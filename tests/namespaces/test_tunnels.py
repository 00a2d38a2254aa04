"""Observers, checks and faults over IP-in-IP, Geneve and WireGuard. `make test-kernel` has all three in the kernel.

The tests of IP-in-IP also run on the lab's relay, so they show that a fault has the same effect on both.
"""

import json
from dataclasses import replace

import pytest

from meshproof.model.cni import Encapsulation, Encryption
from meshproof.model.facts import OversizeFailure, SecurityRule
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.mtu.encapsulation import observe_encapsulation, parse_tunnel_devices
from meshproof.probes.observers.mtu.path_mtu import observe_mtu
from meshproof.probes.observers.routing.kernel import READ_DEVICES
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_agent, run_operation
from meshproof.suites.mtu.test_encapsulation import check_encapsulated
from meshproof.suites.mtu.test_path_mtu import test_path_mtu_equals_pod_mtu, test_pod_mtu_allows_for_overhead
from tests.namespaces.mesh import LAB
from tests.topologies import vary
from tests.trials.faults.mtu import calico, path_mtu
from tests.trials.faults.reachability import gray, pod_traffic
from tests.trials.faults.steps.cloud import add_rule
from tests.trials.faults.steps.node import add_link
from tests.unit.analysis.world import healthy_world

pytestmark = pytest.mark.needs_root

DIRECT_PATH_TTL = 62  # 64, less one for each of the two nodes
FIRST, SECOND, THIRD = LAB.regions
A, B = FIRST.nodes[-1], SECOND.nodes[-1]
PLAN = replace(LAB.plan, regions=LAB.plan.regions[:2], bulk_bytes=100_000)
FAULTS = {fault.name: fault for module in (calico, path_mtu, gray, pod_traffic) for fault in module.faults(LAB)}
NARROW_UNDERLAY = path_mtu.lower_peering_mtu(FIRST, SECOND)


def require_device(mesh, kind, *options):
    result = mesh.run(A.netns, ["ip", "link", "add", "trial", "type", kind, *options], check=False)
    if result.code:
        pytest.skip(f"this kernel has no {kind} device: {result.err.strip()}")
    mesh.ip(A.netns, "link del trial")


def prepare_ends(mesh, *, device, port, pod_mtu):
    """Yield the steps that give both nodes the device `tunnel`, open its UDP port and set the MTU of their pods."""
    for node in (A, B):
        yield add_link(node, "tunnel", f"up mtu {pod_mtu} {device}")
        yield add_rule(LAB, LAB.region(node.region), SecurityRule("udp", True, 17, PLAN.node_cidrs, ports=(port, port)))
        yield path_mtu.set_mtu(mesh.pods[node.region].name, "eth0", pod_mtu, 1480)


@pytest.fixture(autouse=True)
def _forget_path_mtus(mesh):
    for node in (A, B):
        mesh.ip(mesh.pods[node.region].name, "route flush cache")


@pytest.fixture
def ipip():
    return PLAN


@pytest.fixture
def geneve(mesh):
    """In external mode, as Cilium uses it."""
    require_device(mesh, "geneve", "external")
    mac = "02:00:00:00:00:0{}".format
    with mesh.applied(*prepare_ends(mesh, device="type geneve external", port=6081, pod_mtu=1450)):
        for node, peer, own in ((A, B, 2), (B, A, 3)):
            pod = mesh.pods[peer.region].address
            mesh.ip(
                node.netns,
                f"link set tunnel address {mac(own)}",
                f"neigh add {pod} lladdr {mac(own ^ 1)} dev tunnel",
                f"route add {pod} encap ip id 6 dst {peer.address} ttl 64 dev tunnel",
            )
        yield vary(PLAN, encapsulation=Encapsulation.GENEVE)


@pytest.fixture
def wireguard(mesh):
    """In place of the tunnel, as Calico uses it."""
    require_device(mesh, "wireguard")
    port = PLAN.wireguard_port
    with mesh.applied(*prepare_ends(mesh, device="type wireguard", port=port, pod_mtu=1440)):
        script = f"wg genkey | wg set tunnel listen-port {port} private-key /dev/stdin; wg show tunnel public-key"
        keys = {node: mesh.run(node.netns, ["sh", "-ec", script]).out.strip() for node in (A, B)}
        for node, peer in ((A, B), (B, A)):
            settings = f"peer {keys[peer]} endpoint {peer.address}:{port} allowed-ips {peer.block}"
            mesh.run(node.netns, ["wg", "set", "tunnel", *settings.split()])
            mesh.ip(node.netns, f"route add {mesh.pods[peer.region].address} dev tunnel")
        # If both ends start a handshake at once, it is repeated only after 5 s.
        mesh.run(mesh.pods[A.region].name, ["ping", "-c", "1", "-w", "30", str(mesh.pods[B.region].address)])
        yield vary(PLAN, encryption=Encryption.WIREGUARD)


@pytest.fixture
def plan(request):
    """The plan for the tunnel that the parameter names."""
    return request.getfixturevalue(request.param)


def pod_paths(facts):
    return [path for path in facts.paths if not path.source.on_host]


def reply_ttl(mesh):
    batch = {"kind": "icmp", "targets": [mesh.pods[B.region].control], "timeout": 10, "tries": 5}
    (result,) = run_operation(mesh, mesh.pods[A.region], ops.probe(batches=[batch]))["batches"]
    return column(result, "ttl")[0]


@pytest.mark.parametrize(("plan", "size"), [("ipip", 1480), ("geneve", 1450), ("wireguard", 1440)], indirect=["plan"])
def test_healthy_path(mesh, plan, size):
    assert reply_ttl(mesh) == DIRECT_PATH_TTL
    facts = mesh.observe(observe_mtu, plan)
    assert [(path.largest, path.tcp_packet_size) for path in pod_paths(facts)] == [(size, size)] * 2
    assert [transfer.sent for transfer in facts.transfers] == [plan.bulk_bytes] * 2
    for check in (test_pod_mtu_allows_for_overhead, test_path_mtu_equals_pod_mtu):
        verdict = check(plan, facts)
        assert (verdict.outcome, verdict.remarks) == (Outcome.MET, ()), verdict


@pytest.mark.parametrize("plan", ["geneve", "wireguard"], indirect=True)
def test_narrow_underlay_fragments_udp_tunnels(mesh, plan):
    with mesh.applied(*NARROW_UNDERLAY):
        facts = mesh.observe(observe_mtu, plan)
    assert test_pod_mtu_allows_for_overhead(plan, facts).outcome is Outcome.VIOLATED
    verdict = test_path_mtu_equals_pod_mtu(plan, facts)
    assert verdict.outcome is Outcome.MET, verdict
    assert "1500 bytes exceed the underlay PMTU of 1400 and are fragmented" in verdict.remarks[0]


def test_error_from_the_senders_node_is_traced_to_the_underlay(mesh):
    require_device(mesh, "ipip", "remote", "192.0.2.1")
    with mesh.applied(*NARROW_UNDERLAY):
        facts = mesh.observe(observe_mtu, PLAN)
    verdict = test_path_mtu_equals_pod_mtu(PLAN, facts)
    for node, path, finding in zip((A, B), pod_paths(facts), verdict.findings, strict=True):
        assert (path.largest, path.refusal) == (1380, OversizeFailure.FRAGMENTATION_NEEDED)
        assert path.refused_by in (node.address, node.tunnel_address)
        assert f"Fragmentation Needed from {LAB.region(node.region).gateway} (next-hop MTU 1400)" in finding.observed
        assert str(path.refused_by) not in finding.observed
        assert "exceed the underlay PMTU of 1400" in finding.cause


def test_cached_pmtu_is_reported_with_its_node_until_flushed(mesh):
    *flushes, one_end, other_end = NARROW_UNDERLAY
    with mesh.applied(*flushes):
        with mesh.applied(one_end, other_end):
            narrow = mesh.observe(observe_mtu, PLAN)
        repaired = mesh.observe(observe_mtu, PLAN)
    flushed = mesh.observe(observe_mtu, PLAN)
    assert test_pod_mtu_allows_for_overhead(PLAN, narrow).outcome is Outcome.VIOLATED
    assert test_pod_mtu_allows_for_overhead(PLAN, repaired).outcome is Outcome.MET
    for node, finding in zip((A, B), test_path_mtu_equals_pod_mtu(PLAN, repaired).findings, strict=True):
        assert f"{node.name} has cached an earlier underlay PMTU of 1400: run `ip route flush cache`" in finding.cause
    assert test_path_mtu_equals_pod_mtu(PLAN, flushed).outcome is Outcome.MET


@pytest.mark.parametrize(("plan", "header"), [("ipip", (4, None, None)), ("geneve", (17, 6081, 6))], indirect=["plan"])
def test_probes_are_captured_and_crafted_packets_arrive(mesh, plan, header):
    facts = mesh.observe(observe_encapsulation, plan)
    world = healthy_world(regions=2, nodes=2)
    verdict = check_encapsulated(plan, world.inventory, world.addressing, facts)
    assert (verdict.outcome, verdict.remarks) == (Outcome.MET, ()), verdict
    assert {(packet.protocol, packet.port, packet.vni) for capture in facts.captures for packet in capture.packets} == {
        header
    }
    assert [(packet.reached, packet.arrived) for packet in facts.crafted] == [(True, True)] * 2


def test_capture_tells_ciphertext_from_a_bypass(mesh, wireguard):
    mesh.ip(B.netns, f"route del {mesh.pods[A.region].address}")
    facts = mesh.observe(observe_encapsulation, wireguard)
    encrypted, bypassed = facts.encryption
    assert (encrypted.answered, encrypted.ciphertext, encrypted.cleartext) == (True, True, False)
    assert (bypassed.sender.node, bypassed.cleartext) == (B.name, True)


def test_port_and_vni_of_a_geneve_device_are_read(mesh):
    require_device(mesh, "geneve", "external")
    with mesh.applied(add_link(A, "tunnel", f"up type geneve id 7 remote {B.address} dstport 6082")):
        (result,) = run_agent(mesh, "", A.netns, [READ_DEVICES]).operations
    (device,) = parse_tunnel_devices(A.region, A.name, result["links"], Encapsulation.GENEVE)
    assert (device.port, device.vni) == (6082, 7)


@pytest.mark.parametrize(
    ("name", "check", "pmtu"),
    [
        ("frag-needed-filtered", test_pod_mtu_allows_for_overhead, (1380, OversizeFailure.SILENT_DROP)),
        ("tunnel-mtu-below-pod-mtu", test_path_mtu_equals_pod_mtu, (1350, OversizeFailure.FRAGMENTATION_NEEDED)),
    ],
    ids=["black-hole", "narrow-tunnel"],
)
def test_mtu_fault_is_detected(mesh, name, check, pmtu):
    with mesh.applied(*FAULTS[name].steps):
        facts = mesh.observe(observe_mtu, replace(PLAN, bulk_bytes=100))  # a larger transfer would wait for its timeout
    path = pod_paths(facts)[0]
    assert (path.largest, path.refusal) == pmtu
    assert check(PLAN, facts).outcome is Outcome.VIOLATED


@pytest.mark.parametrize(("name", "node"), [("slow-tunnel", A), ("delay-on-one-node", B)], ids=["region", "node"])
def test_delay_diverts_outer_packets_and_adds_no_hop(mesh, name, node):
    with mesh.applied(*FAULTS[name].steps):
        assert reply_ttl(mesh) == DIRECT_PATH_TTL
        (link,) = json.loads(mesh.run(node.netns, ["ip", "-json", "-stats", "link", "show", "relay0"]).out)
    assert link["stats64"]["rx"]["packets"] > 0


def test_ecmp_fault_drops_some_inner_flows(mesh):
    target = mesh.pods[THIRD.name]
    batch = {"kind": "tcp", "targets": [target.control] * 300, "timeout": 3}
    with mesh.applied(*FAULTS["ecmp-path-between-regions"].steps):
        (result,) = run_operation(mesh, mesh.pods[SECOND.name], ops.probe(batches=[batch]))["batches"]
    assert set(column(result, "outcome")) == {"open", "dropped"}
