"""Workloads scaled to zero through the Kubernetes API, and back to the replicas they had."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import ClassVar

from tenacity import RetryError, Retrying, retry_if_result, stop_after_delay, wait_incrementing

from analysis.core.fleet import ClusterHandle, Fleet
from kube.cluster import Cluster, KubeObject
from kube.errors import ApiError
from provision.connection import connected
from provision.incluster import python_container
from provision.outages import OutageError, jobs
from provision.outages.journaled import journaled

DEPLOYMENTS, STATEFUL_SETS = "deployments", "statefulsets"
"""Kinds of workload, as the API's paths have them."""

GONE_WITHIN = timedelta(seconds=60)
BACK_WITHIN = timedelta(seconds=120)
TIMER_ACCOUNT = "outage-timer"
LOOK_AGAIN = wait_incrementing(start=0.1, increment=0.05, max=0.5)


@dataclass(frozen=True)
class Replicas:
    """A workload that was scaled to zero gets back the replicas it had.

    Attributes:
        resource: which kind of workload.
        timer: the Job, in `timer_namespace`, that does the same if the runner is lost; "" for none.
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
        """Where the API has it."""
        return workload_path(self.namespace, self.resource, self.name)

    def __str__(self) -> str:
        """The workload in words."""
        return f"{self.resource}/{self.name} in namespace {self.namespace}"

    def apply(self) -> str:
        """Scale it back, unless somebody has scaled it up meanwhile. Raises OutageError."""
        what = f"{self.region}: {self}"
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            found = replicas_of(api, self.path)
            if not found:
                scale(api, self.path, self.replicas)
            if self.timer:
                jobs.delete_job(api, self.timer_namespace, self.timer)
        return f"{what} has {found} replicas" if found else f"{what} scaled back to {self.replicas}"


def with_timer(fleet: Fleet, had: Replicas) -> Replicas:
    """Name a timer if the fleet uses them, so that the journal knows the Job before it exists."""
    if not fleet.outage_timer:
        return had
    return replace(had, timer=jobs.unique_name("timer"), timer_namespace=fleet.probe_namespace)


def start_timer(fleet: Fleet, had: Replicas, delay: timedelta) -> None:
    """Start the Job that scales the workload back after `delay`; return once it has proved by a dry run that it can.

    Raises:
        OutageError: it did not start. The workload must not be scaled down then.
    """
    if not had.timer:
        return
    program = (fleet.probe_image, "scale_timer", f"{had.path}/scale")
    template = jobs.pod_template(
        fleet,
        had.timer,
        serviceAccountName=TIMER_ACCOUNT,
        restartPolicy="OnFailure",
        terminationGracePeriodSeconds=1,
        initContainers=[python_container("check", *program)],
        containers=[python_container("timer", *program, str(had.replicas), str(delay.total_seconds()))],
    )
    remedy = "apply the output of `meshproof rbac FILE --disruption`, or set outages.timer: false"
    with connected(fleet.cluster(had.region), OutageError) as api:
        try:
            api.get(f"/api/v1/namespaces/{had.timer_namespace}/serviceaccounts/{TIMER_ACCOUNT}")
        except ApiError as error:
            what = f"the timer needs ServiceAccount {had.timer_namespace}/{TIMER_ACCOUNT}, so the outage was not made"
            raise OutageError(
                what, where=had.region, observed=f"{error.status or 'no response'}: {error.reason}", remedy=remedy
            ) from None
        jobs.create_job(api, had.timer_namespace, had.timer, template=template)
        jobs.wait_for_pods(api, had.timer_namespace, had.timer, 1, remedy=remedy)


def present_replicas(handle: ClusterHandle, namespace: str, resource: str, name: str) -> Replicas:
    """What gives a workload back the replicas that it has now.

    Raises:
        OutageError: it has none that could be taken away, or the API refused.
    """
    with connected(handle, OutageError) as api:
        replicas = replicas_of(api, workload_path(namespace, resource, name))
    had = Replicas(handle.region, handle.kubeconfig, handle.context, namespace, resource, name, replicas)
    if not replicas:
        raise OutageError(
            "a workload that is to be taken away has no replicas as it is",
            where=f"{handle.region}: {had}",
            expected="some that can be taken away",
            cause="an earlier outage was not healed, or somebody scaled it",
            remedy=f"kubectl --context {handle.context} -n {namespace} scale {resource} {name} --replicas=N",
        )
    return had


@contextmanager
def deployment_away(fleet: Fleet, region: str, namespace: str, name: str) -> Iterator[None]:
    """While this lasts, a Deployment has no pod; afterwards as many are ready as before.

    Raises:
        OutageError: it could not be scaled, or its pods did not go or come back in time.
    """
    handle = fleet.cluster(region)
    with journaled(fleet) as write_down:
        had = with_timer(fleet, present_replicas(handle, namespace, DEPLOYMENTS, name))
        write_down(f"{name} of {region} scaled to zero", [had])
        start_timer(fleet, had, timedelta(minutes=3) + 4 * fleet.plan.budgets.convergence)
        try:
            with connected(handle, OutageError) as api:
                scale(api, had.path, 0)
            _wait(handle, had, "gone", lambda pods: not pods, GONE_WITHIN)
            yield
        finally:
            had.apply()  # not left to the journal: whoever goes on needs pods that are ready
            _wait(handle, had, "back", lambda pods: sum(map(_serves, pods)) >= had.replicas, BACK_WITHIN)


def _wait(
    handle: ClusterHandle, had: Replicas, what: str, done: Callable[[list[KubeObject]], bool], within: timedelta
) -> None:
    """Wait until that can be said of a workload's pods. Raises OutageError."""
    attempts = Retrying(
        wait=LOOK_AGAIN,
        stop=stop_after_delay(within.total_seconds()),
        retry=retry_if_result(lambda pods: not done(pods)),
    )
    try:
        with connected(handle, OutageError) as api:
            selector = selector_of(api, had.path)
            attempts(lambda: listed(api, had.namespace, selector)[0])
    except RetryError as error:
        pods = error.last_attempt.result()
        raise OutageError(
            f"the pods of a workload are not {what} in time",
            where=f"{had.region}: {had}",
            expected=f"{what} within {within.total_seconds():g} s",
            observed=f"{len(pods)} pods, {sum(map(_serves, pods))} of them ready",
        ) from None


