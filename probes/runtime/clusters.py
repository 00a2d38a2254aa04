"""Hold the Kubernetes clients of all regions and run tasks against them concurrently."""

import math
import resource
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext, suppress
from copy import copy
from datetime import UTC, datetime
from functools import partial
from typing import Self

from meshproof.analysis.reachability.partition import NodePaths
from meshproof.analysis.scope import mesh_namespaces
from meshproof.kube.absence import ObservedCluster
from meshproof.kube.cluster import MAX_CONCURRENT_EXECS, Cluster
from meshproof.kube.errors import ClusterUnreachable, ProbeError
from meshproof.kube.rate_limit import TokenBucket
from meshproof.logs import ignore_errors
from meshproof.model.database_condition import HEALTHY, DatabaseCondition
from meshproof.model.facts import CloudNetworks, Gap, Policies, ReachabilityMatrix
from meshproof.model.fleet import Fleet
from meshproof.model.unreachable import UnreachableCluster
from meshproof.probes.runtime.measurements import MeasurementCache
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.probes.runtime.traffic import PROBE_RATE, TRANSFER_RATE, TrafficLimit

MAX_ACTIVE_AGENTS = 64
"""The limit of concurrent agent requests per cluster and observer. They load no API server, and mostly wait."""

CLIENTS_PER_SECOND = 25
"""The nodes of a region that begin to probe the same servers, such as CoreDNS or a route reflector."""


