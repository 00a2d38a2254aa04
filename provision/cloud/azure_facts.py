"""Convert `az network` output to VNet facts. IPv6 is ignored.

Azure's effective-routes API is slow and needs a running VM, so routes are computed here: system routes, then peering
routes, overridden by user-defined routes.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Any

from meshproof.analysis.underlay.security_groups.evaluation import AZURE_PLATFORM_CIDR, NON_PUBLIC_CIDRS
from meshproof.analysis.underlay.security_groups.flow_sets import ANYWHERE, ICMP, TCP, UDP, WITH_PORTS
from meshproof.analysis.underlay.vpc import AZURE_DEFAULT_BLACKHOLES
from meshproof.model.cidr import covers, overlaps
from meshproof.model.facts import (
    CloudNetworks,
    CloudRoute,
    CloudVpc,
    Gap,
    Instance,
    PeeringEnd,
    RouteTable,
    RouteTarget,
    SecurityGroup,
    SecurityRule,
)
from meshproof.model.plan import RegionPlan
from meshproof.provision.cloud.responses import GroupMember, group_cidrs, match_planned_cidr, parsing
from meshproof.provision.errors import ProvisionError

KINDS = ("vnet", "nsg", "nic", "public-ip", "route-table")
"""The required resource types, by their `az network` names."""

CONNECTED = "Connected"
GATEWAY_SUBNET = "GatewaySubnet"
"""The mandatory name of the subnet for VPN and ExpressRoute gateways."""

SYSTEM_ROUTE_TABLE = {"name": "(system routes)", "routes": ()}
"""The route table of subnets that have none."""

ANY = "*"
ESP, AH = 50, 51
PROTOCOLS = {ANY: None, "tcp": TCP, "udp": UDP, "icmp": ICMP, "esp": ESP, "ah": AH}
TARGETS = {
    "vnetlocal": RouteTarget.LOCAL,
    "internet": RouteTarget.INTERNET,
    "virtualappliance": RouteTarget.INSTANCE,
    "virtualnetworkgateway": RouteTarget.GATEWAY,
    "none": RouteTarget.BLACKHOLE,
}
LAST_PORT = 65535

Json = Mapping[str, Any]


@dataclass(frozen=True)
class _AzureNode:
    """A VM's primary IP configuration. `groups` are NSG ids."""

    name: str
    address: IPv4Address
    public_address: IPv4Address | None
    ip_forwarding: bool | None
    groups: tuple[str, ...]


