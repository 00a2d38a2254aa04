"""Check that a Cilium lab node has converged: routes, tunnels, remote clusters and policy enforcement.

Every check raises NotReadyError until its condition holds.
"""

import json
import socket
from typing import Any

from meshproof.lab.cilium.datapath import tunnel_map
from meshproof.lab.cluster.readiness import NotReadyError, main_table
from meshproof.lab.runtime.kernel import KernelError
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.plan import DATABASE

_AGENT_TIMEOUT_S = 0.5
_SYNCED = ("nodes", "endpoints", "identities", "services")


def check_node(topology: LabTopology, node: LabNode) -> None:
    """Run all readiness checks for a node."""
    check_routes(topology, node)
    check_tunnels(topology, node)
    check_remote_clusters(topology, node)
    check_policy(topology, node)


def check_routes(topology: LabTopology, node: LabNode) -> None:
    """Verify that the main table has a route to the pod CIDR of every node, including this one."""
    routes, expected = main_table(node), [other.block for other in topology.nodes]
    missing = [block for block in expected if block not in routes]
    if missing:
        raise NotReadyError(f"{node.name} has no route to {missing[0]} ({len(missing)}/{len(expected)} missing)")


def check_tunnels(topology: LabTopology, node: LabNode) -> None:
    """Verify that the tunnel map has every other node's pod CIDR, with that node's IP."""
    expected = {other.block: other.address for other in topology.nodes if other is not node}
    try:
        tunnels = {entry.prefix: entry.endpoint for entry in tunnel_map(node.netns)}
    except KernelError as error:
        raise NotReadyError(str(error)) from None
    missing = [block for block, address in expected.items() if tunnels.get(block) != address]
    if missing:
        raise NotReadyError(f"{node.name} has no tunnel for {missing[0]} ({len(missing)}/{len(expected)} missing)")


def check_remote_clusters(topology: LabTopology, node: LabNode) -> None:
    """Verify that the agent reports every remote cluster as ready and fully synced."""
    status = _query_json(node, "status")
    clusters = {cluster["name"]: cluster for cluster in status.get("cluster-mesh", {}).get("clusters", ())}
    for region in topology.regions:
        if region.name != node.region:
            name = str(region.plan.cluster_name)
            if not _is_synced(clusters.get(name, {})):
                message = clusters.get(name, {}).get("status", "not configured")
                raise NotReadyError(f"the agent on {node.name} is not in sync with cluster {name}: {message}")


def check_policy(topology: LabTopology, node: LabNode) -> None:
    """Verify that the agent enforces ingress and egress policy on the node's database pods."""
    intent = topology.plan.policy
    if intent is None:
        return
    expected = {f"k8s:{key}={value}" for key, value in intent.labels(DATABASE, node.region).items()}
    for endpoint in _query_json(node, "endpoint", "list"):
        status = endpoint["status"]
        if expected <= set(status["identity"]["labels"]) and status["policy"]["realized"]["policy-enabled"] != "both":
            pod = status["external-identifiers"]["k8s-pod-name"]
            raise NotReadyError(f"the agent on {node.name} does not enforce policy on {pod}")


def _query_json(node: LabNode, *args: str) -> Any:
    """Return the parsed JSON output of a `cilium-dbg` command."""
    try:
        return json.loads(query_agent(node, "cilium-dbg", *args, "-o", "json"))
    except (OSError, ValueError) as error:
        raise NotReadyError(f"the agent on {node.name} does not respond: {error}") from None


def query_agent(node: LabNode, *argv: str) -> str:
    """Send a command line to the socket of the node's agent and return its stdout.

    Raises:
        OSError: the connection failed or timed out.
        ValueError: the reply is not valid JSON.
    """
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(_AGENT_TIMEOUT_S)
        sock.connect(str(host_tree(node.name) / "var/run/cilium/cilium.sock"))
        sock.sendall(json.dumps({"argv": argv}).encode() + b"\n")
        with sock.makefile("rb") as stream:
            return str(json.loads(stream.readline())["out"])


def _is_synced(cluster: dict[str, Any]) -> bool:
    synced = cluster.get("synced") or {}
    return bool(cluster.get("ready")) and all(synced.get(resource) for resource in _SYNCED)
