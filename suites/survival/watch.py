"""The verdicts of `meshproof watch`: its own (OPS-WATCH), and those of the survival checks on what it recorded."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from meshproof.analysis.service.indicator import Kind
from meshproof.analysis.service.measure import check_end_state, check_service, coverage_remarks
from meshproof.analysis.service.state import is_only_doubt
from meshproof.analysis.survival.outages import final_read_gaps, history_findings
from meshproof.analysis.watch.downtime import Service, Totals
from meshproof.analysis.watch.loss import MIN_LOSS_S
from meshproof.model.catalogue import Catalogue, load_catalogue, watch_requirements
from meshproof.model.facts.outage import CheckedHistory, Milestone, Outage
from meshproof.model.fleet import Capability, Fleet, OutageMode
from meshproof.model.plan import Plan
from meshproof.model.subjects import RegionRef
from meshproof.model.unreachable import REQUIREMENT
from meshproof.model.verdict import Finding, Findings, GapReason, Outcome, Verdict, conclude
from meshproof.scenarios.watch.watcher import WatchResult
from meshproof.suites.survival import test_control_plane, test_failover

_DURABILITY = "No acknowledged write is lost (RPO 0), and the history has no consistency anomaly"


def watch_catalogue() -> Catalogue:
    """Return the requirements that `meshproof watch` can verify."""
    return Catalogue((*watch_requirements(), *load_catalogue().select(["DB-SURV", REQUIREMENT])), failure_modes={})


def watch_verdicts(fleet: Fleet, result: WatchResult, expected_loss: str | None) -> dict[str, Verdict]:
    """Evaluate the result of `meshproof watch`, and return the verdicts by requirement id."""
    plan = fleet.plan
    record = result.records[0]
    verdicts = {}
    if Capability.PROBE_TRAFFIC in fleet.effective_capabilities:
        verdicts["OPS-WATCH-001"] = _check_downtime(result.totals, Service.TCP, plan.budgets.stall)
    verdicts["OPS-WATCH-002"] = _check_downtime(result.totals, Service.DNS, plan.budgets.stall)
    if record.checked:
        verdicts["OPS-WATCH-003"] = _check_service(plan, result)
        verdicts["DB-SURV-005"] = _check_durability(plan, record, record.checked)
    elif plan.database and (pods := _check_service(plan, result)).outcome is Outcome.VIOLATED:
        verdicts["OPS-WATCH-003"] = pods  # without a login, the pods can show harm but not its absence
    if plan.database and not (record.checked or fleet.database or "database.access" in plan.scope.exclude):
        gap = Finding("the database", "a SQL login", "no write was made; set database.access in the environment file")
        verdicts["DB-SURV-005"] = conclude(expected=_DURABILITY, examined=0, gaps=[gap])
    if expected_loss:
        verdicts["OPS-WATCH-004"] = loss = _check_loss(record, expected_loss)
        if record.checked:
            verdicts |= _check_survival(plan, record) if record.regions else {"DB-SURV-001": loss}
    return verdicts


def _check_survival(plan: Plan, record: Outage) -> dict[str, Verdict]:
    checks = {
        "DB-SURV-004": test_failover.test_regions_rejoin_automatically,
        "DB-SURV-010": test_control_plane.test_healthy_regions_do_not_restart,
    }
    if record.mode is OutageMode.ISOLATION:
        checks["DB-SURV-002"] = test_failover.test_failover_after_partition
    else:
        checks["DB-SURV-001"] = test_failover.test_failover_after_pod_loss
    if record.mode is OutageMode.PODS:
        checks["DB-SURV-014"] = test_failover.test_clients_fail_over_to_remote_region
    return {requirement: check(plan, [record]) for requirement, check in checks.items()}


def _check_service(plan: Plan, result: WatchResult) -> Verdict:
    """Verify that the database was degraded for at most the RTO during `meshproof watch`, and was healthy at the end.

    Database nodes may be down while others serve, provided that they return.
    """
    totals = result.totals
    redundancy = [indicator for indicator in totals.indicators if indicator.kind is Kind.REDUNDANCY]
    found = check_service(
        plan,
        (replace(indicator, seconds=0) if indicator in redundancy else indicator for indicator in totals.indicators),
    )
    found.add(_check_final_health(plan, result))
    not_returned = check_end_state(redundancy)
    remarks = [
        f"{indicator.subject}: {indicator.describe()}"
        for indicator in redundancy
        if indicator.seconds and not indicator.worse
    ]
    downtime = _total_downtime(totals)
    limit = plan.budgets.rto.total_seconds()
    return conclude(
        expected=f"The database is degraded for at most {limit:g} s in total, and ends no worse than it started",
        examined=found.examined if totals.slowest.throughput or found.violations or not_returned else 0,
        violations=not_returned + found.violations,
        gaps=_unobserved_gaps(totals) + found.gaps,
        what="service indicators",
        measured=f"total downtime {downtime:.1f} s, budget {limit:g} s; {totals.slowest.compare(totals.usual)}",
        remarks=[*coverage_remarks(plan), *found.remarks, *remarks],
    )


def _total_downtime(totals: Totals) -> float:
    """Return the longest downtime, in seconds, among the availability indicators that `meshproof watch` tracked."""
    return max(
        (indicator.seconds for indicator in totals.indicators if indicator.kind is Kind.AVAILABILITY), default=0.0
    )


def _check_final_health(plan: Plan, result: WatchResult) -> Findings:
    """Check that the database was healthy when `meshproof watch` ended.

    An unhealthy one is only a gap if the rejoin budget had not run out, if other observations failed, or if its
    health is only in doubt.
    """
    if not result.unhealthy:
        return Findings()
    expected = f"healthy within {plan.budgets.rejoin.total_seconds():g} s of the change"
    finding = Finding("the database", expected, f"not healthy at the end: {result.unhealthy}")
    unobserved = result.totals.unobserved or any(indicator.unknown for indicator in result.totals.indicators)
    if result.overdue and not unobserved and not is_only_doubt(result.unhealthy):
        return Findings(violations=[finding])
    return Findings(gaps=[finding])


def _unobserved_gaps(totals: Totals) -> list[Finding]:
    return [
        Finding(RegionRef(region), "to be observed", f"not observed for {seconds:.1f} s", reason=GapReason.UNOBSERVED)
        for region, seconds in totals.unobserved.items()
    ]


def _check_downtime(totals: Totals, service: Service, budget: timedelta) -> Verdict:
    limit = budget.total_seconds()
    expected = f"{service.value} is interrupted for at most {limit:g} s"
    series = totals.series[service]
    violations = []
    gaps = _unobserved_gaps(totals)
    for subject, total in sorted(series.items(), key=lambda pair: pair[1].downtime, reverse=True):
        if total.downtime > limit:
            observed = (
                f"unavailable for {total.downtime:.1f} s from {datetime.fromtimestamp(total.began, UTC):%H:%M:%S} UTC "
                f"(budget {limit:g} s); {total.failures} of {total.attempts} attempts failed"
            )
            violations.append(Finding(subject, expected, observed))
        elif total.failing:
            gaps.append(Finding(subject, expected, "still failing when the watch ended"))
    longest = max((total.downtime for total in series.values()), default=0.0)
    failures = sum(total.failures for total in series.values())
    attempts = sum(total.attempts for total in series.values())
    return conclude(
        expected=expected,
        examined=len(series) if attempts else 0,
        violations=violations,
        gaps=gaps,
        what=f"{service.value} paths",
        measured=f"longest downtime {longest:.1f} s, budget {limit:g} s; {failures} of {attempts} attempts failed",
    )


def _check_durability(plan: Plan, record: Outage, checked: CheckedHistory) -> Verdict:
    violations, gaps = history_findings([record])
    return conclude(
        expected=_DURABILITY,
        examined=checked.acknowledged,
        violations=violations,
        gaps=gaps + final_read_gaps(plan, record),
        what="acknowledged writes",
        measured=f"RPO 0; {checked.indeterminate} more are indeterminate",
    )


def _check_loss(record: Outage, region: str) -> Verdict:
    expected = f"{region} stops answering for at least {MIN_LOSS_S:g} s, and returns"
    lost = record.at(Milestone.EFFECTIVE)
    returned = record.at(Milestone.HEALED)
    if lost and returned:
        return conclude(
            expected=expected, examined=1, what="expected losses", measured=f"{returned - lost:.1f} s", gaps=()
        )
    observed = "it was lost, but its return was not observed" if lost else "the expected loss was not observed"
    return conclude(expected=expected, examined=0, gaps=[Finding(RegionRef(region), expected, observed)])
