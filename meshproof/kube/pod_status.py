"""Say why a pod or a node is not Ready, from its conditions, container states and events.

Source of the reasons: https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/ and the kubelet's events.
"""

import re
import textwrap
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.kube.objects import KubeObject, is_ready
from meshproof.kube.redaction import redact_log
from meshproof.logs import ignore_errors
from meshproof.model.availability import MISSING_SECRET, Problem, State

MAX_MESSAGE = 1024
"""The most characters kept of a message: the limit of an Event's note. A nested error has its reason at the end."""

CLOCK_TOLERANCE = timedelta(minutes=2)
"""The allowed skew between runner, control plane and kubelet clocks. Probes also fail before a pod is unready."""

_EPOCH = "1970-01-01T00:00:00Z"
_PREAMBLE = re.compile(r'^(\(combined from similar events\): )?(Failed to create pod sandbox: .*? sandbox "\w+": )?')
"""What precedes the CNI's error in an event, and would fill a line of the summary."""

_WAITING = {
    "ErrImagePull": State.IMAGE_NOT_PULLED,
    "ImagePullBackOff": State.IMAGE_NOT_PULLED,
    "InvalidImageName": State.IMAGE_NOT_PULLED,
    "ErrImageNeverPull": State.IMAGE_NOT_PULLED,
    "ImageInspectError": State.IMAGE_NOT_PULLED,
    "RegistryUnavailable": State.IMAGE_NOT_PULLED,
    "CreateContainerConfigError": State.CANNOT_START,
    "CreateContainerError": State.CANNOT_START,
    "RunContainerError": State.CANNOT_START,
}
_EXITS = {"OOMKilled": State.OUT_OF_MEMORY, "StartError": State.CANNOT_START, "ContainerCannotRun": State.CANNOT_START}
_SETUP_EVENTS = {
    "FailedMount": State.VOLUME_MISSING,
    "FailedAttachVolume": State.VOLUME_MISSING,
    "FailedMapVolume": State.VOLUME_MISSING,
    "FailedCreatePodSandBox": State.NO_SANDBOX,
    "NetworkNotReady": State.NO_SANDBOX,
}


def warning_events(cluster: Cluster, namespace: str) -> list[KubeObject]:
    """Return the Warning events of a namespace; [] if they cannot be listed, since they only add detail."""
    with ignore_errors(f"listing the events of {namespace} in {cluster.region}", ApiError):
        return cluster.items(f"/api/v1/namespaces/{namespace}/events", fieldSelector="type=Warning")
    return []


def node_problem(node: KubeObject) -> Problem | None:
    """Return why a Node is not Ready; None if it is."""
    if is_ready(node):
        return None
    ready = _condition(node, "Ready")
    return replace(problem_of(State.NODE_NOT_READY, ready), since=ready.get("lastTransitionTime") or "")


def pod_problem(pod: KubeObject, events: Sequence[KubeObject] = ()) -> Problem | None:
    """Return why a Pod is not Ready; None if it is.

    Only `events` show a missing volume or sandbox. Without them, such a pod is `State.STARTING`.
    """
    if is_ready(pod):
        return None
    problem = _placement_problem(pod) or _container_problem(pod) or _waiting_problem(pod, events)
    return replace(problem, since=_unready_since(pod))


def workload_problem(workload: KubeObject, events: Sequence[KubeObject]) -> Problem:
    """Return why a Deployment, DaemonSet or StatefulSet has no pods.

    If it was scaled to zero, the problem has no `since`, because Kubernetes does not record that time.
    """
    if workload["spec"].get("replicas") == 0:
        return Problem(State.ZERO_REPLICAS)
    if failure := _condition(workload, "ReplicaFailure") or last_event(workload, events, ["FailedCreate"]):
        since = failure.get("lastTransitionTime") or failure.get("firstTimestamp")
        return replace(problem_of(State.NO_PODS, failure), since=since or "")
    selects_no_node = (workload.get("status") or {}).get("desiredNumberScheduled") == 0
    return Problem(State.NO_NODES if selects_no_node else State.NO_PODS)


def problem_of(state: State, source: KubeObject) -> Problem:
    """Build a `Problem` from `state` and the reason and redacted message of a condition, container state or event."""
    text = _PREAMBLE.sub("", source.get("message") or "")
    message = textwrap.shorten(redact_log(text), MAX_MESSAGE, placeholder=" ...")
    return Problem(state, source.get("reason") or "", message.rstrip(":"))


def last_event(item: KubeObject, events: Sequence[KubeObject], reasons: Collection[str]) -> KubeObject:
    """Return an object's latest event with one of the `reasons` since it became unready; {} if there is none.

    Events are matched by UID, which excludes those of an earlier object with the same name.
    """
    own = [event for event in events if event["involvedObject"].get("uid") == item["metadata"].get("uid")]
    earliest = datetime.fromisoformat(_unready_since(item) or _EPOCH) - CLOCK_TOLERANCE
    latest = datetime.now(UTC) + CLOCK_TOLERANCE
    current = [event for event in own if event.get("reason") in reasons and earliest <= last_seen(event) <= latest]
    return max(current, key=last_seen, default={})


