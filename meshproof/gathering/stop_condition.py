"""Watch the database during a run, and report when it has degraded, because the run itself may be the cause."""

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from meshproof.analysis.formation.members import database_of
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors, log
from meshproof.model.facts import DatabasePod
from meshproof.model.facts.operation import OperationResult, OperationType
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Canary, Plan
from meshproof.probes.database.factory import open_database
from meshproof.probes.database.interface import OPERATION_TIMEOUTS, DatabaseAdapter, DatabaseError, DatabaseSession
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.observers.formation.workloads import read_pods
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.facts import GATHERING, OUTAGE_PREFIX
from meshproof.storage.run_folder import Run
from meshproof.storage.safety import stop_disruptions

POLL_INTERVAL = timedelta(seconds=10)
"""CockroachDB refreshes its metrics no faster."""

MIN_DURATION = timedelta(seconds=30)
"""A symptom must last this long even if the RTO is shorter, so that several polls confirm it."""

Symptoms = Mapping[str, bool | None]
"""By description, whether a symptom is present; None if that could not be observed."""


@dataclass
class _Episode:
    """A period in which a symptom prevails. In seconds; `observed` is the monotonic time of the last poll."""

    observed: float
    present: float = 0
    absent: float = 0

    def add(self, now: float, *, present: bool) -> None:
        """Attribute the time since the last observation to this one."""
        if present:
            self.present += now - self.observed
        else:
            self.absent += now - self.observed
        self.observed = now


class StopCondition:
    """Trips on a symptom that was absent earlier, once it has been present for the RTO longer than absent.

    One good poll does not reset the condition, and neither does one that cannot observe the symptom: a degraded
    database answers at times.
    """

    def __init__(self, plan: Plan) -> None:
        self._limit = max(plan.budgets.rto, MIN_DURATION).total_seconds()
        self._seen_absent: set[str] = set()
        self._episodes: dict[str, _Episode] = {}

    def evaluate(self, symptoms: Symptoms, now: float) -> str:
        """Add a poll at `now` (s, monotonic). Return the reason to stop, or ""."""
        for name, present in symptoms.items():
            if present is False:
                self._seen_absent.add(name)
            elif present and name in self._seen_absent:
                self._episodes.setdefault(name, _Episode(observed=now))
            if present is None or not (episode := self._episodes.get(name)):
                continue
            episode.add(now, present=present)
            if episode.absent > episode.present:
                del self._episodes[name]
            elif episode.present - episode.absent >= self._limit:
                total = f" of {episode.present + episode.absent:.0f} s" if episode.absent else ""
                return f"{name} for {episode.present:.0f} s{total}"
        return ""


class HealthSampler:
    """Reads the symptoms, with one lasting session per canary. Without `database`, it reads only the pods."""

    def __init__(
        self, plan: Plan, database: DatabaseAdapter | None, list_pods: Callable[[], Sequence[DatabasePod]]
    ) -> None:
        self._plan = database_of(plan)
        self._regions = [region.name for region in plan.regions]
        self._database = database
        self._list_pods = list_pods
        self._sessions: dict[str, DatabaseSession] = {}
        self._is_first = True

    def sample(self) -> Symptoms:
        """Poll once."""
        symptoms: dict[str, bool | None] = {}
        if not self._is_first:  # the Ready condition lags behind a failure that preceded the run
            symptoms["several database pods were not Ready"] = _observe(self._has_lost_pods)
        self._is_first = False
        if database := self._database:
            symptoms["ranges were unavailable"] = self._has_unavailable_ranges(database)
            for canary in self._plan.canaries:
                symptoms[f"the canary {canary.name} failed"] = _observe(partial(self._fails, database, canary))
        return symptoms

    def close(self) -> None:
        """Close the sessions."""
        for session in self._sessions.values():
            session.close()

    def _has_lost_pods(self) -> bool:
        """Allow for one missing pod, as in a rolling restart."""
        planned = sum(map(self._plan.replicas_in, self._regions))
        return planned - sum(pod.ready for pod in self._list_pods()) > 1

    def _has_unavailable_ranges(self, database: DatabaseAdapter) -> bool | None:
        answered = 0
        for region in self._regions:
            with ignore_errors("polling the unavailable ranges", DatabaseError, ProbeError, OSError):
                samples = database.sample_ranges(region)
                if any(sample.unavailable for sample in samples):
                    return True
                answered += bool(samples)
        return False if answered == len(self._regions) else None

    def _fails(self, database: DatabaseAdapter, canary: Canary) -> bool | None:
        """Believe a failure only if the server reported it, or if a pod answers through the same probe pod and DNS."""
        region = self._regions[0]
        try:
            self._query(database, region, canary)
        except DatabaseError as error:
            if error.code or any(sample.ready is not None for sample in database.sample_readiness(region)):
                return True
            return None
        return False

    def _query(self, database: DatabaseAdapter, region: str, canary: Canary) -> None:
        timeout = OPERATION_TIMEOUTS[database.engine]
        if canary.name not in self._sessions:
            self._sessions[canary.name] = database.connect_canary(region, canary, within=timeout)
        response = self._sessions[canary.name].run(OperationType.READ, canary.name, (), within=timeout)
        if response.broken:
            self._sessions.pop(canary.name).close()
        if response.result is not OperationResult.OK:
            raise DatabaseError(response.message, response.code)


