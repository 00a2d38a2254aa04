"""What every node does with a packet: its kernel's routes, and the tunnel map behind `cilium_host`.

The kernel has a route for every other node's block, and all lead to `cilium_host`; where packets really go is decided
by Cilium's maps. The facts say the latter: a block is forwarded to a node, by the tunnel device, if the maps say so,
and not at all if they do not, whatever the kernel's table says.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network

from analysis.core.cidr import PrefixTable
from analysis.core.plan import Encapsulation, Plan
from analysis.facts import FibRoute, Forwarding, Gap
from analysis.facts.forwarding import FROM_CILIUM_MAPS
from analysis.parsers.cilium import IpcacheEntry, ListedNode, parse_ipcache, parse_nodes, parse_tunnels
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.cilium.api import AgentPod, Answer, agent_on, all_agents, ask_agent, ask_agents, ipcache_question
from probes.observers.routing.kernel import MAIN_TABLE, observe_kernels
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

HOST_DEVICE = "cilium_host"
TUNNEL_DEVICES = {Encapsulation.VXLAN: "cilium_vxlan", Encapsulation.GENEVE: "cilium_geneve"}
_ONE_OF_MANY = r"""
$1 ~ /[:@]/ { next }
{ block = $1 }
$1 ~ /\/32$/ {
  split($1, byte, /[.\/]/)
  block = int((((byte[1] * 256 + byte[2]) * 256 + byte[3]) * 256 + byte[4]) / %d)
}
match($0, /tunnelendpoint=[0-9.]+/) && !told[block, substr($0, RSTART, RLENGTH)]++
"""
"""Of the addresses of a block that are sent to the same node, the first: one shows where they go as well as all do."""


def observe_forwarding(mesh: Mesh, probe_set: ProbeSet) -> Forwarding:
    """Read the main tables of the kernels through the probes on the hosts, and the maps in the cilium pods."""
    kernels = observe_kernels(mesh, probe_set, table=MAIN_TABLE)
    agents, gaps = all_agents(mesh, "tunnel maps")
    own: dict[tuple[str, str], list[FibRoute]] = {}
    for route in kernels.routes:
        own.setdefault((route.region, route.node), []).append(route)
    routes: list[FibRoute] = []
    plan = mesh.fleet.plan
    for agent, tunnels in ask_agents(mesh, agents, map_questions(plan), partial(read_tunnels, plan)):
        if isinstance(tunnels, ProbeError):
            gaps.append(Gap(agent.region, f"node {agent.node}: tunnel map", str(tunnels)))
        else:
            routes += forwarded(plan, agent, own.get((agent.region, agent.node), ()), tunnels)
    return replace(kernels, routes=tuple(routes), gaps=(*kernels.gaps, *gaps))


def tunnelled_prefixes(cluster: Cluster, observer: ProbePod, plan: Plan) -> set[IPv4Network]:
    """The blocks that a probe's node sends on into tunnels. Raises ProbeError."""
    return set(read_tunnels(plan, ask_agent(cluster, agent_on(cluster, observer.node), map_questions(plan))))


def map_questions(plan: Plan) -> dict[str, str]:
    """Ask an agent where it sends packets.

    The ipcache has all pods of the mesh, on every node: what all nodes told of them would grow with nodes times pods.
    """
    smallest = 1 << 32 - max(region.block_size for region in plan.regions)
    return {
        "nodes": '"$cilium" node list -o json',
        "tunnels": '"$cilium" bpf tunnel list -o json',
        "ipcache": ipcache_question(_ONE_OF_MANY % smallest),
    }


def read_tunnels(plan: Plan, told: Mapping[str, Answer]) -> dict[IPv4Network, IPv4Address]:
    """Where packets are sent to, encapsulated, by prefix.

    Up to 1.17 the tunnel map says that for blocks, later the ipcache does. What the ipcache says of single addresses
    goes first in the data path; it is kept where it differs from what is said of the block around.

    Raises:
        ExecFailed: an answer is not understood.
    """
    ipcache = [entry for entry in told["ipcache"].read(parse_ipcache) if entry.tunnel and not entry.cluster_id]
    found = {entry.prefix: entry.tunnel for entry in ipcache if entry.prefix.prefixlen < 32 and entry.tunnel}
    # From 1.18 on there is no such map and no such command. Its usage follows the complaint.
    tunnels = told["tunnels"]
    if not (tunnels.exit_code and (found or "unknown" in tunnels.error + tunnels.text)):
        lengths = known_lengths(told["nodes"].read(parse_nodes))
        for first, endpoint in tunnels.read(parse_tunnels).items():
            found[IPv4Network((first, lengths.get(first) or planned_length(plan, first)))] = endpoint
    return found | dict(deviating(ipcache, found))


def known_lengths(nodes: Iterable[ListedNode]) -> dict[IPv4Address, int]:
    """Prefix lengths of the nodes' blocks, by first address."""
    return {cidr.network_address: cidr.prefixlen for node in nodes for cidr in node.pod_cidrs}


def planned_length(plan: Plan, address: IPv4Address) -> int:
    """The length of a block that no node owns any more: that of its cluster's."""
    return next((region.block_size for region in plan.regions if address in region.pod_cidr), 32)


def deviating(
    ipcache: Iterable[IpcacheEntry], blocks: Mapping[IPv4Network, IPv4Address]
) -> Iterable[tuple[IPv4Network, IPv4Address]]:
    """Single addresses that are sent elsewhere than the block around them."""
    around = PrefixTable(blocks.items())
    for entry in ipcache:
        if entry.prefix.prefixlen == 32 and entry.tunnel:
            block = around.longest(entry.prefix)
            if block and entry.tunnel not in block:
                yield entry.prefix, entry.tunnel


def forwarded(
    plan: Plan, agent: AgentPod, kernel: Iterable[FibRoute], tunnels: Mapping[IPv4Network, IPv4Address]
) -> Iterable[FibRoute]:
    """The routes of a node as packets meet them: the maps' first, then the kernel's own.

    A kernel route that hands a foreign block to Cilium is not one of its own: the maps decide what becomes of it.
    """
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
    yield from (route for route in kernel if not handed_over(route))


def handed_over(route: FibRoute) -> bool:
    """Whether the kernel gives this prefix to Cilium, and it is not the node's own block: that holds the router."""
    return any(
        device == HOST_DEVICE and gateway is not None and gateway not in route.prefix
        for gateway, device in route.gateways
    )
