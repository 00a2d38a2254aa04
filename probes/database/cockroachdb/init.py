"""Repeat `cockroach init`, which an initialised cluster must reject (DB-FORM-005).

The command needs the root client certificate. Database pods should not mount it (SEC-TLS-011), but the client pod of
the published manifests does.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from meshproof.analysis.formation.members import PlannedMember
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import (
    volume_secrets,
)
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import InitAttempt
from meshproof.model.plan import DatabasePlan

PROGRAM = "/cockroach/cockroach"
ALREADY_INITIALIZED = "already been initialized"
NO_CERTIFICATE = "client cert"
MAX_DETAIL_LENGTH = 200


@dataclass(frozen=True)
class ClientContainer:
    """A container in which to run `cockroach`, and its certificate directory."""

    pod: str
    container: str
    certs_dir: str


def find_client_containers(pods: Iterable[KubeObject], plan: DatabasePlan) -> Iterator[ClientContainer]:
    """Yield the running containers that mount the root client Secret."""
    for pod in pods:
        if pod.get("status", {}).get("phase") != "Running" or pod["metadata"].get("deletionTimestamp"):
            continue
        volumes = {
            volume["name"]
            for volume in pod["spec"].get("volumes") or []
            if plan.client_secret in volume_secrets(volume)
        }
        for container in pod["spec"]["containers"]:
            for mount in container.get("volumeMounts") or []:
                if mount["name"] in volumes:
                    yield ClientContainer(pod["metadata"]["name"], container["name"], mount["mountPath"])


def try_init(
    cluster: Cluster,
    member: PlannedMember,
    plan: DatabasePlan,
    container: ClientContainer,
    cluster_name: str = "",
) -> InitAttempt:
    """Run `cockroach init` in `container` against `member`.

    The member must be a live node: an uninitialised pod would accept the command and form a second cluster.
    """
    region, pod = member.region, member.pod
    command = [PROGRAM, "init", f"--certs-dir={container.certs_dir}", f"--host={member.name}:{plan.rpc_port}"]
    command += [f"--cluster-name={cluster_name}"] if cluster_name else []
    try:
        result = cluster.exec(
            plan.namespace(region), container.pod, command, container=container.container, read_only=False
        )
    except ProbeError as error:
        return InitAttempt(region, pod, None, str(error))
    output = (result.stderr or result.stdout).decode("utf-8", "replace").strip()
    detail = output.splitlines()[0][:MAX_DETAIL_LENGTH] if output else f"exit code {result.exit_code}, no output"
    if ALREADY_INITIALIZED in output:
        return InitAttempt(region, pod, True, detail)
    if result.exit_code and NO_CERTIFICATE in output:
        detail = (
            f"pod {container.pod} has no root client certificate; this check needs a running client pod "
            f"that mounts the Secret {plan.client_secret}"
        )
        return InitAttempt(region, pod, None, detail, lacks_client=True)
    return InitAttempt(region, pod, False if result.exit_code == 0 else None, detail)
