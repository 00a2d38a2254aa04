"""The declared design of an environment: regions, CIDRs, CNI, database, network policy and time budgets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import date, timedelta
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, IPv6Network

REFLECTOR_LABEL = "route-reflector"
"""The node label that is "true" on route reflectors, unless the plan names another."""

CLUSTER_DOMAIN = "cluster.local"
CLUSTERSET_DOMAIN = "clusterset.local"
"""The domain of the Multi-Cluster Services API (KEP-1645)."""

DATABASE = "database"
"""The policy role of database pods."""

CLIENT = "client"
"""The policy role of database clients. Probe pods have its labels because they connect to the database."""


class Cni(str, Enum):
    """The CNI and the mechanism that connects the clusters."""

    CALICO_BGP = "calico-bgp"
    CILIUM_CLUSTERMESH = "cilium-clustermesh"
    NATIVE = "native"
    """The VPC routes pod addresses: no overlay, no BGP and no mesh control plane."""


class Encapsulation(str, Enum):
    """The tunnel protocol for pod traffic between nodes."""

    IPIP = "ipip"
    VXLAN = "vxlan"
    GENEVE = "geneve"
    NONE = "none"

    @property
    def overhead(self) -> int:
        """Bytes the encapsulation adds to a packet (RFC 2003, RFC 7348; IPv4 outer header)."""
        return {Encapsulation.IPIP: 20, Encapsulation.VXLAN: 50, Encapsulation.GENEVE: 50, Encapsulation.NONE: 0}[self]


class Encryption(str, Enum):
    """The CNI's transparent encryption of pod traffic between nodes."""

    NONE = "none"
    WIREGUARD = "wireguard"
    IPSEC = "ipsec"

    @property
    def overhead(self) -> int:
        """Bytes added to a packet over IPv4. For IPsec, this is ESP in tunnel mode with AES-GCM (RFC 4106)."""
        return {Encryption.NONE: 0, Encryption.WIREGUARD: 60, Encryption.IPSEC: 57}[self]


class BgpTopology(str, Enum):
    """How the Calico nodes of a cluster exchange routes."""

    ROUTE_REFLECTORS = "route-reflectors"
    FULL_MESH = "full-mesh"
    NONE = "none"
    """BIRD does not run: Felix programs the VXLAN routes."""


@dataclass(frozen=True)
class Budgets:
    """Thresholds from the `budgets` section of the environment file.

    Attributes:
        convergence: maximum time for a route announcement or withdrawal to propagate (T-CONV).
        pod_ready: maximum time until a running pod is reachable from other regions (T-POD).
        rtt_overhead: maximum pod-to-pod RTT in excess of node-to-node RTT (T-OVH).
        throughput_ratio: minimum ratio of pod-to-pod to node-to-node throughput (0..1).
        rto: maximum downtime after the loss of a region.
        dns_answer: maximum DNS response time, for any RCODE.
        dns_change: maximum time for a DNS record change to propagate, including caches (T-DNS).
        clock_offset: maximum clock offset between any two nodes.
        stall: maximum time without progress in a bulk transfer.
        rejoin: maximum time until a recovered region is fully replicated (T-HEAL).
        certificate: minimum remaining validity of every certificate (T-CERT).
        loss: maximum share of lost packets between pods (0..1).
        rtt: maximum 99th percentile of the RTT between pods.
        rtt_spread: maximum median RTT of a node pair in excess of its peers', if that is more than a quarter of theirs.
        jitter: maximum 90th percentile of a node pair's RTT in excess of its minimum (RFC 5481, 4.2).
        throughput_mbps: minimum throughput of one connection between pods, in Mbit/s.
        peer_throughput_ratio: minimum ratio of a node pair's throughput to the median of its peers (0..1).
        keepalive: the longest TCP keepalive interval of the database and its clients; the default is that of Linux.
    """

    convergence: timedelta = timedelta(seconds=30)
    pod_ready: timedelta = timedelta(seconds=15)
    rtt_overhead: timedelta = timedelta(milliseconds=2)
    throughput_ratio: float = 0.8
    rto: timedelta = timedelta(seconds=30)
    dns_answer: timedelta = timedelta(seconds=1)
    dns_change: timedelta = timedelta(seconds=40)
    clock_offset: timedelta = timedelta(milliseconds=250)
    stall: timedelta = timedelta(seconds=2)
    rejoin: timedelta = timedelta(minutes=10)
    certificate: timedelta = timedelta(days=30)
    loss: float = 0.005
    rtt: timedelta = timedelta(milliseconds=400)
    rtt_spread: timedelta = timedelta(milliseconds=10)
    jitter: timedelta = timedelta(milliseconds=10)
    throughput_mbps: int = 10
    peer_throughput_ratio: float = 0.25
    keepalive: timedelta = timedelta(hours=2)


