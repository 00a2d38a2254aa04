"""Compute the regions, nodes, CIDRs and addresses of a lab from its profile and size.

The first three regions match two published environments, tigera-solutions/calico-cockroachdb-service-federation (AWS)
and cockroachlabs-field/cockroachdb-multiregion-k3s-ciliumcni-azure. Further regions continue the series.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from itertools import combinations
from typing import Any, cast

from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import COCKROACHDB, POSTGRESQL
from meshproof.model.flows import DeclaredFlow
from meshproof.model.plan import (
    CLIENT,
    DATABASE,
    REFLECTOR_LABEL,
    AllowedFlow,
    Budgets,
    Cloud,
    CniSettings,
    DatabasePlan,
    DnsPlan,
    EgressTarget,
    Engine,
    Plan,
    PolicyPlan,
    PolicyRole,
    RegionPlan,
    RouteReflectors,
    UnderlayPlan,
    Waiver,
)
from meshproof.model.subjects import NodeRef
from meshproof.provision.lab_options import (
    AWS_CALICO,
    AZURE_CILIUM,
    KUBEADM,
    KUBEADM_OPERATOR,
    PolicyPeers,
)

AWS_REGIONS = (
    "us-east-1",
    "us-east-2",
    "us-west-1",
    "us-west-2",
    "eu-west-1",
    "eu-central-1",
    "ap-south-1",
    "ap-northeast-1",
)
AZURE_REGIONS = (
    "eastus",
    "westus",
    "northeurope",
    "southeastasia",
    "uksouth",
    "japaneast",
    "brazilsouth",
    "australiaeast",
)
MAX_REGIONS = 8
MAX_NODES = 8
MAX_PODS = 50
FIRST_ASN = 64512
CALICO_BLOCK_SIZE = 26
CILIUM_BLOCK_SIZE = 24
NATIVE_BLOCK_SIZE = 24
API_SERVER_PORT = 6443
UNDERLAY_MTU = 1500
_JUMBO_MTU = 8500  # between AWS regions
VXLAN_PORT = 4789
CILIUM_PORT = 8472
CILIUM_VNI = 2
"""The VNI of Cilium's tunnel, which is the source's security identity. The lab always sends `world`."""

FIRST_KVSTORE_PORT = 32379
FIRST_DNS_PORT = 31449
MESH_DOMAIN = "mesh.cilium.io"
_NO_REDUNDANCY = Waiver(
    "NET-ROUTE-004",
    "single *",
    "The lab runs one route reflector or mesh API server per cluster.",
    "meshproof",
    date(2099, 12, 31),
)
"""Accepts a single route reflector or clustermesh-apiserver. A cluster that has none is still violated."""

_ROOT_KEY = Waiver("SEC-TLS-008", "*client.root.key*", "The operator mounts it.", "meshproof", date(2099, 12, 31))

INTERNET = "internet"
EGRESS = EgressTarget(IPv4Address("198.51.100.10"), 80)
RESOLVER = IPv4Address("198.51.100.53")
ADMIN_ADDRESS = IPv4Address("198.51.100.20")
"""The administrators' source address, which may reach SSH and the Kubernetes API."""

UNAUTHORIZED_ADDRESS = IPv4Address("198.51.100.66")
"""An internet address that no security group allows."""

AWS: Cloud = "aws"
AZURE: Cloud = "azure"
_PUBLIC_ADDRESSES = IPv4Network("198.18.0.0/16")
"""Part of the RFC 2544 benchmarking block; each region has a /24."""

_BULK_BYTES = 1 << 20
_DNS_CHANGE = timedelta(seconds=10)
"""The budget for a DNS change. The lab's TTL is a fifth of that in the published Corefiles."""

_RTO = timedelta(seconds=40)
"""The RTO budget: twice Patroni's TTL, which starts over if etcd has to elect a leader first."""

_REJOIN = timedelta(seconds=90)
"""The rejoin budget. The database holds only a few megabytes, so a returning member catches up quickly."""

_RTT, _RTT_SPREAD = timedelta(milliseconds=25), timedelta(milliseconds=5)

