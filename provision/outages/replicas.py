"""Scale Deployments and StatefulSets to zero and restore their replica counts."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import ClassVar

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ApiError
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.polling import poll
from meshproof.provision.connection import connected
from meshproof.provision.incluster import python_container
from meshproof.provision.outages import OutageError, jobs

DEPLOYMENTS, STATEFUL_SETS = "deployments", "statefulsets"

SCALE_DOWN_TIMEOUT = timedelta(seconds=60)
SCALE_UP_TIMEOUT = timedelta(seconds=120)
TIMER_ACCOUNT = "outage-timer"


@dataclass(frozen=True)
class RestoreReplicas:
    """The rollback for a workload that is scaled to zero.

    Attributes:
        resource: `DEPLOYMENTS` or `STATEFUL_SETS`.
        timer: the Job, in `timer_namespace`, that restores the replicas if the runner is lost; "" for none.
    """

    kind: ClassVar[str] = "replicas"

    region: str
    kubeconfig: str
    context: str
    namespace: str
    resource: str
    name: str
    replicas: int
    timer: str = ""
    timer_namespace: str = ""

    @property
    def path(self) -> str:
        """The workload's API path."""
        return workload_path(self.namespace, self.resource, self.name)

    def __str__(self) -> str:
        """Name the workload and its namespace."""
        return f"{self.resource}/{self.name} in namespace {self.namespace}"

    def apply(self) -> str:
        """Restore the replicas if the workload is still at zero, and delete the timer. Raises OutageError."""
        subject = f"{self.region}: {self}"
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            actual = replicas_of(api, self.path)
            if not actual:
                scale(api, self.path, self.replicas)
            if self.timer:
                jobs.delete_job(api, self.timer_namespace, self.timer)
        return f"{subject} has {actual} replicas" if actual else f"{subject} scaled back to {self.replicas}"


def with_timer(fleet: Fleet, workload: RestoreReplicas) -> RestoreReplicas:
    """Name a timer if the fleet uses them, so that the journal knows the Job before it exists."""
    if not fleet.outage_timer:
        return workload
    return replace(workload, timer=jobs.unique_name("timer"), timer_namespace=fleet.outage_namespace)


def timer_template(fleet: Fleet, name: str, path: str, replicas: int, delay: timedelta) -> KubeObject:
    """Build the template of the pod that scales the workload at an API path back after `delay`."""
    program = (fleet.probe_image, "scale_timer", f"{path}/scale")
    return jobs.pod_template(
        fleet,
        name,
        serviceAccountName=TIMER_ACCOUNT,
        restartPolicy="OnFailure",
        terminationGracePeriodSeconds=1,
        initContainers=[python_container("check", *program)],
        containers=[python_container("timer", *program, str(replicas), str(delay.total_seconds()))],
    )


def start_timer(fleet: Fleet, workload: RestoreReplicas, delay: timedelta) -> None:
    """Start the Job that scales the workload back after `delay`; return once it has proved by a dry run that it can.

    Raises:
        OutageError: it did not start. The workload must not be scaled down then.
    """
    if not workload.timer:
        return
    template = timer_template(fleet, workload.timer, workload.path, workload.replicas, delay)
    remedy = "apply the output of `meshproof rbac FILE --disruption`, or set outages.timer: false"
    with connected(fleet.cluster(workload.region), OutageError) as api:
        try:
            api.get(f"/api/v1/namespaces/{workload.timer_namespace}/serviceaccounts/{TIMER_ACCOUNT}")
        except ApiError as error:
            what = f"the timer needs ServiceAccount {workload.timer_namespace}/{TIMER_ACCOUNT}; nothing was scaled"
            raise OutageError(
                what, where=workload.region, observed=f"{error.status or 'no response'}: {error.reason}", remedy=remedy
            ) from None
        jobs.create_job(api, workload.timer_namespace, workload.timer, template=template)
        jobs.wait_for_pods(api, workload.timer_namespace, workload.timer, 1, remedy=remedy)


def snapshot_replicas(handle: ClusterHandle, namespace: str, resource: str, name: str) -> RestoreReplicas:
    """Return the rollback that restores a workload's current replica count.

    Raises:
        OutageError: the count is zero, or an API request failed.
    """
    with connected(handle, OutageError) as api:
        replicas = replicas_of(api, workload_path(namespace, resource, name))
    workload = RestoreReplicas(
        region=handle.region,
        kubeconfig=handle.kubeconfig,
        context=handle.context,
        namespace=namespace,
        resource=resource,
        name=name,
        replicas=replicas,
    )
    if not replicas:
        raise OutageError(
            "the workload already has no replicas",
            where=f"{handle.region}: {workload}",
            expected="at least 1 replica",
            cause="an earlier outage was not healed, or it was scaled down manually",
            remedy=f"kubectl --context {handle.context} -n {namespace} scale {resource} {name} --replicas=N",
        )
    return workload