@dataclass(frozen=True)
class RegionPlan:
    """The design of one region and its Kubernetes cluster.

    Attributes:
        name: the region name, which also identifies the cluster in facts.
        node_cidr: the first of `node_cidrs`. Judges use the plural, as with `pod_cidr` and `network`.
        node_count: the number of nodes; the minimum if `max_node_count` is set (autoscaling).
        exclude_nodes: labels ("key=value") of nodes that are neither probed nor counted.
        dns_address: the ClusterIP of kube-dns.
        block_size: the prefix length of a node's IPAM block (26 for Calico, 24 for Cilium).
        network: the VPC or VNet CIDR, if declared.
        as_number: the cluster's ASN (Calico only).
        cluster_id: the Cilium cluster ID, or the Calico route reflector cluster ID.
        cluster_name: the Cluster Mesh name (Cilium only).
        ipv6_pod_cidr: the IPv6 pod CIDR of a dual-stack cluster.
        route_reflector_selector: the label selector ("key=value") of the route reflector nodes.
        route_reflector_nodes: their names, as an alternative to the selector.
        cluster_domain: the DNS domain of the cluster's Services: the kubelet's, or an alias that its DNS also serves.
        clusterset_id: the cluster's part of pod names under `clusterset.local`, if the database uses those.
        node_local_dns: the address of NodeLocal DNSCache, if pods query it instead of `dns_address`.
    """

    name: str
    node_cidr: IPv4Network
    pod_cidr: IPv4Network
    service_cidr: IPv4Network
    dns_address: IPv4Address
    node_count: int
    block_size: int
    network: IPv4Network | None = None
    as_number: int | None = None
    cluster_id: str | None = None
    cluster_name: str | None = None
    route_reflector_selector: str | None = None
    route_reflector_nodes: tuple[str, ...] = ()
    ipv6_pod_cidr: IPv6Network | None = None
    cluster_domain: str = CLUSTER_DOMAIN
    clusterset_id: str | None = None
    node_local_dns: IPv4Address | None = None

    @property
    def resolver(self) -> IPv4Address:
        """The nameserver of the cluster's pods."""
        return self.node_local_dns or self.dns_address

    @property
    def api_service_name(self) -> str:
        """The FQDN of the Service `kubernetes`, which exists in every cluster."""
        return f"kubernetes.default.svc.{self.cluster_domain}"

    secondary_node_cidrs: tuple[IPv4Network, ...] = ()
    secondary_pod_cidrs: tuple[IPv4Network, ...] = ()
    secondary_networks: tuple[IPv4Network, ...] = ()
    max_node_count: int | None = None
    exclude_nodes: tuple[str, ...] = ()
    other_block_sizes: tuple[int, ...] = ()

    @property
    def block_sizes(self) -> tuple[int, ...]:
        """The valid prefix lengths of IPAM blocks, which may differ between node pools or IP pools."""
        return self.block_size, *self.other_block_sizes

    @property
    def node_cidrs(self) -> tuple[IPv4Network, ...]:
        """The CIDRs that contain the nodes' InternalIPs. Each is a subnet or encloses several."""
        return self.node_cidr, *self.secondary_node_cidrs

    @property
    def pod_cidrs(self) -> tuple[IPv4Network, ...]:
        """The CIDRs that contain the pods' IPv4 addresses."""
        return self.pod_cidr, *self.secondary_pod_cidrs

    @property
    def networks(self) -> tuple[IPv4Network, ...]:
        """The declared CIDRs of the VPC."""
        return (self.network, *self.secondary_networks) if self.network else ()

    @property
    def underlay_cidrs(self) -> tuple[IPv4Network, ...]:
        """The VPC CIDRs if they are declared, else the node CIDRs."""
        return self.networks or self.node_cidrs

    @property
    def node_counts(self) -> range:
        """The valid numbers of nodes."""
        return range(self.node_count, (self.max_node_count or self.node_count) + 1)

    @property
    def allocates_per_pod(self) -> bool:
        """Whether nodes own single addresses instead of CIDRs, as with the Amazon VPC CNI and Azure CNI."""
        return self.block_size == self.pod_cidr.max_prefixlen


