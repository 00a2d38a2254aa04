"""An `assert` on built-in facts, and a verdict with findings on the suite's own."""

from meshproof import Finding, ObjectRef, Verdict, conclude, requirement
from meshproof.model.facts import Inventory

from .observers import StorageClasses

ZONE = "topology.kubernetes.io/zone"
LATE_BINDING = "WaitForFirstConsumer"


@requirement("ACME-001")
def test_nodes_have_zones(inventory: Inventory) -> None:
    unlabelled = [node.name for node in inventory.nodes if not node.label(ZONE)]
    assert not unlabelled, f"no zone label on {', '.join(unlabelled)}"


@requirement("ACME-002")
def test_volumes_bind_late(storage_classes: StorageClasses) -> Verdict:
    return conclude(
        expected=f"every StorageClass has the binding mode {LATE_BINDING}",
        examined=len(storage_classes.items),
        what="StorageClasses",
        violations=[
            Finding(ObjectRef(item.region, f"StorageClass {item.name}"), LATE_BINDING, item.binding_mode)
            for item in storage_classes.items
            if item.binding_mode != LATE_BINDING
        ],
        gaps=storage_classes.gaps,
    )