@dataclass(frozen=True)
class _AzureRegion:
    """One region's view of the subscription.

    Attributes:
        resources: all resources, by kind and id.
        vnets: the CIDR that overlaps the plan, by id of the region's VNets.
        vnet_regions: the planned regions, by VNet id.
    """

    plan: RegionPlan
    resources: Mapping[str, Mapping[str, Json]]
    vnets: Mapping[str, IPv4Network]
    vnet_regions: Mapping[str, RegionPlan]

    @property
    def name(self) -> str:
        return self.plan.name

    @cached_property
    def subnets(self) -> dict[str, Json]:
        return {_id(subnet): subnet for vnet in self.vnets for subnet in self.resources["vnet"][vnet]["subnets"]}

    @cached_property
    def peerings(self) -> list[Json]:
        return [peering for vnet in self.vnets for peering in self.resources["vnet"][vnet]["virtualNetworkPeerings"]]

    @cached_property
    def interfaces(self) -> list[tuple[Json, Json]]:
        """(NIC, IPv4 configuration) pairs of the VMs in the region's VNets."""
        return [
            (nic, configuration)
            for nic in self.resources["nic"].values()
            for configuration in nic["ipConfigurations"]
            if nic.get("virtualMachine") and _id(configuration.get("subnet")) in self.subnets
            if configuration.get("privateIPAddressVersion") != "IPv6"
        ]

    @cached_property
    def nodes(self) -> list[_AzureNode]:
        """The VMs in the node subnet. Secondary IP configurations belong to pods."""
        return [
            _node(self, nic, configuration)
            for nic, configuration in self.interfaces
            if configuration.get("primary") is not False
            and covers(self.plan.node_cidrs, IPv4Address(configuration["privateIPAddress"]))
        ]

    @cached_property
    def node_tables(self) -> list[Json]:
        """The route tables of the node subnets."""
        used = (_id(subnet.get("routeTable")) for subnet in self.subnets.values() if self._is_node_subnet(subnet))
        return [self.resources["route-table"].get(table, SYSTEM_ROUTE_TABLE) for table in used]

    def _is_node_subnet(self, subnet: Json) -> bool:
        return overlaps(self.plan.node_cidrs, *_prefixes(subnet))

    @cached_property
    def virtual_network_cidrs(self) -> tuple[IPv4Network, ...]:
        """The CIDRs of the VirtualNetwork service tag.

        As in Azure, they include prefixes routed to a virtual appliance, even 0.0.0.0/0. Unlike in Azure, they also
        include unpeered regions, so that a missing peering is not also reported as closed ports.
        """
        peers = [peering for peering in self.peerings if peering["peeringState"] == CONNECTED]
        return tuple(
            collapse_addresses(
                [
                    *(
                        cidr
                        for vnet in self.vnet_regions
                        for cidr in _prefixes(self.resources["vnet"][vnet]["addressSpace"])
                    ),
                    *(cidr for peering in peers for cidr in _prefixes(peering["remoteAddressSpace"])),
                    *(
                        cidr
                        for table in self.node_tables
                        for route in table["routes"]
                        if _target(route) is RouteTarget.INSTANCE
                        for cidr in _prefixes(route)
                    ),
                ]
            )
        )

    def resolve_prefix(self, prefix: str) -> tuple[IPv4Network, ...] | None:
        """Resolve an address prefix or service tag to CIDRs; None for an unknown tag."""
        match prefix.lower():
            case "*" | "any":
                return (ANYWHERE,)
            case "virtualnetwork":
                return self.virtual_network_cidrs
            case "azureloadbalancer":
                return (AZURE_PLATFORM_CIDR,)
            case "internet":
                return _complement([*NON_PUBLIC_CIDRS, *self.virtual_network_cidrs])
        try:
            return tuple(_parse_ipv4([prefix]))
        except ValueError:
            return None

    def members(self, group: str) -> Iterator[IPv4Network]:
        """Resolve an application security group to CIDRs."""
        candidates = (
            GroupMember(
                IPv4Address(configuration["privateIPAddress"]),
                _id(configuration["subnet"]),
                [_id(attached) for attached in configuration.get("applicationSecurityGroups") or ()],
            )
            for _, configuration in self.interfaces
        )
        cidrs = {name: prefixes[0] for name, subnet in self.subnets.items() if (prefixes := _prefixes(subnet))}
        return group_cidrs(group, candidates, cidrs)


def parse_networks(regions: Sequence[RegionPlan], responses: Mapping[str, Sequence[Json]]) -> CloudNetworks:
    """Build the facts from the subscription's resources of each of `KINDS`.

    Raises:
        ProvisionError: a response is malformed, or no VNet matches a region.
    """
    with parsing("Azure"):
        resources = {kind: {_id(resource): resource for resource in responses[kind]} for kind in KINDS}
        vnets = {region.name: _vnets(region, resources["vnet"]) for region in regions}
        vnet_regions = {vnet: region for region in regions for vnet in vnets[region.name]}
        views = [_AzureRegion(region, resources, vnets[region.name], vnet_regions) for region in regions]
        return CloudNetworks(
            networks=tuple(network for region in views for network in _networks(region)),
            route_tables=tuple(table for region in views for table in _route_tables(region)),
            peerings=tuple(_peering_end(region, peering) for region in views for peering in region.peerings),
            security_groups=tuple(group for region in views for group in _security_groups(region)),
            instances=tuple(instance for region in views for instance in _instances(region)),
            gaps=tuple(gap for region in views for gap in (*_route_gaps(region), *_rule_gaps(region))),
        )


def planned_vnets(regions: Sequence[RegionPlan], vnets: Sequence[Json]) -> list[Json]:
    """Return the VNets that overlap the CIDRs of the planned regions. Raises ProvisionError if a region has none."""
    by_id = {_id(vnet): vnet for vnet in vnets}
    return [by_id[name] for region in regions for name in _vnets(region, by_id)]


