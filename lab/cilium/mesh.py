"""Assemble and run the simulated Cilium components of all clusters in the lab's agents process."""

from meshproof.lab.cilium.agent import CiliumController
from meshproof.lab.cilium.cni import CiliumPodNetwork
from meshproof.lab.cilium.datapath import KernelDatapath
from meshproof.lab.cilium.load_balancer import LoadBalancer
from meshproof.lab.cilium.operator import run_operator
from meshproof.lab.cilium.watch import CiliumWatch
from meshproof.lab.cluster.global_services import RemoteEndpointMap
from meshproof.lab.cluster.mesh import Clients, PodNetwork
from meshproof.lab.kube.client import run_all
from meshproof.lab.runtime.identities import CILIUM, CILIUM_OPERATOR
from meshproof.lab.topology import LabTopology

IDENTITIES = (CILIUM, CILIUM_OPERATOR)


class CiliumMesh:
    """Cilium's implementation of the protocol in `meshproof.lab.cluster.mesh`."""

    def __init__(self, topology: LabTopology, clients: Clients) -> None:
        self._topology = topology
        self._watches = {region.name: CiliumWatch(clients[region.name, CILIUM]) for region in topology.regions}
        self._datapaths = {node.name: KernelDatapath(node.netns, node.address) for node in topology.nodes}
        remote_endpoints = RemoteEndpointMap()
        self._controller = CiliumController(topology, self._watches, self._datapaths, remote_endpoints)
        self._balancers = [
            LoadBalancer(clients[each.name, CILIUM], each, remote_endpoints) for each in topology.regions
        ]
        self._operators = [clients[region, CILIUM_OPERATOR] for region in self._watches]

    def network(self, region: str) -> PodNetwork:
        """Return the CNI plugin of a region."""
        nodes = {node.name: node.netns for node in self._topology.region(region).nodes}
        return CiliumPodNetwork(
            nodes,
            self._watches[region].nodes,
            lambda node: self._datapaths[node].mtu,
            self._controller.admit,
        )

    def node_booted(self, node: str) -> None:
        """Let the node's next agent set up the datapath from scratch."""
        self._datapaths[node].tear_down()
        for balancer in self._balancers:
            balancer.node_booted(node)

    async def run(self) -> None:
        """Run agents and operators until cancelled."""
        balancers = (balancer.run() for balancer in self._balancers)
        await run_all(self._controller.run(), *map(run_operator, self._operators), *balancers)


create = CiliumMesh