def _observe(symptom: Callable[[], bool | None]) -> bool | None:
    with ignore_errors("polling the database's health", DatabaseError, ProbeError, OSError):
        return symptom()
    return None


def wait_for_degradation(plan: Plan, run: Run, sample: Callable[[], Symptoms], finished: threading.Event) -> str:
    """Poll until the stop condition trips, and return the reason; return "" once `finished` is set."""
    condition = StopCondition(plan)
    while True:
        # The outage runner knows which effects are predicted, and watches the database until it has recovered.
        if any(run.facts.glob(f"{OUTAGE_PREFIX}*{GATHERING}")):
            condition = StopCondition(plan)
        elif reason := condition.evaluate(sample(), time.monotonic()):
            return reason
        if finished.wait(POLL_INTERVAL.total_seconds()):
            return ""


class DatabaseWatch:
    """Evaluates the stop condition in a thread. When it trips, the guard refuses all faults and `tripped` is set."""

    def __init__(self, run: Run) -> None:
        self.tripped = False
        self._run = run
        self._finished = threading.Event()

    def start(self, fleet: Fleet, probe_set: Callable[[], ProbeSet]) -> None:
        """Start, unless there is no database or the run only reads. `probe_set` returns the current probe pods."""
        if {Capability.DATABASE_WORKLOAD, Capability.PROBE_PODS} <= fleet.effective_capabilities:
            threading.Thread(
                target=self._watch_or_refuse, args=(fleet, probe_set), name="stop-condition", daemon=True
            ).start()

    def stop(self) -> None:
        """End the watch, without waiting for a poll that is in progress."""
        self._finished.set()

    def _watch_or_refuse(self, fleet: Fleet, probe_set: Callable[[], ProbeSet]) -> None:
        try:
            self._watch(fleet, probe_set)
        finally:
            # Without the watch, nothing would notice the harm that a fault does.
            if not self._finished.is_set() and Capability.DISRUPTION in fleet.effective_capabilities:
                stop_disruptions(self._run, "the database's health could no longer be polled (see run.log)")

    def _watch(self, fleet: Fleet, probe_set: Callable[[], ProbeSet]) -> None:
        with ignore_errors("watching the database", OSError), ExitStack() as stack:
            # Separate clients keep failed polls out of the observers' retry counts.
            clusters = stack.enter_context(closing(Clusters(fleet, self._run.id)))
            clusters.known_to_respond = True
            tunnels = Tunnels(clusters, probe_set())
            database = None
            if Capability.DATABASE in fleet.effective_capabilities:
                database = stack.enter_context(closing(open_database(clusters, probe_set(), tunnels)))
            sampler = stack.enter_context(closing(HealthSampler(fleet.plan, database, partial(_list_pods, clusters))))

            def sample() -> Symptoms:
                tunnels.use(probe_set())
                return sampler.sample()

            reason = wait_for_degradation(fleet.plan, self._run, sample, self._finished)
            if not self._finished.is_set():
                self._trip(reason)

    def _trip(self, reason: str) -> None:
        log.error("stopping the run: %s", reason)
        try:
            stop_disruptions(self._run, reason)
        finally:
            self.tripped = True


def _list_pods(clusters: Clusters) -> list[DatabasePod]:
    database = database_of(clusters.fleet.plan)
    return [pod for region in clusters.regions for pod in read_pods(clusters.cluster(region), database)]
