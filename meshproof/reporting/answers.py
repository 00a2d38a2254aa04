"""The answers to the catalogue's questions, derived from the verdicts (docs/reference/answers.md). No I/O."""

from collections.abc import Sequence

from meshproof.analysis.service.measure import coverage_remarks
from meshproof.model.catalogue import Level, Question
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE, Plan
from meshproof.model.verdict import Outcome
from meshproof.reporting.aggregation import RequirementResult, RunResults
from meshproof.reporting.model import Answer, AnswerEntry

MAX_TITLE_PORTS = 3


def answer_questions(results: RunResults, plan: Plan) -> tuple[AnswerEntry, ...]:
    """Return the answer to each question of `results`, in catalogue order."""
    return tuple(_answer(question, results, plan) for question in results.questions)


def _answer(question: Question, results: RunResults, plan: Plan) -> AnswerEntry:
    essential = [row for row in map(results.row, question.essential) if row.verdict is not Outcome.NOT_APPLICABLE]
    related = [row for row in map(results.row, question.related) if row.requirement.level is Level.MUST]
    failed = [row for row in (*essential, *related) if row.verdict in (Outcome.VIOLATED, Outcome.WAIVED)]
    met = [row for row in essential if row.verdict is Outcome.MET]
    undecided = [row for row in essential if row not in (*met, *failed)]
    if violated := [row for row in failed if row.verdict is Outcome.VIOLATED]:
        answer, shown, step = Answer.NO, violated, _fix(violated[0])
    elif undecided:
        answer, shown, step = Answer.PARTLY if met or failed else Answer.NOT_TESTED, failed or met, _complete(undecided)
    elif failed:
        answer, shown, step = Answer.PARTLY, failed, f"fix {failed[0].requirement.id}, which is waived"
    elif met:
        answer, shown, step = Answer.YES, met, ""
    else:
        answer, shown, step = Answer.NOT_TESTED, [], "does not apply to this design"
    if plan.database and answer is not Answer.NO and any(row.requirement.outages for row in met):
        step = "; ".join(filter(None, (step, *coverage_remarks(plan))))
    return AnswerEntry(
        question=question.name,
        title=question.title.replace("{ports}", _declared_ports(plan)),
        answer=answer,
        figure=shown[0].reason if shown else "",
        step=step,
        requirement=next((row.requirement.id for row in (*shown, *undecided)), None),
        unmet=tuple(row.requirement.id for row in (*failed, *undecided)),
    )


def _fix(row: RequirementResult) -> str:
    return f"fix {next(iter(row.follows_from), row.requirement.id)}"


def _complete(undecided: Sequence[RequirementResult]) -> str:
    """Return the step for the worst verdict. Of several, that with the most prerequisites tends to include the rest."""
    row = max(undecided, key=lambda row: (row.verdict.rank, _prerequisites(row)))
    if row.verdict is Outcome.NOT_TESTED:
        return row.reason
    if row.verdict is Outcome.NOT_COVERED:
        return f"needs a run that covers {format_list([each.requirement.id for each in undecided], limit=2)}"
    if row.follows_from:
        return f"inconclusive until you {_fix(row)}"
    return f"see why {row.requirement.id} is inconclusive"


def _prerequisites(row: RequirementResult) -> int:
    return row.deciding_check.prerequisites if row.deciding_check else 0


def _declared_ports(plan: Plan) -> str:
    """Return the ports that the plan opens on the database, like "26257/8080"."""
    flows = plan.policy.all_flows if plan.policy else ()
    ports = dict.fromkeys(port for flow in flows if flow.target == DATABASE for port in flow.ports)
    return "/".join(map(str, ports)) if 0 < len(ports) <= MAX_TITLE_PORTS else "declared ports"
