"""Select the target pods of an outage, kill or delete them, and watch until they have terminated.

Deleting a pod sends SIGTERM first. Since Kubernetes 1.22, even a force-deleted pod keeps the grace period of its spec
(kubernetes#120449). CockroachDB would transfer its leases in that time, and failover would go untested. A crash is
therefore a SIGKILL from inside the containers.
"""

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from http import HTTPStatus

from meshproof.analysis.formation.members import database_of
from meshproof.kube import mounted_secrets, recreation
from meshproof.kube.cluster import KubeObject
from meshproof.kube.database import database_container, select_database_pods
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.kube.exec import ExecStream, deadline_in
from meshproof.logs import ignore_errors
from meshproof.model.facts.outage import PodTermination
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.model.plan import DatabasePlan
from meshproof.model.preconditions import Established
from meshproof.polling import poll
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError, establishing
from meshproof.provision.outages.replicas import has_stopped, list_pods, pods_path

DELETION_MARGIN = timedelta(seconds=60)
"""Time beyond the grace period for the kubelet and the API server to remove a pod."""

DEFAULT_GRACE_S = 30.0
"""The Kubernetes default of terminationGracePeriodSeconds."""

EXEC_TIMEOUT = timedelta(seconds=10)
"""The timeout for starting a shell, and separately for running the script."""

STOP_TIMEOUT = timedelta(seconds=5)
"""Time for the kubelet to report that a killed and deleted pod has stopped."""

READY = "ready"

REFUSED, KILLED = 1, 137
"""The exit codes of `SCRIPT` if its signal is denied, and if the shell dies with its container."""

SCRIPT = f"echo {READY}; read -r go || exit; kill -s KILL -- -1; kill -s ABRT 1 || exit {REFUSED}; read -r end"
"""Kills every process in the container, unless the stream is closed first because the outage was aborted.

Within its PID namespace, PID 1 receives only signals that it handles, so not SIGKILL. The Go runtime handles SIGABRT by
exiting immediately. The shell then blocks, and ends only with its container.
"""


@dataclass(frozen=True)
class TargetPods:
    """Pods of one namespace that an outage terminates.

    Attributes:
        selector: a label selector that matches at least these pods.
        resource_version: the pod list's resourceVersion, from which to start a Kubernetes watch.
        listed_at: when the pods were listed, in seconds on the monotonic clock.
        database: identifies the database container.
    """

    handle: ClusterHandle
    namespace: str
    selector: str
    pods: tuple[KubeObject, ...]
    resource_version: str
    listed_at: float
    database: DatabasePlan = field(default_factory=DatabasePlan)

    def container(self, pod: KubeObject) -> str:
        """Return the name of a pod's database container."""
        return str(database_container(pod["spec"], self.database)["name"])


def find_targets(
    handle: ClusterHandle, namespace: str, selector: str, predicate: Callable[[KubeObject], bool]
) -> TargetPods:
    """Return the pods that match both the label selector and the predicate.

    Raises:
        OutageError: no pod matches, or an API request failed.
    """
    with connected(handle, OutageError) as api:
        pods, version = list_pods(api, namespace, selector)
    targets = tuple(filter(predicate, pods))
    if not targets:
        raise OutageError("no matching pod", where=f"{handle.region}: {namespace}", expected=selector)
    return TargetPods(handle, namespace, selector, targets, version, time.monotonic())


def find_database_pods(handle: ClusterHandle, database: DatabasePlan, limit: int | None = None) -> TargetPods:
    """Return a region's database pods, or the first `limit` by name.

    Raises:
        OutageError: there is none, or an API request failed.
    """
    namespace = database.namespace(handle.region)
    where = f"{handle.region}: {namespace}"
    with connected(handle, OutageError) as api, establishing(where):
        pods, version = list_pods(api, namespace, "")
        members = select_database_pods(api, database, pods)
    if not members:
        raise OutageError(
            "no matching pod", where=where, expected=f"pods of Service {database.service_in(handle.region)}"
        )
    return TargetPods(
        handle=handle,
        namespace=namespace,
        selector="",
        pods=tuple(sorted(members, key=lambda pod: pod["metadata"]["name"])[:limit]),
        resource_version=version,
        listed_at=time.monotonic(),
        database=database,
    )


def require_recreation(targets: Iterable[TargetPods], *, scale_down: bool = False) -> list[Established]:
    """Raise OutageError unless the database pods would be recreated unchanged and with their data.

    Return the confirmed preconditions.
    """
    established = []
    for target in targets:
        with connected(target.handle, OutageError) as api, establishing(f"{target.handle.region}: {target.namespace}"):
            established += recreation.require_recreation(api, target.database, target.pods, scale_down=scale_down)
    return established


def require_secrets(fleet: Fleet, targets: Iterable[TargetPods]) -> list[Established]:
    """Raise OutageError unless the database pods could start with the Secrets as they are now.

    Return the confirmed preconditions.
    """
    established: list[Established] = []
    ca_file = fleet.database.ca_file if fleet.database else None
    for target in targets:
        with connected(target.handle, OutageError) as api, establishing(f"{target.handle.region}: {target.namespace}"):
            established += mounted_secrets.require_secrets(api, target.database, target.pods, ca_file)
    return established


