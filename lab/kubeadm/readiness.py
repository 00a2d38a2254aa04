"""Check that a kubeadm lab node is ready; implements `profiles.MeshReadiness`."""

import socket

from meshproof.lab.cluster.readiness import NotReadyError
from meshproof.lab.runtime import netns
from meshproof.lab.topology import LabNode, LabTopology


def check_node(topology: LabTopology, node: LabNode) -> None:
    """Raise NotReadyError unless the node reaches kube-dns in every region, through kube-proxy and the VPC routes."""
    for region in topology.regions:
        with netns.open_socket(node.netns, socket.AF_INET, socket.SOCK_STREAM) as client:
            client.settimeout(0.5)
            try:
                client.connect((str(region.plan.dns_address), 53))
            except OSError as error:
                raise NotReadyError(f"{node.name} cannot connect to kube-dns of {region.name}: {error}") from None
