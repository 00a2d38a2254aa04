"""A second `cockroach init`, which a database that was initialised turns down.

It takes root's certificate, which database pods need not have and should not (SEC-TLS-011). Guides keep a pod for
clients that has it, beside the program.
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
    """Where the program can be run: a container, and the folder where it has certificates."""

    pod: str
    container: str
    folder: str


def clients(pods: Iterable[KubeObject], plan: DatabasePlan) -> Iterator[Shell]:
    """The running containers that have root's certificate, as the planned Secret holds it."""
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


def try_init(cluster: Execs, member: Member, plan: DatabasePlan, shell: Shell) -> InitTrial:
    """Try it on a pod that is known as a live node of the database: one that still waits for an init would take it.

    Args:
        cluster: where commands can be run in pods: that of its region.
        member: the pod that is asked.
        plan: names and ports.
        shell: from where.
    """
    region, pod = member.region, member.pod
    command = [PROGRAM, "init", f"--certs-dir={shell.folder}", f"--host={member.name}:{plan.sql_port}"]
    try:
        done = cluster.exec(plan.namespace(region), shell.pod, command, within=WITHIN, container=shell.container)
    except ProbeError as error:
        return InitTrial(region, pod, None, str(error))
    said = (done.stderr or done.stdout).decode("utf-8", "replace").strip()
    detail = said.splitlines()[0][:LONGEST] if said else f"it ended with {done.exit_code} and said nothing"
    if ALREADY in said:
        return InitTrial(region, pod, True, detail)
    if done.exit_code and NO_CERTIFICATE in said:
        detail = (
            f"pod {shell.pod} has no certificate of root, which is as it should be; a client pod with the Secret "
            f"{plan.client_secret}, as the published manifests have one, would let this be tried"
        )
    return InitTrial(region, pod, False if done.exit_code == 0 else None, detail)
