"""Root cause analysis: which violation to fix first, and which others follow from it.

One violation follows from another only if all of these hold:

1. The catalogue links the two requirements. `causes` holds only for effects in a higher layer, and a check can
   assign its violation to another layer. `explains` holds whatever the layers are.
2. The path and the traffic of a finding of each overlap.
3. No control contradicts the link (`Catalogue.with_controls`), and traces do not place the two at different hops.

A finding can narrow these links: see `Finding.setting`, `effects` and `symptom_of`. The findings of one requirement are
therefore divided into several violations if they can have different causes.

What is down (`Layer.AVAILABILITY`) explains all that depends on it, and no network fault explains it. The exception
is a state that the network can cause, such as a failing readiness probe: see `_follows_from_network`.

An object that shows a step of the set-up to be missing or wrong (`Finding.correction`) follows only from the address
plan, and explains its linked effects whatever their layers are.

A root cause is a violation that follows from nothing. What is down comes first, then an outdated environment file,
then what cuts traffic, then the earliest step, then the one that explains most others. A setting comes before a
measurement without a layer that has an effect in common with it. Ties go to one that affects service, then to the
lowest layer, then to one that names a setting.

An end-to-end measurement is ranked by the layer of its requirement. Its failure does not show which layer is broken, so
reports name one only if there is other evidence: see `Violation.shown_layer`.

Each rule gives its reason in a `Link`. The recordings' expected.txt show what a change to a rule does.
"""

from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations, product

from meshproof.judge.diagnosis.overlap import Extent, Pods, Topology, merge_extents
from meshproof.judge.diagnosis.traced_losses import TracedLoss
from meshproof.model.availability import State
from meshproof.model.catalogue import Component, Level, Requirement
from meshproof.model.fleet import Capability
from meshproof.model.formatting import format_list, grouped
from meshproof.model.layer import Layer
from meshproof.model.setup import SetupStep
from meshproof.model.subjects import Location, Place, Traffic
from meshproof.model.verdict import Finding, Setting, lowest_layer

_LAYER_INDEX = {layer: height for height, layer in enumerate(Layer)}


@dataclass(frozen=True)
class LocatedFinding:
    """A finding with the regions, nodes and traffic that its subject names, in structured form."""

    finding: Finding
    location: Location


@dataclass(frozen=True)
class Violation:
    """A violated or inconclusive requirement, with the objects that it affects.

    Attributes:
        layer: the layer that the check assigned to its findings; None if the requirement's layer applies.
        extents: the paths and the traffic that its findings concern.
        sends: the traffic that its check sends; empty if unknown. A cause in the network must affect that traffic.
        setting: the setting that all its findings name, if that setting is a root cause (`Setting.is_root`).
        effects: the ids of the only requirements that it can explain; None if the catalogue's links all apply.
        symptom_of: a requirement id. If set, only a violation of it, or a cause of one, explains this violation.
        state: the state of the pods or nodes that its findings report as down; None for other findings.
        step: the set-up step that all its findings report as missing or wrong, if any.
        from_object: an observed object shows that `step` is missing or wrong; otherwise it is only inferred.
        losses: where its paths lose packets; empty unless all of them were traced.
        nodes: the nodes common to all its findings, as their location or as the only node at one end of their path.
        ends_at_unready_pods: all its findings are paths to pods that are not Ready.
        isolated: the node of all its failed paths, if that node's paths fail both within its cluster and to others.
        isolates_mesh_api: the node `isolated` is the only one of its cluster to run clustermesh-apiserver.
    """

    requirement: Requirement
    layer: Layer | None = None
    extents: frozenset[Extent] = frozenset({Extent()})
    sends: tuple[Traffic, ...] = ()
    setting: Setting | None = None
    effects: tuple[str, ...] | None = None
    symptom_of: str = ""
    state: State | None = None
    step: SetupStep | None = None
    from_object: bool = False
    losses: frozenset[TracedLoss] = frozenset()
    nodes: frozenset[Place] = frozenset()
    ends_at_unready_pods: bool = False
    isolated: Place | None = None
    isolates_mesh_api: bool = False
    findings: tuple[LocatedFinding, ...] = field(default=(), compare=False)

    def __str__(self) -> str:
        subjects = dict.fromkeys(located.finding.subject for located in self.findings if located.finding.subject)
        return f"{self.requirement.id} ({format_list(subjects, limit=1)})" if subjects else self.requirement.id

    @property
    def regions(self) -> set[str]:
        """The regions that the violation's findings name."""
        return {region for extent in self.extents for region in extent.regions}

    @property
    def is_down(self) -> bool:
        """Whether the violation is of a region, node or workload that is down, and not because of the network."""
        return self.layer is Layer.AVAILABILITY

    @property
    def concerns_file(self) -> bool:
        """Whether the violation says that the environment file is outdated."""
        return any(located.finding.concerns_file for located in self.findings)

    @property
    def is_advisory(self) -> bool:
        """Whether the violation has only advisory findings, which by default do not make the run fail."""
        return bool(self.findings) and all(located.finding.status.is_advisory for located in self.findings)

    @property
    def is_failed_traffic(self) -> bool:
        """Whether the violation is of pod traffic that failed. A requirement with controls only suggests that."""
        requirement = self.requirement
        is_data_plane = _LAYER_INDEX[requirement.layer] >= _LAYER_INDEX[Layer.FIB]
        return requirement.end_to_end and is_data_plane and not (requirement.controls or self.is_advisory)

    @property
    def layer_index(self) -> int:
        """The index of the violation's layer, lowest first."""
        return _LAYER_INDEX[self.layer or self.requirement.layer]

    @property
    def shown_layer(self) -> Layer | None:
        """The faulty layer, as the findings, the requirement or all packet traces show it; None without evidence."""
        if self.layer:
            return self.layer
        if not self.requirement.end_to_end:
            return self.requirement.layer
        traced = {flow.loss.layer for flow in self.losses}
        return traced.pop() if len(traced) == 1 else None

    @property
    def objects(self) -> set[tuple[str, str]]:
        """The (kind, name) of each API object in which the violation's findings blame a field (`Finding.setting`)."""
        settings = (located.finding.setting for located in self.findings)
        return {(setting.kind, setting.name) for setting in settings if setting}


