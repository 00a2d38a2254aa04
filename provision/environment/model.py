"""The pydantic model of the environment file, and its conversion to and from a `Plan`.

Field descriptions appear in the JSON schema and in error messages. Cross-field validation is in `checks`.
"""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Self

import yaml
from pydantic import Field, StrictBool, TypeAdapter, ValidationError

from meshproof.kube.config import default_kubeconfig
from meshproof.model.cidr import ADDRESS_BITS, overlaps
from meshproof.model.plan import (
    REFLECTOR_LABEL,
    BgpTopology,
    Budgets,
    Cni,
    DnsPlan,
    EgressTarget,
    Encapsulation,
    GateScope,
    Plan,
    RegionPlan,
    UnderlayPlan,
    Waiver,
)
from meshproof.provision.environment.sections.access import DnsSettings, Egress, Outside, Probes, Ssh
from meshproof.provision.environment.sections.addons import AddonSettings
from meshproof.provision.environment.sections.budgets import BudgetSettings, Soak
from meshproof.provision.environment.sections.database import Database
from meshproof.provision.environment.sections.gate import ScopeSettings, WaiverSettings
from meshproof.provision.environment.sections.outages import OutageSettings
from meshproof.provision.environment.sections.policy import PolicyIntent
from meshproof.provision.environment.sections.provider import (
    AttachSettings,
    CloudSettings,
    LabSettings,
    ProviderSettings,
)
from meshproof.provision.environment.sections.regions import CniSettings, Region, RouteReflectors, Underlay
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import DnsLabel, FilePath, IntRange, Word, at_least
from meshproof.provision.errors import ProvisionError

DEFAULT_BLOCK_SIZE = {Cni.CALICO_BGP: 26, Cni.CILIUM_CLUSTERMESH: 24, Cni.NATIVE: 24}
DEFAULT_ENCAPSULATION = {
    Cni.CALICO_BGP: Encapsulation.IPIP,
    Cni.CILIUM_CLUSTERMESH: Encapsulation.VXLAN,
    Cni.NATIVE: Encapsulation.NONE,
}
OTHER_CLOUD = "other"
CLOUDS = {"aws-calico": "aws", "azure-cilium": "azure"}
"""The default of `underlay.cloud`, by profile."""

DNS_HOST = 10
"""kubeadm and k3s give kube-dns the tenth address of the service CIDR."""


