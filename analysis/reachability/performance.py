"""Judge inter-region pod latency and throughput against the node-to-node baseline (NET-POD-012, NET-POD-013)."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import PathQuality, RegionPairQuality
from analysis.facts.findings import gap_findings


def judge_round_trips(plan: Plan, quality: PathQuality) -> Verdict:
    """NET-POD-012: the median round trip between pods of two regions is hardly above that between their nodes."""
    budget = plan.budgets.rtt_overhead
    violations: list[Finding] = []
    gaps = gap_findings(quality.gaps) + _unmeasured(plan, quality.pairs)
    overheads: list[timedelta] = []
    for pair in quality.pairs:
        if pair.pod_rtt is None or pair.node_rtt is None:
            gaps.append(Finding(_pair(pair), "round trips of pods and nodes", pair.detail or "not measured"))
            continue
        overhead = timedelta(seconds=pair.pod_rtt - pair.node_rtt)
        overheads.append(overhead)
        if overhead > budget:
            violations.append(
                Finding(
                    _pair(pair),
                    f"at most {_ms(budget)} above the node-to-node time of {_ms(pair.node_rtt)}",
                    f"{_ms(pair.pod_rtt)} between pods, {_ms(overhead)} above, medians of {pair.samples} echoes",
                    "packets take a detour, or a node on the way is overloaded",
                )
            )
    return conclude(
        expected=f"round trips between pods of two regions take at most {_ms(budget)} more than those of their nodes",
        examined=len(overheads),
        measured=f"at most {_ms(max([timedelta(0), *overheads]))} above nodes, of {_ms(budget)} allowed",
        what="directions between regions",
        violations=violations,
        gaps=gaps,
    )


def judge_throughput(plan: Plan, quality: PathQuality) -> Verdict:
    """NET-POD-013: pods of two regions get the planned share of the throughput between their nodes."""
    share = plan.budgets.throughput_ratio
    violations: list[Finding] = []
    gaps = gap_findings(quality.gaps) + _unmeasured(plan, quality.pairs)
    shares: list[float] = []
    for pair in quality.pairs:
        if pair.pod_throughput is None or not pair.node_throughput:
            gaps.append(Finding(_pair(pair), "throughput of pods and nodes", pair.detail or "not measured"))
            continue
        reached = pair.pod_throughput / pair.node_throughput
        shares.append(reached)
        if reached < share:
            violations.append(
                Finding(
                    _pair(pair),
                    f"at least {share:.0%} of the {_mb(pair.node_throughput)} between nodes",
                    f"{_mb(pair.pod_throughput)}, {reached:.0%}",
                    "encapsulation without offload, an MTU that fragments, or a shaped tunnel device",
                )
            )
    return conclude(
        expected=f"pods of two regions get at least {share:.0%} of the throughput between their nodes",
        examined=len(shares),
        measured=f"at least {min(shares, default=0):.0%} of what nodes get, with {share:.0%} required",
        what="directions between regions",
        violations=violations,
        gaps=gaps,
    )


def _pair(pair: RegionPairQuality) -> str:
    return f"{pair.source_region} -> {pair.target_region}"


def _unmeasured(plan: Plan, pairs: Iterable[RegionPairQuality]) -> list[Finding]:
    measured = {(pair.source_region, pair.target_region) for pair in pairs}
    return [
        Finding(f"{a.name} -> {b.name}", "to be measured", "it was not")
        for a, b in plan.ordered_pairs()
        if (a.name, b.name) not in measured
    ]


def _ms(time: float | timedelta) -> str:
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    return f"{seconds * 1000:.2f} ms".replace(".00 ", " ")


def _mb(bytes_per_second: float) -> str:
    return f"{bytes_per_second / 1e6:.3g} MB/s"
