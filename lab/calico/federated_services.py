"""Simulate Calico Enterprise's federated services controller, which merges Service endpoints across clusters.

A federated Service has no pod selector. An annotation selects backing Services by label, in the same namespace of every
cluster, and their endpoints are copied for the ports that match by name and protocol.

The controller is active while a kube-controllers pod is ready. It connects from that pod's node with Typha's
kubeconfigs, and keeps its cache when a connection is lost. Unlike the product, it writes EndpointSlices instead of
Endpoints, and watches remote clusters only while a federated Service exists.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import TypeAlias

from meshproof.lab.calico.control_plane import KUBE_CONTROLLERS, NAMESPACE
from meshproof.lab.calico.resources import REMOTE_CLUSTERS
from meshproof.lab.calico.selector import CalicoSelectorError, parse_selector
from meshproof.lab.calico.typha import RemoteAccess, RemoteConfigError, read_access
from meshproof.lab.kube.client import (
    ENDPOINT_SLICES,
    PODS,
    SECRETS,
    SERVICES,
    ApiClient,
    ApiError,
    KubeObject,
    Reflector,
    reconcile,
    run_all,
)
from meshproof.lab.kube.objects import is_ready

log = logging.getLogger(__name__)

SELECTOR = "federation.tigera.io/serviceSelector"
SERVICE_LABEL, MANAGER_LABEL = "kubernetes.io/service-name", "endpointslice.kubernetes.io/managed-by"
MANAGER = "federation-controller.tigera.io"

_Connection: TypeAlias = tuple[RemoteAccess, str]
"""A remote cluster's credentials, and the network namespace to connect from."""


@dataclass(frozen=True)
class ServiceWatch:
    """Watch caches of a cluster's Services and EndpointSlices."""

    services: Reflector
    slices: Reflector

    @classmethod
    def from_client(cls, client: ApiClient, changed: asyncio.Event) -> ServiceWatch:
        """Create the caches, which set `changed` on every event."""
        watch = cls(Reflector(client, SERVICES), Reflector(client, ENDPOINT_SLICES))
        for reflector in (watch.services, watch.slices):
            reflector.add_handler(lambda _change: changed.set())
        return watch

    @property
    def has_synced(self) -> bool:
        """Whether both initial lists are complete."""
        return self.services.synced.is_set() and self.slices.synced.is_set()


class FederatedServices:
    """The federated services controller of one cluster. `client` authenticates as kube-controllers."""

    def __init__(self, client: ApiClient) -> None:
        self._client = client
        self._changed = asyncio.Event()
        self._local = ServiceWatch.from_client(client, self._changed)
        self._pods = Reflector(client, PODS, namespace=NAMESPACE, labelSelector=f"k8s-app={KUBE_CONTROLLERS}")
        self._remotes = Reflector(client, REMOTE_CLUSTERS)
        self._secrets = Reflector(client, SECRETS, namespace=NAMESPACE)
        self._remote_watches: dict[str, tuple[_Connection, ServiceWatch, asyncio.Task[None]]] = {}

    async def run(self) -> None:
        """Run until cancelled. The nodes' network namespaces must exist."""

        async def update_slices() -> None:
            if node := next((pod["spec"]["nodeName"] for pod in self._pods if is_ready(pod)), None):
                self._update_watches(node, tasks)
                await self._reconcile_slices()

        reflectors = (self._pods, self._remotes, self._secrets, self._local.services, self._local.slices)
        async with asyncio.TaskGroup() as tasks:
            await reconcile(update_slices, *reflectors, changed=self._changed)

    def _update_watches(self, netns: str, tasks: asyncio.TaskGroup) -> None:
        """Watch exactly the configured remote clusters, or none while no Service is federated."""
        desired: dict[str, _Connection] = {}
        for remote in self._remotes if any(map(_is_federated, self._local.services)) else ():
            try:
                desired[remote["metadata"]["name"]] = read_access(remote, self._secrets), netns
            except RemoteConfigError as error:
                log.debug("%s", error)
        for name, (connection, _, task) in tuple(self._remote_watches.items()):
            if desired.get(name) != connection:
                task.cancel()
                del self._remote_watches[name]
        for name in desired.keys() - self._remote_watches.keys():
            access, _ = connection = desired[name]
            client = ApiClient(access.server, ca=access.ca, token=access.token, name=KUBE_CONTROLLERS, netns=netns)
            watch = ServiceWatch.from_client(client, self._changed)
            self._remote_watches[name] = connection, watch, tasks.create_task(_run(client, watch))

    async def _reconcile_slices(self) -> None:
        clusters = {"local": self._local} | {name: watch for name, (_, watch, _) in self._remote_watches.items()}
        desired = {
            (obj["metadata"]["namespace"], obj["metadata"]["name"]): obj
            for service in filter(_is_federated, self._local.services)
            for cluster, watch in clusters.items()
            for obj in federated_slices(service, cluster, watch.services, watch.slices)
        }
        unsynced = tuple(f".{name}." for name, watch in clusters.items() if not watch.has_synced)
        existing = {
            (obj["metadata"]["namespace"], obj["metadata"]["name"]): obj
            for obj in self._local.slices
            if (obj["metadata"].get("labels") or {}).get(MANAGER_LABEL) == MANAGER
        }
        for key in existing.keys() - desired.keys():
            if not any(cluster in key[1] for cluster in unsynced):
                await self._try_request(self._client.delete(ENDPOINT_SLICES, key[1], key[0]))
        for key, obj in desired.items():
            if key not in existing:
                await self._try_request(self._client.create(ENDPOINT_SLICES, obj))
            elif any(existing[key].get(field) != obj[field] for field in ("endpoints", "ports")):
                await self._try_request(self._client.replace(ENDPOINT_SLICES, obj))

    async def _try_request(self, request: Awaitable[object]) -> None:
        """Await an API request, and schedule another reconciliation if it fails."""
        try:
            await request
        except ApiError as error:
            log.debug("federated services: %s", error)
            asyncio.get_running_loop().call_later(1, self._changed.set)


