"""Compare the verdicts and the measurements of two runs. A fact that was not observed is never reported as removed."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Set
from dataclasses import dataclass, replace
from typing import Any

from meshproof.analysis.drift import settings
from meshproof.analysis.drift.model import ABSENT, Category, Change, Drift
from meshproof.analysis.drift.settings import DOWN, Context, Key, Settings
from meshproof.model import facts
from meshproof.model.facts.shared_rows import changed_rows
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan
from meshproof.model.subjects import NodeRef
from meshproof.model.verdict import Outcome

DECIDED = (Outcome.MET, Outcome.WAIVED, Outcome.VIOLATED)

RTT_NOISE_S, RTT_NOISE_RATIO = 0.002, 0.2
"""The noise of a median RTT: a change must exceed both these seconds and this share of the lower value."""

SHOWN_VALUES = 4

FAMILIES: Mapping[str, tuple[type, Callable[[Any, Context], Settings] | None]] = {
    "inventory": (facts.Inventory, settings.inventory_settings),
    "addressing": (facts.Addressing, None),
    "routing": (facts.Routing, settings.routing_settings),
    "forwarding": (facts.Forwarding, settings.forwarding_settings),
    "federation": (facts.Federation, settings.federation_settings),
    "mtu": (facts.Mtu, settings.mtu_settings),
    "performance": (facts.PathPerformance, None),
    "components": (facts.Components, settings.component_settings),
    "database": (facts.Database, settings.database_settings),
    "tls": (facts.Tls, settings.tls_settings),
}
"""The type of each family that is compared, and the function that yields its settings."""


@dataclass(frozen=True)
class Snapshot:
    """What one run observed.

    Attributes:
        plan: None if the run's setup failed.
        facts: the gathered facts that can be compared, by their name in `FAMILIES`, such as "routing".
        kubernetes: API server versions by region.
    """

    run: str
    verdicts: Mapping[str, Outcome]
    plan: Plan | None
    facts: Mapping[str, Any]
    kubernetes: Mapping[str, str]


def compare(before: Snapshot, after: Snapshot) -> Drift:
    """Return the changes from one run to another."""
    changes = [*_verdict_changes(before, after), *_latency_changes(before, after), *_setting_changes(before, after)]
    changes += (
        Change(Category.VERSIONS, f"{region}: Kubernetes", version, after.kubernetes[region])
        for region, version in before.kubernetes.items()
        if after.kubernetes.get(region, version) != version
    )
    changes.sort(key=lambda change: (not change.regression, list(Category).index(change.category), change.subject))
    return Drift(before.run, tuple(changes), (*_unobserved(before, after), *_unobserved(after, before)))


def _unobserved(run: Snapshot, other: Snapshot) -> Iterator[str]:
    if missing := sorted(other.facts.keys() - run.facts.keys()):
        yield f"{', '.join(missing)}: no readable facts in {run.run}"
    if "addressing" not in run.facts and run.facts.keys() & {"routing", "forwarding"}:
        yield f"routes to IPAM blocks: no addressing facts in {run.run}"
    for family, observed in run.facts.items():
        if subjects := sorted({f"{gap.region} {gap.subject}".strip() for gap in observed.gaps}):
            yield f"{family}: {run.run} did not observe {format_list(subjects)}"


def _verdict_changes(before: Snapshot, after: Snapshot) -> Iterator[Change]:
    for requirement in before.verdicts.keys() | after.verdicts.keys():
        old, new = before.verdicts.get(requirement), after.verdicts.get(requirement)
        if old is new:
            continue
        values = (old.value if old else ABSENT, new.value if new else ABSENT)
        if new is Outcome.VIOLATED or (old in DECIDED and new in DECIDED):
            yield Change(Category.VERDICTS, requirement, *values, new is Outcome.VIOLATED or old is Outcome.MET)
        else:
            yield Change(Category.COVERAGE, requirement, *values, old in DECIDED)


def _latency_changes(before: Snapshot, after: Snapshot) -> Iterator[Change]:
    earlier = dict(_rtts(before))
    for subject, new in _rtts(after):
        old = earlier.get(subject, new)
        if abs(new - old) > max(RTT_NOISE_S, RTT_NOISE_RATIO * min(old, new)):
            yield Change(Category.LATENCY, subject, f"{old * 1000:.1f} ms", f"{new * 1000:.1f} ms", new > old)


def _rtts(run: Snapshot) -> Iterator[tuple[str, float]]:
    for pair in run.facts.get("performance", facts.PathPerformance(())).pairs:
        for kind, rtt in (("pod", pair.pod_rtt), ("node", pair.node_rtt)):
            if rtt is not None:
                yield f"{pair.source_region}: median {kind} RTT to {pair.target_region}", rtt


def _setting_changes(before: Snapshot, after: Snapshot) -> Iterator[Change]:
    """Yield the settings that differ between two runs, one change for all nodes or regions with the same difference.

    A new or deleted node is listed only once, and not with each of its settings.
    """
    old_nodes, new_nodes = _nodes(before), _nodes(after)
    listed = {region for region, _ in old_nodes} & {region for region, _ in new_nodes}
    replaced = {node for node in old_nodes ^ new_nodes if node[0] in listed}
    locations: defaultdict[Change, list[str]] = defaultdict(list)
    for key, old, new in _differences(before, after, replaced):
        if (key.region, key.node) not in replaced:
            worse = _is_regression(key.category, old, new)
            change = Change(key.category, key.subject, _format(old, new), _format(new, old), worse)
            locations[change].append(NodeRef(key.region, key.node) if key.node else key.region)
    for change, where in locations.items():
        yield replace(change, subject=f"{format_list(sorted(where))}: {change.subject}".removeprefix(": "))


def _differences(
    before: Snapshot, after: Snapshot, replaced: Set[tuple[str, str]]
) -> Iterator[tuple[Key, Set[str], Set[str]]]:
    if before.plan is None or after.plan is None:
        return
    stable = frozenset(block.cidr for block in _blocks(before) & _blocks(after))
    contexts = Context(before.plan, stable), Context(after.plan, stable)

    def is_compared(route: facts.FibRoute | facts.RibRoute) -> bool:
        return route.kind != "unicast" or not all(context.follows_pods(route.prefix) for context in contexts)

    for family, (_, read) in FAMILIES.items():
        if read and (earlier := before.facts.get(family)) and (later := after.facts.get(family)):
            if family in ("routing", "forwarding"):  # their size is quadratic in the nodes
                old_routes, new_routes = changed_rows(
                    earlier.routes, later.routes, lambda route: route.prefix, is_compared, replaced
                )
                earlier, later = replace(earlier, routes=old_routes), replace(later, routes=new_routes)
            if not _are_comparable(family, earlier, later):
                continue
            if family == "tls" and earlier.handshakes_only != later.handshakes_only:
                earlier, later = replace(earlier, secrets=()), replace(later, secrets=())
            old_values = _by_key(read(earlier, contexts[0]))
            new_values = _by_key(read(later, contexts[1]))
            for key in old_values | new_values:
                old, new = old_values[key], new_values[key]
                unknown = (old < new and _in_gap(key, earlier)) or (new < old and _in_gap(key, later))
                if old != new and not unknown and (not key.optional or (old and new)):
                    yield key, old, new


def _are_comparable(family: str, earlier: Any, later: Any) -> bool:
    """Return whether two runs gathered one kind of facts (`family`) in the same way; False for sampled routing facts.

    `earlier` and `later` are the facts of the two runs.
    """
    if family == "routing":
        is_sampled = earlier.unsampled or later.unsampled  # each run draws another sample
        return bool(earlier.from_node_status == later.from_node_status) and not is_sampled
    if family == "federation":
        return bool(earlier.without_agents == later.without_agents)
    return True


def _by_key(pairs: Settings) -> defaultdict[Key, set[str]]:
    values: defaultdict[Key, set[str]] = defaultdict(set)
    for key, value in pairs:
        values[key].add(value)
    return values


def _nodes(run: Snapshot) -> set[tuple[str, str]]:
    return {(node.region, node.name) for node in run.facts.get("inventory", facts.Inventory((), (), ())).nodes}


def _blocks(run: Snapshot) -> set[facts.IpamBlock]:
    return {replace(block, addresses=()) for block in run.facts.get("addressing", facts.Addressing((), ())).blocks}


def _in_gap(key: Key, family: facts.FactFamily) -> bool:
    return any(
        gap.region in ("", key.region) and (not gap.node or key.node in ("", gap.node))
        for gap in family.gaps_in(key.part)
    )


def _is_regression(category: Category, old: Set[str], new: Set[str]) -> bool:
    if category is Category.MTU:
        return min(map(int, new)) < min(map(int, old))
    lost = category in (Category.SESSIONS, Category.ROUTES) and not new and DOWN not in old
    return lost or DOWN in new - old


def _format(values: Set[str], other: Set[str]) -> str:
    """Format a setting's values for a report: all of them or, if there are many, only those that `other` lacks."""
    if not values:
        return ABSENT
    shown = values if len(values | other) <= SHOWN_VALUES else values - other
    return format_list(sorted(shown), SHOWN_VALUES) if shown else "no such entry"
