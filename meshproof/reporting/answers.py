"""The answers to the catalogue's questions, derived from the verdicts (docs/reference/answers.md). No I/O."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Self

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.measure import coverage_remarks
from meshproof.analysis.survival.outages import REGION_LOSS_MODES
from meshproof.model.catalogue import Question
from meshproof.model.fleet import Capability
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import DATABASE, Cni, Plan
from meshproof.model.verdict import Finding, Outcome, Status
from meshproof.reporting.aggregation import RequirementResult, RunResults
from meshproof.reporting.gate import count_advisories
from meshproof.reporting.model import Answer, AnswerEntry, OutageEntry

MAX_TITLE_PORTS = 3
SURVIVAL = "survival"

_STAND_IN_NAMES = {"calico": "Calico", "cilium": "Cilium", "encapsulation": "tunnel", "database": "PostgreSQL"}


def answer_questions(
    results: RunResults,
    plan: Plan,
    *,
    access: Collection[Capability] | None = None,
    stand_ins: Collection[str] = (),
    outages: Sequence[OutageEntry] = (),
) -> tuple[AnswerEntry, ...]:
    """Return the answer to each question of `results`, in catalogue order.

    Args:
        results: the verdicts and the questions.
        plan: the environment file.
        access: the run's effective capabilities. With them, each answer says what it rests on.
        stand_ins: the components that the environment simulates.
        outages: those of the run, for the worst RTO and the regions that were lost.
    """
    evidence = _describe_evidence(results, plan, access) if access is not None else {}
    return tuple(
        _answer(question, results, plan, stand_ins, outages, evidence=evidence.get(question.name, ""))
        for question in results.questions
    )


def _describe_evidence(results: RunResults, plan: Plan, access: Collection[Capability]) -> dict[str, str]:
    """Say by question where the evidence is from, and what a reader might wrongly take to be part of it."""
    enters_pods = Capability.WORKLOAD_PROBES in access
    senders = "the database's pods" if enters_pods else "test pods"
    return {
        "routes": _route_evidence(results, plan, access),
        "pods": _pod_evidence(plan, from_database=enters_pods and _is_decided(results, "NET-POL-005")),
        "mtu": _tunnel_evidence(results, access),
        "dns": _pod_evidence(plan, from_database=Capability.SECRETS in access and _is_decided(results, "NET-DNS-007")),
        SURVIVAL: "" if Capability.DISRUPTION in access else "from the placement of replicas; no outage",
        "ports": f"from the policies and {senders}; other nodes and egress sampled",
    }


def _route_evidence(results: RunResults, plan: Plan, access: Collection[Capability]) -> str:
    if Capability.CNI_AGENTS in access and Capability.NODE_PROBES in access:
        return "from the routing tables of the nodes"
    if not _is_decided(results, "NET-ROUTE-006"):
        sources = "probe pods"
    elif Capability.CNI_AGENTS in access:
        sources = "probe pods and the CNI's agents"
    elif plan.cni is Cni.CALICO_BGP:
        sources = "probe pods and CalicoNodeStatus"
    else:
        sources = "probe pods and a new global Service"
    return f"from {sources}; kernel routes not read"


def _tunnel_evidence(results: RunResults, access: Collection[Capability]) -> str:
    if Capability.PACKET_CAPTURE in access:
        return "from probe pods and captures"
    if _is_decided(results, "NET-MTU-004"):
        return "from configuration, path MTU and hop count; not captured"
    return "from probe pods; not captured"


def _pod_evidence(plan: Plan, *, from_database: bool) -> str:
    if from_database:
        return "from probe pods and the database's pods"
    return "from probe pods, not the database's pods" if plan.database else "from probe pods"


def _is_decided(results: RunResults, requirement: str) -> bool:
    decided = (row for row in results.rows if row.verdict in (Outcome.MET, Outcome.VIOLATED, Outcome.WAIVED))
    return any(row.requirement.id == requirement for row in decided)


@dataclass(frozen=True)
class _Basis:
    """The results that bear on a question, by their effect on the answer. `violated` omits the advisories."""

    essential: list[RequirementResult]
    met: list[RequirementResult]
    undecided: list[RequirementResult]
    waived: list[RequirementResult]
    advisories: list[RequirementResult]
    violated: list[RequirementResult]
    refuting: list[RequirementResult]

    @classmethod
    def of(cls, question: Question, results: RunResults) -> Self:
        decisive = dict.fromkeys((*question.refuted_by, *question.essential))
        rows = [results.row(each) for each in decisive | dict.fromkeys(question.related)]
        essential = [row for row in map(results.row, question.essential) if row.verdict is not Outcome.NOT_APPLICABLE]
        violated = [row for row in rows if Status.FAILS in row.statuses]
        refuting = [row for row in violated if _refutes(row, question)]
        undecided = [row for row in essential if _is_undecided(row, question)]
        return cls(
            essential=essential,
            met=[row for row in essential if row.verdict is Outcome.MET],
            undecided=[row for row in undecided if row not in refuting],
            waived=[row for row in map(results.row, decisive) if row.verdict is Outcome.WAIVED],
            advisories=[row for row in rows if row.advisory],
            violated=violated,
            refuting=refuting,
        )

    @property
    def answer(self) -> Answer:
        if self.refuting:
            return Answer.NO
        if self.waived:
            return Answer.PARTLY
        if self.undecided == self.essential:
            return Answer.NOT_TESTED
        if self.undecided:
            return Answer.PARTLY
        return Answer.YES if self.met else Answer.NOT_TESTED

    def next_step(self, results: RunResults) -> str:
        if self.violated:
            return _fix(self.violated[0], results)
        if self.undecided:
            return _complete(self.undecided)
        if self.waived:
            return f"fix {self.waived[0].requirement.id}, which is waived"
        return "" if self.met else "does not apply to this design"

    def counts(self) -> Iterator[str]:
        """Count the violations that leave the question's sentence true."""
        if self.refuting:
            return
        if self.violated:
            yield pluralize(len(self.violated), "related violation")
        if self.advisories:
            yield count_advisories(len(self.advisories))


