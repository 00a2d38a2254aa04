"""Verify baseline connectivity, and that enforcement follows changed pods and deleted policies (NET-POL)."""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import product

from meshproof import (
    Finding,
    PathRef,
    Plan,
    RegionRef,
    Verdict,
    conclude,
    gap_findings,
    not_applicable,
    not_tested,
    requirement,
)
from meshproof.analysis.policy.conformance.flows import (
    check_allowed,
    flow_subject,
    format_flows,
    group_by_peers,
    inconclusive_finding,
    not_denied_finding,
    observed_flows,
    probe_gaps,
    split_representative,
    unprobed_findings,
    unused_test_pods,
    working_paths,
)
from meshproof.analysis.policy.conformance.observed import (
    FlowResult,
    ObservedFlow,
    intent_of,
    is_intended,
    resolve_trials,
    role_of,
)
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor, shared_predictor
from meshproof.model import disruption
from meshproof.model.facts import Enforcement, PeerKind, Policies, PolicyRemoval, ProbeMode
from meshproof.model.formatting import format_list, grouped
from meshproof.model.measurements import format_counts
from meshproof.model.plan import DATABASE
from meshproof.model.verdict import Findings
from meshproof.storage.evidence import Evidence
from meshproof.suites import skips

_STALE = "the CNI agent keeps the rules of the deleted policy"
_FILTERED = "a firewall outside network policy drops this traffic: it was blocked before the policy too"


