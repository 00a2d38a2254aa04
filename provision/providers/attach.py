"""Attach: clusters that are there, reached by the user's kubeconfig. Nothing is created here and nothing removed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from analysis.core.fleet import (
    Capability,
    CloudAccount,
    ClusterHandle,
    DatabaseAccess,
    Fleet,
    OutageMode,
    Outpost,
    Stand,
)
from analysis.core.formatting import listed
from analysis.core.plan import Cni
from analysis.facts import Gap, Networks
from provision.cloud.clients import ANSWERING, ask_cloud
from provision.errors import ProvisionError
from provision.extras import has_extra
from provision.identity import (
    follow_each_other,
    identify,
    node_addresses,
    refuse_one_cluster_twice,
    server_versions,
)
from provision.outages.cloud import heal_before_attaching
from provision.outages.journal import journal_of
from provision.ssh_command import node_command

if TYPE_CHECKING:
    from provision.environment.model import Environment
    from provision.outages import Outages
    from provision.outages.journaled import Prepare
    from provision.progress import Progress

CNI_CAPABILITIES = {
    Cni.CALICO_BGP: Capability.BGP,
    Cni.CILIUM_CLUSTERMESH: Capability.TUNNEL_MAP,
    Cni.NATIVE: Capability.NATIVE_ROUTING,
}


@dataclass(frozen=True)
class AttachProvider:
    """Uses clusters that somebody else brought up. Probe pods are the only thing made in them, and not by this."""

    name: str = "attach"

    def up(
        self,
        environment: Environment,
        *,
        folder: Path,
        progress: Progress,
        needs: frozenset[Capability] = frozenset(),
    ) -> Fleet:
        """See that every API server answers, that each is another cluster, and that its CNI is the planned one.

        Raises:
            ProvisionError: a cluster cannot be used; all of them are told, not only the first.
        """
        handles = tuple(
            ClusterHandle(region.name, str(environment.kubeconfig_of(region)), environment.context_of(region))
            for region in environment.regions
        )
        if environment.outages.cloud:
            heal_before_attaching(journal_of(Fleet(environment.plan(), self.name, handles, frozenset())), handles)
        progress.stage(f"asking {len(handles)} API servers")
        refuse_one_cluster_twice(handles, identify(handles, environment.cni.kind))
        refuse_undeclared_federation(environment, handles)
        return Fleet(
            plan=environment.plan(),
            provider=self.name,
            clusters=handles,
            kubernetes=in_words(server_versions(handles)),
            capabilities=capabilities(environment),
            probe_image=environment.probes.image,
            probe_namespace=environment.probes.namespace,
            probe_pull_secret=environment.probes.pull_secret,
            probes_per_node=environment.probes.per_node,
            full_mesh_limit=environment.probes.full_mesh_limit,
            outposts=(*outside(environment), *nodes(environment, handles)),
            database=database_access(environment),
            outage_timer=environment.outage_timer,
            partition_image=environment.outages.partition_image,
            cloud_facts=text(environment.underlay.cloud_facts),
            cloud_account=cloud_account(environment),
        )

    def lasting(
        self, environment: Environment, *, progress: Progress, needs: frozenset[Capability] = frozenset()
    ) -> Environment:
        """As it is: what somebody else brought up stays up."""
        return environment

    def wait_ready(self, fleet: Fleet, within: timedelta) -> None:
        """Return at once: whether somebody else's environment is well is what the checks are there to say."""

    def down(self, fleet: Fleet) -> None:
        """Leave everything as it is: what was made in the clusters is removed by whoever made it."""

    def outages(self, fleet: Fleet) -> Outages:
        """Through the cloud's API and the Kubernetes API. Where both can isolate, the one with a timer does."""
        from provision.outages.journaled import JournaledOutages
        from provision.outages.kubernetes import KubernetesOutages

        return JournaledOutages(fleet, cloud_courses(fleet) | KubernetesOutages(fleet).courses)

    def networks(self, fleet: Fleet) -> Networks:
        """What the cloud says, or the file that the environment names; a gap for every region where there is neither.

        Raises:
            ProvisionError: the file cannot be used any more.
        """
        names = [handle.region for handle in fleet.clusters]
        why = "the environment file names no cloud_facts"
        if fleet.cloud_facts in ANSWERING:
            try:
                return ask_cloud(
                    fleet.cloud_facts,
                    fleet.plan.regions,
                    subscription=fleet.cloud_account.id if fleet.cloud_account else "",
                    provisioned=fleet.plan.name if fleet.provider in ANSWERING else "",
                )
            except ProvisionError as error:
                why = str(error)
        elif fleet.cloud_facts:
            from provision.environment.cloud_facts import read_cloud_file

            return read_cloud_file(Path(fleet.cloud_facts), names)
        return Networks(networks=(), gaps=tuple(Gap(name, "network and subnets", why) for name in names))


