"""Map requirement ids to judges, and run them on a set of synthetic facts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date

from meshproof.analysis.addressing import allocation
from meshproof.analysis.control_plane import datastore, global_services, health, remote_clusters, sync
from meshproof.analysis.mtu import path_mtu
from meshproof.analysis.reachability import egress, leftover_pods, matrix, performance, services
from meshproof.analysis.routing import bgp, cluster_id, ip_pools, routes
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import ProbeProtocol
from meshproof.model.plan import Cni
from meshproof.model.verdict import Outcome, Verdict
from meshproof.model.waivers import apply_waivers
from tests.unit.analysis.world import World

Judges = Mapping[str, Callable[[World], Verdict]]


@dataclass(frozen=True)
class FaultCase:
    """A change to healthy facts, with its expected verdicts.

    Attributes:
        violates: exactly the requirements that must be violated.
        messages: substrings expected in the findings of the first of them.
    """

    name: str
    inject: Callable[[World], World]
    violates: tuple[str, ...]
    messages: tuple[str, ...] = ()


COMMON: Judges = {
    "NET-ADDR-001": lambda w: allocation.judge_vpcs_disjoint(w.plan, w.networks),
    "NET-ADDR-002": lambda w: allocation.judge_subnets_as_planned(w.plan, w.networks),
    "NET-ADDR-003": lambda w: allocation.judge_pod_cidrs_disjoint(w.plan, w.addressing),
    "NET-ADDR-004": lambda w: allocation.judge_service_cidrs(w.plan, w.configuration),
    "NET-ADDR-005": lambda w: allocation.judge_cidrs_disjoint(w.plan, w.addressing, w.configuration),
    "NET-ADDR-006": lambda w: allocation.judge_pod_addresses(w.plan, w.inventory),
    "NET-ADDR-007": lambda w: allocation.judge_service_addresses(w.plan, w.inventory),
    "NET-ADDR-008": lambda w: allocation.judge_node_addresses(w.plan, w.inventory),
    "NET-ADDR-009": lambda w: allocation.judge_blocks_in_pod_cidr(w.plan, w.addressing),
    "NET-ADDR-010": lambda w: allocation.judge_block_ownership(w.plan, w.addressing),
    "NET-ADDR-011": lambda w: allocation.judge_block_sizes(w.plan, w.addressing),
    "NET-ADDR-012": lambda w: allocation.judge_node_names_unique(w.plan, w.inventory),
    "NET-ADDR-013": lambda w: allocation.judge_node_count(w.plan, w.inventory),
    "NET-ROUTE-001": lambda w: cluster_id.judge_cluster_identities(w.plan, w.configuration),
    "NET-ROUTE-008": lambda w: routes.judge_remote_routes(w.plan, w.inventory, w.addressing, w.forwarding, w.routing),
    "NET-ROUTE-009": lambda w: routes.judge_next_hops(w.plan, w.inventory, w.addressing, w.forwarding, w.routing),
    "NET-ROUTE-010": lambda w: routes.judge_tunnel_devices(w.plan, w.inventory, w.addressing, w.forwarding),
    "NET-ROUTE-011": lambda w: routes.judge_service_routes(
        w.plan, w.inventory, w.configuration, w.forwarding, w.routing
    ),
    "NET-ROUTE-014": lambda w: ip_pools.judge_outgoing_nat(w.plan, w.addressing),
    "NET-POD-001": lambda w: matrix.judge_between_clusters(w.plan, w.reachability, ProbeProtocol.ICMP),
    "NET-POD-002": lambda w: matrix.judge_between_clusters(w.plan, w.reachability, ProbeProtocol.TCP),
    "NET-POD-003": lambda w: matrix.judge_between_clusters(w.plan, w.reachability, ProbeProtocol.UDP),
    "NET-POD-004": lambda w: matrix.judge_source_preserved(w.inventory, w.reachability),
    "NET-POD-005": lambda w: matrix.judge_node_pairs(w.plan, w.inventory, w.reachability),
    "NET-POD-006": lambda w: matrix.judge_inside_clusters(w.plan, w.reachability),
    "NET-POD-007": lambda w: matrix.judge_tunnel_hops(w.plan, w.reachability),
    "NET-POD-008": lambda w: services.judge_remote_services(w.plan, w.paths),
    "NET-POD-009": lambda w: egress.judge_egress(w.plan, w.inventory, w.paths),
    "NET-POD-012": lambda w: performance.judge_rtt_overhead(w.plan, w.performance),
    "NET-POD-013": lambda w: performance.judge_throughput(w.plan, w.performance),
    "NET-POD-014": lambda w: leftover_pods.judge_no_leftovers(w.plan, w.inventory),
    "NET-MTU-001": lambda w: path_mtu.judge_mtu_headroom(w.plan, w.mtu),
    "NET-MTU-002": lambda w: path_mtu.judge_pod_pmtu(w.plan, w.mtu),
    "NET-MTU-003": lambda w: path_mtu.judge_bulk_transfers(w.plan, w.mtu),
    "NET-MTU-006": lambda w: path_mtu.judge_same_encapsulation(w.plan, w.inventory, w.addressing, w.components),
    "NET-MTU-008": lambda w: path_mtu.judge_equal_mtu(w.plan, w.inventory, w.mtu),
    "NET-MTU-011": lambda w: path_mtu.judge_no_flannel(w.plan, w.inventory, w.forwarding),
    "MESH-CP-001": lambda w: health.judge_components_healthy(w.plan, w.components),
    "MESH-CP-014": lambda w: health.judge_same_datapath(w.plan, w.inventory, w.components),
    "MESH-CP-017": lambda w: health.judge_single_plugin(w.plan, w.inventory, w.components),
}

CALICO_ONLY: Judges = {
    "NET-ROUTE-002": lambda w: bgp.judge_full_mesh_disabled(w.plan, w.configuration, w.routing),
    "NET-ROUTE-003": lambda w: bgp.judge_reflectors(w.plan, w.inventory, w.configuration),
    "NET-ROUTE-004": lambda w: bgp.judge_reflector_redundancy(w.plan, w.inventory),
    "NET-ROUTE-005": lambda w: bgp.judge_ibgp_sessions(w.plan, w.inventory, w.configuration, w.routing),
    "NET-ROUTE-006": lambda w: bgp.judge_ebgp_sessions(w.plan, w.inventory, w.configuration, w.routing),
    "NET-ROUTE-007": lambda w: bgp.judge_peer_addresses(w.plan, w.inventory, w.configuration),
    "NET-ROUTE-012": lambda w: routes.judge_no_local_service_routes(w.plan, w.inventory, w.forwarding),
    "NET-ROUTE-013": lambda w: ip_pools.judge_remote_pools(w.plan, w.addressing),
    "NET-ROUTE-015": lambda w: ip_pools.judge_tunnel_sources(w.plan, w.inventory, w.configuration, w.forwarding),
    "NET-ROUTE-016": lambda w: routes.judge_exchanged_prefixes(w.plan, w.inventory, w.addressing, w.routing),
    "NET-ROUTE-018": lambda w: routes.judge_direct_paths(w.plan, w.inventory, w.addressing, w.routing),
    "MESH-CP-015": lambda w: bgp.judge_sessions_established(w.plan, w.inventory, w.routing),
    "MESH-CP-016": lambda w: bgp.judge_declared_peers(w.plan, w.inventory, w.configuration, w.routing),
}

CILIUM_ONLY: Judges = {
    "NET-ROUTE-004": lambda w: remote_clusters.judge_kvstore_redundancy(w.plan, w.inventory, w.components),
    "NET-ROUTE-005": lambda w: remote_clusters.judge_agents_healthy(w.plan, w.inventory, w.components),
    "NET-ROUTE-006": lambda w: remote_clusters.judge_agents_connected(w.plan, w.inventory, w.federation),
    "NET-ROUTE-007": lambda w: remote_clusters.judge_kvstore_endpoints(w.plan, w.inventory, w.federation),
    "NET-ROUTE-014": lambda w: ip_pools.judge_masquerading(w.plan, w.components, w.reachability),
    "NET-ROUTE-015": lambda w: sync.judge_tunnel_peers(w.plan, w.inventory, w.federation),
    "NET-ROUTE-019": lambda w: sync.judge_known_nodes(w.plan, w.inventory, w.addressing, w.federation),
    "NET-ROUTE-020": lambda w: sync.judge_known_identities(w.plan, w.inventory, w.federation),
    "MESH-CP-002": lambda w: remote_clusters.judge_clusters_connected(w.plan, w.federation),
    "MESH-CP-003": lambda w: datastore.judge_datastore_contents(w.plan, w.federation),
    "MESH-CP-004": lambda w: datastore.judge_remote_access(w.plan, w.federation),
    "MESH-CP-005": lambda w: datastore.judge_client_authentication(w.plan, w.federation),
    "MESH-CP-006": lambda w: datastore.judge_datastore_certificates(w.plan, w.federation),
    "MESH-CP-007": lambda w: datastore.judge_ca_trust(w.plan, w.federation),
    "MESH-CP-008": lambda w: remote_clusters.judge_remotes_configured(w.plan, w.federation),
    "MESH-CP-009": lambda w: datastore.judge_credentials(w.plan, w.federation),
    "MESH-CP-012": lambda w: remote_clusters.judge_endpoints_open(w.plan, w.inventory, w.federation),
    "MESH-CP-013": lambda w: datastore.judge_etcd_port_conflicts(w.plan, w.inventory, w.federation),
    "MESH-CP-015": lambda w: sync.judge_node_health(w.plan, w.inventory, w.federation),
    "MESH-CP-018": lambda w: global_services.judge_global_services(w.plan, w.federation),
    "MESH-CP-019": lambda w: datastore.judge_etcd_quorum(w.plan, w.inventory),
}

JUDGES: Judges = {**COMMON, **CALICO_ONLY}
CILIUM_JUDGES: Judges = {**COMMON, **CILIUM_ONLY}


def ids_with_outcome(outcome: Outcome, results: Mapping[str, Verdict]) -> set[str]:
    """Return the ids of the requirements with this outcome."""
    return {requirement for requirement, verdict in results.items() if verdict.outcome is outcome}


def verdicts(world: World) -> dict[str, Verdict]:
    """Run all judges for the plan's CNI, then apply catalogue remedies and the plan's waivers."""
    judges = JUDGES if world.plan.cni is Cni.CALICO_BGP else CILIUM_JUDGES
    judged = {name: load_catalogue().get(name).with_remedy(judge(world)) for name, judge in judges.items()}
    return {name: apply_waivers(name, verdict, world.plan.waivers, date.min)[0] for name, verdict in judged.items()}
