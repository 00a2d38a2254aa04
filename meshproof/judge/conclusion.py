"""Take one check from its facts to its final verdict. The pytest plugin and `judge_recording` both do it here."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from inspect import signature
from pathlib import Path
from typing import cast

from meshproof.gathering.cache import covers_nodes
from meshproof.gathering.source import Source
from meshproof.judge.assertions import with_fixture_gaps
from meshproof.judge.checks import OUTAGES, Check, first_skip
from meshproof.judge.evaluation import NO_VERDICT, CheckEvaluator, empty_facts, facts_if_available, with_final_violation
from meshproof.model.catalogue import Catalogue, missing_capability_verdict
from meshproof.model.decision import Context, decide_verdict, limit_verdict, state_missing_access
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import Inventory
from meshproof.model.facts.findings import with_coverage
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Waiver
from meshproof.model.subjects import Place
from meshproof.model.unreachable import attribute_findings
from meshproof.model.verdict import Outcome, Verdict, not_tested
from meshproof.probes.observers.observer import families, needs_of
from meshproof.scenarios.survival.experiments import OutageSelection
from meshproof.storage.evidence import Evidence, EvidenceRecord, describe_file
from meshproof.storage.facts import facts_file
from meshproof.storage.run_folder import Run
from meshproof.storage.unreachable import read_unreachable

NEEDS_LIVE_RUN = not_tested("", "needs a live run", opt_in=True)
NOT_SELECTED = not_tested("", "needs a disruption that --outage or --region excludes", opt_in=True)


@dataclass(frozen=True)
class Conclusion:
    """A check's final verdict.

    Attributes:
        everywhere: the verdict before `--region` or `--node` limited it. The guard must see the other regions too.
        waivers: those that matched a violation.
    """

    verdict: Verdict
    everywhere: Verdict
    waivers: tuple[Waiver, ...]


@dataclass(frozen=True)
class CheckJudge:
    """Decides whether a check runs, gives it its facts, and applies the rules of the run to its verdict.

    Attributes:
        fleet: None if no check of the run needs an environment. Only `conclude` works then.
        read: returns a fact family by its name, or raises RequirementInconclusive.
    """

    run: Run
    catalogue: Catalogue
    source: Source
    fleet: Fleet | None
    read: Callable[[str], object]
    outages: OutageSelection = field(default_factory=OutageSelection)

    @cached_property
    def evaluator(self) -> CheckEvaluator:
        """The evaluator of controls and refutations, on the same facts."""
        assert self.fleet is not None
        return CheckEvaluator(self.run, self.catalogue, self.fleet, self.read)

    def skip(self, check: Check) -> Verdict | None:
        """Return the verdict of a check that does not apply or cannot be tested; None if it is to run.

        Raises:
            RequirementInconclusive: it would inject a fault while a cluster is unreachable.
        """
        fleet = self.evaluator.fleet
        if "requirement" in check.marks:
            verdict = self.catalogue.get(check.requirement).skip_verdict(fleet, check.needs)
        else:
            verdict = missing_capability_verdict(fleet, check.needs)
        if verdict:
            return verdict
        if check.is_disruptive and (unreachable := read_unreachable(self.run)):
            raise RequirementInconclusive(f"no outage is started without {unreachable[0]}")
        if check.needs_live_environment and not self.source.live:
            return NEEDS_LIVE_RUN
        is_other_disruption = Capability.DISRUPTION in check.needs and OUTAGES not in check.fixtures
        return NOT_SELECTED if is_other_disruption and self.outages.is_narrow else None

    def facts_for(self, check: Check, family: str, *, is_refuted: bool) -> object:
        """Return a fact family as the check gets it. Raises RequirementInconclusive."""
        if is_refuted and family in check.optional_facts:
            return empty_facts(family)
        if family in check.refined_by:
            return facts_if_available(self.read, self.evaluator.fleet, family)
        return self.read(family)

    def conclude(
        self,
        check: Check,
        arguments: Mapping[str, object],
        evidence: Evidence,
        refutation: Verdict | None = None,
        places: Sequence[Place] = (),
    ) -> Conclusion:
        """Call a check, save its verdict as evidence, and decide which of its findings fail the run.

        Args:
            check: it is not skipped.
            arguments: the values of its fixtures, by name.
            evidence: the writer that the check has among them.
            refutation: the result of `CheckEvaluator.refutation`, which replaces the call.
            places: those that `--region` and `--node` select.

        Raises:
            RequirementInconclusive: it gave no verdict, or a network policy denies the probes on which it rests.
        """
        __tracebackhide__ = True
        verdict = with_final_violation(self.run, check.nodeid, _call(check, arguments, refutation))
        missing = self._missing_capability(check)
        # In a live run, looking for a denial costs requests.
        is_undecided = not self.source.live and state_missing_access(verdict, missing).outcome is Outcome.INCONCLUSIVE
        if (verdict.outcome is Outcome.VIOLATED or is_undecided) and not refutation:
            self._require_probe_traffic(check)
        verdict = self._with_coverage(check, attribute_findings(verdict, read_unreachable(self.run)))
        if verdict.findings or verdict.remarks or not evidence_of(self.run, check, evidence):
            evidence.json("verdict.json", replace(verdict, paths=()))  # the facts have the paths
        if self.fleet is None:
            verdict, waivers = decide_verdict(verdict, Context(self.catalogue.get(check.requirement)))
        else:
            lacks_opt_in = missing is not None and missing.opt_in
            verdict, waivers = self.evaluator.decide(check.requirement, verdict, lacks_opt_in=lacks_opt_in)
        # An outage is selected by the region that it hits. Its effects on the other regions are what is verified.
        limited = limit_verdict(verdict, () if check.is_disruptive else places)
        return Conclusion(state_missing_access(limited, missing), verdict, waivers)

    def _missing_capability(self, check: Check) -> Verdict | None:
        may_need = frozenset(map(Capability, check.marks.get("may_need", ())))
        return missing_capability_verdict(self.fleet, may_need) if self.fleet and may_need else None

    def _require_probe_traffic(self, check: Check) -> None:
        """Raise RequirementInconclusive if a network policy that the preflight check missed denies the probes."""
        uses_probes = Capability.PROBE_PODS in needs_of(check.fixtures) and not check.is_disruptive
        if uses_probes and (reason := self.source.probe_denial(self.run, self.evaluator.fleet)):
            raise RequirementInconclusive(reason)

    def _with_coverage(self, check: Check, verdict: Verdict) -> Verdict:
        if self.fleet and covers_nodes(check.fixtures) and facts_file(self.run.facts, "inventory").exists():
            return with_coverage(verdict, cast(Inventory, self.read("inventory")))
        return verdict


def _call(check: Check, arguments: Mapping[str, object], refutation: Verdict | None) -> Verdict:
    __tracebackhide__ = True
    if skip := first_skip(check.marks.get("skip_if", ()), arguments):
        return skip  # it depends on no facts, so it holds despite their gaps
    if refutation:
        return refutation
    verdict: object = check.function(**{name: arguments[name] for name in signature(check.function).parameters})
    if not isinstance(verdict, Verdict):
        raise RequirementInconclusive(NO_VERDICT)
    return with_fixture_gaps(check.function, verdict, arguments.values())


def evidence_of(run: Run, check: Check, written: Evidence) -> tuple[EvidenceRecord, ...]:
    """Return the evidence files that a check wrote, and the files of the facts that it read."""
    files = (facts_file(run.facts, family) for family in sorted(check.fixtures.intersection(families())))
    return *written.records, *(_describe_facts(run, path, path.stat().st_mtime_ns) for path in files if path.exists())


@cache
def _describe_facts(run: Run, path: Path, _modified: int) -> EvidenceRecord:
    """Cached, because many checks refer to the same file. `_modified` is only a part of the key."""
    return describe_file(run, path)
