"""Verify that the database fails over within the RTO when one region is lost (DB-SURV)."""

from __future__ import annotations

from collections.abc import Sequence

from analysis.core.fleet import OutageMode
from analysis.core.formatting import listed
from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Outcome, Verdict
from analysis.facts.database import COCKROACHDB, POSTGRESQL, Database
from analysis.facts.outage import Moment, Outage
from analysis.history.operation import Result
from analysis.survival.availability import ENOUGH, Service, Work, errors, operations_of, services
from analysis.survival.outages import not_in_turn, of_modes, surviving, told, too_little, unknown_of
from analysis.survival.recovery import judge_nothing_lost

GONE = (OutageMode.PODS, OutageMode.POWER, OutageMode.HANG)
CUT_OFF = (OutageMode.ISOLATION, OutageMode.ONE_WAY)

_NO_MAJORITY = "the surviving regions have no quorum, leader election is slow, or clients reconnect too late"


def judge_pods_lost(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-001: verify failover within the RTO when each region in turn loses its database pods."""
    relevant = of_modes(outages, GONE, regions=1)
    return _judge(plan, relevant, "one region loses its database pods", not_in_turn(plan, relevant))


def judge_isolation(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-002: verify failover within the RTO when a region is partitioned."""
    return _judge(plan, of_modes(outages, CUT_OFF, regions=1), "one region is partitioned", [])


def judge_primary_lost(plan: Plan, outages: Sequence[Outage], database: Database) -> Verdict:
    """DB-SURV-011: verify the survival goals, and failover within the RTO when the primary region is lost."""
    relevant = [
        outage
        for outage in of_modes(outages, (*GONE, *CUT_OFF), regions=1)
        if outage.primary and outage.primary in outage.regions
    ]
    return _judge(
        plan, relevant, "the primary region is lost", _goal_unknown(plan, database), _goal_missed(plan, database)
    )


def judge_served_elsewhere(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-014: verify that clients fail over to another region when their local database pods are down."""
    relevant = of_modes(outages, (OutageMode.PODS,), regions=1)
    violations, gaps = [], not_in_turn(plan, relevant)
    examined = 0
    for outage in relevant:
        unknown = unknown_of(outage, "operations")
        gaps += unknown
        effective, healing = outage.at(Moment.EFFECTIVE), outage.at(Moment.HEALING)
        if unknown or effective is None or healing is None:
            continue
        for region, work in ((region, work) for region in outage.regions for work in Work):
            operations = operations_of(outage.operations, region, work)
            attempted = [op for op in operations if effective < op.invoked < healing]
            acknowledged = [op for op in attempted if op.result is Result.OK and op.completed < healing]
            before = [op for op in operations if op.result is Result.OK and op.completed < effective]
            subject, expected = f"{outage.name}: {work.value} in {region}", "failover to another region"
            examined += 1
            if len(acknowledged) >= ENOUGH:
                continue
            if len(before) < ENOUGH or len(attempted) < ENOUGH:
                observed = f"{len(before)} acknowledged before the fault, {len(attempted)} attempted during it"
                gaps.append(Finding(subject, expected, f"too few operations: {observed}"))
            elif acknowledged or healing - effective < plan.budgets.rto.total_seconds():
                observed = (
                    f"too few acknowledgements: {len(acknowledged)}/{len(attempted)} in {healing - effective:.1f} s"
                )
                gaps.append(Finding(subject, expected, observed))
            else:
                observed = f"0/{len(attempted)} acknowledged in {healing - effective:.1f} s ({errors(attempted)})"
                cause = "the DNS names of remote database pods do not resolve, or network policy denies the traffic"
                violations.append(Finding(subject, expected, observed, cause))
    return told(
        expected="Clients in a region without database pods fail over to another region by DNS name",
        outages=relevant,
        examined=examined,
        violations=violations,
        gaps=gaps,
        what="read and write workloads in failed regions",
        summary=f"clients in {listed(dict.fromkeys(r for outage in relevant for r in outage.regions))} failed over "
        "to other regions",
    )


def _judge(
    plan: Plan, relevant: Sequence[Outage], condition: str, gaps: Sequence[Finding], violations: Sequence[Finding] = ()
) -> Verdict:
    """Compare the read and write downtime of every surviving region with the RTO budget."""
    budget = plan.budgets.rto.total_seconds()
    all_gaps, all_violations = list(gaps), list(violations)
    measurements: list[Service] = []
    for outage in relevant:
        unknown = unknown_of(outage, "operations")
        all_gaps += unknown
        if unknown:
            continue
        for availability in services(outage, surviving(plan, outage)):
            measurements.append(availability)
            subject, expected = f"{outage.name}: {availability.subject}", f"an RTO of at most {budget:g} s"
            if not availability.before or not availability.tried:
                all_gaps += too_little(outage, availability)
            elif availability.gap > budget:
                suffix = "" if availability.resumed else ", until the fault was healed"
                all_violations.append(
                    Finding(subject, expected, f"unavailable for {availability.gap:.1f} s{suffix}", _NO_MAJORITY)
                )
            elif not availability.resumed:
                observed = (
                    f"unavailable for {availability.gap:.1f} s; the fault was healed before the RTO budget expired"
                )
                all_gaps.append(Finding(subject, expected, observed))
            else:
                all_gaps += too_little(outage, availability)
    summary = ""
    if measurements:
        slowest = max(measurements, key=lambda availability: availability.gap)
        summary = f"RTO {slowest.gap:.1f} s (budget {budget:g} s; {slowest.subject}). {_describe_rpo(plan, relevant)}"
    return told(
        expected=f"When {condition}, the other regions resume reads and writes within the RTO of {budget:g} s",
        outages=relevant,
        examined=len(measurements),
        violations=all_violations,
        gaps=all_gaps,
        what="read and write workloads in surviving regions",
        summary=summary,
    )


def _describe_rpo(plan: Plan, outages: Sequence[Outage]) -> str:
    """Claim RPO 0 only if the histories of these outages prove it."""
    durability = judge_nothing_lost(plan, outages)
    if durability.outcome is not Outcome.MET:
        return "RPO 0 not confirmed: see DB-SURV-005"
    return f"RPO 0: none of {durability.examined} acknowledged writes lost"


def _goal_unknown(plan: Plan, database: Database) -> list[Finding]:
    if database.engine == POSTGRESQL and database.synchronous is None:
        return [Finding("the database", "synchronous cross-region replication", "replication mode unknown")]
    reported = {goal.database for goal in database.goals}
    required = plan.database.must_survive if plan.database else ()
    if database.engine != COCKROACHDB:
        return []
    unknown = [
        Finding(f"database {name}", "a survival goal", "survival goal unknown")
        for name in required
        if name not in reported
    ]
    if database.accepts_region is None:
        unknown.append(Finding("the database", "to accept SURVIVE REGION FAILURE", "the statement could not be run"))
    return unknown


def _goal_missed(plan: Plan, database: Database) -> list[Finding]:
    if database.engine == POSTGRESQL:
        missed = database.synchronous is False
        cause = "synchronous_mode is off, so a failover can lose acknowledged writes (RPO > 0)"
        observed = "writes are acknowledged before a second region has them"
        return [Finding("the database", "synchronous cross-region replication", observed, cause)] if missed else []
    required = plan.database.must_survive if plan.database else ()
    weaker_goals = [goal for goal in database.goals if goal.database in required and goal.goal != "region"]
    findings = [
        Finding(f"database {goal.database}", "survival goal region", f"survival goal {goal.goal or 'none'}")
        for goal in weaker_goals
    ]
    if database.accepts_region is False:
        cause = "the cluster has fewer than three regions, or lacks the licence that this version requires"
        findings.append(
            Finding("the database", "to accept SURVIVE REGION FAILURE", "SURVIVE REGION FAILURE rejected", cause)
        )
    return findings
