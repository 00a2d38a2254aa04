"""Run one instance of a node's Cilium agent, which syncs endpoints, remote clusters, tunnels and policy.

An instance lasts as long as its container. It inherits kernel state, but no caches, from its predecessor.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path, PurePosixPath
from typing import Protocol

from lab.cilium import api, cluster_view, keys, settings
from lab.cilium.connection import BadCertificateError, Target, Tls, UnreachableError
from lab.cilium.dbg.command import answer
from lab.cilium.endpoints import ClusterIdentity, IdentityAllocator, LocalEndpoints, identity_labels
from lab.cilium.etcd import Backoff
from lab.cilium.health import HealthProber
from lab.cilium.policy.enforcer import PolicyEnforcer, View
from lab.cilium.policy.model import Dialect
from lab.cilium.remote import Access, ClusterIds, RemoteCluster
from lab.cilium.state import (
    AgentState,
    ControllerState,
    EndpointEntry,
    IpcacheEntry,
    NodeEntry,
    NodeSource,
    TunnelEntry,
    minor_version,
)
from lab.cilium.watch import CONFIG, NAMESPACE, ClusterWatch
from lab.cluster.global_services import FarEndpoint, FarEndpoints
from lab.kube.client import ApiError, KubeObject
from lab.runtime import kernel, netns
from lab.topology import API_SERVER_PORT, LabNode

log = logging.getLogger(__name__)

SETTLE_S = 0.02
RETRY_FIRST_S = 0.1
RETRY_MOST_S = 2.0
KUBERNETES_S = 3.0
CONTAINER = "cilium-agent"
POD_CIDRS_IN_IPCACHE = (1, 18)
"""From this version on, the ipcache holds remote pod CIDRs and replaces the tunnel map."""


class NodeDatapath(Protocol):
    """The agent's interface to its node's kernel. Methods block, and are called in a thread one at a time."""

    def set_up(self, router: IPv4Address, pod_cidr: IPv4Network, settings: Mapping[str, str]) -> None:
        """Create the node's devices and local routes if needed. `settings` is the data of cilium-config."""
        ...

    def sync(self, entries: Collection[TunnelEntry]) -> None:
        """Update the tunnel map and the routes to remote pod CIDRs to match `entries`."""
        ...

    def tunnel_map(self) -> tuple[TunnelEntry, ...]:
        """Read the tunnel map from the kernel."""
        ...


@dataclass(frozen=True)
class Place:
    """The per-node state that survives agent restarts.

    Attributes:
        tree: the directory that serves as the node's root file system.
        control_plane: the node that hosts the cluster's API server.
        remote_endpoints: the backends of global services in other clusters, per node.
        pods_changed: set when a local pod or a Namespace changes, or a CiliumEndpoint is deleted.
        nodes_changed: set when a CiliumNode changes.
        policy_changed: set when a policy changes, or a resource that its selectors resolve against.
        files_changed: set when a file in `settings_folder` changes.
    """

    node: LabNode
    tree: Path
    control_plane: LabNode
    watch: ClusterWatch
    datapath: NodeDatapath
    allocator: IdentityAllocator
    elsewhere: FarEndpoints
    pods_changed: asyncio.Event = field(default_factory=asyncio.Event)
    nodes_changed: asyncio.Event = field(default_factory=asyncio.Event)
    policy_changed: asyncio.Event = field(default_factory=asyncio.Event)
    files_changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def settings_folder(self) -> Path:
        """The directory with one etcd configuration file per remote cluster."""
        return self.tree / settings.FOLDER.relative_to("/")


