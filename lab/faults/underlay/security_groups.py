"""Security group faults that block required traffic: a missing allow rule on AWS, an added deny rule on Azure.

Security groups are stateful, so only new connections fail.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from analysis.core.layer import Layer
from analysis.facts import SecurityRule
from lab.faults.model import Fault
from lab.faults.steps.cloud import from_sources, group_changed, group_says, with_rule, without_rule
from lab.network.cloud import ICMP, TCP
from lab.topology import API_SERVER_PORT, AZURE, OPERATOR, LabRegion, LabTopology

_KUBELET = 10250
_PRIORITY = 400


@dataclass(frozen=True)
class _KeptOut:
    """Traffic that a region's security group blocks.

    Attributes:
        aws_rule: name of the allow rule to remove or restrict on AWS.
        sources: the rule's remaining sources in nftables syntax; "" removes the rule.
        protocol, ports, icmp: the match of the deny rule on Azure.
    """

    name: str
    what: str
    requirement: str
    missing: str
    protocol: int
    sources: str = ""
    ports: tuple[int, int] | None = None
    icmp: tuple[int, int | None] | None = None
    follows: frozenset[str] = frozenset()


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return one fault for each kind of required traffic."""
    first, second, third = lab.regions[:3]
    mesh_port = second.store_port if lab.cloud == AZURE else API_SERVER_PORT
    return (
        _kept_out(
            lab,
            third,
            _KeptOut(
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
        _kept_out(
            lab,
            second,
            _KeptOut(
                "security-group-blocks-control-plane",
                "remote clusters from its mesh control plane",
                "NET-UNDR-011",
                "kubernetes-api",
                protocol=TCP,
                sources=f"{{ {second.plan.node_cidr}, {OPERATOR} }}",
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
        _kept_out(
            lab,
            first,
            _KeptOut(
                "security-group-blocks-kubelet",
                "the kubelet port",
                "NET-UNDR-018",
                "kubelet",
                protocol=TCP,
                ports=(_KUBELET, _KUBELET),
            ),
        ),
        _kept_out(
            lab,
            third,
            _KeptOut(
                "security-group-blocks-pmtud",
                "ICMP Fragmentation Needed",
                "NET-MTU-002",
                "path-mtu",
                protocol=ICMP,
                icmp=(3, 4),
            ),
        ),
    )


def _kept_out(lab: LabTopology, region: LabRegion, traffic: _KeptOut) -> Fault:
    if lab.cloud == AZURE:
        vpc_cidrs = tuple(other.plan.network for other in lab.regions if other.plan.network)
        rule = SecurityRule(
            f"Deny-{traffic.missing}", False, traffic.protocol, vpc_cidrs, traffic.ports, traffic.icmp, _PRIORITY
        )
        change, confirm = with_rule(rule), group_says(lab, region, rule.name)
    elif traffic.sources:
        change = from_sources(traffic.missing, traffic.sources)
        confirm = group_says(lab, region, rf'{re.escape(traffic.sources)} .*"{traffic.missing}"')
    else:
        change, confirm = without_rule(traffic.missing), group_says(lab, region, f'"{traffic.missing}"', says=False)
    return Fault(
        name=traffic.name,
        summary=f"the security group of {region.name} blocks {traffic.what}",
        layer=Layer.UNDERLAY,
        requirement=traffic.requirement,
        steps=(group_changed(lab, region, change),),
        confirm=confirm,
        follows=traffic.follows,
    )
