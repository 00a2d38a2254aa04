"""Inject outages through the Kubernetes API: kill or delete pods, scale to zero, or partition a region."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from analysis.core.fleet import Fleet, OutageMode
from analysis.facts.outage import PodTermination
from analysis.formation.members import database_of
from kube.cluster import KubeObject
from provision.connection import connected
from provision.outages import PARTITION_MODES, OutageError, OutageRequest
from provision.outages.journaled import OutagePlanner, OutageSteps
from provision.outages.partition import plan_partition
from provision.outages.pods import TargetPods, delete_targets, find_targets, wait_for_termination
from provision.outages.replicas import (
    STATEFUL_SETS,
    scale,
    selector_of,
    snapshot_replicas,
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
    def planners(self) -> dict[OutageMode, OutagePlanner]:
        """The planner of each supported mode."""
        partitions = PARTITION_MODES if self._fleet.partition_image else ()
        return {
            **dict.fromkeys(partitions, partial(plan_partition, self._fleet)),
            OutageMode.PODS: self._all_pods,
            OutageMode.POD_EACH: lambda request: OutageSteps((), partial(self._first_pods, request, killed=True)),
            OutageMode.SHUTDOWN: lambda request: OutageSteps((), partial(self._first_pods, request, killed=False)),
            OutageMode.ROUTING: lambda request: OutageSteps((), partial(self._routing, request)),
        }

    def _all_pods(self, request: OutageRequest) -> OutageSteps:
        """Kill all database pods and scale their StatefulSet to zero."""
        remedies = tuple(
            with_timer(
                self._fleet,
                snapshot_replicas(
                    self._fleet.cluster(region), self._plan.namespace(region), STATEFUL_SETS, self._plan.service
                ),
            )
            for region in request.regions
        )

        def inject() -> tuple[PodTermination, ...]:
            for workload in remedies:
                start_timer(self._fleet, workload, request.ttl)
            targets = [self._pods(region) for region in request.regions]
            kill_all(targets)
            for workload in remedies:
                with connected(self._fleet.cluster(workload.region), OutageError) as api:
                    scale(api, workload.path, 0)
            wait_for_termination(targets)
            return ()

        return OutageSteps(remedies, inject)

    def _first_pods(self, request: OutageRequest, *, killed: bool) -> tuple[PodTermination, ...]:
        """Delete each region's database pod 0, after a SIGKILL if `killed`."""
        name = f"{self._plan.service}-0"
        targets = [self._pods(region, lambda pod: bool(pod["metadata"]["name"] == name)) for region in request.regions]
        if killed:
            kill_all(targets)
        for pods in targets:
            delete_targets(pods)
        terminations = wait_for_termination(targets)
        return () if killed else terminations

    def _routing(self, request: OutageRequest) -> tuple[PodTermination, ...]:
        """Delete the mesh control plane's pods; their controllers recreate them."""
        targets = [routing_pods(self._fleet, region) for region in request.regions]
        for pods in targets:
            delete_targets(pods, grace=1)
        wait_for_termination(targets)
        return ()

    def _pods(self, region: str, predicate: Callable[[KubeObject], bool] = lambda pod: True) -> TargetPods:
        handle, namespace = self._fleet.cluster(region), self._plan.namespace(region)
        with connected(handle, OutageError) as api:
            selector = selector_of(api, workload_path(namespace, STATEFUL_SETS, self._plan.service))
        return find_targets(handle, namespace, selector, predicate)
