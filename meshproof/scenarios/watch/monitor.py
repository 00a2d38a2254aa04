"""Keep the outage monitor and the database's tunnels on probe pods that exist, while nodes are drained or fail."""

import threading
import time
from collections import deque
from contextlib import closing
from dataclasses import replace

from meshproof.analysis.survival.interruptions import Interval
from meshproof.kube.errors import ProbeError
from meshproof.kube.nodes import is_cordoned, list_nodes
from meshproof.kube.objects import is_ready
from meshproof.logs import ignore_errors, log
from meshproof.model.facts import DatabasePod
from meshproof.probes.database.interface import DatabaseAdapter
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.probes.runtime.replacement import intact_pods, replace_lost_pods
from meshproof.scenarios.survival.monitor import MonitorSamples, ProbeMonitor

CHECK_INTERVAL_S = 2.0
REDEPLOY_INTERVAL_S = 30.0
"""The seconds between attempts to deploy to nodes without probe pods, as long as their region has others."""

RESTART_INTERVAL_S = 60.0
"""The seconds between restarts of the monitor. An exec stream keeps all its output, and a cut one can block."""

SWITCH_S = 2.0
"""The seconds after which the probes that were sent to a lost pod have timed out."""


class SupervisedMonitor:
    """A `ProbeMonitor` that is restarted whenever its probe pods change. A thread per region replaces lost ones.

    Attributes:
        replacements: by region, the recent time intervals in which the samples may come from a lost probe pod.
    """

    def __init__(
        self, clusters: Clusters, probe_set: ProbeSet, database: DatabaseAdapter | None, tunnels: Tunnels
    ) -> None:
        self._clusters = clusters
        self._probe_set = probe_set
        self._database = database
        self._tunnels = tunnels
        self._samples = MonitorSamples()
        self._monitor = ProbeMonitor(clusters, probe_set, database)
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self.replacements: dict[str, deque[Interval]] = {region: deque(maxlen=500) for region in clusters.regions}

    def start(self) -> MonitorSamples:
        """Start monitoring and replacing lost probe pods, and return the object that receives the samples."""
        regions = self._clusters.regions
        self._threads = [threading.Thread(target=self._supervise, args=(region,), daemon=True) for region in regions]
        self._threads.append(threading.Thread(target=self._restart_periodically, daemon=True))
        self._monitor.start(self._samples)
        for thread in self._threads:
            thread.start()
        return self._samples

    def stop(self) -> None:
        """Stop monitoring, and wait until no replacement probe pod can be created any more. Idempotent."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        self._monitor.stop(timeout=SWITCH_S)

    def pods(self) -> tuple[DatabasePod, ...]:
        """List the database pods. Raises ProbeError."""
        return self._monitor.pods()

    def _restart_periodically(self) -> None:
        while not self._stopped.wait(RESTART_INTERVAL_S):
            with self._lock:
                self._restart()

    def _restart(self) -> None:
        previous = self._monitor
        self._monitor = ProbeMonitor(self._clusters, self._probe_set, self._database)
        self._monitor.start(self._samples)
        previous.stop(timeout=0)

    def _supervise(self, region: str) -> None:
        """Keep replacing a region's lost probe pods until the monitor stops.

        The loop has its own API clients, so that another region that is down cannot delay it.
        """
        fleet = replace(self._clusters.fleet, clusters=(self._clusters.fleet.cluster(region),))
        own = replace(self._probe_set, pods=tuple(pod for pod in self._probe_set.pods if pod.region == region))
        checked = deployed = time.monotonic()
        with closing(Clusters(fleet, self._clusters.run_id)) as clusters:
            while not self._stopped.wait(CHECK_INTERVAL_S):
                unchecked = time.monotonic() - checked
                with ignore_errors(f"replacing the probe pods of {region}", ProbeError):
                    try:
                        avoid = _unusable_nodes(clusters, region)
                        intact = intact_pods(fleet, own, clusters.cluster(region))
                    finally:
                        checked = time.monotonic()
                    since = checked - unchecked  # the wait for an API server excuses nothing: the region may be down
                    usable = tuple(pod for pod in intact if pod.node not in avoid)
                    if usable and usable == own.pods and checked - deployed < REDEPLOY_INTERVAL_S:
                        continue
                    self._use(region, replace(own, pods=usable), since)  # at once: a successor takes time to start
                    own = replace_lost_pods(clusters, own, redeploy=True, avoid=avoid)
                    self._use(region, own, since)
                    deployed = time.monotonic()

    def _use(self, region: str, own: ProbeSet, since: float) -> None:
        """Switch a region's monitoring and tunnels to the probe pods in `own`.

        `since` (s, monotonic) is the time from which the region's samples may have come from a lost probe pod.
        Nothing changes if `own` has no pod on the pod network: the region may be down, so the other regions must keep
        probing its previous pods.
        """
        if not own.on_pods():
            return
        with self._lock:
            before = self._probe_set
            monitored = next((pod for pod in before.on_pods() if pod.region == region), None)
            kept = [pod for pod in before.pods if pod.region != region or pod in own.pods]
            self._probe_set = replace(before, pods=tuple(dict.fromkeys((*kept, *own.pods))))
            self._tunnels.use(self._probe_set)
            if monitored not in own.pods:
                log.info("%s: monitoring from another probe pod", region)
                self._restart()
                self.replacements[region].append((since, time.monotonic() + SWITCH_S))


def _unusable_nodes(clusters: Clusters, region: str) -> set[str]:
    """Return the names of a region's nodes that probe pods should avoid: unready ones and cordoned ones.

    If all Ready nodes are cordoned, only the unready nodes are returned.
    """
    nodes = list_nodes(clusters.cluster(region), clusters.fleet.plan.region(region).exclude_nodes)
    ready = [node for node in nodes if is_ready(node)]
    usable = [node for node in ready if not is_cordoned(node)] or ready
    return {node["metadata"]["name"] for node in nodes} - {node["metadata"]["name"] for node in usable}
