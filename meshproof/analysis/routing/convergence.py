"""Compute convergence times from timestamped samples and compare them with their budgets.

Timestamps are seconds on the runner's monotonic clock.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from meshproof.model.facts import Gap
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.layer import Layer
from meshproof.model.subjects import NodeRef, locate
from meshproof.model.verdict import Finding, Verdict, conclude


@dataclass(frozen=True)
class ExpectedChange:
    """An addition or removal that all observers must see within a budget, or an object that must stay present.

    Attributes:
        subject: the affected object; matches `Sample.subject`.
        at: the time of the change, in monotonic seconds like `until`.
        appears: true for an addition, false for a removal.
        until: the end of sampling, or the time of the subject's next change.
        budget: the allowed convergence time; zero for an invariant.
        cause: the likely cause of a violation.
        layer: the layer of that cause, if it differs from the requirement's.
    """

    subject: str
    at: float
    appears: bool
    until: float
    observers: tuple[str, ...]
    budget: timedelta
    cause: str | None = None
    layer: Layer | None = None

    @property
    def is_invariant(self) -> bool:
        """Whether the subject must be present in every sample."""
        return not self.budget


@dataclass(frozen=True)
class Sample:
    """The result of polling one observer for a subject. Times are monotonic seconds.

    Attributes:
        started: the time of the request.
        at: the time of the response.
        present: whether the subject was present; None after a probe or API error.
        detail: the probe result or error message.
    """

    observer: str
    subject: str
    started: float
    at: float
    present: bool | None
    detail: str = ""


@dataclass(frozen=True)
class ConvergenceHistory:
    """The changes that a convergence check made, and the samples that it polled. `remarks` go to the verdict."""

    changes: tuple[ExpectedChange, ...]
    samples: tuple[Sample, ...]
    gaps: tuple[Gap, ...] = ()
    remarks: tuple[str, ...] = ()


@dataclass(frozen=True)
class TimelineEntry:
    """How long one observer took to see one change, as a row of a convergence timeline.

    Attributes:
        at: seconds since the first change.
        event: the change ("pod 192.168.0.5 added").
        after: the convergence time in seconds; None if the observer did not converge.
        budget: the allowed time in seconds; None for an invariant.
        remark: the number of samples, and the detail of the last mismatch.
    """

    at: float
    event: str
    observer: str
    after: float | None
    budget: float | None
    remark: str


def build_timeline(history: ConvergenceHistory) -> tuple[TimelineEntry, ...]:
    """Return one entry per change and observer, in chronological order."""
    series = _by_observer(history)
    start = min((change.at for change in history.changes), default=0.0)
    entries = []
    for change in sorted(history.changes, key=lambda change: change.at):
        verb = "monitored" if change.is_invariant else "added" if change.appears else "removed"
        for observer in change.observers:
            conclusive = [sample for sample in _window(series, observer, change) if sample.present is not None]
            stable = _first_stable_sample(conclusive, present=change.appears)
            mismatches = [sample for sample in conclusive if sample.present is not change.appears]
            remark = pluralize(len(conclusive), "sample")
            if mismatches:
                remark += f", {len(mismatches)} mismatched" + (
                    f": {mismatches[-1].detail}" if mismatches[-1].detail else ""
                )
            entries.append(
                TimelineEntry(
                    round(change.at - start, 1),
                    f"{change.subject} {verb}",
                    observer,
                    None if stable is None else round(stable.at - change.at, 1),
                    None if change.is_invariant else change.budget.total_seconds(),
                    remark,
                )
            )
    return tuple(entries)


def check_convergence(expected: str, history: ConvergenceHistory) -> Verdict:
    """Verify that all observers converged on each change within its budget, and that all invariants held.

    An observer has converged at the response to the first sample from which on all its samples show the change, so the
    time is an upper bound. If sampling ended within the budget and before convergence, the result is inconclusive.
    """
    series = _by_observer(history)
    violations: list[Finding] = []
    gaps = gap_findings(history.gaps)
    examined = 0
    for change in history.changes:
        failures: defaultdict[str, list[str]] = defaultdict(list)
        for observer in change.observers:
            window = _window(series, observer, change)
            conclusive = [sample for sample in window if sample.present is not None]
            observed = (
                _describe_interruption(change, window) if change.is_invariant else _describe_overrun(change, conclusive)
            )
            if observed is None:
                relevant = [sample for sample in window if sample.present is None] or window
                reason = relevant[-1].detail if relevant else ""
                gaps.append(
                    Finding(
                        observer + ": " + change.subject, "to be observed", reason or "not observed for long enough"
                    )
                )
                continue
            examined += 1
            if observed:
                failures[observed].append(_node_of(observer))
        deadline = f"{'present' if change.appears else 'absent'} within {change.budget.total_seconds():g} s"
        violations += [
            Finding(
                change.subject + " at " + format_list(sorted(set(names))),
                "no interruption" if change.is_invariant else deadline,
                observed,
                cause=change.cause,
                layer=change.layer,
            )
            for observed, names in failures.items()
        ]
    return conclude(
        expected=expected,
        examined=examined,
        measured=_describe_worst_time(history),
        what="sample series",
        violations=violations,
        gaps=gaps,
        remarks=history.remarks,
    )


def _node_of(observer: str) -> str:
    """Return the node that an observer's name contains; the whole name if it contains none.

    Findings name the node and not the pod, because a pod's name varies by run, so that no waiver could match it.
    """
    return next((NodeRef(place.region, place.node) for place in locate(observer).places if place.node), observer)


def _describe_worst_time(history: ConvergenceHistory) -> str:
    """Describe the convergence time that used the largest share of its budget; "" if there is none."""
    delays = [
        (entry.after, entry.budget) for entry in build_timeline(history) if entry.budget and entry.after is not None
    ]
    if not delays:
        return ""
    after, budget = max(delays, key=lambda delay: delay[0] / delay[1])
    return f"worst convergence time {after:.1f} s, budget {budget:g} s"


def _describe_overrun(change: ExpectedChange, conclusive: Sequence[Sample]) -> str | None:
    """Describe how a change exceeded its convergence budget; "" if it did not, None if the samples are inconclusive."""
    budget = change.budget.total_seconds()
    stable = _first_stable_sample(conclusive, present=change.appears)
    if stable is not None:
        delay = stable.at - change.at
        return f"{'appeared' if change.appears else 'disappeared'} after {delay:.1f} s" if delay > budget else ""
    if conclusive and conclusive[-1].started - change.at >= budget:
        last = conclusive[-1]
        detail = f" ({last.detail})" if last.detail else ""
        return f"still {'absent' if change.appears else 'present'} after {last.started - change.at:.1f} s{detail}"
    return None


def _describe_interruption(change: ExpectedChange, window: Sequence[Sample]) -> str | None:
    """Describe the failures of an invariant; "" if there were none, None if the samples are incomplete."""
    conclusive = [sample for sample in window if sample.present is not None]
    failed = [sample for sample in conclusive if not sample.present]
    if failed:
        detail = f" ({failed[0].detail})" if failed[0].detail else ""
        first = f"first after {failed[0].started - change.at:.1f} s{detail}"
        return f"{len(failed)}/{len(conclusive)} samples failed, {first}"
    return "" if conclusive and len(conclusive) == len(window) else None


def _by_observer(history: ConvergenceHistory) -> Mapping[tuple[str, str], list[Sample]]:
    """Group samples by (observer, subject), in request order."""
    samples = sorted(history.samples, key=lambda sample: sample.started)
    return grouped(((sample.observer, sample.subject), sample) for sample in samples)


def _window(series: Mapping[tuple[str, str], list[Sample]], observer: str, change: ExpectedChange) -> list[Sample]:
    samples = series.get((observer, change.subject), [])
    return [sample for sample in samples if change.at <= sample.started and sample.at <= change.until]


def _first_stable_sample(samples: Sequence[Sample], *, present: bool) -> Sample | None:
    """Return the first sample of the final run of samples with this `present` value; None if the last one differs."""
    stable = None
    for sample in reversed(samples):
        if sample.present is not present:
            break
        stable = sample
    return stable
