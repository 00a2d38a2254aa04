"""Verify the connections that the environment file declares under `flows`."""

from functools import partial

from meshproof import NodeRef, PathRef, Subject, requirement
from meshproof.analysis.flows import FlowEvaluator, FlowVerdict
from meshproof.model.facts import Policies
from meshproof.model.facts.flows import Flows
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE, Plan
from meshproof.model.subjects import RegionRef, Traffic
from meshproof.model.verdict import Finding, Outcome, Verdict, conclude
from meshproof.suites import skips

_NO_OPEN_FLOW = skips.not_applicable_if(
    lambda plan: all(flow.expect != "open" for flow in plan.flows), "no flow is declared open"
)
_NO_CLOSED_FLOW = skips.not_applicable_if(
    lambda plan: all(flow.expect != "closed" for flow in plan.flows), "no flow is declared closed"
)


def _unlike_sender(state: str, fleet: Fleet, policies: Policies) -> Verdict | None:
    """Predict that a look-alike may not represent the database. It does for a flow that policy decides alike."""
    roles = {flow.name: fleet.plan.source_role(flow) for flow in fleet.plan.flows if flow.expect == state}
    names = [name for name, role in roles.items() if role and role.name == DATABASE]
    if names and (skip := skips.no_database_sender(fleet, policies)):
        return Verdict(Outcome.INCONCLUSIVE, "", f"{format_list(names)} may be inconclusive: {skip.observed}")
    return None


@requirement(
    "NET-FLOW-001", refutes_without=["flows"], skip_if=[_NO_OPEN_FLOW], predicted_skip=partial(_unlike_sender, "open")
)
def test_open_flows_connect(plan: Plan, flows: Flows, policies: Policies) -> Verdict:
    return _evaluate(plan, flows, policies, "open")


@requirement("NET-FLOW-002", skip_if=[_NO_CLOSED_FLOW], predicted_skip=partial(_unlike_sender, "closed"))
def test_closed_flows_are_blocked(plan: Plan, flows: Flows, policies: Policies) -> Verdict:
    return _evaluate(plan, flows, policies, "closed")


def _evaluate(plan: Plan, flows: Flows, policies: Policies, state: str) -> Verdict:
    expected, declared = f"every flow is {state} in every region", [each for each in plan.flows if each.expect == state]
    evaluator = FlowEvaluator(plan, flows, policies)
    verdicts = [verdict for flow in declared for verdict in evaluator.verdicts(flow)]

    def finding(each: FlowVerdict) -> Finding:
        gaps = (gap for gap in flows.gaps if gap.region == each.region and gap.flow in ("", each.flow.name))
        reason = next((gap.reason for gap in gaps if each.outcome is Outcome.INCONCLUSIVE), None)
        return Finding(_subject(each), state, each.observed, reason=reason)

    gaps = [finding(each) for each in verdicts if each.outcome is Outcome.INCONCLUSIVE]
    for flow in declared:  # a region that has only targets has no verdict
        own = (gap for gap in flows.gaps if gap.flow == flow.name)
        gaps += (gap.as_finding() for gap in own if gap.region not in plan.source_regions(flow))
    return conclude(
        expected=expected,
        examined=len(verdicts),
        what=f"{state} flows by region",
        measured=", ".join(flow.name for flow in declared),
        violations=(finding(each) for each in verdicts if each.outcome is Outcome.VIOLATED),
        gaps=gaps,
        warnings=[f"{finding(each).subject}: {each.outcome.value}: {each.observed}" for each in verdicts],
    )


def _subject(verdict: FlowVerdict) -> Subject:
    """Name the flow. The nodes and the port of its probes tell which other violations can be the cause."""
    text, probe = f"{verdict.flow.name} from {verdict.region}", verdict.probe
    if probe is None or not probe.target.node:
        return Subject(text, RegionRef(verdict.region))
    sources = {NodeRef(each.source.region, each.source.node) for each in verdict.alike}
    region = probe.target.region
    targets = {NodeRef(region, x.target.node) for x in verdict.alike if x.target.node and x.target.region == region}
    path = PathRef(Subject("", *sorted(sources)), Subject("", *sorted(targets)))
    return Subject(text, path, Traffic(probe.trial.protocol, probe.trial.port))
