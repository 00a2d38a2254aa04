"""The answers to the catalogue's questions, derived from the verdicts (docs/reference/answers.md). No I/O."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Self

from meshproof.analysis.diagnosis.partition import cross_region_probes
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.measure import coverage_remarks
from meshproof.analysis.survival.outages import REGION_LOSS_MODES
from meshproof.model.catalogue import FILE, Question
from meshproof.model.facts import Enforcement, Inventory, Mtu, PeerKind, ProbeProtocol, ProbeScope, ReachabilityMatrix
from meshproof.model.fleet import Capability, reads_kernel_routes
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.layer import Layer
from meshproof.model.plan import DATABASE, Cni, Plan
from meshproof.model.subjects import Place
from meshproof.model.verdict import Finding, Outcome, Status
from meshproof.reporting.aggregation import RequirementResult, RunResults
from meshproof.reporting.database_state import PresentState
from meshproof.reporting.model import Answer, AnswerEntry, OutageEntry, count_advisories
from meshproof.reporting.places import (
    RegionPair,
    common_place,
    describe_locations,
    describe_partition,
    involves,
    name_places,
)

MAX_TITLE_PORTS = 3
SURVIVAL = "survival"
BETWEEN_CLUSTERS = "NET-POD-002"
NAMES = "NET-DNS-006"
NODES = "NET-ADDR-013"
PLACEMENT = "DB-SURV-012"

_STAND_IN_NAMES = {"calico": "Calico", "cilium": "Cilium", "encapsulation": "tunnel", "database": "PostgreSQL"}
_DECIDED = (Outcome.MET, Outcome.VIOLATED, Outcome.WAIVED)


@dataclass(frozen=True)
class Measured:
    """The measured values that a report's answers quote. Each is 0 or empty if its facts were not gathered.

    Attributes:
        nodes: the number of nodes in all clusters, including any that the run excluded.
        probed_nodes: the number of nodes whose probe pods sent TCP probes to another cluster.
        packet_size: the largest IP packet, in bytes, that passed every probed path between pods of two clusters.
        full_scan: whether every database pod that was scanned for ingress was scanned on all its TCP ports.
        enters_pods: whether policy was probed from the database's own pods, and not only from test pods.
        pairs: whether the TCP and UDP probes between the pods of two regions passed, as distinct values.
        restart_limits: a clause that names what pods and nodes need to return, and the run could not see.
    """

    nodes: int = 0
    probed_nodes: int = 0
    packet_size: int = 0
    full_scan: bool = False
    enters_pods: bool = False
    pairs: Mapping[RegionPair, Collection[bool]] = field(default_factory=dict, compare=False)
    restart_limits: str = ""

    @classmethod
    def of(cls, inventory: Inventory, matrix: ReachabilityMatrix, mtu: Mtu, enforcement: Enforcement) -> Self:
        """Extract the node counts, packet size and probe coverage from the facts of a run."""
        probes = matrix.select(ProbeScope.BETWEEN_CLUSTERS, ProbeProtocol.TCP)
        senders = [matrix.endpoints[index] for index in set(probes.source)]
        pod_paths = [path for path in mtu.paths if not path.source.on_host]
        sizes = [path.largest or 0 for path in pod_paths]
        ingress_scans = [port_scan for port_scan in enforcement.sweeps if port_scan.control is not None]
        return cls(
            nodes=len(inventory.nodes) + len(inventory.excluded_nodes),
            probed_nodes=len({(sender.region, sender.node) for sender in senders}),
            packet_size=min(sizes, default=0),
            full_scan=bool(ingress_scans) and not any(scan.ports for scan in ingress_scans),
            enters_pods=PeerKind.MEMBER
            in {enforcement.participants[trial.source].kind for trial in enforcement.trials},
            pairs=_results_by_pair(matrix) if probes.lost else {},
        )


def _results_by_pair(matrix: ReachabilityMatrix) -> dict[RegionPair, list[bool]]:
    results = set()
    for family in filter(None, (matrix, matrix.ipv6)):
        for source, target, protocol, passed in cross_region_probes(family):
            if protocol is not ProbeProtocol.ICMP:  # ping may be filtered
                results.add(((source.region, target.region), passed))
    return grouped(results)


def answer_questions(
    results: RunResults,
    plan: Plan,
    *,
    blocking: Collection[str] = (),
    access: Collection[Capability] | None = None,
    stand_ins: Collection[str] = (),
    outages: Sequence[OutageEntry] = (),
    measured: Measured | None = None,
    database: PresentState | None = None,
    file: str = FILE,
    whole_run: str = f"meshproof run {FILE}",
) -> tuple[AnswerEntry, ...]:
    """Answer each of the catalogue's questions with yes, no, partly or not tested, from a run's verdicts.

    Args:
        results: the verdicts and the questions.
        plan: the content of the environment file.
        blocking: the ids of the requirements that fail the run's gate, which can be stricter than the default one.
        access: the run's effective capabilities. With them, each answer says what it rests on.
        stand_ins: the components that the environment simulates.
        outages: the run's outages, for the worst RTO and the regions that were lost.
        measured: the measured values to quote. Without them, the sentences have only the numbers of the plan.
        database: the database's present state, which decides the survival answer if something is down or unreachable.
        file: the environment file, as the next steps name it.
        whole_run: the command that repeats the run without filters.
    """
    measured = measured or Measured()
    evidence = {} if access is None else _describe_evidence(results, plan, access, measured)
    if database and not _is_incident(results, database, after_outages=bool(outages), has_failed=bool(blocking)):
        database = None
    run = _Run(
        results, plan, access or (), evidence, stand_ins, outages, measured, database, file, whole_run, bool(blocking)
    )
    return tuple(_answer(_Basis.of(question, results, blocking), run) for question in results.questions)


def _is_incident(results: RunResults, database: PresentState, *, after_outages: bool, has_failed: bool) -> bool:
    """Return whether something is down or degraded, so that the answers must use the database's present state.

    If the run injected outages, this is true only if the run fails and leaves the database degraded.
    """
    if after_outages:
        return has_failed and database.is_degraded
    failing = {row.requirement.id for row in results.rows if Status.FAILS in row.statuses}
    was_degraded = any(row.withheld for row in results.rows)
    return database.is_degraded or was_degraded or BETWEEN_CLUSTERS in failing or bool(_down_places(results.rows))


def _uncovered_nodes(results: RunResults) -> list[Place]:
    return _down_places([row for row in results.rows if row.requirement.id == NODES])


def _down_places(rows: Sequence[RequirementResult]) -> list[Place]:
    violations = (violation for row in rows for violation in row.violations if violation.finding.status is Status.FAILS)
    down = (violation for violation in violations if violation.finding.layer is Layer.AVAILABILITY)
    return list(dict.fromkeys(place for violation in down for place in violation.location.places))


@dataclass(frozen=True)
class _Run:
    """The data of a run that all answers need.

    `evidence` maps each question to a note on its evidence. `database` is set only if something is down or degraded.
    """

    results: RunResults
    plan: Plan
    access: Collection[Capability]
    evidence: Mapping[str, str]
    stand_ins: Collection[str]
    outages: Sequence[OutageEntry]
    measured: Measured
    database: PresentState | None
    file: str
    whole_run: str
    has_failed: bool


@dataclass(frozen=True)
class _Basis:
    """The requirement results that decide one question of the report, grouped by their effect on the answer.

    `violated` omits the advisories. `failed` has the essential requirements that fail the gate without making the
    answer "no", and `root_causes` the related ones that fail it and follow from no other violation. `holds_except`
    maps the id of an undecided requirement to the only places where it is unverified.
    """

    question: Question
    essential: list[RequirementResult]
    met: list[RequirementResult]
    undecided: list[RequirementResult]
    failed: list[RequirementResult]
    root_causes: list[RequirementResult]
    waived: list[RequirementResult]
    advisories: list[RequirementResult]
    violated: list[RequirementResult]
    refuting: list[RequirementResult]
    holds_except: Mapping[str, Sequence[Place]]

    @classmethod
    def of(cls, question: Question, results: RunResults, blocking: Collection[str]) -> Self:
        decisive = dict.fromkeys((*question.refuted_by, *question.essential))
        rows = [results.row(identifier) for identifier in decisive | dict.fromkeys(question.related)]
        essential = [row for row in map(results.row, question.essential) if row.verdict is not Outcome.NOT_APPLICABLE]
        own = {*question.essential, *question.related}
        rows = [row for row in rows if row.requirement.id in own or _is_relevant(row, question)]
        violated = [row for row in rows if Status.FAILS in row.statuses]
        refuting = [row for row in violated if _refutes(row, question)]
        undecided = [row for row in essential if Status.UNDECIDED in row.statuses or row.partial]
        failed = [row for row in essential if row in violated or row.requirement.id in blocking]
        related = [row for row in violated if row not in essential and row not in refuting]
        waived = [row for row in map(results.row, decisive) if row.verdict is Outcome.WAIVED]
        divisible = [] if question.name == SURVIVAL else undecided  # a quorum is no property of a part
        unverified = {row.requirement.id: _unverified_places(row, results) for row in divisible}
        return cls(
            question=question,
            essential=essential,
            met=[row for row in essential if row.verdict is Outcome.MET],
            undecided=[row for row in undecided if row not in refuting],
            failed=[row for row in failed if row not in refuting and row not in undecided],
            root_causes=[row for row in related if row.requirement.id in blocking and not row.follows_from],
            waived=[row for row in waived if row in essential or _is_relevant(row, question)],
            advisories=[row for row in rows if row.advisory],
            violated=violated,
            refuting=refuting,
            holds_except={identifier: places for identifier, places in unverified.items() if places},
        )

    @property
    def answer(self) -> Answer:
        if self.refuting:
            return Answer.NO
        if self.waived or self.failed or self.holds_except:
            return Answer.PARTLY
        if self.undecided == self.essential:
            return Answer.NOT_TESTED
        if self.undecided:
            return Answer.PARTLY
        if not self.met:
            return Answer.NOT_TESTED
        return Answer.PARTLY if self.root_causes else Answer.YES

    @property
    def unmet(self) -> tuple[str, ...]:
        """The ids of the requirements that prevent the answer "yes"."""
        rows = *self.refuting, *self.failed, *self.root_causes, *self.waived, *self.undecided
        return tuple(row.requirement.id for row in rows)

    @property
    def stated(self) -> RequirementResult | None:
        """The requirement result from which the answer's sentence is made; None if there is none."""
        verified = (row for row in self.essential if row in self.met or row.requirement.id in self.holds_except)
        with_advisory = (row for row in self.essential if self.answer is Answer.PARTLY and row not in self.undecided)
        return next(iter((*self.refuting, *self.waived, *verified, *self.failed, *with_advisory)), None)

    @property
    def worst_undecided(self) -> RequirementResult | None:
        """The undecided requirement with the worst verdict and, among those, the most prerequisites; or None.

        Its prerequisites usually include those of the other undecided requirements.
        """
        return max(self.undecided, key=lambda row: (row.verdict.rank, _prerequisites(row)), default=None)


