"""Judge pod egress to the internet and its SNAT (NET-POD-009)."""

from __future__ import annotations

from ipaddress import IPv4Address

from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Verdict, conclude, not_tested
from analysis.facts import Inventory, Paths, ProbeOutcome
from analysis.facts.findings import OUTCOME_WORDS, gap_findings, place


def judge_egress(plan: Plan, inventory: Inventory, paths: Paths) -> Verdict:
    """NET-POD-009: pods reach the internet, and are seen there under no pod's address.

    A node's address must be that of the pod's own; one that the plan does not know is the cloud's translation of it.
    """
    if plan.egress is None:
        return not_tested("pods reach the internet under a node's address", "needs the egress section", opt_in=True)
    nodes = {(node.region, node.name): node.internal_ip for node in inventory.nodes}
    violations: list[Finding] = []
    conclusive = [probe for probe in paths.egress if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    for probe in conclusive:
        subject = f"{place(probe.source)} -> {probe.address}:{probe.port}"
        own = nodes.get((probe.source.region, probe.source.node))
        if probe.outcome is not ProbeOutcome.OPEN:
            detail = f" ({probe.detail})" if probe.detail else ""
            violations.append(Finding(subject, "a connection", OUTCOME_WORDS[probe.outcome] + detail))
        elif probe.seen_source is not None and any(probe.seen_source in region.pod_cidr for region in plan.regions):
            violations.append(
                Finding(
                    subject,
                    "to be seen under the node's address",
                    f"seen under the pod address {probe.seen_source}",
                    "pods' outgoing traffic is not masqueraded (natOutgoing, enable-ipv4-masquerade), or not to there",
                )
            )
        elif probe.seen_source is not None and _of_a_node(plan, probe.seen_source) and own and probe.seen_source != own:
            violations.append(
                Finding(subject, f"to be seen under the node's address {own}", f"seen as {probe.seen_source}")
            )
    reached = {probe.source.region for probe in paths.egress}
    return conclude(
        expected=f"pods reach {plan.egress.address}:{plan.egress.port} under the address of their node",
        examined=len(conclusive),
        what="connections to the outside",
        violations=violations,
        gaps=[
            *gap_findings([*inventory.gaps, *paths.gaps]),
            *(
                Finding(place(probe.source), "a conclusive connection to the outside", probe.detail)
                for probe in paths.egress
                if probe.outcome is ProbeOutcome.INCONCLUSIVE
            ),
            *(
                Finding(
                    f"{place(probe.source)} -> {probe.address}", "the source seen outside", "the target did not say"
                )
                for probe in conclusive
                if probe.outcome is ProbeOutcome.OPEN and probe.seen_source is None
            ),
            *(
                Finding(f"pods of {region.name}", "a connection to the outside", "none was tried")
                for region in plan.regions
                if region.name not in reached
            ),
        ],
    )


def _of_a_node(plan: Plan, address: IPv4Address) -> bool:
    return any(address in cidr for region in plan.regions for cidr in (region.node_cidr, region.network) if cidr)
