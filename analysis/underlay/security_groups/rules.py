"""Verify that security group rules allow required traffic and deny unauthorized sources (NET-UNDR).

These judges cover every address and port. They complement the probes judged in `analysis.underlay.nodes`.
"""

from __future__ import annotations

from collections.abc import Sequence

from analysis.core.formatting import listed
from analysis.core.plan import Cni, Encapsulation, Plan
from analysis.core.verdict import Finding, Verdict, conclude, not_applicable, not_tested
from analysis.facts import Door, Inventory, Networks, SecurityRule
from analysis.facts.findings import gap_findings
from analysis.routing.expected import natively_routed
from analysis.underlay.ports import PORTS, plan_doors
from analysis.underlay.security_groups.evaluation import (
    CLOUDS_OWN,
    ECHO_REQUEST,
    FRAGMENTATION_NEEDED,
    Guard,
    Need,
    admits_strangers,
    blocked_flows,
    door_needs,
    exposed_flows,
    flows_of,
    guards,
    icmp_needs,
    inner_bgp_needs,
    inside,
    pod_needs,
    tunnel_needs,
)
from analysis.underlay.security_groups.flow_sets import ANYWHERE, TCP, Flows, flows, union

ADMINISTRATION = {"SSH": PORTS[Door.SSH], "the Kubernetes API": PORTS[Door.API_SERVER]}
NEIGHBOURS = (Door.KUBELET, Door.API_SERVER, Door.ETCD, Door.TYPHA, Door.HEALTH)
"""Ports required within a cluster, in addition to BGP."""


def judge_pings_let_in(plan: Plan, networks: Networks) -> Verdict:
    """Verify that security groups allow ICMP echo requests from remote nodes (NET-UNDR-006)."""
    return _judge_needs(plan, networks, icmp_needs(plan, "ping", ECHO_REQUEST), "pings from the nodes of other regions")


def judge_reflectors_let_in(plan: Plan, inventory: Inventory, networks: Networks) -> Verdict:
    """Verify that security groups allow BGP from remote node CIDRs (NET-UNDR-009)."""
    required = door_needs(plan, plan_doors(plan, inventory), [Door.BGP], across=True)
    return _judge_needs(plan, networks, required, "BGP from the other regions", inventory)


def judge_tunnels_let_in(plan: Plan, networks: Networks) -> Verdict:
    """Verify that security groups allow tunnel or natively routed pod traffic from all regions (NET-UNDR-010)."""
    if plan.cni is Cni.NATIVE:
        return _judge_needs(plan, networks, pod_needs(plan), "TCP and UDP from the pod CIDRs of all regions")
    if plan.encapsulation is Encapsulation.NONE:
        return not_applicable("security groups allow tunnel traffic", "cni.encapsulation is none")
    return _judge_needs(plan, networks, tunnel_needs(plan), "tunnel traffic between any two nodes")


def judge_stores_let_in(plan: Plan, inventory: Inventory, networks: Networks) -> Verdict:
    """Verify that security groups allow remote nodes to reach the mesh control plane (NET-UNDR-011)."""
    traffic = "connections to the mesh control plane from other regions"
    port_plan = plan_doors(plan, inventory)
    required = door_needs(plan, port_plan, [Door.MESH_STORE], across=True)
    if any(spec.balanced for spec in port_plan.knockers) and not required and not port_plan.hidden_stores:
        return not_tested(
            f"security groups allow {traffic}", "needs a NodePort: the Service has only load balancers", opt_in=True
        )
    return _judge_needs(plan, networks, required, traffic, inventory, port_plan.gaps)


def judge_neighbours_let_in(plan: Plan, inventory: Inventory, networks: Networks) -> Verdict:
    """Verify that security groups allow Kubernetes and CNI ports within each cluster (NET-UNDR-018)."""
    required = door_needs(plan, plan_doors(plan, inventory), NEIGHBOURS, across=False)
    return _judge_needs(
        plan,
        networks,
        [*required, *inner_bgp_needs(plan)] if required else [],
        "Kubernetes and CNI ports within each cluster",
        inventory,
    )


def judge_size_reports_let_in(plan: Plan, networks: Networks) -> Verdict:
    """Verify that security groups allow ICMP type 3 code 4 for PMTU discovery (NET-MTU-002, RFC 1191)."""
    required = icmp_needs(plan, "ICMP Fragmentation Needed", FRAGMENTATION_NEEDED)
    return _judge_needs(plan, networks, required, "ICMP Fragmentation Needed from the other regions")


