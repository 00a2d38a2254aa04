"""Verify that the database stays healthy while policy is enforced (NET-POL-010, 021)."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

from meshproof import PodRef, RegionRef, requirement
from meshproof.analysis.formation.membership import OK, check_links, check_live_nodes, check_read_after_write
from meshproof.analysis.policy.judges.flows import enforcing_regions
from meshproof.model.facts import (
    Database,
    Enforcement,
    HealthResponse,
    Workloads,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Outcome, Verdict, conclude

_KUBELET_BLOCKED = "a host firewall or host policy on the node blocks the kubelet's probes"
_CAUSE = "policy denies required traffic (see NET-POL-005, 008 and 009), or the database has an unrelated fault"


@requirement("NET-POL-010", needs=["policy", "database"])
def test_readiness_probes_pass(
    plan: Plan, enforcement: Enforcement, workloads: Workloads, database: Database
) -> Verdict:
    """Verify that every database pod is Ready and passes its HTTP health checks (NET-POL-010)."""
    by_pod: defaultdict[tuple[str, str], list[HealthResponse]] = defaultdict(list)
    for response in database.health:
        by_pod[response.region, response.pod].append(response)
    violations = []
    for pod in workloads.pods:
        responses = by_pod.get((pod.region, pod.name), [])
        failures = [response for response in responses if response.status != OK]
        subject = PodRef(pod.region, pod.name)
        if not pod.ready and responses and not failures:
            observed = "not Ready, although its health endpoints respond to other pods"
            violations.append(Finding(subject, "Ready", observed, _KUBELET_BLOCKED, Layer.POLICY))
        elif not pod.ready or failures:
            state = "Ready" if pod.ready else f"not Ready ({pod.phase})"
            statuses = format_list(f"{response.status or 'no response'} at {response.path}" for response in failures)
            violations.append(
                Finding(subject, f"Ready, and {OK} from its health endpoints", f"{state} {statuses}".strip(), _CAUSE)
            )
    regions = {pod.region for pod in workloads.pods}
    gaps = [*gap_findings(workloads.gaps, "pods"), *gap_findings(database.gaps, "health")]
    return conclude(
        expected="under the policy every database pod is Ready and passes its health checks",
        examined=len(workloads.pods),
        what="database pods",
        measured=format_groups(((response.path, response.status) for response in database.health), "HTTP"),
        violations=violations,
        gaps=[
            *gaps,
            *_enforcement_gaps(plan, enforcement),
            *(() if gaps else missing_region_gaps(plan, regions, "its database pods")),
        ],
    )


@requirement("NET-POL-021", needs=["policy", "database"])
def test_the_database_stays_formed(plan: Plan, enforcement: Enforcement, database: Database) -> Verdict:
    """Verify DB-FORM-001, 010 and 011 while policy is enforced (NET-POL-021)."""
    verdicts = [check_live_nodes(plan, database), check_links(plan, database), check_read_after_write(plan, database)]
    gaps = [
        finding
        for verdict in verdicts
        if verdict.outcome is Outcome.INCONCLUSIVE
        for finding in verdict.findings or (Finding("the database", verdict.expected, verdict.observed),)
    ]
    return conclude(
        expected="under the policy all nodes are live and connected, and regions read each other's writes",
        examined=sum(verdict.examined for verdict in verdicts),
        what="nodes, connections and rows",
        measured="; ".join(verdict.observed for verdict in verdicts),
        violations=[
            replace(finding, cause=finding.cause or _CAUSE)
            for verdict in verdicts
            if verdict.outcome is Outcome.VIOLATED
            for finding in verdict.findings
        ],
        gaps=[*gaps, *_enforcement_gaps(plan, enforcement)],
    )


def _enforcement_gaps(plan: Plan, enforcement: Enforcement) -> list[Finding]:
    """Return a gap for each region without a confirmed denial."""
    enforced = enforcing_regions(plan, enforcement)
    return [
        Finding(
            "policy of " + RegionRef(region.name),
            "a denied probe as evidence of enforcement",
            "no denial was confirmed",
        )
        for region in plan.regions
        if region.name not in enforced
    ]
