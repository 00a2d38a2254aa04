"""Measure what the database's nodes and Kubernetes report: ranges, liveness, Ready pods and crashes."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import dropwhile, groupby, pairwise, takewhile

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.health import STALLS, UNAVAILABLE, count_leaderless
from meshproof.analysis.service.indicator import Indicator, Kind, Window
from meshproof.model.facts import PodSample, RangeSample
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import Plan

type Levels = list[tuple[float, int | None]]
"""(time, a count above what is expected) in order. None is unknown."""

MAX_AGE_S = 30.0
"""The seconds for which a sample is valid, and by which it may lag. Nodes refresh their gauges every 10 s."""

RESTARTING = 1
"""The number of database nodes that are down in a rolling restart."""


@dataclass(frozen=True)
class _Snapshot[S: (RangeSample, PodSample)]:
    """The latest samples of each region at one time. `survivors` are the regions that are not expected to be down."""

    at: float
    samples: Mapping[str, Sequence[S]]
    survivors: Sequence[str]

    @property
    def surviving(self) -> list[S]:
        return [sample for region in self.survivors for sample in self.samples.get(region, ())]

    @property
    def is_complete(self) -> bool:
        return all(region in self.samples for region in self.survivors)


def _snapshots[S: (RangeSample, PodSample)](plan: Plan, samples: Sequence[S], window: Window) -> Iterator[_Snapshot[S]]:
    """Yield each region's latest samples as of every poll, up to the window's end. Duplicates count once."""
    polls = grouped((sample.at, sample) for sample in dict.fromkeys(samples) if sample.at <= window.until)
    latest: dict[str, list[S]] = {}
    for at in sorted(polls):
        latest = {region: samples for region, samples in latest.items() if at - samples[0].at <= MAX_AGE_S}
        latest |= grouped((sample.region, sample) for sample in polls[at])
        yield _Snapshot(at, latest, [region.name for region in plan.regions if not _is_lost(window, region.name, at)])


def _is_lost(window: Window, region: str, at: float) -> bool:
    return region in window.lost and window.lost[region][0] <= at <= window.lost[region][1] + MAX_AGE_S


def measure_ranges(
    plan: Plan, baseline: Sequence[RangeSample], samples: Sequence[RangeSample], window: Window
) -> Iterator[Indicator]:
    """Yield an indicator for each CockroachDB metric of unavailable or stalled ranges, and one for node liveness."""
    snapshots = list(_snapshots(plan, [*baseline, *samples], window))

    def beyond_prediction(count: Callable[[_Snapshot[RangeSample]], int | None], *, of_ranges: bool) -> Levels:
        levels: Levels = []
        for snapshot in snapshots:
            predicted = window.impact.ranges if len(snapshot.survivors) < len(plan.regions) else 0
            # Any number of requests and replicas may wait for a range that was predicted to lose its quorum.
            is_comparable = of_ranges or not predicted
            value = count(snapshot) if snapshot.survivors and is_comparable else 0
            levels.append((snapshot.at, value and max(0, value - predicted)))
        return levels

    unavailable = beyond_prediction(partial(_sum, UNAVAILABLE.gauge), of_ranges=True)
    yield _indicator(Kind.RANGES, UNAVAILABLE.metric, UNAVAILABLE.what, unavailable, window)
    busy, at_most = (
        _indicator(Kind.RANGES, "replicas_leaders", "ranges without a leader", levels, window)
        for levels in (beyond_prediction(partial(_leaderless, at_most=flag), of_ranges=True) for flag in (False, True))
    )
    doubtful = max(0.0, at_most.seconds - busy.seconds)
    yield replace(busy, doubtful=doubtful, symptom=(at_most if doubtful else busy).symptom)
    for symptom in STALLS:
        levels = beyond_prediction(partial(_sum, symptom.gauge), of_ranges=False)
        yield _indicator(Kind.RANGES, symptom.metric, symptom.what, levels, window)
    yield _measure_liveness(plan, snapshots, window)


def _by_node(samples: Sequence[RangeSample]) -> list[RangeSample]:
    """Return the latest sample of each node. Over SQL, several regions report the same node."""
    return list({sample.node: sample for sample in sorted(samples, key=lambda sample: sample.at)}.values())


def _live_nodes(samples: Sequence[RangeSample]) -> int | None:
    return max((sample.live_nodes for sample in _by_node(samples) if sample.live_nodes is not None), default=None)


def _majority(snapshot: _Snapshot[RangeSample]) -> list[RangeSample]:
    """Return the latest sample of each database node that sees a live majority; [] if a live node was not read.

    Nodes of a lost region count too, because it may rejoin.
    """
    live = _live_nodes(snapshot.surviving)
    if live is None:
        return _by_node(snapshot.surviving) if snapshot.is_complete else []
    everyone = _by_node([sample for samples in snapshot.samples.values() for sample in samples])

    def sees_majority(sample: RangeSample) -> bool:
        return sample.live_nodes is None or 2 * sample.live_nodes > live

    nodes = list(filter(sees_majority, everyone))
    return nodes if len(nodes) >= live else []


def _sum(gauge: str, snapshot: _Snapshot[RangeSample]) -> int | None:
    """Return a metric's sum over the surviving regions' database nodes; None if it is 0 but a node was not read."""
    values = [getattr(sample, gauge) for sample in _by_node(snapshot.surviving)]
    total: int = sum(filter(None, values))
    if total:
        return total
    all_were_read = None not in values and _majority(snapshot)
    return 0 if all_were_read else None


def _leaderless(snapshot: _Snapshot[RangeSample], *, at_most: bool) -> int | None:
    return count_leaderless(_majority(snapshot), at_most=at_most)


def _measure_liveness(plan: Plan, snapshots: Sequence[_Snapshot[RangeSample]], window: Window) -> Indicator:
    levels: Levels = []
    most = 0
    for snapshot in snapshots:
        live = _live_nodes(snapshot.surviving) if snapshot.survivors else 0
        most = max(most, live or 0)
        due = min(most, sum(map(database_of(plan).replicas_in, snapshot.survivors)))
        levels.append((snapshot.at, None if live is None else max(0, due - live)))
    indicator = _indicator(Kind.REDUNDANCY, "node liveness", "nodes that are not live", levels, window)
    return replace(indicator, worse=f"{live} of {due} nodes are live") if levels and levels[-1][1] else indicator


def measure_pods(
    plan: Plan, baseline: Sequence[PodSample], samples: Sequence[PodSample], window: Window
) -> Iterator[Indicator]:
    """Yield two indicators: planned database pods that were Ready and no longer are, and container crashes."""
    levels: Levels = []
    due: Counter[str] = Counter()
    short: list[PodSample] = []
    for snapshot in _snapshots(plan, [*baseline, *samples], window):
        due |= Counter(
            {
                sample.region: min(sample.ready, database_of(plan).replicas_in(sample.region))
                for sample in snapshot.surviving
            }
        )
        short = [sample for sample in snapshot.surviving if sample.ready < due[sample.region]]
        missing = sum(due[sample.region] - sample.ready for sample in short)
        levels.append((snapshot.at, missing if missing or snapshot.is_complete else None))
    worse = format_list(f"{sample.ready} of {due[sample.region]} are Ready in {sample.region}" for sample in short)
    yield replace(_indicator(Kind.REDUNDANCY, "database pods", "pods that are not Ready", levels, window), worse=worse)
    crashed = _count_crashes(baseline, samples, window)
    yield Indicator(Kind.CRASHES, "database containers", format_list(crashed), crashes=crashed.total())


def _count_crashes(baseline: Sequence[PodSample], samples: Sequence[PodSample], window: Window) -> Counter[str]:
    """Count the container restarts in the window by REGION/POD, except while a region is expected to be down.

    A rollout or an eviction replaces the pod, so it does not count as a restart.
    """
    unready: set[str] = set()
    if window.only_new:
        for sample in baseline:
            unready.update(pod.uid for pod in sample.pods if not pod.ready)
    crashed: Counter[str] = Counter()
    for region, own in grouped(
        (sample.region, sample) for sample in sorted({*baseline, *samples}, key=lambda sample: sample.at)
    ).items():
        for earlier, later in pairwise(own):
            expected = _is_lost(window, region, earlier.at) or _is_lost(window, region, later.at)
            if window.since < later.at <= window.until and not expected:
                known = {pod.uid: pod.restarts for pod in earlier.pods}
                counted = (pod for pod in later.pods if pod.uid not in unready)
                crashed += Counter({f"{region}/{pod.name}": pod.restarts - known.get(pod.uid, 0) for pod in counted})
    return crashed


def _indicator(kind: Kind, subject: str, what: str, levels: Levels, window: Window) -> Indicator:
    """Return a symptom's `Indicator`, from `levels`: the (time, number of affected ranges, nodes or pods) per poll.

    `what` names the things counted. A symptom lasts from the first to the last of the consecutive polls that show it,
    so one in a single poll lasts 0 s.
    """
    allowed = RESTARTING if kind is Kind.REDUNDANCY else 0

    def is_bad(point: tuple[float, int]) -> bool:
        return point[1] > allowed

    known = [(at, level) for at, level in levels if level is not None]
    counted = list(dropwhile(is_bad, known)) if window.only_new else known
    runs = [list(points) for bad, points in groupby(counted, key=is_bad) if bad]
    most = max((level for at, level in counted if at >= window.since), default=0)
    return Indicator(
        kind,
        subject,
        symptom=f"{what} (up to {most})",
        seconds=window.seconds([(run[0][0], run[-1][0]) for run in runs]),
        streak=len(list(takewhile(is_bad, reversed(counted)))),
        unknown=_describe_unread([at for at, _ in known], window),
    )


def _describe_unread(times: Sequence[float], window: Window) -> str:
    within = [window.since, *(at for at in times if at > window.since), window.until]
    longest = max(later - at for at, later in pairwise(within))
    is_stale = not times or window.until - times[-1] > MAX_AGE_S
    # In the middle, allow for a sample to expire, and for the liveness of a lost node to catch up with that.
    if is_stale or longest > 2 * MAX_AGE_S:
        return f"not read in all regions for {longest:.0f} s"
    return ""
