"""A network partition fault (NET-UNDR-003): one region loses all its peerings."""

from __future__ import annotations

from collections.abc import Iterator

from analysis.core.layer import Layer
from lab.faults.expectations import UNDERLAY_DOWN
from lab.faults.model import Fault
from lab.faults.steps.cloud import SetLinkDown, router_location
from lab.topology import LabTopology

_SESSIONS_LOST = frozenset(
    {
        "NET-ROUTE-007",
        "NET-ROUTE-008",
        "NET-ROUTE-011",
        "NET-ROUTE-015",
        "NET-ROUTE-018",
        "NET-ROUTE-019",
        "NET-ROUTE-020",
        "NET-ROUTE-021",
        "MESH-CP-005",
        "MESH-CP-007",
        "MESH-CP-008",
        "MESH-CP-009",
        "MESH-CP-018",
    }
)
"""Affected once the control plane sessions with a region have expired."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the fault that partitions the last region from the others."""
    isolated, others = lab.regions[-1], lab.regions[:-1]
    yield Fault(
        name="region-partitioned",
        summary=f"every peering of {isolated.name} is down",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-003",
        steps=tuple(SetLinkDown(isolated, other.name) for other in others),
        confirm=lambda control: all(
            not control.run(router_location(isolated), ["ip", "-br", "link", "show", other.name, "up"]).out.strip()
            for other in others
        ),
        follows=UNDERLAY_DOWN | _SESSIONS_LOST | {"NET-UNDR-004", "NET-DNS-015"},
    )