async def _run(client: ApiClient, watch: ServiceWatch) -> None:
    async with client:
        await run_all(watch.services.run(), watch.slices.run())


def _is_federated(service: KubeObject) -> bool:
    return SELECTOR in (service["metadata"].get("annotations") or {}) and not service["spec"].get("selector")


def federated_slices(
    service: KubeObject, cluster: str, services: Iterable[KubeObject], slices: Iterable[KubeObject]
) -> Iterator[KubeObject]:
    """Yield a copy of each EndpointSlice that backs a federated Service in one cluster; none for an invalid selector.

    Args:
        service: the federated Service.
        cluster: the name of the backing cluster, which makes slice names unique.
        services: that cluster's Services. Federated ones are never selected.
        slices: that cluster's EndpointSlices.
    """
    meta = service["metadata"]
    try:
        selector = parse_selector(meta["annotations"][SELECTOR])
    except CalicoSelectorError as error:
        log.warning("service %s/%s: %s", meta["namespace"], meta["name"], error)
        return
    selected = {
        obj["metadata"]["name"]
        for obj in services
        if obj["metadata"]["namespace"] == meta["namespace"]
        and not _is_federated(obj)
        and selector(obj["metadata"].get("labels") or {})
    }
    service_ports = {_port_key(port) for port in service["spec"].get("ports") or ()}
    owner = {"apiVersion": "v1", "kind": "Service", "name": meta["name"], "controller": True}
    for obj in slices:
        source = obj["metadata"]
        ports = [port for port in obj.get("ports") or () if _port_key(port) in service_ports]
        backs = (source.get("labels") or {}).get(SERVICE_LABEL) in selected
        if backs and source["namespace"] == meta["namespace"] and ports and obj.get("endpoints"):
            yield {
                "metadata": {
                    "name": f"{meta['name']}.{cluster}.{sha256(source['name'].encode()).hexdigest()[:9]}",
                    "namespace": meta["namespace"],
                    "labels": {SERVICE_LABEL: meta["name"], MANAGER_LABEL: MANAGER},
                    "ownerReferences": [owner | {"uid": meta["uid"]}],
                },
                "addressType": obj["addressType"],
                # Drop node and pod references, which are valid only in the backing cluster.
                "endpoints": [
                    {key: endpoint[key] for key in ("addresses", "conditions") if key in endpoint}
                    for endpoint in obj["endpoints"]
                ],
                "ports": ports,
            }


def _port_key(port: Mapping[str, object]) -> tuple[object, object]:
    return port.get("name") or "", port.get("protocol") or "TCP"
