"""Simulate Calico Enterprise's federation: Typha syncs remote endpoints, and a controller merges those of Services.

Open-source Calico has no federation, so this follows the documented behavior. For each RemoteClusterConfiguration,
Typha connects from its pod's node to the remote API server with the kubeconfig in the referenced Secret, lists and
watches the federated resources, and logs the sync status. Unlike the product, it retries after 1 s instead of 10 s and
picks up a changed kubeconfig without a restart.

Cached endpoints survive a lost connection. They are removed when the RemoteClusterConfiguration is deleted, or when a
restarted Typha cannot list them.

A federated Service has no pod selector. An annotation selects backing Services by label, in the same namespace of every
cluster, and their endpoints are copied for the ports that match by name and protocol.

The federated services controller is active while a kube-controllers pod is ready. It connects from that pod's node
with Typha's kubeconfigs, and keeps its cache when a connection is lost. Unlike the product, it writes EndpointSlices
instead of Endpoints, and watches remote clusters only while a federated Service exists.
"""

import asyncio
import logging
import ssl
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import yaml

from meshproof.lab.calico.control_plane import (
    KUBE_CONTROLLERS,
    NAMESPACE,
    TYPHA,
    TYPHA_HEALTH_PORT,
    TYPHA_LOGS,
    remote_log_name,
)
from meshproof.lab.calico.policy.endpoints import RemoteEndpointCache
from meshproof.lab.calico.resources import REMOTE_CLUSTERS
from meshproof.lab.calico.selector import CalicoSelectorError, parse_selector
from meshproof.lab.cluster.health import serve_health
from meshproof.lab.kube.client import (
    ENDPOINT_SLICES,
    NAMESPACES,
    NODES,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
    ApiClient,
    ApiError,
    ChangeKind,
    KubeObject,
    Reflector,
    Resource,
    reconcile,
    run_all,
)
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabNode

RETRY_S = 1.0
FEDERATED = (NODES, PODS, NAMESPACES, SERVICE_ACCOUNTS)
"""The resources that are synced from remote clusters."""

log = logging.getLogger(__name__)

SELECTOR = "federation.tigera.io/serviceSelector"
SERVICE_LABEL, MANAGER_LABEL = "kubernetes.io/service-name", "endpointslice.kubernetes.io/managed-by"
MANAGER = "federation-controller.tigera.io"


class RemoteConfigError(Exception):
    """A RemoteClusterConfiguration or its Secret is invalid."""


@dataclass(frozen=True)
class RemoteAccess:
    """A remote API server's URL, CA certificate (PEM) and bearer token."""

    server: str
    ca: str
    token: str = field(repr=False)


type _Connection = tuple[RemoteAccess, str]
"""A remote cluster's credentials, and the network namespace to connect from."""


def read_kubeconfig(text: str) -> RemoteAccess:
    """Return the credentials of a kubeconfig's current context.

    Raises:
        RemoteConfigError: the kubeconfig is malformed, or lacks a server, CA or token.
    """
    try:
        document = yaml.safe_load(text)
        context = _find_by_name(document["contexts"], document["current-context"])["context"]
        cluster = _find_by_name(document["clusters"], context["cluster"])["cluster"]
        user = _find_by_name(document["users"], context["user"])["user"]
        ca = b64decode(cluster["certificate-authority-data"]).decode()
        ssl.create_default_context(cadata=ca)  # validates the CA; ssl.SSLError is an OSError
        return RemoteAccess(cluster["server"], ca, user["token"].strip())
    except (yaml.YAMLError, StopIteration, LookupError, AttributeError, TypeError, ValueError, OSError) as error:
        raise RemoteConfigError(f"invalid kubeconfig: {type(error).__name__} {error}") from None


def read_access(configuration: KubeObject, secrets: Reflector) -> RemoteAccess:
    """Return the credentials that a RemoteClusterConfiguration references. Raises RemoteConfigError."""
    reference = configuration["spec"].get("clusterAccessSecret") or {}
    name = reference.get("name", "")
    secret = secrets.get(name, reference.get("namespace") or NAMESPACE)
    if secret is None:
        raise RemoteConfigError(f"Cluster access secret was not found: {name or 'no name specified'}")
    data = {key: b64decode(value).decode() for key, value in (secret.get("data") or {}).items()}
    if data.get("datastoreType") != "kubernetes":
        raise RemoteConfigError(f"datastoreType of secret {name} is {data.get('datastoreType')!r}, not 'kubernetes'")
    return read_kubeconfig(data.get("kubeconfig", ""))


class Typha:
    """Simulates one cluster's Typha pods, which sync remote clusters' endpoints. `client` authenticates as Typha."""

    def __init__(self, client: ApiClient, nodes: tuple[LabNode, ...]) -> None:
        self.remote_pods = RemoteEndpointCache()
        self._nodes = {node.name: node for node in nodes}
        self._pods = Reflector(client, PODS, namespace=NAMESPACE, labelSelector=f"k8s-app={TYPHA}")
        self._remotes = Reflector(client, REMOTE_CLUSTERS)
        self._secrets = Reflector(client, SECRETS, namespace=NAMESPACE)

    async def run(self) -> None:
        """Keep a syncer running for each Typha container, until cancelled. The nodes' network namespaces must exist."""
        running: dict[tuple[str, str], _TyphaContainer] = {}

        async def update_containers() -> None:
            pods = dict(_running_containers(self._pods))
            for key in running.keys() - pods.keys():
                running.pop(key).stop()
            for key in pods.keys() - running.keys():
                pod, node = key[0], self._nodes[pods[key]]
                log = host_tree(node.name) / TYPHA_LOGS / f"{pod}.log"
                running[key] = _TyphaContainer(node, log, self.remote_pods, tasks)
            for container in running.values():
                container.update_remotes(self._remotes, self._secrets)

        async with asyncio.TaskGroup() as tasks:
            await reconcile(update_containers, self._pods, self._remotes, self._secrets)


