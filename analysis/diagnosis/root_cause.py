"""Root cause analysis: which violation to fix first, and which others follow from it.

One violation follows from another only if both of these hold:

1. The catalogue links the two requirements. `causes` holds only for effects in a higher layer, and a judge can
   assign its violation to another layer. `explains` holds whatever the layers are.
2. Their findings concern the same objects: a region, and for findings about paths a pair of regions and a node.

The root cause is the violation that follows from nothing and explains most others. Ties go to one that affects
service, then to the lowest layer.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from analysis.core.catalogue import Requirement
from analysis.core.layer import Layer

_HEIGHT = {layer: height for height, layer in enumerate(Layer)}

_OPEN_ENDED = re.compile(r"\ball \w+ but\b|\b\d+ more\b(?!\))|\ball \d+ \w+\b(?! of)")
"""Phrases of `analysis.core.formatting` that cover objects without naming them: "all nodes but X", "and 3 more", "all
9 pods"."""


@dataclass(frozen=True)
class Violation:
    """A requirement that was found violated (or could not be decided), as far as the diagnosis needs it.

    Attributes:
        requirement: its entry in the catalogue.
        layer: where its judge sees the trouble; None when the requirement alone says it.
        regions: those that the findings speak of; empty when they speak of all, or of none by name.
        pairs: the unordered pairs of regions, if every finding is about the path between two.
        nodes: their names, if every finding is about particular nodes and nothing wider.
    """

    requirement: Requirement
    layer: Layer | None = None
    regions: frozenset[str] = frozenset()
    pairs: frozenset[frozenset[str]] = frozenset()
    nodes: frozenset[str] = frozenset()

    @property
    def height(self) -> int:
        """The position of its layer among the layers, lowest first."""
        return _HEIGHT[self.layer or self.requirement.layer]


@dataclass(frozen=True)
class RootCause:
    """What to mend first.

    Attributes:
        explains: the other violations that it accounts for, directly or by what it breaks, in the order given.
    """

    layer: Layer
    requirement: str
    explains: tuple[str, ...] = field(default=())


def root_cause(violated: Sequence[Violation]) -> RootCause | None:
    """The violation that nothing else explains and that explains most others; None when nothing is violated.

    Args:
        violated: in the order of the catalogue, which decides between those that are alike.
    """
    if not violated:
        return None
    # Direct links ignore the layers and can form a cycle; every violation is then a candidate.
    unexplained = [one for one in violated if not _causes(one, violated)] or violated
    reach = {one.requirement.id: _reach(one, violated) for one in unexplained}
    first = min(
        unexplained, key=lambda one: (-len(reach[one.requirement.id]), not one.requirement.affects_service, one.height)
    )
    explained = reach[first.requirement.id]
    return RootCause(
        tuple(Layer)[first.height],
        first.requirement.id,
        tuple(one.requirement.id for one in violated if one.requirement.id in explained),
    )


def follows_from(one: Violation, violated: Sequence[Violation]) -> tuple[str, ...]:
    """The violations that may be why this requirement is violated, or cannot be decided; lowest layer first."""
    return tuple(other.requirement.id for other in sorted(_causes(one, violated), key=lambda other: other.height))


def locate(
    requirement: Requirement,
    layer: Layer | None,
    subjects: Sequence[str],
    regions: Collection[str],
    nodes: Collection[str],
) -> Violation:
    """A violation with the objects that its findings name.

    Args:
        requirement: its entry in the catalogue.
        layer: where its judge sees the fault, if it says so.
        subjects: `Finding.subject` of each finding.
        regions: the names of all regions.
        nodes: the names of the nodes that no other node's routes depend on.
    """
    if any(map(_OPEN_ENDED.search, subjects)):
        return Violation(requirement, layer)
    pairs = [_pair_named(subject, regions) for subject in subjects]
    named = [_nodes_named(subject, regions, nodes) for subject in subjects]
    return Violation(
        requirement,
        layer,
        regions_named(subjects, regions),
        frozenset(pairs if all(pairs) else ()),
        frozenset().union(*named) if all(named) else frozenset(),
    )


