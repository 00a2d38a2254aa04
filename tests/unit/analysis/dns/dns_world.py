"""Build healthy DNS facts for either lab profile, and modify them in tests."""

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address

from meshproof.analysis.dns.zones import zone_of
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.facts import (
    DatabasePodDns,
    DatabaseService,
    Dns,
    DnsConfiguration,
    DnsFrontend,
    DnsResponse,
    DnsServer,
    ExternalPortProbe,
    PortRole,
    ProbeEndpoint,
    ProbeOutcome,
    ProbeProtocol,
    QueryPurpose,
    Underlay,
)
from meshproof.model.fleet import VantageKind

OPEN, DROPPED = ProbeOutcome.OPEN, ProbeOutcome.DROPPED
UDP, TCP = ProbeProtocol.UDP, ProbeProtocol.TCP
PIECE = "coredns/Corefile"


def corefile(lab: LabTopology, region: LabRegion) -> str:
    """Return a Corefile that forwards the zones of the other regions."""
    text = """\
.:53 {
    errors
    kubernetes cluster.local in-addr.arpa {
        fallthrough in-addr.arpa
        ttl 30
    }
    forward . /etc/resolv.conf
    cache 30
}
"""
    for other in lab.regions:
        if other is not region:
            targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, other))
            text += f"{zone_of(lab.plan, other.name)}:53 {{\n    cache 10\n    forward . {targets}\n}}\n"
    return text


def targets_of(lab: LabTopology, region: LabRegion) -> list[tuple[IPv4Address, int]]:
    """Return the upstreams that other clusters use for a region's zone."""
    if lab.plan.services_routed:
        return [(region.plan.dns_address, 53)]
    return [(node.address, region.dns_port) for node in region.nodes]


def replicas(lab: LabTopology) -> int:
    """Return the number of database pods per region."""
    assert lab.plan.database is not None
    return lab.plan.database.replicas


@cache
def perfect_dns(lab: LabTopology) -> Dns:
    """Return DNS facts that meet every requirement."""
    responses: list[DnsResponse] = []
    members = [member for region in lab.regions for member in members_of(lab, region)]
    for region in lab.regions:
        responses += _responses_in(lab, region)
    return Dns(
        configurations=tuple(DnsConfiguration(r.name, ((PIECE, corefile(lab, r)),)) for r in lab.regions),
        servers=tuple(
            DnsServer(r.name, f"coredns-{n.number}", n.name, n.block[5], ready=True)
            for r in lab.regions
            for n in r.nodes[:2]
        ),
        responses=tuple(responses),
        members=tuple(members),
        services=tuple(
            service
            for r in lab.regions
            for service in (
                DatabaseService(r.name, r.name, "cockroachdb", True, True, None, (("grpc", 26257), ("http", 8080))),
                DatabaseService(r.name, r.name, "cockroachdb-public", False, False, r.plan.service_cidr[99]),
            )
        ),
        frontends=tuple(frontend for r in lab.regions for frontend in _frontends(lab, r)),
        namespaces=tuple((r.name, (r.name,)) for r in lab.regions),
        outside=tuple((r.name, n.public_address, 53, DROPPED) for r in lab.regions for n in r.nodes),
    )


def admin_ssh_control(
    lab: LabTopology, at: Callable[[LabNode], IPv4Address] = lambda node: node.public_address
) -> Underlay:
    """Return successful SSH probes from the administrator, the positive control for closed ports."""
    return Underlay(
        outside=tuple(
            ExternalPortProbe(VantageKind.ADMIN, r.name, n.name, str(at(n)), PortRole.SSH, TCP, 22, OPEN)
            for r in lab.regions
            for n in r.nodes
        )
    )


def members_of(lab: LabTopology, region: LabRegion) -> list[DatabasePodDns]:
    """Return the database pods of a region, each resolving the join list correctly."""
    join = tuple(
        (f"cockroachdb-{number}.cockroachdb.{other.name}", other.nodes[number].block[7])
        for other in lab.regions
        for number in range(replicas(lab))
    )
    return [
        DatabasePodDns(
            region.name,
            f"cockroachdb-{number}",
            region.name,
            region.nodes[number].block[7],
            ready=True,
            full_name=f"cockroachdb-{number}.cockroachdb.{zone_of(lab.plan, region.name)}",
            short_names=join,
            search=(zone_of(lab.plan, region.name), "svc.cluster.local", "cluster.local"),
            ndots=5,
        )
        for number in range(replicas(lab))
    ]


