"""Launch a lab from the host: write its configuration, start its container and wait for its start-up stages.

The API servers' listening sockets are created here and inherited. A socket stays in the network namespace in which it
was created, so the host can reach servers that run inside the lab.
"""

import json
import os
import select
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

from meshproof.lab.database import certificates as database_certificates
from meshproof.lab.kube.pki import create_cluster_pki, write_kubeconfig
from meshproof.lab.kubeadm.settings import InstallStage, KubeadmSettings
from meshproof.lab.runtime import cgroups
from meshproof.lab.runtime.host import NAMESPACES, check_host, search_path
from meshproof.lab.runtime.identities import ADMIN, VERIFIER
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.runtime.pidfd import pidfd_open
from meshproof.lab.runtime.stages import Stage, milestones
from meshproof.lab.runtime.supervisor import DETACH, ContainerConfig
from meshproof.lab.state import DEAD, Lab, LabState, write_state
from meshproof.lab.topology import LabTopology, with_real_cni
from meshproof.model.cni import Cni
from meshproof.model.facts import COCKROACHDB, POSTGRESQL
from meshproof.paths import IMPORT_ROOT
from meshproof.provision.errors import ProvisionError
from meshproof.provision.files import write_secret
from meshproof.provision.lab_options import KUBEADM_OPERATOR
from meshproof.provision.process import Process
lazy from meshproof.lab.calico.credentials import create
lazy from meshproof.lab.cilium.pki import create_secrets
lazy from meshproof.lab.kubeadm import addons, images, rootfs
lazy from meshproof.provision.environment.model import Environment
lazy from meshproof.provision.environment.sections.provider import LabSettings
lazy from meshproof.provision.progress import Progress

START_TIMEOUT = timedelta(minutes=15)
"""How long a lab may take to start. It exceeds the internal timeouts, which produce more specific errors."""

_LOOPBACK = "127.0.0.1"
_POLL_INTERVAL_MS = 20
_BACKLOG = 256
_STAGE_MESSAGES = {
    Stage.FABRIC: "booting the nodes, then kubeadm init and join",
    Stage.API: "Kubernetes is up, waiting for the mesh, pods and DNS",
}

_children: dict[int, tuple[subprocess.Popen[bytes], int | None]] = {}
"""Labs launched by this process, by PID, with the write end of the launcher pipe (None once detached)."""


def launch(
    topology: LabTopology,
    folder: LabFolder,
    *,
    progress: Progress,
    until: InstallStage = InstallStage.WORKLOADS,
) -> Lab:
    """Start a lab without waiting for it (see `await_stage`). It stops with this process unless detached.

    Args:
        topology: the lab to build.
        folder: an existing directory, typically from `state.claim`.
        progress: receives progress messages.
        until: the last installation stage.

    Raises:
        LabUnavailableError: this host cannot run labs.
        ProvisionError: the container could not be started.
    """
    check_host()
    directory = images.user_directory()
    images.list_images(directory)
    root = rootfs.ensure(progress)
    launched_at = time.monotonic()
    progress.stage("certificates and configuration")
    _check_not_under_run(folder)
    folder.logs.mkdir(mode=0o700, exist_ok=True)
    folder.stages.unlink(missing_ok=True)
    folder.spec.write_text(json.dumps(topology.to_spec()) + "\n")
    _write_credentials(folder, topology)
    with ExitStack() as descriptors:
        listeners = {region.name: descriptors.enter_context(_listen()) for region in topology.regions}
        api = {region: f"https://{_LOOPBACK}:{listener.getsockname()[1]}" for region, listener in listeners.items()}
        write_kubeconfig(folder.admin_kubeconfig, folder.pki, api, ADMIN)
        write_kubeconfig(folder.verifier_kubeconfig, folder.pki, api, VERIFIER)
        groups, reaper = cgroups.create(len(topology.nodes))
        descriptors.callback(os.close, reaper)
        settings = KubeadmSettings(str(root), str(directory or ""), list(map(str, groups)), until)
        settings.write(folder)
        progress.stage("networks")
        process = _start_container(
            folder, tuple(listener.fileno() for listener in listeners.values()), launched_at, reaper
        )
    state = LabState(
        name=topology.name,
        profile=topology.profile,
        process=process,
        created=datetime.now(UTC).isoformat(timespec="seconds"),
        api=api,
        cgroups=settings.cgroups,
    )
    write_state(folder, state)
    _write_environment(folder, topology)
    return Lab(folder, state)


