"""Run a user-supplied CockroachDB binary in lab pods, as the vendor's manifests do."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Any

from analysis.core.plan import DatabasePlan
from lab.cluster.manifests import TOLERATE_ALL, pod
from lab.kube.objects import KubeObject
from lab.runtime.host import cockroach_program

IMAGE_NAME = "cockroachdb/cockroach"
IMAGE = f"{IMAGE_NAME}:lab"

_PROGRAM = PurePosixPath("/cockroach/cockroach")
_CACHE, _SQL_MEMORY = "64MiB", "64MiB"
_CLIENT_CERTIFICATES = "/cockroach-certs"
_INITIALISED = "already been initialized"


def files() -> dict[str, Path]:
    """Return the image's files as {container path: host path}."""
    program = cockroach_program()
    return {str(_PROGRAM): program} if program else {}


def command(plan: DatabasePlan, region: str, zone: str, regions: Sequence[str], data: str) -> list[str]:
    """Return the `cockroach start` command that joins all nodes in `regions`; `data` is the store's path."""
    join_list = ",".join(
        f"{plan.service}-{number}.{plan.service}.{plan.zone(other)}:{plan.sql_port}"
        for other in regions
        for number in range(plan.replicas)
    )
    start = (
        f"exec {_PROGRAM} start --logtostderr=WARNING --certs-dir={plan.certificate_folder} "
        f"--advertise-host=$(hostname -f) --listen-addr=:{plan.sql_port} --http-addr=0.0.0.0:{plan.console_port} "
        f"--join={join_list} --locality=region={region},zone={zone} "
        f"--cache={_CACHE} --max-sql-memory={_SQL_MEMORY} --store=path={data}"
    )
    return ["/bin/bash", "-ec", start]


def init_pod(plan: DatabasePlan, region: str) -> KubeObject:
    """Return a pod that retries `cockroach init` against the region's first node, then idles as a root client."""
    namespace = plan.namespace(region)
    host = f"{plan.service}-0.{plan.service}.{plan.zone(region)}:{plan.sql_port}"
    script = f"""\
until output=$({_PROGRAM} init --certs-dir={_CLIENT_CERTIFICATES} --host={host} 2>&1); do
    case $output in *"{_INITIALISED}"*) break ;; esac
    sleep 0.5
done
exec sleep infinity
"""
    container: dict[str, Any] = {
        "name": "cluster-init",
        "image": IMAGE,
        "command": ["/bin/bash", "-c", script],
        "volumeMounts": [{"name": "client-certs", "mountPath": _CLIENT_CERTIFICATES, "readOnly": True}],
    }
    spec = {
        "automountServiceAccountToken": False,
        "containers": [container],
        "restartPolicy": "OnFailure",
        "tolerations": TOLERATE_ALL,
        "volumes": [{"name": "client-certs", "secret": {"secretName": plan.client_secret, "defaultMode": 0o400}}],
    }
    # The client label makes the network policy admit it.
    return pod(namespace, "cluster-init", {"app": "cockroachdb-client", "job": "cluster-init"}, spec)
