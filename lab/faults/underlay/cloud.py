"""Cloud network faults (NET-UNDR): VPCs, route tables, peerings, internet gateways and security groups."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from ipaddress import IPv4Network
from typing import Any

from analysis.core.layer import Layer
from analysis.facts import SecurityRule
from lab.faults.expectations import DENIALS, OVERLAY_DOWN, UNDERLAY_DOWN
from lab.faults.model import Confirm, Control, Fault, Patch, RunCommand
from lab.faults.steps.calico.topology import CALICO
from lab.faults.steps.cloud import (
    ChangeVpcRoute,
    EditRouterChain,
    SetLinkDown,
    edit_security_group,
    is_rule,
    list_chain,
    router_location,
    security_group_has,
    with_rule,
    with_sources,
    without_rule,
)
from lab.faults.steps.node import kernel_routes
from lab.faults.steps.objects import field_equals
from lab.network.cloud import ANY_SOURCE, FORWARDED, SUBNET_BRIDGE, TCP, UDP, VNET_ACCESS
from lab.topology import AZURE, CILIUM_PORT, INTERNET, LabRegion, LabTopology

_INTRA_CLUSTER_DOWN = DENIALS | frozenset(
    {
        "NET-POL-008",
        "NET-POL-009",
        "NET-POL-012",
        "NET-ROUTE-013",
        "NET-POD-006",
        "NET-POD-008",
        "NET-MTU-006",
        "NET-DNS-005",
        "NET-DNS-006",
        "NET-DNS-007",
        "NET-DNS-008",
        "NET-DNS-010",
        "NET-DNS-011",
        "NET-DNS-012",
        "NET-DNS-013",
        "NET-DNS-014",
        "NET-DNS-015",
        "NET-DNS-016",
        "NET-DNS-018",
    }
)
"""Affected when pods of one cluster, including its DNS servers, cannot reach each other."""

_INTERNET_DOWN = frozenset(
    {"NET-POD-009", "NET-UNDR-012", "NET-UNDR-014", "NET-MTU-009", "NET-DNS-012", "NET-DNS-015", "NET-DNS-017"}
)
"""Affected without internet connectivity, which also makes exposure checks inconclusive."""

_SECOND_VPC = IPv4Network("10.77.0.0/16")
_DELETED_PEER_CIDR = IPv4Network("10.78.0.0/16")
_ETCD_PORT = 2379


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults that apply to the lab's cloud provider."""
    first, second, third = lab.regions[:3]
    return (
        _second_vpc(third),
        _no_default_route(third),
        _gateway_detached(second),
        _peering_not_accepted(first, second),
        _wrong_peering(first, second, third),
        _stale_peering_route(second),
        *_provider_faults(lab, first, second, third),
        _etcd_open_to_the_world(lab, third),
        _ssh_open_to_the_world(lab, second),
        _tunnel_blocked(lab, second, third),
    )


def _second_vpc(region: LabRegion) -> Fault:
    subnet = f"{_SECOND_VPC[257]}/24"
    return Fault(
        name="second-vpc",
        summary=f"{region.name} has an unplanned second VPC",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-001",
        steps=(
            RunCommand(
                router_location(region),
                ("ip", "address", "add", subnet, "dev", SUBNET_BRIDGE),
                ("ip", "address", "del", subnet, "dev", SUBNET_BRIDGE),
            ),
            _blackhole(region, _SECOND_VPC),
        ),
        confirm=_route_matches(region, _SECOND_VPC, lambda route: route.get("type") == "blackhole"),
    )


def _no_default_route(region: LabRegion) -> Fault:
    return Fault(
        name="no-default-route",
        summary=f"the route table of {region.name} has lost its default route",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-002",
        steps=(ChangeVpcRoute(region, "default", None),),
        confirm=lambda control: not kernel_routes(control, router_location(region), "default"),
        follows=_INTERNET_DOWN,
    )


