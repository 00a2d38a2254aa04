"""Maintain a CiliumEndpoint for each pod of a node, and allocate a CiliumIdentity for each label set."""

import asyncio
import hashlib
import logging
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any

from meshproof.lab.cilium.cni import device_name
from meshproof.lab.cilium.keys import parse_cilium_identity
from meshproof.lab.cilium.state import EndpointEntry, Labels
from meshproof.lab.cilium.watch import CILIUM_ENDPOINTS, CILIUM_IDENTITIES, CiliumWatch
from meshproof.lab.kube.client import AlreadyExists, ApiError, KubeObject, NotFound

log = logging.getLogger(__name__)

_CILIUM_PREFIX = "io.cilium.k8s"
_IGNORED = ("pod-template-generation", "pod-template-hash", "controller-revision-hash")
FINISHED = frozenset({"Succeeded", "Failed"})
_CONCURRENCY = 8


@dataclass(frozen=True)
class ClusterInfo:
    """A cluster's name and ID in the mesh.

    Attributes:
        id_bits: the width of the cluster-local part of a numeric identity: 16, or 15 with 511 connected clusters.
    """

    name: str
    cluster_id: int
    id_bits: int = 16

    @classmethod
    def from_settings(cls, settings: Mapping[str, str]) -> ClusterInfo:
        """Read the cluster's name and ID from the data of cilium-config."""
        bits = 15 if settings.get("max-connected-clusters") == "511" else 16
        return cls(settings.get("cluster-name", "default"), int(settings.get("cluster-id", 0)), bits)

    def identity(self, labels: Labels, attempt: int) -> int:
        """Return a numeric security identity to try for `labels`, after `attempt` earlier candidates were taken.

        The number is derived from a hash of the labels, so identities are the same in every run.
        """
        digest = hashlib.sha256(";".join(labels).encode()).digest()
        first = 256 if self.cluster_id == 0 else 1
        size = (1 << self.id_bits) - first
        return (self.cluster_id << self.id_bits) + first + (int.from_bytes(digest[:4], "big") + attempt) % size


def identity_labels(pod: KubeObject, namespace: KubeObject | None, cluster: str) -> Labels:
    """Return a pod's sorted security-relevant labels, which exclude per-replica and per-revision labels."""
    meta = pod["metadata"]
    account = pod["spec"].get("serviceAccountName") or "default"
    labels = {key: value for key, value in (meta.get("labels") or {}).items() if _is_security_relevant(key)}
    for key, value in ((namespace or {}).get("metadata", {}).get("labels") or {}).items():
        labels[f"{_CILIUM_PREFIX}.namespace.labels.{key}"] = value
    labels[f"{_CILIUM_PREFIX}.policy.cluster"] = cluster
    labels[f"{_CILIUM_PREFIX}.policy.serviceaccount"] = account
    labels["io.kubernetes.pod.namespace"] = meta["namespace"]
    return tuple(sorted(f"k8s:{key}={value}" for key, value in labels.items()))


def _is_security_relevant(key: str) -> bool:
    if key in _IGNORED:
        return False
    return key.startswith("app.kubernetes.io/") or ("kubernetes.io/" not in key and "k8s.io/" not in key)


class IdentityAllocator:
    """Allocates one numeric identity per label set. All agents of a cluster share one allocator."""

    def __init__(self, watch: CiliumWatch) -> None:
        self._watch = watch
        self._allocated: dict[Labels, int] = {}
        self._lock = asyncio.Lock()

    async def allocate(self, labels: Labels, cluster: ClusterInfo) -> int:
        """Return the identity of a label set, creating its CiliumIdentity if needed. Raises ApiError."""
        async with self._lock:
            for obj in self._watch.identities:
                if parse_cilium_identity(obj) == labels and _in_range(obj, cluster):
                    return int(obj["metadata"]["name"])
            if (cached := self._allocated.get(labels)) is not None and cached >> cluster.id_bits == cluster.cluster_id:
                return cached  # not in the watch cache yet
            attempt = 0
            while True:
                identity = cluster.identity(labels, attempt)
                try:
                    await self._watch.client.create(CILIUM_IDENTITIES, _identity_object(identity, labels))
                except AlreadyExists:
                    attempt += 1
                    continue
                self._allocated[labels] = identity
                return identity


def _in_range(obj: KubeObject, cluster: ClusterInfo) -> bool:
    return int(obj["metadata"]["name"]) >> cluster.id_bits == cluster.cluster_id


def _identity_object(identity: int, labels: Labels) -> KubeObject:
    security = dict(label.split("=", 1) for label in labels)
    meta_labels = {
        key.removeprefix("k8s:"): value for key, value in security.items() if key.startswith("k8s:io.kubernetes")
    }
    return {"metadata": {"name": str(identity), "labels": meta_labels}, "security-labels": security}


