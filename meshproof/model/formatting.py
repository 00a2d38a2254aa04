"""Format and group nodes, lists and quantities for concise findings."""

import re
from collections import defaultdict
from collections.abc import Collection, Container, Hashable, Iterable
from datetime import UTC, datetime
from functools import cache

from meshproof.model.plan import Plan
from meshproof.model.subjects import ClusterRef, NodeRef, PathRef, PodRef, RegionRef, Subject
from meshproof.model.verdict import Finding

type NodeKey = tuple[str, str]
"""(region, name). A name alone is ambiguous: a faulty mesh can use it in two clusters."""


MAX_EXCEPTIONS = 2
"""Up to this many unaffected members are listed as "all ... but X" instead of listing the affected ones."""

_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff]")


def pluralize(number: int, noun: str) -> str:
    """Format a number with its noun: "1 node", "4 nodes"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def format_list(items: Iterable[object], limit: int = 3) -> Subject:
    """Format items as "a, b and c", or as "a, b, c and 2 more" if at least two exceed the limit.

    The result is a `Subject` that has the locations of all items, including those not shown.
    """
    values = list(items)
    texts = [str(value) for value in values]
    if len(texts) > limit + 1:
        texts[limit:] = [f"{len(texts) - limit} more"]
    return Subject(" and ".join(filter(None, [", ".join(texts[:-1]), *texts[-1:]])), *values)


def format_alternatives(names: Iterable[str]) -> str:
    """Format one or more names as "a, b or c", without leaving any out."""
    *others, last = names
    return f"{', '.join(others)} or {last}" if others else last


def describe_members(
    members: Collection[NodeKey], population: Iterable[NodeKey], noun: str, ref: type[NodeRef | PodRef] = NodeRef
) -> Subject:
    """Summarize a set of nodes or pods: "all 4 pods of us-east-1", "all pods but X", or their names.

    Args:
        members: (region, name) of each member.
        population: the full set of which the members are a subset.
        noun: a plural noun, such as "pods".
        ref: the kind of the members.
    """
    by_region: defaultdict[str, set[str]] = defaultdict(set)
    for region, name in population:
        by_region[region].add(name)
    selected: defaultdict[str, set[str]] = defaultdict(set)
    for region, name in members:
        selected[region].add(name)
    full_regions = {region for region, names in selected.items() if len(names) > 1 and names == by_region[region]}
    parts = [f"all {len(selected[region])} {noun} of " + RegionRef(region) for region in sorted(full_regions)]
    names = [ref(*member) for member in sorted(set(members)) if member[0] not in full_regions]
    if len(full_regions) > 1 and full_regions == {region for region, names in by_region.items() if names}:
        return Subject(f"all {len(members)} {noun}", *parts)
    others = [
        ref(region, name) for region in sorted(by_region) for name in sorted(by_region[region] - selected[region])
    ]
    if names and 0 < len(others) <= MAX_EXCEPTIONS < len(members):  # whole regions are clearer by their names
        return Subject(f"all {noun} but {format_list(others)}", *parts, *names)
    return format_list([*parts, *([format_list(names)] if names else [])])


def grouped[Key: Hashable, Item](pairs: Iterable[tuple[Key, Item]]) -> defaultdict[Key, list[Item]]:
    """Collect the items of (key, item) pairs by key, both in order of appearance. An unknown key has an empty list."""
    groups: defaultdict[Key, list[Item]] = defaultdict(list)
    for key, item in pairs:
        groups[key].append(item)
    return groups


def group_by_location[Location: Hashable, Item](
    deviations: Iterable[tuple[Location, Item]],
) -> list[tuple[frozenset[Location], list[Item]]]:
    """Group (location, item) pairs into (locations, items), where the items occur at exactly those locations.

    Groups are ordered by the number of pairs that they cover, descending, then by first appearance.
    """
    locations_by_item: dict[Item, set[Location]] = {}
    for location, item in deviations:
        locations_by_item.setdefault(item, set()).add(location)
    groups: dict[frozenset[Location], list[Item]] = {}
    for item, locations in locations_by_item.items():
        groups.setdefault(frozenset(locations), []).append(item)
    return sorted(groups.items(), key=lambda group: -len(group[0]) * len(group[1]))


def missing_region_gaps(plan: Plan, observed: Iterable[str], what: str) -> list[Finding]:
    """Return a finding that `what` ("its pools") was not observed, for each planned region not in `observed`."""
    known = set(observed)
    return [
        Finding(ClusterRef(region.name), f"{what} to be observed", "nothing was observed")
        for region in plan.regions
        if region.name not in known
    ]


def missing_pair_gaps(plan: Plan, seen: Container[tuple[str, str]], expected: str, observed: str) -> list[Finding]:
    """Return a finding of missing facts for each ordered pair of planned regions that is not in `seen`.

    `expected` and `observed` are the texts of each finding.
    """
    pairs = ((RegionRef(a.name), RegionRef(b.name)) for a, b in plan.ordered_pairs())
    return [Finding(PathRef(*pair), expected, observed) for pair in pairs if pair not in seen]


@cache
def qualify_name(node: NodeKey) -> NodeRef:
    """Return a (region, name) pair as a `NodeRef`, whose text includes the region."""
    return NodeRef(*node)


def format_megabytes(number: int) -> str:
    """Format a byte count: "4.19 MB"."""
    return f"{round(number / 1e6, 4):{'.3g' if number < 999e6 else '.0f'}} MB"


def escape_controls(text: str, backslash: str = "\\") -> str:
    r"""Show control and format characters, except line breaks and tabs, as `\x1b` or `\u202e`.

    A terminal would act on the former, and the latter can hide text or reverse its order. JSON needs two backslashes.
    """

    def escape(match: re.Match[str]) -> str:
        code = ord(match[0])
        return f"{backslash}x{code:02x}" if code <= 0xFF else f"{backslash}u{code:04x}"

    return _CONTROLS.sub(escape, text)


def on_one_line(text: str) -> str:
    """Join the lines of a text with semicolons, because a verdict keeps only the first line of an error."""
    return "; ".join(" ".join(line.split()) for line in text.splitlines())


def format_day(time: datetime) -> str:
    """Format the day of a time in UTC: "7 January"."""
    utc = time.astimezone(UTC)
    return f"{utc.day} {utc:%B}"


def format_time(time: datetime) -> str:
    """Format a time: "7 January at 16:31 UTC"."""
    return f"{format_day(time)} at {time.astimezone(UTC):%H:%M} UTC"
