"""The lab provider: start a lab on this machine for one run, or use a running named lab."""

import shutil
import subprocess
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from meshproof.concurrency import map_concurrently
from meshproof.lab import state
from meshproof.lab.access import ROUTER, LabAccess
from meshproof.lab.access import environment as host_environment
from meshproof.lab.cluster.profiles import Profile, profile_of
from meshproof.lab.cluster.verifier import grant_added_suites
from meshproof.lab.database import standin
from meshproof.lab.database.certificates import database_access
from meshproof.lab.launcher import (
    await_stage,
    database_engine,
    detach,
    ends_with_this_process,
    failure,
    launch,
    select_cni,
)
from meshproof.lab.network import cloud_facts
from meshproof.lab.runtime import speed
from meshproof.lab.runtime.kernel import supports_tcp_md5
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.topology import TOPOLOGIES, LabTopology
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import POSTGRESQL, CloudNetworks, Gap
from meshproof.model.fleet import DEFAULT_REQUEST_TIMEOUT, SCALED_BUDGETS, Capability, ClusterHandle, Fleet, OutageMode
from meshproof.model.plan import Budgets
from meshproof.model.section import keys
from meshproof.model.suggestions import did_you_mean
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.sections.provider import LabSettings
from meshproof.provision.errors import EnvironmentSpecError, ProvisionError
from meshproof.provision.lab_options import IMAGES_VARIABLE, PolicyPeers
from meshproof.provision.outages.guard import Guard, GuardedOutages
from meshproof.provision.progress import NoProgress
lazy from meshproof.lab.kubeadm import rootfs
lazy from meshproof.lab.kubeadm.settings import KubeadmSettings
lazy from meshproof.lab.outages import LabOutages
lazy from meshproof.provision.outages import Outages
lazy from meshproof.provision.progress import Progress


@dataclass(frozen=True)
class LabProvider:
    """The `Provider` for labs on this machine: temporary ones, and those of `meshproof lab up`."""

    name: str = "lab"

    def up(
        self,
        environment: Environment,
        *,
        folder: Path,
        progress: Progress,
        needs: frozenset[Capability] = frozenset(),
    ) -> Fleet:
        """Start a lab in `folder`, or find the named one, and wait for its API servers.

        Raises:
            LabUnavailableError: this machine cannot run labs.
            ProvisionError: the lab failed to start, or the named lab is missing or has other regions.
        """
        settings = _settings(environment)
        lab = (
            self._find_named(settings.name, environment)
            if settings.name
            else self._launch(environment, settings, folder, progress, needs)
        )
        topology = LabAccess(lab).topology
        grant_added_suites(topology.plan, lab.folder.admin_kubeconfig)
        profile = profile_of(topology)
        access = database_access(lab.folder.pki) if topology.database else None
        restarts_cni = topology.cni is not Cni.NATIVE and "cni" in environment.shared_disruption
        return Fleet(
            plan=replace(environment.plan(), budgets=with_scaled_defaults(topology, environment.budgets)),
            provider=self.name,
            clusters=tuple(
                ClusterHandle(
                    region.name,
                    str(environment.kubeconfig_of(region) if settings.name else lab.folder.verifier_kubeconfig),
                    environment.context_of(region),
                    request_timeout(topology, environment),
                )
                for region in environment.regions
            ),
            capabilities=_capabilities(profile, topology, environment),
            stand_ins=(*_stand_ins(lab, profile, topology), *scaling_note(topology, environment.budgets)),
            state_dir=str(lab.folder.path),
            probe_image=environment.probes.image,
            probe_namespace=environment.probes.namespace,
            pod_settings=environment.probes.pod_settings(),
            probes_per_node=environment.probes.per_node,
            full_mesh_limit=environment.probes.full_mesh_limit,
            vantage_points=LabAccess(lab).vantage_points(),
            database=access,
            outage_timer=environment.outage_timer,
            outage_modes=frozenset(OutageMode) - (set() if restarts_cni else {OutageMode.ROUTING}),
        )

    def persist(
        self, environment: Environment, *, progress: Progress, needs: frozenset[Capability] = frozenset()
    ) -> Environment:
        """Start a lab that outlives this process, named after the environment, and return that lab's environment.

        An environment that already refers to a named lab is returned unchanged.

        Raises:
            ProvisionError: the name is in use, or the lab failed to start.
        """
        settings = _settings(environment)
        if settings.name:
            return environment
        folder = state.claim(environment.name)
        try:
            lab = self._launch(environment, settings, folder.path, progress, needs)
        except BaseException:
            state.delete_directory(folder)
            raise
        detach(lab)
        return replace(load_environment(lab.folder.environment), budgets=environment.budgets)

    def wait_ready(self, fleet: Fleet, timeout: timedelta) -> None:
        """Wait until BGP sessions, routes, pods and DNS have converged once.

        The lab's own start-up deadline applies instead of `timeout`, so that it can report what was missing.

        Raises:
            ProvisionError: the lab timed out or exited.
        """
        await_stage(_lab(fleet), Stage.READY, progress=NoProgress())

    def failure(self, fleet: Fleet) -> ProvisionError | None:
        """Return the error if the lab has exited or was taken down."""
        try:
            return failure(_lab(fleet))
        except ProvisionError as error:
            return error

    def down(self, fleet: Fleet) -> None:
        """Stop a temporary lab of this process and keep its logs. Raises `ProvisionError` if it does not exit."""
        lab = state.read_lab(LabFolder(Path(fleet.state_dir or "")))
        if lab is None or not ends_with_this_process(lab):
            return
        state.stop(lab)
        for leftover in lab.folder.path.iterdir():
            if leftover == lab.folder.logs:
                continue
            if leftover.is_dir():
                shutil.rmtree(leftover)
            else:
                leftover.unlink()

    def outages(self, guard: Guard) -> Outages:
        """Return the lab's outage injector. Raises `ProvisionError` if the lab is down."""
        return GuardedOutages(guard, LabOutages(_lab(guard.fleet), guard.fleet).planners)

    def networks(self, fleet: Fleet) -> CloudNetworks:
        """Derive the VPC facts from the current links, routes and rules of the lab's VPC routers."""
        entry = LabAccess(_lab(fleet))
        states, gaps = [], []
        failures = ProvisionError, OSError, ValueError, subprocess.SubprocessError
        regions = [region.name for region in fleet.plan.regions]
        for region, found in map_concurrently(lambda name: _router_state(entry, name), regions, catch=failures):
            if isinstance(found, Exception):
                gaps.append(Gap(region, "VPC, routes and security groups", f"VPC router: {found}"))
            else:
                states.append(found)
        facts = cloud_facts.networks(entry.topology.cloud, states)
        return replace(facts, gaps=(*gaps, *facts.gaps))

    @staticmethod
    def _find_named(name: str, environment: Environment) -> state.Lab:
        lab = state.find_lab(name)
        planned = environment.plan().regions
        actual = LabAccess(lab).topology.plan.regions
        if {region.name for region in planned} != {region.name for region in actual}:
            raise ProvisionError(
                "the named lab has other regions",
                where=name,
                expected=", ".join(region.name for region in planned),
                observed=", ".join(region.name for region in actual),
                remedy=f"use {lab.folder.environment}, which was written for this lab",
            )
        await_stage(lab, Stage.API, progress=NoProgress())
        return lab

    @staticmethod
    def _launch(
        environment: Environment,
        settings: LabSettings,
        folder: Path,
        progress: Progress,
        needs: frozenset[Capability],
    ) -> state.Lab:
        topology = _topology(environment, settings, database=Capability.DATABASE in needs)
        lab = launch(topology, LabFolder(folder), progress=progress)
        try:
            await_stage(lab, Stage.API, progress=progress)
        except BaseException:
            state.stop(lab)
            raise
        return lab


