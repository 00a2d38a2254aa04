"""Say which tier of access would test the causes of a failed path that the run could not."""

from collections.abc import Sequence
from dataclasses import replace

from meshproof.analysis.trace import places_of
from meshproof.judge.diagnosis.root_cause import LocatedFinding, RootCause
from meshproof.judge.results import RequirementResult
from meshproof.model.advice import NextCheck
from meshproof.model.catalogue import Catalogue, Requirement
from meshproof.model.formatting import pluralize
from meshproof.model.tier import Tier
from meshproof.model.verdict import Outcome


def with_higher_tier(
    cause: RootCause, catalogue: Catalogue, rows: Sequence[RequirementResult], tier: Tier
) -> RootCause:
    """Return a cause with the next tier that would test more of its possible causes added to its next check.

    It is unchanged unless it is a failed path for which the run has neither a setting, nor a step, nor the hop.
    """
    requirement = catalogue.get(cause.requirement)
    is_explained = any(located.finding.setting or located.finding.correction for located in cause.findings)
    hops = {place for traced in cause.losses for place in places_of(traced.flow, traced.loss)}
    if not (requirement.per_path and requirement.end_to_end) or cause.layer or is_explained or len(hops) == 1:
        return cause
    untested = [row for row in rows if row.verdict is Outcome.NOT_TESTED and _can_cause(row.requirement, requirement)]
    for higher in (higher for higher in Tier if higher > tier):
        if count := sum(_needs(row, higher) for row in untested):
            sentence = f"The tier `{higher}` would test {pluralize(count, 'more possible cause')}."
            return replace(
                cause, findings=tuple(_with_sentence(each, requirement, sentence) for each in cause.findings)
            )
    return cause


def _can_cause(cause: Requirement, effect: Requirement) -> bool:
    return effect.id in cause.higher_layer_effects | cause.direct_effects


def _needs(row: RequirementResult, tier: Tier) -> bool:
    return any(check.verdict.prerequisites == (tier.prerequisite,) for check in row.checks)


def _with_sentence(located: LocatedFinding, requirement: Requirement, sentence: str) -> LocatedFinding:
    advice = requirement.advice_for(located.finding)
    if not isinstance(advice, NextCheck):
        return located
    return replace(located, finding=replace(located.finding, advice=replace(advice, text=f"{advice.text} {sentence}")))