def await_stage(lab: Lab, stage: Stage, *, progress: Progress) -> None:
    """Wait until the lab reaches a stage. Raises ProvisionError if it exits first or the timeout expires."""
    reported = 0
    try:
        pidfd = pidfd_open(lab.state.process.pid)
    except ProcessLookupError:
        raise _exit_error(lab) from None
    try:
        timeout = START_TIMEOUT * lab.folder.topology().slowdown
        deadline = time.monotonic() + timeout.total_seconds()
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


def failure(lab: Lab) -> ProvisionError | None:
    """Return why the lab has exited, or None while it runs."""
    return _exit_error(lab) if lab.stage in (Stage.FAILED.value, DEAD) else None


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
    """Raise ProvisionError if the lab's directory is under /run, which the container's private /run would hide."""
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


def _write_credentials(folder: LabFolder, topology: LabTopology) -> None:
    """Create the clusters' CAs and tokens, and the Secrets of the stand-ins.

    A real CNI or database gets its Secrets when it is installed as an add-on.
    """
    pki = {region.name: create_cluster_pki(folder.pki, region.name) for region in topology.regions}
    credentials = {}
    if topology.simulated_cni and topology.cni is Cni.CALICO_BGP:
        credentials = create(topology, pki)
    elif topology.simulated_cni:
        credentials = create_secrets(folder.pki, topology)
    certificates = database_certificates.create(folder.pki, topology) if topology.database else {}
    for region in pki:
        secrets = [*credentials.get(region, ()), *certificates.get(region, ())]
        write_secret(folder.seed(region), json.dumps(secrets).encode())


def _write_environment(folder: LabFolder, topology: LabTopology) -> None:
    environment = Environment.from_plan(
        topology.plan,
        provider=LabSettings(
            kind="lab",
            name=topology.name,
            pods=topology.pods_per_node,
            database=topology.database,
            policy_peers=topology.policy_peers,
        ),
        kubeconfig=folder.verifier_kubeconfig,
        tier="secrets",  # applies if the file is used to attach to the lab
    )
    folder.environment.write_text(environment.to_yaml())


def _start_container(folder: LabFolder, listeners: tuple[int, ...], launched_at: float, reaper: int) -> Process:
    """Start and return the lab's PID 1, which keeps the file descriptor `reaper` open until it exits."""
    reader, writer = os.pipe()
    config = ContainerConfig(folder.path, launched_at, reader, listeners)
    with (folder.logs / "container.log").open("ab") as log:
        process = subprocess.Popen(
            ["unshare", *NAMESPACES, sys.executable, "-m", "meshproof.lab.kubeadm.container", config.to_json()],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            pass_fds=(reader, *listeners, reaper),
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
    modules = filter(None, (str(IMPORT_ROOT), os.environ.get("PYTHONPATH")))
    return {
        **inherited,
        "PATH": search_path(),
        "PYTHONPATH": os.pathsep.join(modules),
        "PYTHONSAFEPATH": "1",
        # Every TLS context in the lab has an explicit CA. This saves the 35 ms that aiohttp spends loading public CAs.
        "SSL_CERT_FILE": os.devnull,
        "SSL_CERT_DIR": os.devnull,
    }


def database_engine(profile: str) -> str:
    """Return COCKROACHDB if the user's image directory has CockroachDB's chart and images, else POSTGRESQL.

    This is the lab's database engine. The profile `KUBEADM_OPERATOR` always uses POSTGRESQL.

    Raises:
        ProvisionError: the directory has only some of CockroachDB's chart and images.
    """
    if profile == KUBEADM_OPERATOR:
        return POSTGRESQL

    return COCKROACHDB if addons.is_provided(addons.COCKROACHDB) else POSTGRESQL


def select_cni(topology: LabTopology) -> LabTopology:
    """Return the topology, switched to the real CNI if the user's image directory has that CNI's chart and images.

    Raises ProvisionError if the directory has only some of them.
    """
    if not topology.simulated_cni:
        return topology

    return with_real_cni(topology) if addons.is_provided(addons.CNIS[topology.cni]) else topology
