"""Evaluate security group rules against required and forbidden ingress traffic.

Evaluation works on sets of flows, so it detects a rule that is off by one address or port. On AWS, any rule of any
group can allow a packet. On Azure, the first match by priority decides, and every group must allow the packet.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from itertools import chain

from meshproof.analysis.underlay.nodes import ENCAPSULATION_NAMES, INTERNAL_PORT_ROLES, PORTS, PortPlan
from meshproof.analysis.underlay.security_groups.flow_sets import (
    ANY_DETAIL,
    ANYWHERE,
    ESP,
    ICMP,
    IPIP,
    NO_FLOWS,
    TCP,
    UDP,
    WITH_PORTS,
    FlowSet,
    Interval,
    flows,
    icmp_detail,
    union,
)
from meshproof.model.cni import CILIUM_VXLAN_PORT, GENEVE_PORT, VXLAN_PORT, Encapsulation, Encryption
from meshproof.model.facts import CloudNetworks, Instance, Inventory, PortRole, SecurityGroup, SecurityRule
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list
from meshproof.model.layer import Layer
from meshproof.model.plan import DatabasePlan, Plan, RegionPlan
from meshproof.model.subjects import ObjectRef, RegionRef
from meshproof.model.verdict import Finding

ECHO_REQUEST = icmp_detail(8, 0)
FRAGMENTATION_NEEDED = icmp_detail(3, 4)
TUNNEL_PORTS = (VXLAN_PORT, CILIUM_VXLAN_PORT, GENEVE_PORT)

NON_PUBLIC_CIDRS = tuple(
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

AZURE_PLATFORM_CIDR = IPv4Network("168.63.129.16/32")
"""The source of Azure's load balancer health probes. Customers cannot send from it."""

MIN_ADMIN_PREFIXLEN = 8
"""A source with a shorter prefix is too large to be an administrator's network."""

_ROLE_NAMES = {
    PortRole.SSH: "SSH",
    PortRole.API_SERVER: "the Kubernetes API",
    PortRole.KUBELET: "kubelet",
    PortRole.ETCD: "etcd",
    PortRole.BGP: "BGP",
    PortRole.TYPHA: "Typha",
    PortRole.HEALTH: "health probes",
    PortRole.MESH_CONTROL_PLANE: "the mesh control plane",
    PortRole.DATABASE: "the database",
}


@dataclass(frozen=True)
class RuleDecision:
    """The flows that one rule allows or denies. `rule` is None for the implicit deny."""

    flows: FlowSet
    allowed: bool
    rule: SecurityRule | None


@dataclass(frozen=True)
class AttachedGroups:
    """A set of security groups and the instances that have exactly this set attached."""

    region: str
    groups: tuple[SecurityGroup, ...]
    instances: tuple[Instance, ...]

    @property
    def name(self) -> str:
        """The subject prefix for findings, such as "us-east-1: security group mesh-nodes"."""
        return ObjectRef(self.region, f"security group {' with '.join(group.name for group in self.groups)}")

    @property
    def rules(self) -> Iterator[SecurityRule]:
        """The rules of all the groups."""
        return chain.from_iterable(group.rules for group in self.groups)

    def decide(self, traffic: FlowSet) -> list[RuleDecision]:
        """Split `traffic` into sets of flows, each with the security group rule that allows or denies it."""
        return decide(self.groups, traffic)


@dataclass(frozen=True)
class RequiredIngress:
    """Flows that the security groups of a region's nodes must admit. `purpose` is a label such as "BGP".

    `effects` has the ids of the only requirements that blocking the flows can break; see `Finding.effects`.
    """

    region: str
    purpose: str
    flows: FlowSet
    role: PortRole | None = None
    effects: tuple[str, ...] | None = None


def flows_of(rule: SecurityRule) -> FlowSet:
    """Return the flows that a rule matches. Ports without a protocol apply to TCP and UDP."""
    if rule.icmp is not None:
        return flows(rule.sources, ICMP, icmp_detail(*rule.icmp))
    if rule.ports is not None:
        protocols = WITH_PORTS if rule.protocol is None else (rule.protocol,)
        return union(flows(rule.sources, protocol, rule.ports) for protocol in protocols)
    return flows(rule.sources, rule.protocol)


