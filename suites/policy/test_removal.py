"""Deleting a NetworkPolicy restores connectivity."""

from collections import defaultdict
from itertools import product

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.policy.conformance.flows import flow_subject, format_flows, group_by_peers
from meshproof.analysis.policy.conformance.observed import FlowResult, ObservedFlow, resolve_trials
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.model.facts import (
    Policies,
    PolicyRemoval,
)
from meshproof.storage.evidence import Evidence

_STALE = "the CNI agent keeps the rules of the deleted policy"
_FILTERED = "a firewall outside network policy drops this traffic: it was blocked before the policy too"


@requirement("NET-POL-017", needs=["policy", "disruption"], disruptive=True)
def test_policy_deletion_restores_connectivity(
    plan: Plan, policies: Policies, policy_removal: PolicyRemoval, evidence: Evidence
) -> Verdict:
    evidence.json("connections.json", policy_removal)
    return check_removal(plan, policies, policy_removal)


def check_removal(plan: Plan, policies: Policies, removal: PolicyRemoval) -> Verdict:
    """Compare probes from before, during and after a temporary NetworkPolicy (NET-POL-017)."""
    predictor = PolicyPredictor(plan, policies, removal.participants)
    stages = [
        resolve_trials(removal.participants, trials) for trials in (removal.before, removal.during, removal.after)
    ]
    by_problem: defaultdict[str, list[ObservedFlow]] = defaultdict(list)
    for before, during, after in zip(*stages, strict=True):
        by_problem[_problem(predictor, before, during, after)].append(after)
    reopened = by_problem.pop("", [])
    blocked = {cause: by_problem.pop(cause, []) for cause in (_STALE, _FILTERED)}
    probed = {(flow.source.region, flow.target.region) for flow in stages[0]}
    pairs = product([region.name for region in plan.regions], repeat=2)
    return conclude(
        expected="connections that a temporary NetworkPolicy denies succeed once it is deleted",
        examined=len(reopened) + sum(map(len, blocked.values())),
        what="connections between test pods",
        violations=[
            Finding(
                flow_subject(group[0]), f"{format_flows(group)} to be open without the policy", "still blocked", cause
            )
            for cause, flows in blocked.items()
            for group in group_by_peers(flows).values()
        ],
        gaps=[
            *gap_findings(removal.gaps),
            *(
                Finding(flow_subject(group[0]), f"{format_flows(group)} to be denied, then open", problem)
                for problem, flows in by_problem.items()
                for group in group_by_peers(flows).values()
            ),
            *(
                Finding(PathRef(*map(RegionRef, pair)), "to be probed", "not probed")
                for pair in pairs
                if pair not in probed
            ),
        ],
        measured="all denied under the policy and allowed after its deletion",
    )


def _problem(predictor: PolicyPredictor, before: ObservedFlow, during: ObservedFlow, after: ObservedFlow) -> str:
    """Return the reason why a connection does not show the effect of the deletion; "" if it does."""
    if during.result is FlowResult.PASSED:
        return "the temporary policy did not deny it: another policy allows it, or NetworkPolicy is not enforced"
    if after.result is FlowResult.PASSED:
        return during.uncertainty
    if before.result is FlowResult.PASSED:
        return after.uncertainty or _STALE
    decision = predictor.decide(after)
    if decision is None or not decision.allowed:
        return "it is blocked without the temporary policy too, and other policies may deny it"
    return before.uncertainty or after.uncertainty or _FILTERED
