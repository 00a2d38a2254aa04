"""Crash database pods simultaneously by sending SIGKILL from inside their containers.

Deleting a pod sends SIGTERM first. Since Kubernetes 1.22, even a force-deleted pod keeps the grace period of its spec
(kubernetes#120449). CockroachDB would transfer its leases in that time, and failover would go untested.
"""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta

from meshproof.kube.cluster import KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.kube.exec import ExecStream, deadline_in
from meshproof.model.fleet import ClusterHandle
from meshproof.polling import poll
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.pods import TargetPods
from meshproof.provision.outages.replicas import pods_path

EXEC_TIMEOUT = timedelta(seconds=10)
"""Applies separately to starting a shell and to running the script."""

READY = "ready"

REFUSED, KILLED = 1, 137
"""The exit codes of `SCRIPT` if its signal is denied, and if the shell dies with its container."""

SCRIPT = f"echo {READY}; read -r go || exit; kill -s KILL -- -1; kill -s ABRT 1 || exit {REFUSED}; read -r end"
"""Kills every process in the container, unless the stream is closed first because the outage was aborted.

Within its PID namespace, PID 1 receives only signals that it handles, so not SIGKILL. The Go runtime handles SIGABRT by
exiting immediately. The shell then blocks, and ends only with its container.
"""


def kill_all(targets: Iterable[TargetPods]) -> None:
    """Kill the database container of every pod at once. The kubelets restart them.

    Raises:
        OutageError: a pod has no shell or uses hostPID, and nothing is killed; or a container did not die.
    """
    pods = [(each.handle, pod, each.container(pod)) for each in targets for pod in each.pods]
    with ExitStack() as stack:
        shells = [stack.enter_context(_shell(*each)) for each in pods]
        for shell in shells:
            shell.write(b"go\n", deadline_in(EXEC_TIMEOUT))
        deadline = deadline_in(EXEC_TIMEOUT)
        for shell, each in zip(shells, pods, strict=True):
            _confirm_death(shell, deadline, *each)


def _confirm_death(shell: ExecStream, deadline: float, handle: ClusterHandle, pod: KubeObject, container: str) -> None:
    """Raise OutageError unless the container died. It would otherwise get SIGTERM next, and drain.

    The shell's exit code is known at once. The pod's status lags, and by then the container has restarted.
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
    """Poll until the kubelet reports that the container has terminated or restarted since `pod` was read."""

    def status(of: KubeObject) -> KubeObject:
        return next(
            (each for each in of.get("status", {}).get("containerStatuses", ()) if each["name"] == container), {}
        )

    def died() -> bool:
        now = status(api.get(f"{pods_path(pod['metadata']['namespace'])}/{pod['metadata']['name']}"))
        stopped = bool(now.get("state")) and "running" not in now["state"]
        return stopped or now.get("restartCount", 0) > status(pod).get("restartCount", 0)

    with connected(handle, OutageError) as api:
        return poll(died, within=EXEC_TIMEOUT)


@contextmanager
def _shell(handle: ClusterHandle, pod: KubeObject, container: str) -> Iterator[ExecStream]:
    """Start `SCRIPT`, which blocks until it reads a line. Raises OutageError."""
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
