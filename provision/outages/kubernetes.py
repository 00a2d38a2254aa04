"""Outages that are made through the Kubernetes API: of any provider that may write there."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from analysis.core.fleet import Fleet, OutageMode
from analysis.facts.outage import PodEnd
from analysis.formation.members import database_of
from kube.cluster import KubeObject
from provision.connection import connected
from provision.outages import PARTITION_MODES, OutageError, OutageOrder
from provision.outages.journaled import Course, Prepare
from provision.outages.partition import partition_course
from provision.outages.pods import Doomed, all_ends, delete, find
from provision.outages.replicas import (
    STATEFUL_SETS,
    present_replicas,
    scale,
    selector_of,
    start_timer,
    with_timer,
    workload_path,
)
from provision.outages.routing import routing_pods
from provision.outages.sigkill import kill_all


class KubernetesOutages:
    """How outages of a fleet go that need nothing but the Kubernetes API.

    Args:
        fleet: which clusters.
    """

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._plan = database_of(fleet.plan)

    @property
    def courses(self) -> dict[OutageMode, Prepare]:
        """How each mode is prepared."""
        partitions = PARTITION_MODES if self._fleet.partition_image else ()
        return {
            **dict.fromkeys(partitions, partial(partition_course, self._fleet)),
            OutageMode.PODS: self._all_pods,
            OutageMode.POD_EACH: lambda order: Course((), partial(self._first_pods, order, killed=True)),
            OutageMode.SHUTDOWN: lambda order: Course((), partial(self._first_pods, order, killed=False)),
            OutageMode.ROUTING: lambda order: Course((), partial(self._routing, order)),
        }

    def _all_pods(self, order: OutageOrder) -> Course:
        """PODS: killed, and kept away by a StatefulSet of no replicas. How many it had is read before."""
        remedies = tuple(
            with_timer(
                self._fleet,
                present_replicas(
                    self._fleet.cluster(region), self._plan.namespace(region), STATEFUL_SETS, self._plan.service
                ),
            )
            for region in order.regions
        )

        def harm() -> tuple[PodEnd, ...]:
            for had in remedies:
                start_timer(self._fleet, had, order.within)
            doomed = [self._pods(region) for region in order.regions]
            kill_all(doomed)
            for had in remedies:
                with connected(self._fleet.cluster(had.region), OutageError) as api:
                    scale(api, had.path, 0)
            all_ends(doomed)
            return ()

        return Course(remedies, harm)

    def _first_pods(self, order: OutageOrder, *, killed: bool) -> tuple[PodEnd, ...]:
        """SHUTDOWN, and POD_EACH when they are killed before: the first pod of each region is deleted."""
        name = f"{self._plan.service}-0"
        doomed = [self._pods(region, lambda pod: bool(pod["metadata"]["name"] == name)) for region in order.regions]
        if killed:
            kill_all(doomed)
        for pods in doomed:
            delete(pods)
        ends = all_ends(doomed)
        return () if killed else ends

    def _routing(self, order: OutageOrder) -> tuple[PodEnd, ...]:
        """ROUTING: what is deleted is made anew by whom it belongs to."""
        doomed = [routing_pods(self._fleet, region) for region in order.regions]
        for pods in doomed:
            delete(pods, grace=1)
        all_ends(doomed)
        return ()

    def _pods(self, region: str, chosen: Callable[[KubeObject], bool] = lambda pod: True) -> Doomed:
        handle, namespace = self._fleet.cluster(region), self._plan.namespace(region)
        with connected(handle, OutageError) as api:
            selector = selector_of(api, workload_path(namespace, STATEFUL_SETS, self._plan.service))
        return find(handle, namespace, selector, chosen)
