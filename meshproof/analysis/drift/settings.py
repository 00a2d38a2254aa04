"""Reduce facts to named values that are constant while a mesh is unchanged.

Probe pod names and addresses, counters, uptimes and error messages are left out.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network

from meshproof.analysis.drift.model import Category
from meshproof.model.facts import (
    Certificate,
    Components,
    Database,
    Federation,
    FibRoute,
    Forwarding,
    Inventory,
    Mtu,
    Routing,
    Tls,
)
from meshproof.model.plan import Plan

DOWN = "down"
"""Any failed state. A failing BGP session cycles through Idle, Connect and Active."""

_POD_INTERFACE = re.compile(r"(azv|cali|eni|gke|lxc|veth)[0-9a-f]{6,}")


@dataclass(frozen=True)
class Key:
    """The key by which a setting, such as a route or an MTU, is matched between two runs.

    Attributes:
        part: the field of the facts from which the setting comes, such as "routes"; gaps use the same names.
        node: empty for a cluster-wide value.
        optional: compared only if both runs have it, because it is sampled or another key reports its absence.
    """

    category: Category
    part: str
    region: str
    node: str
    subject: str
    optional: bool = False


Settings = Iterator[tuple[Key, str]]
"""A key can have several values; their order is irrelevant."""


@dataclass(frozen=True)
class Context:
    """The plan of one run, and the IPAM blocks that have the same node in both runs."""

    plan: Plan
    stable_blocks: frozenset[IPv4Network]

    def follows_pods(self, prefix: IPv4Network, *, unicast: bool = True) -> bool:
        """Return whether a route to the prefix comes and goes with pods or IPAM blocks."""
        is_host = prefix.prefixlen == prefix.max_prefixlen
        if (is_host and not unicast) or (not is_host and prefix in self.stable_blocks):
            return False
        regions = (region for region in self.plan.regions if is_host or prefix.prefixlen in region.block_sizes)
        return any(prefix.subnet_of(cidr) for region in regions for cidr in region.pod_cidrs)


def inventory_settings(facts: Inventory, _context: Context) -> Settings:
    """Yield (key, value) with each node's address, readiness and probe image, for the comparison of two runs."""
    for node in (*facts.nodes, *(excluded.node for excluded in facts.excluded_nodes if excluded.problem)):
        state = f"Ready at {node.internal_ip}" if node.ready else DOWN
        yield Key(Category.NODES, "nodes", node.region, "", f"node {node.name}"), state
    for region, name, digest in facts.probe_images:
        yield Key(Category.VERSIONS, "probe_images", region, name, "probe image", optional=True), digest


def routing_settings(facts: Routing, context: Context) -> Settings:
    """Yield (key, value) for each BGP session and best BGP route, except the routes that come and go with pods."""
    for session in facts.sessions:
        subject = f"BGP session with {session.peer_address or session.name}"
        state = f"Established, AS {session.peer_as or 'not read'}" if session.established else DOWN
        yield Key(Category.SESSIONS, "sessions", session.region, session.node, subject), state
    for route in facts.routes:
        if route.best and route.from_bgp and not context.follows_pods(route.prefix):
            path = f"via {route.next_hop}, AS path {' '.join(map(str, route.as_path)) or 'empty'}"
            if facts.from_node_status:
                path = "learned"
            yield Key(Category.ROUTES, "routes", route.region, route.node, f"BGP route to {route.prefix}"), path


def forwarding_settings(facts: Forwarding, context: Context) -> Settings:
    """Yield (key, value) for each interface MTU and FIB route, except the routes that come and go with pods."""
    for route in facts.routes:
        if not context.follows_pods(route.prefix, unicast=route.kind == "unicast"):
            key = Key(Category.ROUTES, "routes", route.region, route.node, f"route to {route.prefix}")
            yield from ((key, hop) for hop in list(_next_hops(route, context)) or [route.kind])
    for link in facts.links:
        if link.up:  # the CNI sets the MTU before it brings an interface up
            subject = f"MTU of {'pod interfaces' if _POD_INTERFACE.fullmatch(link.name) else link.name}"
            yield Key(Category.MTU, "links", link.region, link.node, subject, optional=True), str(link.mtu)


def _next_hops(route: FibRoute, context: Context) -> Iterator[str]:
    endpoints = dict(enumerate(route.tunnel_endpoints))
    for index, (gateway, device) in enumerate(route.gateways):
        address = endpoints.get(index) or gateway
        if context.plan.region(route.region).allocates_per_pod:  # such CNIs attach and detach NICs on demand
            yield f"via {address}" if address else "connected"
        elif address is None or any(address in cidr for cidr in context.plan.pod_cidrs):  # allocated by IPAM
            yield f"dev {device}"
        else:
            yield f"via {address} dev {device}"


def mtu_settings(facts: Mtu, _context: Context) -> Settings:
    """Yield (key, path MTU) for each measured path between nodes or their pods, for the comparison of two runs."""
    for path in facts.paths:
        if path.largest is not None:
            source, target = path.source, path.target
            subject = f"path MTU to {'' if target.on_host else 'pods on '}{target.region}/{target.node}"
            yield Key(Category.MTU, "paths", source.region, source.node, subject, optional=True), str(path.largest)


def federation_settings(facts: Federation, _context: Context) -> Settings:
    """Yield (key, value) for the state of each connection to a remote cluster, and for each datastore certificate."""
    for remote in facts.remotes:
        key = Key(Category.SESSIONS, "remotes", remote.region, remote.node or "", f"connection to {remote.remote}")
        yield key, "ready" if remote.connected and remote.ready else DOWN
    for cert in facts.certificates:
        if cert.not_after:
            key = Key(Category.CERTIFICATES, "certificates", cert.region, "", "datastore certificate", optional=True)
            yield key, f"issuer {cert.issuer}, expires {cert.not_after}, SANs {' '.join(sorted(cert.names))}"


def component_settings(facts: Components, _context: Context) -> Settings:
    """Yield (key, version) for each component of the CNI, for the comparison of two runs."""
    for component in facts.components:
        if component.version:
            yield (
                Key(Category.VERSIONS, "components", component.region, component.node, component.name),
                component.version,
            )


def database_settings(facts: Database, _context: Context) -> Settings:
    """Yield (key of its region, version) for each database node, for the comparison of two runs."""
    for node in facts.nodes:
        if node.version:
            yield Key(Category.VERSIONS, "nodes", node.region, "", facts.engine, optional=True), node.version


def tls_settings(facts: Tls, _context: Context) -> Settings:
    """Yield (key, description) for each database CA, and each certificate in its Secrets or served on its ports."""
    for ca in facts.trusted_cas:
        yield Key(Category.CERTIFICATES, "trusted_cas", "", "", "database CA"), _describe(ca)
    for entry in facts.secrets:
        subject = f"{entry.entry} in Secret {entry.namespace}/{entry.secret}"
        for certificate in entry.certificates:
            yield Key(Category.CERTIFICATES, "secrets", entry.region, "", subject), _describe(certificate)
    for presented in facts.presented:
        subject = f"certificate on the database's {presented.port.value} port"
        for leaf in presented.chain[:1]:
            yield Key(Category.CERTIFICATES, "presented", presented.region, "", subject, optional=True), _describe(leaf)


def _describe(certificate: Certificate) -> str:
    return f"CN={certificate.subject} (SHA-256 {certificate.fingerprint[:16]}, expires {certificate.not_after:%F})"
