"""Build the commands that make a cluster forward the zones of the others.

One fix covers all zones of a cluster: a patch replaces a whole file, so a second one would undo the first.
"""

import re
from collections.abc import Collection, Iterator

from meshproof.analysis.dns.coredns import MAX_UPSTREAMS, Forward, ZoneForward, zone_forwards
from meshproof.analysis.dns.forwarding import (
    forwards_to,
    planned_forwards,
    remote_forward,
    remote_zone,
    server_corefiles,
    trace_from_pod,
)
from meshproof.analysis.dns.services import service_faults
from meshproof.analysis.dns.stub_zones import (
    CUSTOM_CONFIG_MAP,
    NODE_PORT,
    imports_custom_blocks,
    node_port_service,
    server_block,
)
from meshproof.analysis.dns.zones import domain_owner, zone_namespace
from meshproof.analysis.firewall_rules import check_rules
from meshproof.analysis.kubectl import create_object, patch_object
from meshproof.analysis.parsers.corefile import Position
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.model.advice import Advice, Fix, FixKind, Kubectl, NextCheck
from meshproof.model.facts import Dns, DnsConfiguration, DnsFrontend, ProbeProtocol
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import CLUSTER_DOMAIN, Plan
from meshproof.model.suggestions import closest_match

Files = dict[str, str]
"""Texts by "CONFIGMAP/KEY"."""


def upstreams_of(plan: Plan, dns: Dns, owner: str) -> list[str]:
    """Return the ADDRESS[:PORT] entries to which other clusters should forward the DNS zone of the region `owner`.

    If Services are not routed and nothing exposes the region's DNS, its nodes' addresses with `NODE_PORT` are assumed.
    The result is empty if the Service from which it would be taken may be wrong itself.
    """
    if plan.services_routed:
        cluster_ip = plan.region(owner).dns_address
        exists = any((frontend.region, frontend.address) == (owner, cluster_ip) for frontend in dns.frontends)
        return [str(cluster_ip)] if exists else []
    if _is_exposure_in_doubt(plan, dns, owner):
        return []
    exposed = _exposed_frontends(dns, owner)
    preferred = [frontend for frontend in exposed if frontend.balancer] or exposed
    planned = [(address, NODE_PORT) for region, address in dns.nodes if region == owner]
    targets = [(frontend.address, frontend.port) for frontend in preferred] or planned
    return [f"{address}:{port}" for address, port in targets[:MAX_UPSTREAMS]]


def check_node_port(plan: Plan, owner: str, port: int) -> str:
    """Return advice to check that firewalls admit DNS queries from the other clusters' nodes to a NodePort."""
    directions = ((other.name, owner) for other in plan.others(owner))
    return check_rules(plan, f"UDP and TCP {port}", directions)


def forwarding_advice(plan: Plan, dns: Dns, client: str, owners: Collection[str]) -> Advice:
    """Return advice on how the region `client` should forward the DNS zones of the regions `owners`.

    Call it if `client` provably forwards these zones wrongly, or not at all. The advice has commands only if they
    correct all of these zones, in files that no controller overwrites.
    """
    zones = {owner: _zone_to_forward(plan, dns, client, owner) for owner in owners}
    upstreams = {owner: format_list(upstreams_of(plan, dns, owner), limit=MAX_UPSTREAMS) for owner in owners}
    if not (all(zones.values()) and all(upstreams.values())):
        return NextCheck(f"Check which zone {client} is to forward to {format_list(owners)}, and to which DNS servers.")
    if errors := server_corefiles(dns)[client].errors:  # the restart would stop the servers that still run
        return NextCheck(f"Check {errors[0].position} in {client} first: CoreDNS cannot load that configuration.")
    unexposed = [owner for owner in owners if _needs_service(plan, dns, owner)]
    sentences = [f"Expose the DNS pods of {owner} on the node port {NODE_PORT}." for owner in unexposed]
    forwards = "; and ".join(f"{zones[owner]} to {upstreams[owner]}" for owner in owners)
    text = " ".join((*sentences, f"In {client}, forward {forwards}, and restart the DNS pods."))
    config = next(config for config in dns.configurations if config.region == client)
    files = dict(config.files)
    is_complete = all(_correct_zone(plan, dns, config, owner, files) for owner in owners)
    changed = {name: content for name, content in files.items() if (name, content) not in config.files}
    if not (is_complete and _can_be_edited(config, changed)):
        return Fix(FixKind.DNS_FORWARD, text)
    services = (_create_service(plan, dns, owner) for owner in unexposed)
    return Fix(
        FixKind.DNS_FORWARD, text, (*services, *_write_files(plan, config, changed), *_restart_servers(plan, client))
    )