def decide(groups: Sequence[SecurityGroup], traffic: FlowSet) -> list[RuleDecision]:
    """Split `traffic` into disjoint sets of flows, each with the security group rule that allows or denies it."""
    decisions, passed = [], [RuleDecision(traffic, True, None)]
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


def _first_match(rules: Sequence[SecurityRule], traffic: FlowSet) -> Iterator[RuleDecision]:
    for rule in rules:
        if not traffic:
            return
        rule_flows = flows_of(rule)
        if matched := traffic & rule_flows:
            yield RuleDecision(matched, rule.allow, rule)
            traffic -= rule_flows
    if traffic:
        yield RuleDecision(traffic, False, None)


def expected_instances(region: RegionPlan, inventory: Inventory) -> int:
    """Return how many cloud instances a region must have: its planned `node_count`, less the absent nodes.

    The instances of absent nodes may be gone.
    """
    present = sum(node.region == region.name for node in inventory.running_nodes)
    if present and not region.max_node_count:  # the cluster may have shrunk
        return min(region.node_count, present)
    absent = sum(excluded.node.region == region.name for excluded in inventory.absent_nodes)
    return min(region.node_count, max(present, region.node_count - absent))


def group_attachments(
    plan: Plan, inventory: Inventory, networks: CloudNetworks
) -> tuple[list[AttachedGroups], list[Finding]]:
    """Return (the instances grouped by their set of security groups, findings for unobserved instances or groups).

    Only the instances of planned regions are included.
    """
    known = {(group.region, group.name): group for group in networks.security_groups}
    by_groups: dict[tuple[str, tuple[str, ...]], list[Instance]] = {}
    gaps = gap_findings(networks.gaps, "security_groups", "instances")
    for region in plan.regions:
        instances = [instance for instance in networks.instances if instance.region == region.name]
        if len(instances) < (expected := expected_instances(region, inventory)):
            gaps.append(
                Finding(
                    "instances of " + RegionRef(region.name),
                    f"{expected} instances",
                    f"{len(instances)} observed",
                )
            )
        for instance in instances:
            missing = [name for name in instance.groups if (region.name, name) not in known]
            if missing or not instance.groups:
                gaps.append(
                    Finding(
                        ObjectRef(region.name, f"instance {instance.node or instance.address}"),
                        "the rules of its security groups to be observed",
                        f"no facts for {format_list(missing)}" if missing else "no security group reported",
                    )
                )
            else:
                by_groups.setdefault((region.name, tuple(sorted(instance.groups))), []).append(instance)
    return [
        AttachedGroups(region, tuple(known[region, name] for name in names), tuple(instances))
        for (region, names), instances in by_groups.items()
    ], gaps


def tunnel_ingress(plan: Plan) -> list[RequiredIngress]:
    """Return the tunnel traffic that each region must admit from all node CIDRs; [] without encapsulation."""
    if plan.encapsulation is Encapsulation.NONE:
        return []
    port = plan.tunnel_port
    traffic = flows(plan.node_cidrs, UDP, (port, port)) if port else flows(plan.node_cidrs, IPIP, ANY_DETAIL)
    purpose = f"the tunnel ({ENCAPSULATION_NAMES[plan.encapsulation]})"
    return [RequiredIngress(region.name, purpose, traffic) for region in plan.regions]


def encryption_ingress(plan: Plan) -> list[RequiredIngress]:
    """Return the traffic that each region must admit from all node CIDRs: WireGuard, or else ESP and any tunnel.

    The tunnel is needed because Cilium before 1.18 sends ESP inside it.
    """
    nodes = plan.node_cidrs
    if plan.cni_settings.encryption is Encryption.WIREGUARD:
        port = plan.wireguard_port
        return [RequiredIngress(region.name, "WireGuard", flows(nodes, UDP, (port, port))) for region in plan.regions]
    return [RequiredIngress(region.name, "IPsec", flows(nodes, ESP)) for region in plan.regions] + tunnel_ingress(plan)


