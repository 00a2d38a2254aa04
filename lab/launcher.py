"""Launch a lab from the host: write its configuration, start its container and wait for its start-up stages.

The API servers' listening sockets are created here and inherited. A socket stays in the network namespace in which it
was created, so the host can reach servers that run inside the lab.
"""

from __future__ import annotations

import json
import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path
from typing import TYPE_CHECKING, Any

from analysis.core.plan import Cni
from analysis.facts import COCKROACHDB, POSTGRESQL
from lab.boot import seed
from lab.boot.container import DETACH, ContainerConfig
from lab.cluster.profiles import profile_of
from lab.database import certificates as database_certificates
from lab.kube.objects import KubeObject
from lab.kube.pki import ClusterPki, KubeContext, create_cluster_pki, write_kubeconfig
from lab.kube.real.assets import KubeAssets
from lab.kubeadm.settings import InstallStage, KubeadmSettings
from lab.runtime import cgroups
from lab.runtime.agents_config import AgentsConfig, ClusterAccess
from lab.runtime.host import (
    USER_NAMESPACE_OPTION,
    cockroach_program,
    coredns_program,
    coredns_version,
    etcd_program,
    search_path,
    unshare_command,
    unshare_options,
)
from lab.runtime.identities import ADMIN, VERIFIER, ApiIdentity
from lab.runtime.paths import RUNTIME_DIR, LabFolder
from lab.runtime.stages import Stage, milestones
from lab.state import Lab, LabState, write_state
from lab.topology import API_SERVER_PORT, SIMULATED, LabRegion, LabTopology, with_real_cni
from provision.errors import ProvisionError
from provision.files import write_secret
from provision.lab_options import COREDNS_VARIABLE, KUBEADM_OPERATOR
from provision.process import Process

if TYPE_CHECKING:
    from provision.progress import Progress

START_TIMEOUT = timedelta(minutes=15)
"""Longer than the lab's internal timeouts, which produce more specific errors."""

_LOOPBACK = "127.0.0.1"
_POLL_INTERVAL_MS = 20
_BACKLOG = 256
_PROJECT = Path(__file__).parents[1]
_STAGE_MESSAGES = {
    Stage.FABRIC: "network is up, waiting for the API servers",
    Stage.API: "API servers are up, waiting for the mesh, pods and DNS",
}

_children: dict[int, tuple[subprocess.Popen[bytes], int | None]] = {}
"""Labs launched by this process, by PID, with the write end of the launcher pipe (None once detached)."""


@dataclass(frozen=True)
class _Listener:
    """A region's API server socket on the host's loopback."""

    region: LabRegion
    socket: socket.socket

    @property
    def url(self) -> str:
        return f"https://{_LOOPBACK}:{self.socket.getsockname()[1]}"