def _unverified_places(row: RequirementResult, results: RunResults) -> list[Place]:
    """Return the regions, nodes or pods to which an inconclusive requirement's missing facts are confined.

    The requirement is met everywhere else. The result is [] if that is not known, or it is not inconclusive.
    """
    if row.verdict is not Outcome.INCONCLUSIVE or row.partial:
        return []
    decided = (Outcome.MET, Outcome.NOT_APPLICABLE)
    checks = [check for check in row.checks if check.verdict not in decided and not check.is_omitted]
    if not all(check.examined and check.locations and not check.lacks_reference for check in checks):
        return []
    gaps = [location for check in checks for location in check.locations]
    down = [place for place in _down_places(results.rows) if any(involves(gap, [place]) for gap in gaps)]
    if all(involves(gap, down) for gap in gaps):
        return down
    common = common_place(gaps)
    return [common] if common else []


def _refutes(row: RequirementResult, question: Question) -> bool:
    if row.requirement.id not in question.refuted_by:
        return False
    findings = [located.finding for located in row.violations]
    if not findings:
        return True
    return any(finding.status is Status.FAILS and _can_refute(finding, question) for finding in findings)


def _can_refute(finding: Finding, question: Question) -> bool:
    return finding.refutes is None or question.name in finding.refutes