def last_seen(event: KubeObject) -> datetime:
    """Return when an event last occurred; 1970 if it does not say."""
    repeated = (event.get("series") or {}).get("lastObservedTime")
    try:
        return datetime.fromisoformat(repeated or event.get("lastTimestamp") or event.get("eventTime") or _EPOCH)
    except ValueError:  # RFC 3339 has years that Python lacks
        return datetime.fromisoformat(_EPOCH)


def _names_other_secret(event: KubeObject, pod: KubeObject) -> bool:
    """Return whether an event is about a missing Secret that the pod does not mount.

    Such an event cannot come from the kubelet.
    """
    match = MISSING_SECRET.search(event.get("message") or "")
    if match is None:
        return False
    volumes = pod["spec"].get("volumes") or ()
    mounted = {volume["secret"].get("secretName") for volume in volumes if "secret" in volume}
    sources = (source for volume in volumes for source in volume.get("projected", {}).get("sources") or ())
    mounted |= {source["secret"].get("name") for source in sources if "secret" in source}
    return match["secret"] not in mounted


def _unready_since(pod: KubeObject) -> str:
    return _condition(pod, "Ready").get("lastTransitionTime") or pod["metadata"].get("creationTimestamp") or ""


def _placement_problem(pod: KubeObject) -> Problem | None:
    status, scheduled = pod.get("status") or {}, _condition(pod, "PodScheduled")
    if status.get("phase") == "Failed" and status.get("reason"):
        return problem_of(State.REJECTED, status)
    if pod["metadata"].get("deletionTimestamp"):
        return Problem(State.TERMINATING)
    if scheduled.get("status") == "False":
        return problem_of(State.UNSCHEDULABLE, scheduled)
    return None


def _container_problem(pod: KubeObject) -> Problem | None:
    containers = [*_statuses(pod, "initContainerStatuses"), *_statuses(pod, "containerStatuses")]
    problems = filter(
        None, (_failure(container, _unready_since(pod)) for container in containers if not container.get("ready"))
    )
    # One container can crash because another one never started.
    return min(problems, key=lambda problem: problem.state.may_follow_from_network, default=None)


def _failure(container: KubeObject, unready_since: str) -> Problem | None:
    state = container.get("state") or {}
    waiting = state.get("waiting") or {}
    if waiting.get("reason") in _WAITING:
        return problem_of(_WAITING[waiting["reason"]], waiting)
    if terminated := state.get("terminated"):
        return _exit_problem(container, terminated)
    last = (container.get("lastState") or {}).get("terminated") or {}
    if waiting.get("reason") == "CrashLoopBackOff":
        return _exit_problem(container, last) if last else problem_of(State.CRASHING, waiting)
    is_between_crashes = container.get("restartCount", 0) > 1 and (last.get("finishedAt") or "") > unready_since
    return _exit_problem(container, last) if is_between_crashes else None


def _exit_problem(container: KubeObject, terminated: KubeObject) -> Problem:
    state = _EXITS.get(terminated.get("reason") or "", State.CRASHING)
    if state is State.CANNOT_START:
        return problem_of(state, terminated)
    # The message of any other exit can be the end of the container's log, which a run may not read.
    message = f"container {container['name']} exited with code {terminated.get('exitCode')}"
    message += f"; restarts: {container.get('restartCount', 0)}"
    reason = terminated.get("reason") or ""
    return Problem(state, reason, message, container=container["name"], exit_code=terminated.get("exitCode"))


def _waiting_problem(pod: KubeObject, events: Sequence[KubeObject]) -> Problem:
    """Return why a pod without a failed container is not Ready, such as a running init container."""
    if any(map(_is_running, _statuses(pod, "containerStatuses"))):
        return problem_of(State.NOT_READY, last_event(pod, events, ["Unhealthy"]) or _condition(pod, "Ready"))
    if any(map(_is_running, _statuses(pod, "initContainerStatuses"))):
        return problem_of(State.INITIALIZING, _condition(pod, "Initialized"))
    has_sandbox = _condition(pod, "PodReadyToStartContainers").get("status") == "True"
    event = last_event(pod, [event for event in events if not _names_other_secret(event, pod)], _SETUP_EVENTS)
    if event and not has_sandbox:
        return problem_of(_SETUP_EVENTS[event["reason"]], event)
    waiting = ((status.get("state") or {}).get("waiting") for status in _statuses(pod, "containerStatuses"))
    return problem_of(State.STARTING, next(filter(None, waiting), {}))


def _is_running(container: KubeObject) -> bool:
    return "running" in (container.get("state") or {})


def _statuses(pod: KubeObject, key: str) -> list[KubeObject]:
    return (pod.get("status") or {}).get(key) or []


def _condition(item: KubeObject, kind: str) -> KubeObject:
    conditions = (item.get("status") or {}).get("conditions") or ()
    return next((condition for condition in conditions if condition["type"] == kind), {})
