"""What `az network` answers, as the facts that judges read.

Azure tells the routes of a subnet only by a machine that runs there, and slowly. So they are worked out as Azure does:
its own routes, those of the peerings, and over them those of the subnet's route table. Whatever speaks of IPv6 is left
out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Any

from analysis.core.plan import RegionPlan
from analysis.facts import (
    CloudRoute,
    Gap,
    Instance,
    Network,
    Networks,
    PeeringEnd,
    RouteTable,
    RouteTarget,
    SecurityGroup,
    SecurityRule,
)
from analysis.underlay.security_groups.evaluation import CLOUDS_OWN, NOT_THE_INTERNET
from analysis.underlay.security_groups.flow_sets import ANYWHERE, ICMP, TCP, UDP, WITH_PORTS
from analysis.underlay.vpc import UNUSED_PRIVATE
from provision.cloud.responses import Member, planned_range, whereabouts
from provision.errors import ProvisionError

KINDS = ("vnet", "nsg", "nic", "public-ip", "route-table")
"""What is needed, as `az network` calls it."""

CONNECTED = "Connected"
GATEWAY_SUBNET = "GatewaySubnet"
"""What Azure wants the subnet of VPN and ExpressRoute gateways to be called."""

AZURES_OWN = {"name": "of Azure itself", "routes": ()}
"""The route table of subnets that have none."""

ANY = "*"
ESP, AH = 50, 51
PROTOCOLS = {ANY: None, "tcp": TCP, "udp": UDP, "icmp": ICMP, "esp": ESP, "ah": AH}
TARGETS = {
    "vnetlocal": RouteTarget.LOCAL,
    "internet": RouteTarget.INTERNET,
    "virtualappliance": RouteTarget.INSTANCE,
    "virtualnetworkgateway": RouteTarget.GATEWAY,
    "none": RouteTarget.NOWHERE,
}
LAST_PORT = 65535

Json = Mapping[str, Any]


@dataclass(frozen=True)
class _Node:
    """A machine's address, with all that is attached to it. `groups` are ids of network security groups."""

    name: str
    address: IPv4Address
    public_address: IPv4Address | None
    forwards: bool | None
    groups: tuple[str, ...]


@dataclass(frozen=True)
class _Region:
    """What is about one region.

    Attributes:
        lists: all that Azure has answered, by kind and id.
        vnets: by id, the range that each VNet of the region has in common with the plan.
        homes: the plan's regions by the ids of their VNets.
    """

    plan: RegionPlan
    lists: Mapping[str, Mapping[str, Json]]
    vnets: Mapping[str, IPv4Network]
    homes: Mapping[str, RegionPlan]

    @property
    def name(self) -> str:
        """The region's."""
        return self.plan.name

    @cached_property
    def subnets(self) -> dict[str, Json]:
        """Those of the region's VNets, by id."""
        return {_id(subnet): subnet for vnet in self.vnets for subnet in self.lists["vnet"][vnet]["subnets"]}

    @cached_property
    def peerings(self) -> list[Json]:
        """The region's ends of them."""
        return [peering for vnet in self.vnets for peering in self.lists["vnet"][vnet]["virtualNetworkPeerings"]]

    @cached_property
    def interfaces(self) -> list[tuple[Json, Json]]:
        """Network interfaces of machines in the VNets, with each of their configurations."""
        return [
            (nic, configuration)
            for nic in self.lists["nic"].values()
            for configuration in nic["ipConfigurations"]
            if nic.get("virtualMachine") and _id(configuration.get("subnet")) in self.subnets
            if configuration.get("privateIPAddressVersion") != "IPv6"
        ]

    @cached_property
    def nodes(self) -> list[_Node]:
        """The machines in the node subnet. Further addresses of an interface are those of pods."""
        return [
            _node(self, nic, configuration)
            for nic, configuration in self.interfaces
            if configuration.get("primary") is not False
            and IPv4Address(configuration["privateIPAddress"]) in self.plan.node_cidr
        ]

    @cached_property
    def node_table(self) -> Json:
        """The node subnet's route table."""
        used = (_id(subnet.get("routeTable")) for subnet in self.subnets.values() if self._holds_nodes(subnet))
        return self.lists["route-table"].get(next(used, ""), AZURES_OWN)

    def _holds_nodes(self, subnet: Json) -> bool:
        return self.plan.node_cidr in _ranges(subnet)

    @cached_property
    def inside(self) -> tuple[IPv4Network, ...]:
        """What the tag VirtualNetwork stands for.

        Azure adds what is routed to an appliance, be it everything. The other regions' networks are in it only if they
        are peered; here they always are, so that a missing peering is not told as closed ports too.
        """
        peers = [peering for peering in self.peerings if peering["peeringState"] == CONNECTED]
        return tuple(
            collapse_addresses(
                [
                    *(cidr for vnet in self.homes for cidr in _ranges(self.lists["vnet"][vnet]["addressSpace"])),
                    *(cidr for peering in peers for cidr in _ranges(peering["remoteAddressSpace"])),
                    *(
                        cidr
                        for route in self.node_table["routes"]
                        if _target(route) is RouteTarget.INSTANCE
                        for cidr in _ranges(route)
                    ),
                ]
            )
        )

    def sources(self, prefix: str) -> tuple[IPv4Network, ...] | None:
        """The ranges that a rule's prefix or tag stands for; None for a tag of which nothing is known."""
        match prefix.lower():
            case "*" | "any":
                return (ANYWHERE,)
            case "virtualnetwork":
                return self.inside
            case "azureloadbalancer":
                return (CLOUDS_OWN,)
            case "internet":
                return _all_but([*NOT_THE_INTERNET, *self.inside])
        try:
            return tuple(_parsed([prefix]))
        except ValueError:
            return None

    def members(self, group: str) -> Iterator[IPv4Network]:
        """Where the machines of an application security group are."""
        everybody = (
            Member(
                IPv4Address(configuration["privateIPAddress"]),
                _id(configuration["subnet"]),
                [_id(each) for each in configuration.get("applicationSecurityGroups") or ()],
            )
            for _, configuration in self.interfaces
        )
        cidrs = {name: ranges[0] for name, subnet in self.subnets.items() if (ranges := _ranges(subnet))}
        return whereabouts(group, everybody, cidrs)