def _pair_named(subject: str, regions: Collection[str]) -> frozenset[str]:
    """The two regions of a subject "A -> B"; empty for any other."""
    ends = [regions_named([end], regions) for end in subject.split(" -> ")]
    return ends[0] | ends[1] if [len(end) for end in ends] == [1, 1] and ends[0] != ends[1] else frozenset()


def _nodes_named(subject: str, regions: Collection[str], nodes: Collection[str]) -> frozenset[str]:
    """The nodes that a subject names, as NAME or REGION/NAME; empty if it names anything else of a region."""
    words = {word: word.rpartition("/")[2] for word in re.findall(r"[\w./-]+", subject)}
    rest = " ".join(word for word, name in words.items() if name not in nodes)
    return frozenset(() if regions_named([rest], regions) else (name for name in words.values() if name in nodes))


def regions_named(subjects: Iterable[str], regions: Collection[str]) -> frozenset[str]:
    """The regions that the subjects of findings speak of; none when one of them names no region.

    Args:
        subjects: as `Finding.subject` has them ("us-east-1/node-2 -> 192.168.70.0/26").
        regions: the names of all regions.
    """
    named: set[str] = set()
    for subject in subjects:
        found = {name for name in regions if re.search(rf"(?<![A-Za-z0-9]){re.escape(name)}(?![A-Za-z0-9])", subject)}
        if not found:
            return frozenset()
        named |= found
    return frozenset(named)


def _causes(one: Violation, violated: Sequence[Violation]) -> list[Violation]:
    """The violations that may be why this one is there too."""
    if one not in violated:
        return [other for other in violated if _prevents_verdict(other, one) and not _symptom(other, violated)]
    return [
        other
        for other in violated
        if _explains(other, one) and (_directly_linked(other, one) or not _symptom(other, violated))
    ]


def _symptom(one: Violation, violated: Sequence[Violation]) -> bool:
    return any(_directly_linked(other, one) and _explains(other, one) for other in violated)


def _directly_linked(cause: Violation, effect: Violation) -> bool:
    return effect.requirement.id in cause.requirement.direct_effects


def _explains(cause: Violation, effect: Violation) -> bool:
    """Whether one violation may be why the other one is there too."""
    if not _same_objects(cause, effect) or _directly_linked(effect, cause):
        return False
    return _directly_linked(cause, effect) or (
        cause.height < effect.height and effect.requirement.id in cause.requirement.higher_layer_effects
    )


def _prevents_verdict(cause: Violation, undecided: Violation) -> bool:
    """Whether a violation may be why another requirement is inconclusive."""
    source, target = cause.requirement, undecided.requirement
    broken = source.higher_layer_effects | source.direct_effects | {source.id}
    linked = not broken.isdisjoint((target.id, *target.depends_on))
    return linked and source.id != target.id and _same_objects(cause, undecided)


def _same_objects(cause: Violation, effect: Violation) -> bool:
    """Whether the findings of both can concern the same objects. What names none may concern any."""
    named: list[tuple[frozenset[object], frozenset[object]]] = [(cause.regions, effect.regions)]
    if effect.requirement.per_path:
        named += [(cause.pairs, effect.pairs), (cause.nodes, effect.nodes)]
    return not any(ours and theirs and ours.isdisjoint(theirs) for ours, theirs in named)


def _reach(cause: Violation, violated: Sequence[Violation]) -> set[str]:
    """The other violations that it explains, and those that these explain in turn."""
    reached: dict[str, Violation] = {}
    ahead = [cause]
    while ahead:
        here = ahead.pop()
        for other in violated:
            if other is not cause and other.requirement.id not in reached and here in _causes(other, violated):
                reached[other.requirement.id] = other
                ahead.append(other)
    return set(reached)
