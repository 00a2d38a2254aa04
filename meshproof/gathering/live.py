"""Gather facts from a live environment: set it up, deploy the probe pods, run the observers and clean up."""

import os
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, suppress
from copy import copy
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from meshproof.analysis.reachability.partition import NodePaths, find_dead_paths
from meshproof.gathering import database_readiness
from meshproof.gathering.configuration import read_configuration, read_permitted_policies
from meshproof.gathering.firewall import resolve_probe_traffic
from meshproof.gathering.leftovers import DROP_ATTEMPTS, drop_leftover_databases, leftover_databases, leftover_objects
from meshproof.gathering.monitor import ChangeMonitor
from meshproof.gathering.on_demand import journal_probes
from meshproof.gathering.probe_denial import ProbeDenial, describe_denial
from meshproof.gathering.repetition import MAX_REPETITIONS
from meshproof.gathering.scheduler import reserve_network
from meshproof.gathering.stop_condition import sample_first_pods
from meshproof.gathering.timer_account import grant_timers
from meshproof.gathering.unreachable import ClusterWatch, find_unreachable, responds
from meshproof.kube.errors import ClusterUnreachable, ProbeError
from meshproof.kube.objects import is_ready
from meshproof.logs import ignore_errors, log
from meshproof.model.bugs import contain_errors, is_bug, report_bug
from meshproof.model.changes import Dependency
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import CloudNetworks, PodSample, Policies, ReachabilityMatrix
from meshproof.model.facts.objects import OBJECTS, Objects
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import format_list, grouped
from meshproof.model.network_use import NetworkUse
from meshproof.model.resources import ResourceEvent
from meshproof.model.unreachable import UnreachableCluster
from meshproof.polling import poll
from meshproof.probes import preflight
from meshproof.probes.database.factory import open_database
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.observers.availability import describe_down
from meshproof.probes.observers.observer import families, observe
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.observers.reachability.idle import open_idle_connections
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import MeasurementCache
from meshproof.probes.runtime.probe_pods import POD_TTL, ProbeSet, UnprobedNode
from meshproof.probes.runtime.replacement import misses_workloads, replace_lost_pods
from meshproof.probes.runtime.startup import Startup, start_probe_pods
from meshproof.provision.environment.model import Environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.journal import Journal, journal_of, journals_of
from meshproof.provision.outages.recovery import exclusive_disruption, recorded_outages
from meshproof.provision.progress import Progress
from meshproof.provision.provider import Provider, allow_disruption, provider_for
from meshproof.provision.providers.attach import AttachProvider, planned_fleet
from meshproof.storage.changes import ChangeLog
from meshproof.storage.facts import facts_file, lock_path, read_facts, write_facts
from meshproof.storage.files import write_json, write_text
from meshproof.storage.locks import hold_pod_ip_lock, lock_file
from meshproof.storage.run_folder import ENVIRONMENT, Run
from meshproof.storage.run_log import read_events
from meshproof.storage.selection import read_selection
from meshproof.storage.serialization import from_json, to_json
from meshproof.storage.unreachable import add_unreachable, read_unreachable

READY_TIMEOUT = timedelta(seconds=90)

NODE_POLL_INTERVAL = timedelta(milliseconds=100)


class _Connection(NamedTuple):
    """An environment that is up, and the work that has begun for it."""

    fleet: Fleet
    ready: Future[None]
    policies: Future[Policies]
    objects: Future[Objects | None]