@dataclass(frozen=True)
class RootCause:
    """A violation that follows from no other.

    Attributes:
        layer: None if there is no evidence for a layer.
        explains: the ids of the violations that follow from it, directly or transitively, or that show the same
            fault: the same missing step in the same place, or failures of the same node. They are in input order.
        findings: the requirement's findings that have this cause.
        losses: as in `Violation`.
    """

    layer: Layer | None
    requirement: str
    explains: tuple[str, ...] = field(default=())
    findings: tuple[LocatedFinding, ...] = field(default=(), compare=False)
    losses: frozenset[TracedLoss] = field(default=frozenset(), compare=False)


@dataclass(frozen=True)
class Link:
    """The answer to whether one violation explains another.

    Attributes:
        holds: True if it does.
        reason: the rule that decided, worded as a clause that can follow "because".
    """

    holds: bool
    reason: str


def find_root_causes(violated: Sequence[Violation]) -> tuple[RootCause, ...]:
    """Return one root cause per independent fault, in the order in which to fix them. Ties keep the input order."""
    causes = {fault: set(_causes(fault, violated)) for fault in violated}
    unexplained = [fault for fault in violated if not causes[fault]]
    # Direct links ignore the layers, so they can form a cycle, to which no other violation leads.
    reached = set(unexplained).union(*(_transitive_effects(fault, causes) for fault in unexplained))
    unexplained += [fault for fault in violated if fault not in reached]
    effects = {fault: _transitive_effects(fault, causes) for fault in unexplained}
    explained_by_settings = {effect for fault in unexplained if fault.setting for effect in effects[fault]}

    def rank(item: Violation) -> tuple[int, ...]:
        is_harmless = not item.requirement.affects_service
        ties = is_harmless, item.layer_index, not item.objects
        position = item.step.position if item.step and not item.is_advisory else len(SetupStep)
        has_stopped = item.is_down and not item.from_object  # what was never installed is a step like the others
        # A failed measurement that shows no layer is only a guess at what a setting is known to cause.
        is_guess = not (item.shown_layer or item.setting) and not explained_by_settings.isdisjoint(effects[item])
        cuts_traffic = any(other.is_failed_traffic for other in (item, *effects[item]))
        return not has_stopped, not item.concerns_file, not cuts_traffic, position, is_guess, -len(effects[item]), *ties

    roots: list[RootCause] = []
    covered: set[Violation] = set()
    for fault in sorted(unexplained, key=rank):
        if fault in covered:
            continue
        is_minor = _is_recommendation(fault.requirement) and not effects[fault]
        if is_minor and roots:  # it is reported as a root cause only if it ranks first
            continue
        same_fault = _violations_of_same_fault(fault, unexplained)
        if fault.is_advisory and not fault.is_down:  # a risk is not a second cause of what is down
            effects[fault] -= {effect for effect in effects[fault] if any(cause.is_down for cause in causes[effect])}
        covered |= effects[fault] | same_fault
        same_step = {other for other in same_fault - {fault} if fault.step and other.step is fault.step}
        same_node = {other for other in same_fault - {fault} if fault.nodes & other.nodes}
        explained = _ids([other for other in violated if other in effects[fault] | same_step | same_node])
        roots.append(RootCause(fault.shown_layer, fault.requirement.id, explained, fault.findings, fault.losses))
    return tuple(roots)


