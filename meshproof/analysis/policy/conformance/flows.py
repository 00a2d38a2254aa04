"""Turn probe results into verdicts on flows that policy must allow or deny."""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from meshproof.analysis.policy.conformance.denied import denial_findings, not_overruled, not_reported
from meshproof.analysis.policy.conformance.observed import (
    FlowResult,
    ObservedFlow,
    WorkingPaths,
    describe_participant,
    is_intended,
    resolve_trials,
)
from meshproof.analysis.policy.conformance.predicted import USE_REAL_PODS, PolicyPredictor, shared_predictor
from meshproof.analysis.policy.conformance.required import DeniedConnection, required_connections
from meshproof.analysis.policy.conformance.resets import resets_of
from meshproof.model.advice import NextCheck
from meshproof.model.cache import cached_on_facts
from meshproof.model.catalogue import set_in_file
from meshproof.model.cni import Cni
from meshproof.model.facts import Enforcement, Gap, PeerKind, Policies, ProbeMode, ProbeOutcome
from meshproof.model.facts.findings import OUTCOME_TEXT, gap_findings
from meshproof.model.facts.policy import TEST_PODS_UNUSED
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts
from meshproof.model.plan import DATABASE, Plan, PolicyPlan
from meshproof.model.subjects import PathRef, Traffic, extend_location
from meshproof.model.tier import Tier
from meshproof.model.verdict import Finding, GapReason, Outcome, Verdict, conclude

CaseKey = Callable[[ObservedFlow], Hashable]
FlowGroups = dict[tuple[str, str], list[ObservedFlow]]

NEEDS_REAL_PODS = Verdict(
    Outcome.NOT_TESTED,
    expected="",
    observed="needs probes.workload_access: send and the tier node-access, as policy does not select test pods",
    remedy=set_in_file("`tier: node-access` (or higher)", "`probes.workload_access: send`"),
    opt_in=True,
    prerequisites=(Tier.NODE_ACCESS.prerequisite,),
)
"""The verdict on flows from database pods if neither test pods nor real pods may send them."""

_FILTERED = "a packet filter drops it, or the policy engine does not have the peer's labels"
_TOO_PERMISSIVE = "a rule is wider than the intent, or no policy selects the pod"
_NOT_ENFORCED = "the node's CNI agent has not programmed the policy, or SNAT changes the source address"
_AUDITED = "the endpoint is in policy audit mode (PolicyAuditMode)"
_ENFORCE = NextCheck(
    "The policy objects deny this flow. Read the log of the CNI's agent on the database pod's node, and look for other "
    "rules on that node that accept or masquerade the traffic first."
)
_SPOOFING = "the node does not validate source addresses, so any pod with NET_RAW can impersonate another"


@cached_on_facts
def observed_flows(enforcement: Enforcement) -> Sequence[ObservedFlow]:
    """Return all probed flows except port scans. A TCP reset that a packet filter sent counts as a blocked flow."""
    return resolve_trials(enforcement.participants, tuple(map(resets_of(enforcement).interpret, enforcement.trials)))


@cached_on_facts
def working_paths(enforcement: Enforcement) -> WorkingPaths:
    """Return the node pairs between which a probe succeeded."""
    return WorkingPaths(observed_flows(enforcement))


@cached_on_facts
def flows_by_intent(enforcement: Enforcement, intent: PolicyPlan) -> Mapping[bool | None, Sequence[ObservedFlow]]:
    """Group the probed flows by intent: True (allow), False (deny) or None (unspecified)."""
    flows: dict[bool | None, list[ObservedFlow]] = {True: [], False: [], None: []}
    for flow in observed_flows(enforcement):
        flows[is_intended(intent, flow)].append(flow)
    return flows


