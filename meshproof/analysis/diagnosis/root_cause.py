"""Root cause analysis: which violation to fix first, and which others follow from it.

One violation follows from another only if all of these hold:

1. The catalogue links the two requirements. `causes` holds only for effects in a higher layer, and a check can
   assign its violation to another layer. `explains` holds whatever the layers are.
2. The path and the traffic of a finding of each overlap.
3. No control contradicts the link (`Catalogue.with_controls`), and traces do not place the two at different hops.

A finding can narrow these links: see `Finding.setting`, `effects` and `symptom_of`. The findings of one requirement are
therefore divided into several violations if they can have different causes.

A root cause is a violation that follows from nothing. The one that explains most others comes first. Ties go to one
that affects service, then to the lowest layer, then to one that names a setting.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, product

from meshproof.analysis.diagnosis.overlap import Extent, Topology, merge_extents
from meshproof.analysis.diagnosis.traced_losses import TracedLoss
from meshproof.analysis.trace import LossKind
from meshproof.model.catalogue import Level, Requirement
from meshproof.model.formatting import grouped
from meshproof.model.layer import Layer
from meshproof.model.subjects import Location, Traffic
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
        extents: what its findings concern.
        sends: the traffic of its check, which a cause in the network must affect; empty if unknown.
        setting: that of all its findings, as are `effects` and `symptom_of`.
        losses: where its paths lose packets, if all of them were traced.
    """

    requirement: Requirement
    layer: Layer | None = None
    extents: frozenset[Extent] = frozenset({Extent()})
    sends: tuple[Traffic, ...] = ()
    setting: Setting | None = None
    effects: tuple[str, ...] | None = None
    symptom_of: str = ""
    losses: frozenset[TracedLoss] = frozenset()
    findings: tuple[LocatedFinding, ...] = field(default=(), compare=False)

    @property
    def regions(self) -> set[str]:
        """The regions that its findings name."""
        return {region for each in self.extents for region in each.regions}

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

    def rank(item: Violation) -> tuple[int, bool, bool, int, bool]:
        is_narrow, is_harmless = item.effects is not None, not item.requirement.affects_service
        return -len(effects[item]), is_narrow, is_harmless, item.layer_index, item.setting is None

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
        roots.append(
            RootCause(
                _traced_layer(item) or tuple(Layer)[item.layer_index], item.requirement.id, explained, item.findings
            )
        )
    return tuple(roots)


def _traced_layer(item: Violation) -> Layer | None:
    """A failed probe has the layer of its requirement, unless traces show a wrong route."""
    return Layer.FIB if {each.loss.kind for each in item.losses} == {LossKind.MISROUTED} else None


def find_causes(effect: Violation, violated: Sequence[Violation]) -> tuple[str, ...]:
    """Return the ids of the violations that can explain a violated or inconclusive requirement, lowest layer first."""
    return _ids(sorted(_causes(effect, violated), key=lambda other: other.layer_index))


def divide_findings(
    violated: Mapping[Requirement, Sequence[LocatedFinding]], topology: Topology, losses: Sequence[TracedLoss] = ()
) -> list[Violation]:
    """Return a violation for each group of a requirement's findings that can have a cause of its own."""
    groups: list[list[Violation]] = []
    for requirement, findings in violated.items():
        parts = (part for each in findings for part in _parts(requirement, each, topology, losses))
        groups += grouped(((part.setting, part.effects, part.symptom_of), part) for part in parts).values()
    candidates = list(map(_join, groups))
    return [_join(fault) for parts in groups for same in _by_cause(parts, candidates) for fault in _by_hop(same)]


def locate_violation(
    requirement: Requirement, layer: Layer | None, locations: Sequence[Location], topology: Topology
) -> Violation:
    """Build an undivided Violation from the locations of its findings."""
    extents = (x for each in locations or [Location()] for x in topology.extents(each, data_path=requirement.per_path))
    return Violation(requirement, layer, merge_extents(extents))


def _parts(
    requirement: Requirement, located: LocatedFinding, topology: Topology, losses: Sequence[TracedLoss]
) -> Iterator[Violation]:
    """Yield a violation for each extent of a finding."""
    finding = located.finding
    for extent in topology.extents(located.location, data_path=requirement.per_path):
        yield Violation(
            requirement,
            finding.layer,
            extents=frozenset({extent}),
            sends=topology.traffic.get(requirement.layer, ()),
            setting=finding.setting,
            effects=finding.effects,
            symptom_of=finding.symptom_of,
            losses=frozenset(loss for loss in losses if requirement.id in loss.requirements and loss.is_on(extent)),
            findings=(located,),
        )