def networks_of(regions: Sequence[RegionPlan], answers: Mapping[str, Sequence[Json]]) -> Networks:
    """The facts of all regions.

    Args:
        regions: the plan's.
        answers: all that there are of each of `KINDS`.

    Raises:
        ProvisionError: an answer is not what Azure writes, or knows no network of a region.
    """
    try:
        lists = {kind: {_id(item): item for item in answers[kind]} for kind in KINDS}
        vnets = {region.name: _vnets(region, lists["vnet"]) for region in regions}
        homes = {vnet: region for region in regions for vnet in vnets[region.name]}
        read = [_Region(region, lists, vnets[region.name], homes) for region in regions]
        return Networks(
            networks=tuple(network for region in read for network in _networks(region)),
            route_tables=tuple(table for region in read for table in _route_tables(region)),
            peerings=tuple(_peering_end(region, peering) for region in read for peering in region.peerings),
            security_groups=tuple(group for region in read for group in _security_groups(region)),
            instances=tuple(instance for region in read for instance in _instances(region)),
            gaps=tuple(gap for region in read for gap in (*_hidden_routes(region), *_hidden_rules(region))),
        )
    except (KeyError, TypeError, AttributeError, ValueError, IndexError) as error:
        raise ProvisionError(f"what Azure has answered cannot be understood: {error!r}") from error


def _vnets(plan: RegionPlan, vnets: Mapping[str, Json]) -> dict[str, IPv4Network]:
    """The region's, with the range that is meant. Of several that match, those in a location of the region's name."""
    found = {
        name: common for name, vnet in vnets.items() if (common := planned_range(plan, _ranges(vnet["addressSpace"])))
    }
    if not found:
        there = [str(cidr) for vnet in vnets.values() for cidr in _ranges(vnet["addressSpace"])]
        raise ProvisionError(
            "no VNet has to do with the plan",
            where=plan.name,
            expected=f"one that holds the node subnet {plan.node_cidr}",
            observed=", ".join(there) or "none",
            cause="az is set to another subscription, or may not read this one",
            remedy="see `az account show`, and choose with `az account set --subscription NAME`",
        )
    return {name: cidr for name, cidr in found.items() if vnets[name]["location"] == plan.name} or found


def _networks(region: _Region) -> Iterator[Network]:
    for vnet, cidr in region.vnets.items():
        own = (each for subnet in region.lists["vnet"][vnet]["subnets"] for each in _ranges(subnet))
        yield Network(region.name, cidr, tuple(subnet for subnet in own if subnet.subnet_of(cidr)))


