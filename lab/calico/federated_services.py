"""The federated services of one cluster, whose endpoints Calico Enterprise's kube-controllers write.

Such a Service has no selector. An annotation chooses services by their labels, those of its namespace in all clusters,
and their endpoints become its own as far as the ports have the same names and protocols.

It works while a pod of kube-controllers runs, and reads the other clusters from the node of that pod, with the
kubeconfigs that Typha uses. When a connection is lost, what was last read through it stays. Two things differ from the
product: it writes EndpointSlices, where that writes Endpoints for Kubernetes to copy, and it reads the other clusters
only while there is such a Service.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from lab.calico.control_plane import KUBE_CONTROLLERS, NAMESPACE
from lab.calico.resources import REMOTE_CLUSTERS
from lab.calico.selector import SelectorError, parse_selector
from lab.calico.typha import RemoteAccess, UnusableError, read_access
from lab.kube.client import ENDPOINT_SLICES, PODS, SECRETS, SERVICES, ApiClient, ApiError, KubeObject, Reflector, synced
from lab.kube.controllers.endpoints import MANAGER_LABEL, SERVICE_LABEL
from lab.kube.controllers.ownership import owner_reference, short_hash
from lab.kube.objects import is_ready
from lab.topology import LabNode

log = logging.getLogger(__name__)

SELECTOR = "federation.tigera.io/serviceSelector"
MANAGER = "federation-controller.tigera.io"
SETTLE_S = 0.02
RETRY_S = 1.0

_Way: TypeAlias = tuple[RemoteAccess, str]
"""How another cluster is reached, and the network namespace that it is reached from."""


@dataclass(frozen=True)
class Backing:
    """The services of a cluster and their endpoints, kept current."""

    services: Reflector
    slices: Reflector

    @classmethod
    def of(cls, client: ApiClient, changed: asyncio.Event) -> Backing:
        """Those that the client sees; `changed` is set whenever they are."""
        found = cls(Reflector(client, SERVICES), Reflector(client, ENDPOINT_SLICES))
        for reflector in (found.services, found.slices):
            reflector.add_handler(lambda _change: changed.set())
        return found

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.services.run())
            tasks.create_task(self.slices.run())

    @property
    def is_read(self) -> bool:
        """Everything has been read once."""
        return self.services.synced.is_set() and self.slices.synced.is_set()


class FederatedServices:
    """Those of one cluster.

    Args:
        client: talks to the cluster, as kube-controllers.
        nodes: the nodes of the cluster.
    """

    def __init__(self, client: ApiClient, nodes: Iterable[LabNode]) -> None:
        self._client = client
        self._networks = {node.name: node.netns for node in nodes}
        self._changed = asyncio.Event()
        self._own = Backing.of(client, self._changed)
        self._pods = Reflector(client, PODS, namespace=NAMESPACE, label_selector=f"k8s-app={KUBE_CONTROLLERS}")
        self._remotes = Reflector(client, REMOTE_CLUSTERS)
        self._secrets = Reflector(client, SECRETS, namespace=NAMESPACE)
        self._followed: dict[str, tuple[_Way, Backing, asyncio.Task[None]]] = {}

    async def run(self) -> None:
        """Run until cancelled. The nodes' networks must be there."""
        reflectors = (self._pods, self._remotes, self._secrets)
        for reflector in reflectors:
            reflector.add_handler(lambda _change: self._changed.set())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._own.run())
            for reflector in reflectors:
                tasks.create_task(reflector.run())
            await synced(self._own.services, self._own.slices, *reflectors)
            while True:
                await asyncio.sleep(SETTLE_S)
                self._changed.clear()
                node = next((pod["spec"]["nodeName"] for pod in self._pods if is_ready(pod)), None)
                if node is not None:
                    self._follow(self._networks[node], tasks)
                    await self._write()
                await self._changed.wait()

    def _follow(self, network: str, tasks: asyncio.TaskGroup) -> None:
        """Read the clusters that are configured now, and no others; none at all while nothing is federated."""
        wanted: dict[str, _Way] = {}
        for remote in self._remotes if any(map(_is_federated, self._own.services)) else ():
            try:
                wanted[remote["metadata"]["name"]] = read_access(remote, self._secrets), network
            except UnusableError as error:
                log.debug("%s", error)
        for name, (way, _, task) in tuple(self._followed.items()):
            if wanted.get(name) != way:
                task.cancel()
                del self._followed[name]
        for name in wanted.keys() - self._followed.keys():
            access, _ = way = wanted[name]
            client = ApiClient(access.server, ca=access.ca, token=access.token, name=KUBE_CONTROLLERS, netns=network)
            backing = Backing.of(client, self._changed)
            self._followed[name] = way, backing, tasks.create_task(_run(client, backing))

    async def _write(self) -> None:
        """Bring the endpoints of all federated services in line with what is known."""
        clusters = {"local": self._own} | {name: backing for name, (_, backing, _) in self._followed.items()}
        wanted = {
            (each["metadata"]["namespace"], each["metadata"]["name"]): each
            for service in filter(_is_federated, self._own.services)
            for cluster, backing in clusters.items()
            for each in federated_slices(service, cluster, backing.services, backing.slices)
        }
        unread = tuple(f".{name}." for name, backing in clusters.items() if not backing.is_read)
        there = {
            (each["metadata"]["namespace"], each["metadata"]["name"]): each
            for each in self._own.slices
            if (each["metadata"].get("labels") or {}).get(MANAGER_LABEL) == MANAGER
        }
        for key in there.keys() - wanted.keys():
            if not any(cluster in key[1] for cluster in unread):
                await self._order(self._client.delete(ENDPOINT_SLICES, key[1], key[0]))
        for key, each in wanted.items():
            if key not in there:
                await self._order(self._client.create(ENDPOINT_SLICES, each))
            elif any(there[key].get(field) != each[field] for field in ("endpoints", "ports")):
                await self._order(self._client.replace(ENDPOINT_SLICES, each))

    async def _order(self, order: Awaitable[object]) -> None:
        """Have the API do something; if it does not, there is another look soon, which finds what is left to do."""
        try:
            await order
        except ApiError as error:
            log.debug("federated services: %s", error)
            asyncio.get_running_loop().call_later(RETRY_S, self._changed.set)


