"""Read each node's kernel routes and network devices over netlink, through host network probe pods."""

import json
from collections.abc import Iterable
from functools import partial
from ipaddress import IPv4Address, IPv4Network, ip_address

from meshproof.kube.cluster import Cluster
from meshproof.model.facts import FibRoute, Forwarding, Gap, NetworkDevice
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import Plan
from meshproof.probes.messages import Devices
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.tables import Buckets, SharedTable, collect_rows

MAIN_TABLE = 254
NO_TABLE = 0
"""Selects no routes, for observers that need only the devices."""

READ_DEVICES = ops.forwarding_table(table=NO_TABLE, known="")

PROTOCOLS = {2: "kernel", 3: "boot", 4: "static", 11: "zebra", 12: "bird", 16: "dhcp", 186: "bgp"}
TUNNEL_KINDS = ("vxlan", "ipip")


def observe_kernels(clusters: Clusters, probe_set: ProbeSet, table: int | None = None) -> Forwarding:
    """Read all nodes' routes and devices. `table` selects one routing table; by default all that are in use."""
    routes: list[tuple[NodeKey, Buckets[FibRoute]]] = []
    links: list[NetworkDevice] = []
    gaps: list[Gap] = list(probe_set.gaps)
    hosts, shared = probe_set.on_hosts(), {region: SharedTable[FibRoute]() for region in clusters.regions}
    if not hosts:
        gaps += (Gap(region, "kernel routes", "no host network probe pod") for region in clusters.regions)
    results = clusters.each(
        hosts, lambda pod: pod.region, lambda api, pod: _read_node(api, pod, shared[pod.region], table)
    )
    for pod, (buckets, devices) in node_results(results, gaps, "kernel routes"):
        routes.append(((pod.region, pod.node), buckets))
        links += devices
    return Forwarding(collect_rows(routes, lambda route: route.prefix), tuple(links), gaps=tuple(gaps))


def routed_prefixes(cluster: Cluster, observer: ProbePod, _plan: Plan) -> set[IPv4Network]:
    """Return the prefixes of the unicast routes on the probe's node. Raises ProbeError."""
    buckets, _ = _read_node(cluster, observer, SharedTable(), None)
    return {route.prefix for routes in buckets for route in routes if route.kind == "unicast"}


def _read_node(
    cluster: Cluster, pod: ProbePod, shared: SharedTable[FibRoute], table: int | None
) -> tuple[Buckets[FibRoute], list[NetworkDevice]]:
    known = shared.known()
    operation = ops.forwarding_table(table=table, known=known)
    result = run_without_control(cluster, pod, operation)
    routes = shared.read(known, result["rows"], partial(parse_route_rows, pod.region, pod.node))
    return routes, list(read_links(pod.region, pod.node, result))


def parse_route_rows(region: str, node: str, rows: str) -> Iterable[FibRoute]:
    """Parse a node's kernel routes from the text that the probe agent's `route_rows` prints."""
    for prefix, routes in map(json.loads, rows.split()):
        for kind, protocol, metric, hops in routes:
            gateways, devices, kinds, onlink, endpoints = zip(*hops, strict=True) if hops else [()] * 5
            is_unicast, tunnelled = kind == "unicast", any(kind in TUNNEL_KINDS for kind in kinds)
            next_hops = [ip_address(gateway) if gateway else None for gateway in gateways]
            yield FibRoute(
                region=region,
                node=node,
                prefix=IPv4Network(prefix),
                kind=kind,
                protocol=PROTOCOLS.get(protocol, str(protocol)),
                gateways=tuple(zip(next_hops, devices, strict=True)) if is_unicast else (),
                tunnel_endpoints=tuple(map(_address, endpoints)) if is_unicast and tunnelled else (),
                onlink=bool(hops) and all(onlink),
                metric=metric,
            )


def read_links(region: str, node: str, tables: Devices) -> Iterable[NetworkDevice]:
    """Yield the network devices in a result of the agent's `kernel` operation."""
    for link in tables["links"]:
        addresses = [row["address"] for row in tables["addresses"] if row["index"] == link["index"] and row["address"]]
        yield NetworkDevice(
            region=region,
            node=node,
            name=link["name"],
            kind=link["kind"],
            mtu=link["mtu"],
            up=link["up"],
            addresses=tuple(IPv4Address(text) for text in addresses),
            vni=link.get("vni"),
            port=link.get("port"),
        )


def _address(text: str | None) -> IPv4Address | None:
    return IPv4Address(text) if text else None
