"""Verify the connections that the environment file declares under `flows`."""

from collections.abc import Iterable, Iterator
from functools import partial

from meshproof import NodeRef, PathRef, Subject, requirement
from meshproof.analysis.flows import FlowEvaluator, FlowVerdict
from meshproof.model.facts import Policies
from meshproof.model.facts.flows import Flows
from meshproof.model.fleet import Fleet
from meshproof.model.flows import DeclaredFlow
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
    """Return an inconclusive verdict if a declared flow starts at the database, but no pod can send it; else None.

    Only the flows whose `expect` is `state` (open or closed) are considered.
    """
    roles = {flow.name: fleet.plan.source_role(flow) for flow in fleet.plan.flows if flow.expect == state}
    names = [name for name, role in roles.items() if role and role.name == DATABASE]
    if names and (skip := skips.no_database_sender(fleet, policies)):
        return Verdict(Outcome.INCONCLUSIVE, "", f"{format_list(names)} may be inconclusive: {skip.observed}")
    return None


@requirement(
    "NET-FLOW-001", optional_facts=["flows"], skip_if=[_NO_OPEN_FLOW], predicted_skip=partial(_unlike_sender, "open")
)
def test_open_flows_connect(plan: Plan, flows: Flows, policies: Policies) -> Verdict:
    return _evaluate(plan, flows, policies, "open")


@requirement("NET-FLOW-002", skip_if=[_NO_CLOSED_FLOW], predicted_skip=partial(_unlike_sender, "closed"))
def test_closed_flows_are_blocked(plan: Plan, flows: Flows, policies: Policies) -> Verdict:
    return _evaluate(plan, flows, policies, "closed")


def _evaluate(plan: Plan, flows: Flows, policies: Policies, state: str) -> Verdict:
    declared = [flow for flow in plan.flows if flow.expect == state]
    evaluator = FlowEvaluator(plan, flows, policies)
    verdicts = [verdict for flow in declared for verdict in evaluator.verdicts(flow)]
    gaps = [*_undecided_flows(flows, verdicts, state), *_target_region_gaps(plan, flows, declared)]
    return conclude(
        expected=f"every flow is {state} in every region",
        examined=len(verdicts),
        what=f"{state} flows by region",
        measured=", ".join(flow.name for flow in declared),
        violations=(
            Finding(_subject(verdict), state, verdict.observed)
            for verdict in verdicts
            if verdict.outcome is Outcome.VIOLATED
        ),
        gaps=gaps,
        remarks=[f"{_subject(verdict)}: {verdict.outcome.value}: {verdict.observed}" for verdict in verdicts],
    )


def _undecided_flows(flows: Flows, verdicts: Iterable[FlowVerdict], state: str) -> Iterator[Finding]:
    """Yield a finding for each flow that could not be shown to be in the expected `state` (open or closed).

    The finding's reason is that of the first probe error of the flow or its region.
    """
    for verdict in verdicts:
        if verdict.outcome is Outcome.INCONCLUSIVE:
            reasons = (
                gap.reason for gap in flows.gaps if gap.region == verdict.region and gap.flow in ("", verdict.flow.name)
            )
            yield Finding(_subject(verdict), state, verdict.observed, reason=next(reasons, None))


def _target_region_gaps(plan: Plan, flows: Flows, declared: Iterable[DeclaredFlow]) -> Iterator[Finding]:
    """Yield a finding for each error that kept a declared flow from being probed, outside the flow's source regions.

    A flow has a verdict only per source region, so no verdict reports these errors.
    """
    for flow in declared:
        for gap in flows.gaps:
            if gap.flow == flow.name and gap.region not in plan.source_regions(flow):
                yield gap.as_finding()


def _subject(verdict: FlowVerdict) -> Subject:
    """Return the subject of a flow's finding: its name and source region, located at the probed nodes and port.

    The location lets other violations be identified as the cause of the finding.
    """
    text, probe = f"{verdict.flow.name} from {verdict.region}", verdict.probe
    if probe is None or not probe.target.node:
        return Subject(text, RegionRef(verdict.region))
    sources = {NodeRef(probe.source.region, probe.source.node) for probe in verdict.alike}
    region = probe.target.region
    targets = {
        NodeRef(region, probe.target.node)
        for probe in verdict.alike
        if probe.target.node and probe.target.region == region
    }
    path = PathRef(format_list(sorted(sources)), format_list(sorted(targets)))
    return Subject(text, path, Traffic(probe.trial.protocol, probe.trial.port))
