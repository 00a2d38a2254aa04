"""Infer when a region was lost and when it returned. Silence alone is no loss: the runner may have lost its access."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from meshproof.analysis.survival.availability import is_error
from meshproof.analysis.survival.interruptions import STABLE_S, Interval, is_within, overlap
from meshproof.model.facts import Milestone, Outage, OutageEvent
from meshproof.model.fleet import OutageMode

MIN_LOSS_S = 10.0
"""A region is lost if requests to it have failed for this long, and none has succeeded."""


@dataclass(frozen=True)
class Loss:
    """The loss of a region, as inferred from the samples of `meshproof watch`.

    Attributes:
        mode: the kind of injected outage that the loss resembles.
        began: the time of the first failure that led up to the loss.
        effective: the time of the region's last answer.
        returned: the time of its next answer; None if it has not returned.
    """

    region: str
    mode: OutageMode
    began: float
    effective: float
    returned: float | None


def find_loss(record: Outage, region: str, replacements: Sequence[Interval]) -> Loss | None:
    """Return the first period in which `meshproof watch` saw a region, or its database, stop answering; or None.

    Failures during `replacements`, the intervals in which a probe pod was being replaced, are ignored.
    """
    (end,) = record.times(Milestone.ENDED)
    inbound = [path for path in record.paths if path.target == region]
    dropped = [path.at for path in inbound if not path.answered and not is_within(path.at, replacements)]
    unreachable = _silences((path.at for path in inbound if path.answered), dropped, end)
    silences = unreachable
    if record.engine:
        failures = [at for at in _unready_times(record, region) if not is_within(at, replacements)]
        failures += (at for at in dropped if is_within(at, unreachable))
        silences = _silences(database_answers(record, region), failures, end)
    if not silences:
        return None
    since, until = silences[0]
    began = _onset(record, region, since, dropped)
    mode = OutageMode.PODS
    if cut := next((interval for interval in unreachable if overlap(interval, silences[:1])), None):
        since = max(since, cut[0])
        until = min(until, cut[1])
        local = (sample for sample in record.readiness if sample.region == region and sample.ready is not None)
        running = any(since + MIN_LOSS_S / 2 < sample.at < min(until, since + MIN_LOSS_S) for sample in local)
        mode = OutageMode.ISOLATION if running else OutageMode.POWER
    return Loss(region, mode, began, effective=since, returned=until if until < end else None)


def with_loss(record: Outage, loss: Loss, recovered: float | None) -> Outage:
    """Return a record of `meshproof watch` with the name, mode and timeline of an outage of the lost region.

    The outage checks can evaluate it. If the region has not returned, its timeline is incomplete.
    """
    steady, end = record.times(Milestone.STEADY, Milestone.ENDED)
    times = {
        Milestone.STEADY: steady,
        Milestone.INJECTING: loss.began,
        Milestone.EFFECTIVE: loss.effective,
        Milestone.HEALING: loss.returned or end,
        Milestone.HEALED: loss.returned,
        Milestone.RECOVERED: recovered,
        Milestone.ENDED: end,
    }
    events = tuple(OutageEvent(milestone, at) for milestone, at in times.items() if at is not None)
    return replace(record, name=f"loss-{loss.region}", mode=loss.mode, regions=(loss.region,), events=events)


def _silences(answers: Iterable[float], failures: Sequence[float], end: float) -> list[Interval]:
    found = []
    for since, until in pairwise([*sorted(answers), end]):
        if until - since >= MIN_LOSS_S:
            failed = sorted(at for at in failures if since < at < until)
            observed = sum(later - at for at, later in pairwise(failed) if later - at < MIN_LOSS_S)
            if observed >= MIN_LOSS_S:
                found.append((since, until))
    return found


def database_answers(record: Outage, region: str) -> list[float]:
    """Return the times, in no order, at which a database node of the region served a client or was ready."""
    served = (op for op in (*record.operations, *record.canaries) if op.node_region == region and not is_error(op))
    ready = (sample for sample in record.readiness if sample.region == region and sample.ready)
    return [op.completed for op in served] + [sample.at for sample in ready]


def _unready_times(record: Outage, region: str) -> list[float]:
    """Return the times at which a region's database was not ready.

    A time counts only if the region's network monitor took a sample within about 1 s of it.
    """
    observed = {int(path.at) + step for path in record.paths if path.source == region for step in (-1, 0, 1)}
    return [
        sample.at
        for sample in record.readiness
        if sample.region == region and not sample.ready and int(sample.at) in observed
    ]


def _onset(record: Outage, region: str, last_answer: float, dropped: Sequence[float]) -> float:
    """Return when a region's loss began (s). Nodes fail one by one, so that can precede its last answer."""
    (start,) = record.times(Milestone.INJECTING)
    errors = (op.invoked for op in record.operations if is_error(op))
    onset = last_answer
    for at in sorted([*dropped, *_unready_times(record, region), *errors], reverse=True):
        if max(start, onset - STABLE_S) < at < onset:
            onset = at
    return onset