def raise_open_file_limit() -> None:
    """Raise the soft limit of open files, often 1,024 or 256, because each probe pod needs an open exec stream."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (10_240, 65_536):  # macOS may reject the second, whatever the hard limit
        limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft != resource.RLIM_INFINITY and soft < limit:
            with ignore_errors("raising the limit of open files", OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def region_pool(size: int = 0) -> ThreadPoolExecutor:
    """Return a pool of `size` threads for requests to one cluster; by default `MAX_CONCURRENT_EXECS` threads."""
    return ThreadPoolExecutor(max_workers=size or MAX_CONCURRENT_EXECS, thread_name_prefix="probes")


class Clusters:
    """One process's clients for the clusters of a fleet. Connections are opened lazily.

    Attributes:
        run_id: the run that owns the objects created through these clients.
        created: when the clients were created; in the controller, at the start of the run.
        networks: fetches the cloud's VPC facts on demand.
        policies: returns the network policy facts if the run has gathered them already, or else None.
        reachability: waits for the reachability matrix and returns it; None if the run does not gather it.
        database_condition: waits until it is known whether the database is degraded, and returns its condition. Call it
            before writes, bulk transfers and full port scans.
        port_scan_width: the value of `--port-scan`, which says how many ports are scanned.
        deadline: the `time.monotonic` value after which requests no longer wait for an unavailable API server.
        known_to_respond: other clients have reached the API servers, so even the first request waits for them.
        before_delete: called with the API path of each object that is about to be deleted.
        read_unreachable: returns the clusters that any process of the run has given up on.
        pod_ip_lock: returns the lock to hold while test pods start on a region's last node.
        bulk_traffic: returns the network reservation that an otherwise light observer holds while sending bulk traffic.
        probe_rate: the rate limit to wait for before each of many nodes sends probes; `transfer_rate` for transfers.
        repetition: how often facts have been gathered again, because the clusters changed.
        measurements: an observer's cached results, which it need not measure again when its facts are gathered again.
        dead_paths: the (source, target) nodes between whose pods every reachability probe was lost. An observer that
            starts after those probes need not wait for replies on these paths, because they already fail the run.
    """

    port_scan_width = "sample"
    deadline = math.inf
    known_to_respond = False
    read_unreachable: Callable[[], tuple[UnreachableCluster, ...]] = tuple
    repetition = 0
    measurements = MeasurementCache()
    dead_paths: NodePaths = frozenset()

    def __init__(
        self, fleet: Fleet, run_id: str, networks: Callable[[], CloudNetworks] = lambda: CloudNetworks(())
    ) -> None:
        raise_open_file_limit()
        self.fleet = fleet
        self.run_id = run_id
        self.created = datetime.now(UTC)
        self.networks = networks
        self.policies: Callable[[], Policies | None] = lambda: None
        self.reachability: Callable[[], ReachabilityMatrix | None] = lambda: None
        self.database_condition: Callable[[], DatabaseCondition] = lambda: HEALTHY
        self.before_delete: Callable[[str], None] = lambda _path: None
        self.pod_ip_lock: Callable[[], AbstractContextManager[object]] = nullcontext
        self.bulk_traffic: Callable[[], AbstractContextManager[object]] = nullcontext
        self._clients: dict[str, ObservedCluster] = {}
        self._lock = threading.Lock()
        self._cancelled = threading.Event()
        self.probe_rate = TrafficLimit(PROBE_RATE, self._cancelled.wait)
        self.transfer_rate = TrafficLimit(TRANSFER_RATE, self._cancelled.wait)

    def with_measurements(self, measurements: MeasurementCache) -> Self:
        """Return a copy that shares these clients but has its own cache of measurements, for one observer.

        Other users of the clients, such as outages, get no cached result.
        """
        clusters = copy(self)
        clusters.measurements = measurements
        return clusters

    @property
    def cancelled(self) -> bool:
        """Whether `cancel` was called."""
        return self._cancelled.is_set()

    @property
    def regions(self) -> tuple[str, ...]:
        """Names of all regions that have a cluster, in plan order."""
        return tuple(handle.region for handle in self.fleet.clusters)

    @property
    def unreachable(self) -> tuple[UnreachableCluster, ...]:
        """The clusters that the run has given up on. Requests to them raise `ClusterUnreachable` at once."""
        return self.read_unreachable() or self.fleet.unreachable

    @property
    def reachable_regions(self) -> tuple[str, ...]:
        """The `regions` that are not `unreachable`."""
        absent = {cluster.region for cluster in self.unreachable}
        return tuple(region for region in self.regions if region not in absent)

    def _require_reachable(self, region: str) -> None:
        for cluster in self.unreachable:
            if cluster.region == region:
                raise ClusterUnreachable(region, lost=cluster.lost)

    @property
    def retries(self) -> int:
        """The number of retried requests and execs in all clusters."""
        return sum(cluster.policy.retries for cluster in self._clients.values())

    def cluster(self, region: str) -> ObservedCluster:
        """Return the client for a region.

        Raises:
            KeyError: the fleet has no such region.
            KubeconfigError: its kubeconfig cannot be used.
        """
        with self._lock:
            if region not in self._clients:
                handle = self.fleet.cluster(region)
                namespaces = {self.fleet.probe_namespace, *mesh_namespaces(self.fleet.plan, region)}
                self._clients[region] = ObservedCluster(handle, namespaces, self.fleet.plan)
                self._clients[region].policy.deadline = self.deadline
                self._clients[region].before_delete = self.before_delete
                self._clients[region].before_request = partial(self._require_reachable, region)
                if self.known_to_respond:
                    self._clients[region].policy.mark_available()
            return self._clients[region]

    def each[T, R](
        self, items: Iterable[T], region: Callable[[T], str], task: Callable[[Cluster, T], R], *, limit: int = 0
    ) -> list[tuple[T, R | ProbeError]]:
        """Run a task for each item concurrently, and return (item, result) for each, in input order.

        `region` returns the region in whose cluster an item's task runs. At most `limit` tasks (8 if it is 0) run at
        once per region. A ProbeError is returned as the item's result. Other exceptions are bugs and propagate.
        """

        def attempt(item: T) -> R | ProbeError:
            try:
                return task(self.cluster(region(item)), item)
            except ProbeError as error:
                return error

        # The pools are not shared between calls: a probe that waits for its timeout must not delay other observers.
        pools: defaultdict[str, ThreadPoolExecutor] = defaultdict(partial(region_pool, limit))
        try:
            futures = [(item, pools[region(item)].submit(attempt, item)) for item in items]
            return [(item, future.result()) for item, future in futures]
        finally:
            for pool in pools.values():
                pool.shutdown(wait=False, cancel_futures=True)  # do not delay the teardown after Ctrl-C

    def each_agent[R](
        self, pods: Iterable[ProbePod], task: Callable[[Cluster, ProbePod], R]
    ) -> list[tuple[ProbePod, R | ProbeError]]:
        """Run a task for each pod, many at once, and return (pod, result or ProbeError) for each.

        For a task that puts load on a server that the pods share, use `each_client` instead.
        """
        return self.each(pods, lambda pod: pod.region, task, limit=MAX_ACTIVE_AGENTS)

    def each_client[R](
        self, pods: Iterable[ProbePod], task: Callable[[Cluster, ProbePod], R]
    ) -> list[tuple[ProbePod, R | ProbeError]]:
        """Run a task for each pod, and return (pod, result or ProbeError) for each.

        It is for tasks that put load on a shared server, so they start at `CLIENTS_PER_SECOND` in each region.
        """
        turns = {region: TokenBucket(CLIENTS_PER_SECOND, burst=MAX_CONCURRENT_EXECS) for region in self.regions}

        def in_turn(cluster: Cluster, pod: ProbePod) -> R:
            turns[pod.region].acquire()
            return task(cluster, pod)

        return self.each_agent(pods, in_turn)

    def each_region[R](self, task: Callable[[Cluster], R]) -> list[tuple[str, R | ProbeError]]:
        """Run a task once per cluster, concurrently, and return (region, result or ProbeError) for each."""
        return self.each(self.regions, lambda region: region, lambda cluster, _region: task(cluster))

    def each_reachable[R](self, task: Callable[[Cluster], R]) -> list[tuple[str, R | ProbeError]]:
        """Run a task once per cluster, and return (region, result or ProbeError), omitting unreachable clusters."""
        return [(region, result) for region, result in self.each_region(task) if region in self.reachable_regions]

    def observe_regions[R](
        self, task: Callable[[Cluster], R], gaps: list[Gap], what: str, parts: tuple[str, ...] = ()
    ) -> dict[str, R]:
        """Run a task once per cluster, and return its successful results by region.

        Each ProbeError is appended to `gaps` as a `Gap`: `what` names the missing facts, and `parts` is `Gap.parts`.
        """
        results = self.each_region(task)
        gaps += (Gap.of(region, what, result, parts) for region, result in results if isinstance(result, ProbeError))
        return {region: result for region, result in results if not isinstance(result, ProbeError)}

    def cancel(self) -> None:
        """Abort the observers that use these clients; see `Cluster.cancel`."""
        self._cancelled.set()
        for region in self.regions:
            with suppress(ProbeError):
                self.cluster(region).cancel()

    def close(self) -> None:
        """Close all connections."""
        for cluster in self._clients.values():
            cluster.close()
        self._clients.clear()
