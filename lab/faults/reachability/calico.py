"""Service, egress and released pod IP faults on Calico (NET-POD)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.faults.expectations import REMOTE_DNS
from lab.faults.model import Fault, Patch, RunCommand
from lab.faults.steps.calico.topology import CALICO
from lab.faults.steps.node import command_succeeds, filter_region, node_location, table_is_loaded
from lab.faults.steps.objects import field_equals
from lab.faults.steps.tunnel import tunnel_of
from lab.topology import LabTopology

_LOCAL_ROUTE = ("dev", "lo", "table", "main", "metric", "1")


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults."""
    east, ohio, west = lab.regions
    worker, last = east.nodes[-2], east.nodes[-1]
    return (
        Fault(
            name="remote-service-dead",
            summary=f"{ohio.name} drops traffic from other clusters to its ClusterIPs",
            layer=Layer.SERVICE,
            requirement="NET-POD-008",
            steps=filter_region(
                ohio,
                "  chain prerouting { type filter hook prerouting priority -200; "
                f'iifname "{tunnel_of(lab).device}" ip daddr {ohio.plan.service_cidr} counter drop; }}',
            ),
            confirm=table_is_loaded(node_location(ohio.nodes[-1])),
            follows=REMOTE_DNS,
        ),
        Fault(
            name="egress-not-masqueraded",
            summary=f"internet egress from pods in {west.name} has no SNAT",
            layer=Layer.POLICY,
            requirement="NET-POD-009",
            steps=(Patch(west.name, f"{CALICO}/ippools/default-ipv4-ippool", {"spec": {"natOutgoing": False}}),),
            confirm=field_equals(west.name, f"{CALICO}/ippools/default-ipv4-ippool", ("spec", "natOutgoing"), False),
            follows=frozenset({"NET-MTU-005", "NET-DNS-012"}),
        ),
        Fault(
            name="freed-addresses-answer",
            summary=f"{last.name} responds on every unallocated address of its block",
            layer=Layer.FIB,
            requirement="NET-POD-011",
            steps=(
                RunCommand(
                    node_location(last),
                    ("ip", "route", "add", "local", str(last.block), *_LOCAL_ROUTE),
                    ("ip", "route", "del", "local", str(last.block), *_LOCAL_ROUTE),
                ),
            ),
            confirm=command_succeeds(node_location(worker), ("ping", "-c", "1", "-W", "1", str(last.block[-2]))),
        ),
    )