def _is_recommendation(requirement: Requirement) -> bool:
    return requirement.level is Level.SHOULD and not requirement.affects_service


def find_causes(effect: Violation, violated: Sequence[Violation]) -> tuple[str, ...]:
    """Return the requirement ids of the violations in `violated` that can explain `effect`, lowest layer first.

    `effect` stands for a violated or an inconclusive requirement.
    """
    causes = _causes(effect, violated)
    behind = [first for cause in causes if cause.is_down for first in _causes(cause, violated)]
    return _ids(sorted([*behind, *causes], key=lambda other: other.layer_index))


def describe_links(violated: Sequence[Violation]) -> Iterator[str]:
    """Yield a sentence for each violation that explains another, and for root causes that may be the same fault."""
    causes = {effect: _causes(effect, violated) for effect in violated}
    for effect, reasons in causes.items():
        for cause, reason in reasons.items():
            yield f"{cause} explains {effect}, because {reason}"
    unexplained = [violation for violation in violated if not causes[violation]]
    for one, other in combinations(unexplained, 2):
        if _may_be_same_fault(one, other) or _may_be_same_fault(other, one):
            yield f"{one} and {other} may be one fault, because they are related and have the same layer and place"


def divide_findings(
    violated: Mapping[Requirement, Sequence[LocatedFinding]], topology: Topology, losses: Sequence[TracedLoss] = ()
) -> list[Violation]:
    """Group each requirement's findings into violations, so that findings with different causes are separate."""
    groups: list[list[Violation]] = []
    for requirement, findings in violated.items():
        parts = (part for located in findings for part in _parts(requirement, located, topology, losses))
        groups += grouped((_grouping_key(part), part) for part in parts).values()
    candidates = list(map(_join, groups))

    violations: list[Violation] = []
    for group in groups:
        for same_cause in _split_by_cause(group, candidates):
            violations += map(_join, _split_by_hop(same_cause))
    violations = [_with_isolated_node(violation, violations, topology) for violation in violations]
    return [replace(other, layer=None) if _follows_from_network(other, violations) else other for other in violations]


def _with_isolated_node(paths: Violation, violated: Sequence[Violation], topology: Topology) -> Violation:
    """Return `paths`, with `Violation.isolated` set if it applies."""
    for other in violated:
        for remote, local in ((paths, other), (other, paths)):
            is_local = local.requirement.per_path and all(extent.is_local_path for extent in local.extents)
            if is_local and (node := _shared_node(remote, local)):
                hosts = {host for host in topology.mesh_api_nodes if host.region == node.region}
                return replace(paths, isolated=node, isolates_mesh_api=hosts == {node})
    return paths


def _follows_from_network(pod: Violation, violated: Sequence[Violation]) -> bool:
    """Return whether a pod that crashes, waits or is not Ready can be a symptom of a network fault in `violated`."""
    if not (pod.state and pod.state.may_follow_from_network):
        return False
    as_symptom = replace(pod, layer=None)
    others = (other for other in violated if other.requirement is not pod.requirement and not other.is_advisory)
    return any(_link(other, as_symptom).holds and _is_independent(other, pod) for other in others)


