"""Verify that control plane outages do not affect SQL clients, and that healthy regions' pods do not restart."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise

from meshproof import Finding, PathRef, Plan, PodRef, RegionRef, Verdict, requirement
from meshproof.analysis.survival.availability import (
    AccessType,
    Availability,
    excused_time,
    format_errors,
    is_error,
    longest_idle,
    longest_stall,
    measure_regions,
    select_operations,
    unobserved_windows,
    worst_stall,
)
from meshproof.analysis.survival.outages import (
    REGION_LOSS_MODES,
    complete_outages,
    conclude_outages,
    sample_size_gaps,
    select_outages,
    surviving_regions,
)
from meshproof.model.facts.operation import Operation, OperationResult
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.facts.workloads import DatabasePod
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.verdict import Findings

Window = tuple[float, float]
"""(from, until) in seconds, monotonic."""

RegionPair = tuple[str, str]
"""(source, target)."""

DISCONNECT_CLASSES = ("08", "57")
"""The SQLSTATE classes that end a session: connection exception and operator intervention."""


@requirement("DB-SURV-008", disruptive=True)
def test_sessions_survive_control_plane_outage(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that the loss of a Kubernetes control plane does not affect clients in other regions."""
    relevant = select_outages(outages, (OutageMode.CONTROL_PLANE,))
    return _check_continuity(
        plan, relevant, "The loss of one Kubernetes control plane does not affect SQL clients in other regions",
        {outage.name: surviving_regions(plan, outage) for outage in relevant},
    )  # fmt: skip


