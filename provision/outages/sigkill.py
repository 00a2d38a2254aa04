"""Crash database pods simultaneously by sending SIGKILL from inside their containers.

Deleting a pod sends SIGTERM first. Since Kubernetes 1.22, even a force-deleted pod keeps the grace period of its spec
(kubernetes#120449). CockroachDB would transfer its leases in that time, and failover would go untested.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import timedelta

from analysis.core.fleet import ClusterHandle
from kube.cluster import KubeObject
from kube.errors import ProbeError
from kube.exec import ExecStream, deadline_in
from provision.connection import connected
from provision.outages import OutageError
from provision.outages.pods import TargetPods

EXEC_TIMEOUT = timedelta(seconds=10)
"""Applies separately to starting a shell and to running the script."""

READY = "ready"

SCRIPT = f"echo {READY}; read -r go || exit; kill -s KILL -- -1; kill -s ABRT 1"
"""Kills every process in the container, unless the stream is closed first because the outage was aborted.

Within its PID namespace, PID 1 receives only signals that it handles, so not SIGKILL. The Go runtime handles SIGABRT by
exiting immediately.
"""


def kill_all(targets: Iterable[TargetPods]) -> None:
    """Kill the database container of every pod at once. The kubelets restart them.

    Raises:
        OutageError: a pod has no shell or uses hostPID; nothing is killed.
    """
    with ExitStack() as stack:
        shells = [
            stack.enter_context(_shell(each.handle, pod, each.container(pod))) for each in targets for pod in each.pods
        ]
        for shell in shells:
            shell.write(b"go\n", deadline_in(EXEC_TIMEOUT))
        for shell in shells:
            with suppress(ProbeError):  # the stream may end with its container, without a status
                shell.wait(deadline_in(EXEC_TIMEOUT))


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
        closing(api.start(namespace, name, ["sh", "-c", SCRIPT], within=EXEC_TIMEOUT, container=container)) as shell,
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
