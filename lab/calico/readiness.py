"""Check that a Calico lab node has converged: kernel routes, BGP sessions and Typha federation.

Every check raises NotReadyError until its condition holds.
"""

from datetime import timedelta

from meshproof.lab.calico import bird
from meshproof.lab.calico.control_plane import TYPHA_LOGS, remote_cluster_name, remote_log_name
from meshproof.lab.cluster.readiness import NotReadyError, main_table
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.provision.lab_options import PolicyPeers

BIRD_SOCKET = "var/run/calico/bird.ctl"
_BIRD_TIMEOUT = timedelta(seconds=0.5)
_IN_SYNC = "in-sync"


def check_node(topology: LabTopology, node: LabNode) -> None:
    """Verify a node's routes and BGP sessions and, on a control plane node, its cluster's federation."""
    check_routes(topology, node)
    check_sessions(topology, node)
    if node.is_control_plane and topology.policy_peers is PolicyPeers.FEDERATION:
        check_federation(topology, topology.region(node.region))


def check_routes(topology: LabTopology, node: LabNode) -> None:
    """Verify that the FIB has a usable route to every other node's block and every remote service CIDR."""
    routes = main_table(node)
    expected = [other.block for other in topology.nodes if other is not node]
    expected += [region.plan.service_cidr for region in topology.regions if region.name != node.region]
    missing = [cidr for cidr in expected if cidr not in routes]
    if missing:
        raise NotReadyError(f"{node.name} has no route to {missing[0]} ({len(missing)}/{len(expected)} missing)")


def check_sessions(topology: LabTopology, node: LabNode) -> None:
    """Verify that the node's client-to-reflector and reflector-to-reflector BGP sessions are Established."""
    clients = len(topology.region(node.region).nodes) - 1
    expected = clients + len(topology.regions) - 1 if node.is_reflector else 1
    try:
        reply = bird.query(host_tree(node.name) / BIRD_SOCKET, "show protocols", _BIRD_TIMEOUT)
    except bird.BirdError as error:
        raise NotReadyError(f"BIRD on {node.name} does not respond: {error}") from None
    sessions = [line for line in reply.lines if " BGP " in line]
    established = sum("Established" in line for line in sessions)
    if established != expected:
        raise NotReadyError(f"{node.name} has {established} of {expected} BGP sessions established")


def check_federation(topology: LabTopology, region: LabRegion) -> None:
    """Verify that the region's most recent Typha log reports every remote cluster as in sync."""
    logs = [log for node in region.nodes for log in (host_tree(node.name) / TYPHA_LOGS).glob("*.log")]
    text = max(logs, key=lambda log: log.stat().st_mtime).read_text() if logs else ""
    for other in topology.regions:
        name = remote_log_name(remote_cluster_name(other.name))
        lines = [line for line in text.splitlines() if name in line]
        if other is not region and not (lines and _IN_SYNC in lines[-1]):
            raise NotReadyError(
                f"Typha in {region.name} is not in sync with {other.name}: {lines[-1] if lines else 'no log entry'}"
            )