def _is_relevant(row: RequirementResult, question: Question) -> bool:
    """Return whether a requirement's result can make the answer to `question` "no"; True if it has no findings."""
    findings = [located.finding for located in row.violations]
    findings = findings or [finding for check in row.checks for finding in check.findings]
    return not findings or any(_can_refute(finding, question) for finding in findings)


def _prerequisites(row: RequirementResult) -> int:
    return row.deciding_check.steps_to_enable if row.deciding_check else 0


def _answer(basis: _Basis, run: _Run) -> AnswerEntry:
    source = basis.stated or next(iter(basis.undecided), None)
    answer, sentence = basis.answer, _sentence(basis, run)
    notes, step = list(_notes(basis, run)), _next_step(basis, run)
    if run.database and basis.question.name == SURVIVAL and basis.essential:
        answer, sentence = _answer_in_incident(basis, run.database, sentence, has_failed=run.has_failed)
        present = "" if run.has_failed else _lower_first(run.database.text)  # a failed run shows it separately
        notes = [present, "waived" if basis.waived else "", _stand_in_note(basis.question, run.stand_ins)]
        step = step if basis.waived and not basis.undecided else ""  # an incident is no time to test an outage
    elif run.has_failed and basis.stated:
        sentence = _with_limits(sentence, basis, run)
    is_hopeful = basis.question.name == SURVIVAL and basis.stated in basis.met and not run.database
    if is_hopeful and run.measured.restart_limits:
        sentence += f"; {run.measured.restart_limits}"
    return AnswerEntry(
        question=basis.question.name,
        title=basis.question.title.replace("{ports}", _declared_ports(run.plan)),
        answer=answer,
        figure=sentence,
        notes=tuple(filter(None, notes)),
        step=step,
        requirement=source.requirement.id if source else None,
        unmet=basis.unmet,
    )


