"""Processes of pods killed where they run, in all of them at once, so that none can hand anything over.

To delete a pod does not do that. Its containers are told to end first. Since Kubernetes 1.22 even those of a pod that
is deleted by force (grace period 0) keep all the time that its spec gives them, while the API no longer knows the pod
(kubernetes#120449). CockroachDB gives its leases away in that time, and nobody notices that it is gone.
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
from provision.outages.pods import Doomed

WITHIN = timedelta(seconds=10)
"""How long it may take until a shell is there, and until it has done its work."""

READY = "ready"

SCRIPT = f"echo {READY}; read -r go; kill -s KILL -- -1; kill -s ABRT 1"
"""Kills all processes of the container but this shell and process 1. In there, that one is safe from SIGKILL and gets
only signals that it handles. Go handles SIGABRT by ending on the spot, and whatever is left ends with process 1."""


def kill_all(doomed: Iterable[Doomed]) -> None:
    """Kill what runs in the first container of each pod, in all of them within moments; kubelets will start it anew.

    Raises:
        OutageError: one of them has no shell that could do it; then nothing is killed.
    """
    with ExitStack() as stack:
        shells = [stack.enter_context(_shell(each.handle, pod)) for each in doomed for pod in each.pods]
        for shell in shells:
            shell.write(b"go\n", deadline_in(WITHIN))
        for shell in shells:
            with suppress(ProbeError):  # the stream may end with its container, without a status
                shell.wait(deadline_in(WITHIN))


@contextmanager
def _shell(handle: ClusterHandle, pod: KubeObject) -> Iterator[ExecStream]:
    """A shell in the pod that kills as soon as it is told anything. Raises OutageError."""
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    where = f"{handle.region}: pod {name} in namespace {namespace}"
    if pod["spec"].get("hostPID"):
        raise OutageError(
            "the processes of a database pod cannot be killed by themselves",
            where=where,
            expected="processes of its own",
            observed="it shares those of its node (hostPID)",
        )
    container = pod["spec"]["containers"][0]["name"]
    with (
        connected(handle, OutageError) as api,
        closing(api.start(namespace, name, ["sh", "-c", SCRIPT], within=WITHIN, container=container)) as shell,
    ):
        said = shell.first_line(deadline_in(WITHIN))
        if said != READY:
            raise OutageError(
                "the processes of a database pod cannot be killed",
                where=where,
                expected=f"a shell (sh) in container {container}, within {WITHIN.total_seconds():g} s",
                observed=said or "no answer",
            )
        yield shell
