"""Verify packet loss between pods, at random and on single ECMP paths (NET-POD-015)."""

from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial

from meshproof import Finding, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.reachability.localization import Cells, Place, count_cells, localize, localize_connections
from meshproof.analysis.reachability.node_pairs import group_by_regions, in_underlay, path_layer, unanswered
from meshproof.model.facts import HeartbeatSample, IdleConnections, LossSample, NodePair, PacketLoss
from meshproof.model.facts.quality import HEARTBEAT_INTERVAL_S
from meshproof.model.formatting import pluralize, qualify_name
from meshproof.model.plan import Encapsulation
from meshproof.model.statistics import upper_bound

CONFIDENCE = 0.99
ECMP_PATHS = 16

_Link = frozenset[tuple[str, str]]
_Localizer = Callable[[Cells, float], list[Place]]
_KINDS: tuple[tuple[str, Callable[[LossSample], tuple[int, int]], int, _Localizer, str], ...] = (
    (
        "TCP segments",
        lambda each: (each.lost_segments, each.segments),
        1,
        localize,
        "a faulty or saturated link, a policer, or a filter that drops at random",
    ),
    (
        "TCP handshakes",
        lambda each: (each.delayed, each.delivered),
        2,
        localize_connections,
        "loss on the return path, a full conntrack table, or a limit on new connections",
    ),
    (
        "UDP echoes",
        lambda each: (each.lost_datagrams, each.datagrams) if each.lost_datagrams < each.datagrams else (0, 0),
        2,
        partial(localize, directed=False),
        "a policer or filter for UDP, which also affects DNS",
    ),
)
"""What was lost, its (losses, trials) in a sample, the packets of a trial, its localization, and the likely cause."""


@requirement("NET-POD-015")
def test_loss_within_budget(plan: Plan, loss: PacketLoss, idle: IdleConnections) -> Verdict:
    """Verify that no node, link, direction or ECMP path loses significantly more than the budget (NET-POD-015)."""
    budget = plan.budgets.loss
    samples = [sample for sample in loss.samples if sample.delivered and not sample.pair.on_host]
    flows, stuck, delayed = (Counter[_Link]() for _ in range(3))
    for sample in samples:
        flows[_ends(sample.pair)] += sample.flows
        stuck[_ends(sample.pair)] += len(sample.stuck)
        delayed[_ends(sample.pair)] += sample.delayed
    # Random loss delays far more flows than it stops. A bad ECMP path also accounts for the other losses of its link.
    explained = {link for link, count in stuck.items() if count > max(1, delayed[link])}
    violations, warnings = _check_heartbeats(idle.heartbeats)
    hosts = count_cells((each.pair, len(each.stuck), each.flows) for each in loss.samples if each.pair.on_host)
    for place in localize({sample.pair: (_ends(sample.pair) in explained, 1) for sample in samples}, directed=False):
        links, pairs = set(map(_ends, place.pairs)), set(place.pairs)
        example = next(sample for sample in samples if sample.pair in pairs and sample.stuck)
        violations.append(
            Finding(
                place.name,
                "every flow to be delivered",
                f"{sum(stuck[ends] for ends in links)} of {sum(flows[ends] for ends in links)} flows kept failing, "
                f"such as from {example.pair.source[1]} port {example.stuck[0]} to {example.pair.target[1]}",
                "one member of an ECMP group or link aggregation drops its flows",
                path_layer(in_underlay(place, hosts, 0)),
            )
        )
    interrupted = {pair.regions for pair in _confirmed_blackouts(idle.heartbeats)}
    explained |= {_ends(each.pair) for each in loss.samples if each.pair.regions in interrupted}
    for what, count, packets, find_places, cause in _KINDS:
        cells = count_cells((sample.pair, *count(sample)) for sample in loss.samples)
        # One-way loss comes first, and also accounts for the round trips of both directions.
        pods = {pair: cell for pair, cell in _pods(cells).items() if _ends(pair) not in explained}
        for place in find_places(pods, packets * budget):
            observed = f"{place.failures / place.trials:.1%} of {what} lost ({place.failures} of {place.trials})"
            layer = path_layer(in_underlay(place, cells, packets * budget))
            violations.append(Finding(place.name, f"at most {budget:.2%} in each direction", observed, cause, layer))
            explained.update(map(_ends, place.pairs))
    segments = _pods(count_cells((sample.pair, sample.lost_segments, sample.segments) for sample in loss.samples))
    delivered = _pods(count_cells((sample.pair, sample.delivered, sample.flows) for sample in loss.samples))
    gaps = gap_findings([*loss.gaps, *(gap for gap in idle.gaps if "heartbeat" in gap.parts)])
    gaps += unanswered(plan, {pair: cell[0] > 0 for pair, cell in delivered.items()}, "no TCP flow was delivered")
    # A flow that the kernel moves to another path is only delayed by a dead one.
    moved = {each.pair: (not each.held and each.delayed > 0, 1) for each in samples}
    has_outer_port = plan.encapsulation not in (Encapsulation.NONE, Encapsulation.IPIP)
    gaps += [
        Finding(place.name, "flows that keep their path", "flows were delayed, and Linux before 5.18 then moves them")
        for place in localize(moved if has_outer_port else {})
    ]
    fewest = min(flows.values(), default=0)
    figures = []
    for name, counts in group_by_regions(segments.items()).items():
        lost, sent = map(sum, zip(*counts, strict=True))
        figures.append(f"{name}: {lost} of {sent} lost, below {upper_bound(lost, sent, CONFIDENCE):.2%}")
        if lost > budget * sent and not violations:
            gaps.append(Finding(name, "a significant result", f"{lost} of {sent} segments lost, close to the budget"))
    return conclude(
        expected=f"no node, link, direction or path loses more than {budget:.2%} of the packets between pods",
        examined=len(segments),
        what="node pairs",
        measured=f"at {CONFIDENCE:.0%} confidence, {'; '.join(figures)}; at least {fewest} flows per link, "
        f"which find one bad path in {ECMP_PATHS} with a probability of {1 - (1 - 1 / ECMP_PATHS) ** fewest:.1%}",
        violations=violations,
        gaps=gaps,
        warnings=warnings,
    )


