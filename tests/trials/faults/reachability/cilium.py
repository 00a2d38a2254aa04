"""Service, egress and released pod IP faults on Cilium (NET-POD)."""

from collections.abc import Iterator

from meshproof.lab.admin import node_location
from meshproof.lab.cilium.datapath import HOST_DEVICE
from meshproof.lab.topology import EGRESS, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.model import Fault, NftFilter
from tests.trials.faults.steps.node import chain, filter_region, pings


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield Cilium faults: a Service leads to another cluster, egress lacks SNAT, and unallocated pod IPs respond."""
    first, second, third = lab.regions
    queries = f"ip daddr {first.plan.dns_address} meta l4proto {{ tcp, udp }} th dport 53"
    yield Fault(
        name="service-of-another-cluster",
        summary=f"traffic to kube-dns in {first.name} is redirected to DNS in {second.name}",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=filter_region(first, _dnat(queries, f"{second.nodes[0].address}:{second.dns_port}")),
        # The wrong cluster answers queries for local names.
        follows=frozenset({"NET-DNS-007"}),
    )
    untracked = f"ip saddr {third.plan.pod_cidr} ip daddr {EGRESS.address} notrack"
    yield Fault(
        name="egress-not-masqueraded",
        summary=f"internet egress from pods in {third.name} has no SNAT",
        layer=Layer.NAT,
        requirement="NET-POD-009",
        # NAT does not apply to untracked packets.
        steps=filter_region(third, chain("prerouting", untracked, priority=-300)),
    )
    node = first.nodes[-1]
    unallocated = f'ip daddr {node.block} fib daddr oifname "{HOST_DEVICE}"'
    yield Fault(
        name="freed-addresses-answer",
        summary=f"{node.name} responds on every unallocated address of its block",
        layer=Layer.FIB,
        requirement="NET-POD-011",
        steps=(NftFilter(node_location(node), _dnat(unallocated, node.tunnel_address)),),
        confirm=pings(first.nodes[0], node.block[-2]),
    )


def _dnat(match: str, target: object) -> str:
    """The chain runs before kube-proxy's rules."""
    return chain("prerouting", f"{match} dnat ip to {target}", kind="nat", priority=-110)
