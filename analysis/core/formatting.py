"""Naming many things in few words, so that one cause gives one finding and not four hundred."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable
from typing import TypeAlias, TypeVar

from analysis.core.plan import Plan
from analysis.core.verdict import Finding

NodeKey: TypeAlias = tuple[str, str]
"""A node of the mesh: its region and its name. Names alone may occur twice, which is itself a fault."""


FEW = 2
"""So many that are left out are named, rather than the many that are not."""

Place = TypeVar("Place", bound=Hashable)
Thing = TypeVar("Thing")


def count(number: int, noun: str) -> str:
    """The number with its noun: "1 node", "4 nodes"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def file_first(keys: str, advice: str) -> str:
    """A remedy for a deviation from declared values: suspect those keys of the environment file before the clusters."""
    return f"first check {keys} in the environment file; if the file is right, {advice}"


def listed(items: Iterable[object], limit: int = 3) -> str:
    """The items in a row, and how many more there are when they are many."""
    texts = [str(item) for item in items]
    shown = texts if len(texts) <= limit + 1 else texts[:limit]
    rest = len(texts) - len(shown)
    if rest:
        return f"{', '.join(shown)} and {rest} more"
    return " and ".join(filter(None, [", ".join(shown[:-1]), *shown[-1:]]))


def name_members(members: Collection[NodeKey], everyone: Iterable[NodeKey], noun: str) -> str:
    """Members of regions in words: "all 4 pods of us-east-1", "all pods but those two", or their names.

    Args:
        members: region and name of each.
        everyone: all that there are, of which the members may be all or a part.
        noun: what they are, in the plural.
    """
    everybody: defaultdict[str, set[str]] = defaultdict(set)
    for region, name in everyone:
        everybody[region].add(name)
    chosen: defaultdict[str, set[str]] = defaultdict(set)
    for region, name in members:
        chosen[region].add(name)
    whole = {region for region, names in chosen.items() if len(names) > 1 and names == everybody[region]}
    if len(whole) > 1 and whole == {region for region, names in everybody.items() if names}:
        return f"all {len(members)} {noun}"
    others = [(region, name) for region in sorted(everybody) for name in sorted(everybody[region] - chosen[region])]
    if 0 < len(others) <= FEW < len(members):
        return f"all {noun} but {listed(map(qualified, others))}"
    parts = [f"all {len(chosen[region])} {noun} of {region}" for region in sorted(whole)]
    names = [qualified((region, name)) for region in sorted(chosen.keys() - whole) for name in sorted(chosen[region])]
    return listed([*parts, *([listed(names)] if names else [])])


def together(deviations: Iterable[tuple[Place, Thing]]) -> list[tuple[frozenset[Place], list[Thing]]]:
    """Group what is wrong by where it is wrong: things that deviate at the very same places stand together.

    Deviations that reach furthest come first; otherwise the order is that of their first appearance.
    """
    places: dict[Thing, set[Place]] = {}
    for place, thing in deviations:
        places.setdefault(thing, set()).add(place)
    things: dict[frozenset[Place], list[Thing]] = {}
    for thing, where in places.items():
        things.setdefault(frozenset(where), []).append(thing)
    return sorted(things.items(), key=lambda group: -len(group[0]) * len(group[1]))


def unseen_regions(plan: Plan, seen: Iterable[str], what: str) -> list[Finding]:
    """A finding for each planned region of which nothing was observed; `what` should have been ("its pools")."""
    known = set(seen)
    return [
        Finding(f"cluster {region.name}", f"{what} to be observed", "nothing was observed")
        for region in plan.regions
        if region.name not in known
    ]


def qualified(member: NodeKey) -> str:
    """A node's or a pod's name with its region, which is left out where the name tells it already."""
    region, name = member
    return name if name.startswith(region) else f"{region}/{name}"


def megabytes(number: int) -> str:
    """A number of bytes for people: "4.19 MB"."""
    return f"{number / 1e6:.3g} MB"
