"""Security group faults that block required traffic: a missing allow rule on AWS, an added deny rule on Azure.

Security groups are stateful, so only new connections fail.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from analysis.core.layer import Layer
from analysis.facts import SecurityRule
from lab.faults.model import Fault
from lab.faults.steps.cloud import edit_security_group, security_group_has, with_rule, with_sources, without_rule
from lab.network.cloud import ICMP, TCP
from lab.topology import ADMIN_ADDRESS, API_SERVER_PORT, AZURE, LabRegion, LabTopology

_KUBELET_PORT = 10250
_PRIORITY = 400


@dataclass(frozen=True)
class _BlockedTraffic:
    """Traffic that a region's security group blocks.

    Attributes:
        aws_rule: name of the allow rule to remove or restrict on AWS.
        sources: the rule's remaining sources in nftables syntax; "" removes the rule.
        protocol, ports, icmp: the match of the deny rule on Azure.
    """

    name: str
    description: str
    requirement: str
    aws_rule: str
    protocol: int
    sources: str = ""
    ports: tuple[int, int] | None = None
    icmp: tuple[int, int | None] | None = None
    follows: frozenset[str] = frozenset()


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return one fault for each kind of required traffic."""
    first, second, third = lab.regions[:3]
    mesh_port = second.kvstore_port if lab.cloud == AZURE else API_SERVER_PORT
    return (
        _block(
            lab,
            third,
            _BlockedTraffic(
                "security-group-blocks-ping",
                "ICMP echo requests",
                "NET-UNDR-006",
                "ping",
                protocol=ICMP,
                icmp=(8, None),
                # Path tracing, the peering independence check and cilium-health all use ping.
                follows=frozenset({"NET-UNDR-007", "NET-UNDR-008", "MESH-CP-015"}),
            ),
        ),
        _block(
            lab,
            second,
            _BlockedTraffic(
                "security-group-blocks-control-plane",
                "remote clusters from its mesh control plane",
                "NET-UNDR-011",
                "kubernetes-api",
                protocol=TCP,
                sources=f"{{ {second.plan.node_cidr}, {ADMIN_ADDRESS} }}",
                ports=(mesh_port, mesh_port),
                # The suite's own queries from remote nodes are blocked too.
                follows=frozenset(
                    {
                        "MESH-CP-003",
                        "MESH-CP-004",
                        "MESH-CP-005",
                        "MESH-CP-006",
                        "MESH-CP-009",
                        "MESH-CP-012",
                        "MESH-CP-018",
                    }
                ),
            ),
        ),
        _block(
            lab,
            first,
            _BlockedTraffic(
                "security-group-blocks-kubelet",
                "the kubelet port",
                "NET-UNDR-018",
                "kubelet",
                protocol=TCP,
                ports=(_KUBELET_PORT, _KUBELET_PORT),
            ),
        ),
        _block(
            lab,
            third,
            _BlockedTraffic(
                "security-group-blocks-pmtud",
                "ICMP Fragmentation Needed",
                "NET-MTU-002",
                "path-mtu",
                protocol=ICMP,
                icmp=(3, 4),
            ),
        ),
    )


def _block(lab: LabTopology, region: LabRegion, traffic: _BlockedTraffic) -> Fault:
    if lab.cloud == AZURE:
        vpc_cidrs = tuple(other.plan.network for other in lab.regions if other.plan.network)
        rule = SecurityRule(
            f"Deny-{traffic.aws_rule}", False, traffic.protocol, vpc_cidrs, traffic.ports, traffic.icmp, _PRIORITY
        )
        change, confirm = with_rule(rule), security_group_has(lab, region, rule.name)
    elif traffic.sources:
        change = with_sources(traffic.aws_rule, traffic.sources)
        confirm = security_group_has(lab, region, rf'{re.escape(traffic.sources)} .*"{traffic.aws_rule}"')
    else:
        change, confirm = (
            without_rule(traffic.aws_rule),
            security_group_has(lab, region, f'"{traffic.aws_rule}"', present=False),
        )
    return Fault(
        name=traffic.name,
        summary=f"the security group of {region.name} blocks {traffic.description}",
        layer=Layer.UNDERLAY,
        requirement=traffic.requirement,
        steps=(edit_security_group(lab, region, change),),
        confirm=confirm,
        follows=traffic.follows,
    )
