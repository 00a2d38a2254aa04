"""Pass the one disruption that a check has declared to the guard, together with its preconditions."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from meshproof.model.disruption import DELETE_DATABASE_POD, Disruption
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import DatabasePod
from meshproof.model.fleet import Capability, OutageMode
from meshproof.model.formatting import format_list, on_one_line
from meshproof.model.preconditions import PreconditionError
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.observers.formation.workloads import all_database_pods
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.components import component_ttl
from meshproof.provision.outages.guard import Guard, OutageSteps
from meshproof.scenarios.preconditions import (
    QuorumLossError,
    failing_canary,
    require_healthy,
    require_survival,
)
from meshproof.scenarios.restarts import RestartHistory, target_pods

RECOVERY_TIMEOUT = timedelta(seconds=60)
"""The wait for a database that is still recovering from the previous disruption."""


@dataclass(frozen=True)
class Disruptor:
    """Injects the one disruption that a check has declared, through the outage guard and with its preconditions.

    Attributes:
        declared: the disruption that the check declares with `disrupts`; None if it declares none.
        database: returns the database client; called only if the environment has a login.
        accepted: the databases whose loss of quorum the user has accepted.
    """

    guard: Guard
    clusters: Clusters
    declared: Disruption | None
    database: Callable[[], DatabaseAdapter]
    accepted: Collection[str] = ()
    restarts: RestartHistory = field(default_factory=RestartHistory)

    def wait_for_catch_up(self, report: Callable[[str], None]) -> None:
        """Wait for database nodes that the run disrupted earlier to catch up, if this disruption may hit another node.

        Call this before the check starts its measurements, because they would expire during the wait.
        """
        declared = self.declared
        if declared and (declared.affects_database or declared.consent is Capability.CNI_DISRUPTION):
            with suppress(OutageError):  # `applied` reports the refusal
                self.guard.require_no_refusal()
                self.restarts.wait_for_catch_up(self.guard.fleet.plan, (), report)

    @contextmanager
    def applied(
        self,
        disruption: Disruption,
        regions: Sequence[str],
        plan: Callable[[], OutageSteps],
        precondition: Callable[[], None] = lambda: None,
    ) -> Iterator[None]:
        """Inject a disruption in `regions`, keep it in effect during the block, and then roll it back.

        `plan` returns the steps to run. `precondition` can refuse the disruption by raising PreconditionError.

        Raises:
            RequirementInconclusive: the disruption was refused, or could not be injected or rolled back.
        """
        fleet = self.guard.fleet
        description = f"disruption of {disruption.target(fleet.plan)} in {format_list(regions)}"
        if disruption is not self.declared or tuple(regions) != disruption.regions(fleet.plan):
            raise RequirementInconclusive(f"the check does not declare this {description}; nothing was changed")

        stopped: list[DatabasePod] = []

        def require_safe() -> None:
            precondition()
            stopped[:] = self._require_safe(disruption, regions)

        try:
            with self.guard.applied(description, plan, ttl=component_ttl(fleet.plan), precondition=require_safe):
                self.restarts.record(stopped)
                if disruption.affects_database:
                    self.restarts.record_lag(regions)
                yield
        except (OutageError, PreconditionError, QuorumLossError) as error:
            raise RequirementInconclusive(on_one_line(str(error))) from error

    def apply(
        self,
        disruption: Disruption,
        regions: Sequence[str],
        plan: Callable[[], OutageSteps],
        precondition: Callable[[], None] = lambda: None,
    ) -> None:
        """Inject a disruption that needs no rollback. Raises as `applied`."""
        with self.applied(disruption, regions, plan, precondition):
            pass

    def _require_safe(self, disruption: Disruption, regions: Sequence[str]) -> list[DatabasePod]:
        """Return the database pods that a disruption will stop. Raises PreconditionError if it is not safe."""
        plan = self.guard.fleet.plan
        capabilities = self.guard.fleet.effective_capabilities
        if Capability.DATABASE_WORKLOAD not in capabilities:
            return []
        database = self.database() if Capability.DATABASE in capabilities else None
        canary = partial(failing_canary, plan, database) if database else lambda: ""
        require_healthy(plan, database, self._pods, RECOVERY_TIMEOUT, canary)
        if disruption is not DELETE_DATABASE_POD:
            return []
        if database is None:
            raise PreconditionError("no fault was injected: without database.access, the placement is unknown")
        require_survival(
            plan,
            database,
            self._pods,
            mode=OutageMode.SHUTDOWN,
            regions=regions,
            accepted=self.accepted,
            within=RECOVERY_TIMEOUT,
            client_problem=canary,
            restarts=self.restarts,
        )
        return target_pods(self._pods(), OutageMode.SHUTDOWN, regions)

    def _pods(self) -> list[DatabasePod]:
        return all_database_pods(self.clusters)
