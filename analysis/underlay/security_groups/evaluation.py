"""Evaluate security group rules against required and forbidden ingress traffic.

Evaluation works on sets of flows, so it detects a rule that is off by one address or port. On AWS, any rule of any
group can allow a packet. On Azure, the first match by priority decides, and every group must allow the packet.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from itertools import chain

from analysis.core.formatting import listed
from analysis.core.layer import Layer
from analysis.core.plan import Cni, Encapsulation, Plan, RegionPlan
from analysis.core.verdict import Finding
from analysis.facts import Door, Instance, Networks, SecurityGroup, SecurityRule
from analysis.facts.findings import gap_findings
from analysis.underlay.ports import CLOSED_TO_THE_INTERNET, PORTS, Doors
from analysis.underlay.security_groups.flow_sets import (
    ANYWHERE,
    EVERY_DETAIL,
    ICMP,
    IPIP,
    NOTHING,
    TCP,
    UDP,
    WITH_PORTS,
    Flows,
    Interval,
    flows,
    icmp_detail,
    union,
)

ECHO_REQUEST = icmp_detail(8, 0)
FRAGMENTATION_NEEDED = icmp_detail(3, 4)
VXLAN_PORT, CILIUM_VXLAN_PORT, GENEVE_PORT = 4789, 8472, 6081
TUNNEL_PORTS = (VXLAN_PORT, CILIUM_VXLAN_PORT, GENEVE_PORT)

NOT_THE_INTERNET = tuple(
    IPv4Network(text)
    for text in (
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.168.0.0/16",
        "224.0.0.0/3",
    )
)
"""Special-purpose (RFC 6890), multicast and reserved CIDRs that are not routed on the internet."""

CLOUDS_OWN = IPv4Network("168.63.129.16/32")
"""The source of Azure's load balancer health probes. Customers cannot send from it."""

WIDE = 8
"""A source with a shorter prefix is too large to be an administrator's network."""

_DOOR_NAMES = {
    Door.SSH: "SSH",
    Door.API_SERVER: "the Kubernetes API",
    Door.KUBELET: "kubelet",
    Door.ETCD: "etcd",
    Door.BGP: "BGP",
    Door.TYPHA: "Typha",
    Door.HEALTH: "health probes",
    Door.MESH_STORE: "the mesh control plane",
    Door.DATABASE: "the database",
}


@dataclass(frozen=True)
class Part:
    """The flows that one rule allows or denies. `rule` is None for the implicit deny."""

    flows: Flows
    allowed: bool
    rule: SecurityRule | None


@dataclass(frozen=True)
class Guard:
    """A set of security groups and the instances that have exactly this set attached."""

    region: str
    groups: tuple[SecurityGroup, ...]
    instances: tuple[Instance, ...]

    @property
    def name(self) -> str:
        """The subject prefix for findings, such as "us-east-1: security group mesh-nodes"."""
        return f"{self.region}: security group {' with '.join(group.name for group in self.groups)}"

    @property
    def rules(self) -> Iterator[SecurityRule]:
        """The rules of all the groups."""
        return chain.from_iterable(group.rules for group in self.groups)

    def decide(self, traffic: Flows) -> list[Part]:
        """Partition the flows by the rule that decides them."""
        return decide(self.groups, traffic)


@dataclass(frozen=True)
class Need:
    """Flows that a region's nodes must receive. `purpose` is a label such as "BGP"."""

    region: str
    what: str
    flows: Flows


def flows_of(rule: SecurityRule) -> Flows:
    """Return the flows that a rule matches. Ports without a protocol apply to TCP and UDP."""
    if rule.icmp is not None:
        return flows(rule.sources, ICMP, icmp_detail(*rule.icmp))
    if rule.ports is not None:
        protocols = WITH_PORTS if rule.protocol is None else (rule.protocol,)
        return union(flows(rule.sources, protocol, rule.ports) for protocol in protocols)
    return flows(rule.sources, rule.protocol)


def decide(groups: Sequence[SecurityGroup], traffic: Flows) -> list[Part]:
    """Partition the flows into disjoint sets by the rule that decides them."""
    decisions, passed = [], [Part(traffic, True, None)]
    for rules in _chains(groups):
        decided = [decision for previous in passed for decision in _first_match(rules, previous.flows)]
        decisions += [decision for decision in decided if not decision.allowed]
        passed = [decision for decision in decided if decision.allowed]
    return [*passed, *decisions]


def _chains(groups: Sequence[SecurityGroup]) -> Iterator[Sequence[SecurityRule]]:
    """Yield rule chains that must all allow a packet: one per Azure group, and one for all AWS groups."""
    ordered = [group for group in groups if any(rule.priority is not None for rule in group.rules)]
    for group in ordered:
        yield sorted(group.rules, key=lambda rule: rule.priority or 0)
    if len(ordered) < len(groups):
        yield [rule for group in groups if group not in ordered for rule in group.rules]


