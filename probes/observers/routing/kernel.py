"""Read each node's kernel routes and network devices over netlink, through host network probe pods."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from analysis.core.plan import Plan
from analysis.facts import FibRoute, Forwarding, Gap, NetworkDevice
from analysis.facts.shared_rows import (
    RowCollector,
)
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.runtime.agent_client import run_agent
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

MAIN_TABLE, LOCAL_TABLE = 254, 255
FORWARDING_KINDS = ("unicast", "blackhole", "unreachable", "prohibit", "throw")
PROTOCOLS = {2: "kernel", 3: "boot", 4: "static", 11: "zebra", 12: "bird", 16: "dhcp", 186: "bgp"}
TUNNEL_KINDS = ("vxlan", "ipip")


def observe_kernels(mesh: Mesh, probe_set: ProbeSet, table: int | None = None) -> Forwarding:
    """Read all nodes' routes and devices. `table` selects one routing table; by default all that are in use."""
    routes: RowCollector[FibRoute] = RowCollector(lambda route: route.prefix)
    links: list[NetworkDevice] = []
    gaps: list[Gap] = list(probe_set.gaps)
    hosts = probe_set.on_hosts()
    if not hosts:
        gaps += (Gap(region, "kernel routes", "no host network probe pod") for region in mesh.regions)
    for pod, tables in mesh.each(hosts, lambda pod: pod.region, _kernel_tables):
        if isinstance(tables, ProbeError):
            gaps.append(Gap(pod.region, f"node {pod.node}: kernel routes", str(tables)))
        else:
            routes.add(read_routes(pod.region, pod.node, tables, table))
            links += read_links(pod.region, pod.node, tables)
    return Forwarding(routes.rows(), tuple(links), gaps=tuple(gaps))


def routed_prefixes(cluster: Cluster, observer: ProbePod, _plan: Plan) -> set[IPv4Network]:
    """Return the prefixes of the unicast routes on the probe's node. Raises ProbeError."""
    routes = read_routes(observer.region, observer.node, _kernel_tables(cluster, observer))
    return {route.prefix for route in routes if route.kind == "unicast"}


def _kernel_tables(cluster: Cluster, pod: ProbePod) -> dict[str, Any]:
    run = run_agent(cluster, pod.namespace, pod.name, [{"op": "kernel"}])
    tables = run.operations[0]
    if "error" in tables:
        raise ProbeError(f"{pod.identity}: {tables['error']}")
    return tables


def read_routes(region: str, node: str, tables: dict[str, Any], table_id: int | None = None) -> Iterable[FibRoute]:
    """Yield the non-local routes in a result of the agent's `kernel` operation, optionally of one routing table."""
    links = {link["index"]: link for link in tables["links"]}
    resolve = TunnelResolver(tables)
    for route in tables["routes"]:
        if route["table"] == LOCAL_TABLE or route["kind"] not in FORWARDING_KINDS:
            continue
        if table_id is not None and route["table"] != table_id:
            continue
        if route["table"] != MAIN_TABLE and not _is_selected(route, tables.get("rules", ())):
            continue
        hops = [(_address(gateway), index, onlink) for gateway, index, onlink in route["hops"]]
        is_unicast = route["kind"] == "unicast"
        endpoints = [resolve(gateway, index) for gateway, index, _ in hops] if is_unicast else []
        tunnelled = any(links.get(index, {}).get("kind") in TUNNEL_KINDS for _, index, _ in hops)
        yield FibRoute(
            region=region,
            node=node,
            prefix=IPv4Network(route["prefix"]),
            kind=route["kind"],
            protocol=PROTOCOLS.get(route["protocol"], str(route["protocol"])),
            gateways=tuple((gateway, links.get(index, {}).get("name") or f"#{index}") for gateway, index, _ in hops)
            if is_unicast
            else (),
            tunnel_endpoints=tuple(endpoints) if tunnelled else (),
            onlink=bool(hops) and all(onlink for _, _, onlink in hops),
            metric=route["metric"],
        )


def _is_selected(route: dict[str, Any], rules: Iterable[dict[str, Any]]) -> bool:
    """Return whether policy routing can use the route. A throw route only continues with the next rule."""
    prefixes = (IPv4Network(rule["prefix"], strict=False) for rule in rules if rule["table"] == route["table"])
    return route["kind"] != "throw" and any(map(IPv4Network(route["prefix"]).overlaps, prefixes))


class TunnelResolver:
    """Resolves a tunnel route's gateway to the outer destination, using the neighbor table and FDB for VXLAN."""

    def __init__(self, tables: dict[str, Any]) -> None:
        self._kinds = {link["index"]: link["kind"] for link in tables["links"]}
        self._macs = {
            (entry["index"], entry["address"]): entry["mac"] for entry in tables["neighbours"] if entry["address"]
        }
        self._destinations = {
            (entry["index"], entry["mac"]): entry["address"] for entry in tables["forwarding"] if entry["address"]
        }

    def __call__(self, gateway: IPv4Address | None, index: int) -> IPv4Address | None:
        """Return the tunnel endpoint; None if the device with this ifindex is not a tunnel or an entry is missing."""
        if gateway is None:
            return None
        kind = self._kinds.get(index)
        if kind == "ipip":
            return gateway
        if kind != "vxlan":
            return None
        mac = self._macs.get((index, str(gateway)))
        return _address(self._destinations.get((index, mac)))


def read_links(region: str, node: str, tables: dict[str, Any]) -> Iterable[NetworkDevice]:
    """Yield the network devices in a result of the agent's `kernel` operation."""
    for link in tables["links"]:
        addresses = [
            item["address"] for item in tables["addresses"] if item["index"] == link["index"] and item["address"]
        ]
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
