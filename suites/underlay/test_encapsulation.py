"""Verify with crafted packets where the underlay carries tunnel packets (NET-UNDR-010, NET-UNDR-014).

The absence of a packet needs a positive control. A capture must contain the marked probes. An external packet counts as
dropped only if the node is reachable from the internet and equivalent packets from other nodes arrived.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from operator import itemgetter

from meshproof import Finding, PathRef, Plan, Verdict, conclude, gap_findings, not_applicable, not_tested, requirement
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.underlay.nodes import (
    ENCAPSULATION_NAMES,
    ENCRYPTED,
    NO_ENCAPSULATION,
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
from meshproof.model.plan import Encapsulation
from meshproof.model.sampling import coverage_note, group_pairs, required_pairs


@requirement("NET-UNDR-014", needs=["node-probes", "outside", "packet-capture"])
def test_tunnels_are_closed_to_internet(plan: Plan, encapsulation: EncapsulationFacts, underlay: Underlay) -> Verdict:
    """Verify that tunnel packets from the internet reach no node's interface (NET-UNDR-014)."""
    expected = "tunnel packets from the internet reach no node"
    if plan.encapsulation is Encapsulation.NONE:
        return not_applicable(expected, NO_ENCAPSULATION)
    public = confirmed_public_addresses(underlay)
    external = [packet for packet in encapsulation.crafted if packet.sender is PacketOrigin.EXTERNAL]
    probed = [packet for packet in external if packet.reached or str(packet.address) in public]
    gaps = gap_findings(encapsulation.gaps, "external_hosts", "tunnels")
    if len(probed) < len(external):  # missing control probes may have excluded these addresses
        gaps += gap_findings(underlay.gaps, "outside")
    if not probed and not gaps:
        return not_tested(expected, encapsulation.skip_reason or "needs a node with a public address", opt_in=True)
    verified = {
        (packet.region, packet.node)
        for packet in encapsulation.crafted
        if packet.sender is PacketOrigin.MESH_NODE and packet.reached
    }
    if unverified := {(packet.region, packet.node) for packet in probed if not packet.reached} - verified:
        reason = "no control packet from another node was captured"
        gaps.append(Finding(format_list(sorted(map(qualify_name, unverified))), "a working packet capture", reason))
    exposed: defaultdict[str, set[NodeKey]] = defaultdict(set)
    for packet in probed:
        if packet.reached:
            exposed[packet.from_host].add((packet.region, packet.node))
    return conclude(
        expected=expected,
        examined=sum(bool(packet.reached) or (packet.region, packet.node) in verified for packet in probed),
        what="node addresses probed with external tunnel packets",
        measured=format_values((packet.address for packet in probed), "nothing captured at"),
        violations=[
            Finding(
                PathRef(sender, format_list(sorted(map(qualify_name, nodes)))),
                "external tunnel packets to be filtered before the node",
                "tunnel packets captured on the node",
                "a security group allows the tunnel protocol from the internet; only the host firewall can drop it",
            )
            for sender, nodes in exposed.items()
        ],
        gaps=gaps,
    )


@requirement("NET-UNDR-010", needs=["node-probes"])
def test_underlay_carries_tunnel_packets(
    plan: Plan, inventory: Inventory, encapsulation: EncapsulationFacts
) -> Verdict:
    """Verify that the underlay carries tunnel packets between any two nodes (NET-UNDR-010)."""
    expected = "the underlay carries tunnel packets between any two nodes"
    if plan.encrypted:
        return not_applicable(expected, ENCRYPTED)
    if plan.encapsulation is Encapsulation.NONE:
        return not_applicable(expected, NO_ENCAPSULATION)
    if encapsulation.skip_reason:
        return not_tested(expected, encapsulation.skip_reason, opt_in=True)
    sent = [packet for packet in encapsulation.crafted if packet.sender is PacketOrigin.MESH_NODE]
    lost = [packet for packet in sent if packet.arrived is False and not packet.reached]
    dropped = [packet for packet in sent if packet.arrived is False and packet.reached]
    # If no packet arrived anywhere, a probe error is more likely than a filter.
    control_passed = any(packet.arrived or packet.reached for packet in sent)
    probed = set(_node_pairs(sent))
    findings = [
        Finding(
            describe_node_path(sources, targets, inventory),
            f"{ENCAPSULATION_NAMES[plan.encapsulation]} packets to pass",
            "tunnel packets lost in transit",
            "a security group or firewall blocks the tunnel protocol",
        )
        for sources, targets in group_pairs(encapsulation.node_sample, _node_pairs(lost), probed, itemgetter(0))
    ]
    seen = {node for pair in probed for node in pair}
    planned = [(node.region, node.name) for node in planned_nodes(plan, inventory)]
    present = [node for node in planned if node in seen]
    unprobed = (
        pair for pair in required_pairs(encapsulation.node_sample, present, present, probed) if pair not in probed
    )
    return conclude(
        expected=expected,
        examined=len(sent),
        what=f"ordered node pairs{coverage_note(probed)}",
        measured=format_values((packet.address for packet in sent if packet.arrived or packet.reached), "received at"),
        violations=findings if control_passed else (),
        gaps=[
            *gap_findings(encapsulation.gaps, "crafted"),
            *(() if control_passed else findings),
            *(
                Finding(
                    PathRef(*map(qualify_name, pair)),
                    "a delivery result",
                    packet.detail or "unknown",
                )
                for packet, pair in zip(sent, _node_pairs(sent), strict=True)
                if packet.arrived is None
            ),
            *(
                Finding("node " + qualify_name(node), "tunnel probes", "not probed")
                for node in planned
                if node not in seen
            ),
            *(
                Finding(
                    describe_node_path(sources, targets, inventory),
                    "tunnel probes",
                    "not probed",
                )
                for sources, targets in group_by_location(unprobed)
            ),
        ],
        warnings=[
            f"{describe_nodes(sources, inventory)} -> "
            f"{describe_nodes(targets, inventory)}: the receiver drops tunnel packets"
            for sources, targets in group_pairs(encapsulation.node_sample, _node_pairs(dropped), probed, itemgetter(0))
        ],
    )


def _node_pairs(packets: Iterable[CraftedTunnelPacket]) -> Iterator[tuple[NodeKey, NodeKey]]:
    for packet in packets:
        yield (packet.from_region, packet.from_host), (packet.region, packet.node)
