"""Addressing faults on Calico (NET-ADDR): IP pools, IPAM blocks and service CIDRs."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Network

from meshproof.lab.calico.resources import block_affinity, cluster_object, empty_block
from meshproof.lab.faults.expectations import MESH_PATHS, REMOTE_DNS
from meshproof.lab.faults.model import Create, Fault, Patch
from meshproof.lab.faults.steps.calico import BGP_CONFIGURATION, CALICO
from meshproof.lab.faults.steps.node import route_exists, route_is_absent
from meshproof.lab.faults.steps.objects import PODS, field_equals, pause_pod
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.layer import Layer

_OUTSIDE_ADDRESS = "10.99.0.5"


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults."""
    first, second, third = lab.regions
    overlap = next(first.plan.pod_cidr.subnets(prefixlen_diff=2))
    yield Fault(
        name="overlapping-pools",
        summary=f"a pool in {second.name} covers {overlap}, part of the pod CIDR of {first.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-003",
        steps=(_create_pool(second, overlap),),
        follows=frozenset({"NET-ADDR-005", "NET-ROUTE-013"}),
    )
    advertised = {"spec": {"serviceClusterIPs": [{"cidr": str(first.plan.service_cidr)}]}}
    yield Fault(
        name="service-cidrs-overlap",
        summary=f"{second.name} advertises the service CIDR of {first.name} instead of its own",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-004",
        steps=(Patch(second.name, BGP_CONFIGURATION, advertised),),
        # Other regions lose their route to this region's Services, including DNS.
        follows=REMOTE_DNS
        | {"NET-ADDR-005", "NET-ROUTE-011", "NET-ROUTE-012", "NET-ROUTE-016", "NET-ROUTE-018", "NET-POD-008"},
    )
    yield Fault(
        name="pool-overlaps-node-subnet",
        summary=f"a pool of {third.name} covers the node subnet of {second.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-005",
        steps=(_create_pool(third, second.plan.node_cidr),),
        follows=frozenset({"NET-ROUTE-013"}),
    )
    control_plane, worker = first.nodes[0], first.nodes[-1]
    pod = pause_pod(worker, "stray", annotations={"cni.projectcalico.org/ipAddrs": f'["{_OUTSIDE_ADDRESS}"]'})
    yield Fault(
        name="pod-outside-its-pool",
        summary=f"a pod in {first.name} has the IP {_OUTSIDE_ADDRESS}, outside all pools",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-006",
        steps=(Create(first.name, PODS, pod),),
        confirm=field_equals(first.name, f"{PODS}/stray", ("status", "podIP"), _OUTSIDE_ADDRESS),
    )
    foreign = IPv4Network((first.plan.pod_cidr[20 * 256], first.plan.block_size))
    yield Fault(
        name="block-from-remote-cidr",
        summary=f"{third.nodes[-1].name} owns and advertises a block from the pod CIDR of {first.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-009",
        steps=_claim_block(third.nodes[-1], foreign),
        confirm=route_exists(third.nodes[-1], foreign),
        follows=frozenset({"NET-ROUTE-009", "NET-ROUTE-016"}),
    )
    yield Fault(
        name="block-owned-twice",
        summary=f"{control_plane.name} also claims the block of {worker.name}, and both advertise it",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-010",
        steps=(Create(first.name, f"{CALICO}/blockaffinities", block_affinity(control_plane.name, worker.block)),),
        confirm=route_is_absent(control_plane, worker.block),
        follows=MESH_PATHS
        | {"NET-POD-006", "NET-POD-008", "NET-ROUTE-008", "NET-ROUTE-009", "NET-ROUTE-010", "NET-ROUTE-016"}
        | {"NET-DNS-012"},
    )
    small = IPv4Network((first.plan.pod_cidr[60 * 256], 28))
    yield Fault(
        name="wrong-block-size",
        summary=f"{worker.name} owns a /28 block instead of a /{first.plan.block_size}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-011",
        steps=_claim_block(worker, small),
        confirm=route_exists(worker, small),
    )


def _create_pool(region: LabRegion, cidr: IPv4Network) -> Create:
    spec = {"cidr": str(cidr), "ipipMode": "Always", "vxlanMode": "Never", "nodeSelector": "all()"}
    return Create(region.name, f"{CALICO}/ippools", cluster_object("IPPool", "stray", spec))


def _claim_block(node: LabNode, block: IPv4Network) -> tuple[Create, Create]:
    """Create the IPAMBlock and BlockAffinity that assign a block to a node."""
    return (
        Create(node.region, f"{CALICO}/ipamblocks", empty_block(node.name, block)),
        Create(node.region, f"{CALICO}/blockaffinities", block_affinity(node.name, block)),
    )
