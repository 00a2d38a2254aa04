"""Verify pod egress to the internet and its SNAT (NET-POD-009)."""

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, conclude, gap_findings, not_tested, requirement
from meshproof.model.cidr import covers
from meshproof.model.facts import (
    EgressProbe,
    Inventory,
    Paths,
    ProbeOutcome,
)
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_endpoint
from meshproof.model.measurements import format_values


@requirement("NET-POD-009")
def test_pods_reach_the_internet(plan: Plan, inventory: Inventory, paths: Paths) -> Verdict:
    """Verify that pods reach the egress target with SNAT (NET-POD-009)."""
    if plan.egress is None:
        return not_tested("pods reach the egress target with SNAT", "needs the egress section", opt_in=True)
    nodes = {(node.region, node.name): node.internal_ip for node in inventory.nodes}
    violations: list[Finding] = []
    conclusive = [probe for probe in paths.egress if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    for probe in conclusive:
        subject = PathRef(describe_endpoint(probe.source), f"{probe.address}:{probe.port}")
        node_ip = nodes.get((probe.source.region, probe.source.node))
        if probe.outcome is not ProbeOutcome.OPEN:
            detail = f" ({probe.detail})" if probe.detail else ""
            violations.append(Finding(subject, "a connection", OUTCOME_TEXT[probe.outcome] + detail))
        elif _is_pod_address(plan, probe):
            violations.append(
                Finding(
                    subject,
                    "SNAT to the node IP",
                    f"no SNAT: the source address is the pod IP {probe.seen_source}",
                    "masquerading (natOutgoing, enable-ipv4-masquerade) is disabled or excludes this destination",
                )
            )
        elif node_ip and probe.seen_source in set(nodes.values()) - {node_ip, None}:
            violations.append(Finding(subject, f"SNAT to the node IP {node_ip}", f"SNAT to {probe.seen_source}"))
    probed = {probe.source.region for probe in paths.egress}
    return conclude(
        expected=f"pods reach {plan.egress.address}:{plan.egress.port} with SNAT",
        examined=len(conclusive),
        what="egress connections",
        measured=format_values((probe.seen_source for probe in conclusive), "source addresses"),
        violations=violations,
        gaps=[
            *gap_findings([*inventory.gaps, *paths.gaps]),
            *(
                Finding(describe_endpoint(probe.source), "a conclusive egress probe", probe.detail)
                for probe in paths.egress
                if probe.outcome is ProbeOutcome.INCONCLUSIVE
            ),
            *(
                Finding(
                    PathRef(describe_endpoint(probe.source), probe.address),
                    "a source address",
                    "the target reported none",
                )
                for probe in conclusive
                if probe.outcome is ProbeOutcome.OPEN and probe.seen_source is None
            ),
            *(
                Finding("pods of " + RegionRef(region.name), "an egress probe", "not probed")
                for region in plan.regions
                if region.name not in probed
            ),
        ],
    )


def _is_pod_address(plan: Plan, probe: EgressProbe) -> bool:
    """Where the VPC allocates pod addresses, nodes and NAT gateways can be in the pod CIDR too."""
    exclusive = (cidr for region in plan.regions if not region.allocates_per_pod for cidr in region.pod_cidrs)
    return probe.seen_source == probe.source.address or covers(exclusive, probe.seen_source)