def _vnets(plan: RegionPlan, vnets: Mapping[str, Json]) -> dict[str, IPv4Network]:
    """Return {VNet id: CIDR} of the VNets that match the plan, preferring those whose location is the region's name."""
    matches = {
        name: overlap
        for name, vnet in vnets.items()
        if (overlap := match_planned_cidr(plan, _prefixes(vnet.get("addressSpace") or {})))
    }
    if not matches:
        available = [str(cidr) for vnet in vnets.values() for cidr in _prefixes(vnet.get("addressSpace") or {})]
        raise ProvisionError(
            "no VNet matches the plan",
            where=plan.name,
            expected=f"a VNet that contains the node subnet {plan.node_cidrs[0]}",
            observed=", ".join(available) or "none",
            cause="az is set to another subscription, or may not read this one",
            remedy="see `az account show`, and choose with `az account set --subscription NAME`",
        )
    return {name: cidr for name, cidr in matches.items() if vnets[name]["location"] == plan.name} or matches


def _networks(region: _AzureRegion) -> Iterator[CloudVpc]:
    for vnet, cidr in region.vnets.items():
        subnets = (prefix for subnet in region.resources["vnet"][vnet]["subnets"] for prefix in _prefixes(subnet))
        cidrs = _prefixes(region.resources["vnet"][vnet]["addressSpace"])
        yield CloudVpc(region.name, cidr, tuple(subnets), tuple(other for other in cidrs if other != cidr))


def _route_tables(region: _AzureRegion) -> Iterator[RouteTable]:
    """Yield each user-defined route table, and the system routes for subnets without one."""
    for vnet in (region.resources["vnet"][vnet] for vnet in region.vnets):
        for table_id in dict.fromkeys(_id(subnet.get("routeTable")) for subnet in vnet["subnets"]):
            table: Json = region.resources["route-table"][table_id] if table_id else SYSTEM_ROUTE_TABLE
            served = (subnet for subnet in vnet["subnets"] if _id(subnet.get("routeTable")) == table_id)
            yield RouteTable(
                region.name,
                table["name"],
                tuple(cidr for subnet in served for cidr in _prefixes(subnet)),
                tuple(_routes(vnet, _learned_routes(region, table), table["routes"])),
            )


def _learned_routes(region: _AzureRegion, table: Json) -> Iterator[CloudRoute]:
    """Yield the routes to unpeered regions that a gateway may propagate. Checks treat their next hop as unknown."""
    if table.get("disableBgpRoutePropagation") or not _has_gateway(region):
        return
    peered = {_id(peering["remoteVirtualNetwork"]) for peering in region.peerings}
    for vnet, other in region.vnet_regions.items():
        if other.name != region.name and vnet not in peered:
            for cidr in (*other.underlay_cidrs, *other.pod_cidrs, other.service_cidr):
                yield CloudRoute(cidr, RouteTarget.GATEWAY, "(Virtual WAN, VPN or ExpressRoute, if propagated)")


def _has_gateway(region: _AzureRegion) -> bool:
    """Return whether a region has a gateway subnet, or a peering that uses remote gateways, as to a Virtual WAN hub."""
    local = any(subnet["name"] == GATEWAY_SUBNET for subnet in region.subnets.values())
    return local or any(peering.get("useRemoteGateways") for peering in region.peerings)


def _routes(vnet: Json, learned: Iterable[CloudRoute], user_routes: Iterable[Json]) -> Iterable[CloudRoute]:
    """Return the effective routes of a subnet of `vnet`, one per destination.

    From lowest to highest precedence: Azure's defaults, the routes `learned` from a gateway, the VNet's address space,
    connected peerings, and `user_routes`.
    """
    routes = [CloudRoute(ANYWHERE, RouteTarget.INTERNET)]
    routes += [CloudRoute(cidr, RouteTarget.BLACKHOLE) for cidr in AZURE_DEFAULT_BLACKHOLES]
    routes += learned
    routes += [CloudRoute(cidr, RouteTarget.LOCAL) for cidr in _prefixes(vnet["addressSpace"])]
    routes += [
        CloudRoute(cidr, RouteTarget.PEERING, peering["name"])
        for peering in vnet["virtualNetworkPeerings"]
        if peering["peeringState"] == CONNECTED
        for cidr in _prefixes(peering["remoteAddressSpace"])
    ]
    routes += [
        CloudRoute(cidr, _target(route), route.get("nextHopIpAddress") or "")
        for route in user_routes
        for cidr in _prefixes(route)
    ]
    return {route.destination: route for route in routes}.values()