def _answer_in_incident(
    basis: _Basis, database: PresentState, sentence: str, *, has_failed: bool
) -> tuple[Answer, str]:
    """Return the answer and sentence about survival during an incident: what one more loss would do now.

    Well-placed replicas alone do not show that. The given `sentence` is kept if a violation makes the answer "no" and
    the database's present state adds nothing.
    """
    state = database.state
    if state.quorum.holds is False:
        return Answer.NO, "; ".join(filter(None, (database.headline, database.next_loss)))
    if basis.refuting and not state.fault and not state.losses:  # the violation says best what a loss would do
        return Answer.NO, sentence
    text = database.next_loss or database.headline
    text = text[0].upper() + text[1:]
    if basis.refuting or (has_failed and database.is_next_loss_fatal):
        return Answer.NO, text
    return (Answer.PARTLY if state.quorum.holds or basis.answer is Answer.YES else basis.answer), text


def _with_limits(sentence: str, basis: _Basis, run: _Run) -> str:
    """Prefix an answer's sentence with its caveats, such as "Waived:".

    They must be in the sentence itself, because the terminal output of a failed run omits the answers' notes.
    """
    if basis.stated in basis.waived:
        return f"Waived: {_lower_first(sentence)}"
    if basis.stated is None or basis.stated not in basis.met:
        return sentence
    is_prediction = basis.stated.requirement.id == PLACEMENT
    if is_prediction:
        if exempt := database_of(run.plan).single_region:
            sentence += f", apart from {format_list(exempt, limit=len(exempt))}"
    elif places := _uncovered_nodes(run.results):
        sentence = _apart_from_down(places, sentence)
    reason = _reason_for_doubt(basis, is_prediction=is_prediction)
    return f"{reason} {_lower_first(sentence)}" if reason else sentence


def _apart_from_down(places: Sequence[Place], sentence: str) -> str:
    """Limit an answer's sentence to what is running. Nodes are not named in each answer, since the root cause does."""
    if not all(place.node for place in places):
        return _apart_from(places, sentence)
    return f"Apart from the faulty {'node' if len(places) == 1 else 'nodes'}, {_lower_first(sentence)}"


def _reason_for_doubt(basis: _Basis, *, is_prediction: bool) -> str:
    """Return a prefix for an answer's sentence, such as "Some tests did not run, but"; "" if none is needed."""
    is_unaffected = basis.answer is Answer.YES and all(row.follows_from for row in basis.violated)
    if basis.failed or (basis.violated and not is_unaffected):
        return "A related test failed, but"
    row = basis.worst_undecided
    if row is None:
        return ""
    if row.withheld:
        return "Heavy tests were skipped, but"
    if row.verdict is Outcome.INCONCLUSIVE:
        return "Some tests had no result, but"
    return "Predicted, not tested:" if is_prediction and row.requirement.outages else "Some tests did not run, but"