def require_timers(fleet: Fleet, workloads: Iterable[RestoreReplicas]) -> None:
    """Raise OutageError if a timer has fired or stopped since it was started."""
    for workload in workloads:
        if not workload.timer:
            continue
        with connected(fleet.cluster(workload.region), OutageError) as api:
            pods = jobs.outage_pods(api, workload.timer_namespace, workload.timer)
        if not any(map(jobs.is_running, pods)):
            raise OutageError("no fault was injected: the timer no longer runs", where=f"{workload.region}: {workload}")


def verify_scaling(fleet: Fleet, workloads: Iterable[RestoreReplicas]) -> None:
    """Raise OutageError unless each rollback passes a dry run, and would restore the count that the owner last set."""
    for workload in workloads:
        with connected(fleet.cluster(workload.region), OutageError) as api:
            current = api.get(f"{workload.path}/scale")
            if (actual := current["spec"].get("replicas", 0)) not in (0, workload.replicas):  # 0: a paused operator
                raise OutageError(
                    "no fault was injected: the workload has just been scaled",
                    where=f"{workload.region}: {workload}",
                    observed=f"from {workload.replicas} to {actual} replicas",
                )
            current["metadata"].pop("resourceVersion", None)
            api.update(f"{workload.path}/scale", {**current, "spec": {"replicas": workload.replicas}}, dryRun="All")


def wait_until_ready(handle: ClusterHandle, workload: RestoreReplicas) -> None:
    """Wait until all replicas of a restored workload are Ready. Raises OutageError."""
    _wait(handle, workload, "Ready", lambda pods: sum(map(_is_ready, pods)) >= workload.replicas, SCALE_UP_TIMEOUT)


def scale_to_zero(handle: ClusterHandle, workload: RestoreReplicas) -> None:
    """Scale a journaled workload to zero and wait until its pods have stopped. Raises OutageError."""
    with connected(handle, OutageError) as api:
        scale(api, workload.path, 0)
    _wait(handle, workload, "deleted", lambda pods: all(map(has_stopped, pods)), SCALE_DOWN_TIMEOUT)


def _wait(
    handle: ClusterHandle,
    workload: RestoreReplicas,
    state: str,
    condition: Callable[[list[KubeObject]], bool],
    timeout: timedelta,
) -> None:
    with connected(handle, OutageError) as api:
        selector = selector_of(api, workload.path)
        pods = poll(lambda: list_pods(api, workload.namespace, selector)[0], until=condition, within=timeout)
    if not condition(pods):
        raise OutageError(
            f"the workload's pods were not {state} in time",
            where=f"{workload.region}: {workload}",
            expected=f"{state} within {timeout.total_seconds():g} s",
            observed=f"{len(pods)} pods, {sum(map(_is_ready, pods))} of them ready",
        )


def has_stopped(pod: KubeObject) -> bool:
    """Return whether a pod is in a terminal phase. Scaling down does not delete evicted pods."""
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def _is_ready(pod: KubeObject) -> bool:
    conditions = {each["type"]: each["status"] for each in pod.get("status", {}).get("conditions") or ()}
    return conditions.get("Ready") == "True" and not pod["metadata"].get("deletionTimestamp")


def replicas_of(api: Cluster, path: str) -> int:
    """Return the desired replica count of the workload at an API path. Raises ApiError."""
    return int(api.get(f"{path}/scale")["spec"].get("replicas", 0))


def scale(api: Cluster, path: str, replicas: int) -> None:
    """Set the replica count of the workload at an API path, and read it back.

    Raises:
        ApiError: a request failed.
        OutageError: another controller changed the replicas back.
    """
    current = api.get(f"{path}/scale")
    current["metadata"].pop("resourceVersion", None)  # unconditional: status updates would cause conflicts
    api.update(f"{path}/scale", {**current, "spec": {"replicas": replicas}})
    actual = replicas_of(api, path)
    if actual != replicas:
        raise OutageError(
            "another controller scales this workload",
            where=f"{api.region}: {path}",
            expected=f"{replicas} replicas",
            observed=f"{actual}",
            cause="an operator or autoscaler that owns it",
        )


def selector_of(api: Cluster, path: str) -> str:
    """Return the pod label selector of the workload at an API path. Raises ApiError."""
    return str(api.get(f"{path}/scale")["status"]["selector"])


def list_pods(api: Cluster, namespace: str, selector: str) -> tuple[list[KubeObject], str]:
    """Return the matching pods and the list's resourceVersion. Raises ApiError."""
    pod_list = api.get(pods_path(namespace), labelSelector=selector)
    return pod_list["items"], str(pod_list["metadata"]["resourceVersion"])


def pods_path(namespace: str) -> str:
    """Return the path of a namespace's pods."""
    return f"/api/v1/namespaces/{namespace}/pods"


def workload_path(namespace: str, resource: str, name: str) -> str:
    """Return the API path of a workload."""
    return f"/apis/apps/v1/namespaces/{namespace}/{resource}/{name}"
