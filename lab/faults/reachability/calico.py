"""Service, egress and released pod IP faults on Calico (NET-POD)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.calico.birdconfig import TUNNEL_DEVICE
from lab.faults.expectations import REMOTE_NAMES
from lab.faults.model import Command, Fault, Patch
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO, WEST
from lab.faults.steps.node import command_succeeds, filtered_in, place, table_is_loaded
from lab.faults.steps.objects import object_says

_A, _, _LAST = EAST.nodes[1:]
_HERE = ("dev", "lo", "table", "main", "metric", "1")

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="remote-service-dead",
        summary=f"{OHIO.name} drops traffic from other clusters to its ClusterIPs",
        layer=Layer.SERVICE,
        requirement="NET-POD-008",
        steps=filtered_in(
            OHIO,
            "  chain prerouting { type filter hook prerouting priority -200; "
            f'iifname "{TUNNEL_DEVICE}" ip daddr {OHIO.plan.service_cidr} counter drop; }}',
        ),
        confirm=table_is_loaded(place(OHIO.nodes[-1])),
        follows=REMOTE_NAMES,
    ),
    Fault(
        name="egress-not-masqueraded",
        summary=f"internet egress from pods in {WEST.name} has no SNAT",
        layer=Layer.POLICY,
        requirement="NET-POD-009",
        steps=(Patch(WEST.name, f"{CALICO}/ippools/default-ipv4-ippool", {"spec": {"natOutgoing": False}}),),
        confirm=object_says(WEST.name, f"{CALICO}/ippools/default-ipv4-ippool", ("spec", "natOutgoing"), False),
        follows=frozenset({"NET-MTU-005", "NET-DNS-012"}),
    ),
    Fault(
        name="freed-addresses-answer",
        summary=f"{_LAST.name} responds on every unallocated address of its block",
        layer=Layer.FIB,
        requirement="NET-POD-011",
        steps=(
            Command(
                place(_LAST),
                ("ip", "route", "add", "local", str(_LAST.block), *_HERE),
                ("ip", "route", "del", "local", str(_LAST.block), *_HERE),
            ),
        ),
        confirm=command_succeeds(place(_A), ("ping", "-c", "1", "-W", "1", str(_LAST.block[-2]))),
    ),
)