def _target(route: Json) -> RouteTarget:
    return TARGETS[route["nextHopType"].lower()]


def _peering_end(region: _AzureRegion, peering: Json) -> PeeringEnd:
    """Convert a VNet peering, with the address space as it was peered: Azure does not sync later changes itself."""
    peer = region.vnet_regions.get(_id(peering["remoteVirtualNetwork"]))
    prefixes = _prefixes(peering["remoteAddressSpace"])
    state = peering["peeringState"]
    return PeeringEnd(
        region=region.name,
        name=peering["name"],
        peer_region=peer.name if peer else "",
        peer_network=(peer and match_planned_cidr(peer, prefixes)) or next(iter(prefixes), None),
        active=state == CONNECTED,
        state=state,
        allows_traffic=peering.get("allowVirtualNetworkAccess"),
        allows_forwarded=peering.get("allowForwardedTraffic"),
    )


def _node(region: _AzureRegion, nic: Json, configuration: Json) -> _AzureNode:
    """Return the VM of a NIC's IP configuration as an `_AzureNode`, with the NSGs of both its subnet and its NIC."""
    subnet = region.subnets[_id(configuration["subnet"])]
    groups = (_id(holder.get("networkSecurityGroup")) for holder in (subnet, nic))
    public = region.resources["public-ip"].get(_id(configuration.get("publicIPAddress")), {}).get("ipAddress")
    return _AzureNode(
        name=nic["virtualMachine"]["id"].rpartition("/")[2],
        address=IPv4Address(configuration["privateIPAddress"]),
        public_address=IPv4Address(public) if public else None,
        ip_forwarding=nic.get("enableIPForwarding"),
        groups=tuple(dict.fromkeys(filter(None, groups))),
    )


def _instances(region: _AzureRegion) -> Iterator[Instance]:
    for node in region.nodes:
        yield Instance(
            region=region.name,
            node=node.name,
            address=node.address,
            public_address=node.public_address,
            ip_forwarding=node.ip_forwarding,
            groups=tuple(_group_name(group) for group in node.groups),
        )


def _groups(region: _AzureRegion) -> dict[str, Json]:
    """Return the NSGs attached to nodes, by id, omitting those that az did not list."""
    used = dict.fromkeys(group for node in region.nodes for group in node.groups)
    return {group: region.resources["nsg"][group] for group in used if group in region.resources["nsg"]}


def _group_name(group: str) -> str:
    """Return "RESOURCE_GROUP/NAME" for an NSG's resource id, because names are unique only within a resource group."""
    parts = group.split("/")
    return f"{parts[4]}/{parts[-1]}"


def _security_groups(region: _AzureRegion) -> Iterator[SecurityGroup]:
    for name, group in _groups(region).items():
        yield SecurityGroup(
            region.name,
            _group_name(name),
            tuple(
                converted
                for kind in ("securityRules", "defaultSecurityRules")
                for rule in _inbound(group[kind])
                for converted in _security_rules(region, name, rule, builtin=kind == "defaultSecurityRules")
            ),
        )


def _inbound(rules: Iterable[Json]) -> Iterator[Json]:
    return (rule for rule in rules if rule["direction"].lower() == "inbound")


