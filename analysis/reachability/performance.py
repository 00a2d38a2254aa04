"""Judge inter-region pod latency and throughput against the node-to-node baseline (NET-POD-012, NET-POD-013)."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import PathPerformance, RegionPairPerformance
from analysis.facts.findings import gap_findings


def judge_rtt_overhead(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify that the median pod RTT exceeds the node RTT by at most the budget (NET-POD-012)."""
    budget = plan.budgets.rtt_overhead
    violations: list[Finding] = []
    gaps = gap_findings(performance.gaps) + _unmeasured(plan, performance.pairs)
    overheads: list[timedelta] = []
    for pair in performance.pairs:
        if pair.pod_rtt is None or pair.node_rtt is None:
            gaps.append(Finding(_subject(pair), "pod and node RTT", pair.detail or "not measured"))
            continue
        overhead = timedelta(seconds=pair.pod_rtt - pair.node_rtt)
        overheads.append(overhead)
        if overhead > budget:
            violations.append(
                Finding(
                    _subject(pair),
                    f"at most {_ms(budget)} above the node RTT of {_ms(pair.node_rtt)}",
                    f"pod RTT {_ms(pair.pod_rtt)}, overhead {_ms(overhead)} (medians of {pair.samples} probes)",
                    "pod traffic takes a longer path, or a node on the path is overloaded",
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


def judge_throughput(plan: Plan, performance: PathPerformance) -> Verdict:
    """Verify that pod throughput reaches the planned fraction of node throughput (NET-POD-013)."""
    min_ratio = plan.budgets.throughput_ratio
    violations: list[Finding] = []
    gaps = gap_findings(performance.gaps) + _unmeasured(plan, performance.pairs)
    ratios: list[float] = []
    for pair in performance.pairs:
        if pair.pod_throughput is None or not pair.node_throughput:
            gaps.append(Finding(_subject(pair), "pod and node throughput", pair.detail or "not measured"))
            continue
        ratio = pair.pod_throughput / pair.node_throughput
        ratios.append(ratio)
        if ratio < min_ratio:
            violations.append(
                Finding(
                    _subject(pair),
                    f"at least {min_ratio:.0%} of the {_mb(pair.node_throughput)} between nodes",
                    f"{_mb(pair.pod_throughput)}, {ratio:.0%} of node throughput",
                    "encapsulation without offload, fragmentation, or traffic shaping on the tunnel device",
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


def _subject(pair: RegionPairPerformance) -> str:
    return f"{pair.source_region} -> {pair.target_region}"


def _unmeasured(plan: Plan, pairs: Iterable[RegionPairPerformance]) -> list[Finding]:
    measured = {(pair.source_region, pair.target_region) for pair in pairs}
    return [
        Finding(f"{a.name} -> {b.name}", "a measurement", "not measured")
        for a, b in plan.ordered_pairs()
        if (a.name, b.name) not in measured
    ]


def _ms(time: float | timedelta) -> str:
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    return f"{seconds * 1000:.2f} ms".replace(".00 ", " ")


def _mb(bytes_per_second: float) -> str:
    return f"{bytes_per_second / 1e6:.3g} MB/s"
