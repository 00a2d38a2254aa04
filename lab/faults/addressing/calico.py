"""Addressing faults on Calico (NET-ADDR): IP pools, IPAM blocks and service CIDRs."""

from __future__ import annotations

from ipaddress import IPv4Network
from typing import Any

from analysis.core.layer import Layer
from lab.calico.resources import block_affinity, empty_block
from lab.faults.expectations import MESH_PATHS, REMOTE_DNS
from lab.faults.model import Create, Fault, Patch
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO, WEST
from lab.faults.steps.node import route_exists
from lab.faults.steps.objects import PODS, field_equals, object_exists, pause_pod
from lab.topology import LabNode, LabRegion

_FOREIGN_BLOCK = IPv4Network("192.168.20.0/26")
_SMALL_BLOCK = IPv4Network("192.168.60.0/28")
_OUTSIDE_ADDRESS = "10.99.0.5"
_STRAY_POOL = "192.168.0.0/20"


def _pool(name: str, cidr: str) -> dict[str, Any]:
    return {
        "apiVersion": "crd.projectcalico.org/v1",
        "kind": "IPPool",
        "metadata": {"name": name},
        "spec": {"cidr": cidr, "vxlanMode": "Always", "ipipMode": "Never", "nodeSelector": "all()"},
    }


def _claim_block(region: LabRegion, node: LabNode, block: IPv4Network) -> tuple[Create, Create]:
    """Create the IPAMBlock and BlockAffinity that assign a block to a node."""
    return (
        Create(region.name, f"{CALICO}/ipamblocks", empty_block(node.name, block)),
        Create(region.name, f"{CALICO}/blockaffinities", block_affinity(node.name, block)),
    )


def _block_owned_twice() -> Fault:
    owner, claimant = EAST.nodes[1], EAST.nodes[2]
    claim = Create(EAST.name, f"{CALICO}/blockaffinities", block_affinity(claimant.name, owner.block))
    return Fault(
        name="block-owned-twice",
        summary=f"{claimant.name} also claims the block of {owner.name}, and both advertise it",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-010",
        steps=(claim,),
        confirm=route_exists(claimant, owner.block),
        follows=MESH_PATHS
        | {"NET-POD-006", "NET-POD-008", "NET-ROUTE-008", "NET-ROUTE-009", "NET-ROUTE-010", "NET-ROUTE-016"}
        | {"NET-DNS-012"},
    )


FAULTS: tuple[Fault, ...] = (
    Fault(
        name="overlapping-pools",
        summary=f"a pool in {OHIO.name} covers {_STRAY_POOL}, part of the pod CIDR of {EAST.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-003",
        steps=(Create(OHIO.name, f"{CALICO}/ippools", _pool("stray", _STRAY_POOL)),),
        confirm=object_exists(OHIO.name, f"{CALICO}/ippools/stray"),
        follows=frozenset({"NET-ADDR-005", "NET-ROUTE-013"}),
    ),
    Fault(
        name="service-cidrs-overlap",
        summary=f"{OHIO.name} advertises the service CIDR of {EAST.name} instead of its own",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-004",
        steps=(
            Patch(
                OHIO.name,
                f"{CALICO}/bgpconfigurations/default",
                {"spec": {"serviceClusterIPs": [{"cidr": str(EAST.plan.service_cidr)}]}},
            ),
        ),
        confirm=field_equals(
            OHIO.name,
            f"{CALICO}/bgpconfigurations/default",
            ("spec", "serviceClusterIPs"),
            [{"cidr": str(EAST.plan.service_cidr)}],
        ),
        # Other regions lose their route to this region's Services, including DNS.
        follows=REMOTE_DNS
        | {"NET-ADDR-005", "NET-ROUTE-011", "NET-ROUTE-012", "NET-ROUTE-016", "NET-ROUTE-018", "NET-POD-008"},
    ),
    Fault(
        name="pool-overlaps-node-subnet",
        summary=f"a pool of {WEST.name} covers the node subnet of {OHIO.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-005",
        steps=(Create(WEST.name, f"{CALICO}/ippools", _pool("stray", str(OHIO.plan.node_cidr))),),
        confirm=object_exists(WEST.name, f"{CALICO}/ippools/stray"),
        follows=frozenset({"NET-ROUTE-013"}),
    ),
    Fault(
        name="pod-outside-its-pool",
        summary=f"a pod in {EAST.name} has the IP {_OUTSIDE_ADDRESS}, outside all pools",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-006",
        steps=(
            Create(
                EAST.name,
                PODS,
                pause_pod(
                    EAST.nodes[1], "stray", annotations={"cni.projectcalico.org/ipAddrs": f'["{_OUTSIDE_ADDRESS}"]'}
                ),
            ),
        ),
        confirm=field_equals(EAST.name, f"{PODS}/stray", ("status", "podIP"), _OUTSIDE_ADDRESS),
    ),
    Fault(
        name="block-from-remote-cidr",
        summary=f"{WEST.nodes[3].name} owns and advertises a block from the pod CIDR of {EAST.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-009",
        steps=_claim_block(WEST, WEST.nodes[3], _FOREIGN_BLOCK),
        confirm=route_exists(WEST.nodes[3], _FOREIGN_BLOCK),
        follows=frozenset({"NET-ROUTE-009", "NET-ROUTE-016"}),
    ),
    _block_owned_twice(),
    Fault(
        name="wrong-block-size",
        summary=f"{EAST.nodes[3].name} owns a /28 block instead of a /26",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-011",
        steps=_claim_block(EAST, EAST.nodes[3], _SMALL_BLOCK),
        confirm=route_exists(EAST.nodes[3], _SMALL_BLOCK),
    ),
)
