"""Predict which requirements a run would test, from the environment alone.

Capabilities decide most skips, but checks also skip by the plan. So that those rules exist only once, each check is
called with the real plan and placeholders for all other fixtures: a check that uses a placeholder would be run.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from contextlib import suppress
from typing import NoReturn

from meshproof.fixtures.checks import Check, all_checks
from meshproof.model.catalogue import load_catalogue, missing_capability_verdict
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.verdict import Outcome, Verdict, not_tested
from meshproof.probes.observers.mtu.encapsulation import crafting_skip_reason
from meshproof.reporting.aggregation import RunResults, aggregate_results
from meshproof.reporting.results import CheckResult
from meshproof.scenarios.survival.experiments import missing_outage_verdict
from meshproof.storage.selection import SelectedCheck


class _NeedsObservationError(Exception):
    pass


class _Placeholder:
    def __init__(self, **known: object) -> None:
        vars(self).update(known)

    def _use(self, *_: object) -> NoReturn:
        raise _NeedsObservationError

    __getattr__ = __iter__ = __len__ = __getitem__ = _use


def predict_coverage(fleet: Fleet, denied: Mapping[str, str], *, all_outages: bool = False) -> RunResults:
    """Return the results of a run in which every tested requirement is met.

    The remarks of a met requirement are the conditions for testing it that only a run can observe.

    Args:
        fleet: its clusters are not contacted.
        denied: by requirement, the command that grants a permission that it lacks.
        all_outages: as `--outages all`.
    """
    selected, results = [], []
    for check in all_checks():
        verdict = _skip_verdict(check, fleet, all_outages)
        if verdict is None and check.requirement in denied:
            verdict = not_tested("", f"needs an RBAC permission: {denied[check.requirement]}")
        conditions = () if verdict else _conditions(check, fleet)
        verdict = verdict or Verdict(Outcome.MET, "", "")
        selected.append(
            SelectedCheck(check.name, check.requirement, True, supplementary="supplementary" in check.marks)
        )
        outcome, reason = verdict.outcome, verdict.observed
        results.append(
            CheckResult(
                check.name, check.requirement, "call", outcome, reason, 0, warnings=conditions, opt_in=verdict.opt_in
            )
        )
    return aggregate_results(load_catalogue(), selected, results, lost={}, fleet=fleet, narrowed=False)


def _skip_verdict(check: Check, fleet: Fleet, all_outages: bool) -> Verdict | None:
    needs = set(map(Capability, check.marks.get("needs", ())))
    if "disruptive" in check.marks:
        needs.add(Capability.DISRUPTION)
    verdict = load_catalogue().get(check.requirement).skip_verdict(fleet, needs)
    if verdict is None and "outages" in check.inputs:
        verdict = missing_outage_verdict(check.requirement, fleet, all_outages=all_outages)
    return verdict or _skipped_by_plan(check, fleet)


def _skipped_by_plan(check: Check, fleet: Fleet) -> Verdict | None:
    known = {"plan": fleet.plan, "encapsulation": _Placeholder(skip_reason=crafting_skip_reason(fleet))}
    with suppress(Exception):  # a placeholder was used, or passed to a function that rejects its type
        verdict: Verdict = check.function(
            *(known.get(name, _Placeholder()) for name in inspect.signature(check.function).parameters)
        )
        return verdict if verdict.outcome in (Outcome.NOT_APPLICABLE, Outcome.NOT_TESTED) else None
    return None


def _conditions(check: Check, fleet: Fleet) -> tuple[str, ...]:
    conditions = tuple(f"tested if {condition}" for condition in check.marks.get("tested_if", ()))
    if missing := missing_capability_verdict(fleet, frozenset(map(Capability, check.marks.get("may_need", ())))):
        return (*conditions, f"usually {missing.observed}")
    return conditions
