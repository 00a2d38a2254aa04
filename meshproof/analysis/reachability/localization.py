"""Name the fewest nodes, links, directions or Service replicas that explain a set of failed probes.

The patterns are those of Pingmesh (Guo et al., SIGCOMM 2015): a row or a column is a node, a block is a pair of
regions. Minimum set cover is NP-hard, so places are chosen greedily.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from meshproof.model.advice import NextCheck
from meshproof.model.facts import NodePair, SampleKind, ServiceSample
from meshproof.model.formatting import grouped, qualify_name
from meshproof.model.plan import Plan
from meshproof.model.statistics import binomial_tail, upper_bound
from meshproof.model.subjects import LinkRef, ObjectRef, PathRef, RegionRef, locate, towards
from meshproof.model.verdict import Finding

SIGNIFICANCE = 0.001
"""The probability that a matrix within its limit yields any place. It is divided among the candidates (Bonferroni)."""

MIN_HIT_RATIO = 0.7
"""The share of a place's cells that must fail. It is below 1 because a sample can miss an intermittent fault."""

Cells = Mapping[NodePair, tuple[int, int]]
"""(failures, trials) by node pair."""

_CONFIDENCE = 0.95


@dataclass(frozen=True)
class Place:
    """A node ("NODE"), direction ("A -> B") or link ("A <-> B") that explains failed probes.

    A and B are nodes or regions. `localize` returns places in order, and counts each node pair for the first only.

    Attributes:
        pairs: the failing node pairs that this place explains, and no earlier place does.
        failures: the failed probes of all its node pairs that no earlier place explains, out of `trials`.
    """

    name: str
    pairs: tuple[NodePair, ...]
    failures: int
    trials: int


def count_cells(counts: Iterable[tuple[NodePair, int, int]]) -> Cells:
    """Sum (node pair, failures, trials) into (failures, trials) by node pair. Pairs without a trial are left out."""
    cells: dict[NodePair, tuple[int, int]] = {}
    for pair, failures, trials in counts:
        if trials:
            before = cells.get(pair, (0, 0))
            cells[pair] = before[0] + failures, before[1] + trials
    return cells


