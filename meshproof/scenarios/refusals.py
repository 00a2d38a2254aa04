"""Which findings refuse a disruption, for the guard of a run and for `meshproof outage plan`. No I/O."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from meshproof.model.catalogue import Catalogue, Requirement
from meshproof.model.cni import Cni
from meshproof.model.decision import decide_outcome
from meshproof.model.disruption import (
    CLUSTERS_ARE_PEERED,
    DATABASE_CAN_REJOIN,
    POLICY_ALLOWS_CONNECTIONS,
    SURVIVORS_ARE_CONNECTED,
    TRANSIT_MODES,
    Disruption,
)
from meshproof.model.fleet import Fleet, OutageMode
from meshproof.model.plan import Plan
from meshproof.model.verdict import Status, Verdict
from meshproof.scenarios.preconditions import survival_requirements
from meshproof.storage.safety import Unmet


@dataclass(frozen=True)
class Prerequisites:
    """The ids of the requirements whose findings can forbid a disruption.

    Attributes:
        related: requirements whose violation forbids the disruption, if the run has selected their checks.
        required: requirements that are evaluated even if not selected, and that also forbid the disruption if their
            facts cannot be observed.
        evaluated: `related` requirements that are evaluated even if not selected. Not every tier can verify them.
    """

    catalogue: Catalogue
    related: frozenset[str] = frozenset()
    required: frozenset[str] = frozenset()
    evaluated: frozenset[str] = frozenset()

    @classmethod
    def of_outage(cls, catalogue: Catalogue) -> Self:
        """Return the prerequisites of a regional outage."""
        return cls._of_database(catalogue, frozenset(DATABASE_CAN_REJOIN), SURVIVORS_ARE_CONNECTED)

    def for_mode(self, plan: Plan, mode: OutageMode) -> Self:
        """Return the prerequisites for an outage of this mode.

        On Calico, if the outage can remove routes that pass through the lost region, BGP peering must be verified too.
        """
        if plan.cni is Cni.CALICO_BGP and mode in TRANSIT_MODES:
            return replace(self, required=self.required | {CLUSTERS_ARE_PEERED})
        return self

    @classmethod
    def of(cls, catalogue: Catalogue, disruption: Disruption | None) -> Self:
        """Return the prerequisites of the disruption that a check declares, if it declares one."""
        if disruption is None:
            return cls(catalogue)
        required = frozenset(disruption.requires)
        if disruption.affects_database:
            return cls._of_database(catalogue, required)
        return cls(catalogue, required, required)

    @classmethod
    def _of_database(cls, catalogue: Catalogue, required: frozenset[str], further: Iterable[str] = ()) -> Self:
        evaluated = frozenset((*POLICY_ALLOWS_CONNECTIONS, *further))
        return cls(catalogue, required.union(survival_requirements(catalogue), evaluated), required, evaluated)

    def in_fleet(self, fleet: Fleet, exempt: Collection[str] = ()) -> Self:
        """Return a copy with the `exempt` requirement ids removed from `required` and `evaluated`.

        In a lab without a database, the requirements for a database node to rejoin are also removed from `required`.
        """
        idle = DATABASE_CAN_REJOIN if fleet.has_idle_database_pods else ()
        return replace(
            self, required=self.required.difference(exempt, idle), evaluated=self.evaluated.difference(exempt)
        )

    def refusing(self, findings: Iterable[Unmet]) -> list[Unmet]:
        """Return the findings that refuse the disruption, worst first."""
        return sorted(filter(self._refuses, findings), key=lambda finding: (-finding.status.rank, finding.requirement))

    def refusals(self, findings: Iterable[Unmet]) -> Iterator[str]:
        """Yield a message with the reason and a remedy for each finding that forbids the disruption."""
        return (_describe(finding, self.catalogue.get(finding.requirement)) for finding in self.refusing(findings))

    def _refuses(self, finding: Unmet) -> bool:
        if finding.status.is_gap:  # before a disruption, unknown is unsafe
            return finding.requirement in self.required
        if finding.requirement not in self.related:
            return False
        return finding.status is Status.FAILS or self.catalogue.get(finding.requirement).refuses_outage


def unmet_findings(requirement: Requirement, verdict: Verdict) -> list[Unmet]:
    """Return the findings of a verdict that may forbid a disruption: the first of each status except "waived".

    Examples of a status are "fails" and "advisory".
    """
    if not verdict.decisions:
        decisions = decide_outcome(verdict.outcome, requirement)
        return [Unmet(requirement.id, decision.status, "", verdict.observed) for decision in decisions]
    first: dict[Status, Unmet] = {}
    for finding in verdict.findings:
        subject = "" if finding.reason else str(finding.subject)
        unmet = Unmet(requirement.id, finding.status, subject, f"{finding.subject}: {finding.observed}")
        first.setdefault(finding.status, unmet)
    return [unmet for unmet in first.values() if unmet.status is not Status.WAIVED]


def _describe(finding: Unmet, requirement: Requirement) -> str:
    see = f"(see `meshproof explain {requirement.id}`)"
    if finding.status.is_gap:  # no waiver is offered: a timeout or a right may be all that is missing
        return f"{requirement.id} must be met first, and is not verified: {finding.observed}. Make it verifiable {see}"
    if finding.status is Status.ADVISORY:
        text = f"{requirement.id} has an advisory: {finding.observed}. {requirement.risk} Fix it {see}"
    else:
        text = f"{requirement.id} is violated: {finding.observed}. Fix it {see}"
    return f"{text}, or add a waiver for the object '{finding.subject}'" if finding.subject else text