def _ends(pair: NodePair) -> _Link:
    return frozenset((pair.source, pair.target))


def _pods(cells: Cells) -> Cells:
    return {pair: cell for pair, cell in cells.items() if not pair.on_host}


def _confirmed_blackouts(samples: Sequence[HeartbeatSample]) -> set[NodePair]:
    """Return the pairs with a blackout that the agent at the other end confirms with one of its own."""
    seen = {each.pair for each in samples if each.blackouts}
    return {pair for pair in seen if NodePair(pair.target, pair.source) in seen}


def _check_heartbeats(samples: Sequence[HeartbeatSample]) -> tuple[list[Finding], list[str]]:
    """Return (violations, warnings). A blackout that only one end saw is a warning."""
    answered = {each.pair: each for each in samples if each.answered}
    confirmed = _confirmed_blackouts(samples)
    violations = [
        Finding(
            place.name,
            "no blackout during the run",
            _describe_blackouts(max((answered[pair] for pair in place.pairs), key=lambda each: len(each.blackouts))),
            "a flapping route or link, a tunnel that is rekeyed, or a filter that is reloaded",
        )
        for place in localize({pair: (pair in confirmed, 1) for pair in answered}, directed=False)
    ]
    warnings = [
        f"{qualify_name(pair.source)} -> {qualify_name(pair.target)}: {_describe_blackouts(each)}, seen by one end"
        for pair, each in answered.items()
        if each.blackouts and pair not in confirmed
    ]
    if silent := len(samples) - len(answered):
        warnings.append(f"no heartbeat on {pluralize(silent, 'node pair')}: no ICMP echo was answered")
    return violations, warnings


def _describe_blackouts(sample: HeartbeatSample) -> str:
    longest = max(lost for _, lost in sample.blackouts) * HEARTBEAT_INTERVAL_S
    first = datetime.fromtimestamp(sample.blackouts[0][0], UTC)
    return (
        f"{pluralize(len(sample.blackouts), 'blackout')} of up to {longest:.1f} s in "
        f"{sample.sent * HEARTBEAT_INTERVAL_S:.0f} s of heartbeat, the first at {first:%H:%M:%S} UTC"
    )