def _exposed_frontends(dns: Dns, region: str) -> list[DnsFrontend]:
    frontends = (frontend for frontend in dns.frontends if frontend.region == region and not frontend.internal)
    return [frontend for frontend in frontends if frontend.protocol is ProbeProtocol.UDP]


def clients_of_current_upstreams(plan: Plan, dns: Dns, owner: str) -> dict[str, bool]:
    """Return, for each region that forwards the zone of `owner` to its addresses, whether a Service has that port."""
    current = {(frontend.address, frontend.port) for frontend in dns.frontends if frontend.region == owner}
    addresses = {address for address, _ in current} | {address for region, address in dns.nodes if region == owner}
    return {
        client.name: not current.isdisjoint(rule.forward.targets)
        for client, other, rule in planned_forwards(plan, dns)
        if other.name == owner and any(address in addresses for address, _ in rule.forward.targets)
    }


def _is_exposure_in_doubt(plan: Plan, dns: Dns, owner: str) -> bool:
    """Return whether a DNS Service of `owner` is faulty, or is contradicted by every cluster that forwards to it.

    The environment file has no node port, so only a second cluster can tell a wrong Corefile from a wrong Service.
    """
    services = [service for service in dns.dns_services if service.region == owner]
    names = {frontend.service for frontend in _exposed_frontends(dns, owner)}
    for service in services:
        has_dns_node_port = any(port.node_port for port in service.ports if port.port == DNS_PORT)
        if has_dns_node_port and (service.unselected or not names):
            return True
    clients = clients_of_current_upstreams(plan, dns, owner)
    return any(service_faults(plan, dns, owner)) or (bool(clients) and not any(clients.values()))


def _needs_service(plan: Plan, dns: Dns, owner: str) -> bool:
    is_known = any(region == owner for region, _ in dns.nodes)
    return is_known and not plan.services_routed and not _exposed_frontends(dns, owner)


def _create_service(plan: Plan, dns: Dns, owner: str) -> Kubectl:
    corefile = server_corefiles(dns).get(owner)
    return create_object(owner, node_port_service(plan.dns.namespace, corefile.port if corefile else DNS_PORT))


def _zone_to_forward(plan: Plan, dns: Dns, client: str, owner: str) -> str:
    """Return the DNS zone that the region `client` must forward to the region `owner`; "" if it is not certain."""
    zone = remote_zone(plan, dns, client, owner)
    holders = [region for region, names in dns.namespaces if zone_namespace(plan, zone) in names]
    hides_local_names = client in holders and not domain_owner(plan, zone)
    if plan.database:
        is_mistyped = zone_namespace(plan, zone) and owner in dict(dns.namespaces) and owner not in holders
        return "" if is_mistyped else zone
    if owner in holders and not hides_local_names:
        return zone
    domain = plan.region(owner).cluster_domain
    return domain if domain != CLUSTER_DOMAIN and domain_owner(plan, zone) else ""