def capabilities(environment: Environment) -> frozenset[Capability]:
    """What the environment file lets checks do. Leave to disrupt is never in the file: a person gives it each time."""
    given = {
        Capability.FEDERATION: environment.cni.federation or environment.cni.kind is Cni.CILIUM_CLUSTERMESH,
        Capability.NODE_PROBES: environment.probes.host_network,
        Capability.PACKET_CAPTURE: environment.probes.capture and has_extra("capture"),
        Capability.EGRESS_TARGET: environment.egress,
        Capability.OUTSIDE: environment.outside,
        Capability.NODE_SHELL: environment.ssh,
        Capability.DATABASE_PODS: environment.database,
        Capability.DATABASE_WORKLOAD: environment.database,
        Capability.POLICY: environment.policy,
        Capability.CLOUD_NETWORK: environment.underlay.cloud_facts,
        Capability.DATABASE: environment.database and environment.database.access,
    }
    return frozenset(
        {CNI_CAPABILITIES[environment.cni.kind], *(capability for capability, section in given.items() if section)}
    )


def cloud_account(environment: Environment) -> CloudAccount | None:
    """The section `outages.cloud`, as a fleet holds it."""
    if (section := environment.outages.cloud) is None:
        return None
    cloud, account = ("aws", section.account) if section.account else ("azure", str(section.subscription))
    return CloudAccount(cloud, account, frozenset(map(OutageMode, section.modes)))


def cloud_courses(fleet: Fleet) -> dict[OutageMode, Prepare]:
    """The outages that the environment allows through its cloud's API."""
    if (account := fleet.cloud_account) is None:
        return {}
    if account.cloud == "aws":
        from provision.outages.aws import AwsOutages

        courses = AwsOutages(fleet.plan, account.id).courses
    else:
        from provision.outages.azure import AzureOutages

        courses = AzureOutages(fleet.plan, account.id).courses
    return {mode: courses[mode] for mode in account.outage_modes}


def in_words(versions: Mapping[str, str]) -> str:
    """One version for all regions, or each with those that have it."""
    regions: defaultdict[str, list[str]] = defaultdict(list)
    for region, version in versions.items():
        regions[version].append(region)
    if len(regions) == 1:
        return next(iter(regions))
    return "; ".join(f"{version} in {listed(where)}" for version, where in regions.items())


def refuse_undeclared_federation(environment: Environment, handles: Iterable[ClusterHandle]) -> None:
    """Make the file state a federation that exists; otherwise its requirements would silently not apply.

    Raises:
        ProvisionError: a cluster has RemoteClusterConfigurations and `cni.federation` is unset, or it does not answer.
    """
    if environment.cni.kind is Cni.CALICO_BGP and environment.cni.federation is None and follow_each_other(handles):
        raise ProvisionError(
            "the environment file does not declare the clusters' federation",
            where=f"{environment.name}: cni.federation",
            expected="true or false",
            observed="the key is unset, and RemoteClusterConfigurations exist",
            remedy="set cni.federation: true to verify the federation, or false if it is not part of the design",
        )


def database_access(environment: Environment) -> DatabaseAccess | None:
    """How the file says that one logs in to the database; None where it does not."""
    access = environment.database and environment.database.access
    if not access:
        return None
    return DatabaseAccess(
        user=access.user,
        authority=str(access.ca_file),
        certificate=text(access.certificate),
        key=text(access.key),
        password=text(access.password_file),
        addresses=tuple((region, host, port) for region, (host, port) in access.addresses.items()),
    )


def text(path: Path | str | None) -> str | None:
    """A path as a fleet has it."""
    return None if path is None else str(path)


def outside(environment: Environment) -> Iterator[Outpost]:
    """Where this runs is where operators are; the file may name a place that has no rights."""
    yield Outpost(Stand.OPERATOR, "this machine", ())
    if environment.outside:
        yield Outpost(Stand.INTERNET, "outside", environment.outside.command, address=environment.outside.address)


def nodes(environment: Environment, handles: Iterable[ClusterHandle]) -> Iterator[Outpost]:
    """Every node of every cluster, by ssh, where the file says how.

    Raises:
        ProvisionError: a cluster does not tell its nodes.
    """
    if environment.ssh is None:
        return
    for handle in handles:
        for name, address in node_addresses(handle):
            yield Outpost(Stand.NODE, name, node_command(environment.ssh, address), handle.region, address)
