"""Verify that network policy denies undeclared traffic, including bypass attempts (NET-POL-007, 011, 013)."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from dataclasses import replace

from analysis.core.formatting import count, listed
from analysis.core.plan import DATABASE, Plan
from analysis.core.verdict import Finding, Verdict
from analysis.facts import Enforcement, FlowTrial, Participant, Party, Policies, ProbeOutcome, Sweep, Way
from analysis.facts.findings import gap_findings
from analysis.formation.members import database_of
from analysis.policy.judges.closed_world import remainder_findings
from analysis.policy.judges.flows import flows_by_intent, gaps_of, judge_stopped
from analysis.policy.judges.intent import intent_of
from analysis.policy.judges.observed import IN_TIME, Tried, called, role_of
from analysis.policy.judges.predicted import Said
from analysis.policy.model import Direction

SHOWN_PORTS = 8
SHOWN_DETOURS = 3


def judge_other_ports(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that only the declared ports are open between database pods (NET-POL-007)."""
    names = [region.name for region in plan.regions]
    predictor = Said(plan, policies, enforcement.participants)
    excess, unknown = remainder_findings(plan, policies, enforcement, None)
    open_ports, scan_gaps = _swept_open(plan, enforcement, predictor)
    required: dict[Hashable, str] = {
        (a, b, protocol): f"undeclared {protocol} ports, {DATABASE} pods of {a} -> {DATABASE} pods of {b}"
        for a in names
        for b in names
        for protocol in ("TCP", "UDP")
        if a != b
    }
    return judge_stopped(
        [flow for flow in _unmeant(plan, enforcement) if flow.between(DATABASE, DATABASE)],
        predictor,
        expected="only the declared ports are open between database pods",
        key=lambda flow: (flow.source.region, flow.target.region, flow.trial.protocol),
        required=required,
        gaps=[*unknown, *gaps_of(enforcement), *_sweep_gaps(plan, enforcement), *scan_gaps, *_over_ipv6(enforcement)],
        violations=[*open_ports, *excess],
        what="probes of undeclared ports between database pods",
        warnings=_without_sctp(enforcement),
    )


