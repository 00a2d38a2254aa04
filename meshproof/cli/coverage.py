"""Predict which requirements a run would test, from the environment alone.

Capabilities decide most skips, but checks also skip by the plan. So that those rules exist only once, each check is
called with the real plan and placeholders for all other fixtures: a check that uses a placeholder would be run.
"""

import inspect
from collections.abc import Mapping
from dataclasses import replace
from typing import NoReturn

from meshproof.analysis.policy.conformance.flows import NEEDS_REAL_PODS
from meshproof.fixtures.checks import Check, all_checks
from meshproof.model.catalogue import load_catalogue, missing_capability_verdict
from meshproof.model.errors import MeshproofError
from meshproof.model.facts import Policies
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.model.tier import Tier
from meshproof.model.verdict import Outcome, Verdict, not_tested
from meshproof.probes.observers.mtu.encapsulation import crafting_skip_reason
from meshproof.probes.observers.observer import needs_of
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.provision.provider import allow_disruption
from meshproof.reporting.aggregation import CheckResult, RunResults, aggregate_results
from meshproof.scenarios.survival.experiments import missing_outage_verdict
from meshproof.storage.selection import SelectedCheck

_SENT_BY_DATABASE = ("NET-POL-005", "NET-POL-007", "NET-POL-009", "NET-POL-013")


class _NeedsObservationError(Exception):
    pass


class _PlaceholderType(type):
    def __getattr__(cls, name: str) -> NoReturn:
        """`dataclasses.replace` and its relatives inspect the class, not the object."""
        raise _NeedsObservationError if name == "__dataclass_fields__" else AttributeError(name)


class _Placeholder(metaclass=_PlaceholderType):
    def __init__(self, **known: object) -> None:
        vars(self).update(known)

    def _use(self, *_: object) -> NoReturn:
        raise _NeedsObservationError

    __getattr__ = __iter__ = __len__ = __getitem__ = _use


def policy_limits(fleet: Fleet, policies: Policies) -> dict[str, Verdict]:
    """Return, by requirement, the verdicts of the checks that cannot send their probes under these policies."""
    intent = fleet.plan.policy
    if intent is None:
        return {}
    limits = {}
    unusable = len(ProbeTraffic(fleet, policies).test_pod_differences()) == len(fleet.plan.regions)
    if unusable:
        limits["NET-POL-015"] = not_tested("", "needs a policy that also selects test pods", opt_in=True)
    if Capability.WORKLOAD_PROBES in fleet.effective_capabilities:
        return limits
    if unusable:
        limits |= dict.fromkeys(_SENT_BY_DATABASE, NEEDS_REAL_PODS)
    clients = {flow.source for flow in intent.allow if flow.target == DATABASE} - {DATABASE, CLIENT}
    for role in map(intent.role, sorted(clients)):
        if role.namespaces and any(pod.has_role(role) for pod in policies.endpoints):
            limits["NET-POL-012"] = not_tested("", f"needs probes.workload_access: send, for the role {role.name}")
    return limits


def predict_coverage(
    fleet: Fleet, *, all_outages: bool = False, limits: Mapping[str, Verdict] | None = None
) -> RunResults:
    """Return the results of a run in which every tested requirement is met.

    The remarks of a met requirement are the conditions for testing it that only a run can observe.

    Args:
        fleet: its clusters are not contacted.
        all_outages: as `--outages all`.
        limits: the result of `policy_limits`.

    Raises:
        Exception: a check crashed before it used an observation, as it would in a run.
    """
    selected, results = [], []
    for check in all_checks():
        verdict = _skip_verdict(check, fleet, all_outages) or (limits or {}).get(check.requirement)
        conditions = () if verdict else _conditions(check, fleet)
        verdict = verdict or Verdict(Outcome.MET, "", "")
        selected.append(
            SelectedCheck(check.name, check.requirement, True, supplementary="supplementary" in check.marks)
        )
        outcome, reason = verdict.outcome, verdict.observed
        results.append(
            CheckResult(
                check.name,
                check.requirement,
                "call",
                outcome,
                reason,
                0,
                warnings=conditions,
                opt_in=verdict.opt_in,
                prerequisites=verdict.prerequisites,
            )
        )
    return aggregate_results(load_catalogue(), selected, results, lost={}, fleet=fleet, narrowed=False)


def disruptive_checks(fleet: Fleet) -> list[Check]:
    """Return the disruptive checks that a run with all outages would not skip."""
    disruptive = (check for check in all_checks() if "disruptive" in check.marks)
    return [check for check in disruptive if _skip_verdict(check, fleet, all_outages=True) is None]


def tier_coverage(fleet: Fleet, *, all_outages: bool = False) -> dict[Tier, list[str]]:
    """Return the ids of the requirements that each tier adds to what a run of this environment would test."""
    added: dict[Tier, list[str]] = {}
    for tier in Tier:
        at_tier = replace(fleet, tier=tier, capabilities=fleet.capabilities - {Capability.DISRUPTION})
        if tier is Tier.DISRUPTION:
            at_tier = allow_disruption(at_tier, fleet.plan.name)
        tested = predict_coverage(at_tier, all_outages=all_outages).with_outcome(Outcome.MET)
        below = {identifier for ids in added.values() for identifier in ids}
        added[tier] = [row.requirement.id for row in tested if row.requirement.id not in below]
    return added


def _skip_verdict(check: Check, fleet: Fleet, all_outages: bool) -> Verdict | None:
    needs = {*map(Capability, check.marks.get("needs", ())), *needs_of(check.inputs)}
    if "disruptive" in check.marks:
        needs.add(Capability.DISRUPTION)
    verdict = load_catalogue().get(check.requirement).skip_verdict(fleet, needs)
    if verdict is None and "outages" in check.inputs:
        verdict = missing_outage_verdict(check.requirement, fleet, all_outages=all_outages)
    return verdict or _skipped_by_plan(check, fleet)


def _skipped_by_plan(check: Check, fleet: Fleet) -> Verdict | None:
    known = {"plan": fleet.plan, "fleet": fleet, "encapsulation": _Placeholder(skip_reason=crafting_skip_reason(fleet))}
    if fleet.plan.database:
        known["database"] = _Placeholder(engine=fleet.plan.database.engine)
    try:
        verdict = check.function(
            *(known.get(name, _Placeholder()) for name in inspect.signature(check.function).parameters)
        )
    except (_NeedsObservationError, MeshproofError):
        return None
    except TypeError as error:
        if _Placeholder.__name__ not in str(error):  # Python's operators and built-ins name the type that they reject
            raise
        return None
    skipped = isinstance(verdict, Verdict) and verdict.outcome in (Outcome.NOT_APPLICABLE, Outcome.NOT_TESTED)
    return verdict if skipped else None


def _conditions(check: Check, fleet: Fleet) -> tuple[str, ...]:
    conditions = tuple(f"tested if {condition}" for condition in check.marks.get("tested_if", ()))
    if missing := missing_capability_verdict(fleet, frozenset(map(Capability, check.marks.get("may_need", ())))):
        return (*conditions, f"usually {missing.observed}")
    return conditions
