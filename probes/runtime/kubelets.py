"""Find out once that an API server cannot reach a kubelet, so that no further request waits for it."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from datetime import timedelta
from functools import partial
from http import HTTPStatus

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import DeadlineExceeded, KubeletUnreachable, ProbeError, RequestError
from meshproof.kube.objects import is_ready
from meshproof.logs import ignore_errors
from meshproof.model.subjects import NodeRef
from meshproof.model.verdict import GapReason
from meshproof.polling import poll
from meshproof.probes.runtime.probe_pods import ProbePod

GRACE_PERIOD = timedelta(seconds=2)
"""How long the first command in a pod may take before its kubelet is examined. It is still waited for meanwhile."""

_NEXT_CHECK = (
    "check that the kubelet's port, TCP 10250 by default, is open to the API server; "
    "if the node is only slow, raise probes.request_timeout"
)


@contextmanager
def watching_kubelet(cluster: Cluster, pod: ProbePod) -> Iterator[None]:
    """Wrap the first command in a pod; if it fails or is slow, test whether the pod's kubelet is reachable.

    Raises:
        KubeletUnreachable: in place of the command's error. It is also stored in `cluster.unreachable_kubelets`.
    """
    has_succeeded, has_ended = threading.Event(), threading.Event()

    def examine() -> None:
        has_ended.wait(GRACE_PERIOD.total_seconds())
        if has_succeeded.is_set() or pod.node in cluster.unreachable_kubelets:
            return
        with ignore_errors(f"examining the kubelet of {pod.node}", ProbeError):
            if (error := _unreachable(cluster, pod)) and not has_succeeded.is_set():
                cluster.unreachable_kubelets[pod.node] = error
                cluster.abort_streams(pod.name)

    examiner = threading.Thread(target=examine, name="kubelet", daemon=True)
    examiner.start()
    try:
        yield
        has_succeeded.set()
        cluster.unreachable_kubelets.pop(pod.node, None)
    except RequestError as failure:
        has_ended.set()
        examiner.join()
        if known := cluster.unreachable_kubelets.get(pod.node):
            raise copy(known) from failure
        raise
    finally:
        has_succeeded.set()
        has_ended.set()


def suspect_kubelet(cluster: Cluster, pod: ProbePod) -> KubeletUnreachable | None:
    """Try a command in a pod for at most `GRACE_PERIOD`; return an error if its kubelet seems unreachable."""
    return _ping_error(cluster, pod, min(cluster.policy.timeout, GRACE_PERIOD))


def _unreachable(cluster: Cluster, pod: ProbePod) -> KubeletUnreachable | None:
    """Return an error if no command runs in a Ready pod although the API server answers, or None. Raises ApiError."""
    error = _ping_error(cluster, pod, cluster.policy.timeout)
    if not error or not is_ready(cluster.get(f"/api/v1/namespaces/{pod.namespace}/pods/{pod.name}")):
        return None
    return error if suspect_kubelet(cluster, pod) else None  # the API server itself may have been away until now


def _ping_error(cluster: Cluster, pod: ProbePod, within: timedelta) -> KubeletUnreachable | None:
    if not (detail := _ping_failure(cluster, pod, within)):
        return None
    reason = f"the API server cannot run a command through the kubelet of {NodeRef(pod.region, pod.node)} ({detail})"
    return KubeletUnreachable(reason, _NEXT_CHECK, GapReason.UNOBSERVED)


def _ping_failure(cluster: Cluster, pod: ProbePod, within: timedelta) -> str:
    """Return why a test command fails in a pod; "" if it runs, or if the error says nothing about the kubelet."""
    ping = partial(cluster.ping_kubelet, pod.namespace, pod.name, ["python3", "-V"], within=within)
    try:
        # A slow kubelet gets all the time, and one that refuses connections enough of it to restart.
        poll(ping, until=lambda _: True, within=within / 3, wait=1, transient=_may_be_restart)
    except DeadlineExceeded:
        return "no answer"
    except RequestError as error:
        return str(error) if _may_be_restart(error) else ""
    return ""


def _may_be_restart(error: BaseException) -> bool:
    """Return whether an error may come from a restart: it is transient, and neither a denial nor throttling."""
    return isinstance(error, RequestError) and error.transient and error.status != HTTPStatus.TOO_MANY_REQUESTS
