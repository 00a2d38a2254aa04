"""Root cause analysis: which violation to fix first, and which others follow from it.

One violation follows from another only if both of these hold:

1. The catalogue links the two requirements. `causes` holds only for effects in a higher layer, and a check can
   assign its violation to another layer. `explains` holds whatever the layers are.
2. Their findings concern the same objects: a region, and for findings about paths a pair of regions and a node.

The root cause is the violation that follows from nothing and explains most others. Ties go to one that affects
service, then to the lowest layer.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from meshproof.model.catalogue import Requirement
from meshproof.model.layer import Layer
from meshproof.model.subjects import Location, Place

_LAYER_INDEX = {layer: height for height, layer in enumerate(Layer)}


@dataclass(frozen=True)
class Violation:
    """A violated or inconclusive requirement, with the objects that it affects.

    Attributes:
        layer: the layer assigned by the check; None means that of the requirement.
        regions: the regions named in the findings; empty means any region.
        pairs: unordered region pairs, if every finding concerns the path between two regions.
        nodes: the nodes, if every finding concerns individual nodes.
    """

    requirement: Requirement
    layer: Layer | None = None
    regions: frozenset[str] = frozenset()
    pairs: frozenset[frozenset[str]] = frozenset()
    nodes: frozenset[Place] = frozenset()

    @property
    def layer_index(self) -> int:
        """The index of its layer, lowest first."""
        return _LAYER_INDEX[self.layer or self.requirement.layer]


@dataclass(frozen=True)
class RootCause:
    """The violation to fix first.

    Attributes:
        explains: the ids of the violations that follow from it, directly or transitively, in input order.
    """

    layer: Layer
    requirement: str
    explains: tuple[str, ...] = field(default=())


def find_root_cause(violated: Sequence[Violation]) -> RootCause | None:
    """Return the root cause, or None if there is no violation. Input (catalogue) order breaks remaining ties."""
    if not violated:
        return None
    causes = {item.requirement.id: set(find_causes(item, violated)) for item in violated}
    # Direct links ignore the layers and can form a cycle; every violation is then a candidate.
    unexplained = [item for item in violated if not causes[item.requirement.id]] or violated
    effects = {item.requirement.id: _transitive_effects(item.requirement.id, causes) for item in unexplained}
    first = min(
        unexplained,
        key=lambda item: (-len(effects[item.requirement.id]), not item.requirement.affects_service, item.layer_index),
    )
    explained = effects[first.requirement.id]
    return RootCause(
        tuple(Layer)[first.layer_index],
        first.requirement.id,
        tuple(item.requirement.id for item in violated if item.requirement.id in explained),
    )


def find_causes(effect: Violation, violated: Sequence[Violation]) -> tuple[str, ...]:
    """Return the ids of the violations that can explain a violated or inconclusive requirement, lowest layer first."""
    return tuple(
        other.requirement.id for other in sorted(_causes(effect, violated), key=lambda other: other.layer_index)
    )


def locate_violation(
    requirement: Requirement, layer: Layer | None, locations: Sequence[Location], leaves: Collection[Place]
) -> Violation:
    """Build a Violation from the locations of its findings. `leaves` are the nodes that are not route reflectors."""
    if not all(each.places or each.targets for each in locations):
        return Violation(requirement, layer)
    places = frozenset(place for each in locations for place in (*each.places, *each.targets))
    pairs = [_region_pair(each) for each in locations]
    return Violation(
        requirement,
        layer,
        frozenset(place.region for place in places),
        frozenset(pairs if all(pairs) else ()),
        places if places.issubset(leaves) else frozenset(),
    )


def _region_pair(location: Location) -> frozenset[str]:
    """Return the regions of a path from one region to one other; empty for any other location."""
    near, far = ({place.region for place in end} for end in (location.places, location.targets))
    return frozenset(near | far if len(near) == len(far) == 1 and near != far else ())


def _causes(effect: Violation, violated: Sequence[Violation]) -> list[Violation]:
    if effect not in violated:
        return [other for other in violated if _prevents_verdict(other, effect) and not _is_symptom(other, violated)]
    return [
        other
        for other in violated
        if _explains(other, effect) and (_directly_linked(other, effect) or not _is_symptom(other, violated))
    ]


def _is_symptom(effect: Violation, violated: Sequence[Violation]) -> bool:
    return any(_directly_linked(other, effect) and _explains(other, effect) for other in violated)


def _directly_linked(cause: Violation, effect: Violation) -> bool:
    return effect.requirement.id in cause.requirement.direct_effects


def _explains(cause: Violation, effect: Violation) -> bool:
    if not _same_objects(cause, effect) or _directly_linked(effect, cause):
        return False
    return _directly_linked(cause, effect) or (
        cause.layer_index < effect.layer_index and effect.requirement.id in cause.requirement.higher_layer_effects
    )


def _prevents_verdict(cause: Violation, undecided: Violation) -> bool:
    """Return whether a violation can explain why another requirement is inconclusive."""
    source, target = cause.requirement, undecided.requirement
    broken = source.higher_layer_effects | source.direct_effects | {source.id}
    linked = not broken.isdisjoint((target.id, *target.depends_on))
    return linked and source.id != target.id and _same_objects(cause, undecided)


def _same_objects(cause: Violation, effect: Violation) -> bool:
    """Return whether the affected objects can overlap. An empty set matches any object."""
    named: list[tuple[frozenset[object], frozenset[object]]] = [(cause.regions, effect.regions)]
    if effect.requirement.per_path:
        named += [(cause.pairs, effect.pairs), (cause.nodes, effect.nodes)]
    return not any(left and right and left.isdisjoint(right) for left, right in named)


def _transitive_effects(cause: str, causes: dict[str, set[str]]) -> set[str]:
    reached = {cause}
    while further := {effect for effect in causes.keys() - reached if causes[effect] & reached}:
        reached |= further
    return reached - {cause}
