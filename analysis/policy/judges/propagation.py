"""Verify baseline connectivity and policy propagation to relabelled or recreated pods (NET-POL-001, 015)."""

from __future__ import annotations

from collections.abc import Hashable, Iterator

from analysis.core.formatting import listed
from analysis.core.plan import DATABASE, Plan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import Enforcement, Party, Policies, Way
from analysis.policy.judges.flows import (
    about_database,
    by_pair,
    flows_of,
    gaps_of,
    judge_passing,
    kinds,
    let_through,
    open_question,
    subject,
    untried,
    ways_of,
)
from analysis.policy.judges.intent import intent_of, meant
from analysis.policy.judges.observed import Fate, Tried, role_of
from analysis.policy.judges.predicted import Said

BEFORE = "before"
"""Prefix of `FlowTrial.detail` for probes sent before the pod was labelled."""


def judge_baseline(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that pods without a role reach each other across clusters (NET-POL-001)."""
    return judge_passing(
        plan,
        policies,
        enforcement,
        [
            flow
            for flow in flows_of(enforcement)
            if flow.direct
            and flow.crosses
            and (flow.source.party, flow.target.party) == (Party.STRANGER, Party.STRANGER)
        ],
        expected="pods without a role reach each other across clusters on every probed port",
        key=lambda flow: (flow.source.region, flow.target.region),
        required={
            (a.name, b.name): f"pods of {a.name} without a role -> pods of {b.name} without a role"
            for a, b in plan.ordered_pairs()
        },
        what="cross-cluster probes between pods without a role",
    )


def judge_new_connections(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that policy applies to new connections to a relabelled or recreated pod (NET-POL-015)."""
    intent, predictor = intent_of(plan), Said(plan, policies, enforcement.participants)
    flows = [flow for flow in flows_of(enforcement) if flow.trial.mode in (Way.LABELLED_LATER, Way.AFTER_RESTART)]
    after, unrepresentative = about_database((flow for flow in flows if not _unlabelled(flow)), predictor)
    not_denied = [flow for flow in after if flow.fate is Fate.PASSED and meant(intent, flow) is False]
    paths = ways_of(enforcement)
    blocked = [flow for flow in after if flow.fate is Fate.STOPPED and meant(intent, flow) and paths.is_open(flow)]
    inconclusive = [
        flow
        for flow in after
        if flow.fate is Fate.UNDECIDED
        or (flow.fate is Fate.STOPPED and meant(intent, flow) is False and flow.doubt)
        or (flow.fate is Fate.STOPPED and meant(intent, flow) and flow not in blocked)
    ]
    failed_controls = [flow for flow in flows if _unlabelled(flow) and flow.fate is not Fate.PASSED]
    required: dict[Hashable, str] = {
        (region.name, mode): f"a pod of {region.name} {text}"
        for region in plan.regions
        for mode, text in ((Way.LABELLED_LATER, "that is labelled later"), (Way.AFTER_RESTART, "that is recreated"))
    }
    return conclude(
        expected="policy applies to new connections to a pod that is labelled later or recreated",
        examined=len(after) - len(inconclusive),
        what="new connections to relabelled or recreated pods",
        violations=[
            *(let_through(group, predictor) for group in by_pair(not_denied).values()),
            *(_shut_out(group) for group in by_pair(blocked).values()),
        ],
        gaps=[
            *gaps_of(enforcement, "participants", "trials", "changes"),
            *unrepresentative,
            *(open_question(group) for group in by_pair(inconclusive).values()),
            *(_never_open(group) for group in by_pair(failed_controls).values()),
            *untried(required, {(flow.target.region, flow.trial.mode) for flow in flows}),
        ],
        warnings=tuple(_established(enforcement)),
    )


def _unlabelled(flow: Tried) -> bool:
    return flow.trial.mode is Way.LABELLED_LATER and flow.trial.detail.startswith(BEFORE)


def _shut_out(group: list[Tried]) -> Finding:
    cause = "the CNI agent has not processed the pod change"
    return Finding(subject(group[0]), f"{kinds(group)} to be allowed", f"{kinds(group)} blocked", cause)


def _never_open(group: list[Tried]) -> Finding:
    expected = f"{kinds(group)} to be allowed before the pod is labelled (control)"
    return Finding(subject(group[0]), expected, f"{kinds(group)} did not pass before the pod was labelled")


def _established(enforcement: Enforcement) -> Iterator[str]:
    """Report on established connections. They are not judged, since conntrack may keep them open."""
    flows = [flow for flow in flows_of(enforcement) if flow.trial.mode is Way.ESTABLISHED]
    for result, text in ((Fate.PASSED, "stayed open"), (Fate.STOPPED, "stalled")):
        if group := [flow for flow in flows if flow.fate is result]:
            regions = listed(dict.fromkeys(f"{flow.target.region}" for flow in group))
            yield f"established connections to pods of {regions} {text} under the new policy ({len(group)} tested)"


def enforced_in(plan: Plan, enforcement: Enforcement) -> frozenset[str]:
    """Return the regions with a confirmed denial of ingress to a database pod."""
    intent = intent_of(plan)
    return frozenset(
        flow.target.region
        for flow in flows_of(enforcement)
        if flow.fate is Fate.STOPPED
        and not flow.doubt
        and role_of(flow.target) == DATABASE
        and meant(intent, flow) is False
    )