def require_rest(fleet: Fleet, *, lost: Collection[str] = ()) -> list[Established]:
    """Raise OutageError if a rollout, scale-down, drain or eviction may stop a database pod.

    The regions in `lost` are not checked. Return the confirmed preconditions.
    """
    established = []
    for handle in fleet.clusters:
        if handle.region not in lost:
            members = find_database_pods(handle, database_of(fleet.plan))
            with connected(handle, OutageError) as api, establishing(f"{handle.region}: {members.namespace}"):
                established.append(recreation.require_rest(api, members.database, members.pods))
    return established


def require_stateless_recreation(handle: ClusterHandle, pods: Iterable[KubeObject]) -> list[Established]:
    """Raise OutageError unless the stateless pods would be recreated unchanged; return the confirmed preconditions."""
    with connected(handle, OutageError) as api, establishing(handle.region):
        return recreation.require_stateless_recreation(api, pods)


def delete_pods(handle: ClusterHandle, pods: Sequence[KubeObject], *, grace: int | None = None) -> None:
    """Delete the pods with a grace period of `grace` seconds, by default their own. Raises `OutageError`.

    A successor that has taken a pod's name is left alone.
    """
    with connected(handle, OutageError) as api:
        for pod in pods:
            metadata = pod["metadata"]
            path = f"{pods_path(metadata['namespace'])}/{metadata['name']}"
            api.delete(path, grace_seconds=grace, uid=metadata["uid"])


def delete_targets(targets: TargetPods, *, grace: int | None = None) -> None:
    """Delete the target pods with a grace period of `grace` seconds, by default their own. Raises `OutageError`."""
    delete_pods(targets.handle, targets.pods, grace=grace)


def wait_for_termination(targets: Sequence[TargetPods]) -> tuple[PodTermination, ...]:
    """Wait until all pods are removed and return their termination status.

    Raises:
        OutageError: a pod still exists `DELETION_MARGIN` after its grace period.
    """
    # The threads only watch, so an interrupted caller can heal at once without racing against them.
    pool = ThreadPoolExecutor(max_workers=max(1, len(targets)))
    try:
        return tuple(end for ends in pool.map(_watch_termination, targets) for end in ends)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _watch_termination(targets: TargetPods) -> list[PodTermination]:
    namespace, selector, version = targets.namespace, targets.selector, targets.resource_version
    pending = {pod["metadata"]["uid"]: pod for pod in targets.pods}
    longest = max(map(_grace_period, targets.pods), default=0.0)
    deadline = targets.listed_at + longest + DELETION_MARGIN.total_seconds()
    terminations: list[PodTermination] = []
    with connected(targets.handle, OutageError) as api:
        while pending:
            remaining = timedelta(seconds=deadline - time.monotonic())
            if remaining <= timedelta():
                raise OutageError(
                    "pods are stuck terminating",
                    where=f"{api.region}: {namespace}",
                    expected=f"removal within {DELETION_MARGIN.total_seconds():g} s after {longest:g} s of grace",
                    observed=", ".join(str(pod["metadata"]["name"]) for pod in pending.values()),
                    cause="their node is unreachable",
                )
            with suppress_status(HTTPStatus.GONE):
                for kind, pod in api.watch(
                    pods_path(namespace), since=version, within=remaining, labelSelector=selector
                ):
                    if (uid := pod["metadata"]["uid"]) in pending:
                        pending[uid] = pod
                        if kind == "DELETED" or _awaits_finalizer(pod):
                            terminations.append(
                                _termination(targets, pending.pop(uid), time.monotonic() - targets.listed_at)
                            )
                    if not pending:
                        return terminations
            existing, version = list_pods(api, namespace, selector)  # the watch expired and may have missed deletions
            for uid in pending.keys() - {pod["metadata"]["uid"] for pod in existing if not _awaits_finalizer(pod)}:
                terminations.append(_termination(targets, pending.pop(uid), None))
    return terminations


def _termination(targets: TargetPods, pod: KubeObject, seconds: float | None) -> PodTermination:
    """Return how a deleted pod ended, with the exit code in the last status of its database container."""
    region, name = targets.handle.region, targets.container(pod)
    states = {status["name"]: status for status in pod.get("status", {}).get("containerStatuses") or ()}
    terminated = states.get(name, {}).get("state", {}).get("terminated") or {}
    return PodTermination(region, pod["metadata"]["name"], seconds, terminated.get("exitCode"), _grace_period(pod))


def _awaits_finalizer(pod: KubeObject) -> bool:
    """Return whether a deleted pod has stopped and has a finalizer, which a paused operator does not remove."""
    metadata = pod["metadata"]
    return bool(has_stopped(pod) and metadata.get("deletionTimestamp") and metadata.get("finalizers"))


def _grace_period(pod: KubeObject) -> float:
    return float(pod["spec"].get("terminationGracePeriodSeconds", DEFAULT_GRACE_S))


