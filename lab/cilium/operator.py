"""Simulate the Cilium operator's validation of pod CIDRs, which it reports in `status.ipam.operator-status`.

The lab creates the CiliumNodes with their pod CIDRs, so nothing is allocated here.
"""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network

from meshproof.lab.cilium.watch import CILIUM_NODES, CONFIG_MAP, NAMESPACE
from meshproof.lab.kube.client import CONFIG_MAPS, ApiClient, Reflector, reconcile


def allocation_error(node: str, pod_cidrs: Mapping[str, Sequence[IPv4Network]], pool: Sequence[IPv4Network]) -> str:
    """Return the error for a node's pod CIDRs, given those of all nodes by name; "" if there is none."""
    for cidr in pod_cidrs[node]:
        if not any(map(cidr.subnet_of, pool)):
            return f"podCIDR {cidr} is not part of the cluster pool {', '.join(map(str, pool))}"
        for other, cidrs in pod_cidrs.items():
            if other != node and any(map(cidr.overlaps, cidrs)):
                return f"podCIDR {cidr} overlaps with that of node {other}"
    return ""


async def run_operator(client: ApiClient) -> None:
    """Run the operator of one cluster until cancelled."""
    nodes, config_maps = Reflector(client, CILIUM_NODES), Reflector(client, CONFIG_MAPS, namespace=NAMESPACE)

    async def update_statuses() -> None:
        settings = (config_maps.get(CONFIG_MAP, NAMESPACE) or {}).get("data", {})
        pool = [IPv4Network(text) for text in settings.get("cluster-pool-ipv4-cidr", "").split()]
        by_name = {node["metadata"]["name"]: node for node in nodes}
        pod_cidrs = {name: list(map(IPv4Network, node["spec"]["ipam"]["podCIDRs"])) for name, node in by_name.items()}
        for name, node in by_name.items():
            error = allocation_error(name, pod_cidrs, pool)
            if node.get("status", {}).get("ipam", {}).get("operator-status", {}).get("error", "") != error:
                await client.patch_status(CILIUM_NODES, name, {"ipam": {"operator-status": {"error": error or None}}})

    await reconcile(update_statuses, nodes, config_maps)
