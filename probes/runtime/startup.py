"""Let a run gather facts while a kubelet that does not respond is still waited for.

Such a kubelet gets as much time as a slow one needs. Meanwhile the run assumes that it will not respond. No check uses
the facts before that is confirmed, and they are gathered again if it is not.
"""

from collections.abc import Sequence
from concurrent.futures import CancelledError, Executor, Future, wait
from dataclasses import dataclass
from datetime import timedelta
from queue import Empty, SimpleQueue

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import KubeletUnreachable, ProbeError
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.kubelets import suspect_kubelet
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

QUIET_PERIOD = timedelta(seconds=3)
"""How long no probe pod must have started before the kubelets of the remaining ones are looked at."""

_CANCEL_INTERVAL = timedelta(milliseconds=250)


@dataclass(frozen=True)
class Startup:
    """The result of starting a run's probe pods, which is provisional while some kubelets have not responded.

    Attributes:
        assumed: the provisional probe set, which assumes that the silent kubelets will never respond.
        final: the probe set once every pod has started or timed out; it may still be pending.
        suspected_regions: the regions with a kubelet that seems unreachable from the API server.
    """

    assumed: ProbeSet
    final: Future[ProbeSet]
    suspected_regions: frozenset[str] = frozenset()

    def await_final(self, clusters: Clusters) -> ProbeSet:
        """Wait for the final probe set and return it. Raises ProbeError, or CancelledError if the run is cancelled.

        It also clears the clusters' `suspected_kubelets`.
        """
        while not wait([self.final], timeout=_CANCEL_INTERVAL.total_seconds()).done:
            if clusters.cancelled:
                raise CancelledError
        for region in self.suspected_regions:
            clusters.cluster(region).suspected_kubelets.clear()
        return self.final.result()

    def matches(self, final: ProbeSet) -> bool:
        """Return whether the final probe set has the same pods and the same failures as the `assumed` one."""
        return _outline(final) == _outline(self.assumed)


def _outline(probe_set: ProbeSet) -> tuple[object, ...]:
    """Return a probe set's pods, gaps and unprobed nodes for comparison, omitting messages, which contain times."""
    gaps = {(gap.region, gap.node, gap.reason, gap.next_check) for gap in probe_set.gaps}
    return set(probe_set.pods), gaps, {(node.region, node.name, node.problem.state) for node in probe_set.unprobed}


def start_probe_pods(clusters: Clusters, created: ProbeSet, executor: Executor) -> Startup:
    """Wait until each created probe pod has started, has failed, or is on a node whose kubelet does not respond.

    Raises:
        ProbeError: no pod became ready in time, and the state of the nodes does not account for that.
    """
    updates: SimpleQueue[ProbePod | None] = SimpleQueue()
    final = executor.submit(deploy.wait_ready, clusters, created, on_started=updates.put)
    final.add_done_callback(lambda _: updates.put(None))
    started: dict[str, ProbePod] = {}
    while not final.done():
        try:
            if pod := updates.get(timeout=QUIET_PERIOD.total_seconds()):
                started[pod.identity] = pod
            continue
        except Empty:
            remaining = [pod for pod in created.pods if pod.identity not in started]
        # The set-up goes on to probe from every region, and what it finds is not looked at again.
        if not set(map(_kind, remaining)) <= set(map(_kind, started.values())):
            continue
        failures = _assume_failures(clusters, created.run, remaining)
        if failures and updates.empty():
            suspected_regions = _suspect_kubelets(clusters, failures)
            return Startup(deploy.with_outcomes(created, started, failures), final, suspected_regions)
    return Startup(final.result(), final)


def _kind(pod: ProbePod) -> tuple[str, bool, bool]:
    return pod.region, pod.on_host, pod.client_only


def _assume_failures(clusters: Clusters, run: str, remaining: Sequence[ProbePod]) -> dict[ProbePod, ProbeError]:
    """Return the error that each of the `remaining` probe pods would get if its kubelet never responded.

    Return {} if any of them is late for a reason other than an unresponsive kubelet.
    """
    namespaces = dict.fromkeys((pod.region, pod.namespace) for pod in remaining)
    resources: dict[tuple[str, str], KubeObject] = {}
    for (region, _), listed in clusters.each(
        namespaces,
        lambda key: key[0],
        lambda cluster, key: deploy.list_run_pods(cluster, key[1], run),
    ):
        if not isinstance(listed, ProbeError):
            resources |= {(region, resource["metadata"]["name"]): resource for resource in listed}
    states = {
        pod: deploy.state_if_kubelet_is_silent(resource)
        for pod in remaining
        if (resource := resources.get((pod.region, pod.name)))
    }
    if len(states) < len(remaining) or not all(state.address or state.is_ignored for state in states.values()):
        return {}

    def assume(cluster: Cluster, pod: ProbePod) -> ProbeError | None:
        return suspect_kubelet(cluster, pod) if states[pod].address else states[pod].as_error()

    outcomes = clusters.each(remaining, lambda pod: pod.region, assume)
    failures = {pod: error for pod, error in outcomes if isinstance(error, deploy.PodNotStarted | KubeletUnreachable)}
    return dict(failures) if len(failures) == len(remaining) else {}


def _suspect_kubelets(clusters: Clusters, failures: dict[ProbePod, ProbeError]) -> frozenset[str]:
    """Record each unreachable kubelet in its cluster's `suspected_kubelets`, and return the affected regions."""
    unreachable = {pod: error for pod, error in failures.items() if isinstance(error, KubeletUnreachable)}
    for pod, error in unreachable.items():
        clusters.cluster(pod.region).suspected_kubelets[pod.node] = error
    return frozenset(pod.region for pod in unreachable)
