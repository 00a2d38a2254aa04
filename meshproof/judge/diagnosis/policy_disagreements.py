"""Detect connections whose observed result differs from what the network policy objects predict."""

from meshproof.analysis.policy.conformance.flows import flow_subject, format_flows, group_by_peers, observed_flows
from meshproof.analysis.policy.conformance.observed import (
    PROPAGATION_MODES,
    FlowResult,
    ObservedFlow,
    WorkingPaths,
    describe_participant,
)
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor, shared_predictor
from meshproof.judge.diagnosis.contradictions import Contradiction
from meshproof.model.facts import Enforcement, PeerKind, Policies
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan


def find_disagreements(plan: Plan, policies: Policies, enforcement: Enforcement) -> tuple[Contradiction, ...]:
    """Return the disagreements between predicted and observed flows, grouped by source and target.

    An allowed flow that fails counts only if other traffic passes between the same nodes. A denied flow that succeeds
    always counts.
    """
    predicted = shared_predictor(policies, plan, enforcement.participants)
    flows = [flow for flow in observed_flows(enforcement) if _is_comparable(flow)]
    paths = WorkingPaths(flows)
    conclusive = [flow for flow in flows if _is_conclusive(flow, paths)]
    mismatches = [flow for flow in conclusive if predicted.disagrees(flow)]
    contradictions = []
    for group in group_by_peers(mismatches).values():
        for result in (FlowResult.PASSED, FlowResult.BLOCKED):
            matching = [flow for flow in group if flow.result is result]
            if matching:
                contradictions.append(_contradiction(matching, predicted))
    return tuple(contradictions)


def _is_comparable(flow: ObservedFlow) -> bool:
    return flow.trial.mode not in PROPAGATION_MODES and flow.target.healthy


def _is_conclusive(flow: ObservedFlow, paths: WorkingPaths) -> bool:
    if flow.result is FlowResult.BLOCKED:
        return flow.trial.control is not False and paths.is_open(flow) and not _may_be_closed_port(flow)
    return flow.result is FlowResult.PASSED


def _may_be_closed_port(flow: ObservedFlow) -> bool:
    """Without a listener, the silence of a UDP or SCTP probe may be a rate-limited ICMP error."""
    is_served = flow.has_listener or flow.target.kind is PeerKind.DNS
    return flow.trial.protocol in ("UDP", "SCTP") and not is_served


def _contradiction(group: list[ObservedFlow], predicted: PolicyPredictor) -> Contradiction:
    first = group[0]
    if first.result is FlowResult.PASSED:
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
    pairs = format_list(dict.fromkeys(f"{flow.source.name} -> {flow.target.name}" for flow in group))
    outcome = "was allowed" if first.result is FlowResult.PASSED else "was blocked"
    data = f"{format_flows(group)} {outcome} ({pairs})"
    return Contradiction(
        flow_subject(first), _describe_prediction(first, predicted), data, meaning, remedy, "policy objects and packets"
    )


def _describe_prediction(flow: ObservedFlow, predicted: PolicyPredictor) -> str:
    return (
        f"{describe_participant(flow.source)} to {describe_participant(flow.target)}, "
        f"{flow.port_label}: {predicted.describe(flow)}"
    )