def _running_containers(pods: Reflector) -> Iterator[tuple[tuple[str, str], str]]:
    """Yield ((pod name, container ID), node name) for each running Typha container."""
    for pod in pods:
        for container in pod.get("status", {}).get("containerStatuses") or ():
            if "running" in (container.get("state") or {}) and not pod["metadata"].get("deletionTimestamp"):
                yield (pod["metadata"]["name"], container.get("containerID", "")), pod["spec"]["nodeName"]


class _TyphaContainer:
    """A running Typha container: its log, its health port and one sync task per remote cluster."""

    def __init__(self, node: LabNode, file: Path, pods: RemoteEndpointCache, tasks: asyncio.TaskGroup) -> None:
        self._node = node
        self._pods = pods
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.touch()
        self._log = partial(_append_log, file)
        self._tasks = tasks
        # Typha is ready once it has synced the local cluster, which is already the case here.
        self._health = tasks.create_task(
            serve_health(node.netns, str(node.address), TYPHA_HEALTH_PORT, is_ready=lambda: True)
        )
        self._remotes: dict[str, tuple[RemoteAccess, asyncio.Task[None]]] = {}

    def update_remotes(self, configurations: Reflector, secrets: Reflector) -> None:
        """Start and stop sync tasks to match the RemoteClusterConfigurations."""
        desired: dict[str, RemoteAccess] = {}
        configured = {configuration["metadata"]["name"]: configuration for configuration in configurations}
        for name, configuration in configured.items():
            try:
                desired[name] = read_access(configuration, secrets)
            except RemoteConfigError as error:
                self._log(f"Unable to get datastore config: {error} {remote_log_name(name)}", "WARNING")
                if name not in self._remotes:
                    self._pods.remove_cluster(name)
        for name, (access, task) in tuple(self._remotes.items()):
            if desired.get(name) != access:
                self._log(f"Stop syncer for {remote_log_name(name)}")
                task.cancel()
                del self._remotes[name]
                if name not in configured:
                    self._pods.remove_cluster(name)
        for name in desired.keys() - self._remotes.keys():
            task = self._tasks.create_task(_sync_remote(name, desired[name], self._node, self._pods, self._log))
            self._remotes[name] = desired[name], task

    def stop(self) -> None:
        for _, task in self._remotes.values():
            task.cancel()
        self._health.cancel()


async def _sync_remote(
    name: str, access: RemoteAccess, node: LabNode, pods: RemoteEndpointCache, log: Callable[[str], None]
) -> None:
    """List and watch one remote cluster until cancelled, reconnecting after errors."""
    log_name, has_synced = remote_log_name(name), False
    while True:
        log(f"Creating syncer for {log_name}")
        try:
            async with ApiClient(
                access.server, ca=access.ca, token=access.token, name=TYPHA, netns=node.netns
            ) as client:
                lists = {resource: await client.list(resource) for resource in FEDERATED}
                pods.replace(name, {resource: result.items for resource, result in lists.items()})
                has_synced = True
                log(f"Sending in-sync update for {log_name}")
                async with asyncio.TaskGroup() as watches:
                    for resource, result in lists.items():
                        watches.create_task(
                            _watch(client, resource, result.resource_version, partial(pods.apply_event, name))
                        )
        except* ApiError as errors:
            log(f"Sending connection failed update for {log_name} error={errors.exceptions[0]}")
            if not has_synced:
                pods.remove_cluster(name)
        await asyncio.sleep(RETRY_S)


async def _watch(
    client: ApiClient, resource: Resource, version: str, on_event: Callable[[Resource, ChangeKind, KubeObject], None]
) -> None:
    """Call `on_event` for each change to a resource after resourceVersion `version`, until an ApiError is raised."""
    while True:
        async for change in client.watch(resource, version):
            version = change.object["metadata"]["resourceVersion"]
            if change.kind is not ChangeKind.BOOKMARK:
                on_event(resource, change.kind, change.object)


def _append_log(file: Path, text: str, level: str = "INFO") -> None:
    """Write a line in Typha's log format."""
    with file.open("a") as log:
        log.write(f"{f'{datetime.now(UTC):%F %T.%f}'[:-3]} [{level}][1] remotecluster: {text}\n")


def _find_by_name(entries: list[dict[str, Any]], name: str) -> dict[str, Any]:
    return next(entry for entry in entries if entry["name"] == name)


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
        """Keep the EndpointSlices of federated Services current until cancelled. The nodes' namespaces must exist."""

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
            self._remote_watches[name] = connection, watch, tasks.create_task(_run_watch(client, watch))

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


async def _run_watch(client: ApiClient, watch: ServiceWatch) -> None:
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
