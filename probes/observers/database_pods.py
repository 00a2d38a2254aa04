"""List the database's pods with the addresses and mount paths that probes need."""

import re
from dataclasses import dataclass
from ipaddress import IPv4Address

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import (
    certificate_folder,
    database_container,
    list_database_pods,
)
from meshproof.model.plan import DatabasePlan
from meshproof.probes.runtime.deploy import ipv4_of

_TRAFFIC_LIMIT = re.compile(
    r"kubernetes\.io/(in|e)gress-bandwidth|qos\.projectcalico\.org/(in|e)gress(Bandwidth|PacketRate|MaxConnections)"
)
"""The pod annotations of the CNI's bandwidth plugin, Cilium's bandwidth manager and Calico's QoS controls."""


@dataclass(frozen=True)
class MemberPod:
    """An existing database pod.

    Attributes:
        fqdn: the name that it should advertise.
        address: None until the pod has an IP address.
        mount_paths: the directories to search for private keys; the first is the certificate directory.
        container: the database container.
        traffic_limits: the annotations that limit its traffic, as "KEY: VALUE".
    """

    region: str
    namespace: str
    name: str
    fqdn: str
    address: IPv4Address | None
    mount_paths: tuple[str, ...]
    container: str | None = None
    node: str = ""
    host_network: bool = False
    traffic_limits: tuple[str, ...] = ()


def list_members(cluster: Cluster, plan: DatabasePlan) -> list[MemberPod]:
    """Return the database pods, except terminating ones. Raises ApiError."""
    namespace = plan.namespace(cluster.region)
    return [
        MemberPod(
            region=cluster.region,
            namespace=namespace,
            name=pod["metadata"]["name"],
            fqdn=plan.pod_fqdn(cluster.region, pod["metadata"]["name"]),
            address=ipv4_of(pod),
            mount_paths=key_search_paths(pod, plan),
            container=database_container(pod["spec"], plan)["name"],
            node=pod["spec"].get("nodeName", ""),
            host_network=bool(pod["spec"].get("hostNetwork")),
            traffic_limits=_traffic_limits(pod),
        )
        for pod in list_database_pods(cluster, plan)
        if not pod["metadata"].get("deletionTimestamp")
    ]


def _traffic_limits(pod: KubeObject) -> tuple[str, ...]:
    annotations = pod["metadata"].get("annotations") or {}
    return tuple(f"{key}: {annotations[key]}" for key in sorted(annotations) if _TRAFFIC_LIMIT.fullmatch(key))


def key_search_paths(pod: KubeObject, plan: DatabasePlan) -> tuple[str, ...]:
    """Return the database container's certificate directory and mount paths, except those of PersistentVolumeClaims."""
    claimed = {volume["name"] for volume in pod["spec"].get("volumes") or [] if "persistentVolumeClaim" in volume}
    container = database_container(pod["spec"], plan)
    mounts = container.get("volumeMounts") or []
    paths = [
        certificate_folder(container, plan),
        *(mount["mountPath"] for mount in mounts if mount["name"] not in claimed),
    ]
    return tuple(dict.fromkeys(path.rstrip("/") for path in paths))
