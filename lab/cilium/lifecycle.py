"""Run one instance of a node's Cilium agent, which syncs endpoints, remote clusters, tunnels and policy.

An instance lasts as long as its container. It inherits kernel state, but no caches, from its predecessor.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

from meshproof.lab.cilium import cluster_view, health, keys, settings
from meshproof.lab.cilium.connection import EtcdTarget, EtcdUnreachableError
from meshproof.lab.cilium.datapath import KernelDatapath
from meshproof.lab.cilium.dbg import command
from meshproof.lab.cilium.endpoints import ClusterInfo, IdentityAllocator, LocalEndpoints, identity_labels
from meshproof.lab.cilium.etcd import Backoff
from meshproof.lab.cilium.load_balancer import RemoteEndpoint, RemoteEndpointMap
from meshproof.lab.cilium.policy.enforcer import AgentView, PolicyEnforcer
from meshproof.lab.cilium.policy.model import PolicySemantics
from meshproof.lab.cilium.remote import ClusterIds, KvstoreAccess, RemoteClusterSync
from meshproof.lab.cilium.state import (
    AgentState,
    ControllerState,
    EndpointEntry,
    NodeEntry,
    NodeHealth,
    NodeSource,
    TunnelEntry,
    minor_version,
)
from meshproof.lab.cilium.watch import CONFIG_MAP, NAMESPACE, CiliumWatch
from meshproof.lab.cluster.health import serve_health
from meshproof.lab.kube.client import ApiError, KubeObject
from meshproof.lab.runtime import kernel, netns
from meshproof.lab.topology import API_SERVER_PORT, LabNode

log = logging.getLogger(__name__)

DEBOUNCE_S = 0.02
RETRY_MIN_S = 0.1
RETRY_MAX_S = 2.0
FILES_POLL_S = 0.5
API_TIMEOUT_S = 3.0
CONTAINER = "cilium-agent"


@dataclass(frozen=True)
class NodeContext:
    """The per-node state that survives agent restarts.

    Attributes:
        tree: the directory that serves as the node's root file system.
        control_plane: the node that hosts the cluster's API server.
        remote_endpoints: the backends of global services in other clusters, per node.
        pods_changed: set when a local pod or a Namespace changes, or a CiliumEndpoint is deleted.
        nodes_changed: set when a CiliumNode changes.
        policy_changed: set when a policy changes, or a resource that its selectors resolve against.
    """

    node: LabNode
    tree: Path
    control_plane: LabNode
    watch: CiliumWatch
    datapath: KernelDatapath
    allocator: IdentityAllocator
    remote_endpoints: RemoteEndpointMap
    pods_changed: asyncio.Event = field(default_factory=asyncio.Event)
    nodes_changed: asyncio.Event = field(default_factory=asyncio.Event)
    policy_changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def settings_folder(self) -> Path:
        """The directory with one etcd configuration file per remote cluster."""
        return self.tree / settings.FOLDER.relative_to("/")


class AgentInstance:
    """A running agent. It takes its version from the pod's image tag and resolves names from its hostAliases."""

    def __init__(self, context: NodeContext, pod: KubeObject) -> None:
        self._context = context
        self._version = _version(pod)
        self._host_aliases = _parse_host_aliases(pod)
        config = context.watch.config_maps.get(CONFIG_MAP, NAMESPACE) or {}
        self._settings: dict[str, str] = dict(config.get("data") or {})
        self._cluster = ClusterInfo.from_settings(self._settings)
        self._ids = ClusterIds(self._cluster.name, self._cluster.cluster_id)
        self._remotes: dict[str, RemoteClusterSync] = {}
        self._remotes_changed = asyncio.Event()
        node = context.node
        self._endpoints = LocalEndpoints(node.name, node.address, self._cluster, context.watch, context.allocator)
        self._health_enabled = self._settings.get("enable-health-checking", "true") == "true"
        self._failures: dict[str, str] = {}
        self._remotes_synced = asyncio.Event()
        semantics = PolicySemantics.from_settings(self._cluster.name, minor_version(self._version), self._settings)
        self._policy = PolicyEnforcer(
            node.name, context.watch, semantics, self._settings, self._policy_view, context.policy_changed
        )

    async def run(self) -> None:
        """Set up the node's datapath, then sync endpoints, remote clusters, tunnels and policy until cancelled."""
        local = await self._wait_for_local_node()
        assert local.router is not None
        assert local.pod_cidr is not None
        await self._retry_datapath(self._context.datapath.set_up, local.router, local.pod_cidr, self._settings)
        log.info("%s: agent version %s started", self._context.node.name, self._version)
        inherited = await asyncio.to_thread(self._context.datapath.tunnel_map)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(
                command.serve(self._context.tree / command.SOCKET, lambda request: command.run_command(request, self))
            )
            tasks.create_task(self._sync_endpoints())
            tasks.create_task(self._sync_remotes(tasks))
            tasks.create_task(self._sync_tunnels(inherited))
            tasks.create_task(self._policy.run(self._remotes_synced))
            if self._health_enabled:
                tasks.create_task(serve_health(self.namespace, "0.0.0.0", health.PORT, lambda: True))  # noqa: S104

    def disconnect(self) -> None:
        """Disconnect from all remote clusters. Call this when cancelling `run`."""
        for remote in self._remotes.values():
            remote.disconnect()

    async def admit(self, pod: KubeObject, address: IPv4Address) -> None:
        """Wait until policy is programmed for a new local pod."""
        namespace = self._context.watch.namespaces.get(pod["metadata"]["namespace"])
        await self._policy.admit(pod, identity_labels(pod, namespace, self._cluster.name), address)

    # --- The interface for `cilium-dbg`

    @property
    def namespace(self) -> str:
        """The network namespace that the agent connects from."""
        return self._context.node.netns

    def resolve(self, host: str) -> tuple[IPv4Address, ...]:
        """Resolve an IP literal or one of the pod's hostAliases."""
        try:
            return (IPv4Address(host),)
        except ValueError:
            return self._host_aliases.get(host, ())

    async def probe(self) -> tuple[NodeHealth, ...]:
        """Probe every known node with ICMP and HTTP and return the results; none if health checking is disabled."""
        return await health.probe(self.namespace, self.nodes()) if self._health_enabled else ()

    def nodes(self) -> tuple[NodeEntry, ...]:
        """Return all known nodes, the local node first."""
        name = self._context.node.name
        local = [
            replace(node, source=NodeSource.LOCAL if node.name == name else NodeSource.CUSTOM_RESOURCE)
            for obj in self._context.watch.nodes
            if (node := keys.parse_cilium_node(obj, self._cluster.name, self._cluster.cluster_id))
        ]
        remote_nodes = [node for remote in self._remotes.values() for node in remote.cache.nodes.values()]
        return tuple(sorted(local, key=lambda node: node.source is not NodeSource.LOCAL)) + tuple(remote_nodes)

    async def state(self, *, maps: bool = False) -> AgentState:
        """Return a snapshot of the agent. With `maps`, also build the ipcache from the tunnel map."""
        context = self._context
        nodes = self.nodes()
        tunnels = await asyncio.to_thread(context.datapath.tunnel_map) if maps else ()
        kubernetes_error = await self._check_api_server()
        entries = self._with_enforcement(self._endpoints.entries)
        remotes = [remote for _, remote in sorted(self._remotes.items())]
        return AgentState(
            version=self._version,
            cluster=self._cluster.name,
            cluster_id=self._cluster.cluster_id,
            node=context.node.name,
            settings=self._settings,
            kubernetes_error=kubernetes_error,
            connections=context.datapath.connections() if maps else 0,
            nodes=nodes,
            ipcache=cluster_view.build_ipcache(context.watch, nodes, remotes, tunnels) if maps else (),
            identities=cluster_view.list_identities(context.watch, remotes),
            endpoints=entries,
            services=cluster_view.list_services(context.watch, self._cluster.name, remotes),
            remotes=tuple(remote.state for remote in remotes),
            controllers=self._controllers(),
        )

    # --- Background tasks

    async def _sync_endpoints(self) -> None:
        backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S)
        while True:
            self._context.pods_changed.clear()
            try:
                await self._endpoints.sync()
            except ApiError as error:
                self._failures["sync-endpoints"] = str(error)
                log.info("%s: endpoint sync failed: %s", self._context.node.name, error)
                await backoff.wait()
                continue
            self._failures.pop("sync-endpoints", None)
            backoff.reset()
            self._context.policy_changed.set()
            await self._context.pods_changed.wait()
            await asyncio.sleep(DEBOUNCE_S)

    async def _sync_remotes(self, tasks: asyncio.TaskGroup) -> None:
        """Maintain a connection to each configured remote cluster, and reconnect when its configuration changes.

        As in Cilium, changed certificates apply only to later connections.
        """
        running: dict[str, asyncio.Task[None]] = {}
        previous: dict[str, str] | None = None
        while True:
            configs = dict(await asyncio.to_thread(settings.configured_clusters, self._context.settings_folder))
            configs.pop(self._cluster.name, None)
            for name in running.keys() - configs.keys():
                running.pop(name).cancel()
                self._remotes.pop(name).disconnect()
                self._ids.release(name)
            for name, content in configs.items():
                if name not in running:
                    remote = RemoteClusterSync(
                        self._context.node.name,
                        name,
                        partial(self.access, name),
                        self._ids.accept,
                        self._on_remote_change,
                    )
                    self._remotes[name] = remote
                    running[name] = tasks.create_task(remote.run())
                elif previous and previous[name] != content:
                    self._remotes[name].reconnect()
            if configs != previous:
                self._on_remote_change()
            previous = configs
            await asyncio.sleep(FILES_POLL_S)

    def _on_remote_change(self) -> None:
        self._remotes_changed.set()
        self._context.policy_changed.set()
        if all(remote.state.synced for remote in self._remotes.values()):
            self._remotes_synced.set()
        self._publish_backends()

    def _publish_backends(self) -> None:
        """Publish the remote backends of global services to the node's service proxy.

        After an agent restart, the previous backends are kept until all remote clusters have synced.
        """
        node = self._context.node.netns
        backends = frozenset(
            RemoteEndpoint(
                service.namespace, service.name, backend.name, backend.protocol, backend.address, backend.port
            )
            for service in cluster_view.shared_services(self._remotes.values())
            for backend in service.backends
        )
        if not self._remotes_synced.is_set():
            backends |= self._context.remote_endpoints.for_node(node)
        self._context.remote_endpoints.update(node, backends)

    async def _sync_tunnels(self, inherited: Sequence[TunnelEntry]) -> None:
        """Keep the tunnel map in sync with the known nodes.

        The previous agent's entries are kept until all remote clusters have synced, so an agent restart does not
        interrupt traffic even while a kvstore is down.
        """
        applied: set[TunnelEntry] | None = None
        while True:
            self._context.nodes_changed.clear()
            self._remotes_changed.clear()
            desired = {
                TunnelEntry(node.pod_cidr, node.address)
                for node in self.nodes()
                if node.pod_cidr is not None and node.source is not NodeSource.LOCAL
            }
            if not all(remote.state.synced for remote in self._remotes.values()) or not self._remotes:
                prefixes = {entry.prefix for entry in desired}
                desired |= {entry for entry in inherited if entry.prefix not in prefixes}
            if desired != applied:
                await self._retry_datapath(self._context.datapath.sync, desired)
                applied = desired
            waits = {
                asyncio.create_task(event.wait()) for event in (self._context.nodes_changed, self._remotes_changed)
            }
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for wait in waits:
                    wait.cancel()
            await asyncio.sleep(DEBOUNCE_S)

    async def _retry_datapath(self, operation: Callable[..., None], *arguments: object) -> None:
        """Run a blocking datapath operation, retrying with backoff until it succeeds."""
        backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S)
        while True:
            try:
                await asyncio.to_thread(operation, *arguments)
            except kernel.KernelError as error:
                self._failures["sync-datapath"] = str(error)
                log.warning("%s: %s", self._context.node.name, error)
                await backoff.wait()
            else:
                self._failures.pop("sync-datapath", None)
                return

    # --- Helpers

    async def _wait_for_local_node(self) -> NodeEntry:
        """Wait until the local CiliumNode has a pod CIDR and a router IP."""
        while True:
            self._context.nodes_changed.clear()
            obj = self._context.watch.nodes.get(self._context.node.name)
            node = keys.parse_cilium_node(obj, self._cluster.name, self._cluster.cluster_id) if obj else None
            if node and node.pod_cidr and node.router:
                return node
            await self._context.nodes_changed.wait()

    def _policy_view(self) -> AgentView:
        return self._endpoints.entries, self.nodes(), tuple(self._remotes.values())

    def _with_enforcement(self, entries: Sequence[EndpointEntry]) -> tuple[EndpointEntry, ...]:
        enforced = self._policy.enforced
        return tuple(
            replace(entry, enforcement=enforced[entry.address]) if entry.address in enforced else entry
            for entry in entries
        )

    def access(self, name: str) -> KvstoreAccess:
        """Read the current endpoint and credentials of a remote cluster. Raises EtcdError."""
        try:
            config = settings.read_settings((self._context.settings_folder / name).read_text())
            _, host, port = settings.split_endpoint(config.endpoints[0])
        except OSError as error:
            raise EtcdUnreachableError(f"cannot read the etcd config of cluster {name}: {error.strerror}") from error
        except settings.SettingsError as error:
            raise EtcdUnreachableError(f"invalid etcd config of cluster {name}: {error}") from error
        addresses = self.resolve(host)
        if not addresses:
            raise EtcdUnreachableError(f"lookup {host}: no such host")
        tls = settings.read_tls(self._context.tree, config)
        return KvstoreAccess(EtcdTarget(self.namespace, host, addresses, port), tls)

    async def _check_api_server(self) -> str:
        """Return why the API server is unreachable from the node's network namespace, or "" if it responds."""
        endpoint = f"{self._context.control_plane.address}:{API_SERVER_PORT}"
        try:
            async with asyncio.timeout(API_TIMEOUT_S):
                await self._tcp_connect(self._context.control_plane.address, API_SERVER_PORT)
                await self._context.watch.client.request("GET", "/version")
        except TimeoutError:
            return f"dial tcp {endpoint}: i/o timeout"
        except OSError as error:
            return f"dial tcp {endpoint}: connect: {os.strerror(error.errno or 0).lower()}"
        except ApiError as error:
            return str(error)
        return ""

    async def _tcp_connect(self, address: IPv4Address, port: int) -> None:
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


def _parse_host_aliases(pod: KubeObject) -> dict[str, tuple[IPv4Address, ...]]:
    aliases: dict[str, tuple[IPv4Address, ...]] = {}
    for alias in pod["spec"].get("hostAliases") or ():
        for name in alias.get("hostnames") or ():
            aliases[name] = (*aliases.get(name, ()), IPv4Address(alias["ip"]))
    return aliases