_EXTERNAL_NAME = "www.example.net"
_DATABASE_CPU, _DATABASE_MEMORY, _DATABASE_STORAGE = 500, 1 << 30, 1 << 30
"""Resource requests of a database pod, in millicores and bytes."""

OPERATOR, OPERATOR_NAMESPACE = "cockroach-operator", "cockroach-ns"
"""The operator's Deployment in `kubeadm-operator`, and the namespace that it shares with the database."""

_ENCAPSULATIONS = {
    Cni.NATIVE: Encapsulation.NONE,
    Cni.CALICO_BGP: Encapsulation.IPIP,
    Cni.CILIUM_CLUSTERMESH: Encapsulation.VXLAN,
}

DATABASE_REPLICAS = {COCKROACHDB: 3, POSTGRESQL: 1}
"""Pods per region, by engine."""

MAX_DATABASE_PODS = 3


@dataclass(frozen=True)
class LabNode:
    """A lab node.

    Attributes:
        number: starts at 1.
        alias: the short name within the region, such as "node-2".
        address: the InternalIP, on eth0.
        public_address: translated 1:1 by the region's internet gateway.
        block: the node's initial pod CIDR.
        tunnel_address: Calico's tunnel address or the CiliumInternalIP, within `block`.
        is_reflector: whether the node is a BGP route reflector.
    """

    region: str
    number: int
    name: str
    alias: str
    address: IPv4Address
    public_address: IPv4Address
    block: IPv4Network
    tunnel_address: IPv4Address
    tunnel_mac: str
    is_reflector: bool

    @property
    def ref(self) -> NodeRef:
        """A reference to the node by region and name, for use in findings."""
        return NodeRef(self.region, self.name)

    @property
    def is_control_plane(self) -> bool:
        """Whether the node runs the cluster's control plane."""
        return self.number == 1

    @property
    def netns(self) -> str:
        """Name of the node's network namespace."""
        return self.name


@dataclass(frozen=True)
class LabRegion:
    """A VPC or VNet with one router and one cluster; `plan` holds the CIDRs."""

    index: int
    plan: RegionPlan
    nodes: tuple[LabNode, ...]

    @property
    def name(self) -> str:
        """The region's name, as in the plan."""
        return self.plan.name

    @property
    def reflectors(self) -> tuple[LabNode, ...]:
        """The nodes that are BGP route reflectors."""
        return tuple(node for node in self.nodes if node.is_reflector)

    @property
    def router(self) -> str:
        """Name of the network namespace of the VPC's or VNet's router."""
        return f"vpc-{self.name}"

    @property
    def gateway(self) -> IPv4Address:
        """The router's address, the first in the first node subnet."""
        return self.plan.node_cidr[1]

    def subnet_of(self, node: LabNode) -> IPv4Network:
        """Return a node's subnet, whose first address is the router's."""
        return next(subnet for subnet in self.plan.node_cidrs if node.address in subnet)

    @property
    def public_cidr(self) -> IPv4Network:
        """The public CIDR routed to the region's internet gateway."""
        return _public_cidr(self.index)

    @property
    def kvstore_port(self) -> int:
        """The NodePort of Cilium's clustermesh-apiserver."""
        return FIRST_KVSTORE_PORT + self.index

    @property
    def kvstore_host(self) -> str:
        """The host name that remote clusters use for the clustermesh-apiserver."""
        return f"{self.plan.cluster_name}.{MESH_DOMAIN}"

    @property
    def dns_port(self) -> int:
        """The NodePort of kube-dns, used if ClusterIPs are not routed between clusters."""
        return FIRST_DNS_PORT + self.index


@dataclass(frozen=True)
class VpcPeering:
    """A VPC peering: a link-local /30 between the routers of regions `a` and `b`."""

    a: str
    b: str
    a_address: IPv4Interface
    b_address: IPv4Interface


