"""Decide when to go on without a cluster: at once if its region is lost, and otherwise after the time for a restart."""

import secrets
import threading
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import CancelledError
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from functools import partial
from http import HTTPStatus

from meshproof.concurrency import map_concurrently
from meshproof.gathering.lifecycle import PROGRESS_DEADLINE
from meshproof.gathering.on_demand import probe_pods
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, ApiUnreachable, ClusterUnreachable, ProbeError
from meshproof.kube.view import NODES
from meshproof.logs import ignore_errors
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.tier import Tier
from meshproof.model.unreachable import UnreachableCluster
from meshproof.polling import poll
from meshproof.probes import preflight
from meshproof.probes.observers.region_liveness import ask_other_regions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.connection import explain_error
from meshproof.provision.errors import CompoundError, ProvisionError, UnreachableError

GRACE_PERIOD = timedelta(seconds=2)
"""How long an API server may be silent before the other regions are asked. It is still waited for meanwhile."""

RETRY_INTERVAL = timedelta(milliseconds=500)


class Contact:
    """Tries repeatedly to reach an API server in a thread, until the server responds or `close` is called.

    A denied request or a TLS error counts as a response. HTTP 5xx does not: a server without etcd answers nothing else.
    """

    def __init__(self, handle: ClusterHandle) -> None:
        self.handle = handle
        self.error: ProvisionError = UnreachableError("the API server is unreachable", where=handle.region)
        self._start = time.monotonic()
        self._responded = threading.Event()
        self._closed = threading.Event()
        threading.Thread(target=self._keep_trying, name=f"contact-{handle.region}", daemon=True).start()

    def responds(self, within: timedelta = timedelta(0)) -> bool:
        """Return whether the server has responded, waiting until `within` after the first attempt."""
        return self._responded.wait(max(0, self._start + within.total_seconds() - time.monotonic()))

    def close(self) -> None:
        """Make no further attempt."""
        self._closed.set()

    def _keep_trying(self) -> None:
        with ignore_errors(f"contacting {self.handle.region}", ProbeError), closing(Cluster(self.handle)) as cluster:
            while not self._try(cluster):
                if self._closed.wait(RETRY_INTERVAL.total_seconds()):
                    return
        self._responded.set()

    def _try(self, cluster: Cluster) -> bool:
        try:
            cluster.ping()
        except ApiError as error:
            if not (isinstance(error, ApiUnreachable) or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR):
                raise
            self.error = explain_error(error, cluster, self.handle, UnreachableError)
            return False
        return True


def responds(handle: ClusterHandle) -> bool:
    """Return whether an API server responds within `GRACE_PERIOD`."""
    with closing(Contact(handle)) as contact:
        return contact.responds(GRACE_PERIOD)


def find_unreachable(fleet: Fleet, say: Callable[[str], None]) -> tuple[UnreachableCluster, ...]:
    """Return the clusters whose API servers do not respond, so that the run can start without them.

    `say` is called with a progress line as soon as a cluster is silent.

    Raises:
        ProvisionError: no cluster has responded within its request timeout.
    """
    start = time.monotonic()
    contacts = list(map(Contact, fleet.clusters))
    try:
        _require_any_response(contacts)
        grace = timedelta(seconds=time.monotonic() - start) + GRACE_PERIOD  # every login may be slow
        silent = {contact.handle.region: contact for contact in contacts if not contact.responds(grace)}
        for region in silent:
            say(_describe_silence(region))
        found = ask_from_new_pods(fleet, silent) if silent else []
        return tuple(
            cluster
            for cluster in found
            if _stays_away(cluster, silent[cluster.region], fleet.cluster(cluster.region).request_timeout)
        )
    finally:
        for contact in contacts:
            contact.close()


def _require_any_response(contacts: Sequence[Contact]) -> None:
    timeout = max(contact.handle.request_timeout for contact in contacts)
    if not poll(lambda: any(contact.responds() for contact in contacts), within=timeout, wait=0.01):
        errors = [contact.error for contact in contacts]
        raise CompoundError(f"{len(errors)} of {len(errors)} clusters cannot be used", errors)