@requirement("NET-POL-001", needs=["policy"])
def test_pods_without_a_role_connect(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that pods without a role reach each other across clusters (NET-POL-001)."""
    return check_allowed(
        plan,
        policies,
        enforcement,
        [
            flow
            for flow in observed_flows(enforcement)
            if flow.direct
            and flow.cross_region
            and (flow.source.kind, flow.target.kind) == (PeerKind.NO_ROLE, PeerKind.NO_ROLE)
        ],
        expected="pods without a role reach each other across clusters on every probed port",
        key=lambda flow: (flow.source.region, flow.target.region),
        required={
            (a.name, b.name): PathRef(
                "pods of " + RegionRef(a.name) + " without a role", "pods of " + RegionRef(b.name) + " without a role"
            )
            for a, b in plan.ordered_pairs()
        },
        what="cross-cluster probes between pods without a role",
    )


@requirement("NET-POL-015", needs=["policy"], predicted_skip=skips.no_usable_test_pods)
def test_policy_applies_to_changed_pods(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that policy applies to new connections to a new or relabelled pod (NET-POL-015)."""
    predictor = shared_predictor(policies, plan, enforcement.participants)
    expected = "policy applies to new connections to a new pod, and to one whose labels change"
    unused = {gap.region: gap.error for gap in unused_test_pods(enforcement)}
    if len(unused) == len(plan.regions):
        reason = (
            f"needs a policy that also selects test pods, because real pods are not relabelled: {min(unused.values())}"
        )
        return not_tested(expected, reason, opt_in=True)
    flows = [flow for flow in observed_flows(enforcement) if flow.trial.mode in _POD_CHANGES]
    after, unrepresentative = split_representative(
        (flow for flow in flows if not flow.trial.before_labelling), predictor
    )
    enforced = _check_flows_with_labels(plan, enforcement, predictor, after)
    unlabelled = _check_flows_without_labels(flows)
    return conclude(
        expected=expected,
        examined=enforced.examined,
        what="new connections to new or relabelled test pods",
        measured=format_counts(f"{flow.port_label} {flow.trial.outcome.value}" for flow in after),
        violations=[*enforced.violations, *unlabelled.violations],
        gaps=[
            *probe_gaps(enforcement, "participants", "trials", "changes"),
            *unrepresentative,
            *enforced.gaps,
            *unlabelled.gaps,
            *_unprobed_changes(plan, flows, skip_regions=set(unused)),
        ],
        remarks=(
            *_established_remarks(enforcement),
            *(f"not tested in {name}: {why}" for name, why in unused.items()),
        ),
    )


_POD_CHANGES = {ProbeMode.LABELLED_LATER: "that is labelled later", ProbeMode.NEW_POD: "that is new"}


def _check_flows_with_labels(
    plan: Plan, enforcement: Enforcement, predictor: PolicyPredictor, flows: Sequence[ObservedFlow]
) -> Findings:
    """Check that, while a test pod has the database labels, its declared flows pass and its others are denied.

    A blocked declared flow is a violation only if its network path is known to work; otherwise it is a gap.
    """
    intent = intent_of(plan)
    paths = working_paths(enforcement)
    not_denied = []
    blocked = []
    inconclusive = []
    for flow in flows:
        intended = is_intended(intent, flow)
        if flow.result is FlowResult.PASSED and intended is False:
            not_denied.append(flow)
        elif flow.result is FlowResult.BLOCKED and intended and paths.is_open(flow):
            blocked.append(flow)
        elif _is_inconclusive(flow, intended):
            inconclusive.append(flow)
    found = Findings(examined=len(flows) - len(inconclusive))
    for group in group_by_peers(not_denied).values():
        # Lost packets can explain a blocked connection, but not one that passed.
        found.violations.append(replace(not_denied_finding(group, predictor), symptom_of="NET-POL-011"))
    found.violations += map(_blocked_finding, group_by_peers(blocked).values())
    found.gaps += map(inconclusive_finding, group_by_peers(inconclusive).values())
    return found


def _is_inconclusive(flow: ObservedFlow, intended: bool | None) -> bool:
    """Return whether the result of a probed flow shows nothing about policy.

    The caller has already ruled out a violation. `intended` is whether the policy should allow the flow.
    """
    if flow.result is FlowResult.BLOCKED:
        return bool(intended or (intended is False and flow.uncertainty))
    return flow.result is FlowResult.UNDECIDED


def _check_flows_without_labels(flows: Iterable[ObservedFlow]) -> Findings:
    """Check that a pod without the database labels is treated like a pod without a role."""
    before = [flow for flow in flows if flow.trial.before_labelling]
    found = _check_denial_ends(flow for flow in before if role_of(flow.source) != DATABASE)
    found.add(_check_access_ends([flow for flow in before if role_of(flow.source) == DATABASE]))
    return found


def _check_denial_ends(flows: Iterable[ObservedFlow]) -> Findings:
    """Check that a test pod without the database labels is as reachable as a pod without a role on the same node."""
    failed = [flow for flow in flows if flow.result is not FlowResult.PASSED]
    expected = "to be allowed while the pod lacks the database labels"
    found = Findings()
    for group in group_by_peers(flow for flow in failed if not flow.uncertainty).values():
        violation = Finding(
            subject=flow_subject(group[0]),
            expected=f"{format_flows(group)} {expected}",
            observed="blocked, although a pod without a role on the same node is reachable",
            cause="the CNI agent has not processed the removal of the labels",
            refutes=(),
        )
        found.violations.append(violation)
    for group in group_by_peers(flow for flow in failed if flow.uncertainty).values():
        observed = f"did not pass, but {group[0].uncertainty}"
        found.gaps.append(Finding(flow_subject(group[0]), f"{format_flows(group)} {expected}", observed))
    return found


def _check_access_ends(flows: Sequence[ObservedFlow]) -> Findings:
    """Check that database pods cannot reach a test pod while that pod lacks the database labels.

    A source is skipped if it also reaches a pod without a policy role in the same region, or did not probe one.
    """
    neighbours = {(flow.source, flow.target.region): flow for flow in flows if flow.target.kind is PeerKind.NO_ROLE}
    found = Findings()
    for flow in flows:
        neighbour = neighbours.get((flow.source, flow.target.region), flow)
        if neighbour is flow or neighbour.result is FlowResult.PASSED:
            continue
        decisive = neighbour if flow.result is FlowResult.PASSED else flow
        if decisive.uncertainty:
            found.gaps.append(inconclusive_finding([decisive]))
        elif flow.result is FlowResult.PASSED:
            found.violations.append(
                Finding(
                    subject=flow_subject(flow),
                    expected=f"{flow.port_label} to be denied while the pod lacks the database labels",
                    observed="open, although it is denied to a pod without a role on the same node",
                    cause="the removal of the labels has not reached the source's node or cluster",
                )
            )
    return found


def _unprobed_changes(plan: Plan, flows: Sequence[ObservedFlow], *, skip_regions: set[str]) -> Iterable[Finding]:
    required: dict[Hashable, str] = {}
    for region in plan.regions:
        if region.name not in skip_regions:
            for mode, text in _POD_CHANGES.items():
                required[region.name, mode] = "a pod of " + RegionRef(region.name) + f" {text}"
    return unprobed_findings(required, {(flow.target.region, flow.trial.mode) for flow in flows})


def _blocked_finding(group: list[ObservedFlow]) -> Finding:
    return Finding(
        subject=flow_subject(group[0]),
        expected=f"{format_flows(group)} to be allowed",
        observed=f"{format_flows(group)} blocked",
        cause="the CNI agent has not processed the pod change",
        symptom_of="NET-POL-005",  # whatever blocks this flow for unchanged pods also blocks it here
        refutes=(),  # a declared flow that is closed opens no port
    )


def _established_remarks(enforcement: Enforcement) -> Iterator[str]:
    """Yield remarks on whether established connections stayed open or stalled when policy began to apply.

    They are not violations, because conntrack may keep such connections open.
    """
    flows = [flow for flow in observed_flows(enforcement) if flow.trial.mode is ProbeMode.ESTABLISHED]
    for result, text in ((FlowResult.PASSED, "stayed open"), (FlowResult.BLOCKED, "stalled")):
        if group := [flow for flow in flows if flow.result is result]:
            regions = format_list(dict.fromkeys(f"{flow.target.region}" for flow in group))
            yield f"established connections to pods of {regions} {text} under the new policy ({len(group)} tested)"


@requirement("NET-POL-017", needs=["policy", "disruption"], disrupts=disruption.ISOLATE_TEST_PODS)
def test_policy_deletion_restores_connectivity(
    plan: Plan, policies: Policies, policy_removal: PolicyRemoval, evidence: Evidence
) -> Verdict:
    evidence.json("connections.json", policy_removal)
    return check_removal(plan, policies, policy_removal)


def check_removal(plan: Plan, policies: Policies, removal: PolicyRemoval) -> Verdict:
    """Verify that connections which a temporary NetworkPolicy denies succeed once it is deleted (NET-POL-017)."""
    predictor = PolicyPredictor(plan, policies, removal.participants)
    stages = [
        resolve_trials(removal.participants, trials) for trials in (removal.before, removal.during, removal.after)
    ]
    expected = "connections that a temporary NetworkPolicy denies succeed once it is deleted"
    # Under a default deny, deleting a NetworkPolicy opens nothing.
    triples = [triple for triple in zip(*stages, strict=True) if not all(map(predictor.denial_at_probe, triple))]
    if stages[0] and not triples and not removal.gaps:
        return not_applicable(expected, f"test pods are isolated without it: {predictor.describe(stages[0][0])}")
    found = _check_reopening(predictor, triples)
    return conclude(
        expected=expected,
        examined=found.examined,
        what="connections between test pods",
        violations=found.violations,
        gaps=[*gap_findings(removal.gaps), *found.gaps, *_unprobed_region_pairs(plan, stages[0])],
        measured="all denied under the policy and allowed after its deletion",
    )


def _check_reopening(predictor: PolicyPredictor, triples: Iterable[Sequence[ObservedFlow]]) -> Findings:
    """Check that each connection was denied under the temporary policy, and is open after its deletion."""
    by_problem = grouped((_problem(predictor, before, during, after), after) for before, during, after in triples)
    found = Findings(examined=len(by_problem.pop("", [])))
    for cause in (_STALE, _FILTERED):
        blocked = by_problem.pop(cause, [])
        found.examined += len(blocked)
        for group in group_by_peers(blocked).values():
            expected = f"{format_flows(group)} to be open without the policy"
            found.violations.append(Finding(flow_subject(group[0]), expected, "still blocked", cause=cause))
    for problem, flows in by_problem.items():
        for group in group_by_peers(flows).values():
            expected = f"{format_flows(group)} to be denied, then open"
            found.gaps.append(Finding(flow_subject(group[0]), expected, problem))
    return found


def _unprobed_region_pairs(plan: Plan, flows: Iterable[ObservedFlow]) -> Iterator[Finding]:
    probed = {(flow.source.region, flow.target.region) for flow in flows}
    for pair in product([region.name for region in plan.regions], repeat=2):
        if pair not in probed:
            yield Finding(PathRef(*map(RegionRef, pair)), "to be probed", "not probed")


def _problem(predictor: PolicyPredictor, before: ObservedFlow, during: ObservedFlow, after: ObservedFlow) -> str:
    """Return "" if a connection was denied under the temporary policy and open after its deletion, else the problem.

    `before`, `during` and `after` are the probes of that connection before, under and after the policy.
    """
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