def require_shells(targets: Iterable[TargetPods]) -> None:
    """Raise OutageError if a target pod cannot be killed by exec, because it has no shell or uses hostPID."""
    for target in targets:
        for pod in target.pods:
            with _shell(target.handle, pod, target.container(pod)):
                pass


def kill_all(targets: Iterable[TargetPods]) -> None:
    """Kill the database container of every pod at once. The kubelets restart them.

    Raises:
        OutageError: a pod has no shell or uses hostPID, and nothing is killed; or a container did not die.
    """
    pods = [(target.handle, pod, target.container(pod)) for target in targets for pod in target.pods]
    with ExitStack() as stack:
        shells = [stack.enter_context(_shell(*container)) for container in pods]
        for shell in shells:
            shell.write(b"go\n", deadline_in(EXEC_TIMEOUT))
        deadline = deadline_in(EXEC_TIMEOUT)
        for shell, container in zip(shells, pods, strict=True):
            _confirm_death(shell, deadline, *container)


def kill_restarted(targets: Sequence[TargetPods]) -> None:
    """Kill the containers that a kubelet restarted between `kill_all` and the deletion of their pods.

    A new PID 1 has no handler for SIGTERM yet, so it would miss that signal and serve for its whole grace period.
    Errors are ignored: a pod that is only slow to be removed has no container left to enter.
    """

    def remaining() -> list[tuple[TargetPods, KubeObject]]:
        return [(target, pod) for target in targets for pod in _not_stopped(target)]

    with ignore_errors("looking for restarted containers", OutageError):
        for target, pod in poll(remaining, until=lambda pods: not pods, within=STOP_TIMEOUT, wait=1):
            with (
                ignore_errors("killing a restarted container", OutageError),
                _shell(target.handle, pod, target.container(pod)) as shell,
            ):
                if pod in _not_stopped(target):  # otherwise the shell may be in its successor
                    shell.write(b"go\n", deadline_in(EXEC_TIMEOUT))
                    shell.wait(deadline_in(EXEC_TIMEOUT))


def _not_stopped(targets: TargetPods) -> list[KubeObject]:
    with connected(targets.handle, OutageError) as api:
        existing, _ = list_pods(api, targets.namespace, targets.selector)
    uids = {pod["metadata"]["uid"] for pod in existing if not has_stopped(pod)}
    return [pod for pod in targets.pods if pod["metadata"]["uid"] in uids]


def _confirm_death(shell: ExecStream, deadline: float, handle: ClusterHandle, pod: KubeObject, container: str) -> None:
    """Raise OutageError unless the kill ended the container, which would otherwise shut down gracefully on SIGTERM.

    The shell's exit code is checked first, because the pod's status shows the kill only after the container restarts.
    """
    try:
        result = shell.wait(deadline)
        code, output = result.exit_code, " ".join(result.stderr.decode("utf-8", "replace").split())
    except ProbeError as error:  # the stream may end with its container, without a status
        code, output = None, str(error)
    if code == KILLED or (code != REFUSED and _has_died(handle, pod, container)):
        return
    raise OutageError(
        f"container {container} survived the kill: {output or 'no output'}",
        where=f"{handle.region}: pod {pod['metadata']['name']} in namespace {pod['metadata']['namespace']}",
        cause="AppArmor or a missing capability denies the signals, or PID 1 is a supervisor",
    )


def _has_died(handle: ClusterHandle, pod: KubeObject, container: str) -> bool:
    """Return whether the container has terminated or restarted since `pod` was read, polling up to `EXEC_TIMEOUT`."""

    def status(of: KubeObject) -> KubeObject:
        return next(
            (status for status in of.get("status", {}).get("containerStatuses", ()) if status["name"] == container), {}
        )

    def died() -> bool:
        now = status(api.get(f"{pods_path(pod['metadata']['namespace'])}/{pod['metadata']['name']}"))
        stopped = bool(now.get("state")) and "running" not in now["state"]
        return stopped or now.get("restartCount", 0) > status(pod).get("restartCount", 0)

    with connected(handle, OutageError) as api:
        return poll(died, within=EXEC_TIMEOUT)


@contextmanager
def _shell(handle: ClusterHandle, pod: KubeObject, container: str) -> Iterator[ExecStream]:
    """Yield a shell in a container that kills all its processes once it is sent a line. Raises OutageError."""
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    where = f"{handle.region}: pod {name} in namespace {namespace}"
    if pod["spec"].get("hostPID"):
        raise OutageError(
            "killing the database pod's processes would also kill those of its node",
            where=where,
            expected="a separate PID namespace",
            observed="hostPID: true",
        )
    with (
        connected(handle, OutageError) as api,
        closing(api.start(namespace, name, ["sh", "-c", SCRIPT], container=container)) as shell,
    ):
        output = shell.first_line(deadline_in(EXEC_TIMEOUT))
        if output != READY:
            raise OutageError(
                "the processes of a database pod cannot be killed",
                where=where,
                expected=f"a shell (sh) in container {container}, within {EXEC_TIMEOUT.total_seconds():g} s",
                observed=output or "no output",
            )
        yield shell
