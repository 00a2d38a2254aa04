"""Assemble and run the simulated Calico components of all clusters in the lab's agents process.

For calico-node, one loop computes the desired state of all nodes after each burst of events, and one loop per node
applies it. There is no periodic resync; only failures are retried.
"""

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import dataclass

from meshproof.lab.calico import bird, birdconfig, felix
from meshproof.lab.calico.cni import CalicoPodNetwork
from meshproof.lab.calico.control_plane import BGP_SECRET, FELIX_HEALTH_PORT, LOOPBACK, NAMESPACE
from meshproof.lab.calico.federation import FederatedServices, Typha
from meshproof.lab.calico.ipam import Ipam
from meshproof.lab.calico.node_status import NodeStatusReporter
from meshproof.lab.calico.operator import TigeraOperator
from meshproof.lab.calico.policy.engine import PolicyEngine
from meshproof.lab.calico.resources import (
    BGP_CONFIGURATIONS,
    BGP_PEERS,
    BLOCK_AFFINITIES,
    FELIX_CONFIGURATIONS,
    IP_POOLS,
    IPAM_BLOCKS,
    BgpConfiguration,
    CalicoCluster,
    FelixConfiguration,
    SecretKeyRef,
    read_all,
    read_bgp_configuration,
    read_bgp_peer,
    read_block_affinity,
    read_felix_configuration,
    read_node,
    read_passwords,
    read_pool,
)
from meshproof.lab.cluster.health import serve_health
from meshproof.lab.kube.client import NODES, SECRETS, ApiClient, Clients, Reflector, run_all, synced
from meshproof.lab.runtime import kernel
from meshproof.lab.runtime.identities import CALICO_KUBE_CONTROLLERS, CALICO_NODE, CALICO_TYPHA, TIGERA_OPERATOR
from meshproof.lab.runtime.kernel import supports_tcp_md5
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.provision.files import write_secret
from meshproof.provision.lab_options import PolicyPeers

log = logging.getLogger(__name__)

DEBOUNCE_S = 0.02

RETRY_MIN_S = 0.1
RETRY_MAX_S = 2.0
BIRD_FOLDER = "var/run/calico"


class CalicoWatch:
    """Watch caches of one cluster's Calico resources."""

    def __init__(self, client: ApiClient) -> None:
        self.nodes = Reflector(client, NODES)
        self.pools = Reflector(client, IP_POOLS)
        self.affinities = Reflector(client, BLOCK_AFFINITIES)
        self.blocks = Reflector(client, IPAM_BLOCKS)
        self._bgp = Reflector(client, BGP_CONFIGURATIONS)
        self._peers = Reflector(client, BGP_PEERS)
        self._felix = Reflector(client, FELIX_CONFIGURATIONS)
        self._secrets = Reflector(client, SECRETS, namespace=NAMESPACE, fieldSelector=f"metadata.name={BGP_SECRET}")
        self.ipam = Ipam(client, nodes=self.nodes, pools=self.pools, affinities=self.affinities, blocks=self.blocks)
        self._all = [value for value in vars(self).values() if isinstance(value, Reflector)]

    async def run(self, changed: asyncio.Event) -> None:
        """Watch until cancelled, and set `changed` on every change that can affect routing or filtering."""
        for reflector in self._all:
            if reflector is not self.blocks:
                reflector.add_handler(lambda _change: changed.set())
        await run_all(*(reflector.run() for reflector in self._all), self.ipam.run())

    async def synced(self) -> None:
        """Wait for the initial list of every resource."""
        await synced(*self._all)

    def snapshot(self) -> CalicoCluster:
        """Parse the current resources. Invalid ones are logged and skipped."""
        bgp = self._bgp.get("default")
        return CalicoCluster(
            nodes=read_all(read_node, self.nodes, log.warning),
            pools=read_all(read_pool, self.pools, log.warning),
            bgp=next(iter(read_all(read_bgp_configuration, [bgp] if bgp else [], log.warning)), BgpConfiguration()),
            peers=read_all(read_bgp_peer, self._peers, log.warning),
            blocks=read_all(read_block_affinity, self.affinities, log.warning),
            felix=self._felix_configuration(),
            passwords=self._passwords(),
        )

    def pod_mtu(self) -> int:
        """Return the MTU for a new pod."""
        return self._felix_configuration().ipip_mtu

    def _felix_configuration(self) -> FelixConfiguration:
        obj = self._felix.get("default")
        parsed = read_all(read_felix_configuration, [obj] if obj else [], log.warning)
        return next(iter(parsed), FelixConfiguration())

    def _passwords(self) -> tuple[tuple[SecretKeyRef, str], ...]:
        """Return (Secret key reference, BGP password) pairs.

        Return none if the kernel lacks TCP MD5, so that BGP sessions still come up.
        """
        if not supports_tcp_md5():
            return ()
        return tuple(pair for pairs in read_all(read_passwords, self._secrets, log.warning) for pair in pairs)


