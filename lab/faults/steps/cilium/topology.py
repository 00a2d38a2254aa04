"""The regions and API paths that the `azure-cilium` faults refer to."""

from __future__ import annotations

from lab.topology import LabNode, LabTopology, azure_cilium

LAB: LabTopology = azure_cilium("faults")
"""Faults name nodes and addresses of this topology, so they need a lab of the default size."""

EASTUS, WESTUS, EUROPE = LAB.regions
SYSTEM = "/api/v1/namespaces/kube-system"
CONFIG = f"{SYSTEM}/configmaps/cilium-config"
DEPLOYMENTS = "/apis/apps/v1/namespaces/kube-system/deployments"
CILIUM = "/apis/cilium.io/v2"
IDENTITIES = f"{CILIUM}/ciliumidentities"


def cilium_node_path(node: LabNode) -> str:
    """Return the API path of a node's CiliumNode."""
    return f"{CILIUM}/ciliumnodes/{node.name}"
