"""Verify that deleting a NetworkPolicy restores the connections that it denied (NET-POL-017)."""

from __future__ import annotations

from collections import defaultdict
from itertools import product

from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import Policies, PolicyRemoval
from analysis.facts.findings import gap_findings
from analysis.policy.judges.flows import by_pair, kinds, subject
from analysis.policy.judges.observed import Fate, Tried, tried_flows
from analysis.policy.judges.predicted import Said

_STALE = "the CNI agent keeps the rules of the deleted policy"
_FILTERED = "a firewall outside network policy drops this traffic: it was blocked before the policy too"


def judge_removal(plan: Plan, policies: Policies, removal: PolicyRemoval) -> Verdict:
    """Compare probes from before, during and after a temporary NetworkPolicy (NET-POL-017)."""
    predictor = Said(plan, policies, removal.participants)
    stages = [tried_flows(removal.participants, trials) for trials in (removal.before, removal.during, removal.after)]
    by_problem: defaultdict[str, list[Tried]] = defaultdict(list)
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
            Finding(subject(group[0]), f"{kinds(group)} to be open without the policy", "still blocked", cause)
            for cause, flows in blocked.items()
            for group in by_pair(flows).values()
        ],
        gaps=[
            *gap_findings(removal.gaps),
            *(
                Finding(subject(group[0]), f"{kinds(group)} to be denied, then open", problem)
                for problem, flows in by_problem.items()
                for group in by_pair(flows).values()
            ),
            *(Finding(" -> ".join(pair), "to be probed", "not probed") for pair in pairs if pair not in probed),
        ],
        measured="all denied under the policy and allowed after its deletion",
    )


def _problem(predictor: Said, before: Tried, during: Tried, after: Tried) -> str:
    """Return the reason why a connection does not show the effect of the deletion; "" if it does."""
    if during.fate is Fate.PASSED:
        return "the temporary policy did not deny it: another policy allows it, or NetworkPolicy is not enforced"
    if after.fate is Fate.PASSED:
        return during.doubt
    if before.fate is Fate.PASSED:
        return after.doubt or _STALE
    decision = predictor.decide(after)
    if decision is None or not decision.allowed:
        return "it is blocked without the temporary policy too, and other policies may deny it"
    return before.doubt or after.doubt or _FILTERED
