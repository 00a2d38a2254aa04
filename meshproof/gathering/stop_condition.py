"""Watch the database during a run, and report when it has degraded, because the run itself may be the cause."""

import math
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from itertools import pairwise

from meshproof.analysis.formation.connections import login_database
from meshproof.analysis.formation.members import count_planned_nodes, database_of
from meshproof.analysis.service.clients import MIN_EXTRA_LATENCY_S
from meshproof.analysis.service.health import BROKEN_LINKS, UNDER_REPLICATED, Symptom
from meshproof.analysis.service.indicator import Window
from meshproof.analysis.service.measure import Samples, measure_service
from meshproof.analysis.survival.availability import is_error
from meshproof.gathering.scheduler import reserve_network
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors, log
from meshproof.model.availability import State
from meshproof.model.facts import PodSample, PodState, RangeSample
from meshproof.model.facts.operation import CANARY, Operation, OperationResult, OperationType
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import grouped
from meshproof.model.network_use import NetworkUse
from meshproof.model.plan import Canary, Plan
from meshproof.probes.database.factory import open_database
from meshproof.probes.database.interface import (
    LOGIN_TIMEOUT,
    OPERATION_TIMEOUTS,
    DatabaseAdapter,
    DatabaseError,
    DatabaseSession,
    OperationResponse,
)
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.database.workload import CATALOG_QUERY
from meshproof.probes.observers.formation.workloads import all_database_pods, sample_pods
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.run_folder import Run
from meshproof.storage.safety import last_outage, stop_disruptions
from meshproof.storage.unreachable import read_unreachable

POLL_INTERVAL = timedelta(seconds=10)
"""The time between two polls of the database. CockroachDB refreshes its metrics no faster."""

FIRST_POLL_TIME = timedelta(seconds=2)
"""What the first poll of a healthy database may take, with its logins."""

MIN_DURATION = timedelta(seconds=30)
"""A symptom must last this long even if the RTO is shorter, so that several polls confirm it."""

WINDOW = timedelta(minutes=10)
"""Symptoms add up over this time, so that rare errors do not stop a run of hours."""

MAX_CRASHES = 1
"""The number of crashes that is tolerated. One may be a coincidence."""


@dataclass(frozen=True)
class Poll:
    """One poll of the database from all regions.

    `unobserved` names the regions whose probe pod failed. Their queries are left out of `samples`.
    """

    samples: Samples
    unobserved: frozenset[str] = frozenset()


class _LastingSymptom:
    """Detects a database metric that stays above 0 although the same database pods are all up.

    Any restart raises such a metric, so it counts only while no pod changes.
    It must have been 0 since the members last changed, and then above 0 in every poll for `limit` seconds.
    """

    def __init__(self, plan: Plan, symptom: Symptom, limit: float) -> None:
        self._planned = count_planned_nodes(plan)
        self._regions = {region.name for region in plan.regions}
        self._symptom = symptom
        self._limit = limit
        self._pods: set[tuple[str, PodState]] = set()
        self._was_absent = False
        self._since = math.inf

    def evaluate(self, samples: Samples, now: float) -> str:
        """Add a poll's samples. Return a message if the metric has lasted `limit` seconds with all pods up; else ""."""
        listed = {sample.region for sample in samples.pods or ()}
        if listed != self._regions:  # the next listing shows any restart
            return ""
        values = {sample.node: getattr(sample, self._symptom.gauge) for sample in samples.ranges or ()}
        total = sum(filter(None, values.values()))
        if not self._follow_members(samples):
            self._was_absent = False
        elif list(values.values()).count(0) >= max(len(values), self._planned):
            self._was_absent = True
        if not (total and self._was_absent):
            self._since = math.inf
            return ""
        self._since = min(self._since, now)
        if now - self._since < self._limit:
            return ""
        return (
            f"{self._symptom.metric}: {self._symptom.what} ({total}) for {now - self._since:.1f} s, with all nodes up"
        )

    def _follow_members(self, samples: Samples) -> bool:
        """Store the database pods. Return whether they are unchanged since the last poll, and all Ready and live."""
        listings = samples.pods or ()
        pods = {(sample.region, pod) for sample in listings for pod in sample.pods}
        is_unchanged = not self._pods or pods == self._pods
        self._pods = pods
        ready = sum(pod.ready for _, pod in pods)
        ranges = samples.ranges or ()
        live = [sample.live_nodes for sample in ranges if sample.live_nodes is not None]
        return is_unchanged and min([ready, *live]) >= max(len(pods), self._planned)