class LiveSource:
    """A source of facts from running clusters and probe pods. `outage_time` is added to the pods' lifetime.

    Attributes:
        baseline: the configuration with which this run's is compared.
        attached: the fleet, from the time that its clusters were identified, even if the setup then failed.
    """

    live = True

    def __init__(
        self,
        environment: Environment,
        *,
        keep: bool = False,
        disruption: str | None = None,
        port_scan: str = "sample",
        outage_time: Callable[[Fleet], timedelta] = lambda _fleet: timedelta(0),
        restrict: Callable[[Fleet], Fleet] = lambda fleet: fleet,
    ) -> None:
        self.environment = environment.name
        self.title = f"{environment.name} (provider {environment.provider.kind}, profile {environment.profile})"
        self.first_database_pods: list[PodSample] = []
        self.announce: Callable[[str], None] = partial(log.warning, "%s")
        self.baseline: Objects | None = None
        self.attached: Fleet | None = None
        self._config = environment
        self._keep = keep
        self._closed = False
        self._denial = ProbeDenial()
        self._disruption = disruption
        self._port_scan = port_scan
        self._outage_time = outage_time
        self._restrict = restrict
        self._undo: list[Callable[[], object]] = []
        self._journals: list[Journal] = []
        self._leftovers: list[str] = []
        self._setup = ThreadPoolExecutor(thread_name_prefix="setup")
        self._connection: _Connection | Exception | None = None
        self._up: Fleet | None = None
        self._lease = ExitStack()
        self._clusters: Clusters | None = None
        self._monitor: ChangeMonitor | None = None
        self._measurements: dict[str, MeasurementCache] = {}
        self._dead_paths: NodePaths | None = None
        self._readings = count(MAX_REPETITIONS + 2)  # one more repetition follows a wrong `Startup.assumed`
        self._startup: Startup | None = None
        self._announced: list[UnprobedNode] = []

    @cached_property
    def provider(self) -> Provider:
        """The provider of the environment."""
        return provider_for(self._config)

    def connect(self, run: Run, progress: Progress) -> None:
        """Begin the part of the setup that does not depend on the selected checks. `open` raises its errors."""
        if self._config.provider.kind == "attach":
            try:
                self._connection = self._connect(run, progress, frozenset())
            except (ProvisionError, OSError) as error:
                self._connection = error
            progress.stage("collecting the checks")

    def _connect(self, run: Run, progress: Progress, needs: frozenset[Capability]) -> _Connection:
        config, folder, executor = self._config, run.folder / ENVIRONMENT, self._setup
        folder.mkdir(mode=0o700, exist_ok=True)
        if self._keep:
            config = self.provider.persist(config, progress=progress, needs=needs)
        self._journals = list(journals_of(config.name))  # an outage in one of them may be why `up` fails
        provider = self._provider_of_reachable(run)
        fleet = provider.up(config, folder=folder, progress=progress, needs=needs)
        self._up = fleet
        self._undo.append(lambda: self._down(fleet))
        self._journals = [journal_of(fleet)]
        journal_of(fleet).read_inactive()  # another process's outage would fail every check
        if self._disruption is not None:
            fleet = self._restrict(allow_disruption(fleet, self._disruption))
        fleet = replace(fleet, plan=replace(fleet.plan, soak=self._config.soak))
        ready = executor.submit(self.provider.wait_ready, fleet, READY_TIMEOUT)
        policies = executor.submit(read_permitted_policies, self.clusters(run, fleet))
        objects = executor.submit(self._read_configuration, run, fleet, policies, ready)
        return _Connection(fleet, ready, policies, objects)

    def open(self, run: Run, progress: Progress) -> Fleet:
        """Set up the environment, and deploy the probe pods while waiting for it to become ready."""
        executor = self._setup
        try:
            if isinstance(self._connection, Exception):
                raise self._connection
            self._connection = self._connection or self._connect(run, progress, _needs_of(run))
            fleet, ready, policies, objects = self._connection
            self._monitor = monitor = ChangeMonitor(self.clusters(run, fleet), ChangeLog(run))
            ready.add_done_callback(lambda _: monitor.start())  # the start of an environment is no change
            ready.add_done_callback(lambda _: self._watch_clusters(run, fleet))
            identities = executor.submit(preflight.identify_clusters, self.clusters(run, fleet))
            try:
                self._deploy_probes(run, fleet, progress, executor, ready, policies)
            except ProvisionError:  # an edit may be why, so the report needs the changes
                if fleet.provider == "attach":
                    _store_objects(run, objects.result())
                    self.attached = replace(fleet, identities=identities.result())
                raise
            self._undo.append(partial(self._drop_databases, run, fleet))
            progress.stage("routes and sessions")
            ready.result()
            clusters = self.clusters(run, fleet)
            clusters.fleet = fleet = resolve_probe_traffic(clusters, self.probe_set(run))
            if misses_workloads(clusters, self.probe_set(run)):
                self._replace_probes(run, fleet, redeploy=True)
            self._open_idle_connections(run, fleet, self.probe_set(run))
            _store_objects(run, objects.result())
            self.attached = replace(fleet, identities=identities.result())
            return self.attached
        finally:
            executor.shutdown(wait=False, cancel_futures=True)  # do not block Ctrl-C on readiness

    def _read_configuration(
        self, run: Run, fleet: Fleet, policies: Future[Policies], ready: Future[None]
    ) -> Objects | None:
        objects = None
        if fleet.provider == "attach" or not ready.exception():  # any other provider may still be creating them
            with contain_errors("reading the configuration"):
                clusters = self.clusters(run, fleet)
                objects = read_configuration(clusters, self._config, policies.result, self.baseline, self.announce)
        return objects

    def _provider_of_reachable(self, run: Run) -> Provider | AttachProvider:
        """Return the environment's provider. For attached clusters, give up on the unreachable ones and exclude them.

        Other kinds of provider need all their clusters, and are returned unchanged.
        """
        if self._config.provider.kind != "attach":
            return self.provider
        for cluster in find_unreachable(planned_fleet(self._config), self.announce):
            self._give_up(run, cluster)
        return AttachProvider(unreachable=read_unreachable(run))

    def _give_up(self, run: Run, cluster: UnreachableCluster) -> None:
        add_unreachable(run, cluster)
        self.announce(f"{cluster}; going on without it")

    def _watch_clusters(self, run: Run, fleet: Fleet) -> None:
        ClusterWatch(
            self.clusters(run, fleet),
            probe_set=lambda: self.probe_set(run) if run.probes.exists() else None,
            is_active=lambda: not (self._closed or ChangeLog(run).closed),
            say=self.announce,
            give_up=partial(self._give_up, run),
        ).start()

    def close(self, run: Run) -> None:
        """Undo the setup in reverse order. Every step is attempted, then the first error is raised."""
        self._closed = True
        if isinstance(self._connection, _Connection) and not self._connection.objects.done():
            self.cancel()  # otherwise its retries delay the exit
        self._setup.shutdown(wait=False, cancel_futures=True)
        if self.failure():
            self._forget_changes()
        if self._monitor is not None:
            self._monitor.stop()
        undo, self._undo = ([], []) if self._keep else (self._undo, [])
        errors: list[BaseException] = []
        # Heal first, even with --keep: a crashed worker may have left an outage in effect.
        steps: list[Callable[[], object]] = [
            self._readmit_clusters,
            self._lease.close,
            *reversed(undo),
            partial(self._find_leftovers, run, self._up),
        ]
        for step in steps:
            try:
                step()
            except (Exception, KeyboardInterrupt) as error:
                if errors and is_bug(error):  # the caller gets only the first error
                    report_bug("the teardown", error)
                else:
                    log.error("a step of the teardown failed", exc_info=error)
                errors.append(error)
        if self._clusters is not None:
            run.retries.mkdir(exist_ok=True)
            write_json(run.retries / f"{os.getpid()}.json", self._clusters.retries)
            self._clusters.close()
            self._clusters = None
        if errors:
            raise errors[0]

    def _readmit_clusters(self) -> None:
        """Allow the cleanup to contact the clusters that became unreachable during the run and now respond again."""
        if self._up is None or (clusters := self._clusters) is None:
            return
        given_up = [cluster for cluster in clusters.unreachable if cluster.during_run]
        silent = [cluster for cluster in given_up if not responds(clusters.fleet.cluster(cluster.region))]
        clusters.read_unreachable = lambda: (*clusters.fleet.unreachable, *silent)

    def _forget_changes(self) -> None:
        """Drop all cleanup steps and journals except the provider's teardown, after the environment ceased to exist."""
        del self._undo[1:]
        for journal in self._journals:
            journal.path.unlink(missing_ok=True)
        with ignore_errors("releasing the Lease of an environment that has ended", OutageError):
            self._lease.close()

    def _down(self, fleet: Fleet) -> None:
        self.provider.down(fleet)
        self._up = None

    def _find_leftovers(self, run: Run, fleet: Fleet | None) -> None:
        if fleet is None or _is_deleted(fleet) or self.provider.failure(fleet):
            return
        events = read_events(run, ResourceEvent)
        self._leftovers += leftover_databases(events)
        if self._clusters is not None and not self._keep:
            self._leftovers += leftover_objects(events, self._clusters)

    def left_behind(self) -> Iterator[str]:
        """Describe the outages, objects, databases and machines that remain after `close`."""
        for journal in self._journals:
            with suppress(OutageError):  # `close` has reported an unreadable journal
                if (entry := journal.read()) and not entry.has_other_live_owner:
                    regions = ", ".join(dict.fromkeys(rollback.region for rollback in entry.rollbacks))
                    yield f"{entry.outage} (in {regions}); run `meshproof heal {entry.environment}`"
        yield from self._leftovers
        if (fleet := self._up) and fleet.state_dir:
            command = f"lab down {Path(fleet.state_dir).name}" if fleet.provider == "lab" else "provision down FILE"
            yield f"{fleet.plan.name}, with its state in {fleet.state_dir}; run `meshproof {command}`"

    def failure(self) -> ProvisionError | None:
        """Return the provider's error if the environment has ceased to exist."""
        return self.provider.failure(self._up) if self._up else None

    def cancel(self) -> None:
        """Abort the running observers. The teardown's deletions still work."""
        if self._clusters is not None:
            self._clusters.cancel()

    def settle(self, family: str, run: Run, fleet: Fleet) -> None:
        """Wait until the database is replicated or known to be degraded, if the fact family needs the database.

        Raises:
            RequirementInconclusive: the family is `database`, and a network policy denies the run's clients.
        """
        if not families()[family].needs_database:
            return
        condition = self._database_condition(run, fleet)
        if family == "database" and condition.silent and (denial := self.probe_denial(run, fleet)):
            raise RequirementInconclusive(denial)

    def _database_condition(self, run: Run, fleet: Fleet) -> DatabaseCondition:
        def dead_paths() -> NodePaths:
            matrix = _await_reachability(run)
            return find_dead_paths(matrix) if matrix else frozenset()

        return database_readiness.settle(run, self.clusters(run, fleet), self.intact_probe_set(run, fleet), dead_paths)

    def prepare_repetition(self, names: Collection[str], run: Run, fleet: Fleet) -> None:
        """Prepare to gather these families again: replace probe pods, and discard what a change has outdated."""
        self.clusters(run, fleet).repetition += 1
        self._dead_paths = None if "reachability" in names else frozenset()  # a change may have ended the known ones
        (run.facts / database_readiness.SETTLED).unlink(missing_ok=True)
        with _lock_probe_set(run):
            self._replace_probes(run, fleet, redeploy=True, reconnect="idle" in names)
        changes = ChangeLog(run).read().changes
        for family in self._measurements.keys() & names:
            self._measurements[family].prepare_repetition(changes)

    def observe(self, family: str, run: Run, fleet: Fleet) -> object:
        """Run the observer of the named fact family against the clusters, and return its facts."""
        probe_set = self.intact_probe_set(run, fleet)
        measurements = self._measurements.setdefault(family, MeasurementCache(families()[family].depends_on))
        clusters = self.clusters(run, fleet).with_measurements(measurements)
        if families()[family].cross_region or "reachability" in families()[family].after:
            clusters.dead_paths = self._known_dead_paths(run)
        try:
            return observe(family, clusters, probe_set)
        finally:
            self._flush_changes()  # a check must not find the facts before the changes

    def observe_again(self, family: str, run: Run, fleet: Fleet) -> object:
        """Gather the present state of one family; of the database, only its status, without the placement."""
        clusters, probe_set = self.clusters(run, fleet), self.intact_probe_set(run, fleet)
        if family == "database":
            return database_readiness.read_status(clusters, probe_set, with_placement=False)
        clusters = copy(clusters)
        clusters.repetition = next(self._readings)  # the names of temporary objects contain it
        return observe(family, clusters, probe_set)

    def _known_dead_paths(self, run: Run) -> NodePaths:
        """Return the node paths on which every probe was lost. Call this after `reachability` is gathered."""
        if self._dead_paths is None:
            matrix = _gathered(run, "reachability", ReachabilityMatrix)
            self._dead_paths = find_dead_paths(matrix) if matrix else frozenset()
        return self._dead_paths

    def _drop_databases(self, run: Run, fleet: Fleet) -> None:
        """Drop the temporary databases that observers left, as when they lost the primary or replication lagged."""
        clusters = self.clusters(run, fleet)

        def connect() -> DatabaseAdapter:
            return open_database(clusters, self.probe_set(run))

        drop_leftover_databases(read_events(run, ResourceEvent), connect, 1 if clusters.cancelled else DROP_ATTEMPTS)

    def probe_denial(self, run: Run, fleet: Fleet) -> str:
        """Describe the network policy that denies the probes, or return "". After `close`, stored facts are used."""
        if not self._closed:
            return self._denial.reason(self.clusters(run, fleet))
        policies, regions = _gathered(run, "policies", Policies), (cluster.region for cluster in fleet.clusters)
        return describe_denial(ProbeTraffic(fleet, policies), regions) if policies else ""

    def clusters(self, run: Run, fleet: Fleet) -> Clusters:
        """Return this process's cluster clients."""
        if self._clusters is None:
            self._clusters = Clusters(
                fleet, run.id, lambda: _gathered(run, "networks", CloudNetworks) or self.provider.networks(fleet)
            )
            self._clusters.policies = lambda: _gathered(run, "policies", Policies)
            self._clusters.reachability = partial(_await_reachability, run)
            self._clusters.database_condition = partial(self._database_condition, run, fleet)
            self._clusters.read_unreachable = partial(read_unreachable, run)
            self._clusters.before_delete = ChangeLog(run).announce_deletion
            self._clusters.pod_ip_lock = partial(hold_pod_ip_lock, fleet, exclusive=False)
            self._clusters.bulk_traffic = partial(reserve_network, run, NetworkUse.BULK)
            self._clusters.known_to_respond = True  # the provider has reached them
            self._clusters.port_scan_width = self._port_scan
            self._clusters.deadline = time.monotonic() + (POD_TTL + self._outage_time(fleet)).total_seconds()
        return self._clusters

    def probe_set(self, run: Run) -> ProbeSet:
        """Return the probe pods as they were last deployed, without those of unreachable clusters."""
        probe_set = from_json(ProbeSet, run.probes.read_text(encoding="utf-8"))
        for cluster in read_unreachable(run):
            probe_set = probe_set.without(cluster.region, ClusterUnreachable(cluster.region, cluster.lost))
        return probe_set

    def intact_probe_set(self, run: Run, fleet: Fleet) -> ProbeSet:
        """Return the probe pods, after replacing those that were lost. All processes of the run share the result."""
        self._flush_changes()
        with _lock_probe_set(run):
            checked = self.probe_set(run).checked or run.started
            completed = (change for change in ChangeLog(run).read().changes if change.completed)
            if any(change.dependency is Dependency.NETWORK and change.end > checked for change in completed):
                self._replace_probes(run, fleet)
            return self.probe_set(run)

    def _replace_probes(self, run: Run, fleet: Fleet, *, redeploy: bool = False, reconnect: bool = False) -> None:
        if Capability.PROBE_PODS not in fleet.effective_capabilities:
            return
        before = replace(self.probe_set(run), checked=datetime.now(UTC))
        after = replace_lost_pods(self.clusters(run, fleet), before, redeploy=redeploy)
        if reconnect or after.pods != before.pods:
            after = replace(after, generation=after.generation + 1)
            self._open_idle_connections(run, fleet, after)
        self._store_probe_set(run, fleet, after)

    def _store_probe_set(self, run: Run, fleet: Fleet, probe_set: ProbeSet) -> None:
        write_text(run.probes, to_json(probe_set))
        probed = {pod.region for pod in probe_set.pods}
        for region in probed.union(node.region for node in probe_set.unprobed):
            self.clusters(run, fleet).cluster(region).silent_nodes = probe_set.silent_nodes(region)

    def _flush_changes(self) -> None:
        if self._monitor is not None:
            self._monitor.flush()

    def _open_idle_connections(self, run: Run, fleet: Fleet, probe_set: ProbeSet) -> None:
        needed = any("idle" in check.families for check in read_selection(run))
        if needed and Capability.PROBE_TRAFFIC in fleet.effective_capabilities:
            open_idle_connections(self.clusters(run, fleet), probe_set)

    def _take_lease(self, run: Run, fleet: Fleet, progress: Progress) -> None:
        disrupts = any(check.disruptive for check in read_selection(run))
        if disrupts and Capability.DISRUPTION in fleet.capabilities and not fleet.unreachable:
            progress.stage("Lease for disruptions")
            holder = deploy.run_label(run.id)
            lease = exclusive_disruption(fleet, holder, lambda: [cluster.region for cluster in read_unreachable(run)])
            self._lease.enter_context(lease)
            grant_timers(fleet)
        elif regions := recorded_outages(fleet):
            self._leftovers.append(f"another run's outage (in {', '.join(regions)}); run `meshproof heal FILE`")

    def _deploy_probes(
        self,
        run: Run,
        fleet: Fleet,
        progress: Progress,
        executor: Executor,
        environment_ready: Future[None],
        policies: Future[Policies],
    ) -> None:
        try:
            clusters, ttl = self.clusters(run, fleet), POD_TTL + self._outage_time(fleet)
            progress.stage("RBAC permissions")
            preflight.check(clusters, policies.result)
            if fleet.provider == "attach":  # any other provider may still be starting the pods
                for line in describe_down(clusters):
                    self.announce(line)
            if Capability.PROBE_PODS not in fleet.effective_capabilities:
                write_text(run.probes, to_json(ProbeSet(deploy.run_label(run.id), fleet.probe_namespace, "", ())))
                return
            self._take_lease(run, fleet, progress)
            deploy.delete_expired(clusters)
            progress.stage("nodes")
            wait_for_nodes(clusters, environment_ready)
            progress.stage("probe pods")
            self.first_database_pods = sample_first_pods(fleet, run)
            journal = journal_probes(fleet, deploy.run_label(run.id))
            self._journals.append(journal)
            # For the pods of an interrupted deployment, and those that `remove` missed.
            self._undo.append(partial(_remove_remaining_pods, journal, clusters))
            deployed = deploy.create_probe_pods(clusters, fleet.probes_per_node, ttl)

            def remove() -> None:
                deploy.remove(clusters, deployed)
                if any(cluster.during_run for cluster in clusters.unreachable):
                    return
                with ignore_errors("deleting the journal of the probe pods", OSError):
                    journal.path.unlink()

            self._undo.append(remove)
            self._announce_nodes(deployed.unprobed)
            self._startup = start_probe_pods(clusters, deployed, executor)
            self._end_setup(run, fleet, self._startup.assumed)
        except ProbeError as error:
            # If the environment itself failed, report that instead of the resulting API error.
            environment_error = environment_ready.exception() if environment_ready.done() else None
            raise environment_error or ProvisionError(str(error), where=self.environment) from error

    def _end_setup(self, run: Run, fleet: Fleet, probe_set: ProbeSet) -> None:
        self._store_probe_set(run, fleet, probe_set)
        if self._monitor is not None:
            self._monitor.end_setup(probe_set)

    def confirm_probes(self, run: Run, fleet: Fleet) -> bool:
        """Wait for the probe pods that were late at setup. Return False if all facts must be gathered again.

        Raises:
            CancelledError: `cancel` was called.
        """
        if self._startup is None:
            return True
        with ignore_errors("waiting for the last probe pods", ProbeError):  # a repetition deploys them again
            final = self._startup.await_final(self.clusters(run, fleet))
            self._announce_nodes(final.unprobed)
            if self._startup.matches(final):
                return True
            with _lock_probe_set(run):
                self._end_setup(run, fleet, replace(final, generation=self.probe_set(run).generation + 1))
        return False

    def _announce_nodes(self, nodes: Collection[UnprobedNode]) -> None:
        """Print the nodes without a probe pod that were not yet reported, one line per region and problem."""
        new = [node for node in nodes if node not in self._announced]
        self._announced += new
        for alike in grouped(((node.region, node.problem.state), node) for node in new).values():
            self.announce(format_list(alike, limit=1))


