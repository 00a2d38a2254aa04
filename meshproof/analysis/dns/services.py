"""Check that the Services to which pods and other clusters send queries lead to a port of the DNS servers."""

from collections.abc import Collection, Iterator
from dataclasses import replace

from meshproof.analysis.dns.forwarding import listening_ports, planned_forwards, server_corefiles
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.model.advice import Kubectl, NextCheck
from meshproof.model.facts import Dns
from meshproof.model.facts.dns import DnsService, DnsServicePort
from meshproof.model.formatting import format_list
from meshproof.model.layer import Layer
from meshproof.model.plan import Plan
from meshproof.model.subjects import ClusterRef
from meshproof.model.verdict import Finding, Setting

_CONTROLS = ("NET-DNS-005", "NET-DNS-012", "NET-POD-008")
"""The queries through these Services. A sidecar or a cache on the node may answer them although the objects do not."""


def service_faults(plan: Plan, dns: Dns, region: str) -> Iterator[Finding]:
    """Yield a finding for each field of a region's DNS Services that keeps queries from its servers."""
    for service in _services(plan, dns, region):
        if not (queried := _queried_ports(plan, dns, service)):
            continue
        if service.unselected:
            selector = ",".join(map("=".join, service.selector))
            observed = f"the Service selects no pod, although {format_list(service.unselected)} run"
            yield _fault(service, "spec.selector", f"is {selector}, which no pod has", observed)
            continue
        yield from dict.fromkeys(_port_faults(dns, service, queried))


def service_setting(service: DnsService, path: str, effect: str) -> Setting:
    """Return the `Setting` for a field of a DNS Service."""
    return Setting(service.region, "Service", service.name, path, effect, ("services",), service.namespace)


def _services(plan: Plan, dns: Dns, region: str) -> list[DnsService]:
    """Return a region's DNS Services. Facts of version 0.3.0 have only the target port of the one that pods query."""
    if services := [service for service in dns.dns_services if service.region == region]:
        return services
    address = plan.region(region).dns_address
    names = {frontend.service for frontend in dns.frontends if (frontend.region, frontend.address) == (region, address)}
    targets = [config.port for config in dns.configurations if config.region == region]
    ports = tuple(DnsServicePort(protocol, DNS_PORT, port) for port in targets for protocol in ("UDP", "TCP"))
    return [DnsService(region, plan.dns.namespace, name, address, (), ports) for name in names if ports]


def _queried_ports(plan: Plan, dns: Dns, service: DnsService) -> list[tuple[str, int]]:
    """Return the (protocol, port) at which the cluster's pods, or the servers of other clusters, query a Service."""
    region = plan.region(service.region)
    queried = {("UDP", DNS_PORT), ("TCP", DNS_PORT)} if service.address == region.dns_address else set()
    nodes = {address for name, address in dns.nodes if name == region.name}
    node_ports, ports = {entry.node_port for entry in service.ports}, {entry.port for entry in service.ports}
    for _, owner, rule in planned_forwards(plan, dns):
        for address, port in rule.forward.targets if owner.name == region.name else ():
            is_own_address = address == service.address or address in service.balancers
            if (address in nodes and port in node_ports) or (is_own_address and port in ports):
                queried.add(("TCP" if rule.forward.force_tcp else "UDP", port))
    return sorted(queried, reverse=True)


def _port_faults(dns: Dns, service: DnsService, queried: Collection[tuple[str, int]]) -> Iterator[Finding]:
    corefile = server_corefiles(dns).get(service.region)
    is_coredns = not any(config.kube_dns_domain for config in dns.configurations if config.region == service.region)
    listening = listening_ports(corefile) if corefile and is_coredns else []
    has_servers = any(server.region == service.region for server in dns.servers)
    for protocol, port in queried:
        entries = (entry for entry in service.ports if entry.protocol == protocol)
        entry = next((entry for entry in entries if port in (entry.port, entry.node_port)), None)
        if entry is None:
            yield _fault(
                service, "spec.ports", f"lacks {protocol} {port}", f"the Service has no {protocol} port {port}"
            )
        elif isinstance(entry.target, str) and has_servers:
            observed = (
                f"the Service targets the port {entry.target!r}, but no DNS pod has a {protocol} port of that name"
            )
            yield _fault(service, "spec.ports", f"has the targetPort {entry.target!r}", observed)
        elif isinstance(entry.target, int) and listening and entry.target not in listening:
            observed = f"the Service targets {entry.target}, but CoreDNS listens on {format_list(listening)}"
            fault = _fault(service, "spec.ports", f"has the targetPort {entry.target}", observed)
            yield _with_corefile_as_cause(fault, dns, service, entry.target, listening) or fault


def _with_corefile_as_cause(
    fault: Finding, dns: Dns, service: DnsService, target: int, listening: Collection[int]
) -> Finding | None:
    """Blame the Corefile if the containers declare the Service's target port, and none on which CoreDNS listens.

    Without a declaration, the standard port takes the containers' place.
    """
    region = service.region
    declared = {port for server in dns.servers if server.region == region for port in server.ports} or {DNS_PORT}
    if target not in declared or not declared.isdisjoint(listening):
        return None
    name, _, key = server_corefiles(dns)[region].blocks[0].position.file.partition("/")
    effect = f"has server blocks for port {format_list(listening)}, and none for {target}"
    return replace(
        fault,
        setting=Setting(region, "ConfigMap", name, f"data.{key}", effect, ("configmaps",), service.namespace),
        advice=NextCheck(
            f"Compare the ports of the server blocks in {name}/{key} with those of the DNS pods and their Service.",
            Kubectl(region, ("get", "configmap", name, "-o", "yaml"), service.namespace),
        ),
    )


def _fault(service: DnsService, path: str, effect: str, observed: str) -> Finding:
    return Finding(
        ClusterRef(service.region) + f": Service {service.namespace}/{service.name}",
        "to send queries to the DNS servers",
        observed,
        setting=service_setting(service, path, effect),
        layer=Layer.AVAILABILITY,
        controls=_CONTROLS,
        advice=NextCheck(
            f"Compare `{path}` of the Service with its manifest, and with the labels and ports of the DNS pods.",
            Kubectl(service.region, ("get", "service", service.name, "-o", "yaml"), service.namespace),
        ),
    )