def launch(
    topology: LabTopology,
    folder: LabFolder,
    *,
    progress: Progress,
    kube_assets: KubeAssets | None = None,
    until: InstallStage = InstallStage.WORKLOADS,
) -> Lab:
    """Start a lab without waiting for it (see `await_stage`). It stops with this process unless detached.

    Args:
        topology: the lab to build.
        folder: an existing directory, typically from `state.claim`.
        progress: receives progress messages.
        kube_assets: a real kube-apiserver and etcd to use instead of the simulated API server.
        until: the last installation stage of a kubeadm lab.

    Raises:
        LabUnavailableError: this host cannot run labs.
        ProvisionError: the container could not be started.
    """
    launched_at = time.monotonic()
    settings = _node_settings(len(topology.nodes), until, progress) if topology.real_nodes else None
    options = unshare_options(privileged=topology.real_nodes)
    if topology.cni is Cni.CILIUM_CLUSTERMESH and not topology.real_nodes:
        etcd_program()  # fail now instead of waiting for a pod that never becomes ready
    progress.stage("certificates and configuration")
    _check_not_under_run(folder)
    folder.logs.mkdir(mode=0o700, exist_ok=True)
    folder.stages.unlink(missing_ok=True)
    folder.spec.write_text(json.dumps(topology.to_spec()) + "\n")
    listeners = tuple(_Listener(region, _listen()) for region in topology.regions)
    extra_fds: list[int] = []
    try:
        pki = {region.name: _create_pki(folder, topology, region) for region in topology.regions}
        if settings:
            groups, reaper = cgroups.create(len(topology.nodes))
            extra_fds.append(reaper)
            settings = replace(settings, cgroups=list(map(str, groups)))
            settings.write(folder)
            _write_secrets(folder, topology, pki)
        else:
            _write_apiserver_config(folder, topology, pki, listeners, kube_assets)
        _write_agents_config(folder, topology, pki)
        _write_kubeconfig(folder.admin_kubeconfig, pki, listeners, ADMIN)
        _write_kubeconfig(folder.verifier_kubeconfig, pki, listeners, VERIFIER)
        progress.stage("networks")
        module = "lab.kubeadm.container" if settings else "lab.boot.container"
        process = _start_container(module, options, folder, listeners, launched_at, extra_fds)
        api = {listener.region.name: listener.url for listener in listeners}
    finally:
        for listener in listeners:
            listener.socket.close()
        for descriptor in extra_fds:
            os.close(descriptor)
    state = LabState(
        name=topology.name,
        profile=topology.profile,
        process=process,
        user_namespace=USER_NAMESPACE_OPTION in options,
        created=datetime.now(UTC).isoformat(timespec="seconds"),
        api=api,
        api_server=kube_assets.summary if kube_assets else "",
        coredns=coredns_version() or "",
        cgroups=settings.cgroups if settings else (),
    )
    write_state(folder, state)
    _write_environment(folder, topology)
    return Lab(folder, state)


def await_stage(lab: Lab, stage: Stage, *, timeout: timedelta = START_TIMEOUT, progress: Progress) -> None:
    """Wait until the lab reaches a stage. Raises ProvisionError if it exits first or the timeout expires."""
    deadline = time.monotonic() + timeout.total_seconds()
    reported = 0
    try:
        pidfd = os.pidfd_open(lab.state.process.pid)
    except ProcessLookupError:
        raise _exit_error(lab) from None
    try:
        poller = select.poll()
        poller.register(pidfd, select.POLLIN)
        while True:
            exited = bool(poller.poll(_POLL_INTERVAL_MS))
            reached = milestones(lab.folder.stages)
            for milestone in reached[reported:]:
                if milestone.stage in _STAGE_MESSAGES:
                    progress.stage(_STAGE_MESSAGES[milestone.stage])
            reported = len(reached)
            if any(milestone.stage is stage for milestone in reached):
                return
            if exited:
                raise _exit_error(lab)
            if time.monotonic() > deadline:
                raise ProvisionError(
                    f"the lab did not reach stage {stage.value} within {timeout.total_seconds():.0f} s",
                    where=lab.state.name,
                    observed=f"state: {lab.stage}",
                    remedy=f"check the logs in {lab.folder.logs}",
                )
    finally:
        os.close(pidfd)


def detach(lab: Lab) -> None:
    """Keep a lab that this process launched running after the process exits."""
    process, pipe = _children[lab.state.process.pid]
    if pipe is not None:
        os.write(pipe, DETACH)
        os.close(pipe)
        _children[lab.state.process.pid] = process, None


def ends_with_this_process(lab: Lab) -> bool:
    """Return whether this process launched the lab and has not detached it."""
    _, pipe = _children.get(lab.state.process.pid, (None, None))
    return pipe is not None


def _exit_error(lab: Lab) -> ProvisionError:
    reached = milestones(lab.folder.stages)
    log = lab.folder.logs / "container.log"
    last_error = reached[-1].error if reached else ""
    return ProvisionError(
        "the lab exited",
        where=lab.state.name,
        observed=last_error or (log.read_text(errors="replace").strip() if log.exists() else "") or "no output",
        remedy=f"check the logs in {lab.folder.logs}",
    )


