"""Derive cloud network facts (VPCs, routes, peerings, security groups) from the live state of the lab's routers."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, summarize_address_range
from itertools import product
from typing import Any

from meshproof.lab.network.cloud import (
    ANY_SOURCE,
    CHECKED,
    FIRST_BUILTIN_PRIORITY,
    FORWARDED,
    ICMP,
    PUBLIC,
    SUBNET_BRIDGE,
    TABLE,
    TCP,
    UDP,
    VNET_ACCESS,
)
from meshproof.lab.topology import AZURE, INTERNET
from meshproof.model.facts import (
    CloudNetworks,
    CloudRoute,
    CloudVpc,
    Gap,
    Instance,
    InternetGateway,
    PeeringEnd,
    RouteTable,
    RouteTarget,
    SecurityGroup,
    SecurityRule,
)
from meshproof.provision.json_documents import json_documents

_COMMANDS = (
    "ip -j -4 route show",
    "ip -j link show",
    "ip -j -4 address show",
    "nft -j -n -t list ruleset",
    f"nft -j list set bridge {TABLE} {CHECKED}",
    f"nft -j list set bridge {TABLE} instances",
    f"nft -j list map ip {TABLE} {PUBLIC}",
)
COMMAND = ("sh", "-ec", "; ".join(_COMMANDS))
"""Runs on a router and prints a sequence of JSON documents."""

_TRANSPORT = {"tcp": TCP, "udp": UDP}
_SETTINGS_BY_OPERATOR = {"==": (VNET_ACCESS,), "!=": (FORWARDED,)}
"""The peering setting that a rule implements, by the operator of its source match."""

_HOST_PREFIX = 32

Json = dict[str, Any]


@dataclass(frozen=True)
class RouterState:
    """The kernel state of a VPC router.

    Attributes:
        addresses: connected prefixes by device.
        rules: ordered nftables rules by (family, table, chain).
        instances: private address by bridge port.
        checked: bridge ports with the source/destination check enabled.
        public: public address by private address.
    """

    region: str
    routes: tuple[Json, ...]
    links: Mapping[str, Json]
    addresses: Mapping[str, tuple[IPv4Network, ...]]
    rules: Mapping[tuple[str, str, str], Sequence[Json]]
    instances: Mapping[str, IPv4Address]
    checked: frozenset[str]
    public: Mapping[IPv4Address, IPv4Address]

    @cached_property
    def subnets(self) -> tuple[IPv4Network, ...]:
        """The CIDRs of the VPC's subnets, read from the addresses of the router's bridge to the nodes."""
        return self.addresses.get(SUBNET_BRIDGE, ())

    @cached_property
    def vpc_cidrs(self) -> tuple[IPv4Network, ...]:
        """The VPC CIDRs, read from the router's blackhole routes that cover one of its subnets."""
        return tuple(
            destination
            for route in self.routes
            if route.get("type") == "blackhole"
            for destination in (_destination(route),)
            if destination != ANY_SOURCE and any(subnet.subnet_of(destination) for subnet in self.subnets)
        )

    @cached_property
    def ports(self) -> tuple[str, ...]:
        """The names of the router's bridge ports, to which the instances (nodes) are attached."""
        return tuple(name for name, link in self.links.items() if link.get("master") == SUBNET_BRIDGE)

    @cached_property
    def peerings(self) -> tuple[str, ...]:
        """The peering devices, each named after its peer region."""
        others = {"lo", SUBNET_BRIDGE, INTERNET, *self.ports}
        return tuple(name for name in self.links if name not in others)

    def name_of(self, device: str) -> str:
        """Return the name of the cloud resource that the device connects to."""
        return str(self.links[device].get("ifalias") or device)

    def has_carrier(self, device: str) -> bool:
        """Return whether the router's network device is up at both ends of its link."""
        return {"UP", "LOWER_UP"} <= set(self.links.get(device, {}).get("flags", ()))


