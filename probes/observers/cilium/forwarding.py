"""Build each Cilium node's effective FIB from its kernel routes and BPF maps.

Kernel routes for other nodes' pod CIDRs all point to `cilium_host`, where the tunnel map and the ipcache select the
destination. Those routes are therefore replaced by the map entries: a CIDR that is in neither map has no route.
"""

import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache, partial
from ipaddress import IPv4Address, IPv4Network

from meshproof.analysis.parsers.cilium import IpcacheEntry, ListedNode, parse_ipcache, parse_nodes, parse_tunnels
from meshproof.kube.cluster import Cluster
from meshproof.model.cidr import PrefixTable, covers
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import FibRoute, Forwarding
from meshproof.model.facts.routing import FROM_CILIUM_MAPS
from meshproof.model.facts.shared_rows import (
    RowCollector,
    node_tables,
)
from meshproof.model.plan import Plan
from meshproof.probes.observers.cilium.api import (
    NODE_LIST,
    CliOutput,
    Table,
    all_agents,
    find_agent,
    query_agent,
    query_agents,
)
from meshproof.probes.observers.observer import node_results
from meshproof.probes.observers.routing.kernel import MAIN_TABLE, observe_kernels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

HOST_DEVICE = "cilium_host"
TUNNEL_DEVICES = {Encapsulation.VXLAN: "cilium_vxlan", Encapsulation.GENEVE: "cilium_geneve"}
_SAMPLE_FILTER = r"""
$1 == "IP" { print "IP IDENTITY" }
$1 ~ /[:@]/ { next }
{ $1 = $1; block = $1 }
$1 ~ /\/32$/ {
  split($1, byte, /[.\/]/)
  block = int((((byte[1] * 256 + byte[2]) * 256 + byte[3]) * 256 + byte[4]) / %d)
}
match($0, /(tunnelendpoint=| )[0-9]+[.][0-9.]+/) && !seen[block, substr($0, RSTART, RLENGTH)]++
"""
"""An awk filter that keeps one ipcache entry per block and tunnel endpoint. %d is the number of addresses per block."""

_network = lru_cache(maxsize=1 << 16)(IPv4Network)
"""A cached `IPv4Network`. Agents have the same prefixes, which would otherwise be in memory once for each."""


def observe_forwarding(clusters: Clusters, probe_set: ProbeSet) -> Forwarding:
    """Read the main routing tables from the host-network probe pods and the BPF maps from the agents."""
    kernels = observe_kernels(clusters, probe_set, table=MAIN_TABLE)
    if clusters.fleet.plan.vpc_routes_pods:  # the maps play no part in native routing
        return kernels
    agents, gaps = all_agents(clusters, "tunnel maps")
    kernel_routes = node_tables(kernels.routes, list, lambda route: not is_routed_by_bpf(route))
    routes: RowCollector[FibRoute] = RowCollector(lambda route: route.prefix)
    plan = clusters.fleet.plan
    results = query_agents(clusters, agents, map_commands(plan), partial(read_tunnels, plan))
    for agent, tunnels in node_results(results, gaps, "tunnel map"):
        node = agent.region, agent.node
        routes.add(effective_routes(plan, agent, kernel_routes.get(node, ()), tunnels), [node])
    return replace(kernels, routes=routes.rows(), gaps=(*kernels.gaps, *gaps))


def tunnelled_prefixes(cluster: Cluster, observer: ProbePod, plan: Plan) -> set[IPv4Network]:
    """Return the prefixes that have a tunnel endpoint on the node of the probe pod `observer`. Raises ProbeError."""
    return set(read_tunnels(plan, query_agent(cluster, find_agent(cluster, observer.node), map_commands(plan))))


def map_commands(plan: Plan) -> dict[str, Table]:
    """Return the Cilium CLI commands, by name, that list the nodes, the tunnel map and a sample of the ipcache.

    The ipcache is sampled because its full output from all agents would grow as nodes times pods.
    """
    smallest = 1 << 32 - max(region.block_size for region in plan.regions)
    # Sorted, because each agent lists the entries in an order of its own and would keep other ones.
    sample = f"LC_ALL=C sort | awk {shlex.quote(_SAMPLE_FILTER % smallest)}"
    return {
        "nodes": NODE_LIST,
        "tunnels": Table('"$cilium" bpf tunnel list -o json'),
        "ipcache": Table('"$cilium" bpf ipcache list', sample, _with_header),
    }


