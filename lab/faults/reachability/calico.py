"""Service, egress and released pod IP faults on Calico (NET-POD)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.calico.birdconfig import TUNNEL_DEVICE
from lab.faults.expectations import REMOTE_DNS
from lab.faults.model import Fault, Patch, RunCommand
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO, WEST
from lab.faults.steps.node import command_succeeds, filter_region, node_location, table_is_loaded
from lab.faults.steps.objects import field_equals

_A, _, _LAST = EAST.nodes[1:]
_LOCAL_ROUTE = ("dev", "lo", "table", "main", "metric", "1")

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="remote-service-dead",
        summary=f"{OHIO.name} drops traffic from other clusters to its ClusterIPs",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=filter_region(
            OHIO,
            "  chain prerouting { type filter hook prerouting priority -200; "
            f'iifname "{TUNNEL_DEVICE}" ip daddr {OHIO.plan.service_cidr} counter drop; }}',
        ),
        confirm=table_is_loaded(node_location(OHIO.nodes[-1])),
        follows=REMOTE_DNS,
    ),
    Fault(
        name="egress-not-masqueraded",
        summary=f"internet egress from pods in {WEST.name} has no SNAT",
        layer=Layer.POLICY,
        requirement="NET-POD-009",
        steps=(Patch(WEST.name, f"{CALICO}/ippools/default-ipv4-ippool", {"spec": {"natOutgoing": False}}),),
        confirm=field_equals(WEST.name, f"{CALICO}/ippools/default-ipv4-ippool", ("spec", "natOutgoing"), False),
        follows=frozenset({"NET-MTU-005", "NET-DNS-012"}),
    ),
    Fault(
        name="freed-addresses-answer",
        summary=f"{_LAST.name} responds on every unallocated address of its block",
        layer=Layer.FIB,
        requirement="NET-POD-011",
        steps=(
            RunCommand(
                node_location(_LAST),
                ("ip", "route", "add", "local", str(_LAST.block), *_LOCAL_ROUTE),
                ("ip", "route", "del", "local", str(_LAST.block), *_LOCAL_ROUTE),
            ),
        ),
        confirm=command_succeeds(node_location(_A), ("ping", "-c", "1", "-W", "1", str(_LAST.block[-2]))),
    ),
)