def _judge_needs(
    plan: Plan,
    networks: Networks,
    required: Sequence[Need],
    traffic: str,
    inventory: Inventory | None = None,
    extra_gaps: Sequence[Finding] = (),
) -> Verdict:
    attachments, gaps = guards(plan, networks)
    return conclude(
        expected=f"security groups allow {traffic}",
        examined=len(
            [ingress for ingress in required for attached in attachments if attached.region == ingress.region]
        ),
        what="required ingress flows",
        violations=blocked_flows(attachments, required),
        gaps=[*gaps, *gap_findings(inventory.gaps if inventory else ()), *extra_gaps],
        remedy="add a security group rule that allows the denied sources, protocol and ports",
    )


def judge_closed_to_the_internet(plan: Plan, inventory: Inventory, networks: Networks) -> Verdict:
    """Verify that security groups deny internal ports to the internet (NET-UNDR-014)."""
    attachments, gaps = guards(plan, networks)
    return conclude(
        expected="security groups deny tunnel, BGP, etcd and database traffic from the internet",
        examined=len(attachments),
        what="security group sets",
        violations=exposed_flows(plan, attachments, plan_doors(plan, inventory)),
        gaps=[*gaps, *gap_findings(inventory.gaps)],
    )


def judge_rules_as_planned(plan: Plan, networks: Networks) -> Verdict:
    """Verify that custom rules allow exactly the planned ports, from administrators only (NET-UNDR-013)."""
    attachments, gaps = guards(plan, networks)
    # A custom deny rule overrides Azure's default rule for VNet traffic, so custom rules may allow that traffic again.
    internal = flows(
        cidr for region in plan.regions for cidr in (region.network or region.node_cidr, *natively_routed(plan, region))
    )
    admins, ports = plan.underlay.operators, plan.underlay.open_ports
    # Without administrator CIDRs, only the ports can be compared.
    planned = union(flows(admins or [ANYWHERE], TCP, port_range) for port_range in ports)
    violations = []
    examined = 0
    for attached in attachments:
        examined += len(ports)
        if admins:
            violations += _missing(attached, planned)
        for rule in attached.rules:
            if rule.builtin or not rule.allow:
                continue
            examined += 1
            if extra := flows_of(rule) - planned - internal:
                violations.append(
                    Finding(
                        f"{attached.name}, rule {rule.name}",
                        f"to allow only {planned}",
                        f"allows {extra if admins else listed(extra.kinds)}",
                        "the rule allows any source" if ANYWHERE in rule.sources and admins else None,
                    )
                )
    return conclude(
        expected="custom security group rules allow exactly the planned ports, from administrators only",
        examined=examined,
        what="custom allow rules and planned port ranges",
        violations=violations,
        gaps=[*gaps, *_unplanned_operators(plan)],
    )


def _missing(attached: Guard, planned: Flows) -> list[Finding]:
    denied = [decision for decision in attached.decide(planned) if not decision.allowed]
    if not denied:
        return []
    names = sorted({decision.rule.name for decision in denied if decision.rule and not decision.rule.builtin})
    return [
        Finding(
            attached.name,
            f"to allow {planned}",
            f"denies {union(decision.flows for decision in denied)}",
            f"rule {listed(names)} denies it" if names else "the rule is missing, or narrower than planned",
        )
    ]


def judge_administration_limited(plan: Plan, networks: Networks) -> Verdict:
    """Verify that SSH and the Kubernetes API are limited to administrator and mesh CIDRs (NET-UNDR-015)."""
    attachments, gaps = guards(plan, networks)
    admins = plan.underlay.operators
    authorized = flows([*inside(plan), CLOUDS_OWN, *admins])
    violations: list[Finding] = []
    for attached in attachments:
        exposed: dict[SecurityRule, list[str]] = {}
        for service, ports in ADMINISTRATION.items():
            for port in ports:
                for decision in attached.decide(flows([ANYWHERE], TCP, (port, port))):
                    if (
                        decision.allowed
                        and decision.rule
                        and admits_strangers(plan, decision.rule)
                        and decision.flows - authorized
                    ):
                        exposed.setdefault(decision.rule, []).append(service)
        violations += [
            Finding(
                f"{attached.name}, rule {rule.name}",
                f"{' and '.join(service)} limited to {listed(admins) or 'administrators'} and the mesh's CIDRs",
                f"open to {listed(rule.sources)}",
                "the rule allows any source" if ANYWHERE in rule.sources else "the source is wider than planned",
            )
            for rule, service in exposed.items()
        ]
    return conclude(
        expected="SSH and the Kubernetes API are allowed only from administrator and mesh CIDRs",
        examined=len(attachments) * len(ADMINISTRATION),
        what="SSH and API ports of security group sets",
        violations=violations,
        gaps=[*gaps, *_unplanned_operators(plan)],
    )


def _unplanned_operators(plan: Plan) -> list[Finding]:
    if plan.underlay.operators:
        return []
    return [Finding("the plan", "administrator CIDRs", "underlay.administrators is not set")]
