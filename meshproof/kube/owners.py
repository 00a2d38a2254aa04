"""The owner of a run's pods in one namespace: it lets a drain evict them, and Kubernetes delete them when they expire.

`kubectl drain` refuses a pod without a controller reference, and a Job is the only workload that expires. The Job
controller would release or delete pods that it did not ask for, though. So a Job without pods owns a PodTemplate, on
which no controller acts, and the pods refer to that. Nothing recreates an evicted pod, and no label is added to it.
"""

import hashlib
from datetime import timedelta
from http import HTTPStatus

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.kube.labels import RUN

OWNER_KIND = "PodTemplate"


def jobs_path(namespace: str) -> str:
    """Return the API path of a namespace's Jobs."""
    return f"/apis/batch/v1/namespaces/{namespace}/jobs"


def owner_job(pod: KubeObject, run: str, ttl: timedelta) -> KubeObject:
    """Build a Job that starts no pod and expires after `ttl`, so that the run's pods that it owns are deleted too.

    Its template is a copy of `pod`, so that admission policies accept it.
    """
    labels = pod["metadata"]["labels"] | {RUN: run}
    template = {"metadata": {"labels": labels, "annotations": pod["metadata"]["annotations"]}, "spec": pod["spec"]}
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": _job_name(run), "labels": labels},
        "spec": {
            "parallelism": 0,
            "activeDeadlineSeconds": int(ttl.total_seconds()),
            "ttlSecondsAfterFinished": 0,
            "template": template,
        },
    }


def ensure_owner(cluster: Cluster, pod: KubeObject, run: str, ttl: timedelta) -> KubeObject:
    """Return the ownerReference for a run's Pod, creating the owning Job and PodTemplate if needed. Raises ApiError."""
    namespace, planned = pod["metadata"]["namespace"], owner_job(pod, run, ttl)
    job = _ensure(cluster, jobs_path(namespace), planned)
    metadata = {
        "name": f"{job['name']}-{job['uid'][:8]}",  # that of a deleted Job may not have been collected yet
        "labels": planned["metadata"]["labels"],
        "ownerReferences": [job],
    }
    owner = {"apiVersion": "v1", "kind": OWNER_KIND, "metadata": metadata, "template": planned["spec"]["template"]}
    return _ensure(cluster, f"/api/v1/namespaces/{namespace}/podtemplates", owner) | {"controller": True}


def delete_owner(cluster: Cluster, namespace: str, run: str) -> None:
    """Delete the Job that owns a run's pods in a namespace, if any, and with it those pods. Raises ApiError."""
    with suppress_status(HTTPStatus.FORBIDDEN):  # the run could not have created one there either
        cluster.delete(f"{jobs_path(namespace)}/{_job_name(run)}")


def _job_name(run: str) -> str:
    return f"meshproof-run-{hashlib.sha256(run.encode()).hexdigest()[:10]}"


def _ensure(cluster: Cluster, collection: str, manifest: KubeObject) -> KubeObject:
    """Create the object unless it exists, and return an owner reference to it."""
    name = manifest["metadata"]["name"]

    def stored() -> KubeObject:
        with suppress_status(HTTPStatus.NOT_FOUND):
            return cluster.get(f"{collection}/{name}")
        with suppress_status(HTTPStatus.CONFLICT):
            return cluster.create(collection, manifest)
        return cluster.get(f"{collection}/{name}")

    uid = stored()["metadata"]["uid"]
    return {"apiVersion": manifest["apiVersion"], "kind": manifest["kind"], "name": name, "uid": uid}