class StopCondition:
    """Decides whether to stop a run for the database's sake: after repeated crashes, or a new, lasting symptom.

    The symptom must have been absent earlier, add up to the RTO, and still be present.

    Args:
        plan: supplies the budgets.
        first_pods: the database pods before the run created any of its own.
    """

    def __init__(self, plan: Plan, first_pods: Sequence[PodSample] = ()) -> None:
        self._plan = plan
        self._limit = max(plan.budgets.rto, MIN_DURATION).total_seconds()
        self._baseline = Samples(pods=first_pods)
        self._polls: list[tuple[float, Poll]] = []
        self._queries_from = 0.0
        self._lasting = (
            _LastingSymptom(plan, BROKEN_LINKS, self._limit),
            # An import, a new zone configuration and the run's temporary database all add replicas for minutes.
            _LastingSymptom(plan, UNDER_REPLICATED, max(plan.budgets.rejoin.total_seconds(), self._limit)),
        )

    def evaluate(self, poll: Poll, now: float) -> str:
        """Add a poll that ended at `now` (s, monotonic). Return the reason to stop, or ""."""
        if not self._polls and any(map(is_error, poll.samples.operations)):
            self._queries_from = now + self._limit  # a failure that preceded the run may still be spreading
        if now < self._queries_from:
            poll = replace(poll, samples=replace(poll.samples, operations=()))
        if not self._polls:
            self._baseline += poll.samples
        since = now - max(WINDOW.total_seconds(), 2 * self._limit)
        # The last poll before the window tells what was so at its start.
        self._polls.append((now, poll))
        while len(self._polls) > 1 and self._polls[1][0] <= since:
            del self._polls[0]
        unobserved = grouped(
            (region, (start, end + POLL_INTERVAL.total_seconds()))
            for (start, _), (end, result) in pairwise(self._polls)
            for region in result.unobserved
        )
        samples = sum((result.samples for _, result in self._polls), Samples())
        window = Window(since, now, unobserved=unobserved, only_new=True, polled=True)
        for indicator in measure_service(self._plan, self._baseline, samples, window):
            has_lasted = indicator.streak and indicator.seconds >= self._limit
            if has_lasted or indicator.crashes > MAX_CRASHES:
                return f"the service degraded: {indicator.subject}: {indicator.describe()}"
        for symptom in self._lasting:
            if description := symptom.evaluate(poll.samples, now):
                return f"the service degraded: {description}"
        return ""


