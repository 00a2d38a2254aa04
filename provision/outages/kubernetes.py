"""Inject outages through the Kubernetes API: kill or delete pods, scale to zero, or partition a region."""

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
    """Plans the outages that need only the Kubernetes API."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._plan = database_of(fleet.plan)

    @property
    def courses(self) -> dict[OutageMode, Prepare]:
        """The planner of each supported mode."""
        partitions = PARTITION_MODES if self._fleet.partition_image else ()
        return {
            **dict.fromkeys(partitions, partial(partition_course, self._fleet)),
            OutageMode.PODS: self._all_pods,
            OutageMode.POD_EACH: lambda request: Course((), partial(self._first_pods, request, killed=True)),
            OutageMode.SHUTDOWN: lambda request: Course((), partial(self._first_pods, request, killed=False)),
            OutageMode.ROUTING: lambda request: Course((), partial(self._routing, request)),
        }

    def _all_pods(self, request: OutageOrder) -> Course:
        """Kill all database pods and scale their StatefulSet to zero."""
        remedies = tuple(
            with_timer(
                self._fleet,
                present_replicas(
                    self._fleet.cluster(region), self._plan.namespace(region), STATEFUL_SETS, self._plan.service
                ),
            )
            for region in request.regions
        )

        def inject() -> tuple[PodEnd, ...]:
            for workload in remedies:
                start_timer(self._fleet, workload, request.within)
            targets = [self._pods(region) for region in request.regions]
            kill_all(targets)
            for workload in remedies:
                with connected(self._fleet.cluster(workload.region), OutageError) as api:
                    scale(api, workload.path, 0)
            all_ends(targets)
            return ()

        return Course(remedies, inject)

    def _first_pods(self, request: OutageOrder, *, killed: bool) -> tuple[PodEnd, ...]:
        """Delete each region's database pod 0, after a SIGKILL if `killed`."""
        name = f"{self._plan.service}-0"
        targets = [self._pods(region, lambda pod: bool(pod["metadata"]["name"] == name)) for region in request.regions]
        if killed:
            kill_all(targets)
        for pods in targets:
            delete(pods)
        terminations = all_ends(targets)
        return () if killed else terminations

    def _routing(self, request: OutageOrder) -> tuple[PodEnd, ...]:
        """Delete the mesh control plane's pods; their controllers recreate them."""
        targets = [routing_pods(self._fleet, region) for region in request.regions]
        for pods in targets:
            delete(pods, grace=1)
        all_ends(targets)
        return ()

    def _pods(self, region: str, predicate: Callable[[KubeObject], bool] = lambda pod: True) -> Doomed:
        handle, namespace = self._fleet.cluster(region), self._plan.namespace(region)
        with connected(handle, OutageError) as api:
            selector = selector_of(api, workload_path(namespace, STATEFUL_SETS, self._plan.service))
        return find(handle, namespace, selector, predicate)
