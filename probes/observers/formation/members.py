"""List the database's pods with the addresses and mount paths that probes need."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address

from analysis.core.plan import DatabasePlan
from kube.cluster import Cluster, KubeObject
from probes.runtime.deploy import ipv4_of


@dataclass(frozen=True)
class MemberPod:
    """An existing database pod.

    Attributes:
        fqdn: the name that it should advertise.
        address: None until the pod has an IP address.
        mount_paths: the directories to search for private keys.
    """

    region: str
    namespace: str
    name: str
    fqdn: str
    address: IPv4Address | None
    mount_paths: tuple[str, ...]


def list_members(cluster: Cluster, plan: DatabasePlan) -> list[MemberPod]:
    """Return the pods of the database's StatefulSet, except terminating ones. Raises ApiError."""
    namespace = plan.namespace(cluster.region)
    return [
        MemberPod(
            cluster.region,
            namespace,
            pod["metadata"]["name"],
            plan.pod_fqdn(cluster.region, pod["metadata"]["name"]),
            ipv4_of(pod),
            key_search_paths(pod, plan),
        )
        for pod in cluster.items(f"/api/v1/namespaces/{namespace}/pods")
        if is_member(pod, plan, cluster.region) and not pod["metadata"].get("deletionTimestamp")
    ]


def is_member(pod: KubeObject, database: DatabasePlan, region: str) -> bool:
    """Return whether a pod belongs to the database's StatefulSet, by namespace and name."""
    metadata = pod["metadata"]
    ordinal = metadata["name"].removeprefix(f"{database.service}-")
    return bool(metadata["namespace"] == database.namespace(region) and ordinal.isdigit())


def key_search_paths(pod: KubeObject, plan: DatabasePlan) -> tuple[str, ...]:
    """Return the planned certificate directory and all mount paths except those of PersistentVolumeClaims."""
    claimed = {volume["name"] for volume in pod["spec"].get("volumes") or [] if "persistentVolumeClaim" in volume}
    mounts = (mount for container in pod["spec"]["containers"] for mount in container.get("volumeMounts") or [])
    paths = [plan.certificate_folder, *(mount["mountPath"] for mount in mounts if mount["name"] not in claimed)]
    return tuple(dict.fromkeys(path.rstrip("/") for path in paths))