@requirement("DB-SURV-009", disruptive=True)
def test_sessions_survive_routing_restart(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that a restart of a routing control plane does not interrupt cross-region traffic."""
    relevant = select_outages(outages, (OutageMode.ROUTING,))
    all_regions = [region.name for region in plan.regions]
    return _check_continuity(
        plan, relevant, "A restart of one region's routing control plane does not affect cross-region traffic",
        {outage.name: all_regions for outage in relevant},
    )  # fmt: skip


@requirement("DB-SURV-010", disruptive=True)
def test_healthy_regions_do_not_restart(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that database pods in healthy regions do not restart during an outage."""
    relevant = select_outages(outages, (*REGION_LOSS_MODES, OutageMode.CONTROL_PLANE, OutageMode.ROUTING))
    found = Findings()
    for outage in complete_outages(relevant, found.gaps, "before", "after"):
        for region in surviving_regions(plan, outage):
            found.add(_check_restarts(outage, region))
    return conclude_outages(
        expected="Database pods in healthy regions do not restart during an outage of another region",
        outages=relevant,
        examined=found.examined,
        violations=found.violations,
        gaps=found.gaps,
        what="database pods in healthy regions",
        summary=f"no pod restarted in healthy regions during {pluralize(len(relevant), 'outage')}",
    )


def _check_restarts(outage: Outage, region: str) -> Findings:
    """Check that none of a region's database pods was restarted or replaced during the outage."""
    before = [pod for pod in outage.before if pod.region == region]
    after = {pod.name: pod for pod in outage.after if pod.region == region}
    if not before or not after:
        when = "before" if not before else "after"
        observed = f"no database pod listed {when} the outage"
        return Findings(gaps=[Finding(outage.about(RegionRef(region)), "database pods", observed)])
    found = Findings(examined=len(before))
    for pod in before:
        if changed := _describe_restart(pod, after.get(pod.name)):
            subject = outage.about("pod " + PodRef(region, pod.name))
            cause = "the pod's liveness depends on other regions"
            found.violations.append(Finding(subject, "no restart", changed, cause=cause))
    return found


def _check_continuity(plan: Plan, relevant: Sequence[Outage], expected: str, regions: dict[str, list[str]]) -> Verdict:
    """Verify that the outages caused no SQL stall above the budget, broken SQL session or long loss of probes.

    `regions` has the regions whose clients are checked, by outage name. `expected` begins the verdict's expectation.
    """
    limit = plan.budgets.stall.total_seconds()
    violations: list[Finding] = []
    gaps: list[Finding] = []
    stalls: list[float] = []
    for outage in complete_outages(relevant, gaps, "operations", "paths"):
        window = outage.times(Milestone.INJECTING, Milestone.HEALING)
        delays = _delays(outage, regions[outage.name], limit)
        undisturbed = _windows_between(delays, *window)
        for availability in measure_regions(outage, regions[outage.name]):
            stall, new_gaps = _measure_stall(outage, availability, limit)
            stalls.append(stall)
            excused = excused_time(outage, availability.region, *window)
            if not new_gaps and stall - excused > limit:
                subject = outage.about(availability.subject)
                finding = Finding(subject, f"no stall above {limit:g} s", f"stalled for {stall:.1f} s")
                parts = (worst_stall(outage, availability.region, availability.work, *period) for period in undisturbed)
                if max(parts, default=0) - excused > limit:
                    violations.append(finding)
                else:
                    gaps.append(_unconfirmed(finding, delays))
            gaps += new_gaps or ([] if stall > limit else sample_size_gaps(outage, availability))
        for found in (_check_sessions(outage, regions[outage.name], delays), _check_paths(outage, limit, delays)):
            violations += found.violations
            gaps += found.gaps
    longest = max(stalls, default=0.0)
    return conclude_outages(
        expected=f"{expected}: no stall above {limit:g} s, no session broken",
        outages=relevant,
        examined=len(stalls),
        violations=violations,
        gaps=gaps,
        what="regional read and write workloads",
        summary=f"longest stall {longest:.1f} s (budget {limit:g} s); no session broken",
    )


def _delays(outage: Outage, regions: Sequence[str], limit: float) -> list[Window]:
    """Return the sorted windows in which the regions' probes were delayed or unobserved for over `limit` / 4 s.

    A stall of the SQL clients in such a window may not be the network's fault. The probes report through the same pods,
    kubelets, API servers and runner as those clients, and their reports do not cross the network between regions.
    """
    delays = {sample.delayed for sample in outage.paths if sample.delayed and sample.source in regions}
    for region in regions:
        delays.update(unobserved_windows(outage, region))
    return sorted((start, end) for start, end in delays if end - start > limit / 4)


def _windows_between(delays: Sequence[Window], since: float, until: float) -> list[Window]:
    """Return the parts of the time from `since` to `until` that lie outside the sorted `delays`."""
    windows = []
    for start, end in (*delays, (until, until)):
        if since < min(start, until):
            windows.append((since, min(start, until)))
        since = max(since, end)
    return windows


def _unconfirmed(finding: Finding, delays: Sequence[Window]) -> Finding:
    longest = max(end - start for start, end in delays)
    return replace(finding, observed=f"{finding.observed}, but the probes were held up too, for up to {longest:.1f} s")


def _check_sessions(outage: Outage, regions: Sequence[str], delays: Sequence[Window]) -> Findings:
    """Check that no SQL session broke during the fault.

    A broken session is a gap instead of a violation if probes were delayed too, or sessions broke before the fault.
    """
    found = Findings()
    for region in regions:
        found.add(_check_region_sessions(outage, region, delays))
    return found


def _check_region_sessions(outage: Outage, region: str, delays: Sequence[Window]) -> Findings:
    injected, healing = outage.times(Milestone.INJECTING, Milestone.HEALING)
    broken = _broken_operations(outage, region)
    during = [operation for operation in broken if injected <= operation.completed < healing]
    if not during:
        return Findings()
    observed = f"{pluralize(len(during), 'operation')} disconnected or timed out ({format_errors(during)})"
    finding = Finding(outage.about("sessions in " + RegionRef(region)), "no broken session", observed)
    if all(_overlaps_delay(operation, delays) for operation in during):
        return Findings(gaps=[_unconfirmed(finding, delays)])
    if any(operation.completed < injected for operation in broken):
        return Findings(gaps=[finding])
    return Findings(violations=[finding])


def _broken_operations(outage: Outage, region: str) -> list[Operation]:
    return [
        operation
        for work in AccessType
        for operation in select_operations(outage.operations, region, work)
        if _is_broken(operation)
    ]


def _overlaps_delay(operation: Operation, delays: Sequence[Window]) -> bool:
    return any(operation.invoked < end and start < operation.completed for start, end in delays)


def _is_broken(operation: Operation) -> bool:
    """Return whether the connection or response was lost. An error without SQLSTATE is client-side."""
    return is_error(operation) and (
        operation.result is OperationResult.UNKNOWN or not operation.code or operation.code[:2] in DISCONNECT_CLASSES
    )


def _check_paths(outage: Outage, limit: float, delays: Sequence[Window]) -> Findings:
    """Check that the fault made no region pair unreachable for over `limit` seconds."""
    injected, healing = outage.times(Milestone.INJECTING, Milestone.HEALING)
    successes, missed = _tally_probes(outage, injected, healing)
    found = Findings()
    for (source, target), failures in missed.items():
        losses = _long_losses(successes[source, target], injected, healing, limit)
        if losses:
            observed = f"unreachable for {max(end - start for start, end in losses):.1f} s ({failures} probes)"
            finding = Finding(
                outage.about(PathRef(RegionRef(source), RegionRef(target))),
                f"probe loss for at most {limit:g} s",
                observed,
            )
            if any(end - start > limit for loss in losses for start, end in _windows_between(delays, *loss)):
                found.violations.append(finding)
            else:
                found.gaps.append(_unconfirmed(finding, delays))
    return found


def _tally_probes(
    outage: Outage, injected: float, healing: float
) -> tuple[defaultdict[RegionPair, list[float]], dict[RegionPair, int]]:
    """Return two mappings by region pair: (times of all answered probes, number of probes lost during the fault).

    The fault lasts from the time `injected` to the time `healing`.
    """
    successes: defaultdict[RegionPair, list[float]] = defaultdict(list)
    missed: defaultdict[RegionPair, int] = defaultdict(int)
    for sample in sorted(outage.paths, key=lambda sample: sample.at):
        if sample.answered:
            successes[sample.source, sample.target].append(sample.at)
        elif injected <= sample.at < healing:
            missed[sample.source, sample.target] += 1
    return successes, missed


def _long_losses(successes: Sequence[float], injected: float, healing: float, limit: float) -> list[Window]:
    """Return the windows of over `limit` seconds without an answered probe; [] if the path never worked before."""
    times = [at for at in successes if at < healing]
    if not any(at < injected for at in times):
        return []
    return [(start, end) for start, end in pairwise([*times, healing]) if end >= injected and end - start > limit]


def _describe_restart(before: DatabasePod, after: DatabasePod | None) -> str:
    """Describe how a pod was restarted or replaced; return "" if it was not."""
    if after is None:
        return "pod deleted"
    differences = [
        "pod recreated" if after.uid != before.uid else "",
        pluralize(after.restarts - before.restarts, "container restart") if after.restarts > before.restarts else "",
        f"container started at {after.started}" if after.started != before.started else "",
    ]
    return format_list(filter(None, differences))


def _measure_stall(outage: Outage, availability: Availability, limit: float) -> tuple[float, list[Finding]]:
    """Return (longest stall of the SQL clients during the fault in seconds, findings that invalidate that number).

    It is invalid if the clients stalled for over `limit` seconds before the fault, or idled long enough to hide a
    stall.
    """
    steady, injected, healing = outage.times(Milestone.STEADY, Milestone.INJECTING, Milestone.HEALING)
    operations = select_operations(outage.operations, availability.region, availability.work)
    stall = worst_stall(outage, availability.region, availability.work, injected, healing)
    subject, expected = outage.about(availability.subject), f"no stall above {limit:g} s"
    before = longest_stall(operations, steady, injected)
    if before > limit:
        return stall, [Finding(subject, expected, f"stalled for {before:.1f} s before the fault")]
    idle = longest_idle(operations, steady, healing)
    if stall <= limit < idle:
        observed = f"clients were idle for {idle:.1f} s, which could hide a stall; the runner was overloaded"
        return stall, [Finding(subject, "a continuous workload", observed)]
    return stall, []