def _route_tables(region: _Region) -> Iterator[RouteTable]:
    """One for each that subnets have of their own, and one for all others."""
    for vnet in (region.lists["vnet"][vnet] for vnet in region.vnets):
        for own in dict.fromkeys(_id(subnet.get("routeTable")) for subnet in vnet["subnets"]):
            table: Json = region.lists["route-table"][own] if own else AZURES_OWN
            served = (subnet for subnet in vnet["subnets"] if _id(subnet.get("routeTable")) == own)
            yield RouteTable(
                region.name,
                table["name"],
                tuple(cidr for subnet in served for cidr in _ranges(subnet)),
                tuple(_routes(vnet, table["routes"])),
            )


def _routes(vnet: Json, own: Iterable[Json]) -> Iterable[CloudRoute]:
    """Later ones take the place of earlier ones to the same destination."""
    found = [CloudRoute(ANYWHERE, RouteTarget.INTERNET)]
    found += [CloudRoute(cidr, RouteTarget.NOWHERE) for cidr in UNUSED_PRIVATE]
    found += [CloudRoute(cidr, RouteTarget.LOCAL) for cidr in _ranges(vnet["addressSpace"])]
    found += [
        CloudRoute(cidr, RouteTarget.PEERING, peering["name"])
        for peering in vnet["virtualNetworkPeerings"]
        if peering["peeringState"] == CONNECTED
        for cidr in _ranges(peering["remoteAddressSpace"])
    ]
    found += [
        CloudRoute(cidr, _target(route), route.get("nextHopIpAddress") or "")
        for route in own
        for cidr in _ranges(route)
    ]
    return {route.destination: route for route in found}.values()


def _target(route: Json) -> RouteTarget:
    return TARGETS[route["nextHopType"].lower()]


def _peering_end(region: _Region, peering: Json) -> PeeringEnd:
    """The other network's range is the one that was peered: Azure does not follow when it grows."""
    peer = region.homes.get(_id(peering["remoteVirtualNetwork"]))
    ranges = _ranges(peering["remoteAddressSpace"])
    state = peering["peeringState"]
    return PeeringEnd(
        region=region.name,
        name=peering["name"],
        peer_region=peer.name if peer else "",
        peer_network=(peer and planned_range(peer, ranges)) or next(iter(ranges), None),
        active=state == CONNECTED,
        state=state,
        allows_traffic=peering.get("allowVirtualNetworkAccess"),
        allows_forwarded=peering.get("allowForwardedTraffic"),
    )


def _node(region: _Region, nic: Json, configuration: Json) -> _Node:
    """Both the subnet's and the interface's security group guard it."""
    subnet = region.subnets[_id(configuration["subnet"])]
    groups = (_id(holder.get("networkSecurityGroup")) for holder in (subnet, nic))
    public = region.lists["public-ip"].get(_id(configuration.get("publicIPAddress")), {}).get("ipAddress")
    return _Node(
        name=nic["virtualMachine"]["id"].rpartition("/")[2],
        address=IPv4Address(configuration["privateIPAddress"]),
        public_address=IPv4Address(public) if public else None,
        forwards=nic.get("enableIPForwarding"),
        groups=tuple(dict.fromkeys(filter(None, groups))),
    )


def _instances(region: _Region) -> Iterator[Instance]:
    for node in region.nodes:
        yield Instance(
            region=region.name,
            node=node.name,
            address=node.address,
            public_address=node.public_address,
            ip_forwarding=node.forwards,
            groups=tuple(_group_name(group) for group in node.groups),
        )


def _groups(region: _Region) -> dict[str, Json]:
    """The network security groups that guard nodes, by id, as far as Azure has told them."""
    used = dict.fromkeys(group for node in region.nodes for group in node.groups)
    return {group: region.lists["nsg"][group] for group in used if group in region.lists["nsg"]}


def _group_name(group: str) -> str:
    """With the resource group, outside of which the name may be another's too."""
    parts = group.split("/")
    return f"{parts[4]}/{parts[-1]}"


def _security_groups(region: _Region) -> Iterator[SecurityGroup]:
    for name, group in _groups(region).items():
        yield SecurityGroup(
            region.name,
            _group_name(name),
            tuple(
                each
                for kind in ("securityRules", "defaultSecurityRules")
                for rule in _inbound(group[kind])
                for each in _security_rules(region, name, rule, builtin=kind == "defaultSecurityRules")
            ),
        )