def _is_independent(fault: Violation, pod: Violation) -> bool:
    """Return whether `fault` stands on its own, rather than resulting from the unready pod that `pod` reports."""
    if not _link(pod, fault).holds:
        return True
    if fault.is_down:
        return False
    if fault.layer or fault.losses:  # its findings or its traces show what is wrong in the network
        return True
    if pod.requirement.id in fault.requirement.depends_on:
        return False
    is_below = fault.layer_index < _LAYER_INDEX[pod.requirement.layer]
    return is_below or all(len(extent.ends) == 2 for extent in fault.extents)


def _grouping_key(part: Violation) -> Hashable:
    """Return the key by which the findings of a requirement are grouped into one violation.

    A probe check reports a whole node only if no failed path explains that node's failures. A finding about a node and
    a finding about a path can therefore be different faults.
    """
    is_path = part.requirement.per_path and all(len(extent.ends) == 2 for extent in part.extents)
    named = part.setting, frozenset(part.objects), part.step, part.from_object
    return named, part.effects, part.symptom_of, part.is_down, part.concerns_file, part.state, is_path


def locate_violation(
    requirement: Requirement, layer: Layer | None, locations: Sequence[Location], topology: Topology
) -> Violation:
    """Return one violation for a whole requirement, with the regions, nodes and paths of these locations."""
    extents: list[Extent] = []
    for location in locations or [Location()]:
        extents += topology.extents(location, data_path=requirement.per_path)
    return Violation(requirement, layer, merge_extents(extents))


def _parts(
    requirement: Requirement, located: LocatedFinding, topology: Topology, losses: Sequence[TracedLoss]
) -> Iterator[Violation]:
    """Yield a violation for each region or pair of regions that a finding concerns."""
    finding = located.finding
    root = finding.setting if finding.setting and finding.setting.is_root else None
    correction = finding.correction
    nodes = topology.single_nodes(located.location)
    ends_at_unready_pods = topology.ends_at_unready_pods(located.location)
    for extent in topology.extents(located.location, data_path=requirement.per_path):
        yield Violation(
            requirement,
            finding.layer,
            extents=frozenset({extent}),
            sends=topology.traffic.get(requirement.layer, ()),
            setting=root,
            effects=finding.effects,
            symptom_of=finding.symptom_of,
            state=finding.state,
            step=correction.step if correction else None,
            from_object=bool(correction and not correction.is_inferred),
            losses=frozenset(loss for loss in losses if loss.is_evidence_for(requirement, extent)),
            nodes=nodes,
            ends_at_unready_pods=ends_at_unready_pods,
            findings=(located,),
        )


def _join(parts: Sequence[Violation]) -> Violation:
    """Merge parts that have the same `_grouping_key` into one violation."""
    findings = tuple(dict.fromkeys(finding for part in parts for finding in part.findings))
    losses = [part.losses for part in parts]
    layered = [located.finding for located in findings]
    if parts[0].requirement.end_to_end:  # one finding that names a layer is enough evidence
        layered = [finding for finding in layered if finding.layer]
    return replace(
        parts[0],
        layer=lowest_layer(layered),
        extents=merge_extents(extent for part in parts for extent in part.extents),
        losses=frozenset().union(*losses) if all(losses) else frozenset(),
        nodes=frozenset.intersection(*(part.nodes for part in parts)),
        ends_at_unready_pods=all(part.ends_at_unready_pods for part in parts),
        findings=findings,
    )


def _split_by_cause(parts: list[Violation], candidates: Sequence[Violation]) -> Collection[list[Violation]]:
    """Split one requirement's failed paths or sessions into those that a violation explains and the rest.

    `candidates` are the possible causes. Return the non-empty groups. The `parts` stay in one group if they are not
    about paths, sessions or queries between regions, or if they name a setting as their root cause.
    """
    requirement = parts[0].requirement
    are_queries = requirement.layer is Layer.DNS and all(end.is_remote_path for part in parts for end in part.extents)
    if parts[0].setting or not (requirement.per_path or requirement.layer is Layer.SESSION or are_queries):
        return [parts]
    causes = _causes(_join(parts), candidates)

    def is_explained(part: Violation) -> bool:
        return any(_overlaps(cause, part) for cause in causes)

    return grouped((is_explained(part), part) for part in parts).values()