@dataclass(frozen=True)
class LabTopology:
    """The complete description of a lab.

    Attributes:
        profile: a key of `TOPOLOGIES`.
        cloud: the simulated cloud, AWS or AZURE.
        database: whether the database pods run `engine` or are idle placeholders.
        policy_peers: how Calico policies identify remote pods.
        real_cni: whether the add-on stage installs Calico or Cilium instead of its stand-in.
        wide_area: whether the peerings have delay and several paths, and AWS nodes jumbo frames.
        database_pods: the stand-in's members in each region, if not the default of one.
        slowdown: the factor for the budgets and timeouts that depend on the host's speed; see `runtime.speed`.
    """

    profile: str
    cloud: Cloud
    cni: Cni
    name: str
    regions: tuple[LabRegion, ...]
    pods_per_node: int
    database: bool = False
    engine: str = POSTGRESQL
    policy_peers: PolicyPeers = PolicyPeers.FEDERATION
    real_cni: bool = False
    wide_area: bool = False
    database_pods: int | None = None
    slowdown: float = 1.0

    def __post_init__(self) -> None:
        """Raise ValueError for a number of database pods that the lab cannot run."""
        if self.database_pods is None:
            return
        if self.engine != POSTGRESQL or self.profile == KUBEADM_OPERATOR:
            raise ValueError(f"the number of database pods is fixed for CockroachDB, and in {KUBEADM_OPERATOR}")
        if not 1 <= self.database_pods <= MAX_DATABASE_PODS:
            raise ValueError(f"a region has 1 to {MAX_DATABASE_PODS} database pods, not {self.database_pods}")

    @property
    def node_mtu(self) -> int:
        """The MTU of the nodes' interfaces and of the peerings, in bytes. The pods' MTU does not depend on it."""
        return _JUMBO_MTU if self.wide_area and self.cloud == AWS else UNDERLAY_MTU

    @property
    def simulated_cni(self) -> bool:
        """Whether the lab's own agents stand in for Calico or Cilium."""
        return self.cni is not Cni.NATIVE and not self.real_cni

    @property
    def has_addon_design(self) -> bool:
        """Whether the lab has the network policy and redundancy of meshproof's add-ons, unlike the published guides."""
        return self.real_cni or self.policy_peers is PolicyPeers.NETWORK_SETS

    @property
    def real_database(self) -> bool:
        """Whether the add-on stage installs CockroachDB."""
        return self.database and self.engine == COCKROACHDB

    @property
    def encapsulation(self) -> Encapsulation:
        """The tunnel protocol between nodes."""
        return _ENCAPSULATIONS[self.cni]

    @property
    def nodes(self) -> tuple[LabNode, ...]:
        """All nodes, in region order."""
        return tuple(node for region in self.regions for node in region.nodes)

    @property
    def peerings(self) -> tuple[VpcPeering, ...]:
        """A full mesh of peerings between the regions' routers."""
        pairs = combinations([region.name for region in self.regions], 2)
        base = int(IPv4Address("169.254.100.0"))
        return tuple(
            VpcPeering(
                a,
                b,
                IPv4Interface((base + 4 * k + 1, 30)),
                IPv4Interface((base + 4 * k + 2, 30)),
            )
            for k, (a, b) in enumerate(pairs)
        )

    def peerings_of(self, region: str) -> tuple[VpcPeering, ...]:
        """Return the region's peerings."""
        return tuple(peering for peering in self.peerings if region in (peering.a, peering.b))

    def neighbours(self, region: str) -> tuple[LabRegion, ...]:
        """Return the regions that are peered with this one, in the order of `peerings_of`."""
        return tuple(self.region(link.b if region == link.a else link.a) for link in self.peerings_of(region))

    def region(self, name: str) -> LabRegion:
        """Return the named region. Raises KeyError if it is unknown."""
        for region in self.regions:
            if region.name == name:
                return region
        raise KeyError(name)

    def to_spec(self) -> dict[str, str | float | None]:
        """Return the JSON parameters from which `topology_from_spec` rebuilds the topology."""
        return {
            "profile": self.profile,
            "name": self.name,
            "regions": len(self.regions),
            "nodes": len(self.regions[0].nodes),
            "pods": self.pods_per_node,
            "database": self.database,
            "engine": self.engine,
            "policy_peers": self.policy_peers.value,
            "real_cni": self.real_cni,
            "wide_area": self.wide_area,
            "database_pods": self.database_pods,
            "slowdown": self.slowdown,
        }

    @property
    def budgets(self) -> Budgets:
        """The plan's time and throughput budgets for a healthy lab, scaled for this host's speed.

        Each process on a packet's path may wait for a core, so the tails of the RTT grow with `slowdown` too. The
        limits of `stall`, `dns_answer` and `clock_offset` are far above such waits, and are not scaled. Nor is
        `peer_throughput_ratio`, because the node pairs that it compares share the host's speed.
        """
        rejoin = 3 * _REJOIN if self.real_cni else _REJOIN  # real agents take minutes after a reboot
        rtt = Budgets.rtt if self.wide_area else _RTT
        rtt_spread = Budgets.rtt_spread if self.wide_area else _RTT_SPREAD
        return Budgets(
            convergence=Budgets.convergence * self.slowdown,
            pod_ready=Budgets.pod_ready * self.slowdown,
            dns_change=_DNS_CHANGE * self.slowdown**2,  # it includes the start of pods, as `rejoin` does
            # A region reboots with the CPU time that the others leave. That took 2.1 times as long with half of each
            # core, and 6.4 times with 40 %.
            rejoin=rejoin * self.slowdown**2,
            rto=_RTO * self.slowdown,
            rtt=rtt * self.slowdown,
            rtt_spread=rtt_spread * self.slowdown,
            rtt_overhead=Budgets.rtt_overhead * self.slowdown,
            jitter=Budgets.jitter * self.slowdown,
            # Pod traffic needs more CPU than that of nodes, which the peerings' rate limits.
            throughput_ratio=round(Budgets.throughput_ratio / self.slowdown, 2),
            throughput_mbps=math.ceil(Budgets.throughput_mbps / self.slowdown),
        )

    @property
    def plan(self) -> Plan:
        """The plan against which the lab is verified."""
        operator = OPERATOR if self.profile == KUBEADM_OPERATOR else None
        # The add-on gives each pod a node of its own.
        replicas = self.database_pods or min(DATABASE_REPLICAS[self.engine], len(self.regions[0].nodes))
        lacks_redundancy = self.simulated_cni and not self.has_addon_design
        return Plan(
            name=self.name,
            profile=self.profile,
            cni_settings=CniSettings(
                self.cni,
                self.encapsulation,
                services_routed=self.cni is not Cni.CILIUM_CLUSTERMESH,
                federation=(self.cni is Cni.CALICO_BGP and self.policy_peers is PolicyPeers.FEDERATION) or None,
            ),
            regions=tuple(region.plan for region in self.regions),
            budgets=self.budgets,
            database=DatabasePlan(
                engine=cast(Engine, self.engine),
                namespaces=tuple(
                    (region.name, OPERATOR_NAMESPACE if operator else region.name) for region in self.regions
                ),
                operator=operator,
                replicas=replicas,
                cpu=_DATABASE_CPU // (self.database_pods or 1),  # they may share one worker
                memory=_DATABASE_MEMORY,
                storage=_DATABASE_STORAGE,
            ),
            policy=policy_in(*(region.name for region in self.regions)) if self.has_addon_design else POLICY,
            flows=(
                DeclaredFlow("database-to-dns", DATABASE, "service/kube-system/kube-dns", 53, "udp"),
                DeclaredFlow("client-to-website", CLIENT, _EXTERNAL_NAME, EGRESS.port),
                DeclaredFlow("client-to-resolver", CLIENT, str(RESOLVER), 53, latency=_RTT * self.slowdown),
                DeclaredFlow("database-to-resolver", DATABASE, str(RESOLVER), 53, expect="closed"),
                DeclaredFlow(
                    name="others-to-database",
                    source=self.regions[0].name,
                    target=DATABASE,
                    port=26257,
                    protocol="tcp",
                    expect="closed",
                    same_region=True,
                ),
            ),
            waivers=(_NO_REDUNDANCY,) * lacks_redundancy + (_ROOT_KEY,) * bool(operator),
            egress=EGRESS,
            underlay=UnderlayPlan(
                cloud=self.cloud, path_mtu=self.node_mtu, administrators=(IPv4Network((ADMIN_ADDRESS, 32)),)
            ),
            dns=DnsPlan(external_name=_EXTERNAL_NAME),
            bulk_bytes=_BULK_BYTES,
            embedded_etcd=False,  # unlike the published Azure environment, the lab does not run k3s
        )


