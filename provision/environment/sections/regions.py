"""The environment file's `regions`, `cni` and `underlay` sections: CIDRs, ASNs, encapsulation and MTU."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AliasChoices, Field, StrictBool

from meshproof.model.plan import (
    CLUSTER_DOMAIN,
    REFLECTOR_LABEL,
    BgpTopology,
    Cni,
    Encapsulation,
    Encryption,
    UnderlayPlan,
)
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import (
    Address,
    Cidr,
    Cidrs,
    ClusterId,
    ClusterName,
    DnsDomain,
    DnsLabel,
    DnsName,
    FilePath,
    IntRange,
    Ipv6Cidr,
    PortRange,
    Selector,
    SourceCidr,
    Word,
)


class RouteReflectors(Section):
    """The route reflector nodes, selected either by label or by name."""

    label: Selector | None = Field(
        default=None, description="the reflectors' node label", examples=[f"{REFLECTOR_LABEL}=true"]
    )
    nodes: tuple[DnsName, ...] = Field(
        default=(), description="the reflectors' node names, instead of a label", examples=[["node-1"]]
    )


class Region(Section):
    """One region: a VPC and its Kubernetes cluster."""

    name: DnsLabel = Field(description="the region's name, used in every report", examples=["us-east-1"])
    context: Word | None = Field(
        default=None, description="the context in the kubeconfig; by default the region's name"
    )
    kubeconfig: FilePath | None = Field(default=None, description="overrides the top-level kubeconfig")
    network: Cidrs | None = Field(
        default=None, description="the VPC or VNet CIDR, or a list; contains node_cidr", examples=["10.0.0.0/16"]
    )
    node_cidr: Cidrs = Field(
        description="the subnet of the nodes, a list of subnets, or a CIDR that encloses them", examples=["10.0.1.0/24"]
    )
    pod_cidr: Cidrs = Field(description="the pod CIDR, or a list", examples=["192.168.0.0/18"])
    service_cidr: Cidr = Field(description="the service (ClusterIP) CIDR", examples=["172.20.0.0/16"])
    ipv6_pod_cidr: Ipv6Cidr | None = Field(
        default=None,
        description="the IPv6 pod CIDR of a dual-stack cluster; reachability and policy are then verified over IPv6",
        examples=["fd00:10:1::/56"],
    )
    dns_address: Address | None = Field(
        default=None,
        description="the ClusterIP of kube-dns; by default the tenth address of service_cidr",
        examples=["172.20.0.10"],
    )
    node_local_dns: Address | None = Field(
        default=None,
        description="the address of NodeLocal DNSCache, if pods query it instead of dns_address",
        examples=["169.254.20.10"],
    )
    cluster_domain: DnsDomain = Field(
        default=CLUSTER_DOMAIN,
        description="the DNS domain under which all regions resolve the cluster's Services",
        examples=["us-east-1.mesh"],
    )
    clusterset_id: DnsDomain | None = Field(
        default=None,
        description="with the Multi-Cluster Services API, the ID in POD.ID.SERVICE.NAMESPACE.svc.clusterset.local",
        examples=["us-east-1"],
    )
    node_count: Annotated[int, IntRange(1, 5000)] = Field(
        description="the expected number of nodes, control plane included", examples=[4]
    )
    max_node_count: Annotated[int, IntRange(1, 5000)] | None = Field(
        default=None, description="the autoscaler's upper limit; node_count is then the minimum", examples=[12]
    )
    exclude_nodes: tuple[Selector, ...] = Field(
        default=(),
        description="labels of nodes to leave out, in addition to Windows, Fargate and virtual-kubelet nodes",
        examples=[["pool=gpu"]],
    )
    block_size: Annotated[int, IntRange(8, 32)] | None = Field(
        default=None,
        description="prefix length of the block of pod addresses that a node owns; "
        "by default 26 with Calico and 24 otherwise; 32 where each pod gets an address from the VPC",
    )
    other_block_sizes: tuple[Annotated[int, IntRange(8, 32)], ...] = Field(
        default=(), description="the block sizes of node pools or IP pools that differ from block_size"
    )
    as_number: Annotated[int, IntRange(1, 4294967294)] | None = Field(
        default=None, description="the cluster's ASN, which clusters may share (calico-bgp)", examples=[64512]
    )
    cluster_id: ClusterId | None = Field(
        default=None,
        description="the route reflectors' cluster id (calico-bgp) or the Cluster Mesh id, 1 to 511 "
        "(cilium-clustermesh)",
        examples=["244.0.0.1"],
    )
    cluster_name: ClusterName | None = Field(
        default=None,
        description="the cluster's name in the mesh (cilium-clustermesh); by default the region's",
        examples=["crdb-cilium-eastus"],
    )
    route_reflectors: RouteReflectors | None = Field(
        default=None,
        description=f"the route reflector nodes (calico-bgp); by default those labelled {REFLECTOR_LABEL}=true",
    )


class CniSettings(Section):
    """The CNI that connects the clusters."""

    kind: Cni = Field(description="the CNI and its multi-cluster mode", examples=["calico-bgp"])
    encapsulation: Encapsulation | None = Field(
        default=None,
        description="encapsulation of pod traffic between nodes; by default ipip (Calico), vxlan (Cilium) or none",
    )
    cross_subnet: StrictBool = Field(
        default=False,
        description="whether only packets between subnets are encapsulated: Calico's mode CrossSubnet (calico-bgp)",
    )
    services_routed: StrictBool | None = Field(
        default=None,
        description="whether service CIDRs are advertised between the clusters; by default yes with Calico and BGP",
    )
    federation: StrictBool | None = Field(
        default=None,
        description="whether the clusters are federated by RemoteClusterConfigurations (Calico Enterprise); "
        "required where such objects exist",
    )
    typha: StrictBool | None = Field(default=None, description="whether Calico runs Typha; by default yes")
    bgp: BgpTopology | None = Field(
        default=None,
        description="the BGP topology within a cluster (calico-bgp); by default route-reflectors, "
        "or none with vxlan if no region has an as_number",
    )
    namespace: DnsLabel | None = Field(
        default=None,
        description="the namespace of the CNI's agents, for `meshproof rbac`; "
        "by default calico-system (Calico) or kube-system (Cilium)",
    )
    encryption: Encryption = Field(
        default=Encryption.NONE, description="the CNI's encryption of pod traffic between clusters"
    )
    tunnel_port: Annotated[int, IntRange(1, 65535)] | None = Field(
        default=None, description="the UDP port of VXLAN or Geneve, if it is not the CNI's default"
    )
    wireguard_port: Annotated[int, IntRange(1, 65535)] | None = Field(
        default=None, description="the UDP port of WireGuard; by default 51820 (Calico) or 51871 (Cilium)"
    )
    overhead: Annotated[int, IntRange(1, 500)] | None = Field(
        default=None,
        description="bytes that encapsulation and encryption add to a packet; computed by default. "
        "Set 60 for WireGuard with Cilium before 1.15, which bypasses the tunnel",
    )


class Underlay(Section):
    """The VPC network between the nodes."""

    cloud: Literal["aws", "azure", "gcp", "other"] | None = Field(
        default=None, description="the cloud; by default that of the profile or provider, else other"
    )
    global_vpc: StrictBool | None = Field(
        default=None, description="whether all regions share one VPC, without peerings; by default on gcp only"
    )
    probe_traffic: StrictBool = Field(
        default=True, description="false if firewalls allow only the database and DNS between regions (native)"
    )
    path_mtu: Annotated[int, IntRange(576, 65535)] = Field(
        default=UnderlayPlan().path_mtu,
        description="the path MTU between nodes of different regions, in bytes",
    )
    administrators: tuple[SourceCidr, ...] = Field(
        validation_alias=AliasChoices("administrators", "operators"),
        default=(),
        description="source CIDRs that may use SSH and the Kubernetes API",
        examples=[["198.51.100.20/32"]],
    )
    open_ports: tuple[PortRange, ...] = Field(
        default=UnderlayPlan().open_ports,
        description="TCP ports that security groups open to the administrators only",
        examples=[[22, 6443, "30000-32767"]],
    )
    cloud_facts: Literal["aws", "azure"] | FilePath | None = Field(
        default=None,
        description="the source of VPC, route, peering and security group facts: aws, azure, or a file",
        examples=["aws", "azure", "cloud.json"],
    )