def check_allowed(
    plan: Plan,
    policies: Policies,
    enforcement: Enforcement,
    flows: list[ObservedFlow],
    *,
    expected: str,
    key: CaseKey,
    required: Mapping[Hashable, str],
    what: str,
    denied: Iterable[DeniedConnection] = (),
    gaps: Iterable[Finding] = (),
) -> Verdict:
    """Verify that all probed `flows` passed, and that policy denies no required connection.

    `denied` has the required connections that policy is predicted to deny. Each is a violation unless its probe passed.

    A failed probe is inconclusive, not a violation, if the policies do not deny the flow and no other probe passed
    between the same nodes, or if a default deny stops it at one of the run's own pods.

    `key` maps a flow to the case that it covers. `required` maps each case that needs a probe to its description.
    `expected`, `what` and `gaps` are passed to `conclude`.
    """
    predictor, paths = shared_predictor(policies, plan, enforcement.participants), working_paths(enforcement)
    representative, unrepresentative = split_representative(flows, predictor)
    passed: list[ObservedFlow] = []
    blocked: list[ObservedFlow] = []
    unreachable: list[ObservedFlow] = []
    inconclusive: list[ObservedFlow] = []
    not_admitted: list[ObservedFlow] = []
    for flow in representative:
        if flow.result is FlowResult.PASSED:
            passed.append(flow)
        elif flow.result is FlowResult.UNDECIDED or not (flow.source.healthy and flow.target.healthy):
            inconclusive.append(flow)
        elif (denial := predictor.denial_at_probe(flow)) and denial.isolated_by:
            not_admitted.append(flow)
        elif _is_refused(flow) or paths.is_open(flow) or predictor.denies(flow):
            blocked.append(flow)
        else:
            unreachable.append(flow)
    covered = {(key(flow), flow.target.family) for flow in (*blocked, *passed)}
    # One test pod can replace another, but no pod can replace a real one.
    undecided = [
        flow
        for flow in inconclusive
        if PeerKind.MEMBER in (flow.source.kind, flow.target.kind) or (key(flow), flow.target.family) not in covered
    ]
    only_in_objects = not_reported(not_overruled(denied, flows), blocked)
    verdict = conclude(
        expected=expected,
        examined=len(blocked) + len(passed),
        what=what,
        measured=_with_pods_used(format_counts((flow.port_label for flow in passed), "allowed"), passed),
        violations=[
            *(_blocked_finding(group, flows, predictor) for group in group_by_peers(blocked).values()),
            *denial_findings(only_in_objects, required_connections(policies, plan)),
        ],
        gaps=[
            *gaps,
            *probe_gaps(enforcement),
            *unrepresentative,
            *_not_admitted_findings(not_admitted, predictor),
            *(_unreachable_finding(group) for group in group_by_peers(unreachable).values()),
            *(inconclusive_finding(group) for group in group_by_peers(undecided).values()),
            *_coverage_gaps(plan, enforcement, flows, key, required),
        ],
    )
    return _with_next_step(verdict)


def check_denied(
    flows: Iterable[ObservedFlow],
    predictor: PolicyPredictor,
    enforcement: Enforcement,
    *,
    expected: str,
    key: CaseKey,
    required: Mapping[Hashable, str],
    gaps: Iterable[Finding],
    what: str,
    violations: Iterable[Finding] = (),
    remarks: Iterable[str] = (),
) -> Verdict:
    """Verify that all probed `flows` were blocked, while an allowed probe for comparison (positive control) passed.

    A flow that policy denies at the other end, a test pod, does not show whether the database's policy would deny it.

    `key` and `required` are as in `check_allowed`. The other keyword arguments are passed to `conclude`.
    """
    flows = list(flows)
    admitted: list[ObservedFlow] = []
    not_admitted: list[ObservedFlow] = []
    for flow in flows:
        (not_admitted if predictor.denial_at_probe(flow) else admitted).append(flow)
    # The pods of a role may be limited to its declared flows. Those without one are needed to find holes.
    missed = [flow for flow in not_admitted if PeerKind.NO_ROLE in (flow.source.kind, flow.target.kind)]
    representative, unrepresentative = split_representative(admitted, predictor)
    passed = [flow for flow in representative if flow.result is FlowResult.PASSED]
    denied = [flow for flow in representative if flow.result is FlowResult.BLOCKED and not flow.uncertainty]
    inconclusive = [flow for flow in representative if flow.result is not FlowResult.PASSED and flow.uncertainty]
    counts = format_counts((flow.port_label for flow in denied), "positive controls passed; denied")
    verdict = conclude(
        expected=expected,
        examined=len(passed) + len(denied),
        what=what,
        measured=_with_pods_used(counts, denied),
        violations=[*(not_denied_finding(group, predictor) for group in group_by_peers(passed).values()), *violations],
        gaps=[
            *gaps,
            *_not_admitted_findings(missed, predictor),
            *unrepresentative,
            *(inconclusive_finding(group) for group in group_by_peers(inconclusive).values()),
            *_coverage_gaps(predictor.plan, enforcement, flows, key, required),
        ],
        remarks=tuple(remarks),
    )
    return _with_next_step(verdict)


