"""The attach provider: use existing clusters through the user's kubeconfig."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path

from meshproof.model.cni import Cni
from meshproof.model.facts import CloudNetworks, Gap
from meshproof.model.fleet import (
    Capability,
    CloudAccount,
    ClusterHandle,
    DatabaseAccess,
    Fleet,
    OutageMode,
    VantageKind,
    VantagePoint,
)
from meshproof.model.formatting import format_list
from meshproof.model.unreachable import UnreachableCluster
from meshproof.provision.cloud.clients import SUPPORTED_CLOUDS, query_cloud
from meshproof.provision.errors import ProvisionError
from meshproof.provision.extras import has_extra
from meshproof.provision.identity import (
    detect_federation,
    identify,
    node_addresses,
    require_distinct_clusters,
    server_versions,
)
from meshproof.provision.outages.guard import GuardedOutages
from meshproof.provision.outages.kubernetes import KubernetesOutages, with_verified_pods
from meshproof.provision.outages.recovery import cloud_outages
from meshproof.provision.ssh_command import node_command
lazy from meshproof.provision.environment.file import read_cloud_file
lazy from meshproof.provision.environment.model import Environment
lazy from meshproof.provision.outages import Outages
lazy from meshproof.provision.outages.guard import Guard, OutagePlanner
lazy from meshproof.provision.progress import Progress


@dataclass(frozen=True)
class AttachProvider:
    """The `Provider` for existing clusters. It creates and deletes no resources.

    Attributes:
        unreachable: the clusters that do not respond, which the run continues without.
    """

    name: str = "attach"
    unreachable: tuple[UnreachableCluster, ...] = field(default=(), kw_only=True)

    def up(
        self,
        environment: Environment,
        *,
        folder: Path,
        progress: Progress,
        needs: frozenset[Capability] = frozenset(),
    ) -> Fleet:
        """Attach to the existing clusters with `connect`, and return their fleet. Nothing is changed."""
        return self.connect(environment, progress)

    def connect(self, environment: Environment, progress: Progress) -> Fleet:
        """Verify that the clusters are reachable and distinct and run the planned CNI. Nothing is changed.

        Raises:
            ProvisionError: lists every unusable cluster.
        """
        fleet = replace(planned_fleet(environment), unreachable=self.unreachable)
        handles = fleet.reachable
        progress.stage(f"connecting to {len(handles)} API servers")
        require_distinct_clusters(handles, identify(handles, environment.cni))
        require_declared_federation(environment, handles)
        return replace(
            fleet,
            provider=self.name,
            kubernetes=format_versions(server_versions(handles)),
            vantage_points=(*external_vantage_points(environment), *node_vantage_points(environment, handles)),
        )

    def persist(
        self, environment: Environment, *, progress: Progress, needs: frozenset[Capability] = frozenset()
    ) -> Environment:
        """Return the environment unchanged."""
        return environment

    def wait_ready(self, fleet: Fleet, timeout: timedelta) -> None:
        """Do nothing: the checks report the health of attached clusters."""

    def failure(self, fleet: Fleet) -> ProvisionError | None:
        """Return None: a cluster that does not respond may still exist."""
        return None

    def down(self, fleet: Fleet) -> None:
        """Do nothing: the probe runtime removes its own objects."""

    def outages(self, guard: Guard) -> Outages:
        """Return the injector of cloud and Kubernetes outages.

        If both can isolate a region, Kubernetes is used, because its outage ends by itself after a timeout.
        """
        return GuardedOutages(guard, cloud_planners(guard.fleet) | KubernetesOutages(guard.fleet).planners)

    def networks(self, fleet: Fleet) -> CloudNetworks:
        """Read the VPC facts from the cloud API or the `cloud_facts` file; failing that, return a gap per region.

        Raises:
            ProvisionError: the file has become invalid.
        """
        names = [handle.region for handle in fleet.clusters]
        reason = "underlay.cloud_facts is not set"
        if fleet.cloud_facts in SUPPORTED_CLOUDS:
            try:
                return query_cloud(
                    fleet.cloud_facts,
                    fleet.plan.regions,
                    subscription=fleet.cloud_account.id if fleet.cloud_account else "",
                    provisioned=fleet.plan.name if fleet.provider in SUPPORTED_CLOUDS else "",
                )
            except ProvisionError as error:
                reason = str(error)
        elif fleet.cloud_facts:
            return read_cloud_file(Path(fleet.cloud_facts), names)
        return CloudNetworks(networks=(), gaps=tuple(Gap(name, "VPC and subnets", reason) for name in names))


def planned_fleet(environment: Environment) -> Fleet:
    """Return the fleet as the environment file describes it, without contacting a cluster."""
    return Fleet(
        plan=environment.plan(),
        provider=environment.provider.kind,
        clusters=cluster_handles(environment),
        capabilities=capabilities(environment),
        tier=environment.access_tier,
        probe_image=environment.probes.image,
        probe_namespace=environment.probes.namespace,
        pod_settings=environment.probes.pod_settings(),
        probes_per_node=environment.probes.per_node,
        full_mesh_limit=environment.probes.full_mesh_limit,
        database=database_access(environment),
        outage_timer=environment.outage_timer,
        partition_image=environment.outages.partition_image,
        cloud_facts=_optional_str(environment.underlay.cloud_facts),
        cloud_account=cloud_account(environment),
    )


def cluster_handles(environment: Environment, kubeconfig: Path | None = None) -> tuple[ClusterHandle, ...]:
    """Return a handle per region. `kubeconfig` replaces those that the environment file names."""
    return tuple(
        ClusterHandle(
            region.name,
            str(kubeconfig or environment.kubeconfig_of(region)),
            environment.context_of(region),
            environment.probes.request_timeout,
        )
        for region in environment.regions
    )


def _cni_capability(cni: Cni) -> Capability:
    match cni:
        case Cni.CALICO_BGP:
            return Capability.BGP
        case Cni.CILIUM_CLUSTERMESH:
            return Capability.CILIUM
        case Cni.NATIVE:
            return Capability.NATIVE_ROUTING


def capabilities(environment: Environment) -> frozenset[Capability]:
    """Return the capabilities that the environment file enables. Disruption can be enabled only on the command line."""
    enabled = {
        Capability.FEDERATION: environment.cni_settings.federation or environment.cni is Cni.CILIUM_CLUSTERMESH,
        Capability.NODE_PROBES: environment.probes.host_network is not False,
        Capability.PACKET_CAPTURE: environment.probes.capture and has_extra("capture"),
        Capability.WORKLOAD_PROBES: environment.probes.workload_access != "none",
        Capability.WORKLOAD_LISTENERS: environment.probes.workload_access == "listen",
        Capability.EGRESS_TARGET: environment.egress,
        Capability.OUTSIDE: environment.outside,
        Capability.NODE_SHELL: environment.ssh,
        Capability.DATABASE_PODS: environment.database,
        Capability.DATABASE_WORKLOAD: environment.database,
        Capability.POLICY: environment.protects_database,
        Capability.CLOUD_NETWORK: environment.underlay.cloud_facts,
        Capability.DATABASE: environment.database and environment.database.access,
        Capability.DNS_DISRUPTION: "dns" in environment.shared_disruption,
        Capability.CNI_DISRUPTION: "cni" in environment.shared_disruption,
        Capability.NODE_DISRUPTION: "nodes" in environment.shared_disruption,
    }
    return frozenset(
        {_cni_capability(environment.cni), *(capability for capability, section in enabled.items() if section)}
    )


def cloud_account(environment: Environment) -> CloudAccount | None:
    """Return the cloud account and its allowed outage modes from `outages.cloud`; None if that is not set."""
    if (section := environment.outages.cloud) is None:
        return None
    cloud, account = ("aws", section.account) if section.account else ("azure", str(section.subscription))
    return CloudAccount(cloud, account, frozenset(map(OutageMode, section.modes)))


def cloud_planners(fleet: Fleet) -> dict[OutageMode, OutagePlanner]:
    """Return the planners of the outage modes allowed through the cloud API."""
    if (account := fleet.cloud_account) is None:
        return {}
    planners = cloud_outages(fleet).planners
    return {mode: with_verified_pods(fleet, planners[mode]) for mode in account.outage_modes}


def format_versions(versions: Mapping[str, str]) -> str:
    """Format {region: version}, naming the regions only if their versions differ."""
    regions: defaultdict[str, list[str]] = defaultdict(list)
    for region, version in versions.items():
        regions[version].append(region)
    if len(regions) == 1:
        return next(iter(regions))
    return "; ".join(f"{version} in {format_list(names)}" for version, names in regions.items())


def require_declared_federation(environment: Environment, handles: Iterable[ClusterHandle]) -> None:
    """Require the environment file to set `cni.federation` if the clusters use Calico federation.

    Raises:
        ProvisionError: a cluster has RemoteClusterConfigurations and `cni.federation` is unset, or it is unreachable.
    """
    if environment.cni is Cni.CALICO_BGP and environment.cni_settings.federation is None and detect_federation(handles):
        raise ProvisionError(
            "the environment file does not declare the clusters' federation",
            where=f"{environment.name}: cni.federation",
            expected="true or false",
            observed="the key is unset, and RemoteClusterConfigurations exist",
            remedy="set cni.federation: true to verify the federation, or false if it is not part of the design",
        )


def database_access(environment: Environment) -> DatabaseAccess | None:
    """Return the SQL login and endpoints from the environment file's `database.access`; None if it is not set."""
    access = environment.database and environment.database.access
    if not access:
        return None
    return DatabaseAccess(
        user=access.user,
        ca_file=str(access.ca_file),
        console_ca_file=_optional_str(access.console_ca_file),
        certificate=_optional_str(access.certificate),
        key=_optional_str(access.key),
        password=_optional_str(access.password_file),
        addresses=tuple((region, host, port) for region, (host, port) in access.addresses.items()),
    )


def _optional_str(path: Path | str | None) -> str | None:
    """Convert a path to a string, passing None through."""
    return None if path is None else str(path)


def external_vantage_points(environment: Environment) -> Iterator[VantagePoint]:
    """Yield the hosts that probe from outside the clusters: this machine, then the `outside` host if one is set.

    This machine stands for an administrator, and `outside` for an unauthorized host on the internet.
    """
    yield VantagePoint(VantageKind.ADMIN, "this machine", ())
    if environment.outside:
        yield VantagePoint(
            VantageKind.INTERNET, "outside", environment.outside.command, address=environment.outside.address
        )


def node_vantage_points(environment: Environment, handles: Iterable[ClusterHandle]) -> Iterator[VantagePoint]:
    """Yield a vantage point per node if `ssh` is set. Raises `ProvisionError` if nodes cannot be listed."""
    if environment.ssh is None:
        return
    excluded = {region.name: region.exclude_nodes for region in environment.regions}
    for handle in handles:
        for name, address in node_addresses(handle, excluded[handle.region]):
            yield VantagePoint(VantageKind.NODE, name, node_command(environment.ssh, address), handle.region, address)
