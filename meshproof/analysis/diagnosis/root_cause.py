"""Root cause analysis: which violation to fix first, and which others follow from it.

One violation follows from another only if all of these hold:

1. The catalogue links the two requirements. `causes` holds only for effects in a higher layer, and a check can
   assign its violation to another layer. `explains` holds whatever the layers are.
2. Their findings concern the same objects: a region, and for findings about paths a pair of regions and a node.
3. No control contradicts the link (`Catalogue.with_controls`), and traces do not place the two at different hops.

A finding can narrow these links: see `Finding.setting`, `effects` and `symptom_of`. The findings of one requirement are
therefore divided into several violations if they can have different causes.

A root cause is a violation that follows from nothing. The one that explains most others comes first. Ties go to one
that affects service, then to the lowest layer.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product

from meshproof.analysis.diagnosis.traced_losses import TracedLoss
from meshproof.model.catalogue import Level, Requirement
from meshproof.model.formatting import grouped
from meshproof.model.layer import Layer
from meshproof.model.subjects import Location, Place
from meshproof.model.verdict import Finding, Setting, lowest_layer

_LAYER_INDEX = {layer: height for height, layer in enumerate(Layer)}


@dataclass(frozen=True)
class LocatedFinding:
    """A finding with the location of its subject, which is stored as text."""

    finding: Finding
    location: Location


@dataclass(frozen=True)
class Violation:
    """A violated or inconclusive requirement, with the objects that it affects.

    Attributes:
        layer: the layer assigned by the check; None means that of the requirement.
        regions: the regions named in the findings; empty means any region.
        pairs: unordered region pairs, if every finding concerns paths between regions.
        nodes: the nodes, if every finding concerns individual nodes.
        local: every finding concerns a path within one region.
        setting: that of all its findings, as are `effects` and `symptom_of`.
        losses: where its paths lose packets, if all of them were traced.
    """

    requirement: Requirement
    layer: Layer | None = None
    regions: frozenset[str] = frozenset()
    pairs: frozenset[frozenset[str]] = frozenset()
    nodes: frozenset[Place] = frozenset()
    local: bool = False
    setting: Setting | None = None
    effects: tuple[str, ...] | None = None
    symptom_of: str = ""
    losses: frozenset[TracedLoss] = frozenset()
    findings: tuple[LocatedFinding, ...] = field(default=(), compare=False)

    @property
    def layer_index(self) -> int:
        """The index of its layer, lowest first."""
        return _LAYER_INDEX[self.layer or self.requirement.layer]


@dataclass(frozen=True)
class RootCause:
    """A violation that follows from no other.

    Attributes:
        explains: the ids of the violations that follow from it, directly or transitively, in input order.
        findings: those of the requirement's findings that have this cause.
    """

    layer: Layer
    requirement: str
    explains: tuple[str, ...] = field(default=())
    findings: tuple[LocatedFinding, ...] = field(default=(), compare=False)


def find_root_causes(violated: Sequence[Violation]) -> tuple[RootCause, ...]:
    """Return one root cause per independent fault, the one to fix first in front. Input order breaks remaining ties."""
    causes = {item: set(_causes(item, violated)) for item in violated}
    # Direct links ignore the layers and can form a cycle; every violation is then a candidate.
    unexplained = [item for item in violated if not causes[item]] or violated
    effects = {item: _transitive_effects(item, causes) for item in unexplained}

    def rank(item: Violation) -> tuple[int, bool, bool, int]:
        return -len(effects[item]), item.effects is not None, not item.requirement.affects_service, item.layer_index

    roots: list[RootCause] = []
    covered: set[Violation] = set()
    for item in sorted(unexplained, key=rank):
        is_advice = (
            item.requirement.level is Level.SHOULD and not effects[item] and not item.requirement.affects_service
        )
        if item in covered or (roots and is_advice):
            continue
        covered |= effects[item] | _views_of_fault(item, unexplained)
        explained = _ids([other for other in violated if other in effects[item]])
        roots.append(RootCause(tuple(Layer)[item.layer_index], item.requirement.id, explained, item.findings))
    return tuple(roots)


def find_causes(effect: Violation, violated: Sequence[Violation]) -> tuple[str, ...]:
    """Return the ids of the violations that can explain a violated or inconclusive requirement, lowest layer first."""
    return _ids(sorted(_causes(effect, violated), key=lambda other: other.layer_index))


def divide_by_mechanism(
    requirement: Requirement, findings: Sequence[LocatedFinding], leaves: Collection[Place]
) -> list[Violation]:
    """Return one violation for each group of a requirement's findings that have the same causal links."""
    groups = grouped(((each.finding.setting, each.finding.effects, each.finding.symptom_of), each) for each in findings)
    return [_from_findings(requirement, group, leaves) for group in groups.values()]


