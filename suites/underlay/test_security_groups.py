"""Verify that security group rules allow required traffic and deny unauthorized sources (NET-UNDR).

These checks cover every address and port. They complement the probes evaluated in `meshproof.analysis.underlay.nodes`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import IPv4Network

from meshproof import Finding, Plan, Verdict, conclude, gap_findings, not_tested, requirement
from meshproof.analysis.routing.expected import natively_routed_cidrs
from meshproof.analysis.underlay.nodes import PORTS, blocked_port_effects, plan_port_probes, skip_port_checks
from meshproof.analysis.underlay.security_groups.evaluation import (
    AZURE_PLATFORM_CIDR,
    ECHO_REQUEST,
    FRAGMENTATION_NEEDED,
    AttachedGroups,
    RequiredIngress,
    blocked_flows,
    encryption_ingress,
    exposed_flows,
    flows_of,
    group_attachments,
    icmp_ingress,
    local_bgp_ingress,
    may_allow_unauthorized,
    mesh_cidrs,
    pod_ingress,
    port_ingress,
    tunnel_ingress,
)
from meshproof.analysis.underlay.security_groups.flow_sets import ANYWHERE, TCP, FlowSet, flows, union
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import (
    CloudNetworks,
    Inventory,
    PortRole,
    Routing,
    SecurityRule,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_groups, format_values
from meshproof.suites import skips

ADMIN_PORTS = {"SSH": PORTS[PortRole.SSH], "the Kubernetes API": PORTS[PortRole.API_SERVER]}

_NO_TUNNEL = skips.not_applicable_if(
    lambda plan: plan.encapsulation is Encapsulation.NONE and not (plan.encrypted or plan.vpc_routes_pods),
    "cni.encapsulation is none",
)
_NO_OUTER_PACKETS = skips.not_applicable_if(
    lambda plan: plan.encapsulation is Encapsulation.NONE and not plan.encrypted,
    "security groups are stateful, and without a tunnel the pods' probes observe this message directly",
)


@requirement(
    "NET-UNDR-006",
    needs=["cloud-network"],
    supplementary=True,
    skip_if=[skips.NO_PROBE_TRAFFIC],
    optional_facts=["node-probes", "probe-traffic"],
)
def test_security_groups_allow_ping(plan: Plan, inventory: Inventory, node_networks: CloudNetworks) -> Verdict:
    """Verify that security groups allow ICMP echo requests from remote nodes (NET-UNDR-006)."""
    return _check_ingress(
        plan,
        inventory,
        node_networks,
        icmp_ingress(plan, "ping", ECHO_REQUEST),
        "pings from the nodes of other regions",
    )


@requirement(
    "NET-UNDR-010",
    needs=["cloud-network", "node-probes"],
    supplementary=True,
    skip_if=[_NO_TUNNEL],
    optional_facts=["node-probes"],
)
def test_security_groups_allow_tunnel(plan: Plan, inventory: Inventory, node_networks: CloudNetworks) -> Verdict:
    """Verify that security groups allow tunnel or natively routed pod traffic from all regions (NET-UNDR-010)."""
    if plan.encrypted:
        return _check_ingress(
            plan, inventory, node_networks, encryption_ingress(plan), "encrypted traffic between any two nodes"
        )
    if plan.vpc_routes_pods:
        return _check_ingress(
            plan, inventory, node_networks, pod_ingress(plan), "traffic from the pod CIDRs of all regions"
        )
    return _check_ingress(plan, inventory, node_networks, tunnel_ingress(plan), "tunnel traffic between any two nodes")


@requirement(
    "NET-UNDR-011",
    needs=["cloud-network", "node-probes"],
    supplementary=True,
    skip_if=[skip_port_checks],
    optional_facts=["routing", "node-probes"],
)
def test_security_groups_allow_required_ports(
    plan: Plan, inventory: Inventory, node_networks: CloudNetworks, routing: Routing
) -> Verdict:
    """Verify that security groups allow the ports that nodes need, in and between clusters (NET-UNDR-011)."""
    traffic = "the ports of Kubernetes, the CNI and the mesh control plane between nodes"
    port_plan = plan_port_probes(plan, inventory)
    local = port_ingress(plan, port_plan, cross_region=False)
    local += local_bgp_ingress(plan) if local else ()
    required = []
    for ingress in (*port_ingress(plan, port_plan, cross_region=True), *local):
        sources = [ingress.region] if ingress in local else [other.name for other in plan.others(ingress.region)]
        effects = blocked_port_effects(plan, routing, ingress.role, sources=sources, targets=[ingress.region])
        required.append(replace(ingress, effects=effects))
    gaps = [*gap_findings(inventory.gaps), *port_plan.gaps]
    if port_plan.connections and not required and not gaps:
        reason = "needs a NodePort: the Service has only load balancers"
        return not_tested(f"security groups allow {traffic}", reason, opt_in=True)
    verdict = _check_ingress(plan, inventory, node_networks, required, traffic, gaps)
    remarks = [*verdict.remarks, *port_plan.remarks]
    if any(connection.via_load_balancer for connection in port_plan.connections):
        remarks.append("the nodes' security groups do not cover load balancers")
    return replace(verdict, remarks=tuple(remarks))


@requirement(
    "NET-MTU-002",
    needs=["cloud-network"],
    supplementary=True,
    skip_if=[_NO_OUTER_PACKETS, skips.NO_PROBE_TRAFFIC],
    optional_facts=["probe-traffic"],
)
def test_security_groups_allow_pmtu_discovery(
    plan: Plan, inventory: Inventory, node_networks: CloudNetworks
) -> Verdict:
    """Verify that security groups allow ICMP type 3 code 4 for PMTU discovery (NET-MTU-002, RFC 1191)."""
    required = icmp_ingress(plan, "ICMP Fragmentation Needed", FRAGMENTATION_NEEDED)
    return _check_ingress(plan, inventory, node_networks, required, "ICMP Fragmentation Needed from the other regions")


def _check_ingress(
    plan: Plan,
    inventory: Inventory,
    networks: CloudNetworks,
    required: Sequence[RequiredIngress],
    traffic: str,
    extra_gaps: Sequence[Finding] = (),
) -> Verdict:
    attachments, gaps = group_attachments(plan, inventory, networks)
    decisions = (
        decision
        for ingress in required
        for attached in attachments
        if attached.region == ingress.region
        for decision in attached.decide(ingress.flows)
    )
    return conclude(
        expected=f"security groups allow {traffic}",
        examined=len(
            [ingress for ingress in required for attached in attachments if attached.region == ingress.region]
        ),
        what="required ingress flows",
        measured=format_values((decision.rule.name for decision in decisions if decision.rule), "allowed by"),
        violations=blocked_flows(attachments, required),
        gaps=[*gaps, *extra_gaps],
    )


@requirement("NET-UNDR-014", needs=["cloud-network"], supplementary=True)
def test_security_groups_deny_internet(plan: Plan, inventory: Inventory, node_networks: CloudNetworks) -> Verdict:
    """Verify that security groups deny internal ports to the internet (NET-UNDR-014)."""
    attachments, gaps = group_attachments(plan, inventory, node_networks)
    return conclude(
        expected="security groups deny tunnel, BGP, etcd and database traffic from the internet",
        examined=len(attachments),
        what="security group sets",
        measured=_describe_rules(attachments),
        violations=exposed_flows(plan, attachments, plan_port_probes(plan, inventory)),
        gaps=[*gaps, *gap_findings(inventory.gaps)],
    )


@requirement("NET-UNDR-013")
def test_security_groups_are_as_planned(plan: Plan, inventory: Inventory, node_networks: CloudNetworks) -> Verdict:
    """Verify that custom rules allow exactly the planned ports, from administrators only (NET-UNDR-013)."""
    attachments, gaps = group_attachments(plan, inventory, node_networks)
    admins, ports = plan.underlay.administrators, plan.underlay.open_ports
    # Without administrator CIDRs, only the ports can be compared.
    planned = union(flows(admins or [ANYWHERE], TCP, port_range) for port_range in ports)
    violations: list[Finding] = []
    examined = 0
    for attached in attachments:
        examined += len(ports)
        if admins:
            violations += _denied_planned_ports(attached, planned)
        custom = [rule for rule in attached.rules if rule.allow and not rule.builtin]
        examined += len(custom)
        violations += _unplanned_rules(plan, attached.name, custom, planned)
    return conclude(
        expected="custom security group rules allow exactly the planned ports, from administrators only",
        examined=examined,
        what="custom allow rules and planned port ranges",
        measured=_describe_rules(attachments),
        violations=violations,
        gaps=[*gaps, *_administrator_gaps(plan)],
    )


def _unplanned_rules(plan: Plan, groups: str, rules: Sequence[SecurityRule], planned: FlowSet) -> Iterator[Finding]:
    # A custom deny rule overrides Azure's default rule for VNet traffic, so custom rules may allow that traffic again.
    internal = flows(
        cidr for region in plan.regions for cidr in (*region.underlay_cidrs, *natively_routed_cidrs(plan, region))
    )
    admins = plan.underlay.administrators
    for rule in rules:
        if extra := flows_of(rule) - planned - internal:
            yield Finding(
                groups + f", rule {rule.name}",
                f"to allow only {planned}",
                f"allows {extra if admins else format_list(extra.kinds)}",
                cause="the rule allows any source" if ANYWHERE in rule.sources and admins else None,
            )


def _denied_planned_ports(attached: AttachedGroups, planned: FlowSet) -> list[Finding]:
    denied = [decision for decision in attached.decide(planned) if not decision.allowed]
    if not denied:
        return []
    names = sorted({decision.rule.name for decision in denied if decision.rule and not decision.rule.builtin})
    return [
        Finding(
            attached.name,
            f"to allow {planned}",
            f"denies {union(decision.flows for decision in denied)}",
            cause=f"rule {format_list(names)} denies it" if names else "the rule is missing, or narrower than planned",
        )
    ]


@requirement("NET-UNDR-015")
def test_administration_is_limited_to_known_addresses(
    plan: Plan, inventory: Inventory, node_networks: CloudNetworks
) -> Verdict:
    """Verify that SSH and the Kubernetes API are limited to administrator and mesh CIDRs (NET-UNDR-015)."""
    attachments, gaps = group_attachments(plan, inventory, node_networks)
    authorized = flows([*mesh_cidrs(plan), AZURE_PLATFORM_CIDR, *plan.underlay.administrators])
    external = union(flows([ANYWHERE], TCP, (port, port)) for ports in ADMIN_PORTS.values() for port in ports)
    if any(decision.allowed for attached in attachments for decision in attached.decide(external - authorized)):
        gaps += _administrator_gaps(plan)
    violations: list[Finding] = []
    sources: set[IPv4Network] = set()
    for attached in attachments:
        exposed: dict[SecurityRule, list[str]] = {}
        for service, rule, allowed in _allowed_administration(attached):
            sources.update(rule.sources)
            if may_allow_unauthorized(plan, rule) and allowed - authorized:
                exposed.setdefault(rule, []).append(service)
        violations += _exposed_administration(plan, attached, exposed)
    return conclude(
        expected="SSH and the Kubernetes API are allowed only from administrator and mesh CIDRs",
        examined=len(attachments) * len(ADMIN_PORTS),
        what="SSH and API ports of security group sets",
        measured=format_values(sources, "allowed from"),
        violations=violations,
        gaps=gaps,
    )


def _allowed_administration(attached: AttachedGroups) -> Iterator[tuple[str, SecurityRule, FlowSet]]:
    """Yield (service, rule, flows) for each rule that allows a port of SSH or the Kubernetes API."""
    for service, ports in ADMIN_PORTS.items():
        for port in ports:
            for decision in attached.decide(flows([ANYWHERE], TCP, (port, port))):
                if decision.allowed and decision.rule:
                    yield service, decision.rule, decision.flows


def _exposed_administration(
    plan: Plan, attached: AttachedGroups, exposed: dict[SecurityRule, list[str]]
) -> Iterator[Finding]:
    admins = format_list(plan.underlay.administrators) or "administrators"
    for rule, services in exposed.items():
        yield Finding(
            attached.name + f", rule {rule.name}",
            f"{' and '.join(services)} limited to {admins} and the mesh's CIDRs",
            f"open to {format_list(rule.sources)}",
            cause="the rule allows any source" if ANYWHERE in rule.sources else "the source is wider than planned",
        )


def _administrator_gaps(plan: Plan) -> list[Finding]:
    if plan.underlay.administrators:
        return []
    return [Finding("the plan", "administrator CIDRs", "underlay.administrators is not set")]


def _describe_rules(attachments: Sequence[AttachedGroups]) -> str:
    rules = (rule for attached in attachments for rule in attached.rules if rule.allow and not rule.builtin)
    return format_groups(((rule.name, source) for rule in rules for source in rule.sources), "from")
