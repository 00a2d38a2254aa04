"""Read the replica counts and versions of CNI DaemonSets and Deployments."""

from dataclasses import replace
from http import HTTPStatus

from meshproof.analysis.parsers.images import image_tag
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.model.facts import Component


def observe_workload(cluster: Cluster, namespace: str, plural: str, name: str) -> Component:
    """Read a DaemonSet or Deployment; a missing one is unhealthy with zero replicas. Raises ApiError."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return read_workload(
            cluster.region, plural, cluster.get(f"/apis/apps/v1/namespaces/{namespace}/{plural}/{name}")
        )
    return Component(cluster.region, name, False, 0, 0, message=f"{plural[:-1]} {namespace}/{name} not found")


def read_workload(region: str, plural: str, workload: KubeObject) -> Component:
    """Return the desired and ready replicas and the version (image tag) of a DaemonSet or Deployment object.

    The version is that of the container or image named like the workload, or else of the first container.
    """
    name, spec, status = workload["metadata"]["name"], workload["spec"], workload.get("status") or {}
    if plural == "daemonsets":
        desired, ready = status.get("desiredNumberScheduled", 0), status.get("numberReady", 0)
    else:
        desired, ready = spec.get("replicas", 1), status.get("readyReplicas", 0)
    containers = spec["template"]["spec"]["containers"]
    main = next((item for item in containers if name in (item["name"], _image_name(item["image"]))), containers[0])
    component = Component(region, name, None, desired, ready, image_tag(main["image"]))
    # A Deployment keeps its old pods until the new ones are Ready, so a stuck rollout lacks no replica.
    if desired <= ready < status.get("replicas", 0):
        message = f"{ready} of {status['replicas']} pods ready: a rollout is incomplete"
        return replace(component, healthy=False, message=message)
    return component


def _image_name(image: str) -> str:
    return image.rpartition("/")[2].partition("@")[0].partition(":")[0]