def _with_next_step(verdict: Verdict) -> Verdict:
    if not verdict.opt_in:
        return verdict
    return replace(verdict, remedy=NEEDS_REAL_PODS.remedy, prerequisites=NEEDS_REAL_PODS.prerequisites)


def _needs_real_pods(plan: Plan, enforcement: Enforcement) -> bool:
    """Return whether the database's flows can be probed only from real database pods, and the run sent none from them.

    Test pods must be unusable in every region. If they are unusable in only some, the regions' policies differ, and the
    verdict is inconclusive instead.
    """
    unusable_everywhere = len({gap.region for gap in unused_test_pods(enforcement)}) == len(plan.regions)
    real_pods_sent = any(flow.source.kind is PeerKind.MEMBER for flow in observed_flows(enforcement))
    return unusable_everywhere and not real_pods_sent and not probe_gaps(enforcement)


def split_representative(
    flows: Iterable[ObservedFlow], predictor: PolicyPredictor
) -> tuple[list[ObservedFlow], list[Finding]]:
    """Return (the flows whose results apply to the real database pods, inconclusive findings for the other flows)."""
    representative: list[ObservedFlow] = []
    unrepresentative: list[ObservedFlow] = []
    for flow in flows:
        (unrepresentative if predictor.unrepresentative_reason(flow) else representative).append(flow)
    expected = "the same policy for test pods and real pods"
    return representative, [
        Finding(
            flow_subject(group[0]), expected, f"{format_flows(group)}: {predictor.unrepresentative_reason(group[0])}"
        )
        for group in group_by_peers(unrepresentative).values()
    ]


def group_by_peers(flows: Iterable[ObservedFlow]) -> FlowGroups:
    """Group flows by the descriptions of their source and target."""
    groups = grouped(((describe_participant(flow.source), describe_participant(flow.target)), flow) for flow in flows)
    return dict(groups)


def flow_subject(flow: ObservedFlow) -> str:
    """Return "SOURCE -> TARGET" for a finding."""
    return PathRef(describe_participant(flow.source), describe_participant(flow.target))


def format_flows(group: Iterable[ObservedFlow]) -> str:
    """List the protocols and ports of the flows, with the probe mode unless it is direct."""
    return format_list(
        dict.fromkeys(flow.port_label + ("" if flow.direct else f" ({flow.trial.mode.value})") for flow in group)
    )


def not_denied_finding(group: list[ObservedFlow], predictor: PolicyPredictor) -> Finding:
    """Return the violation for undeclared flows that passed between one pair of peers."""
    example = next((flow for flow in group if predictor.disagrees(flow)), group[0])
    observed = f"passed from {example.source.name} to {example.target.name} ({example.target.ip})"
    prediction = predictor.explain(example)
    # A waiver for what a rule allows between two peers must not also cover a failure of enforcement.
    finding = Finding(
        flow_subject(example) + (" (denied by the policy objects)" if predictor.disagrees(example) else ""),
        f"{format_flows(group)} to be denied",
        "; ".join(filter(None, (f"{format_flows(group)} {observed}", prediction))),
    )
    if example.trial.mode is ProbeMode.SPOOFED:
        return replace(finding, cause=_SPOOFING, advice=NextCheck("Check the CNI's source address validation."))
    if predictor.decide(example) is None:
        return finding
    if predictor.disagrees(example):
        return replace(finding, cause=_why_not_enforced(predictor.plan.cni), advice=_ENFORCE)
    return replace(finding, cause=_TOO_PERMISSIVE, setting=predictor.allowing_setting(example))


