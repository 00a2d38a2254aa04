"""Test the encapsulation checks on synthetic captures and crafted packets."""

from base64 import b64encode
from dataclasses import replace
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.model.cni import Encapsulation
from meshproof.model.facts import (
    Addressing,
    Capture,
    CapturedPacket,
    CloudNetworks,
    CraftedTunnelPacket,
    EncapsulationFacts,
    Gap,
    Instance,
    Inventory,
    Node,
    PacketOrigin,
    ProbeEndpoint,
    TunnelInterface,
    Underlay,
)
from meshproof.model.verdict import Outcome
from meshproof.suites.mtu.test_encapsulation import (
    check_encapsulated,
    pcap_files,
    test_external_tunnel_packets_reach_no_pod,
    test_packets_between_clusters_are_encapsulated,
)
from meshproof.suites.underlay.test_encapsulation import (
    test_tunnels_are_closed_to_internet,
    test_underlay_carries_tunnel_packets,
)
from tests.topologies import aws_calico, vary
from tests.unit.analysis.dns.dns_world import admin_ssh_control

LAB = aws_calico("wire", regions=2, nodes=2)
PLAN = LAB.plan
A, B = LAB.regions[0].nodes[1], LAB.regions[1].nodes[1]
EXTERNAL_HOST = "the internet"
HEADER = bytes(24)


def pod(node):
    return ProbeEndpoint(node.region, node.name, f"probe-{node.alias}", node.block[3])


def inventory():
    return Inventory(
        tuple(Node(node.region, node.name, node.address, ready=True) for node in LAB.nodes), pods=(), services=()
    )


def vxlan_packet(source, target, **changes):
    """Build a marked VXLAN packet between the pods of two nodes."""
    packet = CapturedPacket(
        outer_source=source.address,
        outer_destination=target.address,
        protocol=17,
        port=4789,
        vni=4096,
        dont_fragment=False,
        inner_source=pod(source).address,
        inner_destination=pod(target).address,
        length=91,
    )
    return replace(packet, **changes)


def plain_packet(source, target, **changes):
    """Build a marked packet without encapsulation."""
    addresses = {"outer_source": pod(source).address, "outer_destination": pod(target).address}
    return vxlan_packet(
        source, target, **addresses, port=20257, vni=None, inner_source=None, inner_destination=None, **changes
    )


def captured(node, source=A, target=B, *, request=None, reply=None, answered=True, extra=()):
    """Build one node's capture of a probe and its reply."""
    marked = [
        packet
        for packet in (request or vxlan_packet(source, target), reply or vxlan_packet(target, source))
        if packet != "lost"
    ]
    return Capture(
        region=node.region,
        host=node.name,
        interface="eth0",
        source=pod(source),
        target=pod(target),
        answered=answered,
        control_seen=bool(marked),
        packets=(*marked, *extra),
        pcap=b64encode(HEADER + node.name.encode()).decode(),
    )


def crafted_packet(sender, node, arrived=True, reached=True, address=None):
    mesh = sender != EXTERNAL_HOST
    return CraftedTunnelPacket(
        sender=PacketOrigin.MESH_NODE if mesh else PacketOrigin.EXTERNAL,
        from_region=sender.region if mesh else "",
        from_host=sender.name if mesh else sender,
        from_address=str(sender.address) if mesh else "198.51.100.66",
        region=node.region,
        node=node.name,
        address=address or node.address,
        arrived=arrived,
        reached=reached,
    )


def build_facts(**changes):
    """Build conforming facts, with `changes` applied."""
    facts = EncapsulationFacts(
        tunnels=tuple(
            TunnelInterface(node.region, node.name, "vxlan.calico", "vxlan", 4789, 4096, node.tunnel_mac)
            for node in LAB.nodes
        ),
        captures=(captured(A), captured(B)),
        crafted=(
            *(crafted_packet(a, b) for a in LAB.nodes for b in LAB.nodes if a != b),
            *(crafted_packet(EXTERNAL_HOST, node, False, False, node.public_address) for node in LAB.nodes),
        ),
        external_hosts=(EXTERNAL_HOST,),
    )
    return replace(facts, **changes)