DCS_ROLE = "store"
POLICY = PolicyPlan(
    all_roles=(
        PolicyRole(DATABASE, "app=cockroachdb"),
        PolicyRole(CLIENT, "app=cockroachdb-client"),
        PolicyRole(DCS_ROLE, "app=database-store"),
    ),
    all_flows=(
        AllowedFlow(DATABASE, DATABASE, DatabasePlan().ports),
        AllowedFlow(CLIENT, DATABASE, DatabasePlan().ports),
        AllowedFlow(DATABASE, DCS_ROLE, (2379,), same_region=True),
    ),
)
"""The lab's intended network policy. The role "store" is Patroni's DCS."""


def policy_in(*namespaces: str) -> PolicyPlan:
    """Return the lab's allowed flows, with each role (a group of pods, such as clients) limited to `namespaces`.

    The add-on that installs network policies requires every role to name its namespaces.
    """
    return replace(POLICY, all_roles=tuple(replace(role, namespaces=namespaces) for role in POLICY.roles))


def aws_calico(
    name: str,
    *,
    regions: int = 3,
    nodes: int = 2,
    pods: int = 1,
    database: bool = False,
    engine: str = POSTGRESQL,
    policy_peers: PolicyPeers = PolicyPeers.FEDERATION,
) -> LabTopology:
    """Return an `aws-calico` topology.

    Args:
        name: the name of the lab and its environment.
        regions: the number of regions; 2 to 8.
        nodes: per region, including the control plane; 2 to 8.
        pods: sample pods per node; 0 to 50.
        database: whether to run the database.
        engine: COCKROACHDB or POSTGRESQL.
        policy_peers: how policies identify remote pods.

    Raises:
        ValueError: a number is out of range.
    """
    _check_size(regions, nodes, pods)
    topology = LabTopology(
        profile=AWS_CALICO,
        cloud=AWS,
        cni=Cni.CALICO_BGP,
        name=name,
        regions=tuple(_aws_region(index, nodes) for index in range(regions)),
        pods_per_node=pods,
        database=database,
        engine=engine,
    )
    return _with_network_sets(topology) if policy_peers is PolicyPeers.NETWORK_SETS else topology


