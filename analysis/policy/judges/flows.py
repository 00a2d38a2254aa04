"""Turn probe results into verdicts on flows that policy must allow or deny."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence

from analysis.core.cache import once
from analysis.core.formatting import count, listed
from analysis.core.plan import Plan, PolicyPlan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import Enforcement, Policies, Way
from analysis.facts.findings import OUTCOME_WORDS, gap_findings
from analysis.policy.judges.connectivity import Ways
from analysis.policy.judges.intent import meant
from analysis.policy.judges.observed import Fate, Tried, called, flow_words, tried_flows
from analysis.policy.judges.predicted import Said

Key = Callable[[Tried], Hashable]
Groups = dict[tuple[str, str], list[Tried]]

LOST = "the network path is broken, or the policy engine does not have the peer's labels"
LEFT_OPEN = "a rule is wider than the intent, or no policy selects the pod"
NOT_DONE = "the node's CNI agent has not programmed the policy, or SNAT changes the source address"
POSING = "the node does not validate source addresses, so any pod with NET_RAW can impersonate another"


@once
def flows_of(enforcement: Enforcement) -> Sequence[Tried]:
    """Return all probed flows except port sweeps."""
    return tried_flows(enforcement.participants, enforcement.trials)


@once
def ways_of(enforcement: Enforcement) -> Ways:
    """Return the node pairs between which a probe succeeded."""
    return Ways(flows_of(enforcement))


@once
def flows_by_intent(enforcement: Enforcement, intent: PolicyPlan) -> Mapping[bool | None, Sequence[Tried]]:
    """Group the probed flows by intent: True (allow), False (deny) or None (unspecified)."""
    flows: dict[bool | None, list[Tried]] = {True: [], False: [], None: []}
    for flow in flows_of(enforcement):
        flows[meant(intent, flow)].append(flow)
    return flows


def judge_passing(
    plan: Plan,
    policies: Policies,
    enforcement: Enforcement,
    flows: list[Tried],
    *,
    expected: str,
    key: Key,
    required: Mapping[Hashable, str],
    what: str,
) -> Verdict:
    """Verify that all `flows` passed.

    A failure is a gap if the policies do not deny the flow and no other probe passed between the same nodes.

    `key` maps a flow to the case that it covers. `required` maps each case that needs a probe to its description.
    `expected` and `what` are passed to `conclude`.
    """
    predictor, paths = Said(plan, policies, enforcement.participants), ways_of(enforcement)
    representative, unrepresentative = about_database(flows, predictor)
    passed: list[Tried] = []
    blocked: list[Tried] = []
    unreachable: list[Tried] = []
    inconclusive: list[Tried] = []
    for flow in representative:
        if flow.fate is Fate.PASSED:
            passed.append(flow)
        elif flow.fate is Fate.UNDECIDED or not flow.target.healthy:
            inconclusive.append(flow)
        else:
            (blocked if paths.is_open(flow) or predictor.denies(flow) else unreachable).append(flow)
    covered = {key(flow) for flow in (*blocked, *passed)}
    undecided = [flow for flow in inconclusive if key(flow) not in covered]
    return conclude(
        expected=expected,
        examined=len(blocked) + len(passed),
        what=what,
        violations=[_blocked(group, flows, predictor) for group in by_pair(blocked).values()],
        gaps=[
            *gaps_of(enforcement),
            *unrepresentative,
            *(_cut_off(group) for group in by_pair(unreachable).values()),
            *(open_question(group) for group in by_pair(undecided).values()),
            *untried(required, {key(flow) for flow in flows}),
        ],
    )


def judge_stopped(
    flows: Iterable[Tried],
    predictor: Said,
    *,
    expected: str,
    key: Key,
    required: Mapping[Hashable, str],
    gaps: Iterable[Finding],
    what: str,
    violations: Iterable[Finding] = (),
    warnings: Iterable[str] = (),
) -> Verdict:
    """Verify that all `flows` were denied while their positive controls passed.

    `key` and `required` are as in `judge_allowed`. The other keyword arguments are passed to `conclude`.
    """
    flows = list(flows)
    representative, unrepresentative = about_database(flows, predictor)
    passed = [flow for flow in representative if flow.fate is Fate.PASSED]
    denied = [flow for flow in representative if flow.fate is Fate.STOPPED and not flow.doubt]
    inconclusive = [flow for flow in representative if flow.fate is not Fate.PASSED and flow.doubt]
    return conclude(
        expected=expected,
        examined=len(passed) + len(denied),
        what=what,
        measured="all denied, all positive controls passed",
        violations=[*(let_through(group, predictor) for group in by_pair(passed).values()), *violations],
        gaps=[
            *gaps,
            *unrepresentative,
            *(open_question(group) for group in by_pair(inconclusive).values()),
            *untried(required, {key(flow) for flow in flows}),
        ],
        warnings=tuple(warnings),
    )


def about_database(flows: Iterable[Tried], predictor: Said) -> tuple[list[Tried], list[Finding]]:
    """Return the flows whose results apply to the real database pods, and gaps for the others."""
    representative: list[Tried] = []
    unrepresentative: list[Tried] = []
    for flow in flows:
        (unrepresentative if predictor.unlike_database(flow) else representative).append(flow)
    expected = "the same policy for test pods and database pods"
    return representative, [
        Finding(subject(group[0]), expected, f"{kinds(group)}: {predictor.unlike_database(group[0])}")
        for group in by_pair(unrepresentative).values()
    ]


def by_pair(flows: Iterable[Tried]) -> Groups:
    """Group flows by the descriptions of their source and target."""
    groups: defaultdict[tuple[str, str], list[Tried]] = defaultdict(list)
    for flow in flows:
        groups[called(flow.source), called(flow.target)].append(flow)
    return dict(groups)


def subject(flow: Tried) -> str:
    """Return "SOURCE -> TARGET" for a finding."""
    return f"{called(flow.source)} -> {called(flow.target)}"


def kinds(group: Iterable[Tried]) -> str:
    """List the protocols and ports of the flows, with the probe mode unless it is direct."""
    return listed(dict.fromkeys(flow.flow + ("" if flow.direct else f" ({flow.trial.mode.value})") for flow in group))


def let_through(group: list[Tried], predictor: Said) -> Finding:
    """Return the violation for undeclared flows that passed between one pair of peers."""
    example = next((flow for flow in group if predictor.disagrees(flow)), group[0])
    observed = f"passed from {example.source.name} to {example.target.name} ({example.target.address})"
    prediction = predictor.told(example)
    # A waiver for what a rule allows between two peers must not also cover a failure of enforcement.
    return Finding(
        subject(example) + (" (denied by the policy objects)" if predictor.disagrees(example) else ""),
        f"{kinds(group)} to be denied",
        "; ".join(filter(None, (f"{kinds(group)} {observed}", prediction))),
        _cause(example, predictor),
    )


def _cause(flow: Tried, predictor: Said) -> str | None:
    if flow.trial.mode is Way.SPOOFED:
        return POSING
    return None if predictor.decide(flow) is None else NOT_DONE if predictor.disagrees(flow) else LEFT_OPEN


def open_question(group: list[Tried]) -> Finding:
    """Return the gap for inconclusive probes between one pair of peers."""
    return Finding(subject(group[0]), f"a conclusive probe of {kinds(group)}", group[0].doubt or "no result")


def untried(required: Mapping[Hashable, str], probed: set[Hashable]) -> list[Finding]:
    """Return a gap for each required case that was not probed."""
    return [Finding(name, "to be probed", "not probed") for key, name in required.items() if key not in probed]


def gaps_of(enforcement: Enforcement, *parts: str) -> list[Finding]:
    """Return the observer's gaps in `parts`, by default those in test pods and probes."""
    return gap_findings(enforcement.gaps, *(parts or ("participants", "trials")))


def _cut_off(group: list[Tried]) -> Finding:
    observed = "no traffic passes between their nodes, and no policy explains that: check routing and the underlay"
    return Finding(subject(group[0]), f"a working path on which to probe {kinds(group)}", observed)


def _blocked(group: list[Tried], flows: list[Tried], predictor: Said) -> Finding:
    first = group[0]
    same_pair = [flow for flow in flows if subject(flow) == subject(first)]
    outcome = OUTCOME_WORDS.get(first.trial.outcome, first.trial.outcome.value)
    prediction = predictor.told(first)
    observed = f"{kinds(group)}: {outcome} in {len(group)} of {count(len(same_pair), 'connection')}"
    return Finding(
        subject(first),
        f"{kinds(group)} to be allowed",
        "; ".join(filter(None, (observed, prediction))),
        None if not prediction else LOST if predictor.disagrees(first) else "the policy objects deny the flow",
    )


def ports_words(ports: Iterable[int]) -> str:
    """Format as "TCP 8080 and TCP 26257"."""
    return listed(flow_words("TCP", port) for port in sorted(ports))
