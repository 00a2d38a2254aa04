"""Evaluate the requirements that must be met before a disruption, whether or not their checks were selected."""

from collections.abc import Iterable
from typing import cast

from meshproof.analysis.policy.denial import relevant_gaps
from meshproof.judge.checks import checks_of
from meshproof.judge.evaluation import CheckEvaluator
from meshproof.logs import log
from meshproof.model.disruption import POLICY_ALLOWS_CONNECTIONS
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import Policies
from meshproof.model.verdict import Outcome
from meshproof.scenarios.refusals import Prerequisites, unmet_findings
from meshproof.storage.safety import Unmet


def first_refusal(evaluator: CheckEvaluator, prerequisites: Prerequisites) -> str:
    """Evaluate and log a disruption's prerequisites; return the first reason to refuse it, or ""."""
    requirements = prerequisites.required | prerequisites.evaluated.difference(POLICY_ALLOWS_CONNECTIONS)
    refusals = prerequisites.refusals(_evaluate(evaluator, requirements))
    return next(refusals, "") or policy_refusal(evaluator, prerequisites)


def policy_refusal(evaluator: CheckEvaluator, prerequisites: Prerequisites) -> str:
    """Return a reason to refuse a disruption if network policy may keep a restarted pod from connecting; else "".

    The policy objects are evaluated first. If they deny a connection, probes are sent to confirm or overrule the
    denial. Policies that cannot be read or evaluated are a reason too.
    """
    requirements = prerequisites.evaluated.intersection(POLICY_ALLOWS_CONNECTIONS)
    if not requirements:
        return ""
    try:
        errors = [gap.error for gap in relevant_gaps(cast(Policies, evaluator.read("policies")))]
    except RequirementInconclusive as error:
        errors = [str(error)]
    if errors:
        return f"network policy may keep a restarted pod from connecting, and could not be read: {errors[0]}"
    denied = set()
    for check in (check for requirement in sorted(requirements) for check in checks_of(requirement)):
        verdict = evaluator.call_without_optional_facts(check)
        if verdict.outcome is Outcome.INCONCLUSIVE and not verdict.findings:
            return f"network policy could not be evaluated for {check.requirement}: {verdict.observed}"
        if verdict.outcome is Outcome.VIOLATED:
            denied.add(check.requirement)
    return next(prerequisites.refusals(_evaluate(evaluator, denied)), "")


def _evaluate(evaluator: CheckEvaluator, requirements: Iterable[str]) -> list[Unmet]:
    findings = []
    for requirement in sorted(requirements):
        for found in evaluator.verdicts_of(requirement):
            verdict, _ = evaluator.decide(requirement, found)
            log.info("precondition %s: %s: %s", requirement, verdict.outcome.value, verdict.observed)
            findings += unmet_findings(evaluator.catalogue.get(requirement), verdict)
    return findings