@dataclass(frozen=True)
class EgressTarget:
    """An external TCP server that responds with the client's source address, as one line of text."""

    address: IPv4Address
    port: int


@dataclass(frozen=True)
class Canary:
    """A read-only query of the user's data that clients in every region repeat during an outage."""

    name: str
    database: str
    query: str


@dataclass(frozen=True)
class DatabasePlan:
    """The design of the multi-region database.

    Attributes:
        engine: "cockroachdb", or "postgresql" for the lab's stand-in (PostgreSQL with Patroni and etcd).
        namespaces: (region, namespace) pairs.
        ports: the SQL port, the HTTP port and, if separate, the RPC port. Network policy may allow no others.
        service: the name of the headless Service that selects the pods.
        public_service: the name of the Service for clients.
        replicas: pods per region, unless `replicas_by_region` has an entry; see `replicas_in`.
        operator: [NAMESPACE/]NAME of the Deployment that reconciles the pods or their StatefulSet, if any.
        cpu: the CPU request per pod in millicores, if declared.
        memory: the memory request per pod in bytes, if declared.
        storage: the volume size per pod in bytes, if declared.
        node_secret: the Secret with the node certificates.
        client_secret: the Secret with the root client certificate.
        certificate_folder: the mount path of the certificates.
        must_survive: SQL databases that must survive the loss of a region.
        single_region: "DATABASE" or "DATABASE.TABLE" that deliberately depends on one region.
        query_timeout: the limit for a status query, such as the listing of all ranges.
        domains: (region, cluster domain) pairs, except for `cluster.local`. `Plan` copies them from its regions.
        clusterset_ids: (region, `RegionPlan.clusterset_id`) pairs, likewise.
    """

    engine: str = "cockroachdb"
    namespaces: tuple[tuple[str, str], ...] = ()
    ports: tuple[int, ...] = (26257, 8080)
    service: str = "cockroachdb"
    public_service: str = "cockroachdb-public"
    replicas: int = 3
    replicas_by_region: tuple[tuple[str, int], ...] = ()
    operator: str | None = None
    cpu: int | None = None
    memory: int | None = None
    storage: int | None = None
    service_account: str = "cockroachdb"
    node_secret: str = "cockroachdb.node"  # noqa: S105 - the name of a Secret
    client_secret: str = "cockroachdb.client.root"  # noqa: S105 - likewise
    certificate_folder: str = "/cockroach/cockroach-certs"
    must_survive: tuple[str, ...] = ()
    single_region: tuple[str, ...] = ()
    canaries: tuple[Canary, ...] = ()
    query_timeout: timedelta = timedelta(minutes=1)
    domains: tuple[tuple[str, str], ...] = ()
    clusterset_ids: tuple[tuple[str, str], ...] = ()

    @property
    def sql_port(self) -> int:
        """The port for SQL clients."""
        return self.ports[0]

    @property
    def rpc_port(self) -> int:
        """The port for connections between nodes."""
        return self.ports[2] if len(self.ports) > 2 else self.sql_port

    @property
    def console_port(self) -> int:
        """The HTTP port for the DB Console, health checks and metrics."""
        return self.ports[1]

    def replicas_in(self, region: str) -> int:
        """Return the planned number of pods in a region."""
        return dict(self.replicas_by_region).get(region, self.replicas)

    def operator_in(self, region: str) -> tuple[str, str] | None:
        """Return (namespace, name) of the operator's Deployment; the namespace defaults to the database's."""
        namespace, _, name = (self.operator or "").rpartition("/")
        return (namespace or self.namespace(region), name) if name else None

    def namespace(self, region: str) -> str:
        """Return the database namespace in a region; the default is the region name."""
        return dict(self.namespaces).get(region, region)

    def in_regions(self, regions: tuple[RegionPlan, ...]) -> DatabasePlan:
        """Return a copy whose DNS names follow the regions' settings."""
        return replace(
            self,
            domains=tuple((r.name, r.cluster_domain) for r in regions if r.cluster_domain != CLUSTER_DOMAIN),
            clusterset_ids=tuple((r.name, r.clusterset_id) for r in regions if r.clusterset_id),
        )

    def domain(self, region: str) -> str:
        """Return a region's cluster domain."""
        return dict(self.domains).get(region, CLUSTER_DOMAIN)

    def zone(self, region: str) -> str:
        """Return the DNS zone of the database's Services in a region, NAMESPACE.svc.DOMAIN."""
        return f"{self.namespace(region)}.svc.{self.domain(region)}"

    def pod_domain(self, region: str) -> str:
        """Return what follows the pod's name in `pod_fqdn`."""
        if cluster := dict(self.clusterset_ids).get(region):
            return f"{cluster}.{self.service}.{self.namespace(region)}.svc.{CLUSTERSET_DOMAIN}"
        return f"{self.service}.{self.zone(region)}"

    def pod_fqdn(self, region: str, pod: str) -> str:
        """Return the FQDN that a database pod advertises to all regions."""
        return f"{pod}.{self.pod_domain(region)}"

    def pod_aliases(self, region: str, pod: str, client_region: str) -> tuple[str, ...]:
        """Return the names of a pod for database pods in `client_region`: the FQDN, then those via the search list."""
        names = [self.pod_fqdn(region, pod)]
        short = f"{pod}.{self.service}.{self.namespace(region)}"
        if region == client_region or (self.domain(region) == self.domain(client_region) and not self.clusterset_ids):
            names += [f"{short}.svc.{self.domain(region)}", f"{short}.svc", short]
        if region == client_region:
            names.append(f"{pod}.{self.service}")
        return tuple(dict.fromkeys(names))

    def join_name(self, region: str, pod: str) -> str:
        """Return a name of the pod that is valid in every region: POD.SERVICE.NAMESPACE, or else the FQDN."""
        if self.domains or self.clusterset_ids:
            return self.pod_fqdn(region, pod)
        return f"{pod}.{self.service}.{self.namespace(region)}"