def _security_rules(region: _AzureRegion, group: str, rule: Json, *, builtin: bool) -> Iterator[SecurityRule]:
    """Convert an NSG rule to one `SecurityRule` per destination port range.

    If the rule applies only to some nodes or source ports, an Allow rule is kept and a Deny rule is omitted.
    `_rule_gaps` reports such rules as gaps.
    """
    allow = rule["access"].lower() == "allow"
    matches = _destination_matches(region, group, rule)
    sources = [cidr for prefix in _values(rule, "sourceAddressPrefix") for cidr in region.resolve_prefix(prefix) or ()]
    for members in rule.get("sourceApplicationSecurityGroups") or ():
        sources += region.members(_id(members))
    if not sources or not any(matches) or not (allow or _is_unconditional(rule, matches)):
        return
    protocol = PROTOCOLS[rule["protocol"].lower()]
    for ports in _values(rule, "destinationPortRange"):
        first, _, last = ports.partition("-")
        all_ports = ports == ANY or protocol not in (None, *WITH_PORTS) or (first, last) == ("0", str(LAST_PORT))
        yield SecurityRule(
            name=rule["name"],
            allow=allow,
            protocol=protocol,
            sources=tuple(sources),
            ports=None if all_ports else (max(int(first), 1), max(int(last or first), 1)),
            priority=rule["priority"],
            builtin=builtin,
        )


def _destination_matches(region: _AzureRegion, group: str, rule: Json) -> list[bool]:
    """Return, for each node of the NSG, whether it matches the rule's destination."""
    prefixes = [
        cidr for prefix in _values(rule, "destinationAddressPrefix") for cidr in region.resolve_prefix(prefix) or ()
    ]
    for members in rule.get("destinationApplicationSecurityGroups") or ():
        prefixes += region.members(_id(members))
    return [any(node.address in cidr for cidr in prefixes) for node in region.nodes if group in node.groups]


def _is_unconditional(rule: Json, matches: Iterable[bool]) -> bool:
    return all(matches) and ANY in _values(rule, "sourcePortRange")


def _rule_gaps(region: _AzureRegion) -> Iterator[Gap]:
    """Report rules with unknown service tags, or with conditions that the facts cannot represent."""
    for name, group in _groups(region).items():
        for rule in _inbound(group["securityRules"]):
            unknown = [
                prefix for prefix in _values(rule, "sourceAddressPrefix") if region.resolve_prefix(prefix) is None
            ]
            matches = _destination_matches(region, name, rule)
            if unknown:
                reason = f"it references {', '.join(unknown)}, whose CIDRs are unknown"
            elif any(matches) and not _is_unconditional(rule, matches):
                reason = "it applies only to some nodes or source ports"
            else:
                continue
            where = f"security group {_group_name(name)}, rule {rule['name']}"
            yield Gap(region.name, where, reason, ("security_groups",))


def _route_gaps(region: _AzureRegion) -> Iterator[Gap]:
    """Yield a `Gap` (missing fact) if the nodes' default route is unknown, because a gateway may propagate one.

    Yield nothing if each route table of the nodes has its own default route or disables route propagation.
    """
    overridden = all(
        table.get("disableBgpRoutePropagation") or any(ANYWHERE in _prefixes(route) for route in table["routes"])
        for table in region.node_tables
    )
    if _has_gateway(region) and not overridden:
        yield Gap(
            region.name,
            "the default route",
            "a VPN or ExpressRoute gateway may propagate one; a user-defined route to 0.0.0.0/0 would override it",
            ("gateways",),
        )


def _id(resource: Json | None) -> str:
    """Return the id in lower case, because Azure's casing is inconsistent; "" for no resource."""
    return str(resource["id"]).lower() if resource else ""


def _values(item: Json, key: str) -> list[str]:
    """Return an item's values under both `key` and its plural, such as `addressPrefix` and `addressPrefixes`."""
    plural = f"{key}es" if key.endswith("x") else f"{key}s"
    return [value for value in (item.get(key), *(item.get(plural) or ())) if value]


def _prefixes(item: Json) -> list[IPv4Network]:
    """Return the IPv4 prefixes of an address space, subnet or route, skipping service tags."""
    return list(_parse_ipv4(prefix for prefix in _values(item, "addressPrefix") if prefix[0].isdigit()))


def _parse_ipv4(prefixes: Iterable[str]) -> Iterator[IPv4Network]:
    return (IPv4Network(prefix, strict=False) for prefix in prefixes if ":" not in prefix)


def _complement(prefixes: Iterable[IPv4Network]) -> tuple[IPv4Network, ...]:
    remaining = [ANYWHERE]
    for excluded in collapse_addresses(prefixes):
        remaining = [
            rest
            for part in remaining
            for rest in (part.address_exclude(excluded) if excluded.subnet_of(part) else [part])
        ]
    return tuple(remaining)
