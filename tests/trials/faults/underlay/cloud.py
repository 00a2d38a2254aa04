"""Cloud network faults (NET-UNDR): VPCs, route tables, peerings and internet gateways."""

from collections.abc import Iterator

from meshproof.lab.network.cloud import NOT_TRANSITIVE, VNET_ACCESS
from meshproof.lab.topology import ADMIN_ADDRESS, AZURE, LabRegion, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import DENIALS, UNDERLAY_DOWN, ids
from tests.trials.faults.model import Fault, Patch, RunCommand
from tests.trials.faults.steps.calico import LOCAL_POOL
from tests.trials.faults.steps.cloud import (
    ChangeVpcRoute,
    EditRouterChain,
    SetLinkDown,
    is_rule,
    router_location,
    without_rule,
)
from tests.trials.faults.steps.node import ip_add

_INTRA_CLUSTER_DOWN = (
    DENIALS
    | ids("NET-POL", 5, 9, 12)
    | ids("NET-DNS", 5, 6, 7, 10, 11, 12, 13, 14, 15, 16)
    | {"NET-ROUTE-013", "NET-POD-006", "NET-POD-008", "NET-MTU-004", "NET-MTU-006"}
)
"""Affected when pods of one cluster, including its DNS servers, cannot reach each other."""

_INTERNET_DOWN = ids("NET-DNS", 12, 15, 17) | {"NET-POD-009", "NET-UNDR-012", "NET-UNDR-014", "NET-MTU-009"}
"""Affected without internet connectivity, which also makes exposure checks inconclusive."""

_SESSIONS_LOST = ids("NET-ROUTE", 7, 8, 11, 15, 18, 19, 20, 21) | ids("MESH-CP", 5, 6, 8, 18)
"""Affected once the control plane sessions with a region have expired."""

_PUBLIC_HOP = "203.0.113.7"


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the route table and peering faults that apply to the lab's cloud provider."""
    first, second, third = lab.regions
    yield Fault(
        name="no-default-route",
        summary=f"the route table of {third.name} has lost its default route",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-002",
        # Keep a route to the runner, which reaches the API server through the internet gateway.
        steps=(_route_like(third, ADMIN_ADDRESS, "default"), ChangeVpcRoute(third, "default", None)),
        follows=_INTERNET_DOWN,
    )
    yield Fault(
        name="peering-not-accepted",
        summary=f"{first.name} has not accepted the peering with {second.name} and has no routes through it",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-003",
        steps=(SetLinkDown(first, second.name),),
        follows=UNDERLAY_DOWN | {"NET-UNDR-004"},
    )
    yield Fault(
        name="region-partitioned",
        summary=f"every peering of {third.name} is down",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-003",
        steps=(SetLinkDown(third, first.name), SetLinkDown(third, second.name)),
        follows=UNDERLAY_DOWN | _SESSIONS_LOST | {"NET-UNDR-004", "NET-DNS-015"},
    )
    yield Fault(
        name="wrong-peering-in-route-table",
        summary=f"the route table of {first.name} sends traffic for {second.name} to {third.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-004",
        steps=(ChangeVpcRoute(first, str(second.plan.network), third),),
        follows=UNDERLAY_DOWN,
    )
    yield Fault(
        name="blackhole-in-route-table",
        summary=f"the route table of {second.name} discards traffic for an unused subnet of {first.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-004",
        steps=(ip_add(router_location(second), "route", f"blackhole {first.plan.network[-256]}/24"),),
    )
    route = f"ip -4 route show exact {first.plan.network}"
    yield Fault(
        name="peering-over-the-internet",
        summary=f"the path from {first.name} to {second.name} has a public hop",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-007",
        # The remote router responds from a public address.
        steps=(
            ip_add(router_location(second), "address", f"{_PUBLIC_HOP}/32 dev lo"),
            RunCommand(
                router_location(second),
                ("sh", "-ec", f"ip route replace $({route}) src {_PUBLIC_HOP}"),
                ("sh", "-ec", f"ip route replace $({route} | sed 's/ src [0-9.]*//')"),
            ),
        ),
    )
    yield Fault(
        name="transit-bypasses-peering",
        summary=f"traffic between {first.name} and {second.name} passes through an appliance in {third.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-008",
        steps=(
            EditRouterChain(third, "ip", "peerings", without_rule(NOT_TRANSITIVE)),
            _route_like(first, second.plan.node_cidr, third.plan.network),
            _route_like(second, first.plan.node_cidr, third.plan.network),
        ),
        follows=frozenset({"NET-UNDR-004"}),
    )
    if lab.cloud == AZURE:
        yield _peering_forbids(third, first)
        return
    yield Fault(
        name="unencapsulated-with-source-dest-check",
        summary=f"pod traffic within {first.name} is unencapsulated while the source/destination check is on",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-016",
        steps=(Patch(first.name, LOCAL_POOL, {"spec": {"ipipMode": "CrossSubnet"}}),),
        follows=_INTRA_CLUSTER_DOWN,
    )


def _route_like(region: LabRegion, destination: object, existing: object) -> RunCommand:
    """Return a step that adds a VPC route to `destination` with the same next hop as the route to `existing`."""
    add = f"ip route add {destination} $(ip -4 route show exact {existing} | cut -d' ' -f2-)"
    return RunCommand(router_location(region), ("sh", "-ec", add), ("ip", "route", "del", str(destination)))


def _peering_forbids(region: LabRegion, other: LabRegion) -> Fault:
    def change(text: str) -> str:
        lines = text.splitlines(keepends=True)
        return "".join(
            line for line in lines if f'iifname "{other.name}"' not in line or not is_rule(line, VNET_ACCESS)
        )

    return Fault(
        name="peering-forbids-traffic",
        summary=f"the peering of {region.name} with {other.name} does not allow inbound traffic",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-003",
        steps=(EditRouterChain(region, "ip", "peerings", change),),
        follows=UNDERLAY_DOWN,
    )