def _describe_silence(region: str) -> str:
    return f"the API server of {region} does not respond"


def _stays_away(cluster: UnreachableCluster, contact: Contact, restart_time: timedelta) -> bool:
    return not contact.responds(timedelta(0) if cluster.lost else restart_time)


def ask_from_new_pods(fleet: Fleet, regions: Collection[str]) -> list[UnreachableCluster]:
    """Probe regions whose API servers are silent from a temporary pod in each other region; return one result each.

    If no probe pods can be created, the results have no evidence.
    """
    found = list(map(UnreachableCluster, regions))
    if Capability.PROBE_PODS not in fleet.effective_capabilities:
        return found
    fleet = replace(fleet, tier=Tier.PROBES, unreachable=(*fleet.unreachable, *found))
    with (
        ignore_errors("asking the other regions", ProbeError),
        closing(Clusters(fleet, f"ask-{secrets.token_hex(3)}")) as clusters,
    ):
        preflight.check(clusters)  # it also rules out that a policy of these clusters denies the probes
        with probe_pods(clusters, heal_earlier=False) as probes_on:
            probe_set = probes_on({(region, "") for region in clusters.reachable_regions})
            found = [answer for _, answer in map_concurrently(partial(ask_other_regions, clusters, probe_set), regions)]
    return found


class ClusterWatch:
    """Detects API servers that stop responding during a run, so that the run can continue without those clusters.

    It sends no request to a cluster while the Kubernetes watches on it work.

    Args:
        clusters: the clients whose views the `ChangeMonitor` keeps current.
        probe_set: returns the run's pods; None until they are deployed.
        is_active: returns False once the run ends, or begins its own outages.
        say: called with a progress line as soon as a cluster is silent.
        give_up: called with the `UnreachableCluster` when a cluster stays silent.
    """

    def __init__(
        self,
        clusters: Clusters,
        *,
        probe_set: Callable[[], ProbeSet | None],
        is_active: Callable[[], bool],
        say: Callable[[str], None],
        give_up: Callable[[UnreachableCluster], None],
    ) -> None:
        self._clusters = clusters
        self._probe_set = probe_set
        self._is_active = is_active
        self._say = say
        self._give_up = give_up

    def start(self) -> None:
        """Start a thread for each reachable cluster."""
        for region in self._clusters.reachable_regions:
            threading.Thread(target=self._follow, args=(region,), name=f"api-{region}", daemon=True).start()

    def _follow(self, region: str) -> None:
        with ignore_errors(f"watching the API server of {region}", ProbeError, OSError, CancelledError):
            view = self._clusters.cluster(region).view
            while self._is_active() and region in self._clusters.reachable_regions:
                time.sleep(GRACE_PERIOD.total_seconds())
                if self._is_active() and not view.is_current(NODES):
                    self.examine(region)

    def examine(self, region: str) -> None:
        """Wait for a region's API server to respond. If it does not, call `give_up` and abort its exec streams."""
        with closing(Contact(self._clusters.fleet.cluster(region))) as contact:
            if contact.responds(GRACE_PERIOD) or not self._is_active():
                return
            self._say(_describe_silence(region))
            found = self._ask(region)
            restart_time = max(PROGRESS_DEADLINE, contact.handle.request_timeout)
            if _stays_away(found, contact, restart_time) and self._is_active():
                self._give_up(replace(found, during_run=True))
                self._clusters.cluster(region).abort_streams()

    def _ask(self, region: str) -> UnreachableCluster:
        """Probe a silent region from the other regions, except those that have gone silent too."""
        others = (handle for handle in self._clusters.fleet.clusters if handle.region != region)
        silent = [handle.region for handle, has_responded in map_concurrently(responds, others) if not has_responded]
        probe_set = self._probe_set()
        if probe_set is None:
            return ask_from_new_pods(self._clusters.fleet, [region, *silent])[0]
        for other in silent:
            probe_set = probe_set.without(other, ClusterUnreachable(other, lost=False))
        return ask_other_regions(self._clusters, probe_set, region)