def _serves(pod: KubeObject) -> bool:
    conditions = {each["type"]: each["status"] for each in pod.get("status", {}).get("conditions") or ()}
    return conditions.get("Ready") == "True" and not pod["metadata"].get("deletionTimestamp")


def replicas_of(api: Cluster, path: str) -> int:
    """How many pods the workload at that path is to have. Raises ApiError."""
    return int(api.get(f"{path}/scale")["spec"].get("replicas", 0))


def scale(api: Cluster, path: str, replicas: int) -> None:
    """Let the workload at that path have so many, and see that the API says so.

    Raises:
        ApiError: a request failed.
        OutageError: another controller changed the replicas back.
    """
    current = api.get(f"{path}/scale")
    current["metadata"].pop("resourceVersion", None)  # unconditional: status updates would cause conflicts
    api.update(f"{path}/scale", {**current, "spec": {"replicas": replicas}})
    found = replicas_of(api, path)
    if found != replicas:
        raise OutageError(
            "somebody else scales this workload",
            where=f"{api.region}: {path}",
            expected=f"{replicas} replicas, as was written a moment ago",
            observed=f"{found}",
            cause="an operator or autoscaler that owns it",
        )


def selector_of(api: Cluster, path: str) -> str:
    """The labels of the pods of the workload at that path, as a selector. Raises ApiError."""
    return str(api.get(f"{path}/scale")["status"]["selector"])


def listed(api: Cluster, namespace: str, selector: str) -> tuple[list[KubeObject], str]:
    """The pods with those labels, and the version that changes can be watched from. Raises ApiError."""
    found = api.get(pods_of(namespace), labelSelector=selector)
    return found["items"], str(found["metadata"]["resourceVersion"])


def pods_of(namespace: str) -> str:
    """The path of a namespace's pods."""
    return f"/api/v1/namespaces/{namespace}/pods"


def workload_path(namespace: str, resource: str, name: str) -> str:
    """Where the API has a workload of that kind."""
    return f"/apis/apps/v1/namespaces/{namespace}/{resource}/{name}"