class ServiceSampler:
    """Polls the database's pods, metrics and canary queries from all regions at once, reusing its SQL sessions.

    Args:
        plan: supplies the regions and the canaries.
        database: the database client; None to read only the pods.
        list_pods: samples the pods of the given regions.
        control: tells whether a region's probe pod answers.
    """

    def __init__(
        self,
        plan: Plan,
        database: DatabaseAdapter | None,
        list_pods: Callable[[Sequence[str]], Sequence[PodSample]],
        control: Callable[[str], bool],
    ) -> None:
        settings = database_of(plan)
        self._canaries = (*settings.canaries, Canary(login_database(settings), CATALOG_QUERY, "(built-in)"))
        self._regions = [region.name for region in plan.regions]
        self._database = database
        self._list_pods = list_pods
        self._control = control
        self._sessions: dict[tuple[str, str], DatabaseSession] = {}

    def poll(self) -> Poll:
        """Sample the database's pods, metrics and canaries in all regions. Raises RuntimeError if a thread crashed."""
        results: dict[str, Samples] = {}

        def sample(region: str) -> None:
            samples = Samples(pods=self._list_pods([region]))
            with ignore_errors(f"polling the database from {region}", ProbeError, OSError):
                samples += self._sample_database(region)
            results[region] = samples

        # Unlike a thread pool, these do not delay the exit of the run.
        threads = [threading.Thread(target=sample, args=(region,), daemon=True) for region in self._regions]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if len(results) < len(threads):
            raise RuntimeError("a poll of the database's service crashed")
        unobserved = frozenset(region for region, result in results.items() if not result.operations)
        return Poll(sum(results.values(), Samples()), unobserved)

    def close(self) -> None:
        """Close the sessions."""
        for session in self._sessions.values():
            session.close()

    def _sample_database(self, region: str) -> Samples:
        if not self._database or not self._control(region):
            return Samples()
        ranges: Sequence[RangeSample] = ()
        with ignore_errors("polling the nodes' gauges", DatabaseError, ProbeError, OSError):
            ranges = self._database.sample_ranges(region)
        operations = [self._query(self._database, region, canary) for canary in self._canaries]
        started = time.monotonic()
        # A runner or a probe pod that is short of CPU delays the control as much as the queries.
        is_valid = self._control(region) and time.monotonic() - started < MIN_EXTRA_LATENCY_S
        return Samples(operations if is_valid else (), ranges)

    def _query(self, database: DatabaseAdapter, region: str, canary: Canary) -> Operation:
        """Run a canary query from a region, and return it timed without the login. A closed session is reopened."""
        key, timeout = (region, canary.name), OPERATION_TIMEOUTS[database.engine]
        is_reused, invoked = key in self._sessions, time.monotonic()
        try:
            if not is_reused:
                self._sessions[key] = database.connect_canary(region, canary, within=LOGIN_TIMEOUT)
                invoked = time.monotonic()
            response = self._sessions[key].run(OperationType.READ, canary.name, (), within=timeout)
        except DatabaseError as error:
            response = OperationResponse(OperationResult.FAILED, code=error.code, message=str(error))
        if response.broken:
            self._sessions.pop(key).close()
            if is_reused and time.monotonic() - invoked < timeout.total_seconds():
                return self._query(database, region, canary)
        # Without `code`, a refusal counts as downtime: the run may have used up the connections or a licence's limit.
        return Operation(
            number=0,
            client=0,
            region=region,
            op_type=OperationType.READ,
            key=CANARY + canary.name,
            value=(),
            output=(),
            invoked=invoked,
            completed=time.monotonic(),
            result=response.result,
            message=response.code or response.message,
        )


def sample_first_pods(fleet: Fleet, run: Run) -> list[PodSample]:
    """Return the baseline of the database's pods. Call it before the run creates a pod."""
    if Capability.DATABASE_WORKLOAD not in fleet.effective_capabilities:
        return []
    with closing(Clusters(fleet, run.id)) as clusters:
        clusters.known_to_respond = True
        return sample_pods(clusters, clusters.regions)


def wait_for_degradation(
    plan: Plan, run: Run, first_pods: Sequence[PodSample], poll: Callable[[], Poll], finished: threading.Event
) -> str:
    """Poll the database until it degrades, and return the reason; return "" once `finished` is set."""
    condition = StopCondition(plan, first_pods)
    outage = last_outage(run), read_unreachable(run)
    while True:
        # The outage runner knows which effects are predicted, and watches the database until it has recovered.
        result = None if last_outage(run).active else poll()
        previous, outage = outage, (last_outage(run), read_unreachable(run))
        if result is None or outage != previous:  # an outage began during the poll, or a region was lost
            condition = StopCondition(plan)
        elif reason := condition.evaluate(result, time.monotonic()):
            return reason
        if finished.wait(POLL_INTERVAL.total_seconds()):
            return ""