def _join(parts: Sequence[Violation]) -> Violation:
    findings = tuple(dict.fromkeys(each for part in parts for each in part.findings))
    losses = [part.losses for part in parts]
    return replace(
        parts[0],
        layer=lowest_layer([each.finding for each in findings]),
        extents=merge_extents(each for part in parts for each in part.extents),
        losses=frozenset().union(*losses) if all(losses) else frozenset(),
        findings=findings,
    )


def _by_cause(parts: list[Violation], candidates: Sequence[Violation]) -> Collection[list[Violation]]:
    """Separate the failed paths that the causes of the others do not touch."""
    causes = _causes(_join(parts), candidates) if parts[0].requirement.per_path and not parts[0].setting else []
    return grouped((any(_overlaps(cause, part) for cause in causes), part) for part in parts).values()


def _by_hop(parts: list[Violation]) -> list[list[Violation]]:
    """Separate the faults that traces tell apart.

    A fault of a whole cluster loses packets at many hops, so a sample of its paths must not divide it.
    """
    if not all(part.losses for part in parts):
        return [parts]
    faults: list[list[Violation]] = []
    for traced in (replace(part, losses=frozenset({x})) for part in parts for x in sorted(part.losses, key=repr)):
        same = [fault for fault in faults if any(_is_lost_alike(traced, other) for other in fault)]
        faults = [*(fault for fault in faults if fault not in same), [*chain(*same), traced]]
    return faults


def _is_lost_alike(one: Violation, other: Violation) -> bool:
    return _may_share_hop(one, other) and any(a.shares_traffic(b) for a, b in product(one.extents, other.extents))


def _may_share_hop(one: Violation, other: Violation) -> bool:
    pairs = list(product(one.losses, other.losses))
    return not pairs or any(a.may_be_same_fault(b) for a, b in pairs)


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
    if one.layer_index != other.layer_index or not (_overlaps(one, other) and _overlaps(other, one)):
        return False
    is_linked = a.id in b.higher_layer_effects or b.id in a.higher_layer_effects
    shares_failure_mode = not {*a.causes, *a.symptom_of}.isdisjoint({*b.causes, *b.symptom_of})
    return is_linked or shares_failure_mode or (a.area, a.affects_service) == (b.area, b.affects_service)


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
        is_link = len(cause.regions) == 2 and all(each.is_remote_path for each in cause.extents)
        is_elsewhere = is_link and len(effect.regions) == 1 and not cause.setting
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
    return (cause.effects is None or effect.requirement.id in cause.effects) and _overlaps(cause, effect)


def _overlaps(cause: Violation, effect: Violation) -> bool:
    """Return whether the path and the traffic of a finding of `effect` pass through one of `cause`."""
    return _may_share_hop(cause, effect) and any(
        _is_on_path(cause, fault, effect, found) and _affects_traffic(cause, fault, found.traffic or effect.sends)
        for fault, found in product(cause.extents, effect.extents)
    )


def _is_on_path(cause: Violation, fault: Extent, effect: Violation, found: Extent) -> bool:
    session = _LAYER_INDEX[Layer.SESSION]
    # Sessions between regions and paths within one do not depend on each other. A missing route can affect both.
    if fault.is_remote_path and found.is_local_path and session in (cause.layer_index, effect.layer_index):
        return False
    if effect.requirement.per_path:
        return fault.shares_path(found)
    if effect.layer_index == session and fault.is_remote_path and found.is_remote_path:
        return fault.regions == found.regions
    # A DNS query or a transaction also passes nodes that its finding does not name.
    return not (fault.ends and found.ends and fault.regions.isdisjoint(found.regions))


def _affects_traffic(cause: Violation, fault: Extent, traffic: tuple[Traffic, ...]) -> bool:
    """A port that works is a control for the layers that do not tell ports apart."""
    affects_all_ports = not fault.traffic and cause.layer_index < _LAYER_INDEX[Layer.NAT]
    if affects_all_ports and traffic and all(each.only_port for each in traffic):
        return False
    return fault.shares_traffic(Extent(traffic=traffic))


def _transitive_effects(cause: Violation, causes: Mapping[Violation, set[Violation]]) -> set[Violation]:
    reached = {cause}
    while further := {effect for effect in causes.keys() - reached if causes[effect] & reached}:
        reached |= further
    return reached - {cause}