def change(dns: Dns, collection: str, predicate, **values) -> Dns:
    """Set fields on the items that match the predicate. At least one must match."""
    items = getattr(dns, collection)
    assert any(predicate(item) for item in items)
    return replace(dns, **{collection: tuple(replace(i, **values) if predicate(i) else i for i in items)})


def rewrite(dns: Dns, region: str, edit) -> Dns:
    """Apply `edit` to a region's Corefile."""
    config = next(configuration for configuration in dns.configurations if configuration.region == region)
    ((name, text),) = config.files
    assert edit(text) != text
    return change(dns, "configurations", lambda config: config.region == region, files=((name, edit(text)),))


def _frontends(lab: LabTopology, region: LabRegion) -> list[DnsFrontend]:
    frontends = [
        DnsFrontend(region.name, "kube-dns", region.plan.dns_address, 53, protocol, True) for protocol in (UDP, TCP)
    ]
    if not lab.plan.services_routed:
        frontends += [
            DnsFrontend(region.name, "kube-dns-lb", node.address, region.dns_port, protocol, False)
            for node in region.nodes
            for protocol in (UDP, TCP)
        ]
    return frontends


def _responses_in(lab: LabTopology, region: LabRegion) -> list[DnsResponse]:
    source = ProbeEndpoint(region.name, region.nodes[-1].name, "probe", region.nodes[-1].block[20])
    resolver = region.plan.dns_address

    def response(purpose, name, owner, *, kind="A", protocol=UDP, code="NOERROR", **fields) -> DnsResponse:
        return DnsResponse(
            source,
            resolver,
            region.name,
            False,
            purpose,
            name,
            kind,
            protocol,
            owner,
            OPEN,
            code,
            seconds=0.01,
            **fields,
        )

    local = (region.plan.service_cidr[1],)
    responses = [
        response(QueryPurpose.LOCAL, "kubernetes.default.svc.cluster.local", region.name, addresses=local),
        response(QueryPurpose.EXTERNAL, "www.example.net", "", addresses=(IPv4Address("198.51.100.10"),)),
    ]
    for other in lab.regions:
        zone, pods = f"cockroachdb.{zone_of(lab.plan, other.name)}", members_of(lab, other)
        pod_ips = tuple(pod.address for pod in pods)
        hosts = tuple((f"{pod.pod}.{zone}", 26257) for pod in pods)
        public = f"cockroachdb-public.{zone_of(lab.plan, other.name)}"
        names = [
            *(response(QueryPurpose.DATABASE_POD, f"{p.pod}.{zone}", other.name, addresses=(p.address,)) for p in pods),
            response(QueryPurpose.DATABASE_MEMBERS, zone, other.name, addresses=pod_ips),
            response(
                QueryPurpose.DATABASE_PORTS,
                f"_grpc._tcp.{zone}",
                other.name,
                kind="SRV",
                addresses=pod_ips,
                targets=hosts,
            ),
            response(QueryPurpose.DATABASE_PUBLIC, public, other.name, addresses=(other.plan.service_cidr[99],)),
        ]
        responses += [*names, *(replace(name, protocol=TCP) for name in names)]
        if other is region:
            continue
        for protocol in (UDP, TCP):
            responses.append(
                response(
                    QueryPurpose.ABSENT,
                    f"absent.{zone_of(lab.plan, other.name)}",
                    other.name,
                    protocol=protocol,
                    code="NXDOMAIN",
                )
            )
        for address, port in targets_of(lab, other):
            direct = response(QueryPurpose.ABSENT, "absent", other.name, code="NXDOMAIN")
            direct = replace(direct, server=address, port=port, direct=True, server_region=other.name)
            responses += [direct, replace(direct, protocol=TCP)]
    return responses