def pod_ingress(plan: Plan) -> list[RequiredIngress]:
    """Return the traffic that each region must admit from pod CIDRs: all TCP and UDP.

    If `underlay.probe_traffic` is off, it is only the database's SQL and RPC ports.
    """
    pods = plan.pod_cidrs
    needed = union(flows(pods, protocol, (1, 65535)) for protocol in (TCP, UDP))
    if not plan.underlay.admits_probes:
        database = plan.database or DatabasePlan()
        needed = union(flows(pods, TCP, (port, port)) for port in database.ports if port != database.console_port)
    return [RequiredIngress(region.name, "pod traffic", needed) for region in plan.regions]


def icmp_ingress(plan: Plan, purpose: str, detail: Interval) -> list[RequiredIngress]:
    """Return, for each region, the ICMP type and code (`detail`) that it must admit from remote node CIDRs."""
    return [
        RequiredIngress(
            region.name,
            purpose,
            flows([cidr for other in plan.others(region.name) for cidr in other.node_cidrs], ICMP, detail),
        )
        for region in plan.regions
    ]


def port_ingress(plan: Plan, port_plan: PortPlan, *, cross_region: bool) -> list[RequiredIngress]:
    """Return the TCP ports that each region must admit: from remote nodes if `cross_region`, else from its own."""
    required: dict[tuple[str, PortRole], FlowSet] = {}
    for source, target, role, port in sorted(
        {
            (source, target, connection.role, port)
            for connection in port_plan.connections
            if not connection.via_load_balancer
            for source, target in connection.region_pairs
            if (source != target) is cross_region
            for port in connection.ports
        }
    ):
        needed = flows(plan.region(source).node_cidrs, TCP, (port, port))
        required[target, role] = required.get((target, role), NO_FLOWS) | needed
    return [RequiredIngress(region, _ROLE_NAMES[role], needed, role) for (region, role), needed in required.items()]


def local_bgp_ingress(plan: Plan) -> list[RequiredIngress]:
    """Return the BGP traffic that each region with an ASN must admit from its own node CIDRs."""
    return [
        RequiredIngress(
            region.name, _ROLE_NAMES[PortRole.BGP], flows(region.node_cidrs, TCP, (port, port)), PortRole.BGP
        )
        for region in plan.regions
        for port in PORTS[PortRole.BGP]
        if region.as_number is not None
    ]


def blocked_flows(attachments: Sequence[AttachedGroups], required: Sequence[RequiredIngress]) -> list[Finding]:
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
                        f"{ingress.purpose} allowed: {ingress.flows}",
                        f"{union(decision.flows for decision in denied)} denied by {_rule_names(denied)}",
                        cause=_denial_cause(attached, ingress, denied),
                        layer=Layer.UNDERLAY,
                        effects=ingress.effects,
                    )
                )
    return findings


def _rule_names(decisions: Iterable[RuleDecision]) -> str:
    names = {f"rule {decision.rule.name}" if decision.rule else "default (no matching rule)" for decision in decisions}
    return format_list(sorted(names))