class AgentLife:
    """A running agent. It takes its version from the pod's image tag and resolves names from its hostAliases."""

    def __init__(self, context: Place, pod: KubeObject) -> None:
        self._place = context
        self._version = _version(pod)
        self._names = _host_names(pod)
        config = context.watch.config_maps.get(CONFIG, NAMESPACE) or {}
        self._settings: dict[str, str] = dict(config.get("data") or {})
        self._cluster = ClusterIdentity.of_settings(self._settings)
        self._ids = ClusterIds(self._cluster.name, self._cluster.number)
        self._remotes: dict[str, RemoteCluster] = {}
        self._news = asyncio.Event()
        node = context.node
        self._endpoints = LocalEndpoints(node.name, node.address, self._cluster, context.watch, context.allocator)
        self._health = HealthProber(node.netns, f"{self._cluster.name}/{node.name}", self.nodes)
        self._probes_health = self._settings.get("enable-health-checking", "true") == "true"
        self._failures: dict[str, str] = {}
        self._others_known = asyncio.Event()
        semantics = Dialect.of_settings(self._cluster.name, minor_version(self._version), self._settings)
        self._policy = PolicyEnforcer(
            node.name, node.netns, context.watch, semantics, self._settings, self._policy_view, context.policy_changed
        )

    async def run(self) -> None:
        """Run until cancelled."""
        local = await self._own_node()
        assert local.router is not None
        assert local.pod_cidr is not None
        await self._until_done(self._place.datapath.set_up, local.router, local.pod_cidr, self._settings)
        log.info("%s: agent version %s started", self._place.node.name, self._version)
        inherited = await asyncio.to_thread(self._place.datapath.tunnel_map)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(api.serve(self._place.tree / api.SOCKET, lambda request: answer(request, self)))
            tasks.create_task(self._keep_endpoints())
            tasks.create_task(self._keep_remotes(tasks))
            tasks.create_task(self._keep_tunnels(inherited))
            tasks.create_task(self._policy.run(self._others_known))
            if self._probes_health:
                tasks.create_task(self._health.run())

    def leave(self) -> None:
        """Disconnect from all remote clusters. Call this when cancelling `run`."""
        for remote in self._remotes.values():
            remote.leave()

    async def admit(self, pod: KubeObject, address: IPv4Address) -> None:
        """Wait until policy is programmed for a new local pod."""
        namespace = self._place.watch.namespaces.get(pod["metadata"]["namespace"])
        await self._policy.admit(pod, identity_labels(pod, namespace, self._cluster.name), address)

    # --- The interface for `cilium-dbg`

    @property
    def namespace(self) -> str:
        """The network namespace that the agent connects from."""
        return self._place.node.netns

    @property
    def version(self) -> str:
        """The agent's version, such as "1.16.5"."""
        return self._version

    @property
    def settings_folder(self) -> Path:
        """The directory with one etcd configuration file per remote cluster."""
        return self._place.settings_folder

    def resolve(self, host: str) -> tuple[IPv4Address, ...]:
        """Resolve an IP literal or one of the pod's hostAliases."""
        try:
            return (IPv4Address(host),)
        except ValueError:
            return self._names.get(host, ())

    async def probe(self) -> None:
        """Refresh the health report, unless health checking is disabled."""
        if self._probes_health:
            await self._health.probe()

    def nodes(self) -> tuple[NodeEntry, ...]:
        """Return all known nodes, the local node first."""
        name = self._place.node.name
        local = [
            replace(node, source=NodeSource.LOCAL if node.name == name else NodeSource.CUSTOM_RESOURCE)
            for obj in self._place.watch.nodes
            if (node := keys.node_of_object(obj, self._cluster.name, self._cluster.number))
        ]
        remote_nodes = [node for remote in self._remotes.values() for node in remote.knowledge.nodes.values()]
        return tuple(sorted(local, key=lambda node: node.source is not NodeSource.LOCAL)) + tuple(remote_nodes)

    async def state(self, *, maps: bool = False) -> AgentState:
        """Return a snapshot of the agent. With `maps`, also read the tunnel map and build the ipcache."""
        context = self._place
        nodes = self.nodes()
        local = next((node for node in nodes if node.source is NodeSource.LOCAL), None)
        tunnels = await asyncio.to_thread(context.datapath.tunnel_map) if maps else ()
        kubernetes_version, kubernetes_error = await self._ask_kubernetes()
        entries = self._policed(self._endpoints.entries)
        remotes = [remote for _, remote in sorted(self._remotes.items())]
        ipcache: tuple[IpcacheEntry, ...] = ()
        if maps:
            pod_cidrs = minor_version(self._version) >= POD_CIDRS_IN_IPCACHE
            ipcache = cluster_view.ipcache(context.watch, self._cluster, nodes, remotes, tunnels, pod_cidrs=pod_cidrs)
        allocated = [(entry.address, f"{entry.namespace}/{entry.pod}") for entry in entries]
        if local and local.router:
            allocated.append((local.router, "router"))
        if local and local.health:
            allocated.append((local.health, "health"))
        return AgentState(
            version=self._version,
            cluster=self._cluster.name,
            cluster_id=self._cluster.number,
            node=context.node.name,
            address=context.node.address,
            router=local.router if local else None,
            pod_cidr=local.pod_cidr if local else None,
            settings=self._settings,
            kubernetes_error=kubernetes_error,
            kubernetes_version=kubernetes_version,
            allocated=tuple(sorted(allocated)),
            nodes=nodes,
            tunnels=tunnels,
            ipcache=ipcache,
            identities=cluster_view.identities(context.watch, remotes),
            endpoints=entries,
            services=cluster_view.services(context.watch, self._cluster.name, remotes),
            policies=self._policy.policies,
            policy_revision=self._policy.revision,
            remotes=tuple(remote.state for remote in remotes),
            health=self._health.last,
            controllers=self._controllers(),
        )

    # --- Background tasks

    async def _keep_endpoints(self) -> None:
        backoff = Backoff(RETRY_FIRST_S, RETRY_MOST_S)
        while True:
            self._place.pods_changed.clear()
            try:
                await self._endpoints.sync()
            except ApiError as error:
                self._failures["sync-endpoints"] = str(error)
                log.info("%s: endpoint sync failed: %s", self._place.node.name, error)
                await backoff.wait()
                continue
            self._failures.pop("sync-endpoints", None)
            backoff.reset()
            self._place.policy_changed.set()
            await self._place.pods_changed.wait()
            await asyncio.sleep(SETTLE_S)

    async def _keep_remotes(self, tasks: asyncio.TaskGroup) -> None:
        """Maintain a connection to each configured remote cluster, and reconnect when its configuration changes."""
        running: dict[str, asyncio.Task[None]] = {}
        previous: dict[str, object] = {}
        while True:
            self._place.files_changed.clear()
            configs = await asyncio.to_thread(self._read_settings)
            configs.pop(self._cluster.name, None)
            for name in running.keys() - configs.keys():
                running.pop(name).cancel()
                self._remotes.pop(name).leave()
                self._ids.release(name)
            for name, content in configs.items():
                if name not in running:
                    remote = RemoteCluster(
                        self._place.node.name, name, partial(self._access, name), self._ids.accept, self._learn
                    )
                    self._remotes[name] = remote
                    running[name] = tasks.create_task(remote.run())
                elif previous[name] != content:
                    self._remotes[name].reconnect()
            previous = dict(configs)
            self._learn()
            await self._place.files_changed.wait()
            await asyncio.sleep(SETTLE_S)

    def _learn(self) -> None:
        self._news.set()
        self._place.policy_changed.set()
        if all(remote.state.synced.complete for remote in self._remotes.values()):
            self._others_known.set()
        self._share()

    def _share(self) -> None:
        """Publish the remote backends of global services to the node's service proxy.

        The previous instance's backends are kept until all remote clusters have synced.
        """
        node = self._place.node.netns
        backends = frozenset(
            FarEndpoint(service.namespace, service.name, backend.name, backend.protocol, backend.address, backend.port)
            for service in cluster_view.shared_services(self._remotes.values())
            for backend in service.backends
        )
        if not self._others_known.is_set():
            backends |= self._place.elsewhere.of(node)
        self._place.elsewhere.tell(node, backends)

    async def _keep_tunnels(self, inherited: Sequence[TunnelEntry]) -> None:
        """Keep the tunnel map in sync with the known nodes.

        The previous instance's entries are kept until all remote clusters have synced, so an agent restart does not
        interrupt traffic even while a kvstore is down.
        """
        applied: set[TunnelEntry] | None = None
        while True:
            self._place.nodes_changed.clear()
            self._news.clear()
            desired = {
                TunnelEntry(node.pod_cidr, node.address)
                for node in self.nodes()
                if node.pod_cidr is not None and node.source is not NodeSource.LOCAL
            }
            if not all(remote.state.synced.complete for remote in self._remotes.values()) or not self._remotes:
                prefixes = {entry.prefix for entry in desired}
                desired |= {entry for entry in inherited if entry.prefix not in prefixes}
            if desired != applied:
                await self._until_done(self._place.datapath.sync, desired)
                applied = desired
            waits = {asyncio.create_task(event.wait()) for event in (self._place.nodes_changed, self._news)}
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for wait in waits:
                    wait.cancel()
            await asyncio.sleep(SETTLE_S)

    async def _until_done(self, operation: Callable[..., None], *arguments: object) -> None:
        """Run a blocking datapath operation, retrying with backoff until it succeeds."""
        backoff = Backoff(RETRY_FIRST_S, RETRY_MOST_S)
        while True:
            try:
                await asyncio.to_thread(operation, *arguments)
            except kernel.KernelError as error:
                self._failures["sync-datapath"] = str(error)
                log.warning("%s: %s", self._place.node.name, error)
                await backoff.wait()
            else:
                self._failures.pop("sync-datapath", None)
                return

    # --- Helpers

    async def _own_node(self) -> NodeEntry:
        """Wait until the local CiliumNode has a pod CIDR and a router IP."""
        while True:
            self._place.nodes_changed.clear()
            obj = self._place.watch.nodes.get(self._place.node.name)
            node = keys.node_of_object(obj, self._cluster.name, self._cluster.number) if obj else None
            if node and node.pod_cidr and node.router:
                return node
            await self._place.nodes_changed.wait()

    def _policy_view(self) -> View:
        return View(self._endpoints.entries, self.nodes(), tuple(self._remotes.values()))

    def _policed(self, entries: Sequence[EndpointEntry]) -> tuple[EndpointEntry, ...]:
        enforced = self._policy.enforced
        return tuple(
            replace(entry, policed=enforced[entry.address]) if entry.address in enforced else entry for entry in entries
        )

    def _read_settings(self) -> dict[str, object]:
        """Return each remote cluster's configuration and certificate contents, for change detection."""
        configs: dict[str, object] = {}
        for name, text in settings.configured_clusters(self._place.settings_folder).items():
            try:
                config = settings.read_settings(text)
                files = [self._read(path) for path in (config.ca, config.certificate, config.key) if path is not None]
            except (settings.SettingsError, BadCertificateError):
                files = []  # the connection attempt reports the error
            configs[name] = (text, *files)
        return configs

    def _access(self, name: str) -> Access:
        try:
            config = settings.read_settings((self._place.settings_folder / name).read_text())
            _, host, port = settings.split_endpoint(config.endpoints[0])
        except OSError as error:
            raise UnreachableError(f"cannot read the etcd config of cluster {name}: {error.strerror}") from error
        except settings.SettingsError as error:
            raise UnreachableError(f"invalid etcd config of cluster {name}: {error}") from error
        addresses = self.resolve(host)
        if not addresses:
            raise UnreachableError(f"lookup {host}: no such host")
        ca, certificate, key = (
            self._read(path) if path else b"" for path in (config.ca, config.certificate, config.key)
        )
        return Access(Target(self.namespace, host, addresses, port), Tls(ca, certificate, key))

    def _read(self, path: PurePosixPath) -> bytes:
        try:
            return (self._place.tree / path.relative_to("/")).read_bytes()
        except OSError as error:
            raise BadCertificateError(f"open {path}: {(error.strerror or '').lower()}") from error

    async def _ask_kubernetes(self) -> tuple[str, str]:
        """Return the API server's (version, error), testing reachability from the node's network namespace."""
        endpoint = f"{self._place.control_plane.address}:{API_SERVER_PORT}"
        try:
            async with asyncio.timeout(KUBERNETES_S):
                await self._knock(self._place.control_plane.address, API_SERVER_PORT)
                version = await self._place.watch.client.request("GET", "/version")
        except OSError as error:
            return "", f"dial tcp {endpoint}: connect: {os.strerror(error.errno or 0).lower()}"
        except TimeoutError:
            return "", f"dial tcp {endpoint}: i/o timeout"
        except ApiError as error:
            return "", str(error)
        return f"{version.get('major', '')}.{version.get('minor', '')} ({version.get('gitVersion', '')})", ""

    async def _knock(self, address: IPv4Address, port: int) -> None:
        kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
        with netns.open_socket(self.namespace, socket.AF_INET, kind) as sock:
            await asyncio.get_running_loop().sock_connect(sock, (str(address), port))

    def _controllers(self) -> tuple[ControllerState, ...]:
        failures = self._failures | ({"sync-policy": self._policy.failure} if self._policy.failure else {})
        names = ("sync-datapath", "sync-endpoints", "sync-policy")
        local = [ControllerState(name, int(name in failures), failures.get(name, "")) for name in names]
        remotes = [
            ControllerState(f"remote-etcd-{name}", state.failures if state.last_error else 0, state.last_error)
            for name, state in ((name, remote.state) for name, remote in sorted(self._remotes.items()))
        ]
        return (*local, *remotes)


def _version(pod: KubeObject) -> str:
    image = next(container["image"] for container in pod["spec"]["containers"] if container["name"] == CONTAINER)
    return str(image).split("@")[0].rpartition(":")[2].removeprefix("v")


def _host_names(pod: KubeObject) -> dict[str, tuple[IPv4Address, ...]]:
    aliases: dict[str, tuple[IPv4Address, ...]] = {}
    for alias in pod["spec"].get("hostAliases") or ():
        for name in alias.get("hostnames") or ():
            aliases[name] = (*aliases.get(name, ()), IPv4Address(alias["ip"]))
    return aliases
