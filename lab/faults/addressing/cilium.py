"""Addressing faults on Cilium (NET-ADDR): cluster pools, node pod CIDRs and ClusterIPs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from meshproof.lab.cilium.cni import ADDRESS_ANNOTATION
from meshproof.lab.faults.expectations import REMOTE_DNS
from meshproof.lab.faults.model import Create, Fault, Patch
from meshproof.lab.faults.steps.cilium import CILIUM_NODES, CONFIG, SYSTEM
from meshproof.lab.faults.steps.objects import PODS, EditObject, field_equals, pause_pod
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.layer import Layer

_OUTSIDE_ADDRESS = "10.42.0.17"
_UNKNOWN_BLOCK = frozenset({"NET-ROUTE-008", "NET-ROUTE-009", "NET-ROUTE-019", "NET-ROUTE-021"})
"""Affected by a block that exists only in the API, not in any FIB or agent node list."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults."""
    first, second, third = lab.regions
    yield Fault(
        name="overlapping-pools",
        summary=f"the pool of {second.name} includes half of the pod CIDR of {first.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-003",
        steps=(_extend_pool(second, next(first.plan.pod_cidr.subnets())),),
        # The pool also determines which traffic is masqueraded.
        follows=frozenset({"NET-ADDR-005", "NET-ADDR-009", "NET-ROUTE-014"}),
    )
    yield Fault(
        name="pool-overlaps-node-subnet",
        summary=f"the pool of {third.name} covers the node subnet of {second.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-005",
        steps=(_extend_pool(third, second.plan.node_cidr),),
        follows=frozenset({"NET-ROUTE-014"}),
    )

    def forward_to_service(coredns: dict[str, Any]) -> dict[str, Any]:
        node_ports = " ".join(f"{node.address}:{second.dns_port}" for node in second.nodes)
        return {"data": {"Corefile": coredns["data"]["Corefile"].replace(node_ports, str(second.plan.dns_address))}}

    yield Fault(
        name="dns-forwards-to-a-remote-service",
        summary=f"DNS in {first.name} forwards the zone of {second.name} to a ClusterIP of that cluster",
        layer=Layer.DNS,
        requirement="NET-ADDR-004",
        steps=(EditObject(first.name, f"{SYSTEM}/configmaps/coredns", forward_to_service),),
        follows=REMOTE_DNS | {"NET-DNS-001", "NET-DNS-002"},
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
    foreign, small = f"{first.plan.pod_cidr[77 * 256]}/24", f"{first.plan.pod_cidr[200 * 256]}/25"
    for name, requirement, node, block, description in (
        ("block-from-remote-cidr", "NET-ADDR-009", third.nodes[-1], foreign, f"from the pod CIDR of {first.name}"),
        ("block-owned-twice", "NET-ADDR-010", worker, first.nodes[0].block, f"of {first.nodes[0].name}"),
        ("wrong-block-size", "NET-ADDR-011", worker, small, "of the size /25 instead of /24"),
    ):
        summary = f"{node.name} also owns a block {description}"
        yield Fault(name, summary, Layer.ADDRESSING, requirement, (_add_block(node, block),), follows=_UNKNOWN_BLOCK)


def _extend_pool(region: LabRegion, cidr: object) -> Patch:
    return Patch(region.name, CONFIG, {"data": {"cluster-pool-ipv4-cidr": f"{region.plan.pod_cidr} {cidr}"}})


def _add_block(node: LabNode, cidr: object) -> Patch:
    blocks = [str(node.block), str(cidr)]
    return Patch(node.region, f"{CILIUM_NODES}/{node.name}", {"spec": {"ipam": {"podCIDRs": blocks}}})
