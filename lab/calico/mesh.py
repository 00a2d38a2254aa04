"""Assemble and run the simulated Calico components of all clusters in the lab's agents process."""

import asyncio

from meshproof.lab.calico.cni import CalicoPodNetwork
from meshproof.lab.calico.controller import CalicoController, CalicoWatch
from meshproof.lab.calico.federated_services import FederatedServices
from meshproof.lab.calico.operator import TigeraOperator
from meshproof.lab.calico.policy.engine import PolicyEngine
from meshproof.lab.calico.typha import Typha
from meshproof.lab.cluster.mesh import Clients, PodNetwork
from meshproof.lab.runtime.identities import CALICO_KUBE_CONTROLLERS, CALICO_NODE, CALICO_TYPHA, TIGERA_OPERATOR
from meshproof.lab.topology import LabTopology
from meshproof.provision.lab_options import PolicyPeers

IDENTITIES = (CALICO_NODE, CALICO_TYPHA, CALICO_KUBE_CONTROLLERS, TIGERA_OPERATOR)


class CalicoMesh:
    """Calico's implementation of the protocol in `meshproof.lab.cluster.mesh`."""

    def __init__(self, topology: LabTopology, clients: Clients) -> None:
        self._topology = topology
        self._watches = {region.name: CalicoWatch(clients[region.name, CALICO_NODE]) for region in topology.regions}
        self._typhas = [Typha(clients[region.name, CALICO_TYPHA], region.nodes) for region in topology.regions]
        self._engines = {
            region.name: PolicyEngine(region, clients[region.name, CALICO_NODE], typha.remote_pods)
            for region, typha in zip(topology.regions, self._typhas, strict=True)
        }
        self._services = [
            FederatedServices(clients[region.name, CALICO_KUBE_CONTROLLERS], region.nodes)
            for region in topology.regions
            if topology.policy_peers is PolicyPeers.FEDERATION
        ]
        self._controller = CalicoController(topology, self._watches, self._engines)
        self._operators = [TigeraOperator(clients[region.name, TIGERA_OPERATOR]) for region in topology.regions]

    def network(self, region: str) -> PodNetwork:
        """Return the CNI plugin of a region."""
        nodes = {node.name: node.netns for node in self._topology.region(region).nodes}
        watch = self._watches[region]
        return CalicoPodNetwork(nodes, watch.ipam, watch.pod_mtu, self._engines[region].admit)

    def node_booted(self, node: str) -> None:
        """Program the node's tunnel and filters again. Policy follows when its calico-node container restarts."""
        self._controller.reset(node)

    async def run(self) -> None:
        """Run until cancelled, starting routing before the other components."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._controller.run())
            for watch in self._watches.values():
                await watch.synced()
            for components in (self._engines.values(), self._typhas, self._services, self._operators):
                for component in components:
                    tasks.create_task(component.run())


create = CalicoMesh