_NO_TCP_MD5 = (("BGP passwords", "configured but not enforced: this kernel lacks TCP MD5 signatures"),)


def _stand_ins(lab: state.Lab, profile: Profile, topology: LabTopology) -> tuple[tuple[str, str], ...]:
    root = Path(KubeadmSettings.read(lab.folder).rootfs)
    containerd = rootfs.debian_version(root, "containerd")
    postgresql = rootfs.debian_version(root, f"postgresql-{standin.POSTGRESQL}")
    database = ("database", f"PostgreSQL {postgresql} with Patroni and etcd in place of CockroachDB")
    relayed = topology.encapsulation is Encapsulation.IPIP and not Path("/sys/module/ipip").exists()
    return (
        ("cloud", "VPC routers in network namespaces"),
        ("nodes", f"namespaces, with kubeadm {rootfs.KUBERNETES}, containerd {containerd}, CoreDNS {rootfs.COREDNS}"),
        *([("encapsulation", "IP-in-IP through a TUN relay: this kernel lacks the ipip module")] if relayed else []),
        *profile.stand_ins,
        *(_NO_TCP_MD5 if Capability.BGP in profile.capabilities and not supports_tcp_md5() else ()),
        *([database] if topology.database and topology.engine == POSTGRESQL else []),
    )


def request_timeout(topology: LabTopology, environment: Environment) -> timedelta:
    """Return `probes.request_timeout`. The default grows on a slow host, whose cores the API servers share."""
    timeout = environment.probes.request_timeout
    return timeout * topology.slowdown if timeout == DEFAULT_REQUEST_TIMEOUT else timeout


def scaling_note(topology: LabTopology, budgets: Budgets) -> tuple[tuple[str, str], ...]:
    """Return one (title, text) pair for `Fleet.stand_ins` naming the budgets scaled for a slow host; () if none is."""
    names = _scaled_keys(topology, budgets)
    text = f"scaled for a host that is {topology.slowdown:g} times slower: {', '.join(names)}"
    return ((SCALED_BUDGETS, text),) if names else ()


