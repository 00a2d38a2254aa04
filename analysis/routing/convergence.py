"""Change over time: did everybody notice in time that something came or went, and did it stay so?"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from analysis.core.formatting import count, listed
from analysis.core.layer import Layer
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import Gap
from analysis.facts.findings import gap_findings


@dataclass(frozen=True)
class Change:
    """Something that was done to the environment, which observers must come to see.

    Attributes:
        subject: what came or went; samples name it in the same words.
        at: when, in seconds of the runner's monotonic clock.
        appears: it came (observers must see it), or it went (they must not).
        until: when observing it ended, or the next change of the same subject came.
        observers: who must come to see it.
        budget: how long observers may take; none for what has been there before and is to stand all the time.
        cause: what it would mean if they took longer.
        layer: where the trouble would sit then, when that is not where the requirement is.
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
    def is_watched(self) -> bool:
        """Whether it is to stand all the time."""
        return not self.budget


@dataclass(frozen=True)
class Sample:
    """What one observer saw of a subject at one moment.

    Attributes:
        observer: who looked ("us-east-2-node-3").
        asked: when the question was sent, in seconds of the runner's monotonic clock.
        at: when the answer was there.
        present: whether the subject was seen; None when the instrument failed.
        detail: what the instrument said.
    """

    observer: str
    subject: str
    asked: float
    at: float
    present: bool | None
    detail: str = ""


@dataclass(frozen=True)
class History:
    """What was done and what was seen, in the course of one check; `remarks` tell what was left undone, and why."""

    changes: tuple[Change, ...]
    samples: tuple[Sample, ...]
    gaps: tuple[Gap, ...] = ()
    remarks: tuple[str, ...] = ()


@dataclass(frozen=True)
class Noticed:
    """One line of a timeline: what was done, and when one observer had come to see it.

    Attributes:
        at: seconds after the first change of the history.
        done: what was done ("new pod 192.168.0.5 came").
        observer: who looked.
        after: seconds from the change until the observer had noticed for good; None when it never did.
        budget: seconds that it may take; None for what was watched and should not change.
        remark: how often the observer was asked, and what it said where it did not agree.
    """

    at: float
    done: str
    observer: str
    after: float | None
    budget: float | None
    remark: str


def timeline(history: History) -> tuple[Noticed, ...]:
    """What was done when, and who noticed after how long, in the order in which it happened."""
    seen = _by_observer(history)
    begin = min((change.at for change in history.changes), default=0.0)
    lines = []
    for change in sorted(history.changes, key=lambda change: change.at):
        verb = "stands" if change.is_watched else "came" if change.appears else "went"
        for observer in change.observers:
            told = [sample for sample in _window(seen, observer, change) if sample.present is not None]
            settled = _settled(told, wanted=change.appears)
            others = [sample for sample in told if sample.present is not change.appears]
            remark = f"asked {count(len(told), 'time')}"
            if others:
                remark += f", {len(others)} said otherwise" + (f": {others[-1].detail}" if others[-1].detail else "")
            lines.append(
                Noticed(
                    round(change.at - begin, 1),
                    f"{change.subject} {verb}",
                    observer,
                    None if settled is None else round(settled.at - change.at, 1),
                    None if change.is_watched else change.budget.total_seconds(),
                    remark,
                )
            )
    return tuple(lines)


def judge_followed(expected: str, history: History) -> Verdict:
    """Every change was seen by every observer within its budget; what was watched meanwhile stood all the time.

    A delay is counted from the change to the answer of the first sample after which no sample says otherwise: never
    less than it really took. An observer that was last asked before the budget was over, and had not seen it, proves
    nothing.

    Args:
        expected: the promise in one sentence.
        history: changes and samples.
    """
    seen = _by_observer(history)
    violations: list[Finding] = []
    gaps = gap_findings(history.gaps)
    examined = 0
    for change in history.changes:
        wrong: defaultdict[str, list[str]] = defaultdict(list)
        for observer in change.observers:
            window = _window(seen, observer, change)
            told = [sample for sample in window if sample.present is not None]
            observed = _disturbance(change, window) if change.is_watched else _lateness(change, told)
            if observed is None:
                telling = [sample for sample in window if sample.present is None] or window
                reason = telling[-1].detail if telling else ""
                gaps.append(
                    Finding(f"{observer}: {change.subject}", "to be observed", reason or "not observed for long enough")
                )
                continue
            examined += 1
            if observed:
                wrong[observed].append(observer)
        within = f"{'seen' if change.appears else 'gone'} within {change.budget.total_seconds():g} s"
        violations += [
            Finding(
                f"{change.subject} at {listed(sorted(names))}",
                "to go on all the time" if change.is_watched else within,
                observed,
                change.cause,
                change.layer,
            )
            for observed, names in wrong.items()
        ]
    return conclude(
        expected=expected,
        examined=examined,
        measured=_nearest_to_budget(history),
        what="observations of changes",
        violations=violations,
        gaps=gaps,
        warnings=history.remarks,
    )


def _nearest_to_budget(history: History) -> str:
    """The delay that took the greatest share of its budget; "" where things were only watched."""
    delays = [(line.after, line.budget) for line in timeline(history) if line.budget and line.after is not None]
    if not delays:
        return ""
    after, budget = max(delays, key=lambda delay: delay[0] / delay[1])
    return f"nearest to its budget: {after:.1f} s of {budget:g} s"


def _lateness(change: Change, told: Sequence[Sample]) -> str | None:
    """How late an observer noticed a change; "" when it did in time, None when its samples do not tell."""
    budget = change.budget.total_seconds()
    settled = _settled(told, wanted=change.appears)
    if settled is not None:
        delay = settled.at - change.at
        return f"{'seen' if change.appears else 'gone'} after {delay:.1f} s" if delay > budget else ""
    if told and told[-1].asked - change.at >= budget:
        last = told[-1]
        detail = f" ({last.detail})" if last.detail else ""
        return f"{'not seen' if change.appears else 'still seen'} after {last.asked - change.at:.1f} s{detail}"
    return None


def _disturbance(change: Change, window: Sequence[Sample]) -> str | None:
    """How often an observer missed what was to stand; "" when it never did, None when it could not always look."""
    told = [sample for sample in window if sample.present is not None]
    missed = [sample for sample in told if not sample.present]
    if missed:
        detail = f" ({missed[0].detail})" if missed[0].detail else ""
        first = f"first after {missed[0].asked - change.at:.1f} s{detail}"
        return f"failed {len(missed)} times of {len(told)}, {first}"
    return "" if told and len(told) == len(window) else None


def _by_observer(history: History) -> Mapping[tuple[str, str], list[Sample]]:
    """What each observer saw of each subject, in the order in which it was asked."""
    seen: defaultdict[tuple[str, str], list[Sample]] = defaultdict(list)
    for sample in sorted(history.samples, key=lambda sample: sample.asked):
        seen[sample.observer, sample.subject].append(sample)
    return seen


def _window(seen: Mapping[tuple[str, str], list[Sample]], observer: str, change: Change) -> list[Sample]:
    """The samples of an observer that were begun and ended while the change was watched."""
    samples = seen.get((observer, change.subject), [])
    return [sample for sample in samples if change.at <= sample.asked and sample.at <= change.until]


def _settled(samples: Sequence[Sample], *, wanted: bool) -> Sample | None:
    """The first sample from which on all agree with what is wanted; None when the last one does not."""
    settled = None
    for sample in reversed(samples):
        if sample.present is not wanted:
            break
        settled = sample
    return settled