def verdicts(facts, plan=PLAN, underlay=None):
    return {
        "NET-MTU-004": test_packets_between_clusters_are_encapsulated(
            plan, inventory(), Addressing((), ()), facts, Mock()
        ),
        "NET-MTU-009": test_external_tunnel_packets_reach_no_pod(
            plan, facts, underlay or admin_ssh_control(LAB), CloudNetworks(())
        ),
        "NET-UNDR-010": test_underlay_carries_tunnel_packets(plan, inventory(), facts),
    }


def outcomes(facts, plan=PLAN):
    return {requirement: verdict.outcome for requirement, verdict in verdicts(facts, plan).items()}


def with_outcome(facts, outcome):
    """Return the requirements with this outcome, and assert that all others are met."""
    results = outcomes(facts)
    assert set(results.values()) <= {outcome, Outcome.MET}
    return {requirement for requirement, result in results.items() if result is outcome}


def violated(facts):
    return with_outcome(facts, Outcome.VIOLATED)


def inconclusive(facts):
    return with_outcome(facts, Outcome.INCONCLUSIVE)


def test_conforming_facts_are_met():
    assert set(outcomes(build_facts()).values()) == {Outcome.MET}


def test_not_applicable_without_encapsulation():
    plan = vary(PLAN, encapsulation=Encapsulation.NONE)
    assert set(outcomes(EncapsulationFacts(), plan).values()) == {Outcome.NOT_APPLICABLE}


def test_not_tested_without_raw_sockets():
    results = outcomes(build_facts(crafted=(), skip_reason="no raw sockets"))
    assert {name for name, outcome in results.items() if outcome is Outcome.NOT_TESTED} == {
        "NET-MTU-009",
        "NET-UNDR-010",
    }


def test_empty_facts_are_inconclusive():
    assert set(outcomes(EncapsulationFacts()).values()) == {Outcome.INCONCLUSIVE}


# Captures


def test_unencapsulated_probe_names_direction():
    facts = build_facts(captures=(captured(A, request=plain_packet(A, B)), captured(B, request=plain_packet(A, B))))
    assert violated(facts) == {"NET-MTU-004"}
    (finding,) = verdicts(facts)["NET-MTU-004"].findings
    assert finding.subject == f"{A.name} -> {B.name}"
    assert "not encapsulated" in finding.observed


def test_unmarked_leak_violates_only_leak_requirement():
    stray = plain_packet(B, A, protocol=6, marked=False)
    facts = build_facts(captures=(captured(A, extra=(stray,)), captured(B)))
    assert violated(facts) == {"NET-MTU-004"}
    (finding,) = verdicts(facts)["NET-MTU-004"].findings
    assert finding.subject == A.name
    assert f"{pod(B).address} -> {pod(A).address} (TCP)" in finding.observed


@pytest.mark.parametrize(
    ("change", "message"),
    [
        pytest.param({"vni": 4097}, "VNI 4097, but the receiver's tunnel uses 4096", id="vni"),
        pytest.param({"port": 8472}, "UDP port 8472, but the receiver's tunnel uses 4789", id="port"),
        pytest.param({"protocol": 4, "port": None, "vni": None}, "encapsulated with IP-in-IP", id="protocol"),
        pytest.param({"outer_source": IPv4Address("203.0.113.7")}, "outer header 203.0.113.7 -> ", id="outer address"),
    ],
)
def test_detects_header_mismatch(change, message):
    facts = build_facts(captures=(captured(A, request=vxlan_packet(A, B, **change)), captured(B)))
    assert violated(facts) == {"NET-MTU-004"}
    (finding,) = verdicts(facts)["NET-MTU-004"].findings
    assert message in finding.observed


def test_warns_about_outer_df_bit():
    facts = build_facts(captures=(captured(A, request=vxlan_packet(A, B, dont_fragment=True)), captured(B)))
    assert not violated(facts)
    (remark,) = verdicts(facts)["NET-MTU-004"].remarks
    assert remark.startswith(f"{A.name} -> {B.name}")


def test_wildcard_device_accepts_any_vni():
    facts = build_facts()
    devices = tuple(replace(device, vni=None) for device in facts.tunnels)
    captures = (captured(A, request=vxlan_packet(A, B, vni=7)), captured(B))
    assert not violated(replace(facts, tunnels=devices, captures=captures))