def _correct_zone(plan: Plan, dns: Dns, config: DnsConfiguration, owner: str, files: Files) -> bool:
    """Edit the Corefiles in `files` in place to forward the DNS zone of the region `owner`.

    Return True on success, and False if no simple edit achieves that.
    """
    client = config.region
    zone, upstreams = _zone_to_forward(plan, dns, client, owner), upstreams_of(plan, dns, owner)
    if config.kube_dns_domain or not (zone and upstreams):
        return False
    if rule := remote_forward(plan, dns, client, owner):
        is_editable = rule.forward.position.file in files and _count_zones(plan, dns, client, rule.forward) == 1
        return is_editable and _set_upstreams(files, rule.forward, upstreams)
    handling = trace_from_pod(dns, client, f"name.{zone}")[-1]
    if handling.zone == zone or handling.block not in server_corefiles(dns)[client].blocks:
        return False  # the zone has a block already, or NodeLocal DNSCache sends its queries elsewhere
    if typo := _mistyped_zone(plan, dns, client, owner, zone):
        return _edit_line(files, typo.address.position, rf"(?<![\w.-]){re.escape(typo.zone)}(?![\w-])", zone)
    _add_block(files, config, zone, server_block(zone, upstreams, server_corefiles(dns)[client].port))
    return True


def _count_zones(plan: Plan, dns: Dns, client: str, forward: Forward) -> int:
    rules = (remote_forward(plan, dns, client, other.name) for other in plan.others(client))
    return sum(rule.forward.position == forward.position for rule in rules if rule)


def _mistyped_zone(plan: Plan, dns: Dns, client: str, owner: str, zone: str) -> ZoneForward | None:
    """Return a `forward` to the region `owner` whose zone looks like a typo of `zone` and names no real namespace."""
    existing = {name for _, names in dns.namespaces for name in names}
    for rule in zone_forwards(server_corefiles(dns)[client]):
        is_unused = zone_namespace(plan, rule.zone) not in existing and rule.zone == rule.address.zone
        if is_unused and forwards_to(dns, client, owner, rule.forward) and closest_match(rule.zone, [zone]):
            return rule
    return None


def _set_upstreams(files: Files, forward: Forward, upstreams: list[str]) -> bool:
    present = r"\s+".join(re.escape(upstream.text) for upstream in forward.upstreams)
    return _edit_line(files, forward.position, rf"(?<=\s){present}(?!\S)", " ".join(upstreams))


def _edit_line(files: Files, position: Position, pattern: str, replacement: str) -> bool:
    lines = files[position.file].split("\n")
    lines[position.line - 1], count = re.subn(pattern, replacement, lines[position.line - 1], count=1)
    files[position.file] = "\n".join(lines)
    return count == 1


def _add_block(files: Files, config: DnsConfiguration, zone: str, block: str) -> None:
    corefile, text = config.files[0]
    name = f"{CUSTOM_CONFIG_MAP}/{zone}.server" if imports_custom_blocks(text) else corefile
    files[name] = f"{files[name].rstrip()}\n{block}" if name in files else block


def _can_be_edited(config: DnsConfiguration, changed: Files) -> bool:
    """Return whether the changed ConfigMaps can be patched: no controller owns them, and a resourceVersion is known."""
    main = config.files[0][0].partition("/")[0] if config.files else ""
    config_maps = {name.partition("/")[0] for name in changed}
    if not dict(config.resource_versions).get(main):
        return False
    return not any(config.reconciler if name == main else config.custom_reconciler for name in config_maps)


def _write_files(plan: Plan, config: DnsConfiguration, changed: Files) -> Iterator[Kubectl]:
    namespace, versions = plan.dns.namespace, dict(config.resource_versions)
    entries = grouped((name.partition("/")[0], (name.partition("/")[2], text)) for name, text in changed.items())
    for name, data in entries.items():
        content = {"data": dict(data)}
        if name in versions:
            yield from patch_object(
                config.region, "configmap", name, content, resource_version=versions[name], namespace=namespace
            )
        else:
            metadata = {"name": name, "namespace": namespace}
            yield create_object(
                config.region, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, **content}
            )


def _restart_servers(plan: Plan, region: str) -> Iterator[Kubectl]:
    """Yield the commands that restart the DNS servers. `reload` takes minutes, and keeps cached denials."""
    for verb in ("restart", "status"):
        yield Kubectl(region, ("rollout", verb, f"deployment/{plan.dns.deployment}"), plan.dns.namespace)