class Environment(Section):
    """The top level of an environment file."""

    name: DnsLabel = Field(description="the environment's name, which --allow-disruption must match")
    profile: Word = Field(
        default="custom",
        description="reference design, aws-calico or azure-cilium; implies underlay.cloud and embedded_etcd",
    )
    provider: ProviderSettings = Field(
        default=AttachSettings(), description="how the clusters are provisioned; by default they exist already"
    )
    kubeconfig: FilePath | None = Field(
        default=None,
        description="the kubeconfig for regions without their own; by default $KUBECONFIG, then ~/.kube/config",
    )
    cni: CniSettings = Field(description="the CNI that connects the clusters")
    regions: Annotated[tuple[Region, ...], at_least(2, "regions")] = Field(
        description="the regions, at least two", json_schema_extra={"minItems": 2}
    )
    underlay: Underlay = Field(default=Underlay(), description="the VPC network between the nodes")
    outside: Outside | None = Field(default=None, description="an unauthorized external host to probe from")
    ssh: Ssh | None = Field(default=None, description="SSH access to the nodes")
    dns: DnsSettings = Field(default=DnsSettings(), description="cluster DNS")
    database: Database | None = Field(default=None, description="the multi-region database")
    policy: PolicyIntent | None = Field(default=None, description="the intent of the network policy")
    budgets: BudgetSettings = Field(default=BudgetSettings(), description="latency, throughput and recovery limits")
    egress: Egress | None = Field(default=None, description="an external host for verifying pod egress and SNAT")
    bulk_bytes: Annotated[int, IntRange(100_000, 100_000_000_000)] = Field(
        default=Plan.bulk_bytes, description="size of a bulk transfer between two regions, in bytes"
    )
    traffic_limit: Annotated[int, IntRange(1_000_000, 1_000_000_000_000)] = Field(
        default=Plan.traffic_limit, description="most bytes for measuring loss, latency, throughput and database ports"
    )
    soak: Soak | None = Field(default=None, description="minimum time to hold idle connections; --soak overrides it")
    probes: Probes = Field(default=Probes(), description="the probe pods")
    embedded_etcd: StrictBool | None = Field(
        default=None, description="whether the clusters are k3s with embedded etcd; by default with azure-cilium only"
    )
    scope: ScopeSettings = Field(default=ScopeSettings(), description="what a run must verify to pass the gate")
    waivers: tuple[WaiverSettings, ...] = Field(default=(), description="accepted violations")
    addons: AddonSettings = Field(default=AddonSettings(), description="what provisioning installs in the clusters")
    outages: OutageSettings = Field(default=OutageSettings(), description="how outages are injected")

    @property
    def encapsulation(self) -> Encapsulation:
        """`cni.encapsulation`, or the CNI's default."""
        return self.cni.encapsulation or DEFAULT_ENCAPSULATION[self.cni.kind]

    @property
    def bgp(self) -> BgpTopology:
        """`cni.bgp`, or its default. Only Calico with VXLAN can do without BGP."""
        overlay = self.cni.kind is Cni.CALICO_BGP and self.encapsulation is Encapsulation.VXLAN
        without_bgp = overlay and all(region.as_number is None for region in self.regions)
        return self.cni.bgp or (BgpTopology.NONE if without_bgp else BgpTopology.ROUTE_REFLECTORS)

    @property
    def services_routed(self) -> bool:
        """`cni.services_routed`; by default true for Calico with BGP."""
        if self.cni.services_routed is None:
            return self.cni.kind is Cni.CALICO_BGP and self.bgp is not BgpTopology.NONE
        return self.cni.services_routed

    @property
    def cloud(self) -> str:
        """`underlay.cloud`, else the profile's, else the provider's; "" for other clouds."""
        provided = self.provider.kind if isinstance(self.provider, CloudSettings) else OTHER_CLOUD
        cloud = self.underlay.cloud or CLOUDS.get(self.profile, provided)
        return "" if cloud == OTHER_CLOUD else cloud

    @property
    def global_vpc(self) -> bool:
        """`underlay.global_vpc`; by default true on Google Cloud only."""
        return self.cloud == "gcp" if self.underlay.global_vpc is None else self.underlay.global_vpc

    @property
    def outage_timer(self) -> bool:
        """`outages.timer`; by default true for attached clusters only."""
        return isinstance(self.provider, AttachSettings) if self.outages.timer is None else self.outages.timer

    def with_soak(self, text: str) -> Environment:
        """Return a copy with the value of `--soak`. Raises ProvisionError if it is invalid."""
        try:
            return self.model_copy(update={"soak": TypeAdapter(Soak).validate_python(text)})
        except ValidationError:
            raise ProvisionError(f"--soak {text}: expected a duration of at most 45m, like 90s or 10m") from None

    def kubeconfig_of(self, region: Region) -> Path:
        """Return the region's kubeconfig. A value from `$KUBECONFIG` may be a list of files."""
        return region.kubeconfig or self.kubeconfig or Path(default_kubeconfig())

    @staticmethod
    def context_of(region: Region) -> str:
        """Return the region's kubeconfig context."""
        return region.context or region.name

    def block_size_of(self, region: Region) -> int:
        """Return the prefix length of the region's per-node pod CIDR blocks."""
        if self.cni.kind is Cni.NATIVE and not region.block_size:
            # On AWS and Azure, only the VPC can allocate its addresses. GKE assigns them in alias ranges.
            vpc = (region.network or ()) if self.cloud in ("aws", "azure") else ()
            if overlaps(region.pod_cidr, *region.node_cidr, *vpc):
                return ADDRESS_BITS
        return region.block_size or DEFAULT_BLOCK_SIZE[self.cni.kind]

    def plan(self) -> Plan:
        """Return the plan that facts are judged against, with all defaults applied."""
        return Plan(
            name=self.name,
            profile=self.profile,
            cni=self.cni.kind,
            encapsulation=self.encapsulation,
            cross_subnet=self.cni.cross_subnet,
            regions=tuple(self._region_plan(region) for region in self.regions),
            services_routed=self.services_routed,
            budgets=Budgets(**{name: getattr(self.budgets, name) for name in BudgetSettings.model_fields}),
            database=self.database.plan(region.name for region in self.regions) if self.database else None,
            policy=self.policy.plan() if self.policy else None,
            egress=EgressTarget(self.egress.address, self.egress.port) if self.egress else None,
            underlay=UnderlayPlan(
                cloud=self.cloud,
                global_vpc=self.global_vpc,
                probe_traffic=self.underlay.probe_traffic,
                path_mtu=self.underlay.path_mtu,
                administrators=self.underlay.administrators,
                open_ports=self.underlay.open_ports,
            ),
            external_name=self.dns.external_name,
            dns=DnsPlan(self.dns.namespace, self.dns.config_maps, self.dns.deployment),
            bulk_bytes=self.bulk_bytes,
            traffic_limit=self.traffic_limit,
            soak=self.soak,
            outage_hold=self.outages.hold,
            federation=bool(self.cni.federation),
            typha=self.cni.typha is not False,
            bgp=self.bgp,
            cni_namespace=self.cni.namespace,
            encryption=self.cni.encryption,
            custom_wireguard_port=self.cni.wireguard_port,
            tunnel_port=self.cni.tunnel_port,
            custom_overhead=self.cni.overhead,
            embedded_etcd=self.embedded_etcd,
            scope=GateScope(self.scope.include, self.scope.exclude),
            waivers=tuple(Waiver(**waiver.model_dump()) for waiver in self.waivers),
        )

    def _region_plan(self, region: Region) -> RegionPlan:
        reflectors = region.route_reflectors
        if reflectors is None and self.cni.kind is Cni.CALICO_BGP and self.bgp is BgpTopology.ROUTE_REFLECTORS:
            reflectors = RouteReflectors(label=f"{REFLECTOR_LABEL}=true")
        return RegionPlan(
            name=region.name,
            network=region.network[0] if region.network else None,
            secondary_networks=(region.network or ())[1:],
            node_cidr=region.node_cidr[0],
            secondary_node_cidrs=region.node_cidr[1:],
            pod_cidr=region.pod_cidr[0],
            secondary_pod_cidrs=region.pod_cidr[1:],
            service_cidr=region.service_cidr,
            dns_address=region.dns_address or region.service_cidr[DNS_HOST],
            node_local_dns=region.node_local_dns,
            cluster_domain=region.cluster_domain,
            clusterset_id=region.clusterset_id,
            node_count=region.node_count,
            max_node_count=region.max_node_count,
            exclude_nodes=region.exclude_nodes,
            block_size=self.block_size_of(region),
            other_block_sizes=region.other_block_sizes,
            as_number=region.as_number,
            cluster_id=region.cluster_id,
            cluster_name=region.cluster_name,
            ipv6_pod_cidr=region.ipv6_pod_cidr,
            route_reflector_selector=reflectors.label if reflectors else None,
            route_reflector_nodes=reflectors.nodes if reflectors else (),
        )

    @classmethod
    def from_plan(cls, plan: Plan, *, provider: AttachSettings | LabSettings, kubeconfig: Path | None = None) -> Self:
        """Build the environment for a plan, with contexts named after the regions."""
        return cls(
            name=plan.name,
            profile=plan.profile,
            provider=provider,
            kubeconfig=kubeconfig,
            cni=CniSettings(
                kind=plan.cni,
                encapsulation=plan.encapsulation,
                cross_subnet=plan.cross_subnet,
                services_routed=plan.services_routed,
                federation=True if plan.federation else None,
                typha=None if plan.typha else False,
                bgp=None if plan.bgp is BgpTopology.ROUTE_REFLECTORS else plan.bgp,
                namespace=plan.cni_namespace,
                encryption=plan.encryption,
                wireguard_port=plan.custom_wireguard_port,
                tunnel_port=plan.tunnel_port,
                overhead=plan.custom_overhead,
            ),
            regions=tuple(
                Region(
                    name=region.name,
                    network=region.networks or None,
                    node_cidr=region.node_cidrs,
                    pod_cidr=region.pod_cidrs,
                    service_cidr=region.service_cidr,
                    dns_address=region.dns_address,
                    node_local_dns=region.node_local_dns,
                    cluster_domain=region.cluster_domain,
                    clusterset_id=region.clusterset_id,
                    node_count=region.node_count,
                    max_node_count=region.max_node_count,
                    exclude_nodes=region.exclude_nodes,
                    block_size=region.block_size,
                    other_block_sizes=region.other_block_sizes,
                    as_number=region.as_number,
                    cluster_id=region.cluster_id,
                    cluster_name=region.cluster_name,
                    ipv6_pod_cidr=region.ipv6_pod_cidr,
                    route_reflectors=RouteReflectors(
                        label=region.route_reflector_selector, nodes=region.route_reflector_nodes
                    )
                    if region.route_reflector_selector or region.route_reflector_nodes
                    else None,
                )
                for region in plan.regions
            ),
            underlay=Underlay.model_validate(
                {
                    "cloud": plan.underlay.cloud or OTHER_CLOUD,
                    "global_vpc": plan.underlay.global_vpc if plan.underlay.cloud in ("", "gcp") else None,
                    "probe_traffic": plan.underlay.probe_traffic,
                    "path_mtu": plan.underlay.path_mtu,
                    "administrators": plan.underlay.administrators,
                    "open_ports": plan.underlay.open_ports,
                }
            ),
            dns=DnsSettings(external_name=plan.external_name, **asdict(plan.dns)),
            bulk_bytes=plan.bulk_bytes,
            traffic_limit=plan.traffic_limit,
            soak=plan.soak,
            outages=OutageSettings(hold=plan.outage_hold),
            embedded_etcd=plan.embedded_etcd,
            scope=ScopeSettings(**asdict(plan.scope)),
            waivers=tuple(WaiverSettings(**asdict(waiver)) for waiver in plan.waivers),
            database=Database.from_plan(plan.database) if plan.database else None,
            policy=PolicyIntent.from_plan(plan.policy) if plan.policy else None,
            budgets=BudgetSettings(**{name: getattr(plan.budgets, name) for name in BudgetSettings.model_fields}),
            egress=Egress(address=plan.egress.address, port=plan.egress.port) if plan.egress else None,
        )

    def to_yaml(self) -> str:
        """Serialize to an environment file, omitting default values."""
        data = self.model_dump(mode="json", by_alias=True, exclude_defaults=True)
        return yaml.safe_dump(data, sort_keys=False, default_flow_style=None, width=120)
