"""Facts about the CNI: its cross-cluster configuration, its components and the datapath settings of nodes."""

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network

from meshproof.model.availability import Down
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.inventory import CALICO_API


@dataclass(frozen=True)
class MeshIdentity:
    """A cluster's identifiers and cluster-wide mesh settings.

    Attributes:
        as_number: the default ASN of its nodes; None without BGP.
        cluster_id: Cilium only, as is `cluster_name`.
        full_node_mesh: Calico's `nodeToNodeMeshEnabled`; None without BGP.
        advertised_service_cidrs: Calico's `serviceClusterIPs`.
        accepted_tunnel_sources: external CIDRs from which tunnel packets are accepted (`externalNodesList`).
        advertised_external_cidrs: Calico's `serviceLoadBalancerIPs` and `serviceExternalIPs`.
        program_cluster_routes: `programClusterRoutes` of Calico's BGPConfiguration; "" if it is unset.
        node_tunnel_sources: (node, CIDRs) where the FelixConfiguration `node.NAME` replaces `accepted_tunnel_sources`.
        max_clusters: Cilium's `max-connected-clusters`, which sets the width of the cluster id in an identity.
        has_bgp_configuration: whether Calico's BGPConfiguration `default` exists.
        has_default_as: nothing sets `as_number`, so it is Calico's default.
        api_version: the API version in which the cluster serves Calico's objects.
        incomplete_fields: Calico's fields that a patch must not replace: a list that has IPv6 entries or is overridden,
            and `asNumber` if the cluster has BGPPeers that are not among the facts.
        tunnel_sources_variable: calico-node's environment variable that overrides `externalNodesList`, if any.
        bgp_resource_version: the resourceVersion of the BGPConfiguration `default`; "" if unknown.
        felix_resource_version: the same for the FelixConfiguration.
    """

    region: str
    as_number: int | None = None
    cluster_id: int | None = None
    cluster_name: str | None = None
    full_node_mesh: bool | None = None
    advertised_service_cidrs: tuple[IPv4Network, ...] = ()
    accepted_tunnel_sources: tuple[IPv4Network, ...] = ()
    advertised_external_cidrs: tuple[IPv4Network, ...] = ()
    program_cluster_routes: str = ""
    node_tunnel_sources: tuple[tuple[str, tuple[IPv4Network, ...]], ...] = ()
    max_clusters: int | None = None
    has_bgp_configuration: bool = True
    has_default_as: bool = False
    api_version: str = CALICO_API
    incomplete_fields: tuple[str, ...] = ()
    tunnel_sources_variable: str = ""
    bgp_resource_version: str = field(default="", compare=False)
    felix_resource_version: str = field(default="", compare=False)


@dataclass(frozen=True)
class NodeOverride:
    """Per-node BGP settings: an ASN override and the route reflector cluster id."""

    region: str
    node: str
    as_number: int | None = None
    reflector_cluster_id: str | None = None


@dataclass(frozen=True)
class BgpPeering:
    """A Calico BGPPeer.

    `peer_ip` or `peer_selector` selects the remote end, and `node` or `node_selector` the local end (all nodes if both
    are None). `authenticated` is true if a TCP MD5 password is configured (RFC 2385). `filters` are the names of its
    BGPFilters, in order. `secret_ref` has the name and the key of the Secret with that password.
    """

    region: str
    name: str
    node: str | None = None
    node_selector: str | None = None
    peer_ip: IPv4Address | None = None
    peer_selector: str | None = None
    as_number: int | None = None
    keep_next_hop: bool = False
    authenticated: bool = False
    filters: tuple[str, ...] = ()
    secret_ref: tuple[str, str] | None = None
    resource_version: str = field(default="", compare=False)