def _why_not_enforced(cni: Cni) -> str:
    match cni:
        case Cni.CILIUM_CLUSTERMESH:
            return f"{_AUDITED}, {_NOT_ENFORCED}"
        case Cni.CALICO_BGP | Cni.NATIVE:
            return _NOT_ENFORCED


def inconclusive_finding(group: list[ObservedFlow]) -> Finding:
    """Return the finding that the probes in `group`, all between one pair of peers, were inconclusive, and why."""
    return Finding(
        flow_subject(group[0]), f"a conclusive probe of {format_flows(group)}", group[0].uncertainty or "no result"
    )


def unprobed_findings(required: Mapping[Hashable, str], probed: set[Hashable]) -> list[Finding]:
    """Return a "not probed" finding for each key of `required` that is not in `probed`. Its value is the subject."""
    return [Finding(name, "to be probed", "not probed") for key, name in required.items() if key not in probed]


def _coverage_gaps(
    plan: Plan, enforcement: Enforcement, flows: Sequence[ObservedFlow], key: CaseKey, required: Mapping[Hashable, str]
) -> list[Finding]:
    """Return "not probed" findings for the cases in `required` that no probe in `flows` covers.

    `key` maps a flow to its case. With dual stack, a case between pods needs a probe over both IPv4 and IPv6. If only
    real database pods could have sent the probes, a single finding says so instead.
    """
    gaps = unprobed_findings(required, {key(flow) for flow in flows if flow.target.family == 4})
    if plan.dual_stack:
        to_pods = {key(flow) for flow in flows if flow.target.kind in (PeerKind.ROLE, PeerKind.NO_ROLE)}
        cases = {case: name + " (IPv6)" for case, name in required.items() if case in to_pods}
        gaps += unprobed_findings(cases, {key(flow) for flow in flows if flow.target.family == 6})
    if gaps and not flows and _needs_real_pods(plan, enforcement):
        return [Finding("the database pods", "to send probes", NEEDS_REAL_PODS.observed, reason=GapReason.UNSUPPORTED)]
    if gaps and not any(flow.source.kind is PeerKind.MEMBER for flow in flows):
        unused = (replace(gap, error=f"{gap.error}; {USE_REAL_PODS}") for gap in unused_test_pods(enforcement))
        return [*gap_findings(unused), *gaps]
    return gaps


def unused_test_pods(enforcement: Enforcement) -> list[Gap]:
    """Return a `Gap` for each region whose database test pods went unused, as policy treats them unlike real pods."""
    return enforcement.gaps_naming(TEST_PODS_UNUSED)


def _with_pods_used(measured: str, flows: Sequence[ObservedFlow]) -> str:
    """Prefix the text `measured` with the numbers of real and test database pods that sent and received `flows`."""
    nouns = {PeerKind.MEMBER: "real database pod", PeerKind.ROLE: "database test pod"}
    phrases = []
    for word, ends in (("from", {flow.source for flow in flows}), ("to", {flow.target for flow in flows})):
        kinds = [kind for kind, _, _ in {(end.kind, end.region, end.name) for end in ends if end.role == DATABASE}]
        if counts := [pluralize(kinds.count(kind), noun) for kind, noun in nouns.items() if kind in kinds]:
            phrases.append(f"{word} {format_list(counts)}")
    return "; ".join(filter(None, (", ".join(phrases), measured)))