def read_state(region: str, output: str) -> RouterState:
    """Parse a VPC router's `ip` and `nft` JSON output (`COMMAND`). Raises ValueError if incomplete or malformed."""
    documents = list(json_documents(output))
    if len(documents) != len(_COMMANDS):
        raise ValueError(f"the router returned {len(documents)} of {len(_COMMANDS)} JSON documents")
    try:
        routes, links, addresses, ruleset, checked, instances, public = documents
        rules: dict[tuple[str, str, str], list[Json]] = {}
        for entry in ruleset["nftables"]:
            if rule := entry.get("rule"):
                rules.setdefault((rule["family"], rule["table"], rule["chain"]), []).append(rule)
        return RouterState(
            region=region,
            routes=tuple(routes),
            links={link["ifname"]: link for link in links},
            addresses={
                link["ifname"]: tuple(
                    IPv4Network((address["local"], address["prefixlen"]), strict=False) for address in link["addr_info"]
                )
                for link in addresses
            },
            rules=rules,
            instances={port: IPv4Address(address) for port, address in map(_concatenated, _elements(instances))},
            checked=frozenset(_elements(checked)),
            public={IPv4Address(private): IPv4Address(mapped) for private, mapped in _elements(public)},
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"cannot parse the router's output: {error!r}") from error


def networks(cloud: str, states: Sequence[RouterState]) -> CloudNetworks:
    """Describe the lab's VPC routers as the VPCs, routes, peerings and security groups of `cloud` (AWS or AZURE).

    A security group with an unsupported nftables rule is left out, and listed in `gaps` as not observed.
    """
    vpc_cidrs = {state.region: state.vpc_cidrs[0] for state in states if state.vpc_cidrs}
    groups, gaps = [], []
    for state in states:
        for name in _group_ports(state):
            try:
                groups.append(SecurityGroup(state.region, name, tuple(_group_rules(state, name))))
            except (ValueError, KeyError, TypeError) as error:
                gaps.append(Gap(state.region, f"security group {name}", f"unsupported rule: {error}"))
    return CloudNetworks(
        networks=tuple(network for state in states for network in _vpcs(state)),
        route_tables=tuple(_route_table(state) for state in states),
        peerings=tuple(end for state in states for end in _peering_ends(cloud, state, vpc_cidrs)),
        gateways=tuple(
            InternetGateway(state.region, state.name_of(INTERNET), state.has_carrier(INTERNET))
            for state in states
            if INTERNET in state.links
        ),
        security_groups=tuple(groups),
        instances=tuple(instance for state in states for instance in _instances(state)),
        gaps=tuple(gaps),
    )


def _vpcs(state: RouterState) -> Iterator[CloudVpc]:
    """Yield the VPCs. A subnet outside all VPC CIDRs is listed under the first VPC."""
    orphans = [subnet for subnet in state.subnets if not any(subnet.subnet_of(vpc) for vpc in state.vpc_cidrs)]
    for cidr in state.vpc_cidrs:
        inside = (subnet for subnet in state.subnets if subnet.subnet_of(cidr))
        yield CloudVpc(state.region, cidr, (*inside, *(orphans if cidr == state.vpc_cidrs[0] else ())))


def _route_table(state: RouterState) -> RouteTable:
    """Return a VPC router's routes as a cloud route table, with only the preferred (first) route per destination."""
    routes: dict[IPv4Network, CloudRoute] = {}
    for route in state.routes:
        if route.get("protocol") != "kernel":  # clouds do not list connected routes
            routes.setdefault(_destination(route), _route(state, route))
    return RouteTable(state.region, f"rtb-{state.region}", state.subnets, tuple(routes.values()))