def test_ipip_needs_no_port_or_vni():
    plan = vary(PLAN, encapsulation=Encapsulation.IPIP)
    header = {"protocol": 4, "port": None, "vni": None, "dont_fragment": True}  # DF is copied from the inner header
    devices = tuple(replace(device, kind="ipip", port=None, vni=None) for device in build_facts().tunnels)
    captures = tuple(
        captured(node, request=vxlan_packet(A, B, **header), reply=vxlan_packet(B, A, **header)) for node in (A, B)
    )
    verdict = check_encapsulated(plan, inventory(), Addressing((), ()), build_facts(tunnels=devices, captures=captures))
    assert (verdict.outcome, verdict.remarks) == (Outcome.MET, ())


def test_uncaptured_successful_probe_is_inconclusive():
    facts = build_facts(captures=(captured(A, request="lost", reply="lost"), captured(B)))
    assert inconclusive(facts) == {"NET-MTU-004"}


def test_ignores_lost_probe_in_covered_direction():
    lost = captured(A, request="lost", reply="lost", answered=False)
    assert not inconclusive(build_facts(captures=(*build_facts().captures, lost)))


def test_uncaptured_direction_is_inconclusive():
    facts = build_facts(captures=(captured(A, reply="lost"),))
    assert inconclusive(facts) == {"NET-MTU-004"}
    assert verdicts(facts)["NET-MTU-004"].findings[0].subject == f"{B.region} -> {A.region}"


def test_capture_gap_affects_only_capture_requirements():
    gap = Gap.of_node(A.region, A.name, "capture", "Operation not permitted", ("captures",))
    assert inconclusive(build_facts(gaps=(gap,))) == {"NET-MTU-004"}


def test_merges_pcap_files_per_host():
    files = pcap_files((captured(A), captured(B), captured(A)))
    assert files == {
        f"{A.name}.pcap": HEADER + 2 * A.name.encode(),
        f"{B.name}.pcap": HEADER + B.name.encode(),
    }


# Crafted packets


def with_crafted_packet(changed):
    kept = [
        packet
        for packet in build_facts().crafted
        if (packet.from_host, packet.node, packet.address) != (changed.from_host, changed.node, changed.address)
    ]
    return build_facts(crafted=(*kept, changed))


def test_lost_packet_names_both_nodes():
    facts = with_crafted_packet(crafted_packet(A, B, False, False))
    assert violated(facts) == {"NET-UNDR-010"}
    (finding,) = verdicts(facts)["NET-UNDR-010"].findings
    assert finding.subject == f"{A.name} -> {B.name}"


def test_drop_on_receiver_is_remark():
    facts = with_crafted_packet(crafted_packet(A, B, False, True))
    assert not violated(facts)
    assert f"{A.name} -> {B.name}" in verdicts(facts)["NET-UNDR-010"].remarks[0]


def test_undelivered_packet_without_capture_is_violation():
    assert violated(with_crafted_packet(crafted_packet(A, B, False, None))) == {"NET-UNDR-010"}


def test_unknown_delivery_is_inconclusive():
    assert inconclusive(with_crafted_packet(crafted_packet(A, B, None, None))) == {"NET-UNDR-010"}


def test_total_loss_is_inconclusive():
    facts = build_facts(
        crafted=tuple(replace(packet, arrived=False, reached=False) for packet in build_facts().crafted)
    )
    assert inconclusive(facts) == {"NET-MTU-009", "NET-UNDR-010"}


def test_unprobed_node_is_inconclusive():
    facts = build_facts(
        crafted=tuple(packet for packet in build_facts().crafted if B.name not in (packet.node, packet.from_host))
    )
    assert inconclusive(facts) == {"NET-UNDR-010"}


def test_unprobed_pair_is_inconclusive():
    pair = {A.name, B.name}
    facts = build_facts(
        crafted=tuple(packet for packet in build_facts().crafted if {packet.from_host, packet.node} != pair)
    )
    assert inconclusive(facts) == {"NET-UNDR-010"}
    subjects = {finding.subject for finding in verdicts(facts)["NET-UNDR-010"].findings}
    assert subjects == {f"{A.name} -> {B.name}", f"{B.name} -> {A.name}"}