def localize(cells: Cells, limit: float = 0.0, *, directed: bool = True) -> list[Place]:
    """Return the nodes, links and directions whose failure rate significantly exceeds `limit`.

    The place that explains the most failing pairs comes first.

    Args:
        cells: (failures, trials) by node pair. Unobserved pairs count neither for nor against a place.
        limit: the tolerated rate. With 0 and `directed`, every failure is explained.
        directed: False for round trips, which do not show the direction of a fault.
    """
    failing = {pair for pair, (failures, trials) in cells.items() if failures > limit * trials}
    if not failing:
        return []
    members: defaultdict[tuple[int, str], list[NodePair]] = defaultdict(list)
    for pair in cells:
        for rank, name in enumerate(_places(pair, directed=directed)):
            if name:
                members[rank // 2, name].append(pair)
    unexplained = set(failing)

    def cost(key: tuple[int, str]) -> int:
        return sum((pair not in failing) - (pair in unexplained) for pair in members[key])

    queue = sorted(
        (cost(key), len(pairs), key)
        for key, pairs in members.items()
        if key[0] == 0 or sum(pair in failing for pair in pairs) >= MIN_HIT_RATIO * len(pairs)
    )
    places = []
    while queue and unexplained:
        queued, size, key = heapq.heappop(queue)
        if (current := cost(key)) > queued:
            heapq.heappush(queue, (current, size, key))
            continue
        remaining = [cells[pair] for pair in members[key] if pair in unexplained or pair not in failing]
        failures, trials = sum(cell[0] for cell in remaining), sum(cell[1] for cell in remaining)
        if current < 0 and binomial_tail(failures, trials, limit) < SIGNIFICANCE / len(members):
            places.append(Place(key[1], tuple(pair for pair in members[key] if pair in unexplained), failures, trials))
            unexplained.difference_update(members[key])
    return places


def localize_connections(cells: Cells, limit: float = 0.0) -> list[Place]:
    """Return the nodes, links and directions that explain failed connections, which may fail from one end only.

    That happens with NAT or a stateful firewall. Links and nodes come first. A direction, from the client to the
    server, explains what fails in only that direction.
    """
    places = localize(cells, limit, directed=False)
    explained = {pair for place in places for pair in place.pairs}
    return places + localize({pair: cell for pair, cell in cells.items() if pair not in explained}, limit)


def _places(pair: NodePair, *, directed: bool) -> Iterator[str]:
    """Yield the names of the nodes, links and directions that could explain a node pair's failures.

    The most specific come first. Each level of detail yields exactly two strings, such as the source node and the
    target node, padded with "" where no name applies. Without `directed`, one-way paths are not named.
    """
    source, target = qualify_name(pair.source), qualify_name(pair.target)
    here, there = map(RegionRef, pair.regions)
    remote = here != there

    def link(a: str, b: str) -> str:
        return LinkRef(min(a, b), max(a, b))

    def one_way(a: str, b: str, when: bool = True) -> str:
        return PathRef(a, b) if directed and when else ""

    yield from (one_way(source, target) or link(source, target), "")
    yield from (link(source, target) if directed else "", "")
    yield from (one_way(source, "any node"), one_way("any node", target))
    yield from (source, target if target != source else "")
    yield from (one_way(source, there), one_way(here, target))
    yield from (LinkRef(source, there), LinkRef(target, here)) if remote else ("", "")
    yield from (one_way(here, there, remote), "")
    yield from (link(here, there) if remote else "within " + here, "")
    yield from (one_way(here, "other regions", remote), one_way("other regions", there, remote))
    yield from (here + " <-> other regions", there + " <-> other regions") if remote else ("", "")


def check_samples(plan: Plan, samples: Iterable[ServiceSample]) -> tuple[list[Finding], list[str]]:
    """Return (violations, remarks) for sampled Service and DNS requests that fail more than the loss budget allows.

    A violation names the target if it fails for all its clients, and otherwise the client node. If no request of a kind
    got a response in a region, from any node or replica, there is no positive control, and they cause only a remark.
    """
    limit = 2 * plan.budgets.loss  # a request and its response
    groups = grouped(((sample.source[0], sample.kind, sample.zone), sample) for sample in samples)
    violations: list[Finding] = []
    remarks: list[str] = []
    broken_servers: set[str] = set()
    for (region, kind, zone), group in sorted(groups.items(), key=lambda pair: pair[0][1] is not SampleKind.SERVER):
        if all(sample.failures - sample.delayed == sample.trials for sample in group):
            remarks.append(f"{region}: no positive control, so the nodes were not compared: {_describe(group[0])}")
            continue
        failing = [
            sample
            for sample in group
            if len(sample.rounds) > 1
            and all(failures for failures, _ in sample.rounds)
            and binomial_tail(sample.failures, sample.trials, limit) < SIGNIFICANCE
        ]
        remarks += (
            f"{qualify_name(sample.source)}: {_describe(sample)}"
            for sample in group
            if sample.failures and sample not in failing
        )
        for target in dict.fromkeys(sample.target for sample in failing):
            clients, expected = (
                [sample for sample in failing if sample.target == target],
                f"at most {limit:.2%} failures",
            )
            if len(clients) == sum(sample.target == target for sample in group) > 1:
                cause = "that server, or one of its backends, is faulty or cannot reach its upstream"
                advice = NextCheck("Read the logs of the pods behind this address, and check their nodes' filters.")
                subject = _to_zone(ObjectRef(region, target), zone)
                observed = _describe(clients[0], target="it")
                violations.append(Finding(subject, expected, observed, cause=cause, advice=advice))
                broken_servers |= {region} if kind is SampleKind.SERVER else set()
            elif kind is not SampleKind.RESOLVER or region not in broken_servers:  # the Service leads to that server
                cause = "a filter, packet loss or stale Service rules on this node"
                advice = NextCheck("Check the node's filters and Service rules (`nft list ruleset`, `iptables-save`).")
                for sample in clients:
                    node = _to_zone(qualify_name(sample.source), zone)
                    violations.append(Finding(node, expected, _describe(sample), cause=cause, advice=advice))
    return violations, remarks


def _to_zone(client: str, zone: str) -> str:
    return towards(client, zone) if zone else client


def regions_with_faulty_server(plan: Plan, samples: Iterable[ServiceSample]) -> set[str]:
    """Return the regions in which a DNS pod fails queries for local names, as `check_samples` judges them."""
    local = (sample for sample in samples if sample.kind is SampleKind.SERVER and not sample.zone)
    by_region = grouped((sample.source[0], sample) for sample in local)
    findings = {region: check_samples(plan, regional)[0] for region, regional in by_region.items()}
    return {region for region in findings if any(map(_is_about_target, findings[region]))}


def _is_about_target(finding: Finding) -> bool:
    """Return whether a finding of `check_samples` is about a target that fails all clients, and not about a client."""
    return not any(place.node for place in locate(finding.subject).places)


def describe_samples(samples: Iterable[ServiceSample]) -> str:
    """Return a suffix for a verdict's measurement: the highest 95 % upper bound of any path's failure rate.

    Paths that always failed are ignored. The result is "" if no other path was sampled.
    """
    counts = [(sample.failures, sample.trials) for sample in samples if sample.failures < sample.trials]
    bound = max((upper_bound(*count, _CONFIDENCE) for count in set(counts)), default=0)
    return f"; below {bound:.0%} failures on each of {len(counts)} paths" if counts else ""


def _describe(sample: ServiceSample, target: str = "") -> str:
    rounds = ", then ".join(f"{failures} of {trials}" for failures, trials in sample.rounds)
    zone = sample.zone and f" for the zone of {sample.zone}"
    return f"{rounds} requests to {target or sample.target}{zone} failed ({sample.error})"