def _split_by_hop(parts: list[Violation]) -> list[list[Violation]]:
    """Group partial violations by the fault that their packet traces show.

    Nothing is separated unless every part was traced. A fault of a whole cluster loses packets at many hops, and a
    sample of its paths would look like several faults.
    """
    if not all(part.losses for part in parts):
        return [parts]
    faults: list[list[Violation]] = []
    for part in parts:
        for loss in sorted(part.losses, key=repr):
            faults = _add_to_faults(replace(part, losses=frozenset({loss})), faults)
    return faults


def _add_to_faults(traced: Violation, faults: list[list[Violation]]) -> list[list[Violation]]:
    """`traced` and all groups whose packet loss may be the same as its own become one group."""
    separate: list[list[Violation]] = []
    merged: list[Violation] = []
    for fault in faults:
        if any(_may_be_same_loss(traced, other) for other in fault):
            merged += fault
        else:
            separate.append(fault)
    return [*separate, [*merged, traced]]


def _may_be_same_loss(one: Violation, other: Violation) -> bool:
    if not _may_share_hop(one, other):
        return False
    return any(a.ends == b.ends or a.shares_traffic(b) for a, b in product(one.extents, other.extents))


def _may_share_hop(one: Violation, other: Violation) -> bool:
    pairs = list(product(one.losses, other.losses))
    return not pairs or any(a.may_be_same_fault(b) for a, b in pairs)


def _ids(violations: Sequence[Violation]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(violation.requirement.id for violation in violations))


def _violations_of_same_fault(first: Violation, unexplained: Sequence[Violation]) -> set[Violation]:
    """Return `first` and the violations in `unexplained` that may show the same fault, directly or transitively.

    For example, a missing peering and a failed ping can show one fault.
    """
    found = {first}
    pending = [first]
    while pending:
        current = pending.pop()
        for other in unexplained:
            if other not in found and _may_be_same_fault(current, other):
                found.add(other)
                pending.append(other)
    return found


def _may_be_same_fault(one: Violation, other: Violation) -> bool:
    if one.concerns_file or other.concerns_file or (other.from_object and other.step is not one.step):
        return False
    if _have_different_settings(one, other):
        return False
    if one.layer_index != other.layer_index:
        return False
    if one.is_down:
        return one.requirement is other.requirement and one.regions == other.regions
    if other.setting and one.shown_layer is None:  # nothing shows that the measured failure is in the setting's layer
        return False
    if not (_overlaps(one, other) and _overlaps(other, one)):
        return False
    return _are_related(one.requirement, other.requirement)


def _have_different_settings(one: Violation, other: Violation) -> bool:
    if one.requirement is other.requirement:
        return one.setting != other.setting or _is_beyond_objects(one, other) or _is_beyond_objects(other, one)
    if one.objects and other.objects:
        return not other.objects <= one.objects
    return False


def _is_beyond_objects(named: Violation, other: Violation) -> bool:
    """Return whether `other` also occurs in clusters where the API objects that `named` blames cannot explain it.

    That is so if a finding of `other` concerns none of those objects' clusters. The result is False if `named` blames
    no object, or has a setting as its root cause.
    """
    regions = {located.finding.setting.region for located in named.findings if located.finding.setting}
    if not regions or named.setting:
        return False
    return any(extent.regions and regions.isdisjoint(extent.regions) for extent in other.extents)


def _are_related(a: Requirement, b: Requirement) -> bool:
    if a.id in b.higher_layer_effects or b.id in a.higher_layer_effects:
        return True
    if not {*a.causes, *a.symptom_of}.isdisjoint({*b.causes, *b.symptom_of}):  # they share a failure mode
        return True
    return (a.area, a.affects_service) == (b.area, b.affects_service)


def _causes(effect: Violation, violated: Sequence[Violation]) -> dict[Violation, str]:
    """Return {violation: reason} for the violations in `violated` that explain `effect`.

    An `effect` that is not in `violated` stands for an inconclusive requirement. Its causes are the violations that
    prevented its measurement.
    """
    if effect not in violated:
        obstacles = [other for other in violated if _prevents_verdict(other, effect)]
        return dict.fromkeys(obstacles, "it prevents the measurement")
    if effect.setting:
        first = next(other for other in violated if other.setting == effect.setting)
        return {} if first == effect else {first: "it is the first that names the same setting"}
    links = {other: _link(other, effect) for other in violated}
    return {other: link.reason for other, link in links.items() if link.holds}


def _directly_linked(cause: Violation, effect: Violation) -> bool:
    return effect.requirement.id in cause.requirement.direct_effects


