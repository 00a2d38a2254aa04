"""Verify with crafted packets where the underlay carries tunnel packets (NET-UNDR-010, NET-UNDR-014).

The absence of a packet needs a positive control. A capture must contain the marked probes. An external packet counts as
dropped only if the node is reachable from the internet and equivalent packets from other nodes arrived.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter

from meshproof import Finding, PathRef, Plan, Verdict, conclude, gap_findings, not_tested, requirement
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.underlay.nodes import (
    ENCAPSULATION_NAMES,
    confirmed_public_addresses,
)
from meshproof.model.facts import (
    CraftedTunnelPacket,
    EncapsulationFacts,
    Inventory,
    PacketOrigin,
    Underlay,
)
from meshproof.model.facts.findings import describe_node_path, describe_nodes
from meshproof.model.formatting import NodeKey, format_list, group_by_location, qualify_name
from meshproof.model.measurements import format_values
from meshproof.model.sampling import NodeSample, coverage_note, group_pairs, required_pairs
from meshproof.model.verdict import Findings
from meshproof.suites import skips


@requirement("NET-UNDR-014", needs=["node-probes", "outside", "packet-capture"], skip_if=[skips.NO_ENCAPSULATION])
def test_tunnels_are_closed_to_internet(plan: Plan, encapsulation: EncapsulationFacts, underlay: Underlay) -> Verdict:
    """Verify that tunnel packets from the internet reach no node's interface (NET-UNDR-014)."""
    expected = "tunnel packets from the internet reach no node"
    public = confirmed_public_addresses(underlay)
    external = [packet for packet in encapsulation.crafted if packet.sender is PacketOrigin.EXTERNAL]
    probed = [packet for packet in external if packet.reached or str(packet.address) in public]
    gaps = gap_findings(encapsulation.gaps, "external_hosts", "tunnels")
    if len(probed) < len(external):  # missing control probes may have excluded these addresses
        gaps += gap_findings(underlay.gaps, "outside")
    if not probed and not gaps:
        return not_tested(expected, encapsulation.skip_reason or "needs a node with a public address", opt_in=True)
    captured = _check_captures(encapsulation, probed)
    return conclude(
        expected=expected,
        examined=captured.examined,
        what="node addresses probed with external tunnel packets",
        measured=format_values((packet.address for packet in probed), "nothing captured at"),
        violations=captured.violations,
        gaps=gaps + captured.gaps,
    )


def _check_captures(encapsulation: EncapsulationFacts, external: Iterable[CraftedTunnelPacket]) -> Findings:
    """Check that no node captured a tunnel packet that an external host sent.

    The result for a node is inconclusive unless it captured a packet from another node, which shows that capture works.
    """
    verified = {
        (packet.region, packet.node)
        for packet in encapsulation.crafted
        if packet.sender is PacketOrigin.MESH_NODE and packet.reached
    }
    unverified = set()
    exposed: defaultdict[str, set[NodeKey]] = defaultdict(set)
    found = Findings()
    for packet in external:
        node = packet.region, packet.node
        if packet.reached:
            exposed[packet.from_host].add(node)
        elif node not in verified:
            unverified.add(node)
            continue
        found.examined += 1
    if unverified:
        reason = "no control packet from another node was captured"
        found.gaps.append(
            Finding(format_list(sorted(map(qualify_name, unverified))), "a working packet capture", reason)
        )
    for sender, nodes in exposed.items():
        found.violations.append(
            Finding(
                PathRef(sender, format_list(sorted(map(qualify_name, nodes)))),
                "external tunnel packets to be filtered before the node",
                "tunnel packets captured on the node",
                cause="a security group allows the tunnel protocol from the internet; "
                "only the host firewall can drop it",
            )
        )
    return found