def _route(state: RouterState, route: Json) -> CloudRoute:
    destination, device = _destination(route), route.get("dev", "")
    if destination in state.vpc_cidrs:
        return CloudRoute(destination, RouteTarget.LOCAL)
    if route.get("type", "unicast") != "unicast" or not state.has_carrier(device):
        return CloudRoute(destination, RouteTarget.BLACKHOLE)
    if device == INTERNET:
        return CloudRoute(destination, RouteTarget.INTERNET, state.name_of(device))
    if device in state.peerings:
        return CloudRoute(destination, RouteTarget.PEERING, state.name_of(device))
    gateway = route.get("gateway", "")
    port = next((port for port, address in state.instances.items() if str(address) == gateway), None)
    return CloudRoute(destination, RouteTarget.INSTANCE, state.name_of(port) if port else gateway)


def _peering_ends(cloud: str, state: RouterState, vpc_cidrs: Mapping[str, IPv4Network]) -> Iterator[PeeringEnd]:
    """Yield a VPC router's side of each VPC peering, with the state that `cloud` would report.

    A link that is set down on one side simulates a peering that this side has not accepted. AWS then reports both sides
    as pending. Azure omits the side that is down, and reports the other as Initiated.
    """
    for device in state.peerings:
        allows_traffic: bool | None = None
        allows_forwarded: bool | None = None
        if cloud == AZURE:
            if "UP" not in state.links[device]["flags"]:
                continue
            status = "Connected" if state.has_carrier(device) else "Initiated"
            allows_traffic, allows_forwarded = _peering_settings(state, device)
        else:
            status = "active" if state.has_carrier(device) else "pending-acceptance"
        yield PeeringEnd(
            region=state.region,
            name=state.name_of(device),
            peer_region=device,
            peer_network=vpc_cidrs.get(device),
            active=state.has_carrier(device),
            state=status,
            allows_traffic=allows_traffic,
            allows_forwarded=allows_forwarded,
        )


def _peering_settings(state: RouterState, device: str) -> tuple[bool, bool]:
    """Return Azure's (allowVirtualNetworkAccess, allowForwardedTraffic) for the peering on `device`.

    Each is true if the router's first nftables rule for that kind of traffic accepts it, or if there is no such rule.
    """
    verdicts: dict[str, bool] = {}
    for rule in state.rules.get(("ip", TABLE, "peerings"), ()):
        matches = {_match_field(match): match for match in _statements(rule, "match")}
        if ("meta", "oifname") in matches or device not in _values(matches["meta", "iifname"]["right"]):
            continue
        source = matches.get(("ip", "saddr"))
        for kind in _SETTINGS_BY_OPERATOR[source["op"]] if source else (VNET_ACCESS, FORWARDED):
            verdicts.setdefault(kind, any("accept" in statement for statement in rule["expr"]))
    return verdicts.get(VNET_ACCESS, True), verdicts.get(FORWARDED, True)


def _instances(state: RouterState) -> Iterator[Instance]:
    group_ports = _group_ports(state)
    for port in state.ports:
        if port in state.instances:
            yield Instance(
                region=state.region,
                node=state.name_of(port),
                address=state.instances[port],
                public_address=state.public.get(state.instances[port]),
                ip_forwarding=port not in state.checked,
                groups=tuple(name for name, ports in group_ports.items() if port in ports),
            )


def _group_ports(state: RouterState) -> dict[str, frozenset[str]]:
    """Return the bridge ports that each security group is attached to."""
    attachments: dict[str, frozenset[str]] = {}
    for rule in state.rules.get(("bridge", TABLE, "destination"), ()):
        for jump in _statements(rule, "jump"):
            ports = (
                _values(match["right"])
                for match in _statements(rule, "match")
                if _match_field(match) == ("meta", "oifname")
            )
            attachments[jump["target"]] = frozenset(next(ports, state.ports))
    return attachments


def _group_rules(state: RouterState, group: str) -> Iterator[SecurityRule]:
    for rule in state.rules.get(("bridge", TABLE, group), ()):
        if "comment" in rule or list(_statements(rule, "match")):  # skip the implicit final drop
            yield from _security_rules(rule)


