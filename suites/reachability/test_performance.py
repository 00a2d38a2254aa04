"""Verify pod latency, jitter and throughput against the node-to-node baseline, the budgets and other node pairs."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from statistics import median

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.reachability.integrity import (
    Rewrite,
    corrupting_places,
    describe_compared,
    rewrite_remarks,
    rewrites,
    window_limit,
)
from meshproof.analysis.reachability.localization import Place, localize
from meshproof.analysis.reachability.performance import (
    RTT_SPREAD_RATIO,
    group_by_regions,
    in_underlay,
    path_layer,
    rtt_limits,
    throughput_limits,
    to_microseconds,
    unanswered,
    unmeasured_regions,
)
from meshproof.model.facts import (
    NodePair,
    PathPerformance,
    RegionPairPerformance,
    RttSample,
    ThroughputSample,
)
from meshproof.model.formatting import format_list, missing_pair_gaps, pluralize
from meshproof.model.layer import Layer
from meshproof.model.plan import Budgets
from meshproof.model.statistics import percentile

_RECEIVER_LIMITED = "the receiving probe pod did not read fast enough; its node may be short of CPU"


@requirement("NET-POD-012")
def test_latency_overhead_within_budget(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify that the lowest pod RTT exceeds the 90th percentile of node RTT by at most the budget (NET-POD-012)."""
    budget = plan.budgets.rtt_overhead
    violations: list[Finding] = []
    gaps = gap_findings(performance.gaps, "pairs") + _unmeasured(plan, performance.pairs)
    overheads: list[timedelta] = []
    for pair in performance.pairs:
        if pair.rtt_overhead is None or pair.pod_rtt is None or pair.node_rtt is None:
            gaps.append(Finding(_subject(pair), "pod and node RTT", pair.detail or "not measured"))
            continue
        overhead = timedelta(seconds=pair.rtt_overhead)
        overheads.append(overhead)
        if overhead > budget:
            violations.append(
                Finding(
                    _subject(pair),
                    f"at most {_ms(budget)} above the node RTT of {_ms(pair.node_rtt)}",
                    f"pod RTT {_ms(pair.pod_rtt)}, overhead {_ms(overhead)} in the fastest of {pair.samples} probes",
                    cause="pod traffic takes a longer path, or a node on the path is overloaded",
                    advisory=not plan.budgets.declares("rtt_overhead"),
                )
            )
    return conclude(
        expected=f"inter-region pod latency exceeds node latency by at most {_ms(budget)}",
        examined=len(overheads),
        measured=f"highest RTT overhead {_ms(max([timedelta(0), *overheads]))}, budget {_ms(budget)}",
        what="ordered region pairs",
        violations=violations,
        gaps=gaps,
    )