@dataclass(frozen=True)
class DnsPlan:
    """The objects of cluster DNS that the RBAC roles cover. Observers find them by reference, not by these names.

    Attributes:
        deployment: the Deployment that is scaled to zero for a DNS outage.
    """

    namespace: str = "kube-system"
    config_maps: tuple[str, ...] = ("coredns", "coredns-custom", "kube-dns", "node-local-dns")
    deployment: str = "coredns"


@dataclass(frozen=True)
class UnderlayPlan:
    """The design of the node network.

    Attributes:
        cloud: "aws", "azure", "gcp", or "" for any other.
        path_mtu: the PMTU between nodes of different regions, in bytes.
        administrators: CIDRs that may access SSH and the Kubernetes API.
        open_ports: TCP port ranges (first, last) that security groups open to the administrators only.
        global_vpc: all regions are subnets of one VPC, so there are no peerings.
        probe_traffic: firewalls allow ICMP and the probes' ports between regions, not just the database and DNS.
    """

    cloud: str = ""
    path_mtu: int = 1500
    administrators: tuple[IPv4Network, ...] = ()
    open_ports: tuple[tuple[int, int], ...] = ((22, 22), (6443, 6443), (30000, 32767))
    global_vpc: bool = False
    probe_traffic: bool = True


@dataclass(frozen=True)
class PolicyRole:
    """A named group of pods: those that meet every condition that is set. "database" is app=cockroachdb.

    Attributes:
        key: the key of the pods' label; "" if any pod of the namespaces has the role.
        namespaces: empty means any. They apply to every cluster, and need not exist in each.
        service_account: "" means any. It is set only together with `namespaces`.
    """

    name: str
    key: str = ""
    value: str = ""
    namespaces: tuple[str, ...] = ()
    service_account: str = ""

    @property
    def labels(self) -> dict[str, str]:
        """The labels that a pod needs."""
        return {self.key: self.value} if self.key else {}

    def matches(self, labels: Mapping[str, str], namespace: str, service_account: str) -> bool:
        """Return whether a pod has this role. A pod without a service account has the one named "default"."""
        return (
            self.labels.items() <= labels.items()
            and (not self.namespaces or namespace in self.namespaces)
            and self.service_account in ("", service_account or "default")
        )


@dataclass(frozen=True)
class AllowedFlow:
    """Connections that network policy must allow.

    Attributes:
        source: the client's role.
        target: the server's role.
        ports: TCP destination ports.
        regions: the target regions to which this applies; empty means all.
        same_region: applies only within a region.
    """

    source: str
    target: str
    ports: tuple[int, ...]
    regions: tuple[str, ...] = ()
    same_region: bool = False


