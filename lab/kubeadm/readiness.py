"""When a node of a kubeadm lab is ready; see `profiles.MeshReadiness`."""

from __future__ import annotations

import socket

from lab.cluster.readiness import NotReadyError
from lab.runtime import netns
from lab.topology import LabNode, LabTopology


def check_node(topology: LabTopology, node: LabNode) -> None:
    """The node reaches the DNS Service of every region, which takes kube-proxy, the CNI and the VPC routes.

    Raises:
        NotReadyError: it does not.
    """
    for region in topology.regions:
        with netns.open_socket(node.netns, socket.AF_INET, socket.SOCK_STREAM) as client:
            client.settimeout(0.5)
            try:
                client.connect((str(region.plan.dns_address), 53))
            except OSError as error:
                raise NotReadyError(f"{node.name} cannot connect to kube-dns of {region.name}: {error}") from None