def _with_network_sets(topology: LabTopology) -> LabTopology:
    """Return the topology with Calico network sets, and the first two nodes of each cluster as route reflectors."""
    regions = (
        replace(region, nodes=tuple(replace(node, is_reflector=node.number <= 2) for node in region.nodes))
        for region in topology.regions
    )
    return replace(topology, regions=tuple(regions), policy_peers=PolicyPeers.NETWORK_SETS)


def azure_cilium(name: str, **options: Any) -> LabTopology:
    """Return an `azure-cilium` topology; see `aws_calico` for the arguments.

    Raises:
        ValueError: a number is out of range, or a Calico-only option is set.
    """
    base = _without_calico(AZURE_CILIUM, aws_calico(name, **options))
    regions = tuple(_azure_region(region.index, len(region.nodes)) for region in base.regions)
    return replace(base, cloud=AZURE, cni=Cni.CILIUM_CLUSTERMESH, regions=regions)


def _without_calico(profile: str, base: LabTopology) -> LabTopology:
    if base.policy_peers is not PolicyPeers.FEDERATION:
        raise ValueError(f"profile {profile} does not support Calico network sets")
    return replace(base, profile=profile)


def kubeadm(name: str, **options: Any) -> LabTopology:
    """Return a `kubeadm` topology: the VPCs and arguments of `aws_calico`, with native routing.

    Raises:
        ValueError: a number is out of range, or a Calico-only option is set.
    """
    base = _without_calico(KUBEADM, aws_calico(name, **options))
    return replace(base, cni=Cni.NATIVE, regions=tuple(map(_native_region, base.regions)))