def _security_rules(rule: Json) -> Iterator[SecurityRule]:
    """Convert an nftables rule to security group rules, one per protocol and port range.

    Raises:
        ValueError: the rule has a match that security groups cannot express.
    """
    sources: tuple[IPv4Network, ...] = (ANY_SOURCE,)
    protocols: list[int | None] = [None]
    ports: list[tuple[int, int] | None] = [None]
    icmp_types: list[int | None] = [None]
    icmp_codes: list[int | None] = [None]
    for match in _statements(rule, "match"):
        values = _values(match["right"])
        if match["op"] != "==":
            raise ValueError(f"rule {rule['handle']} uses operator {match['op']!r}")
        protocol, field = _match_field(match)
        if (protocol, field) == ("ip", "saddr"):
            sources = tuple(network for value in values for network in _cidrs(value))
        elif (protocol, field) in (("ip", "protocol"), ("meta", "l4proto")):
            protocols = [int(value) for value in values]
        elif field == "dport":
            protocols = [_TRANSPORT[protocol]] if protocol in _TRANSPORT else protocols
            ports = [_port_range(value) for value in values]
        elif (protocol, field) == ("icmp", "type"):
            protocols, icmp_types = [ICMP], [int(value) for value in values]
        elif (protocol, field) == ("icmp", "code"):
            protocols, icmp_codes = [ICMP], [int(value) for value in values]
        else:
            raise ValueError(f"rule {rule['handle']} matches on {protocol} {field}")
    priority, name = _priority_and_name(rule.get("comment", f"rule-{rule['handle']}"))
    for number, port_range, icmp_type, icmp_code in product(protocols, ports, icmp_types, icmp_codes):
        yield SecurityRule(
            name=name,
            allow=any("accept" in statement for statement in rule["expr"]),
            protocol=number,
            sources=sources,
            ports=port_range,
            icmp=None if icmp_type is None else (icmp_type, icmp_code),
            priority=priority,
            builtin=priority is not None and priority >= FIRST_BUILTIN_PRIORITY,
        )


def _priority_and_name(comment: str) -> tuple[int | None, str]:
    first, _, rest = comment.partition(" ")
    return (int(first), rest) if first.isdecimal() and rest else (None, comment)


def _statements(rule: Json, kind: str) -> Iterator[Json]:
    return (statement[kind] for statement in rule["expr"] if kind in statement)


def _match_field(match: Json) -> tuple[str, str]:
    """Return the field that an nftables JSON match tests, as (protocol, field) or ("meta", key)."""
    left = match["left"]
    if "payload" in left:
        return left["payload"].get("protocol", "raw"), left["payload"].get("field", "")
    if "meta" in left:
        return "meta", left["meta"]["key"]
    return next(iter(left)), ""


def _values(right: Any) -> list[Any]:
    return list(right["set"]) if isinstance(right, dict) and "set" in right else [right]


def _cidrs(value: Any) -> Iterable[IPv4Network]:
    if isinstance(value, dict) and "range" in value:
        first, last = map(IPv4Address, value["range"])
        return summarize_address_range(first, last)
    if isinstance(value, dict):
        return (IPv4Network((value["prefix"]["addr"], value["prefix"]["len"])),)
    return (IPv4Network((value, _HOST_PREFIX)),)


def _port_range(value: Any) -> tuple[int, int]:
    first, last = value["range"] if isinstance(value, dict) else (value, value)
    return int(first), int(last)


def _destination(route: Json) -> IPv4Network:
    return ANY_SOURCE if route["dst"] == "default" else IPv4Network(route["dst"])


def _elements(listing: Json) -> list[Any]:
    """Return the elements of the single set or map in `nft list` output."""
    collection = next(entry[kind] for entry in listing["nftables"] for kind in ("set", "map") if kind in entry)
    return list(collection.get("elem", ()))


def _concatenated(element: Json) -> tuple[str, str]:
    port, address = element["concat"]
    return port, address