def _lower_first(sentence: str) -> str:
    """Return a sentence with its first letter in lower case, unless it begins with an abbreviation such as DNS."""
    return sentence if sentence[:2].isupper() and sentence[1].isalpha() else sentence[0].lower() + sentence[1:]


def _declared_ports(plan: Plan) -> str:
    """Return the ports that the plan opens on the database, like "26257/8080"."""
    flows = plan.policy.all_flows if plan.policy else ()
    ports = dict.fromkeys(plan.database.ports if plan.database and not flows else ())
    for flow in flows:
        if flow.target == DATABASE:
            ports |= dict.fromkeys(flow.ports)
    if 0 < len(ports) <= MAX_TITLE_PORTS:
        return "/".join(map(str, ports))
    return "declared ports"


def _sentence(basis: _Basis, run: _Run) -> str:
    row = basis.stated
    if row is None:
        return _gap_sentence(basis) or _absence_sentence(basis, run.plan)
    identifier = row.requirement.id
    if places := basis.holds_except.get(identifier):
        return _sentence_for_the_rest(basis.question.essential[identifier], places, run)
    if row.verdict is not Outcome.MET:
        return _violation_sentence(row, basis, run)
    downtime = _describe_downtime(run.outages) if row.requirement.outages else ""
    return downtime or basis.question.essential[identifier].format_map(_sentence_fields(run, len(run.plan.regions)))


def _gap_sentence(basis: _Basis) -> str:
    """Return an answer's sentence that says where facts are missing, such as "No result in us-east-1"; or ""."""
    checks = (check for row in basis.undecided for check in row.checks if check.verdict is Outcome.INCONCLUSIVE)
    gaps = [location for check in checks for location in check.locations]
    return f"No result {describe_locations(gaps)}".rstrip() if gaps else ""


def _absence_sentence(basis: _Basis, plan: Plan) -> str:
    """Return the answer's sentence about open ports if the plan has a database but no `policy`; otherwise ""."""
    is_absent = basis.question.name == "ports" and plan.database and plan.policy is None
    return "The file declares no allowed flows, so any port may be open" if is_absent else ""


def _violation_sentence(row: RequirementResult, basis: _Basis, run: _Run) -> str:
    """Return an answer's sentence for a violated requirement: what is wrong, and where."""
    identifier, question = row.requirement.id, basis.question
    findings = [located for located in row.violations if located.finding.status is Status.FAILS] or list(row.violations)
    if any(located.finding.concerns_file for located in findings):
        return "The environment file is outdated, so this cannot be verified in full"
    sentence = f"{identifier} is {row.verdict.value if row in basis.failed else 'violated'}"
    if row in basis.refuting or (row in basis.waived and _is_relevant(row, question)):
        # A test pod stands for a pod that starts now. Policy may still admit those that have been running.
        database_pods = "Database pods" if run.measured.enters_pods else "New database pods"
        sentence = question.refuted_by.get(identifier, sentence).format(database_pods=database_pods)
        findings = [located for located in findings if _can_refute(located.finding, question)]
    regions = [region.name for region in run.plan.regions]
    if identifier == BETWEEN_CLUSTERS and (partition := describe_partition(regions, run.measured.pairs)):
        return partition
    locations = [located.location for located in findings]
    if identifier == NAMES:  # a subject has the name's region first, but the fault shows in the region that asks
        locations = [replace(location, places=location.places[-1:]) for location in locations]
    where = describe_locations(locations)
    return f"{sentence}, {where}" if where else sentence


def _sentence_for_the_rest(template: str, places: Sequence[Place], run: _Run) -> str:
    regions = sum(Place(region.name) not in places for region in run.plan.regions)
    if regions < 2:
        return f"No fault was found in what could be checked without {name_places(places)}"
    return _apart_from(places, template.format_map(_sentence_fields(run, regions, "the checked nodes")))


def _apart_from(places: Sequence[Place], sentence: str) -> str:
    """Limit an answer's sentence to the other places, without suggesting that it is false for `places`."""
    return f"Apart from {name_places(places)} (unverified), {_lower_first(sentence)}"