def probe_gaps(enforcement: Enforcement, *parts: str) -> list[Finding]:
    """Return an inconclusive finding for each thing that the policy probes could not observe.

    `parts` selects fields of `enforcement`; by default the test pods ("participants") and the probes ("trials").
    """
    return gap_findings(enforcement.gaps, *(parts or ("participants", "trials")))


def _not_admitted_findings(flows: list[ObservedFlow], predictor: PolicyPredictor) -> Iterator[Finding]:
    for group in group_by_peers(flows).values():
        denial = predictor.denial_at_probe(group[0])
        assert denial is not None
        policies = format_list(denial.isolated_by) or denial.decider
        observed = f"denied at the test pod itself by {policies}; `meshproof doctor` gives the remedy"
        yield Finding(flow_subject(group[0]), f"a conclusive probe of {format_flows(group)}", observed)


def _unreachable_finding(group: list[ObservedFlow]) -> Finding:
    observed = "no new pod's probe passes between their nodes, and no policy explains that"
    return Finding(flow_subject(group[0]), f"a working path on which to probe {format_flows(group)}", observed)


def _blocked_finding(group: list[ObservedFlow], flows: list[ObservedFlow], predictor: PolicyPredictor) -> Finding:
    first = group[0]
    same_pair = [flow for flow in flows if flow_subject(flow) == flow_subject(first)]
    outcome = OUTCOME_TEXT.get(first.trial.outcome, first.trial.outcome.value)
    prediction = predictor.explain(first)
    observed = f"{format_flows(group)}: {outcome} in {len(group)} of {pluralize(len(same_pair), 'connection')}"
    answered = (probe for probe in same_pair if probe.result is FlowResult.PASSED or _is_refused(probe))
    working = {(probe.source, probe.target, probe.trial.protocol) for probe in answered}
    traffic = (
        Traffic(
            probe.trial.protocol,
            probe.trial.port,
            only_port=(probe.source, probe.target, probe.trial.protocol) in working,
        )
        for probe in group
    )
    finding = Finding(
        extend_location(flow_subject(first), *traffic),
        f"{format_flows(group)} to be allowed",
        "; ".join(filter(None, (observed, prediction))),
    )
    if first.target.kind is PeerKind.DNS and not predictor.denies(first) and _pass_at_times(group, same_pair):
        finding = replace(finding, symptom_of="NET-DNS-012", refutes=())  # one backend of the Service fails
    return _with_blocking_cause(finding, first, predictor)


def _pass_at_times(blocked: Iterable[ObservedFlow], flows: Iterable[ObservedFlow]) -> bool:
    """Return whether the port and the source of each `blocked` flow also occur among the `flows` that passed."""
    passed = [flow for flow in flows if flow.result is FlowResult.PASSED]
    ports, sources = {flow.port_label for flow in passed}, {flow.source for flow in passed}
    return all(flow.port_label in ports and flow.source in sources for flow in blocked)


def _is_refused(flow: ObservedFlow) -> bool:
    return flow.trial.outcome is ProbeOutcome.REFUSED


def _with_blocking_cause(finding: Finding, flow: ObservedFlow, predictor: PolicyPredictor) -> Finding:
    if predictor.denies(flow):
        setting = predictor.denying_setting(flow)
        if port := predictor.translated_dns_port(flow):  # that port may be wrong, and not the policy
            observed = f"{finding.observed}; the Service translates the port to {port}"
            finding = replace(finding, observed=observed, symptom_of="NET-DNS-004")
            setting = replace(setting, is_root=False) if setting else None
        return replace(finding, layer=Layer.POLICY, setting=setting)
    if _is_refused(flow):
        return replace(
            finding,
            cause="a packet filter or a limit on the pod's connections rejects it",
            advice=NextCheck(
                "Look for a connection limit in the target pod's annotations, and for a packet filter on its node."
            ),
        )
    if predictor.disagrees(flow):
        return replace(
            finding,
            cause=_FILTERED,
            advice=NextCheck(
                "The run found no policy that denies it. Check the packet filters and SNAT rules of both nodes, "
                "and that the policy engine can identify the source."
            ),
        )
    return finding
