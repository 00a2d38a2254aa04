"""Establish that the database can bear a fault. The guard calls these immediately before it injects one."""

from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.formation.refusals import with_sqlstate
from meshproof.analysis.survival.impact import describe_impact, missing_acceptance, predict_impact
from meshproof.kube.errors import ProbeError
from meshproof.model.catalogue import Catalogue
from meshproof.model.errors import MeshproofError
from meshproof.model.facts import DatabasePod, Impact
from meshproof.model.facts.operation import OperationResult, OperationType
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan
from meshproof.model.preconditions import PreconditionError
from meshproof.polling import poll
from meshproof.probes.database.interface import OPERATION_TIMEOUTS, DatabaseAdapter, SessionError

FAILOVER = "DB-SURV-001"
PLACEMENT = frozenset({"DB-FORM-014", "DB-SURV-012"})
"""These concern the loss of any region. `require_quorum` decides for the one that an outage hits."""


class QuorumLossError(MeshproofError):
    """An outage would cost data its quorum, which the user has not accepted. No fault was injected."""


def survival_requirements(catalogue: Catalogue) -> frozenset[str]:
    """Return the ids of the requirements whose violation can make a failover fail, by the catalogue's causal links."""
    causes = (each for each in catalogue.select([]) if FAILOVER in each.higher_layer_effects | each.direct_effects)
    return frozenset(each.id for each in causes) - PLACEMENT


def unready_reason(plan: Plan, pods: Sequence[DatabasePod]) -> str:
    """Return "" if every region has its planned database pods, and all are Ready and staying; otherwise the reason."""
    for pod in pods:
        if pod.terminating or not pod.ready:
            return f"pod {pod.region}/{pod.name} is {'terminating' if pod.terminating else 'not Ready'}"
    for region in plan.regions:
        actual = sum(pod.region == region.name for pod in pods)
        planned = database_of(plan).replicas_in(region.name)
        if actual < planned:
            return f"{region.name} has {actual} of {planned} database pods"
    return ""


def failing_canary(plan: Plan, database: DatabaseAdapter) -> str:
    """Run each canary once from the first region. Return the first failure, or ""."""
    timeout = OPERATION_TIMEOUTS[database.engine]
    for canary in database_of(plan).canaries:
        try:
            with closing(database.connect_canary(plan.regions[0].name, canary, within=timeout)) as session:
                response = session.run(OperationType.READ, canary.name, (), within=timeout)
        except SessionError as error:
            return f"the canary {canary.name} cannot connect: {error}"
        if response.result is not OperationResult.OK:
            return with_sqlstate(f"the canary {canary.name} fails", response.code)
    return ""


def require_healthy(
    plan: Plan,
    database: DatabaseAdapter | None,
    list_pods: Callable[[], Sequence[DatabasePod]],
    within: timedelta,
    client_problem: Callable[[], str] = lambda: "",
) -> None:
    """Wait until Kubernetes, the database (given a login) and clients report no problem. Raises PreconditionError."""

    def problem() -> str:
        try:
            status = database.unhealthy_reason() if database else ""
            return status or unready_reason(plan, list_pods()) or client_problem()
        except ProbeError as error:
            return str(error)

    if reason := poll(problem, until=lambda reason: not reason, within=within):
        raise PreconditionError(
            f"no fault was injected: the database was unhealthy after {within.total_seconds():g} s: {reason}"
        )


def require_quorum(
    plan: Plan,
    database: DatabaseAdapter,
    pods: Sequence[DatabasePod],
    *,
    mode: OutageMode,
    regions: Sequence[str],
    accepted: Collection[str],
) -> Impact:
    """Predict the loss of quorum from the current placement. Raises QuorumLossError unless it is accepted."""
    placement = replace(database.read_placement(), pods=tuple((pod.region, pod.name) for pod in pods))
    impact = predict_impact(plan, placement, mode, regions)
    if options := missing_acceptance(impact, accepted):
        raise QuorumLossError(
            f"refused for {format_list(regions)}, and no fault was injected: {describe_impact(impact)}; "
            f"to accept that, pass {options}"
        )
    return impact