def kubeadm_operator(name: str, **options: Any) -> LabTopology:
    """Return a `kubeadm` topology in the shape of the CockroachDB operator's multi-region example.

    Raises:
        ValueError: as `kubeadm`, or the engine is not PostgreSQL.
    """
    base = kubeadm(name, **options)
    if base.engine != POSTGRESQL:
        raise ValueError(f"profile {KUBEADM_OPERATOR} supports only the database engine {POSTGRESQL}")
    return replace(base, profile=KUBEADM_OPERATOR, regions=tuple(map(_operator_region, base.regions)))


def with_real_cni(topology: LabTopology) -> LabTopology:
    """Return the topology with the real Calico or Cilium instead of its stand-in. Calico then uses network sets.

    Open-source Calico has no federation.
    """
    return replace(_with_network_sets(topology) if topology.cni is Cni.CALICO_BGP else topology, real_cni=True)


TOPOLOGIES: Mapping[str, Callable[..., LabTopology]] = {
    AWS_CALICO: aws_calico,
    AZURE_CILIUM: azure_cilium,
    KUBEADM: kubeadm,
    KUBEADM_OPERATOR: kubeadm_operator,
}


def topology_from_spec(spec: Mapping[str, Any]) -> LabTopology:
    """Rebuild a topology from the output of `LabTopology.to_spec`.

    Raises:
        ValueError: the profile is not known, or a number is out of range.
        KeyError: a field is missing.
    """
    if spec["profile"] not in TOPOLOGIES:
        raise ValueError(f"no lab profile {spec['profile']!r}")
    topology = TOPOLOGIES[spec["profile"]](
        spec["name"],
        regions=spec["regions"],
        nodes=spec["nodes"],
        pods=spec["pods"],
        database=spec["database"],
        engine=spec["engine"],
        policy_peers=PolicyPeers(spec["policy_peers"]),
    )
    topology = replace(
        topology,
        wide_area=bool(spec.get("wide_area")),
        database_pods=spec.get("database_pods"),
        slowdown=spec.get("slowdown", 1.0),
    )
    return with_real_cni(topology) if spec.get("real_cni") else topology


def vtep_mac(node: IPv4Address) -> str:
    """Derive a Cilium node's VTEP MAC address from its IP address, so that peers need no lookup."""
    return "66:c1:" + ":".join(f"{byte:02x}" for byte in node.packed)


def _check_size(regions: int, nodes: int, pods: int) -> None:
    if not 2 <= regions <= MAX_REGIONS:
        raise ValueError(f"a lab has 2 to {MAX_REGIONS} regions, not {regions}")
    if not 2 <= nodes <= MAX_NODES:
        raise ValueError(f"a region has 2 to {MAX_NODES} nodes, not {nodes}")
    if not 0 <= pods <= MAX_PODS:
        raise ValueError(f"a node has 0 to {MAX_PODS} sample pods, not {pods}")


def _aws_region(index: int, node_count: int) -> LabRegion:
    name = AWS_REGIONS[index]
    # 192.168.0.0/16 holds four /18; further regions take theirs from the shared address space of RFC 6598.
    pod_cidr = IPv4Network(f"192.168.{64 * index}.0/18") if index < 4 else IPv4Network(f"100.{64 + index}.0.0/18")
    service_cidr = IPv4Network(f"172.{20 + index}.0.0/16")
    plan = RegionPlan(
        name=name,
        networks=(IPv4Network(f"10.{index}.0.0/16"),),
        node_cidrs=(IPv4Network(f"10.{index}.1.0/24"),),
        pod_cidrs=(pod_cidr,),
        service_cidr=service_cidr,
        node_count=node_count,
        max_node_count=node_count,
        block_size=CALICO_BLOCK_SIZE,
        as_number=FIRST_ASN + index,
        cluster_id=f"244.0.0.{index + 1}",
        route_reflectors=RouteReflectors(f"{REFLECTOR_LABEL}=true"),
    )
    blocks = _blocks(plan)
    return LabRegion(index, plan, tuple(_aws_node(index, plan, number, blocks) for number in range(1, node_count + 1)))