def _with_header(rows: str) -> str:
    return "IP IDENTITY\n" + re.sub(r"(?m)^IP .*\n", "", rows)


def read_tunnels(plan: Plan, outputs: Mapping[str, CliOutput]) -> dict[IPv4Network, IPv4Address]:
    """Return the tunnel endpoint of each prefix.

    Pod CIDRs are in the tunnel map up to 1.17 and in the ipcache since. A /32 in the ipcache takes precedence in the
    datapath, so it is included if its endpoint differs from that of the enclosing CIDR.

    Raises:
        ExecFailed: a command failed or its output is unrecognized.
    """
    ipcache = [entry for entry in outputs["ipcache"].read(parse_ipcache) if entry.tunnel and not entry.cluster_id]
    endpoints = {entry.prefix: entry.tunnel for entry in ipcache if entry.prefix.prefixlen < 32 and entry.tunnel}
    # 1.18 removed the map and its command. Search the full output, because the usage text follows the error.
    tunnels = outputs["tunnels"]
    if not (tunnels.exit_code and (endpoints or "unknown" in tunnels.error + tunnels.text)):
        lengths = known_lengths(outputs["nodes"].read(parse_nodes))
        for network, endpoint in tunnels.read(parse_tunnels).items():
            endpoints[_network((network, lengths.get(network) or planned_length(plan, network)))] = endpoint
    return endpoints | dict(host_overrides(ipcache, endpoints))


def known_lengths(nodes: Iterable[ListedNode]) -> dict[IPv4Address, int]:
    """Return the prefix lengths of the nodes' pod CIDRs by network address."""
    return {cidr.network_address: cidr.prefixlen for node in nodes for cidr in node.pod_cidrs}


def planned_length(plan: Plan, address: IPv4Address) -> int:
    """Return the planned `block_size` of the region whose pod CIDRs contain `address`; 32 if there is none.

    This serves as the prefix length of a stale IPAM block that no node owns.
    """
    return next((region.block_size for region in plan.regions if covers(region.pod_cidrs, address)), 32)


def host_overrides(
    ipcache: Iterable[IpcacheEntry], blocks: Mapping[IPv4Network, IPv4Address]
) -> Iterable[tuple[IPv4Network, IPv4Address]]:
    """Yield (prefix, tunnel endpoint) for each /32 ipcache entry whose endpoint differs from its enclosing block's.

    `blocks` maps pod CIDRs to their tunnel endpoints.
    """
    table = PrefixTable(blocks.items())
    for entry in ipcache:
        if entry.prefix.prefixlen == 32 and entry.tunnel:
            block = table.longest(entry.prefix)
            if block and entry.tunnel not in block:
                yield entry.prefix, entry.tunnel


def effective_routes(
    plan: Plan, agent: AgentPod, kernel: Iterable[FibRoute], tunnels: Mapping[IPv4Network, IPv4Address]
) -> Iterable[FibRoute]:
    """Yield a node's routes from the BPF maps, followed by the kernel routes that the maps do not replace."""
    device = TUNNEL_DEVICES.get(plan.encapsulation, "cilium_vxlan")
    for prefix, endpoint in tunnels.items():
        yield FibRoute(
            region=agent.region,
            node=agent.node,
            prefix=prefix,
            kind="unicast",
            protocol=FROM_CILIUM_MAPS,
            gateways=((endpoint, device),),
            tunnel_endpoints=(endpoint,),
        )
    yield from (route for route in kernel if not is_routed_by_bpf(route))


def is_routed_by_bpf(route: FibRoute) -> bool:
    """Return whether a route passes a remote CIDR to `cilium_host`, where BPF routes it.

    The route for the node's own pod CIDR does not count. It is recognized by a gateway inside its prefix.
    """
    return any(
        device == HOST_DEVICE and gateway is not None and gateway not in route.prefix
        for gateway, device in route.gateways
    )