def with_scaled_defaults(topology: LabTopology, budgets: Budgets) -> Budgets:
    """Return the budgets, with the defaults that the lab scaled for a slow host marked as not declared.

    The set of declared budgets, which can fail the gate, is then the same whatever the host's speed.
    """
    unscaled = replace(topology, slowdown=1.0).budgets
    if budgets == topology.budgets:  # scaling can turn a limit of the lab into the default value
        lost = tuple(key for key in keys(Budgets) if unscaled.declares(key) and not budgets.declares(key))
        budgets = replace(budgets, written_defaults=lost)
    defaults = tuple(key for key in _scaled_keys(topology, budgets) if not unscaled.declares(key))
    return replace(budgets, scaled_defaults=defaults)


def _scaled_keys(topology: LabTopology, budgets: Budgets) -> list[str]:
    scaled, unscaled = topology.budgets, replace(topology, slowdown=1.0).budgets
    return [key for key in keys(Budgets) if getattr(budgets, key) == getattr(scaled, key) != getattr(unscaled, key)]


def _capabilities(profile: Profile, topology: LabTopology, environment: Environment) -> frozenset[Capability]:
    conditions = {
        Capability.FEDERATION: topology.policy_peers is not PolicyPeers.NETWORK_SETS,
        Capability.DATABASE_PODS: environment.database,
        Capability.DATABASE: environment.database and topology.database,
        Capability.POLICY: environment.protects_database,
        Capability.DNS_DISRUPTION: "dns" in environment.shared_disruption,
        Capability.CNI_DISRUPTION: "cni" in environment.shared_disruption,
        Capability.NODE_DISRUPTION: "nodes" in environment.shared_disruption,
    }
    return frozenset(
        capability for capability in profile.capabilities | {Capability.DATABASE} if conditions.get(capability, True)
    )


def _settings(environment: Environment) -> LabSettings:
    if environment.provider.kind != "lab":
        raise ProvisionError("this is not the environment of a lab", where=environment.name)
    return environment.provider


def _topology(environment: Environment, settings: LabSettings, *, database: bool) -> LabTopology:
    """Build the topology, or raise `ProvisionError` if it would differ from the plan."""
    if environment.profile not in TOPOLOGIES:
        raise ProvisionError(
            f"no lab profile {environment.profile!r}{did_you_mean(environment.profile, TOPOLOGIES)}",
            where=f"{environment.name}: profile",
            expected=f"one of {', '.join(TOPOLOGIES)}",
        )
    try:
        topology = TOPOLOGIES[environment.profile](
            environment.name,
            regions=len(environment.regions),
            nodes=environment.regions[0].node_count,
            pods=settings.pods,
            database=settings.database or (database and environment.database is not None),
            engine=environment.database.engine if environment.database else POSTGRESQL,
            policy_peers=settings.policy_peers,
        )
    except ValueError as error:
        raise ProvisionError(str(error), where=environment.name) from None
    if topology.plan.regions != environment.plan().regions:
        raise ProvisionError(
            "the regions do not match the lab's layout, which is derived from the region and node counts",
            where=environment.name,
            remedy="start from the environment.yaml that "
            f"`meshproof lab up lab:{environment.profile} --name NAME` writes",
        )
    if topology.real_database and database_engine(topology.profile) != topology.engine:
        raise ProvisionError(
            "this lab has no CockroachDB images",
            where=f"{environment.name}: database.engine",
            remedy=f'set ${IMAGES_VARIABLE} (see "Use the lab" in the manual), or use the engine {POSTGRESQL}',
        )
    return _on_this_host(topology)


def _on_this_host(topology: LabTopology) -> LabTopology:
    return replace(select_cni(topology), slowdown=speed.host_slowdown())


def _lab(fleet: Fleet) -> state.Lab:
    lab = state.read_lab(LabFolder(Path(fleet.state_dir or "")))
    if lab is None:
        raise ProvisionError(
            "the lab has been taken down", where=fleet.plan.name, observed=f"nothing in {fleet.state_dir}"
        )
    return lab


def _router_state(entry: LabAccess, region: str) -> cloud_facts.RouterState:
    argv = entry.command(f"{region}/{ROUTER}", cloud_facts.COMMAND)
    result = subprocess.run(argv, capture_output=True, text=True, check=True, env=host_environment(), timeout=10)
    return cloud_facts.read_state(region, result.stdout)


def lab_environment(
    profile: str,
    *,
    name: str = "lab",
    regions: int = 3,
    nodes: int | None = None,
    pods: int = 1,
) -> Environment:
    """Return the environment of a lab that has not been started, with the budgets for this host.

    `nodes` is per region and includes the control plane; None selects the profile's default. `pods` is the number of
    sample workload pods per node.

    Raises:
        EnvironmentSpecError: a count is out of range.
    """
    try:
        size: dict[str, Any] = {"nodes": nodes} if nodes is not None else {}
        topology = TOPOLOGIES[profile](name, regions=regions, pods=pods, engine=database_engine(profile), **size)
    except ValueError as error:
        raise EnvironmentSpecError(str(error), where=f"lab:{profile}") from None
    return Environment.from_plan(_on_this_host(topology).plan, provider=LabSettings(kind="lab", pods=pods))
