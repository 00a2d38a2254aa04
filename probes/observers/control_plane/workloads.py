"""Read the replica counts and versions of CNI DaemonSets and Deployments."""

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
    """Convert a workload. Its version is the image tag of the container named like it, or else of the first."""
    name, spec, status = workload["metadata"]["name"], workload["spec"], workload.get("status") or {}
    if plural == "daemonsets":
        desired, ready = status.get("desiredNumberScheduled", 0), status.get("numberReady", 0)
    else:
        desired, ready = spec.get("replicas", 1), status.get("readyReplicas", 0)
    containers = spec["template"]["spec"]["containers"]
    main = next((item for item in containers if name in (item["name"], _image_name(item["image"]))), containers[0])
    return Component(region, name, None, desired, ready, image_tag(main["image"]))


def _image_name(image: str) -> str:
    return image.rpartition("/")[2].partition("@")[0].partition(":")[0]