def _check_not_under_run(folder: LabFolder) -> None:
    """Reject a directory under /run, which the container's private /run would hide."""
    if folder.path.resolve().is_relative_to("/run"):
        raise ProvisionError(
            "a lab's files cannot be in /run",
            where=str(folder.path),
            remedy="set MESHPROOF_HOME to a folder on a disk",
        )


def _listen() -> socket.socket:
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    listener.bind((_LOOPBACK, 0))
    listener.listen(_BACKLOG)
    return listener


def _node_settings(nodes: int, until: InstallStage, progress: Progress) -> KubeadmSettings:
    from lab.kubeadm import images, rootfs  # lazy: other profiles do not need these slow imports

    directory = images.user_directory()
    images.list_images(directory)
    root = rootfs.ensure(progress)
    cgroups.check_inotify_limit(nodes)
    return KubeadmSettings(str(root), str(directory or ""), [], until)


def _write_secrets(folder: LabFolder, topology: LabTopology, pki: Mapping[str, ClusterPki]) -> None:
    for region, secrets in _create_secrets(folder, topology, pki).items():
        write_secret(folder.seed(region), json.dumps(secrets).encode())


def _create_secrets(
    folder: LabFolder, topology: LabTopology, pki: Mapping[str, ClusterPki]
) -> dict[str, list[KubeObject]]:
    """Return the credentials of the simulated CNI and of the database, by region. Add-ons create their own."""
    credentials = profile_of(topology).credentials.create(folder.pki, topology, pki) if topology.simulated_cni else {}
    certificates = database_certificates.create(folder.pki, topology) if topology.database else {}
    return {each.name: [*credentials.get(each.name, ()), *certificates.get(each.name, ())] for each in topology.regions}


def _create_pki(folder: LabFolder, topology: LabTopology, region: LabRegion) -> ClusterPki:
    addresses: dict[str, IPv4Address] = {node.name: node.address for node in region.nodes}
    return create_cluster_pki(
        folder.pki,
        region.name,
        addresses,
        [region.plan.service_cidr[1], *(node.address for node in region.nodes if node.is_control_plane)],
        keep_ca_key=topology.real_nodes,
    )


def _write_apiserver_config(
    folder: LabFolder,
    topology: LabTopology,
    pki: Mapping[str, ClusterPki],
    listeners: tuple[_Listener, ...],
    kube_assets: KubeAssets | None,
) -> None:
    clusters = []
    secrets = _create_secrets(folder, topology, pki)
    for listener in listeners:
        region, cluster = listener.region, pki[listener.region.name]
        objects = folder.seed(region.name)
        write_secret(objects, json.dumps(seed.objects(topology, region, secrets[region.name])).encode())
        clusters.append(
            {
                "region": region.name,
                "fd": listener.socket.fileno(),
                "port": API_SERVER_PORT + region.index,
                "certificate": str(cluster.api_server.certificate),
                "key": str(cluster.api_server.key),
                "ca": str(cluster.ca),
                "tokens": str(cluster.tokens_file),
                "kubelet_client_certificate": str(cluster.kubelet_client.certificate),
                "kubelet_client_key": str(cluster.kubelet_client.key),
                "seed": str(objects),
                "service_cidr": str(region.plan.service_cidr),
                "nodes": [
                    {"netns": node.netns, "address": str(node.address), "port": API_SERVER_PORT}
                    for node in region.nodes
                    if node.is_control_plane
                ],
            }
        )
    config: dict[str, Any] = {"clusters": clusters}
    if kube_assets:
        config |= {
            "assets": str(kube_assets.folder),
            "folder": str(RUNTIME_DIR / "kubernetes"),
            "logs": str(folder.logs),
        }
    folder.apiserver.write_text(json.dumps(config, indent=2) + "\n")