def _first_match(rules: Sequence[SecurityRule], traffic: Flows) -> Iterator[Part]:
    for rule in rules:
        if not traffic:
            return
        rule_flows = flows_of(rule)
        if matched := traffic & rule_flows:
            yield Part(matched, rule.allow, rule)
            traffic -= rule_flows
    if traffic:
        yield Part(traffic, False, None)


def guards(plan: Plan, networks: Networks) -> tuple[list[Guard], list[Finding]]:
    """Group the instances of planned regions by their security groups. Also return gaps for missing facts."""
    known = {(group.region, group.name): group for group in networks.security_groups}
    by_groups: dict[tuple[str, tuple[str, ...]], list[Instance]] = {}
    gaps = gap_findings(networks.gaps, "security_groups", "instances")
    for region in plan.regions:
        instances = [instance for instance in networks.instances if instance.region == region.name]
        if len(instances) < region.node_count:
            gaps.append(
                Finding(f"instances of {region.name}", f"{region.node_count} instances", f"{len(instances)} observed")
            )
        for instance in instances:
            missing = [name for name in instance.groups if (region.name, name) not in known]
            if missing or not instance.groups:
                gaps.append(
                    Finding(
                        f"{region.name}: instance {instance.node or instance.address}",
                        "the rules of its security groups to be observed",
                        f"no facts for {listed(missing)}" if missing else "no security group reported",
                    )
                )
            else:
                by_groups.setdefault((region.name, tuple(sorted(instance.groups))), []).append(instance)
    return [
        Guard(region, tuple(known[region, name] for name in names), tuple(instances))
        for (region, names), instances in by_groups.items()
    ], gaps


def tunnel_needs(plan: Plan) -> list[Need]:
    """Require the planned tunnel protocol from all node CIDRs."""
    match plan.encapsulation:
        case Encapsulation.NONE:
            return []
        case Encapsulation.IPIP:
            purpose, protocol, port = "IP-in-IP", IPIP, EVERY_DETAIL
        case Encapsulation.VXLAN:
            number = CILIUM_VXLAN_PORT if plan.cni is Cni.CILIUM_CLUSTERMESH else VXLAN_PORT
            purpose, protocol, port = "VXLAN", UDP, (number, number)
        case Encapsulation.GENEVE:
            purpose, protocol, port = "Geneve", UDP, (GENEVE_PORT, GENEVE_PORT)
    nodes = [region.node_cidr for region in plan.regions]
    return [Need(region.name, f"the tunnel ({purpose})", flows(nodes, protocol, port)) for region in plan.regions]


def pod_needs(plan: Plan) -> list[Need]:
    """Require TCP and UDP from all pod CIDRs: without encapsulation, security groups filter on pod addresses."""
    pods = [region.pod_cidr for region in plan.regions]
    needed = union(flows(pods, protocol, (1, 65535)) for protocol in (TCP, UDP))
    return [Need(region.name, "pod traffic", needed) for region in plan.regions]


def icmp_needs(plan: Plan, purpose: str, detail: Interval) -> list[Need]:
    """Require an ICMP type and code (see `icmp_detail`) from remote node CIDRs."""
    return [
        Need(region.name, purpose, flows([other.node_cidr for other in plan.others(region.name)], ICMP, detail))
        for region in plan.regions
    ]


def door_needs(plan: Plan, port_plan: Doors, roles: Iterable[Door], *, across: bool) -> list[Need]:
    """Require the TCP ports of these roles, from remote node CIDRs if `cross_region`, else from the local one."""
    selected = frozenset(roles)
    required: dict[tuple[str, Door], Flows] = {}
    for source, target, role, port in sorted(
        {
            (spec.source.region, spec.target.region, spec.role, spec.port)
            for spec in port_plan.knockers
            if spec.role in selected and not spec.balanced and (spec.source.region != spec.target.region) is across
        }
    ):
        needed = flows([plan.region(source).node_cidr], TCP, (port, port))
        required[target, role] = required.get((target, role), NOTHING) | needed
    return [Need(region, _DOOR_NAMES[role], needed) for (region, role), needed in required.items()]


def inner_bgp_needs(plan: Plan) -> list[Need]:
    """Require BGP from the local node CIDR in each region that has an ASN."""
    return [
        Need(region.name, _DOOR_NAMES[Door.BGP], flows([region.node_cidr], TCP, (port, port)))
        for region in plan.regions
        for port in PORTS[Door.BGP]
        if region.as_number is not None
    ]