def _gateway_detached(region: LabRegion) -> Fault:
    return Fault(
        name="internet-gateway-detached",
        summary=f"the internet gateway of {region.name} is detached from its VPC",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-002",
        steps=(SetLinkDown(region, INTERNET),),
        confirm=_link_is_down(region, INTERNET),
        follows=_INTERNET_DOWN,
    )


def _peering_not_accepted(region: LabRegion, other: LabRegion) -> Fault:
    return Fault(
        name="peering-not-accepted",
        summary=f"{region.name} has not accepted the peering with {other.name} and has no routes through it",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-003",
        steps=(SetLinkDown(region, other.name),),
        confirm=_link_is_down(region, other.name),
        follows=UNDERLAY_DOWN | {"NET-UNDR-004"},
    )


def _wrong_peering(region: LabRegion, target: LabRegion, other: LabRegion) -> Fault:
    return Fault(
        name="wrong-peering-in-route-table",
        summary=f"the route table of {region.name} sends traffic for {target.name} to {other.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-004",
        steps=(ChangeVpcRoute(region, str(target.plan.network), other),),
        confirm=_route_matches(region, target.plan.network, lambda route: route.get("dev") == other.name),
        follows=UNDERLAY_DOWN,
    )


def _stale_peering_route(region: LabRegion) -> Fault:
    return Fault(
        name="blackhole-in-route-table",
        summary=f"the route table of {region.name} still has a route to a peering that was deleted",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-004",
        steps=(_blackhole(region, _DELETED_PEER_CIDR),),
        confirm=_route_matches(region, _DELETED_PEER_CIDR, lambda route: route.get("type") == "blackhole"),
    )


def _blackhole(region: LabRegion, cidr: IPv4Network) -> RunCommand:
    route = ("blackhole", str(cidr))
    return RunCommand(router_location(region), ("ip", "route", "add", *route), ("ip", "route", "del", *route))


def _route_matches(region: LabRegion, cidr: IPv4Network | None, predicate: Callable[[dict[str, Any]], bool]) -> Confirm:
    """Confirm that the first VPC route for a CIDR satisfies a predicate."""

    def confirm(control: Control) -> bool:
        routes = kernel_routes(control, router_location(region), str(cidr))
        return bool(routes) and predicate(routes[0])

    return confirm


def _link_is_down(region: LabRegion, device: str) -> Confirm:
    argv = ["ip", "-br", "link", "show", device, "up"]
    return lambda control: not control.run(router_location(region), argv).out.strip()


def _provider_faults(lab: LabTopology, first: LabRegion, second: LabRegion, third: LabRegion) -> Iterator[Fault]:
    if lab.cloud == AZURE:
        yield _peering_forbids(first, second, FORWARDED, frozenset())
        yield _peering_forbids(third, first, VNET_ACCESS, UNDERLAY_DOWN)
        yield _unplanned_rule(lab, first)
        yield _planned_rule_missing(lab, third)
    else:
        yield _unencapsulated_in_subnet(first, f"{lab.encapsulation.value}Mode")


def _peering_forbids(region: LabRegion, other: LabRegion, setting: str, follows: frozenset[str]) -> Fault:
    traffic = {FORWARDED: "forwarded traffic", VNET_ACCESS: "traffic"}[setting]
    device = f'iifname "{other.name}"'
    return Fault(
        name=f"peering-forbids-{'forwarded-' if setting == FORWARDED else ''}traffic",
        summary=f"the peering of {region.name} with {other.name} does not allow inbound {traffic}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-005",
        steps=(
            EditRouterChain(
                region,
                "ip",
                "peerings",
                lambda text: "".join(
                    line for line in text.splitlines(keepends=True) if device not in line or not is_rule(line, setting)
                ),
            ),
        ),
        confirm=lambda control: (
            not any(
                device in line and is_rule(line, setting)
                for line in list_chain(control, region, "ip", "peerings").splitlines()
            )
        ),
        follows=follows,
    )


