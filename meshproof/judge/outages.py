"""Give a check of survival the outages that its requirement is about, injected or recorded."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NoReturn, cast

from meshproof.judge.conclusion import CheckJudge
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import Database, Outage
from meshproof.model.formatting import format_list
from meshproof.model.verdict import GapReason, Verdict
from meshproof.scenarios.survival.cache import OutageCache
from meshproof.scenarios.survival.experiments import (
    Experiment,
    experiments_for,
    failed_outage,
    missing_outage_verdict,
    plan_experiments,
    unselected_outage_verdict,
)
from meshproof.storage.run_folder import Run


def recorded_outages(run: Run) -> OutageCache:
    """Return the outages of a replay. Reading one that was not recorded raises RequirementInconclusive."""

    def refuse(experiments: Sequence[Experiment]) -> NoReturn:
        names = format_list(experiment.name for experiment in experiments)
        reason = f"the recording has no outage {names}, and a replay cannot inject faults"
        raise RequirementInconclusive(reason, GapReason.UNRECORDED)

    return OutageCache(run.facts, (), refuse)


def read_outages(
    judge: CheckJudge,
    requirement: str,
    outages: OutageCache,
    on_read: Callable[[Experiment, Outage], None] = lambda _experiment, _outage: None,
) -> tuple[Outage, ...] | Verdict:
    """Return the outages for a requirement, or the verdict that skips its check if the run has none for it.

    Raises:
        RequirementInconclusive: none of them could be injected, or was recorded.
    """
    fleet, experiments = judge.evaluator.fleet, _needed_experiments(judge, requirement, outages)
    if not experiments and judge.outages.is_narrow:
        return unselected_outage_verdict(requirement, fleet)
    if not experiments and (verdict := missing_outage_verdict(requirement, fleet, all_outages=False)):
        return verdict
    records: list[Outage] = []
    failures: list[RequirementInconclusive] = []
    for experiment in experiments:
        try:
            records.append(outages.read(experiment))
        except RequirementInconclusive as failure:
            failures.append(failure)
            records.append(failed_outage(experiment, fleet.plan, database_version(judge.read), failure))
        else:
            on_read(experiment, records[-1])
    if len(failures) == len(experiments):
        raise failures[0]
    return tuple(records)


def _needed_experiments(judge: CheckJudge, requirement: str, outages: OutageCache) -> tuple[Experiment, ...]:
    """In a replay, the recorded experiments come before the selected ones."""
    fleet = judge.evaluator.fleet
    default, extended = (plan_experiments(fleet.plan, fleet.outage_modes, all_outages=every) for every in (False, True))
    recorded = () if judge.source.live else filter(outages.is_finished, dict.fromkeys(extended + default))
    return experiments_for(requirement, recorded) or experiments_for(requirement, judge.outages.experiments(fleet))


def database_version(read: Callable[[str], object]) -> str:
    """Return the database's version; "" if `read` cannot give its facts."""
    with suppress(RequirementInconclusive):
        return str(cast(Database, read("database")).version)
    return ""
