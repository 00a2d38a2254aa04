"""Follow a query for a remote zone through a cluster's NodeLocal DNSCache and DNS servers.

kube-dns and its `stubDomains` are expressed as server blocks, so that one model covers all DNS servers.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from meshproof.analysis.dns.coredns import (
    Forward,
    QueryHandling,
    ZoneForward,
    load_corefile,
    trace_query,
    zone_forwards,
)
from meshproof.analysis.dns.coredns_plugins import Version, parse_version
from meshproof.analysis.dns.zones import domain_owner, shared_zone, zone_namespace, zone_of
from meshproof.analysis.parsers.corefile import (
    PORTS,
    Corefile,
    CorefileProblem,
    Directive,
    Position,
    ServerAddress,
    ServerBlock,
    normalize_dns_name,
)
from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import Dns, DnsConfiguration
from meshproof.model.fleet import ENABLED_BY, Capability
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan, RegionPlan
from meshproof.model.verdict import Verdict, not_tested

CLUSTER_DNS_PLACEHOLDER = "__PILLAR__CLUSTER__DNS__"
"""NodeLocal DNSCache replaces this with the ClusterIP of the cluster's DNS when it starts."""

RECORD_TTL_S = 30
"""The TTL of kube-dns records."""

NODE_CACHE_TTL_S = 30
"""The longest time for which NodeLocal DNSCache caches a record of a stub domain."""


@dataclass(frozen=True)
class RemoteForward:
    """The `forward` that sends another region's zone out of a cluster.

    Attributes:
        hops: the handling by each local server, starting at the client.
    """

    zone: str
    forward: Forward
    hops: tuple[QueryHandling, ...]


def load_configuration(config: DnsConfiguration, versions: Sequence[Version] = ()) -> Corefile:
    """Return the Corefile of CoreDNS, or its equivalent for kube-dns.

    Its `port` is the Service's target if CoreDNS listens there. A wrong target is no standard for the server blocks.
    """
    if config.kube_dns_domain:
        return with_stub_domains(kube_dns_corefile(config.kube_dns_domain), config.files)
    corefile = load_corefile(config.files, versions, config.mounts, config.default_port)
    ports = listening_ports(corefile)
    return replace(corefile, port=config.port if config.port in ports or not ports else ports[0])


def listening_ports(corefile: Corefile) -> list[int]:
    """Return the ports on which CoreDNS serves plain DNS, that of the cluster's names first; [] if unknown."""
    if corefile.errors or corefile.unread:
        return []
    blocks = sorted(corefile.blocks, key=lambda block: not block.all("kubernetes"))
    addresses = (address for block in blocks for address in block.addresses if address.scheme == "dns")
    return list(dict.fromkeys(address.port for address in addresses))


@cached_on_facts
def server_corefiles(dns: Dns) -> dict[str, Corefile]:
    """Map regions to the configuration of their DNS servers, validated for the running releases."""
    return {
        config.region: load_configuration(
            config, sorted({parse_version(server.version) for server in dns.servers if server.region == config.region})
        )
        for config in dns.configurations
    }


@cached_on_facts
def cache_corefiles(dns: Dns) -> dict[str, Corefile]:
    """Map regions to the configuration of their NodeLocal DNSCache, without the warnings about its placeholders."""
    caches = {
        cache.region: with_stub_domains(load_configuration(cache), cache.files, NODE_CACHE_TTL_S)
        for cache in dns.caches
    }
    return {region: replace(corefile, problems=corefile.errors) for region, corefile in caches.items()}


def all_corefiles(dns: Dns) -> list[tuple[str, Corefile]]:
    """Return (region, parsed Corefile) for each region's DNS servers and for each NodeLocal DNSCache."""
    return [*server_corefiles(dns).items(), *cache_corefiles(dns).items()]


def stays_in_cluster(dns: Dns, region: str, forward: Forward) -> bool:
    """Return whether all upstreams are the region's own DNS servers."""
    local = {frontend.address for frontend in dns.frontends if frontend.region == region}
    return all(upstream.text == CLUSTER_DNS_PLACEHOLDER or upstream.address in local for upstream in forward.upstreams)


def trace_from_pod(dns: Dns, region: str, name: str) -> tuple[QueryHandling, ...]:
    """Return how each server of a region handles a pod's query; empty if the configuration is unknown."""
    servers, cache = server_corefiles(dns).get(region), cache_corefiles(dns).get(region)
    if servers is None or cache is None:
        return (trace_query(servers, name),) if servers else ()
    first = trace_query(cache, name)
    if first.forward and stays_in_cluster(dns, region, first.forward):
        return first, trace_query(servers, first.name)
    return (first,)


def remote_zone(plan: Plan, dns: Dns, region: str, owner: str) -> str:
    """Return the DNS zone of the region `owner` that the pods of `region` must be able to resolve.

    If the plan has no database, prefer a namespace's zone that `region`, or else another region, forwards to `owner`.
    """
    if not plan.database and not plan.uses_clusterset:
        for client, corefile in sorted(all_corefiles(dns), key=lambda pair: pair[0] != region):
            for rule in zone_forwards(corefile):
                if client != owner and _is_namespace_of(plan, dns, client, owner, rule):
                    return rule.zone
    return shared_zone(plan, owner)


