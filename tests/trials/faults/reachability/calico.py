"""Service, egress and released pod IP faults on Calico (NET-POD)."""

from collections.abc import Iterator

from meshproof.lab.admin import node_location
from meshproof.lab.calico.birdconfig import IPIP_DEVICE
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import REMOTE_DNS
from tests.trials.faults.model import Fault, Patch
from tests.trials.faults.steps.calico import LOCAL_POOL
from tests.trials.faults.steps.node import drop_in_region, ip_add, pings


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield Calico faults: ClusterIPs drop remote traffic, egress lacks SNAT, and unallocated pod IPs respond."""
    first, second, third = lab.regions
    yield Fault(
        name="remote-service-dead",
        summary=f"{second.name} drops traffic from other clusters to its ClusterIPs",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=drop_in_region(second, f'iifname "{IPIP_DEVICE}" ip daddr {second.plan.service_cidr}', "prerouting"),
        follows=REMOTE_DNS,
    )
    yield Fault(
        name="egress-not-masqueraded",
        summary=f"internet egress from pods in {third.name} has no SNAT",
        layer=Layer.NAT,
        requirement="NET-POD-009",
        steps=(Patch(third.name, LOCAL_POOL, {"spec": {"natOutgoing": False}}),),
        follows=frozenset({"NET-MTU-004", "NET-DNS-012"}),
    )
    node = first.nodes[-1]
    yield Fault(
        name="freed-addresses-answer",
        summary=f"{node.name} responds on every unallocated address of its block",
        layer=Layer.FIB,
        requirement="NET-POD-011",
        steps=(ip_add(node_location(node), "route", f"local {node.block} dev lo table main metric 1"),),
        confirm=pings(first.nodes[0], node.block[-2]),
    )
