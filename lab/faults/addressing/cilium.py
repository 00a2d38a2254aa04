"""Addressing faults on Cilium (NET-ADDR): cluster pools, node pod CIDRs and ClusterIPs."""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from lab.cilium.cni import ADDRESS_ANNOTATION
from lab.faults.expectations import REMOTE_DNS
from lab.faults.model import Create, Fault, FaultError, Patch
from lab.faults.steps.cilium.topology import CONFIG, EASTUS, EUROPE, SYSTEM, WESTUS, cilium_node_path
from lab.faults.steps.objects import PODS, EditObject, field_equals, pause_pod
from lab.topology import LabNode, LabRegion

_DEFAULT_CIDR_ADDRESS = "10.42.0.17"
"""In the default pod CIDR of k3s."""

_COREDNS = f"{SYSTEM}/configmaps/coredns"
_POOL = "cluster-pool-ipv4-cidr"
_FOREIGN_BLOCK = EASTUS.plan.pod_cidr[77 * 256]
_SMALL_BLOCK = EASTUS.plan.pod_cidr[200 * 256]

_UNKNOWN_BLOCK = frozenset({"NET-ROUTE-008", "NET-ROUTE-009", "NET-ROUTE-019", "NET-ROUTE-021"})
"""Affected by a block that exists only in the API, not in any FIB or agent node list."""


def _extra_pool_cidr(
    region: LabRegion, cidr: object, name: str, summary: str, requirement: str, *follows: str
) -> Fault:
    cidrs = f"{region.plan.pod_cidr} {cidr}"
    return Fault(
        name=name,
        summary=summary,
        layer=Layer.ADDRESSING,
        requirement=requirement,
        steps=(Patch(region.name, CONFIG, {"data": {_POOL: cidrs}}),),
        confirm=field_equals(region.name, CONFIG, ("data", _POOL), cidrs),
        # The pool determines which traffic is masqueraded.
        follows=frozenset(follows) | {"NET-ROUTE-014"},
    )


def _extra_block(node: LabNode, cidr: str, name: str, summary: str, requirement: str, *follows: str) -> Fault:
    blocks = [str(node.block), cidr]
    return Fault(
        name=name,
        summary=summary,
        layer=Layer.ADDRESSING,
        requirement=requirement,
        steps=(Patch(node.region, cilium_node_path(node), {"spec": {"ipam": {"podCIDRs": blocks}}}),),
        confirm=field_equals(node.region, cilium_node_path(node), ("spec", "ipam", "podCIDRs"), blocks),
        follows=_UNKNOWN_BLOCK.union(follows),
    )


def _forward_to_service(coredns: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that forwards the second region's zone to its DNS ClusterIP instead of its NodePorts."""
    nodes = " ".join(f"{node.address}:{WESTUS.dns_port}" for node in WESTUS.nodes)
    corefile = coredns["data"]["Corefile"]
    if nodes not in corefile:
        raise FaultError(f"the Corefile does not forward to {nodes}: {corefile}")
    return {"data": {"Corefile": corefile.replace(nodes, str(WESTUS.plan.dns_address))}}


FAULTS: tuple[Fault, ...] = (
    _extra_pool_cidr(
        WESTUS,
        next(EASTUS.plan.pod_cidr.subnets()),
        "overlapping-pools",
        f"the pool of {WESTUS.name} includes half of the pod CIDR of {EASTUS.name}",
        "NET-ADDR-003",
        "NET-ADDR-005",
        "NET-ADDR-009",
    ),
    Fault(
        name="dns-forwards-to-a-remote-service",
        summary=f"DNS in {EASTUS.name} forwards the zone of {WESTUS.name} to a ClusterIP of that cluster",
        layer=Layer.DNS,
        requirement="NET-ADDR-004",
        steps=(EditObject(EASTUS.name, _COREDNS, _forward_to_service),),
        confirm=lambda control: f"forward . {WESTUS.plan.dns_address}" in str(control.get(EASTUS.name, _COREDNS)),
        follows=REMOTE_DNS | {"NET-DNS-001", "NET-DNS-002"},
    ),
    _extra_pool_cidr(
        EUROPE,
        WESTUS.plan.node_cidr,
        "pool-overlaps-node-subnet",
        f"the pool of {EUROPE.name} covers the node subnet of {WESTUS.name}",
        "NET-ADDR-005",
    ),
    Fault(
        name="pod-in-default-cidr",
        summary=f"a pod in {EASTUS.name} started before the CNI and has the IP {_DEFAULT_CIDR_ADDRESS}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-006",
        steps=(
            Create(
                EASTUS.name,
                PODS,
                pause_pod(EASTUS.nodes[1], "early", annotations={ADDRESS_ANNOTATION: _DEFAULT_CIDR_ADDRESS}),
            ),
        ),
        confirm=field_equals(EASTUS.name, f"{PODS}/early", ("status", "podIP"), _DEFAULT_CIDR_ADDRESS),
    ),
    _extra_block(
        EUROPE.nodes[2],
        f"{_FOREIGN_BLOCK}/24",
        "block-from-remote-cidr",
        f"{EUROPE.nodes[2].name} owns a block from the pod CIDR of {EASTUS.name}",
        "NET-ADDR-009",
    ),
    _extra_block(
        EASTUS.nodes[2],
        str(EASTUS.nodes[1].block),
        "block-owned-twice",
        f"{EASTUS.nodes[2].name} also owns the block of {EASTUS.nodes[1].name}",
        "NET-ADDR-010",
    ),
    _extra_block(
        EASTUS.nodes[2],
        f"{_SMALL_BLOCK}/25",
        "wrong-block-size",
        f"{EASTUS.nodes[2].name} owns a /25 block instead of a /24",
        "NET-ADDR-011",
    ),
)