def _answer(
    question: Question,
    results: RunResults,
    plan: Plan,
    stand_ins: Collection[str],
    outages: Sequence[OutageEntry],
    *,
    evidence: str,
) -> AnswerEntry:
    basis = _Basis.of(question, results)
    steps = [basis.next_step(results)]
    rests_on_outages = any(row.requirement.outages for row in basis.met)
    if plan.database and rests_on_outages and not basis.refuting:
        steps += coverage_remarks(plan)
    shown = next(iter((*basis.refuting, *basis.waived, *basis.met)), None)
    notes: list[str] = []
    if evidence and basis.answer in (Answer.YES, Answer.PARTLY):
        notes.append(evidence)
    if shown and question.name == SURVIVAL:
        notes += _survival_scope(plan, outages)
    notes += basis.counts()
    if shown:
        notes += _stand_in_note(question, stand_ins)
    source = shown or next(iter(basis.undecided), None)
    return AnswerEntry(
        question=question.name,
        title=question.title.replace("{ports}", _declared_ports(plan)),
        answer=basis.answer,
        figure=_figure(question, shown, outages) if shown else "",
        notes=tuple(notes),
        step="; ".join(filter(None, steps)),
        requirement=source.requirement.id if source else None,
        unmet=tuple(row.requirement.id for row in (*basis.refuting, *basis.waived, *basis.undecided)),
    )


def _stand_in_note(question: Question, stand_ins: Collection[str]) -> Iterator[str]:
    if names := [_STAND_IN_NAMES.get(each, each) for each in question.stand_ins if each in stand_ins]:
        noun = "stand-ins" if len(names) > 1 else "stand-in"
        yield f"{format_list(names)} {noun}"


def _survival_scope(plan: Plan, outages: Sequence[OutageEntry]) -> Iterator[str]:
    """Name every region that was lost on its own, and all data that need not survive."""
    losses = (outage.lost for outage in outages if outage.mode in REGION_LOSS_MODES)
    if lost := sorted({regions[0] for regions in losses if len(regions) == 1}):
        yield f"{format_list(lost, limit=len(lost))} lost"
    if exempt := database_of(plan).single_region:
        yield f"{format_list(exempt, limit=len(exempt))} exempt"


def _refutes(row: RequirementResult, question: Question) -> bool:
    has_findings = any(check.violations for check in row.checks)
    return row.requirement.id in question.refuted_by and (not has_findings or bool(_refutations(row, question)))


def _refutations(row: RequirementResult, question: Question) -> list[Finding]:
    findings = (
        each.finding for check in row.checks for each in check.violations if each.finding.status is Status.FAILS
    )
    return [each for each in findings if each.refutes is None or question.name in each.refutes]


def _is_undecided(row: RequirementResult, question: Question) -> bool:
    """A violation that leaves the sentence true must not hide the gaps that could make it false."""
    if row.verdict is Outcome.VIOLATED and row.requirement.id not in question.refuted_by:
        return False
    return Status.UNDECIDED in row.statuses or row.partial


def _figure(question: Question, row: RequirementResult, outages: Sequence[OutageEntry]) -> str:
    """Return a short statement, followed by details in parentheses that a narrow report can omit."""
    if row.verdict is not Outcome.MET:
        check = row.deciding_check
        findings = _refutations(row, question) or (check.findings if check else ())
        observed = findings[0].observed if findings else row.reason
        statement = question.refuted_by.get(row.requirement.id, f"{row.requirement.id} is violated")
        return f"{statement} ({observed})"
    budgeted = [impact for outage in outages for impact in outage.service if impact.budget_s is not None]
    if row.requirement.outages and budgeted:
        worst = max(budgeted, key=lambda impact: (not impact.kept, impact.rto_s))
        bound = "" if worst.resumed else "at least "
        return f"the worst RTO is {bound}{worst.rto_s:.1f} s (budget {worst.budget_s:g} s)"
    return row.reason


def _fix(row: RequirementResult, results: RunResults) -> str:
    """Name the lowest cause that is no advisory."""
    causes = (each for each in row.follows_from if not results.row(each).advisory)
    return f"fix {next(causes, row.requirement.id)}"


def _complete(undecided: Sequence[RequirementResult]) -> str:
    """Return the step for the worst verdict. Of several, that with the most prerequisites tends to include the rest."""
    row = max(undecided, key=lambda row: (row.verdict.rank, _prerequisites(row)))
    if row.verdict is Outcome.NOT_TESTED:
        return row.reason
    if row.verdict is Outcome.NOT_COVERED:
        return f"needs a run that covers {format_list([each.requirement.id for each in undecided], limit=2)}"
    if row.follows_from:
        return f"inconclusive until you fix {row.follows_from[0]}"
    return f"see why {row.requirement.id} is inconclusive"


def _prerequisites(row: RequirementResult) -> int:
    return row.deciding_check.prerequisites if row.deciding_check else 0


def _declared_ports(plan: Plan) -> str:
    """Return the ports that the plan opens on the database, like "26257/8080"."""
    flows = plan.policy.all_flows if plan.policy else ()
    ports = dict.fromkeys(port for flow in flows if flow.target == DATABASE for port in flow.ports)
    return "/".join(map(str, ports)) if 0 < len(ports) <= MAX_TITLE_PORTS else "declared ports"
