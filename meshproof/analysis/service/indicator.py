"""The window in which the service is measured, and the service level indicators that result."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from meshproof.analysis.survival.interruptions import Interval, overlap
from meshproof.model.facts import Impact
from meshproof.model.formatting import pluralize


@dataclass(frozen=True)
class Window:
    """The period in which the database's service is measured (s, monotonic), with the downtime that is expected in it.

    Attributes:
        lost: by region, when it is expected to be down.
        impact: the predicted loss of quorum, which applies while any region is lost.
        ignored: by region, when its clients failed for a known reason of our own, such as a change of probe pod.
        unobserved: by region, when its clients had no positive control.
        only_new: a symptom counts only after it was seen absent.
        polled: the operations are many seconds apart, so a slow one says little about the time until the next.
    """

    since: float
    until: float
    lost: Mapping[str, Interval] = field(default_factory=dict)
    impact: Impact = field(default_factory=Impact)
    ignored: Mapping[str, Sequence[Interval]] = field(default_factory=dict)
    unobserved: Mapping[str, Sequence[Interval]] = field(default_factory=dict)
    only_new: bool = False
    polled: bool = False

    def seconds(self, intervals: Sequence[Interval], excused: Sequence[Interval] = ()) -> float:
        """Return the seconds of the window that the intervals cover and `excused` does not."""
        whole = (self.since, self.until)
        return max(0.0, overlap(whole, [*intervals, *excused]) - overlap(whole, excused)) if intervals else 0.0


class Kind(Enum):
    """What an indicator measures."""

    AVAILABILITY = "availability"
    LATENCY = "latency"
    RANGES = "ranges"
    REDUNDANCY = "redundancy"
    CRASHES = "crashes"


@dataclass(frozen=True)
class Indicator:
    """How long one symptom, such as failed writes or leaderless ranges, affected one subject in a measured period.

    Attributes:
        symptom: the worst that was seen, such as "up to 3 ranges without a leader".
        seconds: for how long the symptom was present in total.
        doubtful: further seconds in which it seemed present, but statements were refused, a control was missing, or
            the ranges without a leader may have been idle.
        streak: the number of consecutive observations at the end that show it.
        unknown: what could not be observed, or "".
        worse: how the last observation falls short of the baseline, or "". Only for REDUNDANCY.
        crashes: the number of restarted containers. Only for CRASHES.
        slower: how far the last operations are above the baseline, if too far for an end state. Only for LATENCY.
    """

    kind: Kind
    subject: str
    symptom: str
    seconds: float = 0.0
    doubtful: float = 0.0
    streak: int = 0
    unknown: str = ""
    worse: str = ""
    crashes: int = 0
    slower: str = ""

    def describe(self) -> str:
        """Return the symptom with its total duration in seconds, or with the number of crashes."""
        if self.kind is Kind.CRASHES:
            return f"{pluralize(self.crashes, 'unplanned restart')} ({self.symptom})"
        return f"{self.symptom} for {self.seconds + self.doubtful:.1f} s in total"


def add_up(indicators: Iterable[Indicator]) -> list[Indicator]:
    """Sum the indicators of consecutive periods, given in order, into one for each kind and subject."""
    totals: dict[tuple[Kind, str], Indicator] = {}
    for indicator in indicators:
        earlier = totals.get(
            (indicator.kind, indicator.subject), Indicator(indicator.kind, indicator.subject, indicator.symptom)
        )
        totals[indicator.kind, indicator.subject] = replace(
            indicator,
            symptom=max(indicator, earlier, key=lambda part: (part.seconds, part.crashes, part.doubtful)).symptom,
            seconds=earlier.seconds + indicator.seconds,
            doubtful=earlier.doubtful + indicator.doubtful,
            unknown=earlier.unknown or indicator.unknown,
            crashes=earlier.crashes + indicator.crashes,
        )
    return list(totals.values())
