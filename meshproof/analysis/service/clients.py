"""Measure what SQL clients experience: downtime, latency and throughput."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import dropwhile, takewhile
from statistics import median

from meshproof.analysis.service.indicator import Indicator, Kind, Window
from meshproof.analysis.survival.availability import JITTER_S, format_errors, is_error, refusal_of
from meshproof.analysis.survival.impact import spared_canaries
from meshproof.analysis.survival.interruptions import STABLE_S, Interval, is_within, join_interruptions
from meshproof.model.facts.operation import READS, Operation
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan
from meshproof.model.subjects import RegionRef

MIN_EXTRA_LATENCY_S = 1.0
"""The seconds that a busy runner can add to a statement."""

FINAL_EXTRA_LATENCY_S = 0.25
"""The seconds that a busy runner, or a lease that has moved, may add to the median at the end of a change."""


def measure_clients(
    plan: Plan, baseline: Iterable[Operation], operations: Iterable[Operation], window: Window
) -> Iterator[Indicator]:
    """Yield the availability and the latency of the reads and the writes of each table and canary, in each region."""
    usual = _by_client(op for op in baseline if not is_error(op))
    for client, own in _by_client(operations).items():
        counted = list(dropwhile(is_error, own)) if window.only_new and client not in usual else own
        if counted:
            yield from _measure_client(plan, usual.get(client, counted[:1]), counted, window)


def _by_client(operations: Iterable[Operation]) -> dict[tuple[str, str, bool], list[Operation]]:
    ordered = sorted(operations, key=lambda op: op.invoked)
    return dict(grouped(((op.region, op.data, op.op_type in READS), op) for op in ordered))


def _measure_client(
    plan: Plan, baseline: Sequence[Operation], operations: Sequence[Operation], window: Window
) -> Iterator[Indicator]:
    first = operations[0]
    subject = f"{'reads' if first.op_type in READS else 'writes'} of {first.data} in " + RegionRef(first.region)
    usual = median(map(_latency, baseline))
    # After a failover, both the leaseholder and its quorum may be a round trip farther away.
    limit = 2 * usual + max(MIN_EXTRA_LATENCY_S, 2 * plan.budgets.rtt.total_seconds())
    expected = _expected_downtime(plan, first, window)
    held = list(_unexpected_intervals(_with_end_times(operations, window, limit), window, expected))

    def is_down(op: Operation) -> bool:
        return is_error(op) or _latency(op) > limit + JITTER_S

    def is_slow(op: Operation) -> bool:
        return not is_down(op) and _latency(op) > limit

    def indicator(kind: Kind, symptom: str, shows: Callable[[Operation], bool]) -> Indicator:
        affected = [(op, interval) for op, interval in held if shows(op)]
        seen = [interval for _, interval in affected]
        proven = [interval for op, interval in affected if not refusal_of(op)]
        if kind is Kind.AVAILABILITY:
            proven += [(interruption.since, interruption.until) for interruption in join_interruptions(proven)]
        seconds = window.seconds(proven, [*expected, *window.unobserved.get(first.region, ())])
        doubtful = window.seconds([*seen, *proven], expected) - seconds
        streak = len(list(takewhile(shows, (op for op, _ in reversed(held)))))
        return Indicator(kind, subject, symptom, seconds, doubtful, 0 if is_within(window.until, expected) else streak)

    errors = [op for op, _ in held if is_error(op)]
    down = indicator(Kind.AVAILABILITY, f"unavailable (errors: {format_errors(errors)})", is_down)
    yield replace(down, unknown=next(filter(None, map(refusal_of, errors)), ""))
    slow_latencies = [_latency(op) for op, _ in held if is_slow(op)]
    latency = indicator(Kind.LATENCY, _describe_latency(median(slow_latencies or [usual]), usual), is_slow)
    yield replace(latency, slower=_final_slowdown(operations, usual, window.until))


def _unexpected_intervals(
    ended: Iterable[tuple[Operation, float]], window: Window, expected: list[Interval]
) -> Iterator[tuple[Operation, Interval]]:
    """Yield (operation, (start, end)) for each operation that overlaps the window and began outside `expected`.

    `ended` has each operation with its end time. `expected` has the intervals of expected downtime.
    """
    for op, end in ended:
        overlaps_window = end > window.since and op.invoked < window.until
        if overlaps_window and not is_within(op.invoked, expected):
            yield op, (op.invoked, end)


def _final_slowdown(operations: Iterable[Operation], usual: float, until: float) -> str:
    """Describe the median latency just before `until` if it exceeds twice the `usual` seconds plus a margin; or ""."""
    recent = [op for op in operations if until - STABLE_S <= op.completed <= until]
    last = [_latency(op) for op in recent if not is_error(op)]
    if last and median(last) > 2 * usual + FINAL_EXTRA_LATENCY_S:
        return _describe_latency(median(last), usual)
    return ""


def _describe_latency(seconds: float, usual: float) -> str:
    return f"a latency of {seconds * 1000:.0f} ms instead of {usual * 1000:.0f} ms"


def _with_end_times(operations: Sequence[Operation], window: Window, limit: float) -> Iterator[tuple[Operation, float]]:
    """Yield (SQL operation, end of the period that its result stands for), which is usually the next one's start.

    If operations are far apart (`window.polled`), a success stands for a period of zero length. If the previous
    operation failed or took longer than `limit` (s), it stands for its own duration instead.
    """
    was_degraded = False
    for op, next_start in zip(operations, [*(op.invoked for op in operations[1:]), window.until], strict=True):
        if is_error(op) or not window.polled:
            yield op, next_start
        else:
            yield op, op.completed if was_degraded else op.invoked
        was_degraded = is_error(op) or _latency(op) > limit


def _expected_downtime(plan: Plan, operation: Operation, window: Window) -> list[Interval]:
    loses_quorum = operation.is_canary and operation.key not in spared_canaries(plan, window.impact)
    if loses_quorum:
        lost = list(window.lost.values())
    else:
        lost = [interval for region, interval in window.lost.items() if region == operation.region]
    return [*lost, *window.ignored.get(operation.region, ())]


def _latency(operation: Operation) -> float:
    return operation.completed - operation.invoked


@dataclass(frozen=True)
class Performance:
    """The median latency (s) of successful operations, and their number per second.

    The clients are sequential and paced, so throughput falls only through errors and latency, which have budgets.
    """

    latency: float = 0.0
    throughput: float = 0.0

    @classmethod
    def of(cls, operations: Iterable[Operation], since: float, until: float) -> Performance:
        """Measure the operations that completed in an interval (s, monotonic)."""
        completed = [op for op in operations if since < op.completed <= until]
        latencies = [_latency(op) for op in completed if not is_error(op)]
        return cls(median(latencies), len(latencies) / (until - since)) if latencies else cls()

    def compare(self, baseline: Performance) -> str:
        """Return a text like "median latency 70 ms (before: 14 ms), 20.1 operations/s (before: 22.2)"."""
        return (
            f"median latency {self.latency * 1000:.0f} ms (before: {baseline.latency * 1000:.0f} ms), "
            f"{self.throughput:.1f} operations/s (before: {baseline.throughput:.1f})"
        )