def _sentence_fields(run: _Run, regions: int, nodes: str = "") -> dict[str, str]:
    """Return the values for the placeholders in the catalogue's answer sentences, for this number of regions.

    A sentence's subject is what was observed, because a failed run shows no note on the evidence.
    """
    met = {row.requirement.id for row in run.results.with_outcome(Outcome.MET)}
    size, nodes = run.measured.packet_size, nodes or _describe_nodes(run.measured)
    tunnel = "planned tunnel" if Capability.PACKET_CAPTURE in run.access else "inferred tunnel"
    return {
        "regions": str(regions),
        "clusters": "both clusters" if regions == 2 else f"all {regions} clusters",
        "other_clusters": _describe_other_clusters(regions - 1),
        "nodes": nodes,
        "routed_nodes": f"The kernels of {nodes} have"
        if reads_kernel_routes(run.access)
        else f"Probes from {nodes} find",
        "senders": "Database pods" if run.measured.enters_pods else "Test pods",
        "size_fits": f"Probe packets of {size} bytes fit" if size else "The pods' MTU fits",
        "tunnel": tunnel,
        "paths": _describe_paths(run.measured, tunnel if "NET-MTU-004" in met else ""),
    }


def _describe_paths(measured: Measured, verified_tunnel: str) -> str:
    working = [any(results) for results in measured.pairs.values()]
    if all(working):
        return verified_tunnel or "paths between clusters"
    return "working paths" if any(working) else "planned paths"


def _describe_other_clusters(count: int) -> str:
    if count == 1:
        return "the other cluster"
    if count == 2:
        return "both other clusters"
    return f"all {count} other clusters"


def _describe_nodes(measured: Measured) -> str:
    """Return the phrase for the probed nodes in an answer, such as "the 8 checked nodes of 12".

    It is "all 12 nodes" only if none was excluded, absent or left out of a sample.
    """
    if not 0 < measured.probed_nodes <= measured.nodes:
        return "the checked nodes"
    if measured.probed_nodes < measured.nodes:
        return f"the {measured.probed_nodes} checked nodes of {measured.nodes}"
    return f"all {measured.nodes} nodes"


def _describe_downtime(outages: Sequence[OutageEntry]) -> str:
    """Return the sentence with the worst RTO of a region that had to remain available; "" if there is none."""
    impacts = [impact for outage in outages for impact in outage.service]
    budgeted = [impact for impact in impacts if impact.budget_s is not None]
    if not budgeted:
        return ""
    worst = max(budgeted, key=lambda impact: (not impact.kept, impact.rto_s))
    bound = "" if worst.resumed else "at least "
    return f"The longest downtime in an outage was {bound}{worst.rto_s:.1f} s, of {worst.budget_s:g} s allowed"


def _notes(basis: _Basis, run: _Run) -> Iterator[str]:
    """Yield the notes that qualify an answer's sentence, or say why there is none. Some may be empty."""
    question = basis.question
    if basis.answer in (Answer.YES, Answer.PARTLY):
        yield run.evidence.get(question.name, "")
    if basis.stated in basis.met and (nodes := _uncovered_nodes(run.results)):
        yield f"not covering {name_places(nodes)}"
    if basis.stated and question.name == SURVIVAL:
        yield from _survival_scope(run.plan, run.outages)
    if not basis.refuting:
        yield from _reservations(basis, run.plan)
    if basis.stated:
        yield _stand_in_note(question, run.stand_ins)


def _reservations(basis: _Basis, plan: Plan) -> Iterator[str]:
    """Yield short caveats, such as "waived" or a count of advisories, for an answer that no violation makes "no"."""
    if basis.waived:
        yield "waived"
    yield from (f"{row.requirement.id} is {row.verdict.value}" for row in basis.failed if row is not basis.stated)
    if related := [row for row in basis.violated if row not in basis.failed]:
        yield pluralize(len(related), "related violation")
    yield count_advisories(len(basis.advisories))
    yield from (f"{row.requirement.id} withheld" for row in basis.undecided if row.withheld and basis.stated)
    yield _why_undecided(basis)
    rests_on_outages = any(row.requirement.outages for row in basis.met)
    if plan.database and rests_on_outages:
        yield from coverage_remarks(plan)


def _why_undecided(basis: _Basis) -> str:
    if not basis.essential:
        return "does not apply to this design"
    row = basis.worst_undecided
    if row is None:
        return ""
    if row.verdict in (Outcome.NOT_TESTED, Outcome.NOT_COVERED):
        return "" if basis.stated else row.reason  # beside a sentence, the evidence says what is missing
    if row in basis.violated:  # it also has gaps
        return f"{row.requirement.id} is violated"
    if row.follows_from:
        return f"depends on {row.follows_from[0]}"
    return f"{row.requirement.id} is inconclusive"