def _inbound(rules: Iterable[Json]) -> Iterator[Json]:
    return (rule for rule in rules if rule["direction"].lower() == "inbound")


def _security_rules(region: _Region, group: str, rule: Json, *, builtin: bool) -> Iterator[SecurityRule]:
    """A rule for each range of ports.

    One that is for some nodes or source ports only (`_hidden_rules` tells them) lets in, but keeps nothing out.
    """
    allow = rule["access"].lower() == "allow"
    guarded = _guarded(region, group, rule)
    sources = [cidr for prefix in _either(rule, "sourceAddressPrefix") for cidr in region.sources(prefix) or ()]
    for members in rule.get("sourceApplicationSecurityGroups") or ():
        sources += region.members(_id(members))
    if not sources or not any(guarded) or not (allow or _is_whole(rule, guarded)):
        return
    protocol = PROTOCOLS[rule["protocol"].lower()]
    for ports in _either(rule, "destinationPortRange"):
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


def _guarded(region: _Region, group: str, rule: Json) -> list[bool]:
    """For each node that the group guards, whether the rule is for packets to it."""
    ranges = [cidr for prefix in _either(rule, "destinationAddressPrefix") for cidr in region.sources(prefix) or ()]
    for members in rule.get("destinationApplicationSecurityGroups") or ():
        ranges += region.members(_id(members))
    return [any(node.address in cidr for cidr in ranges) for node in region.nodes if group in node.groups]


def _is_whole(rule: Json, guarded: Iterable[bool]) -> bool:
    return all(guarded) and ANY in _either(rule, "sourcePortRange")


def _hidden_rules(region: _Region) -> Iterator[Gap]:
    """What rules look at that the facts have no word for, or that Azure has not told."""
    for name, group in _groups(region).items():
        for rule in _inbound(group["securityRules"]):
            unknown = [prefix for prefix in _either(rule, "sourceAddressPrefix") if region.sources(prefix) is None]
            guarded = _guarded(region, name, rule)
            if unknown:
                why = f"it names {', '.join(unknown)}, whose addresses nobody has told"
            elif any(guarded) and not _is_whole(rule, guarded):
                why = "it is for some nodes or source ports only"
            else:
                continue
            where = f"security group {_group_name(name)}, rule {rule['name']}"
            yield Gap(region.name, where, why, ("security_groups",))


def _hidden_routes(region: _Region) -> Iterator[Gap]:
    """A gateway may have learned a default route, unless the route table overrules that or keeps it out."""
    gateways = any(subnet["name"] == GATEWAY_SUBNET for subnet in region.subnets.values())
    borrowed = any(peering.get("useRemoteGateways") for peering in region.peerings)
    table = region.node_table
    decided = table.get("disableBgpRoutePropagation") or any(ANYWHERE in _ranges(route) for route in table["routes"])
    if (gateways or borrowed) and not decided:
        yield Gap(
            region.name,
            "the default route",
            "a VPN or ExpressRoute gateway may have brought another one; a route of your own to 0.0.0.0/0 would decide",
            ("gateways",),
        )


def _id(resource: Json | None) -> str:
    """Azure does not write an id alike everywhere: upper and lower case differ. Empty where there is no resource."""
    return str(resource["id"]).lower() if resource else ""


def _either(item: Json, key: str) -> list[str]:
    """What Azure has under a key or, where it is several, under the plural."""
    plural = f"{key}es" if key.endswith("x") else f"{key}s"
    return [value for value in (item.get(key), *(item.get(plural) or ())) if value]


def _ranges(item: Json) -> list[IPv4Network]:
    """Those of an address space, a subnet or a route; none for a route to a service of Azure, which goes by a tag."""
    return list(_parsed(prefix for prefix in _either(item, "addressPrefix") if prefix[0].isdigit()))


def _parsed(prefixes: Iterable[str]) -> Iterator[IPv4Network]:
    return (IPv4Network(prefix, strict=False) for prefix in prefixes if ":" not in prefix)


def _all_but(ranges: Iterable[IPv4Network]) -> tuple[IPv4Network, ...]:
    left = [ANYWHERE]
    for taken in collapse_addresses(ranges):
        left = [rest for part in left for rest in (part.address_exclude(taken) if taken.subnet_of(part) else [part])]
    return tuple(left)