async def _run(client: ApiClient, backing: Backing) -> None:
    async with client:
        await backing.run()


def _is_federated(service: KubeObject) -> bool:
    return SELECTOR in (service["metadata"].get("annotations") or {}) and not service["spec"].get("selector")


def federated_slices(
    service: KubeObject, cluster: str, services: Iterable[KubeObject], slices: Iterable[KubeObject]
) -> Iterator[KubeObject]:
    """What a federated service has of a cluster: an EndpointSlice for each of those of the services that it chooses.

    One whose selector cannot be read has nothing.

    Args:
        service: the federated one.
        cluster: a name for the other, by which the names of the slices are told apart.
        services: those of that cluster. Federated ones are never chosen.
        slices: their EndpointSlices.
    """
    meta = service["metadata"]
    try:
        chooses = parse_selector(meta["annotations"][SELECTOR])
    except SelectorError as error:
        log.warning("service %s/%s: %s", meta["namespace"], meta["name"], error)
        return
    chosen = {
        each["metadata"]["name"]
        for each in services
        if each["metadata"]["namespace"] == meta["namespace"]
        and not _is_federated(each)
        and chooses(each["metadata"].get("labels") or {})
    }
    served = {_port_key(port) for port in service["spec"].get("ports") or ()}
    for each in slices:
        behind = each["metadata"]
        ports = [port for port in each.get("ports") or () if _port_key(port) in served]
        backs = (behind.get("labels") or {}).get(SERVICE_LABEL) in chosen and behind["namespace"] == meta["namespace"]
        if backs and ports and each.get("endpoints"):
            yield {
                "metadata": {
                    "name": f"{meta['name']}.{cluster}.{short_hash(behind['name'])}",
                    "namespace": meta["namespace"],
                    "labels": {SERVICE_LABEL: meta["name"], MANAGER_LABEL: MANAGER},
                    "ownerReferences": [owner_reference(SERVICES, service)],
                },
                "addressType": each["addressType"],
                # Nodes and pods of other clusters mean nothing here.
                "endpoints": [
                    {key: endpoint[key] for key in ("addresses", "conditions") if key in endpoint}
                    for endpoint in each["endpoints"]
                ],
                "ports": ports,
            }


def _port_key(port: Mapping[str, object]) -> tuple[object, object]:
    return port.get("name") or "", port.get("protocol") or "TCP"