def _denial_cause(attached: AttachedGroups, ingress: RequiredIngress, denied: Sequence[RuleDecision]) -> str | None:
    """Name the likely security group mistake that denies required traffic; None if none is recognized.

    The mistakes are port 4 instead of IP protocol 4, too narrow a source, another tunnel's port, and a deny rule.
    """
    allowing = [rule for rule in attached.rules if rule.allow]
    kinds = {(box.protocols[0], box.details) for box in ingress.flows.boxes}
    for rule in allowing:
        if (IPIP, ANY_DETAIL) in kinds and rule.ports == (4, 4):
            return f"rule {rule.name} opens port 4 of TCP or UDP; IP-in-IP is IP protocol 4 and has no ports"
    for rule in allowing:
        from_any_source = flows([ANYWHERE], rule.protocol, rule.ports or ANY_DETAIL)
        if rule.icmp is None and ANYWHERE not in rule.sources and not (ingress.flows - from_any_source):
            return f"rule {rule.name} allows it only from {format_list(rule.sources)}"
    if any(protocol == UDP for protocol, _ in kinds):
        for rule in allowing:
            if rule.protocol == UDP and rule.ports and rule.ports[0] == rule.ports[1] and rule.ports[0] in TUNNEL_PORTS:
                return f"rule {rule.name} opens UDP {rule.ports[0]}, which is another tunnel's port"
    denying = next((decision.rule for decision in denied if decision.rule and not decision.rule.builtin), None)
    return f"deny rule {denying.name} takes precedence" if denying else None


def mesh_cidrs(plan: Plan) -> list[IPv4Network]:
    """Return the VPC (or node), pod and service CIDRs of all regions."""
    return [*plan.underlay_cidrs, *plan.pod_cidrs, *(region.service_cidr for region in plan.regions)]


def internet_flows(plan: Plan) -> FlowSet:
    """Return all flows from the internet, except those from administrators."""
    known = [*NON_PUBLIC_CIDRS, AZURE_PLATFORM_CIDR, *mesh_cidrs(plan), *plan.underlay.administrators]
    return flows([ANYWHERE]) - flows(known)


def forbidden_flows(plan: Plan, port_plan: PortPlan) -> list[tuple[str, FlowSet]]:
    """Return (purpose, flows) for the traffic that must be denied from the internet."""
    ports = [
        *((role, port) for role in INTERNAL_PORT_ROLES for port in PORTS[role]),
        *((PortRole.MESH_CONTROL_PLANE, port) for port in port_plan.mesh_node_ports),
        *((PortRole.DATABASE, port) for port in port_plan.database),
    ]
    tunnel_ports = dict.fromkeys(filter(None, (*TUNNEL_PORTS, plan.cni_settings.tunnel_port)))
    return [
        ("the tunnel", flows([ANYWHERE], IPIP)),
        *(("the tunnel", flows([ANYWHERE], UDP, (port, port))) for port in tunnel_ports),
        *((_ROLE_NAMES[role], flows([ANYWHERE], TCP, (port, port))) for role, port in ports),
    ]


def may_allow_unauthorized(plan: Plan, rule: SecurityRule) -> bool:
    """Return whether a rule's sources outside the plan are to be treated as unauthorized.

    They always are if the plan lists the administrators' addresses. Otherwise a narrow source may be an administrator,
    so the rule must have a source wider than `MIN_ADMIN_PREFIXLEN`.
    """
    return bool(plan.underlay.administrators) or any(source.prefixlen < MIN_ADMIN_PREFIXLEN for source in rule.sources)


def exposed_flows(plan: Plan, attachments: Sequence[AttachedGroups], port_plan: PortPlan) -> list[Finding]:
    """Return a finding for each rule that exposes internal ports of instances with a public address."""
    findings = []
    outside = internet_flows(plan)
    for attached in attachments:
        if all(instance.public_address is None for instance in attached.instances):
            continue
        exposed: dict[SecurityRule, list[str]] = {}
        for purpose, kind in forbidden_flows(plan, port_plan):
            for decision in attached.decide(kind):
                if (
                    decision.allowed
                    and decision.rule
                    and may_allow_unauthorized(plan, decision.rule)
                    and decision.flows & outside
                ):
                    exposed.setdefault(decision.rule, []).append(f"{format_list(decision.flows.kinds)} ({purpose})")
        findings += [
            Finding(
                attached.name,
                "tunnel, BGP, etcd, kubelet, CNI and database ports closed to the internet",
                f"rule {rule.name} allows {format_list(kinds, limit=12)} from {format_list(rule.sources)}",
                cause="the rule allows any source" if ANYWHERE in rule.sources else None,
            )
            for rule, kinds in exposed.items()
        ]
    return findings