def _unencapsulated_in_subnet(region: LabRegion, mode: str) -> Fault:
    pool = f"{CALICO}/ippools/default-ipv4-ippool"
    return Fault(
        name="unencapsulated-with-source-dest-check",
        summary=f"pod traffic within {region.name} is unencapsulated while the source/destination check is on",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-016",
        steps=(Patch(region.name, pool, {"spec": {mode: "CrossSubnet"}}),),
        confirm=field_equals(region.name, pool, ("spec", mode), "CrossSubnet"),
        follows=_INTRA_CLUSTER_DOWN | {"NET-MTU-005"},
    )


def _unplanned_rule(lab: LabTopology, region: LabRegion) -> Fault:
    rule = SecurityRule("NsgRuleDebug", True, TCP, lab.plan.underlay.administrators, ports=(8080, 8080), priority=350)
    return Fault(
        name="unplanned-rule",
        summary=f"the network security group of {region.name} has a leftover debugging rule",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-013",
        steps=(edit_security_group(lab, region, with_rule(rule)),),
        confirm=security_group_has(lab, region, rule.name),
    )


def _planned_rule_missing(lab: LabTopology, region: LabRegion) -> Fault:
    return Fault(
        name="planned-rule-missing",
        summary=f"the network security group of {region.name} does not open the Kubernetes API to administrators",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-013",
        steps=(edit_security_group(lab, region, without_rule("NsgRulek8sAPI")),),
        confirm=security_group_has(lab, region, "NsgRulek8sAPI", present=False),
        follows=frozenset({"NET-UNDR-012"}),
    )


def _etcd_open_to_the_world(lab: LabTopology, region: LabRegion) -> Fault:
    rule = SecurityRule(
        "etcd-debug", True, TCP, (ANY_SOURCE,), ports=(_ETCD_PORT, _ETCD_PORT), priority=_priority(lab, 360)
    )
    return Fault(
        name="etcd-open-to-the-world",
        summary=f"the security group of {region.name} opens etcd to any source",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-014",
        steps=(edit_security_group(lab, region, with_rule(rule)),),
        confirm=security_group_has(lab, region, rule.name),
        follows=frozenset({"NET-UNDR-013"}),
    )


def _ssh_open_to_the_world(lab: LabTopology, region: LabRegion) -> Fault:
    name = "NsgRuleSSH" if lab.cloud == AZURE else "ssh"
    return Fault(
        name="ssh-open-to-the-world",
        summary=f"the security group of {region.name} opens SSH to any source",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-015",
        steps=(edit_security_group(lab, region, with_sources(name, "")),),
        confirm=security_group_has(lab, region, rf'\ttcp dport 22 .*comment "(\d+ )?{name}"'),
        follows=frozenset({"NET-UNDR-013"}),
    )


def _tunnel_blocked(lab: LabTopology, region: LabRegion, source: LabRegion) -> Fault:
    """Remove a source from the allow rule on AWS; add a deny rule on Azure."""
    if lab.cloud == AZURE:
        rule = SecurityRule(
            "DenyUdp", False, UDP, (source.plan.node_cidr,), ports=(CILIUM_PORT, CILIUM_PORT), priority=400
        )
        change, confirm = with_rule(rule), security_group_has(lab, region, rule.name)
    else:
        name = lab.encapsulation.value
        allowed = ", ".join(str(other.plan.node_cidr) for other in lab.regions if other != source)
        change = with_sources(name, f"{{ {allowed} }}")
        confirm = security_group_has(lab, region, rf'{source.plan.node_cidr}.*"{name}"', present=False)
    return Fault(
        name="security-group-blocks-tunnel",
        summary=f"the security group of {region.name} blocks tunnel traffic from {source.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-010",
        steps=(edit_security_group(lab, region, change),),
        confirm=confirm,
        follows=OVERLAY_DOWN,
    )


def _priority(lab: LabTopology, number: int) -> int | None:
    return number if lab.cloud == AZURE else None