@requirement(
    "NET-UNDR-010",
    needs=["node-probes"],
    skip_if=[skips.ENCRYPTED, skips.NO_ENCAPSULATION],
    predicted_skip=skips.cannot_craft_packets,
)
def test_underlay_carries_tunnel_packets(
    plan: Plan, inventory: Inventory, encapsulation: EncapsulationFacts
) -> Verdict:
    """Verify that the underlay carries tunnel packets between any two nodes (NET-UNDR-010)."""
    expected = "the underlay carries tunnel packets between any two nodes"
    if encapsulation.skip_reason:
        return not_tested(expected, encapsulation.skip_reason, opt_in=True)
    sent = [packet for packet in encapsulation.crafted if packet.sender is PacketOrigin.MESH_NODE]
    received = [packet for packet in sent if packet.arrived or packet.reached]
    probed = set(_node_pairs(sent))
    lost = _lost_in_transit(plan, inventory, encapsulation.node_sample, sent)
    found = Findings(gaps=gap_findings(encapsulation.gaps, "crafted"))
    if received:
        found.violations += lost
    else:
        # If no packet arrived anywhere, a probe error is more likely than a filter.
        found.gaps += lost
    found.gaps += _unknown_deliveries(sent)
    found.gaps += _missing_probes(plan, inventory, encapsulation.node_sample, probed)
    return conclude(
        expected=expected,
        examined=len(sent),
        what=f"ordered node pairs{coverage_note(probed)}",
        measured=format_values((packet.address for packet in received), "received at"),
        violations=found.violations,
        gaps=found.gaps,
        remarks=list(_dropped_by_receiver(inventory, encapsulation.node_sample, sent)),
    )


def _lost_in_transit(
    plan: Plan, inventory: Inventory, sample: NodeSample | None, sent: Sequence[CraftedTunnelPacket]
) -> Iterator[Finding]:
    lost = [packet for packet in sent if packet.arrived is False and not packet.reached]
    for sources, targets in group_pairs(sample, _node_pairs(lost), set(_node_pairs(sent)), itemgetter(0)):
        yield Finding(
            describe_node_path(sources, targets, inventory),
            f"{ENCAPSULATION_NAMES[plan.encapsulation]} packets to pass",
            "tunnel packets lost in transit",
            cause="a security group, or a firewall on the sender or on the path, blocks the tunnel protocol",
        )


def _dropped_by_receiver(
    inventory: Inventory, sample: NodeSample | None, sent: Sequence[CraftedTunnelPacket]
) -> Iterator[str]:
    dropped = [packet for packet in sent if packet.arrived is False and packet.reached]
    for sources, targets in group_pairs(sample, _node_pairs(dropped), set(_node_pairs(sent)), itemgetter(0)):
        path = f"{describe_nodes(sources, inventory)} -> {describe_nodes(targets, inventory)}"
        yield f"{path}: the receiver drops tunnel packets"


def _unknown_deliveries(sent: Sequence[CraftedTunnelPacket]) -> Iterator[Finding]:
    for packet, pair in zip(sent, _node_pairs(sent), strict=True):
        if packet.arrived is None:
            yield Finding(PathRef(*map(qualify_name, pair)), "a delivery result", packet.detail or "unknown")


def _missing_probes(
    plan: Plan, inventory: Inventory, sample: NodeSample | None, probed: set[tuple[NodeKey, NodeKey]]
) -> Iterator[Finding]:
    """Yield a gap for each node without any probe, then for the unprobed pairs of the other nodes."""
    seen = {node for pair in probed for node in pair}
    present = []
    for node in planned_nodes(plan, inventory):
        key = node.region, node.name
        if key in seen:
            present.append(key)
        else:
            yield Finding("node " + qualify_name(key), "tunnel probes", "not probed")
    unprobed = (pair for pair in required_pairs(sample, present, present, probed) if pair not in probed)
    for sources, targets in group_by_location(unprobed):
        yield Finding(describe_node_path(sources, targets, inventory), "tunnel probes", "not probed")


def _node_pairs(packets: Iterable[CraftedTunnelPacket]) -> Iterator[tuple[NodeKey, NodeKey]]:
    for packet in packets:
        yield (packet.from_region, packet.from_host), (packet.region, packet.node)
