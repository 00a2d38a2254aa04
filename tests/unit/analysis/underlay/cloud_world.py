"""Build conforming cloud facts from lab topologies, and run the checks that read them."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from ipaddress import IPv4Network
from typing import Any

from meshproof.lab.network.cloud import gateway_name, peering_name, security_group
from meshproof.lab.topology import AZURE, LabTopology
from meshproof.model.facts import (
    Addressing,
    AddressPool,
    CloudNetworks,
    CloudRoute,
    CloudVpc,
    Instance,
    InternetGateway,
    Inventory,
    Node,
    PeeringEnd,
    RouteTable,
    RouteTarget,
    Routing,
    SecurityRule,
    Service,
)
from meshproof.model.plan import Plan
from meshproof.model.verdict import Outcome, Verdict
from tests.checks import by_requirement, checks_on
from tests.topologies import aws_calico, azure_cilium

ANY_SOURCE = IPv4Network("0.0.0.0/0")


@dataclass(frozen=True)
class CloudWorld:
    """The inputs of the VPC and security group judges."""

    plan: Plan
    networks: CloudNetworks
    inventory: Inventory
    addressing: Addressing

    def edit(self, collection: str, change: Callable, where: Callable = lambda item: True) -> CloudWorld:
        """Apply `change` to the items that `where` selects. A result of None removes the item."""
        items = getattr(self.networks, collection)
        assert any(where(item) for item in items), f"nothing to change in {collection}"
        changed = (change(item) if where(item) else item for item in items)
        return self.with_facts(**{collection: tuple(item for item in changed if item is not None)})

    def with_facts(self, **facts: Any) -> CloudWorld:
        """Replace fields of the cloud facts."""
        return replace(self, networks=replace(self.networks, **facts))

    def with_underlay(self, **fields: Any) -> CloudWorld:
        """Replace fields of the underlay plan."""
        return replace(self, plan=replace(self.plan, underlay=replace(self.plan.underlay, **fields)))

    def rules(self, region: str, change: Callable[[tuple[SecurityRule, ...]], tuple[SecurityRule, ...]]) -> CloudWorld:
        """Apply `change` to the rules of the region's security group."""
        return self.edit(
            "security_groups", lambda g: replace(g, rules=tuple(change(g.rules))), lambda g: g.region == region
        )


JUDGES = by_requirement(
    [check for check in checks_on("networks", "inventory", "addressing", "routing") if ".underlay." in check.name],
    lambda world: {**vars(world), "routing": Routing((), ())},
)
CLOUD_SPECIFIC = {"aws": {"NET-UNDR-016"}, "azure": {"NET-UNDR-013"}}
"""Requirements that apply to only one of the two lab profiles."""


def verdicts(world: CloudWorld) -> dict[str, Verdict]:
    """Run the judges that apply to the world's cloud."""
    others = set().union(
        *(names for cloud_name, names in CLOUD_SPECIFIC.items() if cloud_name != world.plan.underlay.cloud)
    )
    return {name: judge(world) for name, judge in JUDGES.items() if name not in others}


def violated(world: CloudWorld) -> set[str]:
    """Return the ids of the violated requirements."""
    return {name for name, verdict in verdicts(world).items() if verdict.outcome is Outcome.VIOLATED}


@cache
def aws() -> CloudWorld:
    """Return the facts of the `aws-calico` profile."""
    return world_of(aws_calico("demo"))


@cache
def azure() -> CloudWorld:
    """Return the facts of the `azure-cilium` profile."""
    return world_of(azure_cilium("demo"))


def world_of(lab: LabTopology) -> CloudWorld:
    peering_option = True if lab.cloud == AZURE else None
    state = "Connected" if lab.cloud == AZURE else "active"
    cidrs = {region.name: region.plan.network for region in lab.regions}
    others = {region.name: [other for other in lab.regions if other is not region] for region in lab.regions}
    return CloudWorld(
        plan=lab.plan,
        networks=CloudNetworks(
            networks=tuple(
                CloudVpc(region.name, cidrs[region.name], (region.plan.node_cidr,)) for region in lab.regions
            ),
            route_tables=tuple(
                RouteTable(
                    region.name,
                    f"rtb-{region.name}",
                    (region.plan.node_cidr,),
                    (
                        CloudRoute(cidrs[region.name], RouteTarget.LOCAL),
                        CloudRoute(ANY_SOURCE, RouteTarget.INTERNET, gateway_name(lab, region.name)),
                        *(
                            CloudRoute(
                                cidrs[other.name], RouteTarget.PEERING, peering_name(lab, region.name, other.name)
                            )
                            for other in others[region.name]
                        ),
                    ),
                )
                for region in lab.regions
            ),
            peerings=tuple(
                PeeringEnd(
                    region.name,
                    peering_name(lab, region.name, other.name),
                    other.name,
                    True,
                    state,
                    cidrs[other.name],
                    peering_option,
                    peering_option,
                )
                for region in lab.regions
                for other in others[region.name]
            ),
            gateways=tuple(
                InternetGateway(region.name, gateway_name(lab, region.name), True) for region in lab.regions
            ),
            security_groups=tuple(security_group(lab, region) for region in lab.regions),
            instances=tuple(
                Instance(
                    node.region,
                    node.name,
                    node.address,
                    node.public_address,
                    ip_forwarding=False,
                    groups=tuple(group.name for group in (security_group(lab, lab.region(node.region)),)),
                )
                for node in lab.nodes
            ),
        ),
        inventory=Inventory(
            nodes=tuple(
                Node(
                    node.region,
                    node.name,
                    node.address,
                    True,
                    labels=(
                        *([("node-role.kubernetes.io/control-plane", "true")] if node.is_control_plane else []),
                        *([("route-reflector", "true")] if node.is_reflector else []),
                    ),
                )
                for node in lab.nodes
            ),
            pods=(),
            services=tuple(
                Service(
                    region.name,
                    "kube-system",
                    "clustermesh-apiserver",
                    region.plan.service_cidr[7],
                    "NodePort",
                    node_ports=(region.kvstore_port,),
                )
                for region in lab.regions
                if lab.cloud == AZURE
            ),
        ),
        addressing=Addressing(
            tuple(
                AddressPool(region.name, name, owner.plan.pod_cidr, owner is not region, True, "vxlan", "always", 26)
                for region in lab.regions
                for owner in lab.regions
                for name in (f"pool-{owner.name}",)
            ),
            (),
        ),
    )