@dataclass(frozen=True)
class _DesiredState:
    """A node's bird.cfg contents and kernel state."""

    bird: str
    dataplane: felix.DataplaneState


class _NodeReconciler:
    """Reconciles one node with its most recent desired state."""

    def __init__(self, node: LabNode) -> None:
        self.name = node.name
        self.region = node.region
        self.netns = node.netns
        self._folder = host_tree(node.name) / BIRD_FOLDER
        self._dataplane = felix.Dataplane(node.netns)
        self._desired: _DesiredState | None = None
        self._applied: _DesiredState | None = None
        self._changed = asyncio.Event()

    @property
    def is_ready(self) -> bool:
        """Whether the kernel and BIRD have applied the desired state."""
        return self._desired is not None and self._applied == self._desired

    def set_desired(self, desired: _DesiredState) -> None:
        if desired != self._desired:
            if self._desired is None or desired.bird != self._desired.bird:
                self._write_bird_config(desired.bird)
            self._desired = desired
            self._changed.set()

    def reset(self) -> None:
        """Forget what was applied to the node, so that `run` applies the whole desired state again."""
        self._dataplane, self._applied = felix.Dataplane(self.netns), None
        self._changed.set()

    async def run(self) -> None:
        """Apply each new desired state."""
        delay = RETRY_MIN_S
        while True:
            await self._changed.wait()
            self._changed.clear()
            desired, applied, dataplane = self._desired, self._applied, self._dataplane
            if desired is None:
                continue
            try:
                if applied is None or desired.dataplane != applied.dataplane:
                    await asyncio.to_thread(dataplane.apply, desired.dataplane)
                if applied is None or desired.bird != applied.bird:
                    await bird.reconfigure(self._folder / "bird.ctl")
            except (kernel.KernelError, bird.BirdError) as error:
                # An unreachable BIRD is still starting. Retry, since it may have read an outdated file.
                expected = isinstance(error, bird.BirdError) and not isinstance(error, bird.BirdConfigError)
                level = logging.DEBUG if expected else logging.WARNING
                log.log(level, "%s: retrying in %.1f s: %s", self.name, delay, error)
                await self._wait_for_retry(delay)
                delay = min(2 * delay, RETRY_MAX_S)
                continue
            if dataplane is self._dataplane:  # not reset meanwhile
                self._applied, delay = desired, RETRY_MIN_S

    async def serve_health(self, policy: PolicyEngine) -> None:
        """Serve Felix's readiness probe, which passes once routing and policy are applied."""
        await serve_health(
            self.netns, LOOPBACK, FELIX_HEALTH_PORT, is_ready=lambda: self.is_ready and policy.has_applied(self.name)
        )

    async def _wait_for_retry(self, delay: float) -> None:
        try:
            async with asyncio.timeout(delay):
                await self._changed.wait()
        except TimeoutError:
            self._changed.set()

    def _write_bird_config(self, text: str) -> None:
        """Replace bird.cfg, which contains passwords, atomically so that a starting BIRD never reads a partial file."""
        self._folder.mkdir(parents=True, exist_ok=True)
        temporary = self._folder / "bird.cfg.new"
        write_secret(temporary, text.encode())
        temporary.rename(self._folder / "bird.cfg")


