"""Jobs that end an outage without the runner, and that Kubernetes deletes when they finish."""

import secrets
from datetime import timedelta

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import AdmissionError
from meshproof.kube.labels import OUTAGE
from meshproof.kube.pods import dry_run_pod, pull_failure, with_settings
from meshproof.model.fleet import Fleet
from meshproof.polling import poll
from meshproof.provision.outages import OutageError

LABEL = OUTAGE
START_TIMEOUT = timedelta(minutes=2)
"""How long a Job's pods may take to start, including the image pull."""


def unique_name(purpose: str) -> str:
    """Return a name for one outage's objects, so that those of an earlier outage cannot interfere."""
    return f"meshproof-{purpose}-{secrets.token_hex(4)}"


def jobs_path(namespace: str) -> str:
    """Return the API path of a namespace's Jobs."""
    return f"/apis/batch/v1/namespaces/{namespace}/jobs"


def pod_template(fleet: Fleet, name: str, **spec: object) -> KubeObject:
    """Return a template for Linux pods that `outage_pods` finds, with the settings of the `probes` section."""
    template = {"metadata": {"labels": {LABEL: name}}, "spec": {"nodeSelector": {"kubernetes.io/os": "linux"}, **spec}}
    return with_settings(template, fleet.pod_settings)


def create_job(api: Cluster, namespace: str, name: str, template: KubeObject, **spec: object) -> None:
    """Create a Job that is deleted, with all that it owns, as soon as it finishes.

    Raises:
        OutageError: admission would refuse its pods, which the Job controller reports only as an event.
        ApiError: a request failed.
    """
    try:
        dry_run_pod(api, namespace, template)
    except AdmissionError as error:
        raise OutageError(f"the outage was not injected: {error}", where=api.region) from None
    metadata = {"name": name, "labels": template["metadata"]["labels"]}
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": metadata,
        "spec": {"ttlSecondsAfterFinished": 0, "template": template, **spec},
    }
    api.create(jobs_path(namespace), job)


def find_job(api: Cluster, namespace: str, name: str) -> KubeObject:
    """Return the Job; {} if there is none. Raises ApiError."""
    return next(iter(api.items(jobs_path(namespace), labelSelector=f"{LABEL}={name}")), {})


def delete_job(api: Cluster, namespace: str, name: str) -> None:
    """Delete an outage's Job and all that it owns, if a Job has the outage label `name`. Raises ApiError."""
    if find_job(api, namespace, name):
        api.delete(f"{jobs_path(namespace)}/{name}")


def outage_pods(api: Cluster, namespace: str, name: str) -> list[KubeObject]:
    """Return the pods in a namespace whose outage label has the value `name`. Raises ApiError."""
    return api.items(f"/api/v1/namespaces/{namespace}/pods", labelSelector=f"{LABEL}={name}")


def is_running(pod: KubeObject) -> bool:
    """Return whether a pod has a running container and is not being deleted."""
    statuses = pod["status"].get("containerStatuses", ())
    return any("running" in status["state"] for status in statuses) and not pod["metadata"].get("deletionTimestamp")


def wait_for_pods(
    api: Cluster, namespace: str, name: str, count: int, *, remedy: str, image_key: str = "probes.image"
) -> list[KubeObject]:
    """Wait until `count` pods with the outage label `name` run, and return them.

    `image_key` is the key of the environment file that sets their image, for error messages.

    Raises:
        OutageError: a container or an image pull failed, or they did not start within `START_TIMEOUT`.
    """

    def failure(pod: KubeObject) -> str:
        return _failure(pod) or pull_failure(pod, image_key)

    pods = poll(
        lambda: outage_pods(api, namespace, name),
        until=lambda current: sum(map(is_running, current)) >= count or any(map(failure, current)),
        within=START_TIMEOUT,
        wait=0.5,
    )
    if (running := sum(map(is_running, pods))) < count:
        reasons = {failure(pod) or _waiting_for(pod) for pod in pods if not is_running(pod)}
        raise OutageError(
            f"{running} of {count} pods of {name} started, so the outage was not injected",
            where=f"{api.region}: namespace {namespace}",
            observed="; ".join(sorted(reasons)) or f"pods were not created; see kubectl -n {namespace} events",
            remedy="" if any(map(pull_failure, pods)) else remedy,
        )
    return pods


def _statuses(pod: KubeObject) -> list[KubeObject]:
    return [*pod["status"].get("initContainerStatuses", ()), *pod["status"].get("containerStatuses", ())]


def _failure(pod: KubeObject) -> str:
    """Return the last line of the termination message, or the exit code, of a pod's failed container; or ""."""
    for status in _statuses(pod):
        terminated = status["state"].get("terminated") or status.get("lastState", {}).get("terminated") or {}
        if terminated.get("exitCode"):
            return (
                str(terminated.get("message", "")).strip().rpartition("\n")[2] or f"exit code {terminated['exitCode']}"
            )
    return ""


def _waiting_for(pod: KubeObject) -> str:
    reasons = (status["state"].get("waiting", {}).get("reason") for status in _statuses(pod))
    return next(filter(None, reasons), "not scheduled")