def _aws_node(index: int, plan: RegionPlan, number: int, blocks: Sequence[IPv4Network]) -> LabNode:
    """Return an AWS node. Node 1 is the control plane and route reflector. The pool's first block stays unallocated."""
    block = blocks[number]
    return LabNode(
        region=plan.name,
        number=number,
        name=f"{plan.name}-node-{number}",
        alias=f"node-{number}",
        address=plan.node_cidr[9 + number],
        public_address=_public_cidr(index)[9 + number],
        block=block,
        tunnel_address=block[0],
        tunnel_mac=f"66:00:00:{index:02x}:{number >> 8:02x}:{number & 255:02x}",
        is_reflector=number == 1,
    )


def _native_region(aws: LabRegion) -> LabRegion:
    plan = replace(aws.plan, block_size=NATIVE_BLOCK_SIZE, as_number=None, cluster_id=None, route_reflectors=None)
    nodes = (
        replace(node, block=block, tunnel_address=block[1], is_reflector=False)
        for node, block in zip(aws.nodes, _blocks(plan), strict=False)
    )
    return LabRegion(aws.index, plan, tuple(nodes))


def _operator_region(base: LabRegion) -> LabRegion:
    """Return the region with its own cluster domain, and with its nodes spread over three subnets.

    With two nodes per region, each of three regions leaves a different subnet empty.
    """
    subnets = tuple(IPv4Network(f"10.{base.index}.{zone}.0/24") for zone in (1, 2, 3))
    plan = replace(base.plan, node_cidrs=subnets, cluster_domain=f"cluster.{base.name}")
    nodes = (
        replace(node, address=subnets[position % len(subnets)][9 + node.number])
        for position, node in enumerate(base.nodes, base.index)
    )
    return LabRegion(base.index, plan, tuple(nodes))


def _azure_region(index: int, node_count: int) -> LabRegion:
    name = AZURE_REGIONS[index]
    service_cidr = IPv4Network("10.43.0.0/16")  # k3s' default, in every cluster
    plan = RegionPlan(
        name=name,
        networks=(IPv4Network(f"10.{index + 1}.0.0/16"),),
        node_cidrs=(IPv4Network(f"10.{index + 1}.1.0/24"),),
        pod_cidrs=(IPv4Network(f"10.{index + 10}.0.0/16"),),
        service_cidr=service_cidr,
        node_count=node_count,
        max_node_count=node_count,
        block_size=CILIUM_BLOCK_SIZE,
        cluster_id=str(index + 1),
        cluster_name=f"crdb-cilium-{name}",
    )
    blocks = _blocks(plan)
    return LabRegion(
        index, plan, tuple(_azure_node(index, plan, number, blocks) for number in range(1, node_count + 1))
    )


def _azure_node(index: int, plan: RegionPlan, number: int, blocks: Sequence[IPv4Network]) -> LabNode:
    """Return an Azure node. Azure reserves the first four addresses of a subnet."""
    address, block = plan.node_cidr[3 + number], blocks[number - 1]
    return LabNode(
        region=plan.name,
        number=number,
        name=f"crdb-{plan.name}-node{number}",
        alias=f"node-{number}",
        address=address,
        public_address=_public_cidr(index)[9 + number],
        block=block,
        tunnel_address=block[1],
        tunnel_mac=vtep_mac(address),
        is_reflector=False,
    )


def _public_cidr(index: int) -> IPv4Network:
    return IPv4Network((_PUBLIC_ADDRESSES[256 * index], 24))


def _blocks(plan: RegionPlan) -> list[IPv4Network]:
    return list(plan.pod_cidr.subnets(new_prefix=plan.block_size))