def _write_agents_config(folder: LabFolder, topology: LabTopology, pki: Mapping[str, ClusterPki]) -> None:
    config = AgentsConfig(
        topology=topology,
        clusters=tuple(
            ClusterAccess(
                region=region.name,
                server=f"https://{_LOOPBACK}:{API_SERVER_PORT + region.index}",
                ca=pki[region.name].ca,
                tokens=pki[region.name].tokens_file,
                kubelet_certificate=pki[region.name].kubelets.certificate,
                kubelet_key=pki[region.name].kubelets.key,
            )
            for region in topology.regions
        ),
    )
    folder.agents.write_text(json.dumps(config.to_json(), indent=2) + "\n")


def _write_kubeconfig(
    file: Path, pki: Mapping[str, ClusterPki], listeners: tuple[_Listener, ...], identity: ApiIdentity
) -> None:
    write_kubeconfig(
        file,
        [
            KubeContext(region, listener.url, pki[region].ca, pki[region].token(identity))
            for listener in listeners
            for region in (listener.region.name,)
        ],
    )


def _write_environment(folder: LabFolder, topology: LabTopology) -> None:
    from provision.environment.model import Environment  # pydantic: imported while the container starts
    from provision.environment.sections.provider import LabSettings

    environment = Environment.from_plan(
        topology.plan,
        provider=LabSettings(
            kind="lab",
            name=topology.name,
            pods=topology.pods_per_node,
            timers=topology.timers,
            database=topology.database,
            policy_peers=topology.policy_peers,
        ),
        kubeconfig=folder.verifier_kubeconfig,
    )
    folder.environment.write_text(environment.to_yaml())


def _start_container(
    module: str,
    options: tuple[str, ...],
    folder: LabFolder,
    listeners: tuple[_Listener, ...],
    launched_at: float,
    extra_fds: list[int],
) -> Process:
    """Run the module as PID 1, which keeps `extra_fds` open until it exits."""
    reader, writer = os.pipe()
    inherited = tuple(listener.socket.fileno() for listener in listeners)
    config = ContainerConfig(folder.path, launched_at, reader, inherited)
    with (folder.logs / "container.log").open("ab") as log, unshare_command(options) as (isolate, userns_fds):
        process = subprocess.Popen(
            [*isolate, sys.executable, "-m", module, config.to_json()],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            pass_fds=(reader, *inherited, *userns_fds, *extra_fds),
            cwd="/",
            env=_container_environment(),
            start_new_session=True,
            umask=0o022,  # non-root pods must be able to read the lab's files
        )
    os.close(reader)
    _children[process.pid] = (process, writer)
    return Process.of(process.pid)


def _container_environment() -> dict[str, str]:
    """Return this process's environment without PYTHON* settings, and with the project first on PYTHONPATH."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    modules = filter(None, (str(_PROJECT), os.environ.get("PYTHONPATH")))
    coredns = coredns_program()
    return {
        **inherited,
        **({COREDNS_VARIABLE: str(coredns)} if coredns else {}),
        "PATH": search_path(),
        "PYTHONPATH": os.pathsep.join(modules),
        "PYTHONSAFEPATH": "1",
        # Every TLS context in the lab has an explicit CA. This saves the 35 ms that aiohttp spends loading public CAs.
        "SSL_CERT_FILE": os.devnull,
        "SSL_CERT_DIR": os.devnull,
    }


def database_engine(profile: str = "") -> str:
    """Return COCKROACHDB if its binary or image is available, else POSTGRESQL.

    Raises:
        ProvisionError: the program is unusable, or the user's image directory has only some of its parts.
    """
    if profile == KUBEADM_OPERATOR:
        return POSTGRESQL
    if not profile or profile in SIMULATED:
        return COCKROACHDB if cockroach_program() else POSTGRESQL
    from lab.kubeadm import addons

    return COCKROACHDB if addons.is_provided(addons.COCKROACHDB) else POSTGRESQL


def select_cni(topology: LabTopology) -> LabTopology:
    """Return the topology with the real CNI if the user's image directory has it. Raises as `database_engine`."""
    if not (topology.real_nodes and topology.simulated_cni):
        return topology
    from lab.kubeadm import addons

    return with_real_cni(topology) if addons.is_provided(addons.CNIS[topology.cni]) else topology