@dataclass(frozen=True)
class ExternalFlow:
    """TCP connections that are permitted between database pods and hosts outside the clusters. None is probed.

    Attributes:
        dns_names: names, or patterns with a leading "*." that stands for any number of labels. Only for egress.
        ingress: the hosts open the connection.
        role: the hosts' name in the environment file; "" for a CIDR that the flow itself states.
    """

    cidrs: tuple[IPv4Network, ...]
    ports: tuple[int, ...]
    dns_names: tuple[str, ...] = ()
    ingress: bool = False
    role: str = ""


@dataclass(frozen=True)
class PolicyPlan:
    """The intended network policy. Traffic to or from database pods that is not listed must be denied.

    Every role may query its own cluster's DNS.

    Attributes:
        roles: the roles of pods. `allow` has the flows between them, and `external` those of all other roles.
        region_label: the pod template label that holds a database pod's region; "" if a cluster label is used instead.
        namespace: the namespace for test pods; empty means the probe namespace.
    """

    roles: tuple[PolicyRole, ...]
    allow: tuple[AllowedFlow, ...]
    region_label: str = "geography"
    namespace: str = ""
    external: tuple[ExternalFlow, ...] = ()

    def role(self, name: str) -> PolicyRole:
        """Return the role with this name. Raises KeyError if it is unknown."""
        return {role.name: role for role in self.roles}[name]

    def labels(self, role: str, region: str) -> dict[str, str]:
        """Return the labels of a pod with this role in this region."""
        return self.role(role).labels | ({self.region_label: region} if role == DATABASE and self.region_label else {})

    def ports(self, source: tuple[str, str], target: tuple[str, str]) -> frozenset[int]:
        """Return the TCP ports that must be allowed from source to target, each given as (role, region)."""
        return frozenset(
            port
            for flow in self.allow
            if (flow.source, flow.target) == (source[0], target[0])
            and (not flow.regions or target[1] in flow.regions)
            and (not flow.same_region or source[1] == target[1])
            for port in flow.ports
        )


@dataclass(frozen=True)
class GateScope:
    """Changes to the default scope. Each entry is a requirement id, an area or "all"; the most specific one wins.

    Attributes:
        include: must be verified even if that needs an opt-in.
        exclude: need not be verified. A violation that is observed still fails the gate.
    """

    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()


@dataclass(frozen=True)
class Waiver:
    """An accepted violation of one requirement.

    Attributes:
        object: the subject of a finding, as reports print it; `*` matches any text.
        expiry: the last day (UTC) on which the waiver is valid.
    """

    requirement: str
    object: str
    reason: str
    owner: str
    expiry: date


