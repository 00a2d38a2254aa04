"""Addressing faults on Calico (NET-ADDR): IP pools, IPAM blocks and service CIDRs."""

from collections.abc import Iterator
from ipaddress import IPv4Network

from meshproof.lab.calico.resources import block_affinity, cluster_object, empty_block
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import MESH_PATHS, REMOTE_DNS
from tests.trials.faults.model import Create, Fault, Patch
from tests.trials.faults.steps.calico import BGP_CONFIGURATION, CALICO
from tests.trials.faults.steps.node import route_exists, route_is_absent
from tests.trials.faults.steps.objects import PODS, field_equals, pause_pod

_OUTSIDE_ADDRESS = "10.99.0.5"


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the addressing faults of a Calico lab."""
    first, second, third = lab.regions
    overlap = next(first.plan.pod_cidr.subnets(prefixlen_diff=2))
    pool = {"cidr": str(overlap), "ipipMode": "Always", "vxlanMode": "Never", "nodeSelector": "all()"}
    yield Fault(
        name="overlapping-pools",
        summary=f"a pool in {second.name} covers {overlap}, part of the pod CIDR of {first.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-005",
        steps=(Create(second.name, f"{CALICO}/ippools", cluster_object("IPPool", "stray", pool)),),
        follows=frozenset({"NET-ROUTE-013"}),
    )
    advertised = {"spec": {"serviceClusterIPs": [{"cidr": str(first.plan.service_cidr)}]}}
    yield Fault(
        name="service-cidrs-overlap",
        summary=f"{second.name} advertises the service CIDR of {first.name} instead of its own",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-005",
        steps=(Patch(second.name, BGP_CONFIGURATION, advertised),),
        # Other regions lose their route to this region's Services, including DNS.
        follows=REMOTE_DNS | {"NET-ROUTE-011", "NET-ROUTE-016", "NET-ROUTE-018", "NET-POD-008"},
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
        requirement="NET-ADDR-006",
        steps=(
            Create(third.name, f"{CALICO}/ipamblocks", empty_block(third.nodes[-1].name, foreign)),
            Create(third.name, f"{CALICO}/blockaffinities", block_affinity(third.nodes[-1].name, foreign)),
        ),
        confirm=route_exists(third.nodes[-1], foreign),
        follows=frozenset({"NET-ROUTE-008", "NET-ROUTE-016"}),
    )
    yield Fault(
        name="block-owned-twice",
        summary=f"{control_plane.name} also claims the block of {worker.name}, and both advertise it",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-010",
        steps=(Create(first.name, f"{CALICO}/blockaffinities", block_affinity(control_plane.name, worker.block)),),
        confirm=route_is_absent(control_plane, worker.block),
        follows=MESH_PATHS | {"NET-POD-006", "NET-POD-008", "NET-ROUTE-008", "NET-ROUTE-016"} | {"NET-DNS-012"},
    )