def _has_member_on_down_node(clusters: Clusters, probe_set: ProbeSet) -> bool:
    states = State.KUBELET_SILENT, State.NODE_NOT_READY
    down = {(node.region, node.name) for node in probe_set.unprobed if node.problem.state in states}
    with ignore_errors("listing the database's pods", ProbeError):
        return bool(down) and any((pod.region, pod.node) in down for pod in all_database_pods(clusters))
    return False


class DatabaseWatch:
    """Polls the database in a thread during a run. If it degrades, `tripped` is set and all faults are refused."""

    def __init__(self, run: Run) -> None:
        self.tripped = False
        self._run = run
        self._first_pods: Sequence[PodSample] = ()
        self._has_baseline = threading.Event()
        self._finished = threading.Event()

    def start(self, fleet: Fleet, probe_set: Callable[[], ProbeSet], first_pods: Sequence[PodSample]) -> None:
        """Start polling the database, unless there is none or the run only reads. `probe_set` returns the probe pods.

        The effects of the run's probes must not be taken for the baseline. So this waits for the first poll, for up to
        `FIRST_POLL_TIME`, and bulk traffic waits for up to `POLL_INTERVAL`. A slower poll means that the database or
        network was slow already. Nothing waits if a database member is on a node that is down, which slows it too.
        """
        self._first_pods = first_pods
        if {Capability.DATABASE_WORKLOAD, Capability.PROBE_PODS} <= fleet.effective_capabilities:
            threading.Thread(
                target=self._watch_or_refuse, args=(fleet, probe_set), name="stop-condition", daemon=True
            ).start()
            if not self._has_baseline.wait(FIRST_POLL_TIME.total_seconds()):
                quiet = ExitStack()
                quiet.enter_context(reserve_network(self._run, NetworkUse.QUIET))
                threading.Thread(target=self._await_baseline, args=(quiet,), name="baseline", daemon=True).start()

    def _await_baseline(self, reservation: ExitStack) -> None:
        with reservation:
            self._has_baseline.wait((POLL_INTERVAL - FIRST_POLL_TIME).total_seconds())

    def stop(self) -> None:
        """Stop polling the database, without waiting for a poll that is in progress."""
        self._finished.set()

    def _watch_or_refuse(self, fleet: Fleet, probe_set: Callable[[], ProbeSet]) -> None:
        try:
            self._watch(fleet, probe_set)
        finally:
            # Without the watch, nothing would notice the harm that a fault does.
            if not self._finished.is_set() and Capability.DISRUPTION in fleet.effective_capabilities:
                stop_disruptions(self._run, "the database's health could no longer be polled (see run.log)")
            self._has_baseline.set()

    def _watch(self, fleet: Fleet, probe_set: Callable[[], ProbeSet]) -> None:
        with ignore_errors("watching the database", OSError), ExitStack() as stack:
            # Separate clients keep failed polls out of the observers' retry counts.
            clusters = stack.enter_context(closing(Clusters(fleet, self._run.id)))
            clusters.read_unreachable = partial(read_unreachable, self._run)
            clusters.deadline = -math.inf  # to wait for one API server would suspend the polls of all regions
            if _has_member_on_down_node(clusters, probe_set()):
                self._has_baseline.set()
            tunnels = Tunnels(clusters, probe_set())
            database = None
            if Capability.DATABASE in fleet.effective_capabilities:
                database = stack.enter_context(closing(open_database(clusters, probe_set(), tunnels)))
            sampler = ServiceSampler(fleet.plan, database, partial(sample_pods, clusters), tunnels.responds)
            stack.callback(sampler.close)

            def poll() -> Poll:
                tunnels.use(probe_set())
                result = sampler.poll()
                self._has_baseline.set()
                return result

            reason = wait_for_degradation(fleet.plan, self._run, self._first_pods, poll, self._finished)
            if not self._finished.is_set():
                self._trip(reason)

    def _trip(self, reason: str) -> None:
        log.error("stopping the run: %s", reason)
        try:
            stop_disruptions(self._run, reason)
        finally:
            self.tripped = True