def _link(cause: Violation, effect: Violation) -> Link:
    """The first rule that matches decides."""
    if effect.concerns_file:
        return Link(False, "no fault explains that the environment file is outdated")
    if cause.concerns_file:
        is_attributed = effect.symptom_of == cause.requirement.id and effect.effects == ()
        return Link(is_attributed, "only what was attributed to an outdated environment file follows from it")
    if effect.is_down:
        return _link_to_down(cause, effect)
    if effect.from_object and not _supplies_values(cause, effect):
        return Link(False, "an object accounts for the effect")
    if cause.is_down:
        return _link_from_down(cause, effect)
    return _link_of_isolated_node(cause, effect) or _link_on_path(cause, effect)


def _link_of_isolated_node(cause: Violation, effect: Violation) -> Link | None:
    """Return None if no rule about `Violation.isolated` applies."""
    if effect.isolated and effect.isolated not in cause.nodes and len(cause.regions) > 1 and not cause.from_object:
        return Link(False, "a fault between regions does not cut a node off from its own cluster")
    if not (cause.isolated and cause.isolates_mesh_api and effect.step) or effect.isolated:
        return None
    if all(extent.is_remote_path and extent.ends[1].region == cause.isolated.region for extent in effect.extents):
        return Link(True, f"{cause.isolated.node} is isolated, and runs clustermesh-apiserver")
    return None


def _link_on_path(cause: Violation, effect: Violation) -> Link:
    if not _may_affect(cause, effect):
        return Link(False, "they concern other paths or traffic, or the cause's finding rules the effect out")
    if cause.requirement is effect.requirement:
        if cause.from_object:
            return Link(True, "it names an object that is wrong for the same requirement")
        return Link(False, "a requirement does not explain itself")
    if cause.is_advisory and not effect.is_advisory and not _is_evidence_of_harm(effect, cause):
        return Link(False, "the effect does not measure what the advisory puts at risk")
    if effect.requirement.within_cluster and _is_of_node_elsewhere(cause, effect):
        return Link(False, "the cause is a node's, and the effect's traffic stays in another cluster")
    if effect.symptom_of:
        return _link_to_symptom(cause, effect)
    return _link_in_catalogue(cause, effect)


def _link_to_symptom(cause: Violation, effect: Violation) -> Link:
    if cause.effects and _directly_linked(cause, effect) and cause.layer_index == effect.layer_index:
        return Link(True, "its findings name this effect, and they share a layer and a path")
    if effect.symptom_of not in _broken_by(cause.requirement):
        return Link(False, f"the effect can follow only from {effect.symptom_of}")
    if _is_elsewhere(cause, effect):
        return Link(False, "a fault between two regions explains nothing within one")
    return Link(True, f"the effect is a symptom of {effect.symptom_of}, which the cause is or can break")


def _link_in_catalogue(cause: Violation, effect: Violation) -> Link:
    if _directly_linked(effect, cause) or cause.symptom_of == effect.requirement.id:
        return Link(False, "the catalogue or a finding links them the other way")
    if _directly_linked(cause, effect):
        return Link(True, "the catalogue links them directly, and they share a path")
    if _hides_new_pods(cause, effect):
        return Link(True, "policy does not learn of new pods")
    if cause.effects and cause.layer_index == effect.layer_index:
        return Link(True, "its findings name this effect, and they share a layer and a path")
    node = _shared_node(cause, effect)
    if node and cause.shown_layer is Layer.MTU and _may_miss_updates(effect):
        return Link(True, f"{node.node} loses large packets, such as those with updates from its API server")
    if effect.requirement.id not in cause.requirement.higher_layer_effects:
        return Link(False, "the catalogue does not link them, or a control rules the link out")
    if cause.from_object:
        return Link(True, "it names a wrong object that can have this effect, and they share a path")
    if cause.layer_index < effect.layer_index:
        return Link(True, "it is in a lower layer and can have this effect, and they share a path")
    if node and effect.requirement.per_path and all(extent.is_local_path for extent in effect.extents):
        return Link(True, f"all their failed paths have an end on {node.node}")
    return Link(False, "the cause is not in a lower layer")


def _may_miss_updates(effect: Violation) -> bool:
    """The servers of DNS and Services watch the API. A finding that shows a layer has another cause."""
    return effect.layer is None and effect.requirement.layer in (Layer.DNS, Layer.SERVICE)