def judge_strangers(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that ingress to database pods is limited to the declared roles and ports (NET-POL-011)."""
    excess, unknown = remainder_findings(plan, policies, enforcement, Direction.INGRESS)
    names = [region.name for region in plan.regions]
    required: dict[Hashable, str] = {
        (a, b, port): f"TCP {port}, pods of {a} without a role -> {DATABASE} pods of {b}"
        for a in names
        for b in names
        for port in database_of(plan).ports
    }
    return judge_stopped(
        [
            flow
            for flow in _unmeant(plan, enforcement)
            if flow.trial.mode is Way.SPOOFED or (role_of(flow.target) == DATABASE and role_of(flow.source) != DATABASE)
        ],
        Said(plan, policies, enforcement.participants),
        expected="database pods accept only the declared roles on the declared ports",
        key=lambda flow: (flow.source.region, flow.target.region, flow.trial.port),
        required=required,
        violations=excess,
        gaps=[*unknown, *gaps_of(enforcement), *_untried_ways(enforcement), *_over_ipv6(enforcement)],
        what="probes of undeclared ingress to database pods",
        warnings=[*_shut_detours(enforcement), *_without_disguises(enforcement)],
    )


def judge_destinations(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that egress from database pods is limited to the declared roles and DNS (NET-POL-013)."""
    excess, unknown = remainder_findings(plan, policies, enforcement, Direction.EGRESS)
    required: dict[Hashable, str] = {
        (region.name, Party.STRANGER): f"{DATABASE} pods of {region.name} -> pods without a role"
        for region in plan.regions
    }
    if plan.egress:
        required |= {
            (region.name, Party.OUTSIDE): f"{DATABASE} pods of {region.name} -> external host {plan.egress.address}"
            for region in plan.regions
        }
    return judge_stopped(
        [
            flow
            for flow in _unmeant(plan, enforcement)
            if role_of(flow.source) == DATABASE and role_of(flow.target) != DATABASE
        ],
        Said(plan, policies, enforcement.participants),
        expected="database pods reach only the declared destinations and cluster DNS",
        key=lambda flow: (flow.source.region, flow.target.party),
        required=required,
        violations=excess,
        gaps=[*unknown, *gaps_of(enforcement), *_over_ipv6(enforcement)],
        what="probes of undeclared egress from database pods",
    )


def _unmeant(plan: Plan, enforcement: Enforcement) -> list[Tried]:
    return [flow for flow in flows_by_intent(enforcement, intent_of(plan))[False] if flow.trial.mode not in IN_TIME]


def _without_sctp(enforcement: Enforcement) -> Iterator[str]:
    if regions := [gap.region for gap in enforcement.gaps if gap.parts == ("sctp",)]:
        yield f"SCTP to pods of {listed(regions)} was not probed: no SCTP socket could be opened on their nodes"


def _over_ipv6(enforcement: Enforcement) -> Iterator[Finding]:
    for region in enforcement.ipv6 or ():
        yield Finding(f"pods of {region}", "probes of every IP family", "their IPv6 addresses were not probed")


def _without_disguises(enforcement: Enforcement) -> Iterator[str]:
    if skipped := [gap for gap in enforcement.gaps if gap.parts == ("spoofing-disabled",)]:
        detail = listed((f"{gap.subject}: {gap.error}" for gap in skipped), limit=SHOWN_DETOURS)
        yield f"source address spoofing was not tested: {detail}"


def _shut_detours(enforcement: Enforcement) -> Iterator[str]:
    if closed := [gap for gap in enforcement.gaps if gap.parts == ("closed-node-ports",)]:
        detail = listed((f"{gap.region}: {gap.subject}: {gap.error}" for gap in closed), limit=SHOWN_DETOURS)
        yield f"unreachable NodePorts cannot bypass policy and were not tested: {detail}"


def _untried_ways(enforcement: Enforcement) -> Iterator[Finding]:
    failed = [gap for gap in enforcement.gaps if gap.parts in (("node-ports",), ("spoofing",))]
    yield from gap_findings(failed)
    reported = any({"node-ports", "closed-node-ports"} & {*gap.parts} for gap in enforcement.gaps)
    if not reported and not any(trial.mode is Way.NODE_PORT for trial in enforcement.trials):
        yield Finding("NodePorts", "a test for policy bypass", "not probed: this needs hostNetwork probe pods")


def _sweeps(plan: Plan, enforcement: Enforcement) -> Iterator[tuple[Sweep, Participant, Participant, frozenset[int]]]:
    """Yield (sweep, source, target, declared ports)."""
    for sweep in enforcement.sweeps:
        source, target = enforcement.participants[sweep.source], enforcement.participants[sweep.target]
        listed_ports = intent_of(plan).ports((role_of(source), source.region), (role_of(target), target.region))
        yield sweep, source, target, listed_ports if sweep.protocol == "TCP" else frozenset()


def _swept_open(plan: Plan, enforcement: Enforcement, predictor: Said) -> tuple[list[Finding], list[Finding]]:
    """Return (violations, gaps) for the undeclared ports that a sweep reached."""
    violations, scan_gaps = [], []
    for sweep, source, target, allowed in _sweeps(plan, enforcement):
        by_reason: dict[str, list[int]] = {}
        for port in sweep.reached:
            if port not in allowed:
                trial = FlowTrial(sweep.source, sweep.target, sweep.protocol, port, ProbeOutcome.OPEN)
                by_reason.setdefault(predictor.unlike_database(Tried(source, target, trial)), []).append(port)
        for reason, undeclared in by_reason.items():
            ports = listed(_ranges(undeclared), limit=SHOWN_PORTS)
            detail = f"{count(len(undeclared), 'undeclared port')} open in a sweep of {_swept(sweep)}: {ports}"
            finding = Finding(f"{called(source)} -> {called(target)}", "only declared ports to be open", detail)
            if reason:
                scan_gaps.append(replace(finding, observed=f"{detail}; {reason}"))
            else:
                violations.append(finding)
    return violations, scan_gaps


def _sweep_gaps(plan: Plan, enforcement: Enforcement) -> Iterator[Finding]:
    yield from gap_findings((gap for gap in enforcement.gaps if gap.parts == ("sweeps",)), "sweeps")
    for sweep, source, target, allowed in _sweeps(plan, enforcement):
        subject = f"{called(source)} -> {called(target)}, {_swept(sweep)}"
        if sweep.undecided:
            detail = f"no result for {count(len(sweep.undecided), 'port')}: {listed(_ranges(sweep.undecided))}"
            yield Finding(subject, "a result for every port", detail)
        control = allowed.intersection(sweep.ports or range(sweep.first, sweep.last + 1))
        if missed := control.difference(sweep.reached):
            yield Finding(
                subject, "the declared ports to respond (control)", f"{listed(sorted(missed))} did not respond"
            )


def _swept(sweep: Sweep) -> str:
    return (f"{len(sweep.ports)} of " if sweep.ports else "") + f"{sweep.protocol} {sweep.first}-{sweep.last}"


def _ranges(ports: Iterable[int]) -> list[str]:
    """Collapse consecutive ports: ["1-21", "8081"]."""
    runs: list[list[int]] = []
    for port in sorted(ports):
        if runs and port == runs[-1][1] + 1:
            runs[-1][1] = port
        else:
            runs.append([port, port])
    return [str(first) if first == last else f"{first}-{last}" for first, last in runs]
