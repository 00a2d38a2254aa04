"""Verify from packet captures that the CNI encrypts pod traffic between clusters (NET-MTU-012)."""

from __future__ import annotations

from collections.abc import Iterable

from meshproof import Finding, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import (
    EncapsulationFacts,
    Inventory,
)
from meshproof.model.facts.encapsulation import EncryptionCapture
from meshproof.model.facts.findings import describe_nodes, node_gap
from meshproof.model.formatting import group_by_location
from meshproof.model.plan import Cni


@requirement("NET-MTU-012")
def test_no_cleartext_between_clusters(plan: Plan, inventory: Inventory, encapsulation: EncapsulationFacts) -> Verdict:
    """Verify that no marked probe leaves a node in cleartext, although it arrives and ciphertext is captured."""
    protocol = plan.cni_settings.encryption.value

    def findings(captures: Iterable[EncryptionCapture], observed: str, cause: str | None = None) -> list[Finding]:
        pairs = (((c.sender.region, c.sender.node), (c.receiver.region, c.receiver.node)) for c in captures)
        return [
            Finding(" -> ".join(describe_nodes(nodes, inventory) for nodes in ends), protocol, observed, cause)
            for ends in group_by_location(pairs)
        ]

    cause = "encryption is disabled on one of the nodes, or a route bypasses it"
    if plan.cni is Cni.CALICO_BGP and not plan.cni_settings.federation:
        cause = "without federation, Calico's WireGuard encrypts only within a cluster"
    hidden = [each for each in encapsulation.encryption if not each.cleartext]
    senders = {(each.sender.region, each.sender.node) for each in encapsulation.encryption}
    return conclude(
        expected=f"pod traffic between clusters leaves every node encrypted with {protocol}",
        examined=len(encapsulation.encryption),
        what="ordered node pairs",
        measured=f"no cleartext; all probes arrived and {protocol} packets were captured",
        violations=findings(
            (each for each in encapsulation.encryption if each.cleartext), "payload in cleartext", cause
        ),
        gaps=[
            *gap_findings([*inventory.gaps, *encapsulation.gaps]),
            *findings((each for each in hidden if not each.answered), "the probe got no reply"),
            *findings((each for each in hidden if not each.ciphertext), f"no {protocol} packet was captured"),
            *(
                node_gap(node, "a packet capture", encapsulation.gaps)
                for node in planned_nodes(plan, inventory)
                if (node.region, node.name) not in senders
            ),
        ],
    )