def _needs_of(run: Run) -> frozenset[Capability]:
    """Return what the selected checks need. A provider that deploys the database also provides the login."""
    needs = frozenset[Capability]().union(*(check.needs for check in read_selection(run)))
    return needs | {Capability.DATABASE} if Capability.DATABASE_WORKLOAD in needs else needs


def _store_objects(run: Run, objects: Objects | None) -> None:
    if objects:
        write_facts(facts_file(run.facts, OBJECTS), objects)


def _is_deleted(fleet: Fleet) -> bool:
    """Return whether the provider has deleted the clusters that it created, and with them their kubeconfigs."""
    return bool(fleet.state_dir) and not any(Path(handle.kubeconfig).exists() for handle in fleet.clusters)


def _lock_probe_set(run: Run) -> AbstractContextManager[object]:
    return lock_file(run.folder / ".probes.lock")


def _gathered[F](run: Run, family: str, kind: type[F]) -> F | None:
    path = facts_file(run.facts, family)
    return read_facts(path, kind) if path.exists() else None


def _await_reachability(run: Run) -> ReachabilityMatrix | None:
    with lock_file(lock_path(run.facts, "reachability")):
        return _gathered(run, "reachability", ReachabilityMatrix)


def _remove_remaining_pods(journal: Journal, clusters: Clusters) -> None:
    """Delete the probe pods that a journal lists. Entries of unreachable clusters remain for the next run."""
    if not clusters.unreachable:
        journal.heal()
        return
    for region in clusters.reachable_regions:
        journal.heal(region)


def wait_for_nodes(clusters: Clusters, environment_ready: Future[None]) -> None:
    """Wait until every planned node is Ready or the provider's readiness wait has ended."""

    def nodes_ready() -> bool:
        nodes_by_region = clusters.each_region(lambda cluster: cluster.items("/api/v1/nodes"))
        counts = {region: sum(map(is_ready, nodes)) for region, nodes in nodes_by_region if isinstance(nodes, list)}
        return all(counts.get(region.name, 0) >= region.node_count for region in clusters.fleet.plan.regions)

    poll(lambda: environment_ready.done() or nodes_ready(), wait=NODE_POLL_INTERVAL)