def _is_namespace_of(plan: Plan, dns: Dns, client: str, owner: str, rule: ZoneForward) -> bool:
    if not (zone_namespace(plan, rule.zone) and ".svc." in rule.zone):
        return False
    named = {zone_of(plan, region.name): region.name for region in plan.regions}
    if known := domain_owner(plan, rule.zone) or named.get(rule.zone):
        return known == owner
    return forwards_to(dns, client, owner, rule.forward)


def forwards_to(dns: Dns, client: str, owner: str, forward: Forward) -> bool:
    """Return whether a `forward` has an upstream that is a DNS address of the region `owner` and not of `client`.

    An address can belong to both where their service CIDRs overlap. The client's own Service then gets the query.
    """
    regions = {frontend.region for frontend in dns.frontends if (frontend.address, frontend.port) in forward.targets}
    return owner in regions and client not in regions


def untested_without_zones(plan: Plan, dns: Dns) -> Verdict | None:
    """Return a "not tested" verdict if DNS forwarding between the clusters is optional and incomplete; else None.

    It is optional if the plan has no shared DNS zones, and incomplete if no cluster forwards some region's zone. Any
    existing forwarding may then serve a single application, and does not imply that all clusters need it.
    """
    if plan.has_shared_zones:
        return None
    owners = {owner.name for _, owner, _ in planned_forwards(plan, dns)}
    if not (absent := [region.name for region in plan.regions if region.name not in owners]):
        return None
    corefiles = all_corefiles(dns)
    is_read = len(server_corefiles(dns)) == len(plan.regions) and not any(corefile.unread for _, corefile in corefiles)
    if not is_read:
        return not_tested("", f"needs {ENABLED_BY[Capability.SHARED_DNS]}", opt_in=True)
    target = format_list(absent) if owners else "another"
    reason = f"DNS forwarding is absent: no cluster forwards a zone to {target}"
    return not_tested("", reason, opt_in=True, prerequisites=["DNS forwarding", ENABLED_BY[Capability.DATABASE_PODS]])


def remote_forward(plan: Plan, dns: Dns, region: str, owner: str, host: str = "name") -> RemoteForward | None:
    """Return the `forward` by which `region` resolves `host` in the zone of `owner`, or None.

    A `forward` that also covers other regions' zones does not count.
    """
    zone = remote_zone(plan, dns, region, owner)
    hops = trace_from_pod(dns, region, f"{host}.{zone}")
    if plan.uses_clusterset or not hops or not (forward := hops[-1].forward):
        return None
    scopes = (hops[-1].zone or ".", forward.base)
    specific = any(scope == zone or domain_owner(plan, scope) == owner for scope in scopes)
    return RemoteForward(zone, forward, hops) if specific else None


def planned_forwards(plan: Plan, dns: Dns) -> Iterator[tuple[RegionPlan, RegionPlan, RemoteForward]]:
    """Yield (forwarding region, zone owner, forward) for each region that forwards another region's DNS zone."""
    for region, other in plan.ordered_pairs():
        if rule := remote_forward(plan, dns, region.name, other.name):
            yield region, other, rule


def kube_dns_corefile(domain: str) -> Corefile:
    """Return a Corefile that behaves like kube-dns without stub domains. `upstreamNameservers` is not modeled."""
    at = Position("kube-dns", 1)
    kubernetes = Directive("kubernetes", (domain,), at, (Directive("ttl", (str(RECORD_TTL_S),), at),))
    root = _forwarding_block(".", ["/etc/resolv.conf"], at, None)
    return Corefile((replace(root, directives=(kubernetes, *root.directives)),))


def with_stub_domains(corefile: Corefile, files: Sequence[tuple[str, str]], max_ttl: int | None = None) -> Corefile:
    """Return the Corefile with a server block per `stubDomains` entry in `files`, or with a problem if invalid.

    `files` are ("CONFIGMAP/KEY", text) pairs.
    """
    file, text = next((file for file in files if file[0].endswith("/stubDomains")), ("", ""))
    try:
        domains = json.loads(text.strip() or "{}")
    except json.JSONDecodeError as error:
        problem = CorefileProblem(Position(file, error.lineno), f"invalid JSON: {error.msg}")
        return replace(corefile, problems=(*corefile.problems, problem))
    if not isinstance(domains, dict) or not all(isinstance(servers, list) for servers in domains.values()):
        problem = CorefileProblem(Position(file, 1), "not a JSON object that maps domains to lists of servers")
        return replace(corefile, problems=(*corefile.problems, problem))
    blocks = (
        _forwarding_block(zone, servers, Position(file, text.partition(f'"{zone}"')[0].count("\n") + 1), max_ttl)
        for zone, servers in domains.items()
    )
    return replace(corefile, blocks=(*corefile.blocks, *blocks))


def _forwarding_block(zone: str, servers: Sequence[object], at: Position, max_ttl: int | None) -> ServerBlock:
    cache = Directive("cache", (str(max_ttl),) if max_ttl else (), at)
    address = ServerAddress("dns", normalize_dns_name(zone), PORTS["dns"], at)
    return ServerBlock((address,), (cache, Directive("forward", (".", *map(str, servers)), at)), at)
