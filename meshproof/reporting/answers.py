"""The answers to the catalogue's questions, derived from the verdicts (docs/reference/answers.md). No I/O."""

from collections.abc import Collection, Iterator, Sequence

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.measure import coverage_remarks
from meshproof.analysis.survival.outages import REGION_LOSS_MODES
from meshproof.model.catalogue import Question
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import DATABASE, Plan
from meshproof.model.verdict import Finding, Outcome
from meshproof.reporting.aggregation import RequirementResult, RunResults
from meshproof.reporting.gate import count_advisories, is_advisory
from meshproof.reporting.model import Answer, AnswerEntry, OutageEntry

MAX_TITLE_PORTS = 3
SURVIVAL = "survival"

_UNDECIDED = (Outcome.INCONCLUSIVE, Outcome.NOT_TESTED, Outcome.NOT_COVERED)
_STAND_IN_NAMES = {"calico": "Calico", "cilium": "Cilium", "encapsulation": "tunnel", "database": "PostgreSQL"}


def answer_questions(
    results: RunResults, plan: Plan, *, stand_ins: Collection[str] = (), outages: Sequence[OutageEntry] = ()
) -> tuple[AnswerEntry, ...]:
    """Return the answer to each question of `results`, in catalogue order.

    Args:
        results: the verdicts and the questions.
        plan: the environment file.
        stand_ins: the components that the environment simulates.
        outages: those of the run, for the worst RTO and the regions that were lost.
    """
    return tuple(_answer(question, results, plan, stand_ins, outages) for question in results.questions)


def _answer(
    question: Question, results: RunResults, plan: Plan, stand_ins: Collection[str], outages: Sequence[OutageEntry]
) -> AnswerEntry:
    ids = dict.fromkeys((*question.refuted_by, *question.essential, *question.related))
    rows = [results.row(each) for each in ids]
    essential = [row for row in map(results.row, question.essential) if row.verdict is not Outcome.NOT_APPLICABLE]
    advisories = [row for row in rows if is_advisory(row, results)]
    violated = [row for row in rows if row.verdict is Outcome.VIOLATED and row not in advisories]
    refuting = [row for row in violated if _refutes(row, question)]
    decisive = {*question.refuted_by, *question.essential}
    waived = [row for row in rows if row.verdict is Outcome.WAIVED and row.requirement.id in decisive]
    met = [row for row in essential if row.verdict is Outcome.MET]
    undecided = [row for row in essential if row not in refuting and _is_undecided(row, question)]
    fix = _fix(violated[0], results) if violated else ""
    if refuting:
        answer, step = Answer.NO, fix
    elif undecided:
        answer = Answer.NOT_TESTED if undecided == essential and not waived else Answer.PARTLY
        step = fix or _complete(undecided)
    elif waived:
        answer, step = Answer.PARTLY, fix or f"fix {waived[0].requirement.id}, which is waived"
    elif met:
        answer, step = Answer.YES, fix
    else:
        answer, step = Answer.NOT_TESTED, fix or "does not apply to this design"
    if plan.database and answer is not Answer.NO and any(row.requirement.outages for row in met):
        step = "; ".join(filter(None, (step, *coverage_remarks(plan))))
    shown = next(iter(refuting or waived or met), None)
    simulated = [_STAND_IN_NAMES.get(each, each) for each in question.stand_ins if each in stand_ins]
    notes = (
        *(_survival_scope(plan, outages) if shown and question.name == SURVIVAL else ()),
        pluralize(len(violated), "related violation") if violated and not refuting else "",
        count_advisories(len(advisories)) if not refuting else "",
        f"{format_list(simulated)} stand-in{'s' * (len(simulated) > 1)}" if simulated and shown else "",
    )
    source = shown or next(iter(undecided), None)
    return AnswerEntry(
        question=question.name,
        title=question.title.replace("{ports}", _declared_ports(plan)),
        answer=answer,
        figure=_figure(question, shown, outages) if shown else "",
        notes=tuple(filter(None, notes)),
        step=step,
        requirement=source.requirement.id if source else None,
        unmet=tuple(row.requirement.id for row in (*refuting, *waived, *undecided)),
    )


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
    findings = (each.finding for check in row.checks for each in check.violations if not each.finding.advisory)
    return [each for each in findings if each.refutes is None or question.name in each.refutes]


def _is_undecided(row: RequirementResult, question: Question) -> bool:
    """A violation that leaves the sentence true must not hide the gaps that could make it false."""
    if row.verdict is Outcome.VIOLATED and row.requirement.id in question.refuted_by:
        return any(check.has_gaps for check in row.checks)
    return row.verdict in _UNDECIDED and not row.only_advisory_gaps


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
    causes = (each for each in row.follows_from if not is_advisory(results.row(each), results))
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
