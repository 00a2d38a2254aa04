"""Detect connections whose observed result differs from what the network policy objects predict."""

from __future__ import annotations

from analysis.core.formatting import listed
from analysis.core.plan import Plan
from analysis.diagnosis.contradictions import Contradiction
from analysis.facts import Enforcement, Policies
from analysis.policy.judges.connectivity import Ways
from analysis.policy.judges.flows import by_pair, flows_of, kinds, subject
from analysis.policy.judges.observed import IN_TIME, Fate, Tried, called
from analysis.policy.judges.predicted import Said


def find_disagreements(plan: Plan, policies: Policies, enforcement: Enforcement) -> tuple[Contradiction, ...]:
    """Return the disagreements between predicted and observed flows, grouped by source and target.

    An allowed flow that fails counts only if other traffic passes between the same nodes. A denied flow that succeeds
    always counts.
    """
    predicted = Said(plan, policies, enforcement.participants)
    flows = [flow for flow in flows_of(enforcement) if flow.trial.mode not in IN_TIME and flow.target.healthy]
    paths = Ways(flows)
    mismatches = [flow for flow in flows if _tells(flow, paths) and predicted.disagrees(flow)]
    contradictions = []
    for group in by_pair(mismatches).values():
        for result in (Fate.PASSED, Fate.STOPPED):
            if matching := [flow for flow in group if flow.fate is result]:
                contradictions.append(_contradiction(matching, predicted))
    return tuple(contradictions)


def _tells(flow: Tried, ways: Ways) -> bool:
    if flow.fate is Fate.STOPPED:
        return flow.trial.control is not False and ways.is_open(flow)
    return flow.fate is Fate.PASSED


def _contradiction(group: list[Tried], predicted: Said) -> Contradiction:
    first = group[0]
    if first.fate is Fate.PASSED:
        meaning = (
            "the policy exists but is not enforced: the node's agent has not programmed it, or SNAT changes the "
            "source address"
        )
        remedy = "check the agent's log, the rules programmed on the node, and the source address that the pod sees"
    else:
        meaning = (
            "the policy engine misidentifies the peer (an unknown remote pod, or stale labels), or another packet "
            "filter drops the traffic first"
        )
        remedy = "compare the pod's address, labels and identity in the policy engine with the Kubernetes API"
    pairs = listed(dict.fromkeys(f"{flow.source.name} -> {flow.target.name}" for flow in group))
    outcome = "was allowed" if first.fate is Fate.PASSED else "was blocked"
    data = f"{kinds(group)} {outcome} ({pairs})"
    return Contradiction(subject(first), _said(first, predicted), data, meaning, remedy, "policy objects and packets")


def _said(flow: Tried, predicted: Said) -> str:
    return f"{called(flow.source)} to {called(flow.target)}, {flow.flow}: {predicted.told(flow).partition(', yet')[0]}"