def _shared_node(remote: Violation, other: Violation) -> Place | None:
    """Return the one node that all findings of both violations share, or None.

    The result is also None unless `remote` is a violation of cross-cluster paths. Only such paths identify the faulty
    node even in a cluster of two nodes, so callers treat `remote` as the cause.
    """
    if not (remote.requirement.per_path and all(extent.is_remote_path for extent in remote.extents)):
        return None
    shared = remote.nodes & other.nodes
    return next(iter(shared)) if len(shared) == 1 else None


def _supplies_values(cause: Violation, step: Violation) -> bool:
    """A wrong address plan makes the objects that are compared with it look wrong."""
    return cause.requirement.layer is Layer.ADDRESSING and step.requirement.layer is not Layer.ADDRESSING


def _link_to_down(cause: Violation, effect: Violation) -> Link:
    """Only a node or a CNI agent that is down, or an IP pool that gives a pod no address, can be the cause."""
    if not cause.is_down:
        return Link(False, "no network fault explains what is down")
    if effect.state is None or cause.effects is not None or cause.regions.isdisjoint(effect.regions):
        return Link(False, "the effect has no state that can follow from the cause in its region")
    if _lacks_agent(effect, cause):
        return Link(True, "the effect needs the CNI's agent on its node")
    if cause.requirement.component is Component.IPAM and effect.state is State.NO_SANDBOX:
        return Link(True, "a pod gets no sandbox without an address")
    is_pod_on_node = cause.requirement.component is Component.NODE and effect.requirement is not cause.requirement
    if is_pod_on_node and effect.state.may_follow_from_node and not _lacks_agent(cause, effect):
        return Link(True, "a node that is down can put a pod in this state")
    return Link(False, "the cause does not keep the effect from starting")


def _lacks_agent(effect: Violation, cause: Violation) -> bool:
    # The CNI's other components use a network themselves.
    is_agent = cause.requirement.component is Component.CNI and not cause.symptom_of
    if not is_agent or cause == effect:
        return False
    needs_agent = effect.state in (State.NO_SANDBOX, State.NO_ROUTING_DAEMON)
    return needs_agent and any(a.shares_path(b) for a, b in product(cause.extents, effect.extents))


def _link_from_down(down: Violation, effect: Violation) -> Link:
    if effect.requirement is down.requirement and _overlaps(down, effect):
        return Link(True, "the same requirement finds something down in the same place")
    lacked = {located.finding.lacks for located in effect.findings}
    if effect.symptom_of == down.requirement.id and lacked and lacked.issubset(down.regions):
        return Link(True, "the effect is a missing setting for the region that is lost")
    if not _may_affect(down, effect):
        return Link(False, "they concern other places, or the cause's finding rules the effect out")
    if effect.shown_layer is Layer.MTU:
        return Link(False, "what is down would lose small packets too")
    if _hides_new_pods(down, effect):
        return Link(True, "policy does not learn of new pods")
    if down.requirement.layer is Layer.SQL and effect.ends_at_unready_pods and _fails_although_allowed(effect):
        return Link(True, "the effect's flows all end at database pods that are not Ready")
    # A pod's own state can follow only from the network that it uses.
    links = {effect.symptom_of} if effect.state and effect.symptom_of else {effect.symptom_of, effect.requirement.id}
    if links.isdisjoint(_broken_by(down.requirement)):
        return Link(False, "the effect does not need what is down")
    return Link(True, "the effect needs something that is down")


def _fails_although_allowed(effect: Violation) -> bool:
    """Return whether a violation reports that required connections fail, although no policy is known to deny them."""
    requirement = effect.requirement
    return requirement.layer is Layer.POLICY and requirement.affects_service and effect.layer is None


def _hides_new_pods(cause: Violation, effect: Violation) -> bool:
    """Return whether `cause` keeps the policy engine from learning of new pods, and `effect` tests such pods.

    The probes between other pods can still pass.
    """
    requirement = effect.requirement
    measures_policy = requirement.layer is Layer.POLICY and bool(requirement.symptom_of)
    if cause.is_down:
        return measures_policy and cause.requirement.component is Component.CNI
    if not (cause.step and cause.step.shares_identities) or effect.layer:
        return False
    measures_sql = requirement.layer is Layer.SQL and requirement.end_to_end  # the run's clients are new pods
    return measures_policy or measures_sql