@requirement("NET-POD-013")
def test_throughput_ratio_within_budget(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify that pod throughput reaches the planned fraction of node throughput (NET-POD-013)."""
    min_ratio = plan.budgets.throughput_ratio
    violations: list[Finding] = []
    gaps = gap_findings(performance.gaps, "pairs", "throughput ratio") + _unmeasured(plan, performance.pairs)
    ratios: list[float] = []
    for pair in performance.pairs:
        if pair.pod_throughput is None or not pair.node_throughput:
            gaps.append(Finding(_subject(pair), "pod and node throughput", pair.detail or "not measured"))
            continue
        ratio = pair.pod_throughput / pair.node_throughput
        ratios.append(ratio)
        if ratio < min_ratio <= (pair.pod_ceiling or 0) / pair.node_throughput:
            gaps.append(Finding(_subject(pair), "pod throughput", _RECEIVER_LIMITED))
        elif ratio < min_ratio:
            violations.append(
                Finding(
                    _subject(pair),
                    f"at least {min_ratio:.0%} of the {_mb(pair.node_throughput)} between nodes",
                    f"{_mb(pair.pod_throughput)}, {ratio:.0%} of node throughput",
                    cause="encapsulation without offload, fragmentation, or traffic shaping on the tunnel device",
                    advisory=not plan.budgets.declares("throughput_ratio"),
                )
            )
    return conclude(
        expected=f"inter-region pod throughput is at least {min_ratio:.0%} of node throughput",
        examined=len(ratios),
        measured=f"at least {min(ratios, default=0):.0%} of node throughput, {min_ratio:.0%} required",
        what="ordered region pairs",
        violations=violations,
        gaps=gaps,
    )


@requirement("NET-POD-017")
def test_latency_within_budget_and_like_peers(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify that the 99th percentile of the RTT is within budget, and that no node pair is slow (NET-POD-017).

    Each node pair's median RTT is compared with that of the other pairs between the same regions.
    """
    budgets, samples = plan.budgets, _with_rtts(performance)
    over_budget = _slow_places(
        performance,
        limit=lambda sample: to_microseconds(budgets.rtt),
        share=0.01,
        expected=f"p99 at most {_ms(budgets.rtt)}",
        cause="a longer route, or queuing",
        advisory=not budgets.declares("rtt"),
    )
    limits = rtt_limits(budgets, samples)
    over_peers = _slow_places(
        performance,
        limit=lambda sample: limits.get(sample.pair.regions, to_microseconds(budgets.rtt)),
        share=0.5,
        expected=f"a median within {_ms(budgets.rtt_spread)} or {RTT_SPREAD_RATIO:.0%} of other pairs "
        "of the same regions",
        cause="a detour, or a queue on that node or link",
        advisory=not budgets.declares("rtt_spread"),
    )
    # One delay can exceed both limits, and is reported for the one that fails the gate.
    violations = (over_budget or over_peers) if budgets.declares("rtt") else (over_peers or over_budget)
    by_regions = group_by_regions((sample.pair, rtt) for sample in samples for rtt in sample.microseconds)
    return conclude(
        expected=f"pod RTT has a p99 at most {_ms(budgets.rtt)}, and no node pair is slower than its peers",
        examined=len(samples),
        what="node pairs",
        measured="; ".join(f"{name}: {_percentiles(rtts)}" for name, rtts in by_regions.items()),
        violations=violations,
        gaps=_rtt_gaps(plan, performance),
    )


@requirement("NET-POD-018")
def test_jitter_within_budget(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify the 90th percentile of the delay variation, which is the RTT minus the pair's minimum (NET-POD-018)."""
    budget, samples = plan.budgets.jitter, _with_rtts(performance)
    expected = f"90% of the round trips within {_ms(budget)} of the fastest"
    variations = group_by_regions(
        (sample.pair, rtt - fastest)
        for sample in samples
        for fastest in [min(sample.microseconds)]
        for rtt in sample.microseconds
    )
    return conclude(
        expected=f"each node pair has {expected}",
        examined=len(samples),
        what="node pairs",
        measured="; ".join(
            f"{name}: p90 {_ms(percentile(values, 90) / 1e6)} of {len(values)}" for name, values in variations.items()
        ),
        violations=_slow_places(
            performance,
            limit=lambda sample: min(sample.microseconds) + to_microseconds(budget),
            share=0.1,
            expected=expected,
            cause="a queue that fills and drains, or parallel paths of different length",
            advisory=not plan.budgets.declares("jitter"),
        ),
        gaps=_rtt_gaps(plan, performance),
    )


@requirement("NET-POD-019")
def test_throughput_of_every_node(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify that transfers between all node pairs arrive intact and are fast enough (NET-POD-019).

    Throughput is compared with the budget and, across regions, with that of other node pairs of the same regions.
    """
    budgets = plan.budgets
    samples = {sample.pair: sample for sample in performance.transfers if not sample.pair.on_host}
    limits = throughput_limits(budgets, samples.values())
    slow, undecided = _pairs_below_limit(samples, limits)
    not_fast = slow | undecided
    fast = [sample for pair, sample in samples.items() if pair not in not_fast]
    slow_places = localize({pair: (pair in slow, 1) for pair in samples if pair not in undecided})
    return conclude(
        expected=f"each node pair carries at least {budgets.throughput_mbps} Mbit/s, and "
        f"{budgets.peer_throughput_ratio:.0%} of the median of its peers, unchanged",
        examined=len(samples),
        what="node pairs",
        measured=_describe_transfers(performance, samples),
        violations=[
            *corrupting_places(performance.payloads),
            *_throughput_findings(budgets, performance, slow_places, limits, _harmless_rewrites(fast)),
        ],
        remarks=list(rewrite_remarks(fast)),
        gaps=[
            *gap_findings(performance.gaps, "throughput"),
            *_undecided_places(samples, undecided, limits),
            *unmeasured_regions(plan, samples),
        ],
    )


def _pairs_below_limit(
    samples: Mapping[NodePair, ThroughputSample], limits: Mapping[NodePair, float]
) -> tuple[set[NodePair], set[NodePair]]:
    """Return the node pairs below their throughput limit: (those with a provably slow path, the undecided ones)."""
    slow: set[NodePair] = set()
    undecided: set[NodePair] = set()
    for pair, sample in samples.items():
        is_repeatedly_slow = sample.ceiling < limits[pair] and sample.transfers > 1
        if is_repeatedly_slow or window_limit(sample) < limits[pair]:
            slow.add(pair)
        elif sample.proven < limits[pair]:
            undecided.add(pair)
    return slow, undecided


def _describe_transfers(performance: PathPerformance, samples: Mapping[NodePair, ThroughputSample]) -> str:
    rates = group_by_regions((pair, sample.proven) for pair, sample in samples.items())
    figures = "; ".join(
        f"{name}: lowest {_mbit(min(values))}, median {_mbit(median(values))} of {len(values)}"
        for name, values in rates.items()
    )
    compared = sum(payload.compared for payload in performance.payloads if not payload.pair.on_host)
    return "delivered over a round trip or more, " + figures + describe_compared(compared)


def _harmless_rewrites(fast: Iterable[ThroughputSample]) -> set[Rewrite]:
    return {rewrite for sample in fast for rewrite in rewrites(sample)}


def _undecided_places(
    samples: Mapping[NodePair, ThroughputSample], undecided: set[NodePair], limits: Mapping[NodePair, float]
) -> Iterator[Finding]:
    for place in localize({pair: (pair in undecided, 1) for pair in samples}):
        observed = "slow, but not shown to be the path"
        if all(samples[pair].steady >= limits[pair] for pair in place.pairs):
            observed = "no transfer reached its limit, but TCP slow start may be the reason"
        yield Finding(place.name, "throughput", observed)


def _throughput_findings(
    budgets: Budgets,
    performance: PathPerformance,
    places: Iterable[Place],
    limits: Mapping[NodePair, float],
    harmless: set[Rewrite],
) -> Iterator[Finding]:
    """Yield a finding for each of `places`, the nodes or links whose pod throughput is below `limits`.

    The fault is attributed to the underlay if transfers between the hosts are slow too. The packet header rewrites in
    `harmless` are not named as a cause.
    """
    samples = {sample.pair: sample for sample in performance.transfers}
    hosts = {
        replace(transfer.pair, on_host=False): transfer for transfer in performance.transfers if transfer.pair.on_host
    }
    for place in places:
        found = [samples[pair] for pair in place.pairs]
        underlay = any(hosts[pair].ceiling < limits[pair] for pair in place.pairs if pair in hosts)
        cause, is_black_hole = _explain_low_throughput(found, limits, harmless)
        yield Finding(
            place.name,
            f"at least {_mbit(min(limits[pair] for pair in place.pairs))}",
            _describe_throughput(found),
            cause=cause,
            layer=Layer.MTU if is_black_hole else path_layer(underlay),
            advisory=_is_only_below_peers(budgets, found) and not budgets.declares("peer_throughput_ratio"),
        )


def _explain_low_throughput(
    found: Sequence[ThroughputSample], limits: Mapping[NodePair, float], harmless: set[Rewrite]
) -> tuple[str, bool]:
    """Return the likely cause of the low throughput in these samples, and whether it is an MTU black hole."""
    if any(window_limit(sample) < limits[sample.pair] for sample in found):
        return f"the path {Rewrite.WINDOW_SCALE.value}, which limits the data in flight", False
    if all(sample.stalled for sample in found):
        return "full-size TCP segments are dropped", True
    return _describe_slow_path(found, harmless), False


def _describe_throughput(found: Sequence[ThroughputSample]) -> str:
    rate = median(min(sample.rate, window_limit(sample)) for sample in found)
    transfers = min(sample.transfers for sample in found)
    return f"{_mbit(rate)} on {pluralize(len(found), 'node pair')} (best of {transfers} transfers each)"


def _is_only_below_peers(budgets: Budgets, found: Sequence[ThroughputSample]) -> bool:
    """Return whether all these slow transfers could meet the throughput budget, and only lag behind other pairs.

    Being slower than other node pairs may be harmless, because node sizes differ in bandwidth.
    """
    return all(min(sample.ceiling, window_limit(sample)) >= budgets.throughput for sample in found)


def _count_over(rtts: Sequence[int], limit: float) -> int:
    return sum(rtt > limit for rtt in rtts)


def _slow_places(
    performance: PathPerformance,
    limit: Callable[[RttSample], float],
    share: float,
    expected: str,
    cause: str,
    *,
    advisory: bool,
) -> list[Finding]:
    """Return a finding for each node or link where significantly more than `share` of pod RTTs exceed `limit`."""
    samples = {sample.pair: sample for sample in performance.rtts if sample.microseconds}
    cells = {
        pair: (_count_over(sample.microseconds, limit(sample)), len(sample.microseconds))
        for pair, sample in samples.items()
    }
    findings = []
    for place in localize({pair: cell for pair, cell in cells.items() if not pair.on_host}, share, directed=False):
        rtts = [rtt for pair in place.pairs for rtt in samples[pair].microseconds]
        observed = f"{place.failures} of {place.trials} round trips over the limit; {_percentiles(rtts)}"
        layer = path_layer(in_underlay(place, cells, share))
        findings.append(Finding(place.name, expected, observed, cause=cause, layer=layer, advisory=advisory))
    return findings


def _with_rtts(performance: PathPerformance) -> list[RttSample]:
    return [sample for sample in performance.rtts if sample.microseconds and not sample.pair.on_host]


def _rtt_gaps(plan: Plan, performance: PathPerformance) -> list[Finding]:
    answered = {sample.pair: bool(sample.microseconds) for sample in performance.rtts if not sample.pair.on_host}
    return gap_findings(performance.gaps, "latency") + unanswered(plan, answered, "no TCP handshake completed")


def _percentiles(microseconds: Sequence[float]) -> str:
    values = ", ".join(f"p{rank} {_ms(percentile(microseconds, rank) / 1e6)}" for rank in (50, 99))
    return f"{values} of {len(microseconds)}"


def _mbit(bytes_per_second: float) -> str:
    return f"{bytes_per_second * 8 / 1e6:.{0 if bytes_per_second > 1e6 else 2}f} Mbit/s"


def _subject(pair: RegionPairPerformance) -> str:
    return PathRef(RegionRef(pair.source_region), RegionRef(pair.target_region))


def _unmeasured(plan: Plan, pairs: Iterable[RegionPairPerformance]) -> list[Finding]:
    measured = {(pair.source_region, pair.target_region) for pair in pairs}
    return missing_pair_gaps(plan, measured, "a measurement", "not measured")


def _ms(time: float | timedelta) -> str:
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    return f"{seconds * 1000:.2f} ms".replace(".00 ", " ")


def _mb(bytes_per_second: float) -> str:
    return f"{bytes_per_second / 1e6:.3g} MB/s"


def _describe_slow_path(samples: Iterable[ThroughputSample], harmless: set[Rewrite]) -> str:
    """Return the likely cause of the low throughput in `samples`.

    It names the packet header rewrites that all samples show, except the `harmless` ones, which fast paths show too.
    """
    common = set(Rewrite).intersection(*map(rewrites, samples)) - harmless
    suspects = [rewrite.value for rewrite in Rewrite if rewrite in common]
    cause = "traffic shaping, a saturated link or packet loss"
    if suspects:
        cause += f"; unlike faster ones, this path {format_list(suspects)}"
    return cause
