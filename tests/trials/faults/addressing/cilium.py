"""Addressing faults on Cilium (NET-ADDR): cluster pools and node pod CIDRs."""

from collections.abc import Iterator

from meshproof.lab.cilium.cni import ADDRESS_ANNOTATION
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.model import Create, Fault, Patch
from tests.trials.faults.steps.cilium import CILIUM_NODES, CONFIG
from tests.trials.faults.steps.objects import PODS, field_equals, pause_pod

_OUTSIDE_ADDRESS = "10.42.0.17"
_UNKNOWN_BLOCK = frozenset({"NET-ROUTE-008", "NET-ROUTE-019", "NET-ROUTE-021"})
"""Affected by a block that exists only in the API, not in any FIB or agent node list."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the addressing faults of a Cilium lab."""
    first, second, third = lab.regions
    pool = f"{third.plan.pod_cidr} {second.plan.node_cidr}"
    yield Fault(
        name="pool-overlaps-node-subnet",
        summary=f"the pool of {third.name} covers the node subnet of {second.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-005",
        steps=(Patch(third.name, CONFIG, {"data": {"cluster-pool-ipv4-cidr": pool}}),),
        follows=frozenset({"NET-ROUTE-014"}),
    )

    worker = first.nodes[-1]
    yield Fault(
        name="pod-in-default-cidr",
        summary=f"a pod in {first.name} started before the CNI and has the IP {_OUTSIDE_ADDRESS}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-006",
        steps=(
            Create(first.name, PODS, pause_pod(worker, "early", annotations={ADDRESS_ANNOTATION: _OUTSIDE_ADDRESS})),
        ),
        confirm=field_equals(first.name, f"{PODS}/early", ("status", "podIP"), _OUTSIDE_ADDRESS),
    )
    foreign = f"{first.plan.pod_cidr[77 * 256]}/24"
    for name, requirement, node, block, description in (
        ("block-from-remote-cidr", "NET-ADDR-006", third.nodes[-1], foreign, f"from the pod CIDR of {first.name}"),
        ("block-owned-twice", "NET-ADDR-010", worker, first.nodes[0].block, f"of {first.nodes[0].name}"),
    ):
        summary = f"{node.name} also owns a block {description}"
        yield Fault(name, summary, Layer.ADDRESSING, requirement, (_add_block(node, block),), follows=_UNKNOWN_BLOCK)


def _add_block(node: LabNode, cidr: object) -> Patch:
    blocks = [str(node.block), str(cidr)]
    return Patch(node.region, f"{CILIUM_NODES}/{node.name}", {"spec": {"ipam": {"podCIDRs": blocks}}})