def test_delivered_external_packet_names_address():
    facts = with_crafted_packet(crafted_packet(EXTERNAL_HOST, B, True, True, B.public_address))
    assert violated(facts) == {"NET-MTU-009"}
    (finding,) = verdicts(facts)["NET-MTU-009"].findings
    assert str(B.public_address) in finding.observed


def exposure(facts):
    return test_tunnels_are_closed_to_internet(PLAN, facts, admin_ssh_control(LAB))


def test_external_packet_dropped_by_node_is_exposure():
    facts = with_crafted_packet(crafted_packet(EXTERNAL_HOST, B, False, True, B.public_address))
    assert not violated(facts)
    assert exposure(facts).outcome is Outcome.VIOLATED
    assert B.name in exposure(facts).findings[0].subject


def test_closed_tunnel_needs_captured_control():
    assert exposure(build_facts()).outcome is Outcome.MET
    uncaptured = tuple(replace(packet, reached=None) for packet in build_facts().crafted)
    assert exposure(build_facts(crafted=uncaptured)).outcome is Outcome.INCONCLUSIVE


def test_exposure_needs_capture_on_every_node():
    uncaptured = tuple(
        replace(packet, reached=None) if packet.node == B.name else packet for packet in build_facts().crafted
    )
    verdict = exposure(build_facts(crafted=uncaptured))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert B.name in verdict.observed


def test_exposure_is_inconclusive_if_sender_fails():
    assert exposure(EncapsulationFacts()).outcome is Outcome.NOT_TESTED
    gap = Gap("", "the internet: crafted packets", "python3 not found", ("external_hosts",))
    assert exposure(EncapsulationFacts(gaps=(gap,))).outcome is Outcome.INCONCLUSIVE


def test_external_drop_needs_delivered_control():
    failed_controls = tuple(
        replace(packet, arrived=False) if packet.sender is PacketOrigin.MESH_NODE and packet.node == B.name else packet
        for packet in build_facts().crafted
    )
    assert "NET-MTU-009" in inconclusive(build_facts(crafted=failed_controls))


def test_missing_external_packets_are_inconclusive():
    facts = build_facts(
        crafted=tuple(packet for packet in build_facts().crafted if packet.sender is PacketOrigin.MESH_NODE)
    )
    assert inconclusive(facts) == {"NET-MTU-009"}


def test_external_drop_needs_confirmed_public_address():
    private = build_facts(
        crafted=tuple(
            replace(packet, address=next(node.address for node in LAB.nodes if node.name == packet.node))
            for packet in build_facts().crafted
        )
    )
    by_vpn = admin_ssh_control(LAB, lambda node: node.address)
    for facts, underlay in ((private, admin_ssh_control(LAB)), (private, by_vpn), (build_facts(), Underlay())):
        verdict = verdicts(facts, underlay=underlay)["NET-MTU-009"]
        assert verdict.outcome is Outcome.INCONCLUSIVE
        assert len(verdict.findings) == len(LAB.nodes)


def test_one_confirmed_address_per_node_suffices():
    more = tuple(crafted_packet(EXTERNAL_HOST, node, False, False) for node in LAB.nodes)
    assert not inconclusive(build_facts(crafted=(*build_facts().crafted, *more)))


def test_external_sender_gap_does_not_affect_node_pairs():
    gap = Gap("", "the internet: crafted packets", "python3 not found", ("external_hosts",))
    assert inconclusive(build_facts(gaps=(gap,))) == {"NET-MTU-009"}


@pytest.mark.parametrize(
    ("count", "arrived", "outcome"), [(1, False, "met"), (None, False, "not-tested"), (None, True, "violated")]
)
def test_private_nodes_need_no_public_control(count, arrived, outcome):
    private = {node.name: Instance(node.region, node.name, node.address) for node in LAB.nodes[:count]}
    crafted = tuple(
        replace(packet, address=private[packet.node].address, arrived=packet.arrived or arrived)
        if packet.node in private
        else packet
        for packet in build_facts().crafted
    )
    facts = build_facts(crafted=crafted)
    networks = CloudNetworks((), instances=tuple(private.values()))
    verdict = test_external_tunnel_packets_reach_no_pod(LAB.plan, facts, admin_ssh_control(LAB), networks)
    assert verdict.outcome == outcome