class CalicoMesh:
    """The simulated Calico of all clusters. The nodes' network namespaces must exist."""

    IDENTITIES = (CALICO_NODE, CALICO_TYPHA, CALICO_KUBE_CONTROLLERS, TIGERA_OPERATOR)
    """The identities for which the simulated Calico needs an API client in every cluster."""

    def __init__(self, topology: LabTopology, clients: Clients) -> None:
        self._watches = {region.name: CalicoWatch(clients[region.name, CALICO_NODE]) for region in topology.regions}
        self._typhas = [Typha(clients[region.name, CALICO_TYPHA], region.nodes) for region in topology.regions]
        self._engines = {
            region.name: PolicyEngine(region, clients[region.name, CALICO_NODE], typha.remote_pods)
            for region, typha in zip(topology.regions, self._typhas, strict=True)
        }
        self._services = [
            FederatedServices(clients[region.name, CALICO_KUBE_CONTROLLERS])
            for region in topology.regions
            if topology.policy_peers is PolicyPeers.FEDERATION
        ]
        self._agents = [_NodeReconciler(node) for node in topology.nodes]
        self._changed = asyncio.Event()
        self._operators = [TigeraOperator(clients[region.name, TIGERA_OPERATOR]) for region in topology.regions]
        self._reporters = [
            NodeStatusReporter(
                clients[region.name, CALICO_NODE],
                {node.name: host_tree(node.name) / BIRD_FOLDER / "bird.ctl" for node in region.nodes},
            )
            for region in topology.regions
        ]

    def network(self, region: str) -> CalicoPodNetwork:
        """Return the CNI plugin of a region."""
        watch = self._watches[region]
        return CalicoPodNetwork(watch.ipam, watch.pod_mtu, self._engines[region].admit)

    async def node_booted(self, node: str) -> None:
        """Program the node's tunnel and filters again. Policy follows when its calico-node container restarts."""
        next(agent for agent in self._agents if agent.name == node).reset()

    async def run(self) -> None:
        """Run the simulated Calico components of all clusters until cancelled, starting with routing."""
        async with asyncio.TaskGroup() as tasks:
            for watch in self._watches.values():
                tasks.create_task(watch.run(self._changed))
            for agent in self._agents:
                tasks.create_task(agent.run())
                tasks.create_task(agent.serve_health(self._engines[agent.region]))
            tasks.create_task(self._reconcile_loop())
            for watch in self._watches.values():
                await watch.synced()
            for components in (self._engines.values(), self._typhas, self._services, self._operators, self._reporters):
                for component in components:
                    tasks.create_task(component.run())

    async def _reconcile_loop(self) -> None:
        for watch in self._watches.values():
            await watch.synced()
        self._changed.set()
        previous: dict[str, CalicoCluster] = {}
        while True:
            await self._changed.wait()
            await asyncio.sleep(DEBOUNCE_S)
            self._changed.clear()
            clusters = {region: watch.snapshot() for region, watch in self._watches.items()}
            if clusters != previous:
                previous = clusters
                self._update_nodes(clusters)

    def _update_nodes(self, clusters: Mapping[str, CalicoCluster]) -> None:
        tunnel_nodes = [node for cluster in clusters.values() for node in cluster.nodes]
        by_name = {node.name: node for node in tunnel_nodes}
        for agent in self._agents:
            if node := by_name.get(agent.name):
                cluster = clusters[agent.region]
                config = birdconfig.render(cluster, node, tunnel_nodes)
                agent.set_desired(_DesiredState(config, felix.desired_state(cluster, node)))