def _is_evidence_of_harm(failure: Violation, advisory: Violation) -> bool:
    """Return whether `failure` can be the damage that `advisory` only warns about."""
    is_network_failure = failure.layer_index <= _LAYER_INDEX[Layer.DNS]
    return is_network_failure or _directly_linked(advisory, failure)


def _is_elsewhere(cause: Violation, effect: Violation) -> bool:
    if cause.setting or len(effect.regions) != 1:
        return False
    return len(cause.regions) == 2 and all(extent.is_remote_path for extent in cause.extents)


def _is_of_node_elsewhere(cause: Violation, effect: Violation) -> bool:
    regions = {node.region for node in cause.nodes}
    return bool(regions and effect.regions) and regions.isdisjoint(effect.regions)


def _prevents_verdict(cause: Violation, undecided: Violation) -> bool:
    source, target = cause.requirement, undecided.requirement
    linked = not _broken_by(source).isdisjoint((target.id, *target.depends_on))
    linked |= cause.is_down and bool(undecided.regions) and undecided.regions <= cause.regions
    return linked and source.id != target.id and _may_affect(cause, undecided)


def _broken_by(requirement: Requirement) -> frozenset[str]:
    return requirement.higher_layer_effects | requirement.direct_effects | {requirement.id}


def _may_affect(cause: Violation, effect: Violation) -> bool:
    return (cause.effects is None or effect.requirement.id in cause.effects) and _overlaps(cause, effect)


def _overlaps(cause: Violation, effect: Violation) -> bool:
    if cause.is_down and effect.layer_index == _LAYER_INDEX[Layer.SQL] and effect.state is None:
        return True  # the members of all regions form one database
    if not _may_share_hop(cause, effect):
        return False
    pods = _measured_pods(effect.requirement)
    faults = [extent for extent in cause.extents if pods not in extent.unaffected]
    return any(
        _is_on_path(cause, fault, effect, found) and _affects_traffic(cause, fault, found.traffic or effect.sends)
        for fault, found in product(faults, effect.extents)
    )


def _measured_pods(requirement: Requirement) -> Pods:
    if Capability.FLOWS in requirement.needs:
        return Pods.OTHER
    if requirement.layer in (Layer.TLS, Layer.SQL):
        return Pods.DATABASE
    return Pods.TEST


def _is_on_path(cause: Violation, fault: Extent, effect: Violation, found: Extent) -> bool:
    """`fault` is the extent of a finding of `cause`, and `found` that of a finding of `effect`."""
    session = _LAYER_INDEX[Layer.SESSION]
    # Sessions between regions and paths within one do not depend on each other. A missing route can affect both.
    is_remote_fault_on_local_path = fault.is_remote_path and found.is_local_path
    if is_remote_fault_on_local_path and session in (cause.layer_index, effect.layer_index):
        return False
    if effect.requirement.per_path:
        return fault.shares_path(found)
    are_both_remote = fault.is_remote_path and found.is_remote_path
    if are_both_remote and (effect.layer_index == session or effect.requirement.layer is Layer.DNS):
        return fault.regions == found.regions
    if not (fault.ends and found.ends):
        return True
    # A DNS query or a transaction also passes nodes that its finding does not name. `Extent.unaffected` limits that.
    return not fault.regions.isdisjoint(found.regions)


def _affects_traffic(cause: Violation, fault: Extent, traffic: tuple[Traffic, ...]) -> bool:
    """A fault below NAT that names no traffic affects all ports, so it does not explain the failure of only one."""
    affects_all_ports = not (fault.traffic or cause.is_down) and cause.layer_index < _LAYER_INDEX[Layer.NAT]
    other_ports_work = bool(traffic) and all(sent.only_port for sent in traffic)
    if affects_all_ports and other_ports_work:
        return False
    return fault.shares_traffic(Extent(traffic=traffic))


def _transitive_effects(cause: Violation, causes: Mapping[Violation, set[Violation]]) -> set[Violation]:
    """`causes` has the direct causes of each violation."""
    reached = {cause}
    while True:
        further = {effect for effect in causes.keys() - reached if causes[effect] & reached}
        if not further:
            return reached - {cause}
        reached |= further
