"""Facts about cluster DNS: CoreDNS configuration, servers and query results."""

from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Address

from meshproof.model.availability import Down
from meshproof.model.facts.gap import Confirmation, FactFamily, Gap
from meshproof.model.facts.quality import ServicePropagation, ServiceSample
from meshproof.model.facts.reachability import ProbeEndpoint, ProbeOutcome, ProbeProtocol


@dataclass(frozen=True)
class DnsConfiguration:
    """The configuration files of a cluster's DNS servers or of its NodeLocal DNSCache.

    Attributes:
        files: ("CONFIGMAP/KEY", text) pairs, starting with the Corefile if there is one.
        reconciler: the controller that reverts edits of the first file's ConfigMap ("k3s"), or "".
        custom_reconciler: the same for the other ConfigMaps, such as `coredns-custom`.
        mounts: (path in the container, "CONFIGMAP/KEY" or "" for a directory), starting with the Corefile.
        kube_dns_domain: the cluster domain if the server is kube-dns, "" for CoreDNS.
        port: the container port that port 53 of the DNS Service targets.
        default_port: the value of CoreDNS's flag `-dns.port`.
        resource_versions: (name, resourceVersion) of each ConfigMap that exists.
    """

    region: str
    files: tuple[tuple[str, str], ...]
    reconciler: str = ""
    custom_reconciler: str = ""
    mounts: tuple[tuple[str, str], ...] = ()
    kube_dns_domain: str = ""
    port: int = 53
    default_port: int = 53
    resource_versions: tuple[tuple[str, str], ...] = field(default=(), compare=False)


@dataclass(frozen=True)
class DnsServer:
    """A pod that serves a cluster's DNS.

    Attributes:
        errors: log lines that report a rejected configuration or a forwarding loop.
        version: the tag of its CoreDNS image, "" if unknown.
        ports: those that its containers declare.
    """

    region: str
    pod: str
    node: str
    address: IPv4Address | None
    ready: bool
    restarts: int = 0
    errors: tuple[str, ...] = ()
    version: str = ""
    ports: tuple[int, ...] = ()


@dataclass(frozen=True)
class DnsFrontend:
    """An address and port of a Service that selects a cluster's DNS pods.

    Attributes:
        internal: the address is a ClusterIP, which other clusters reach only if service CIDRs are routed.
        balancer: the address belongs to a load balancer. With neither flag, the frontend is a NodePort.
    """

    region: str
    service: str
    address: IPv4Address
    port: int
    protocol: ProbeProtocol
    internal: bool
    balancer: bool = False


@dataclass(frozen=True)
class DnsServicePort:
    """An entry of a DNS Service's `spec.ports`.

    Attributes:
        target: the number of the pods' port; its name if no DNS pod has a port of that name.
    """

    protocol: str
    port: int
    target: int | str
    node_port: int | None = None


@dataclass(frozen=True)
class DnsService:
    """A Service that selects a cluster's DNS pods, or that has the port 53 in their namespace and selects no pod.

    Attributes:
        unselected: the DNS pods, if the Service selects no pod.
    """

    region: str
    namespace: str
    name: str
    address: IPv4Address | None
    selector: tuple[tuple[str, str], ...]
    ports: tuple[DnsServicePort, ...]
    balancers: tuple[IPv4Address, ...] = ()
    unselected: tuple[str, ...] = ()


@dataclass(frozen=True)
class DatabaseService:
    """A Service of the database.

    Attributes:
        publish_not_ready: `spec.publishNotReadyAddresses`.
        address: the ClusterIP, None if headless.
        ports: (name, number) pairs.
        ipv6_only: its names have no A records.
    """

    region: str
    namespace: str
    name: str
    headless: bool
    publish_not_ready: bool
    address: IPv4Address | None = None
    ports: tuple[tuple[str, int], ...] = ()
    ipv6_only: bool = False


class QueryPurpose(str, Enum):
    """The kind of name that a DNS query tests."""

    DATABASE_POD = "database-pod"
    """The FQDN of a database pod (A)."""

    DATABASE_MEMBERS = "database-members"
    """The headless Service of a region's database (A)."""

    DATABASE_PORTS = "database-ports"
    """The SRV record of the headless Service."""

    DATABASE_PUBLIC = "database-public"
    """The Service that the database's clients use (A)."""

    IPV6 = "ipv6"
    """The name of a database pod or of the public Service (AAAA). Resolvers wait for this response too."""

    SEARCH = "search"
    """A name of the join list in the first search domain, which resolvers try before the one that has it (A)."""

    ABSENT = "absent"
    """A nonexistent name in a remote zone."""

    LOCAL = "local"
    """A name in the client's own cluster."""

    EXTERNAL = "external"
    """A name outside all clusters."""