def blocked_flows(attachments: Sequence[Guard], required: Sequence[Need]) -> list[Finding]:
    """Return a finding for each required ingress that is partly or fully denied."""
    findings = []
    for attached in attachments:
        for ingress in required:
            if ingress.region != attached.region:
                continue
            if denied := [decision for decision in attached.decide(ingress.flows) if not decision.allowed]:
                findings.append(
                    Finding(
                        attached.name,
                        f"{ingress.what} allowed: {ingress.flows}",
                        f"{union(decision.flows for decision in denied)} denied by {_deciders(denied)}",
                        _why_blocked(attached, ingress, denied),
                        layer=Layer.UNDERLAY,
                    )
                )
    return findings


def _deciders(decisions: Iterable[Part]) -> str:
    names = {f"rule {decision.rule.name}" if decision.rule else "default (no matching rule)" for decision in decisions}
    return listed(sorted(names))


def _why_blocked(attached: Guard, ingress: Need, denied: Sequence[Part]) -> str | None:
    """Recognize common mistakes: port 4 for protocol 4, a narrow source, another tunnel's port, a deny rule."""
    allowing = [rule for rule in attached.rules if rule.allow]
    kinds = {(box.protocols[0], box.details) for box in ingress.flows.boxes}
    for rule in allowing:
        if (IPIP, EVERY_DETAIL) in kinds and rule.ports == (4, 4):
            return f"rule {rule.name} opens port 4 of TCP or UDP; IP-in-IP is IP protocol 4 and has no ports"
    for rule in allowing:
        from_any_source = flows([ANYWHERE], rule.protocol, rule.ports or EVERY_DETAIL)
        if rule.icmp is None and ANYWHERE not in rule.sources and not (ingress.flows - from_any_source):
            return f"rule {rule.name} allows it only from {listed(rule.sources)}"
    if any(protocol == UDP for protocol, _ in kinds):
        for rule in allowing:
            if rule.protocol == UDP and rule.ports and rule.ports[0] == rule.ports[1] and rule.ports[0] in TUNNEL_PORTS:
                return f"rule {rule.name} opens UDP {rule.ports[0]}, which is another tunnel's port"
    denying = next((decision.rule for decision in denied if decision.rule and not decision.rule.builtin), None)
    return f"deny rule {denying.name} takes precedence" if denying else None


def inside(plan: Plan) -> list[IPv4Network]:
    """Return the VPC (or node), pod and service CIDRs of all regions."""
    return [cidr for region in plan.regions for cidr in (region.network or region.node_cidr, *_overlay(region))]


def _overlay(region: RegionPlan) -> tuple[IPv4Network, IPv4Network]:
    return region.pod_cidr, region.service_cidr


def internet(plan: Plan) -> Flows:
    """Return all flows from the internet, except those from administrators."""
    known = [*NOT_THE_INTERNET, CLOUDS_OWN, *inside(plan), *plan.underlay.operators]
    return flows([ANYWHERE]) - flows(known)


def forbidden_flows(port_plan: Doors) -> list[tuple[str, Flows]]:
    """Return (purpose, flows) for the traffic that must be denied from the internet."""
    ports = [
        *((role, port) for role in CLOSED_TO_THE_INTERNET for port in PORTS[role]),
        *((Door.MESH_STORE, port) for port in port_plan.stores),
        *((Door.DATABASE, port) for port in port_plan.database),
    ]
    return [
        ("the tunnel", flows([ANYWHERE], IPIP)),
        *(("the tunnel", flows([ANYWHERE], UDP, (port, port))) for port in TUNNEL_PORTS),
        *((_DOOR_NAMES[role], flows([ANYWHERE], TCP, (port, port))) for role, port in ports),
    ]


def admits_strangers(plan: Plan, rule: SecurityRule) -> bool:
    """Return whether the rule's sources outside the plan can be treated as unauthorized.

    If the plan lists no administrators, a narrow source may belong to one, so only a wide source qualifies.
    """
    return bool(plan.underlay.operators) or any(source.prefixlen < WIDE for source in rule.sources)


def exposed_flows(plan: Plan, attachments: Sequence[Guard], port_plan: Doors) -> list[Finding]:
    """Return a finding for each rule that exposes internal ports of instances with a public address."""
    findings = []
    outside = internet(plan)
    for attached in attachments:
        if all(instance.public_address is None for instance in attached.instances):
            continue
        exposed: dict[SecurityRule, list[str]] = {}
        for purpose, kind in forbidden_flows(port_plan):
            for decision in attached.decide(kind):
                if (
                    decision.allowed
                    and decision.rule
                    and admits_strangers(plan, decision.rule)
                    and decision.flows & outside
                ):
                    exposed.setdefault(decision.rule, []).append(f"{listed(decision.flows.kinds)} ({purpose})")
        findings += [
            Finding(
                attached.name,
                "tunnel, BGP, etcd, kubelet, CNI and database ports closed to the internet",
                f"rule {rule.name} allows {listed(kinds, limit=12)} from {listed(rule.sources)}",
                "the rule allows any source" if ANYWHERE in rule.sources else None,
            )
            for rule, kinds in exposed.items()
        ]
    return findings