def _survival_scope(plan: Plan, outages: Sequence[OutageEntry]) -> Iterator[str]:
    """Yield the survival answer's notes: the regions that an outage took down alone, and `database.single_region`.

    The notes are "REGIONS lost" and "NAMES exempt". One that would list nothing is left out.
    """
    losses = [outage.lost for outage in outages if outage.mode in REGION_LOSS_MODES]
    lost = sorted({regions[0] for regions in losses if len(regions) == 1})
    if lost:
        yield f"{format_list(lost, limit=len(lost))} lost"
    if exempt := database_of(plan).single_region:
        yield f"{format_list(exempt, limit=len(exempt))} exempt"


def _stand_in_note(question: Question, stand_ins: Collection[str]) -> str:
    names = [_STAND_IN_NAMES.get(name, name) for name in question.stand_ins if name in stand_ins]
    if not names:
        return ""
    noun = "stand-ins" if len(names) > 1 else "stand-in"
    return f"{format_list(names)} {noun}"


def _describe_evidence(
    results: RunResults, plan: Plan, access: Collection[Capability], measured: Measured
) -> dict[str, str]:
    """Return, by question, a note on where the answer's evidence comes from and on what was not examined."""
    decided = {row.requirement.id for row in results.rows if row.verdict in _DECIDED}
    enters_pods = Capability.WORKLOAD_PROBES in access
    senders = "the database's pods" if enters_pods else "test pods"
    sampled = "other nodes and egress sampled" if measured.full_scan else "ports sampled"
    return {
        "routes": _route_evidence(plan, access, decided),
        "pods": _pod_evidence(plan, from_database=enters_pods and "NET-POL-005" in decided),
        "mtu": _tunnel_evidence(access, decided),
        "dns": _pod_evidence(plan, from_database=Capability.SECRETS in access and "NET-DNS-007" in decided),
        SURVIVAL: "" if Capability.DISRUPTION in access else "from the placement of replicas; no outage",
        "ports": f"from the policies and {senders}; {sampled}",
    }


def _route_evidence(plan: Plan, access: Collection[Capability], decided: Collection[str]) -> str:
    if reads_kernel_routes(access):
        return "from the routing tables of the nodes"
    if "NET-ROUTE-006" not in decided:
        sources = "probe pods"
    elif Capability.CNI_AGENTS in access:
        sources = "probe pods and the CNI's agents"
    elif plan.cni is Cni.CALICO_BGP:
        sources = "probe pods and CalicoNodeStatus"
    else:
        sources = "probe pods and a new global Service"
    return f"from {sources}; kernel routes not read"


def _tunnel_evidence(access: Collection[Capability], decided: Collection[str]) -> str:
    if Capability.PACKET_CAPTURE in access:
        return "from probe pods and captures"
    if "NET-MTU-004" in decided:
        return "from configuration, path MTU and hop count; not captured"
    return "from probe pods; not captured"


def _pod_evidence(plan: Plan, *, from_database: bool) -> str:
    if from_database:
        return "from probe pods and the database's pods"
    return "from probe pods, not the database's pods" if plan.database else "from probe pods"


def _next_step(basis: _Basis, run: _Run) -> str:
    """Return the user's next step towards the answer "yes"; "" if there is none, or a violation fails the run."""
    if basis.failed or any(Status.FAILS in row.statuses for row in run.results.rows):
        return ""
    if undecided := basis.worst_undecided:
        return _decide(undecided, run)
    if basis.waived:
        return f"fix {basis.waived[0].requirement.id}, then remove its entry from `waivers` in {run.file}"
    return ""


def _decide(row: RequirementResult, run: _Run) -> str:
    """Return what the user must do to get a verdict for an undecided requirement, such as a command to run."""
    if row.verdict is Outcome.NOT_TESTED:
        return row.enabling_step(run.file) or row.reason
    if row.verdict is Outcome.NOT_COVERED:
        return f"run `{run.whole_run}`"
    if row.follows_from:
        return f"fix {row.follows_from[0]}, then {_run_again(row, run)}"
    return _run_again(row, run)


def _run_again(row: RequirementResult, run: _Run) -> str:
    repeat = row.deciding_check.repeat if row.deciding_check else ""
    return f"run `{repeat or run.whole_run}`"