@dataclass(frozen=True)
class DnsResponse:
    """A DNS query from a probe pod and its result.

    Attributes:
        server_region: the region of the queried server, "" if external.
        direct: the query went to an upstream of `forward`, bypassing the client's cluster DNS.
        name: the FQDN without the trailing dot.
        kind: the record type, "A", "AAAA" or "SRV".
        region: the region that owns the name, "" for external names.
        outcome: OPEN if a response arrived, whatever its code.
        code: the RCODE, such as "NOERROR" or "NXDOMAIN"; "" without a response.
        addresses: the A records of the answer section and, for SRV queries, of the additional section.
        targets: (host, port) of each SRV record.
        ttl: the lowest TTL in the answer section, in seconds.
        seconds: the time until the response or the timeout.
    """

    source: ProbeEndpoint
    server: IPv4Address
    server_region: str
    direct: bool
    purpose: QueryPurpose
    name: str
    kind: str
    protocol: ProbeProtocol
    region: str
    outcome: ProbeOutcome
    code: str = ""
    addresses: tuple[IPv4Address, ...] = ()
    targets: tuple[tuple[str, int], ...] = ()
    ttl: int | None = None
    seconds: float = 0.0
    truncated: bool = False
    detail: str = ""
    port: int = 53
    repetition: Confirmation | None = None


@dataclass(frozen=True)
class PodDnsSpec:
    """The fields of a pod's spec from which the kubelet writes its host name and resolv.conf.

    Attributes:
        policy: `dnsPolicy` in effect: "ClusterFirst" becomes "Default" in the host network.
        searches: `dnsConfig.searches`.
    """

    hostname: str
    subdomain: str
    policy: str
    searches: tuple[str, ...] = ()


@dataclass(frozen=True)
class DatabasePodDns:
    """A database pod and the results of name resolution inside it.

    Attributes:
        full_name: the output of `hostname -f`, "" if unknown.
        short_names: (name, address) for each name of the join list; the address is None if it does not resolve.
        search: the search list in resolv.conf.
        ndots: the ndots option in resolv.conf, None if the file was not read.
        lookup_error: the error that prevented a lookup, or "".
        container: the name of the container that runs the database.
        spec: what the pod's spec says of its name and resolver; set only if the tier allows no exec into it.
    """

    region: str
    pod: str
    namespace: str
    address: IPv4Address | None
    ready: bool
    full_name: str = ""
    short_names: tuple[tuple[str, IPv4Address | None], ...] = ()
    search: tuple[str, ...] = ()
    ndots: int | None = None
    lookup_error: str = ""
    container: str = ""
    spec: PodDnsSpec | None = None


@dataclass(frozen=True)
class AddressOwner:
    """A pod with an IP address in the database's namespace that is terminating or is no database member.

    `state` is its phase, or "Terminating".
    """

    region: str
    namespace: str
    pod: str
    address: IPv4Address
    state: str
    non_member: bool = False
    """Whether the headless Service selects a pod that is no database node and has not ended (DB-FORM-024)."""


@dataclass(frozen=True)
class Dns(FactFamily):
    """The DNS facts of all regions."""

    configurations: tuple[DnsConfiguration, ...] = ()
    servers: tuple[DnsServer, ...] = ()
    responses: tuple[DnsResponse, ...] = ()
    members: tuple[DatabasePodDns, ...] = ()
    services: tuple[DatabaseService, ...] = ()
    frontends: tuple[DnsFrontend, ...] = ()
    namespaces: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """(region, names): the planned or forwarded namespaces that exist in each cluster."""

    outside: tuple[tuple[str, IPv4Address, int, ProbeOutcome], ...] = ()
    """(region, public address, port, outcome) of each query from the internet."""

    caches: tuple[DnsConfiguration, ...] = ()
    """The configuration of NodeLocal DNSCache in the regions that run it."""

    samples: tuple[ServiceSample, ...] = ()
    propagation: tuple[ServicePropagation, ...] = ()
    owners: tuple[AddressOwner, ...] = ()
    """The pods that are no current database members, but whose address is in a DNS response."""

    gaps: tuple[Gap, ...] = ()
    down: tuple[Down, ...] = ()
    """The DNS pods that are not Ready, or their Deployment if it has none."""

    nodes: tuple[tuple[str, IPv4Address], ...] = ()
    """(region, address) of the nodes, at which a NodePort would expose the DNS pods."""

    missing_config_maps: tuple[tuple[str, str], ...] = ()
    """(region, NAMESPACE/NAME) of the ConfigMaps that a DNS pod requires, and that do not exist."""

    dns_services: tuple[DnsService, ...] = ()
    nameservers: tuple[tuple[str, str, str], ...] = ()
    """(region, node, first nameserver) of the probe pods whose resolv.conf was read."""