def divide_by_place(violated: Sequence[Violation], leaves: Collection[Place]) -> Iterator[Violation]:
    """Yield the violations, with a separate one for failed paths that the causes of the others do not touch."""
    for item in violated:
        causes = _causes(item, violated) if item.requirement.per_path else []
        near: list[LocatedFinding] = []
        elsewhere: list[LocatedFinding] = []
        for each in _by_region_pair(item.findings) if causes else ():
            single = _from_findings(item.requirement, [each], leaves)
            is_near = any(_same_objects(cause, single) for cause in causes)
            (near if is_near else elsewhere).append(each)
        if near and elsewhere:
            yield from (_from_findings(item.requirement, group, leaves) for group in (near, elsewhere))
        else:
            yield item


def divide_by_hop(item: Violation, losses: Sequence[TracedLoss], leaves: Collection[Place]) -> list[Violation]:
    """Return one violation for each fault that traces tell apart, or `item` if they do not cover its findings.

    A fault of a whole cluster loses packets at many hops, so a sample of its paths must not divide it.
    """
    own = [loss for loss in losses if item.requirement.id in loss.requirements]
    traced = [(each, frozenset(loss for loss in own if loss.is_on(each.location))) for each in item.findings]
    if not traced or not all(found for _, found in traced):
        return [item]
    faults: list[frozenset[TracedLoss]] = []
    for _, found in traced:
        same = [fault for fault in faults if _may_share_hop(fault, found)]
        faults = [*(fault for fault in faults if fault not in same), found.union(*same)]
    groups = grouped((fault, each) for each, found in traced for fault in faults if found <= fault)
    return [replace(_from_findings(item.requirement, group, leaves), losses=fault) for fault, group in groups.items()]


def _may_share_hop(one: Collection[TracedLoss], other: Collection[TracedLoss]) -> bool:
    return not (one and other) or any(a.may_be_same_fault(b) for a, b in product(one, other))


def _by_region_pair(findings: Sequence[LocatedFinding]) -> Iterator[LocatedFinding]:
    """Yield a finding about paths between several regions once for each pair of them."""
    for each in findings:
        sources = grouped((place.region, place) for place in each.location.places)
        targets = grouped((place.region, place) for place in each.location.targets)
        pairs = [(a, b) for a, b in product(sources, targets) if a != b]
        if not pairs:
            yield each
        for a, b in pairs:
            yield replace(each, location=Location(tuple(sources[a]), tuple(targets[b])))


def _from_findings(requirement: Requirement, group: Sequence[LocatedFinding], leaves: Collection[Place]) -> Violation:
    first = group[0].finding
    layer = lowest_layer([each.finding for each in group])
    located = locate_violation(requirement, layer, [each.location for each in group], leaves)
    return replace(
        located, setting=first.setting, effects=first.effects, symptom_of=first.symptom_of, findings=tuple(group)
    )


def _ids(violations: Sequence[Violation]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(each.requirement.id for each in violations))


def _views_of_fault(first: Violation, unexplained: Sequence[Violation]) -> set[Violation]:
    """Return the violations that may show the same fault, as a missing peering and a failed ping do."""
    views = [first]
    for view in views:
        views += [other for other in unexplained if other not in views and _may_be_same_fault(view, other)]
    return set(views)


def _may_be_same_fault(one: Violation, other: Violation) -> bool:
    a, b = one.requirement, other.requirement
    if one.setting != other.setting and (a is b or (one.setting and other.setting)):
        return False
    if one.layer_index != other.layer_index or not (_same_objects(one, other) and _same_objects(other, one)):
        return False
    is_linked = a.id in b.higher_layer_effects or b.id in a.higher_layer_effects
    shares_failure_mode = not {*a.causes, *a.symptom_of}.isdisjoint({*b.causes, *b.symptom_of})
    return is_linked or shares_failure_mode or (a.area, a.affects_service) == (b.area, b.affects_service)


