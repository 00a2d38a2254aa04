"""Repeat `cockroach init`, which an initialised cluster must reject (DB-FORM-005).

The command needs the root client certificate. Database pods should not mount it (SEC-TLS-011), but the client pod of
the published manifests does.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import timedelta

from analysis.core.plan import DatabasePlan
from analysis.facts import InitTrial
from analysis.formation.members import Member
from kube.cluster import KubeObject
from kube.errors import ProbeError
from probes.runtime.agent_client import Execs

WITHIN = timedelta(seconds=30)
PROGRAM = "/cockroach/cockroach"
ALREADY = "already been initialized"
NO_CERTIFICATE = "client cert"
LONGEST = 200


@dataclass(frozen=True)
class Shell:
    """A container in which to run `cockroach`, and its certificate directory."""

    pod: str
    container: str
    folder: str


def clients(pods: Iterable[KubeObject], plan: DatabasePlan) -> Iterator[Shell]:
    """Yield the running containers that mount the root client Secret."""
    for pod in pods:
        if pod.get("status", {}).get("phase") != "Running" or pod["metadata"].get("deletionTimestamp"):
            continue
        volumes = {
            volume["name"]
            for volume in pod["spec"].get("volumes") or []
            if (volume.get("secret") or {}).get("secretName") == plan.client_secret
        }
        for container in pod["spec"]["containers"]:
            for mount in container.get("volumeMounts") or []:
                if mount["name"] in volumes:
                    yield Shell(pod["metadata"]["name"], container["name"], mount["mountPath"])


def try_init(cluster: Execs, member: Member, plan: DatabasePlan, container: Shell) -> InitTrial:
    """Run `cockroach init` in `container` against `member`.

    The member must be a live node: an uninitialised pod would accept the command and form a second cluster.
    """
    region, pod = member.region, member.pod
    command = [PROGRAM, "init", f"--certs-dir={container.folder}", f"--host={member.name}:{plan.sql_port}"]
    try:
        result = cluster.exec(
            plan.namespace(region), container.pod, command, within=WITHIN, container=container.container
        )
    except ProbeError as error:
        return InitTrial(region, pod, None, str(error))
    output = (result.stderr or result.stdout).decode("utf-8", "replace").strip()
    detail = output.splitlines()[0][:LONGEST] if output else f"exit code {result.exit_code}, no output"
    if ALREADY in output:
        return InitTrial(region, pod, True, detail)
    if result.exit_code and NO_CERTIFICATE in output:
        detail = (
            f"pod {container.pod} has no root client certificate; this check needs a running client pod "
            f"that mounts the Secret {plan.client_secret}"
        )
    return InitTrial(region, pod, False if result.exit_code == 0 else None, detail)