@dataclass(frozen=True)
class Plan:
    """The declared design of an environment.

    Attributes:
        name: the environment name, which `--allow-disruption` must repeat.
        profile: "aws-calico", "azure-cilium" or a custom name.
        services_routed: service CIDRs are advertised between clusters (Calico), so remote ClusterIPs must be reachable.
        egress: the target for internet egress probes; None leaves that check not tested.
        external_name: an external DNS name that every cluster must resolve.
        bulk_bytes: the size of a bulk transfer between two regions (T-BULK).
        traffic_limit: the most bytes for measuring loss, latency, throughput and the database's ports.
        soak: the minimum time for which idle connections are held; None means as long as the run takes.
        outage_hold: the minimum duration of a region's outage; None means the engine's default.
        cross_subnet: traffic within a subnet is not encapsulated (Calico's CrossSubnet mode).
        federation: Calico clusters are federated by RemoteClusterConfigurations.
        typha: False if Calico runs without Typha.
        bgp: Calico's BGP topology; meaningless with other CNIs.
        cni_namespace: the namespace of the CNI's agents, if declared.
        custom_wireguard_port: the UDP port of WireGuard, if it is not the CNI's default.
        tunnel_port: the UDP port of VXLAN or Geneve, if it is not the CNI's default.
        custom_overhead: replaces the computed `overhead`.
        embedded_etcd: the clusters are k3s with embedded etcd; None means the profile's default.
        scope: the requirements that a run must verify to pass the gate.
    """

    name: str
    profile: str
    cni: Cni
    encapsulation: Encapsulation
    regions: tuple[RegionPlan, ...]
    services_routed: bool
    budgets: Budgets = Budgets()
    database: DatabasePlan | None = None
    policy: PolicyPlan | None = None
    egress: EgressTarget | None = None
    underlay: UnderlayPlan = UnderlayPlan()
    external_name: str | None = None
    dns: DnsPlan = DnsPlan()
    bulk_bytes: int = 100_000_000
    cross_subnet: bool = False
    federation: bool = False
    typha: bool = True
    bgp: BgpTopology = BgpTopology.ROUTE_REFLECTORS
    cni_namespace: str | None = None
    encryption: Encryption = Encryption.NONE
    custom_wireguard_port: int | None = None
    tunnel_port: int | None = None
    custom_overhead: int | None = None
    embedded_etcd: bool | None = None
    scope: GateScope = GateScope()
    waivers: tuple[Waiver, ...] = ()
    traffic_limit: int = 4_000_000_000
    soak: timedelta | None = None
    outage_hold: timedelta | None = None

    def __post_init__(self) -> None:
        """Derive the database's DNS names from the regions, so that the two cannot disagree."""
        if self.database:
            object.__setattr__(self, "database", self.database.in_regions(self.regions))

    @property
    def uses_clusterset(self) -> bool:
        """Whether remote names come from the Multi-Cluster Services API instead of forwarded zones."""
        return any(region.clusterset_id for region in self.regions)

    @property
    def vpc_routes_pods(self) -> bool:
        """Whether nodes leave remote pod CIDRs to the VPC's routes: `native`, or Cilium's native routing mode."""
        return self.cni is Cni.NATIVE or (self.cni, self.encapsulation) == (Cni.CILIUM_CLUSTERMESH, Encapsulation.NONE)

    @property
    def encrypted(self) -> bool:
        """Whether the CNI must encrypt pod traffic between clusters."""
        return self.encryption is not Encryption.NONE

    @property
    def wireguard_port(self) -> int:
        """The UDP port on which nodes receive WireGuard packets."""
        return self.custom_wireguard_port or (51871 if self.cni is Cni.CILIUM_CLUSTERMESH else 51820)

    @property
    def overhead(self) -> int:
        """Bytes that nodes add to a pod's packet. Calico uses WireGuard instead of its tunnel; Cilium nests the two."""
        layers = (self.encapsulation.overhead, self.encryption.overhead)
        return self.custom_overhead or (max(layers) if self.cni is Cni.CALICO_BGP else sum(layers))

    @property
    def has_embedded_etcd(self) -> bool:
        """Whether the design runs Kubernetes' etcd inside k3s servers."""
        return self.profile == "azure-cilium" if self.embedded_etcd is None else self.embedded_etcd

    @property
    def node_cidrs(self) -> tuple[IPv4Network, ...]:
        """The node CIDRs of all regions."""
        return tuple(cidr for region in self.regions for cidr in region.node_cidrs)

    @property
    def pod_cidrs(self) -> tuple[IPv4Network, ...]:
        """The pod CIDRs of all regions."""
        return tuple(cidr for region in self.regions for cidr in region.pod_cidrs)

    @property
    def underlay_cidrs(self) -> tuple[IPv4Network, ...]:
        """The VPC or node CIDRs of all regions."""
        return tuple(cidr for region in self.regions for cidr in region.underlay_cidrs)

    @property
    def dual_stack(self) -> bool:
        """Whether pod reachability and network policy must hold over IPv6 too."""
        return any(region.ipv6_pod_cidr for region in self.regions)

    def region(self, name: str) -> RegionPlan:
        """Return the region with this name. Raises KeyError if it is unknown."""
        for region in self.regions:
            if region.name == name:
                return region
        raise KeyError(name)

    def others(self, name: str) -> tuple[RegionPlan, ...]:
        """Return all regions except the named one, in plan order."""
        return tuple(region for region in self.regions if region.name != name)

    def ordered_pairs(self) -> tuple[tuple[RegionPlan, RegionPlan], ...]:
        """Return every (source, target) pair of distinct regions."""
        return tuple((a, b) for a in self.regions for b in self.regions if a is not b)


def mesh_name(region: RegionPlan) -> str:
    """Return the name by which remote clusters refer to a cluster: `cluster_name`, or else the region name."""
    return region.cluster_name or region.name


def regions_by_mesh_name(plan: Plan) -> dict[str, RegionPlan]:
    """Index the regions by `mesh_name`."""
    return {mesh_name(region): region for region in plan.regions}