def locate_violation(
    requirement: Requirement, layer: Layer | None, locations: Sequence[Location], leaves: Collection[Place]
) -> Violation:
    """Build a Violation from the locations of its findings. `leaves` are the nodes that are not route reflectors."""
    if not all(each.places or each.targets for each in locations):
        return Violation(requirement, layer)
    places = frozenset(place for each in locations for place in (*each.places, *each.targets))
    pairs = [_region_pairs(each) for each in locations]
    return Violation(
        requirement,
        layer,
        frozenset(place.region for place in places),
        frozenset().union(*pairs) if all(pairs) else frozenset(),
        places if places.issubset(leaves) else frozenset(),
        local=bool(locations) and all(map(_is_local_path, locations)),
    )


def _is_local_path(location: Location) -> bool:
    regions = {place.region for place in (*location.places, *location.targets)}
    return bool(location.places and location.targets) and len(regions) == 1


def _region_pairs(location: Location) -> set[frozenset[str]]:
    """Return the pairs of regions that paths connect; empty for other locations, and if a path can be local."""
    near, far = ({place.region for place in end} for end in (location.places, location.targets))
    return set(map(frozenset, product(near, far))) if near.isdisjoint(far) else set()


def _causes(effect: Violation, violated: Sequence[Violation]) -> list[Violation]:
    if effect not in violated:
        return [other for other in violated if _prevents_verdict(other, effect) and not _is_symptom(other, violated)]
    if effect.setting:  # the first violation with a setting represents it
        first = next(other for other in violated if other.setting == effect.setting)
        return [] if first == effect else [first]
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
    if effect.setting or cause.requirement is effect.requirement or not _may_affect(cause, effect):
        return False
    if effect.symptom_of:
        # A fault between two regions does not explain something within one of them.
        is_elsewhere = len(cause.pairs) == 1 and len(effect.regions) == 1 and not cause.setting
        return effect.symptom_of in _broken_by(cause.requirement) and not is_elsewhere
    if _directly_linked(effect, cause):
        return False
    return _directly_linked(cause, effect) or (
        cause.layer_index < effect.layer_index and effect.requirement.id in cause.requirement.higher_layer_effects
    )


def _prevents_verdict(cause: Violation, undecided: Violation) -> bool:
    """Return whether a violation can explain why another requirement is inconclusive."""
    source, target = cause.requirement, undecided.requirement
    linked = not _broken_by(source).isdisjoint((target.id, *target.depends_on))
    return linked and source.id != target.id and _may_affect(cause, undecided)


def _broken_by(requirement: Requirement) -> frozenset[str]:
    return requirement.higher_layer_effects | requirement.direct_effects | {requirement.id}


def _may_affect(cause: Violation, effect: Violation) -> bool:
    return (cause.effects is None or effect.requirement.id in cause.effects) and _same_objects(cause, effect)


def _same_objects(cause: Violation, effect: Violation) -> bool:
    """Return whether the affected objects can overlap. An empty set matches any object."""
    if not _may_share_hop(cause.losses, effect.losses):
        return False
    session = _LAYER_INDEX[Layer.SESSION]
    # Sessions between regions and paths within one do not depend on each other. A missing route can affect both.
    if cause.pairs and effect.local and session in (cause.layer_index, effect.layer_index):
        return False
    named: list[tuple[frozenset[object], frozenset[object]]] = [(cause.regions, effect.regions)]
    if effect.requirement.per_path:
        named += [(cause.pairs, effect.pairs), (cause.nodes, effect.nodes)]
    elif effect.layer_index == session:
        named.append((cause.pairs, effect.pairs))
    return not any(left and right and left.isdisjoint(right) for left, right in named)


def _transitive_effects(cause: Violation, causes: Mapping[Violation, set[Violation]]) -> set[Violation]:
    reached = {cause}
    while further := {effect for effect in causes.keys() - reached if causes[effect] & reached}:
        reached |= further
    return reached - {cause}