class LocalEndpoints:
    """Manages the CiliumEndpoints of the node with InternalIP `address`."""

    def __init__(
        self,
        node: str,
        address: IPv4Address,
        cluster: ClusterInfo,
        watch: CiliumWatch,
        allocator: IdentityAllocator,
    ) -> None:
        self._node = node
        self._address = address
        self._cluster = cluster
        self._watch = watch
        self._allocator = allocator
        self._written: dict[str, dict[str, Any]] = {}  # statuses not in the watch cache yet, by pod UID
        self.entries: tuple[EndpointEntry, ...] = ()

    async def sync(self) -> None:
        """Reconcile the CiliumEndpoints with the node's current pods.

        Raises:
            ApiError: a request failed; the next call retries the remaining changes.
        """
        pods = [pod for pod in self._watch.pods if self._is_local(pod)]
        limit = asyncio.Semaphore(_CONCURRENCY)

        async def sync_pod(pod: KubeObject) -> EndpointEntry:
            async with limit:
                return await self._sync_pod(pod)

        results = await asyncio.gather(*map(sync_pod, pods), return_exceptions=True)
        self.entries = tuple(result for result in results if isinstance(result, EndpointEntry))
        await self._delete_stale({(pod["metadata"]["namespace"], pod["metadata"]["name"]) for pod in pods})
        for result in results:
            if isinstance(result, BaseException):
                raise result

    async def _sync_pod(self, pod: KubeObject) -> EndpointEntry:
        meta = pod["metadata"]
        namespace = self._watch.namespaces.get(meta["namespace"])
        labels = identity_labels(pod, namespace, self._cluster.name)
        identity = await self._allocator.allocate(labels, self._cluster)
        cached = self._watch.endpoints.get(meta["name"], meta["namespace"])
        entry = EndpointEntry(
            namespace=meta["namespace"],
            pod=meta["name"],
            address=IPv4Address(pod["status"]["podIP"]),
            identity=identity,
            labels=labels,
            device=device_name(pod),
        )
        status = self._status(entry, meta["uid"])
        owner = {"apiVersion": "v1", "kind": "Pod", "name": meta["name"], "uid": meta["uid"]}
        if cached is None and meta["uid"] not in self._written:
            obj: KubeObject = {
                "metadata": {
                    "name": meta["name"],
                    "namespace": meta["namespace"],
                    "ownerReferences": [owner],
                    "labels": meta.get("labels") or {},
                },
                "status": status,
            }
            try:
                await self._watch.client.create(CILIUM_ENDPOINTS, obj)
            except AlreadyExists:
                await self._patch(entry, status, owner)
            self._written[meta["uid"]] = status
        elif (cached["status"] if cached else self._written[meta["uid"]]) != status:
            await self._patch(entry, status, owner)
        if cached is not None:
            self._written.pop(meta["uid"], None)
        return entry

    async def _patch(self, entry: EndpointEntry, status: Mapping[str, Any], owner: Mapping[str, Any]) -> None:
        """Patch a CiliumEndpoint's status and its owner, which changes when a pod is recreated with the same name."""
        patch = {"metadata": {"ownerReferences": [owner]}, "status": status}
        await self._watch.client.patch(CILIUM_ENDPOINTS, entry.pod, patch, entry.namespace)

    def _status(self, entry: EndpointEntry, uid: str) -> dict[str, Any]:
        return {
            "identity": {"id": entry.identity, "labels": list(entry.labels)},
            "networking": {"addressing": [{"ipv4": str(entry.address)}], "node": str(self._address)},
            # Tells a recreated pod from its predecessor, whose IP it may have.
            "external-identifiers": {"container-id": uid},
            "state": "ready",
        }

    async def _delete_stale(self, present: set[tuple[str, str]]) -> None:
        for obj in self._watch.endpoints:
            meta = obj["metadata"]
            is_local = ((obj.get("status") or {}).get("networking") or {}).get("node") == str(self._address)
            if is_local and (meta["namespace"], meta["name"]) not in present:
                try:
                    await self._watch.client.delete(CILIUM_ENDPOINTS, meta["name"], meta["namespace"], uid=meta["uid"])
                except NotFound:
                    pass
                except ApiError as error:
                    log.warning("%s: cannot delete a stale CiliumEndpoint: %s", self._node, error)

    def _is_local(self, pod: KubeObject) -> bool:
        spec, status = pod["spec"], pod.get("status") or {}
        return (
            spec.get("nodeName") == self._node
            and not spec.get("hostNetwork")
            and bool(status.get("podIP"))
            and status.get("phase") not in FINISHED
        )