@dataclass(frozen=True)
class BgpFilterRule:
    """An IPv4 rule of a Calico BGPFilter.

    Attributes:
        cidr: None matches every prefix.
        operator: "Equal", "NotEqual", "In" or "NotIn".
        lengths: the shortest and the longest prefix length that count as inside `cidr`.
        conditional: it also tests something other than the prefix, such as the interface or a community.
    """

    accept: bool
    cidr: IPv4Network | None = None
    operator: str = "In"
    lengths: tuple[int, int] = (0, 32)
    conditional: bool = False


@dataclass(frozen=True)
class BgpFilter:
    """A Calico BGPFilter that a BGPPeer uses. The first matching rule decides."""

    region: str
    name: str
    imports: tuple[BgpFilterRule, ...] = ()
    exports: tuple[BgpFilterRule, ...] = ()


@dataclass(frozen=True)
class MeshConfiguration(FactFamily):
    """The cross-cluster configuration of all clusters."""

    identities: tuple[MeshIdentity, ...]
    node_overrides: tuple[NodeOverride, ...] = ()
    peerings: tuple[BgpPeering, ...] = ()
    gaps: tuple[Gap, ...] = ()
    filters: tuple[BgpFilter, ...] = ()
    """The BGPFilters. They only name the cause of a missing route, so one that could not be read is no gap."""

    def identity(self, region: str) -> MeshIdentity | None:
        """Return the mesh identifiers and settings of a region's cluster; None if its configuration was not read."""
        return next((identity for identity in self.identities if identity.region == region), None)


@dataclass(frozen=True)
class Component:
    """The status of a CNI workload or agent in one cluster.

    Attributes:
        name: such as "calico-node" or "tigerastatus/calico".
        healthy: the self-reported health; None if the component reports none. False for an incomplete rollout.
        desired: desired replicas; None if it is not a workload.
        ready: ready replicas.
        version: "v3.24.5" or "1.16.5"; empty if unknown.
        node: the node of a single agent; "" for a workload.
        progressing: an operator is waiting for pods, and reports no failure.
    """

    region: str
    name: str
    healthy: bool | None
    desired: int | None = None
    ready: int | None = None
    version: str = ""
    message: str = ""
    node: str = ""
    progressing: bool = False

    @property
    def is_missing(self) -> bool:
        """Whether the workload does not exist. False for a workload that is only scaled to zero."""
        return (self.healthy, self.desired, self.version) == (False, 0, "")


@dataclass(frozen=True)
class Datapath:
    """The forwarding settings in effect on a node.

    Attributes:
        routing: "tunnel" or "native".
        encapsulation: "vxlan", "geneve", "ipip" or "none".
        port: the tunnel's UDP port, if any.
        vni: the VNI, if the interface has a fixed one.
        foreign_devices: interfaces of other CNI plugins, such as flannel.1.
        masquerades: whether the node applies SNAT to pod egress traffic; None if unknown.
        not_masqueraded: destination CIDRs that are exempt from SNAT.
        encryption: "wireguard", "ipsec" or "none", as in cilium-config; None if that was not the source.
    """

    region: str
    node: str
    routing: str
    encapsulation: str
    port: int | None = None
    vni: int | None = None
    foreign_devices: tuple[str, ...] = ()
    masquerades: bool | None = None
    not_masqueraded: tuple[IPv4Network, ...] = ()
    encryption: str | None = None


@dataclass(frozen=True)
class Components(FactFamily):
    """The health, versions and datapath settings of the CNI in all clusters.

    Attributes:
        configured_only: no probe pod may use the host network, so no node's interfaces were read. Each datapath is then
            what its cluster is configured for, and native routing has none.
        configured: unless `configured_only`, the datapaths that the nodes will have after a restart of their agents.
    """

    components: tuple[Component, ...]
    datapaths: tuple[Datapath, ...] = ()
    gaps: tuple[Gap, ...] = ()
    configured_only: bool = False
    configured: tuple[Datapath, ...] = ()
    down: tuple[Down, ...] = ()
    """The pods and workloads of the CNI that are down."""
