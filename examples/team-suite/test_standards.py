"""One check on built-in facts, and one on the suite's own."""

from meshproof import Finding, NodeRef, ObjectRef, Verdict, conclude, gap_findings, requirement
from meshproof.model.facts import Inventory

from .observers import StorageClasses

ZONE = "topology.kubernetes.io/zone"
LATE_BINDING = "WaitForFirstConsumer"


@requirement("ACME-001")
def test_nodes_have_zones(inventory: Inventory) -> Verdict:
    return conclude(
        expected=f"every node has the label {ZONE}",
        examined=len(inventory.nodes),
        what="nodes",
        violations=[
            Finding(NodeRef(node.region, node.name), "a zone label", "it has no zone label")
            for node in inventory.nodes
            if not node.label(ZONE)
        ],
        gaps=gap_findings(inventory.gaps, "nodes"),
    )


@requirement("ACME-002")
def test_volumes_bind_late(storage_classes: StorageClasses) -> Verdict:
    return conclude(
        expected=f"every StorageClass has the binding mode {LATE_BINDING}",
        examined=len(storage_classes.items),
        what="StorageClasses",
        violations=[
            Finding(ObjectRef(each.region, f"StorageClass {each.name}"), LATE_BINDING, each.binding_mode)
            for each in storage_classes.items
            if each.binding_mode != LATE_BINDING
        ],
        gaps=gap_findings(storage_classes.gaps),
    )
