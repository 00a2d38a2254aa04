"""Service, egress and released pod IP faults on Cilium (NET-POD)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.cilium.datapath import HOST_DEVICE
from lab.faults.model import Fault, NftFilter
from lab.faults.steps.cilium.topology import EASTUS, EUROPE, WESTUS
from lab.faults.steps.node import command_succeeds, filter_region, node_location, table_is_loaded
from lab.topology import EGRESS

_A, _, _LAST = EASTUS.nodes

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="service-of-another-cluster",
        summary=f"traffic to kube-dns in {EASTUS.name} is redirected to DNS in {WESTUS.name}",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=filter_region(
            EASTUS,
            "  chain services { type nat hook prerouting priority dstnat - 10; "
            f"ip daddr {EASTUS.plan.dns_address} meta l4proto {{ tcp, udp }} th dport 53 "
            f"dnat ip to {WESTUS.nodes[0].address}:{WESTUS.dns_port}; }}",
        ),
        confirm=table_is_loaded(node_location(EASTUS.nodes[-1])),
        # The wrong cluster answers queries for local names.
        follows=frozenset({"NET-DNS-007", "NET-DNS-018"}),
    ),
    Fault(
        name="egress-not-masqueraded",
        summary=f"internet egress from pods in {EUROPE.name} has no SNAT",
        layer=Layer.POLICY,
        requirement="NET-POD-009",
        steps=tuple(
            # NAT does not apply to untracked packets.
            NftFilter(
                node_location(node),
                "  chain egress { type filter hook prerouting priority raw; "
                f"ip saddr {node.block} ip daddr {EGRESS.address} notrack; }}",
            )
            for node in EUROPE.nodes
        ),
        confirm=table_is_loaded(node_location(EUROPE.nodes[-1])),
    ),
    Fault(
        name="freed-addresses-answer",
        summary=f"{_LAST.name} responds on every unallocated address of its block",
        layer=Layer.FIB,
        requirement="NET-POD-011",
        steps=(
            NftFilter(
                node_location(_LAST),
                "  chain freed { type nat hook prerouting priority dstnat - 10; "
                f'ip daddr {_LAST.block} fib daddr oifname "{HOST_DEVICE}" dnat ip to {_LAST.tunnel_address}; }}',
            ),
        ),
        confirm=command_succeeds(node_location(_A), ("ping", "-c", "1", "-W", "1", str(_LAST.block[-2]))),
    ),
)
