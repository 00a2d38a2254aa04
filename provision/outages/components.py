"""Plan the disruption of one component: stop a Deployment, or delete pods. The guard carries the plans out."""

from collections.abc import Sequence
from datetime import timedelta
from functools import partial

from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import KubeObject
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.model.plan import Plan
from meshproof.provision.outages.guard import OutageSteps
from meshproof.provision.outages.pods import (
    delete_pods,
    delete_targets,
    find_database_pods,
    require_recreation,
    require_rest,
    require_stateless_recreation,
)
from meshproof.provision.outages.replicas import (
    DEPLOYMENTS,
    require_timers,
    require_undisturbed,
    scale_to_zero,
    snapshot_replicas,
    start_timer,
    verify_scaling,
    wait_until_ready,
    with_timer,
)


def component_ttl(plan: Plan) -> timedelta:
    """Return how long a Deployment such as CoreDNS may stay at zero before the outage timer scales it back."""
    return timedelta(minutes=3) + 4 * plan.budgets.convergence


def plan_scale_down(
    fleet: Fleet, region: str, namespace: str, name: str, operator: tuple[str, str] | None = None
) -> OutageSteps:
    """Plan to scale a Deployment to zero. Raises OutageError.

    `operator` is the (namespace, name) of a Deployment that would undo this. It is stopped first and restored last.
    """
    handle = fleet.cluster(region)
    workloads = [with_timer(fleet, snapshot_replicas(handle, namespace, DEPLOYMENTS, name))]
    if operator:
        workloads.append(with_timer(fleet, snapshot_replicas(handle, operator[0], DEPLOYMENTS, operator[1])))

    def start_timers() -> None:
        for workload in workloads:
            start_timer(fleet, workload, component_ttl(fleet.plan))

    def inject() -> tuple[()]:
        require_timers(fleet, workloads)
        for workload in reversed(workloads):
            scale_to_zero(workload)
        return ()

    return OutageSteps(
        tuple(workloads),
        inject,
        prepare=(start_timers,) if fleet.outage_timer else (),
        verify_rollback=lambda _until: verify_scaling(fleet, workloads),
        settle=partial(wait_until_ready, workloads[0]),
        verify_targets=lambda: [
            require_undisturbed(fleet, workload, operator_paused=workload is not workloads[-1])
            for workload in workloads
        ],
    )


def plan_pod_deletion(handle: ClusterHandle, pods: Sequence[KubeObject], *, grace_seconds: int) -> OutageSteps:
    """Return the steps that delete stateless pods. They are refused unless the pods would be recreated unchanged."""

    def inject() -> tuple[()]:
        delete_pods(handle, pods, grace=grace_seconds)
        return ()

    return OutageSteps((), inject, verify_targets=partial(require_stateless_recreation, handle, pods))


def plan_database_pod_deletion(fleet: Fleet, region: str) -> OutageSteps:
    """Return the steps that delete a region's first database pod, refused unless it would return with its data."""
    target = find_database_pods(fleet.cluster(region), database_of(fleet.plan), limit=1)

    def inject() -> tuple[()]:
        delete_targets(target, grace=1)
        return ()

    if fleet.has_idle_database_pods:
        return OutageSteps((), inject, verify_targets=partial(require_stateless_recreation, target.handle, target.pods))
    return OutageSteps((), inject, verify_targets=lambda: [*require_recreation([target]), *require_rest(fleet)])
