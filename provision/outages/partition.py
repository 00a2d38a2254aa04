"""Partition a region from the others with nftables on its nodes, through a DaemonSet.

The timer is the kernel's: the blocked CIDRs are set elements with a timeout, so the partition ends even if the runner,
the pods, the kubelets and the API server are all gone. The rules are loaded by exec rather than by the pods' command,
so that all nodes are cut at once and a restarted container never cuts its node again.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from ipaddress import collapse_addresses
from math import ceil
from typing import ClassVar

from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import KubeObject
from meshproof.kube.kernel_modules import HAS_NFTABLES
from meshproof.kube.nodes import list_nodes, supported_nodes_affinity
from meshproof.model.facts.outage import PodTermination
from meshproof.model.fleet import DEFAULT_REQUEST_TIMEOUT, ClusterHandle, Fleet, OutageMode
from meshproof.model.plan import Plan
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError, OutageRequest, jobs
from meshproof.provision.outages.guard import OutageSteps

CONTAINER = "partition"

_NO_MODULE = "the node has not loaded nf_tables, and a run loads no module; run modprobe nf_tables there"
_CHECK = f"{HAS_NFTABLES} || {{ echo '{_NO_MODULE}' >&2; exit 1; }}; sleep 0 && nft list tables"
_IDLE = "trap 'nft delete table ip \"$0\"; exit 0' TERM; while :; do sleep 3600 & wait; done"
_RUN_NFT = 'printf "%s\\n" "$0" | nft -f -'


@dataclass(frozen=True)
class NftPartition:
    """The rollback of a region's nftables partition. `name` is that of its DaemonSet, Job and nftables table."""

    kind: ClassVar[str] = "partition"

    region: str
    kubeconfig: str
    context: str
    namespace: str
    name: str

    @property
    def handle(self) -> ClusterHandle:
        """The region's cluster."""
        return ClusterHandle(self.region, self.kubeconfig, self.context)

    def apply(self) -> str:
        """End the partition: delete its nftables table on every node, then its DaemonSet. Raises OutageError."""
        with connected(self.handle, OutageError) as api:
            pods = filter(jobs.is_running, jobs.outage_pods(api, self.namespace, self.name))
            _run_nft([(self, pod) for pod in pods], f"add table ip {self.name}\ndelete table ip {self.name}")
            jobs.delete_job(api, self.namespace, self.name)
        return f"{self.region}: partition lifted"


def plan_partition(fleet: Fleet, request: OutageRequest) -> OutageSteps:
    """Return the steps of an isolation or one-way outage that drops packets with nftables rules on the nodes.

    No rule is loaded unless every node has a working pod to run nft.
    """
    name = jobs.unique_name("partition")
    partitions = tuple(
        NftPartition(handle.region, handle.kubeconfig, handle.context, fleet.outage_namespace, name)
        for handle in map(fleet.cluster, request.regions)
    )
    started = time.monotonic()
    pods: list[tuple[NftPartition, KubeObject]] = []

    def start_pods() -> None:
        startup = len(partitions) * jobs.START_TIMEOUT + 2 * DEFAULT_REQUEST_TIMEOUT + request.ttl
        for partition in partitions:
            pods.extend((partition, pod) for pod in _deploy(fleet, partition, ceil(startup.total_seconds())))

    def verify_rollback(_until: datetime) -> None:
        _run_nft(pods, "list tables")  # there are no pods before `start_pods`

    def inject() -> tuple[PodTermination, ...]:
        _run_nft(pods, ruleset(fleet.plan, request, name))
        lifetime = ceil(time.monotonic() - started + request.ttl.total_seconds()) + 1
        for partition in partitions:
            with connected(partition.handle, OutageError) as api:
                api.patch(
                    f"{jobs.jobs_path(partition.namespace)}/{name}", {"spec": {"activeDeadlineSeconds": lifetime}}
                )
        return ()

    return OutageSteps(partitions, inject, prepare=(start_pods,), verify_rollback=verify_rollback)


def ruleset(plan: Plan, request: OutageRequest, table: str) -> str:
    """Return an nft script that drops traffic to and, unless one-way, from the other regions for `request.ttl`.

    The rules are stateless, so they cut established connections too. Postrouting sees addresses after DNAT, and the
    outer packets of tunnels. Other addresses of the VPCs, where the runner may be, stay reachable.
    """
    cidrs = collapse_addresses(
        cidr
        for region in plan.regions
        if region.name not in request.regions
        for cidr in (*region.node_cidrs, *region.pod_cidrs, *([region.service_cidr] if plan.services_routed else []))
    )
    # A timeout of 0 means none at all.
    elements = ", ".join(f"{cidr} timeout {max(1, ceil(request.ttl.total_seconds()))}s" for cidr in cidrs)
    hooks = {"postrouting": "daddr"} | ({} if request.mode is OutageMode.ONE_WAY else {"prerouting": "saddr"})
    chains = "".join(
        f"  chain {hook} {{ type filter hook {hook} priority -450; ip {address} @remote counter drop; }}\n"
        for hook, address in hooks.items()
    )
    remote = f"  set remote {{ type ipv4_addr; flags interval, timeout; elements = {{ {elements} }}; }}\n"
    return f"table ip {table} {{\n{remote}{chains}}}"


def _deploy(fleet: Fleet, partition: NftPartition, lifetime: int) -> list[KubeObject]:
    """Start a pod that can run nft on every node of the partition's region, and return the pods.

    They are deleted after `lifetime` seconds. Their DaemonSet has no TTL, so a Job without pods owns it and expires in
    its place.
    """
    name, namespace, template = partition.name, partition.namespace, partition_template(fleet, partition.name)
    unused = template | {"spec": template["spec"] | {"restartPolicy": "Never"}}
    with connected(partition.handle, OutageError) as api:
        jobs.create_job(api, namespace, name, parallelism=0, activeDeadlineSeconds=lifetime, template=unused)
        uid = jobs.find_job(api, namespace, name)["metadata"]["uid"]
        owner = {"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid}
        daemon_set = {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": {"name": name, "labels": template["metadata"]["labels"], "ownerReferences": [owner]},
            "spec": {"selector": {"matchLabels": {jobs.LABEL: name}}, "template": template},
        }
        api.create(f"/apis/apps/v1/namespaces/{namespace}/daemonsets", daemon_set)
        nodes = list_nodes(api)
        remedy = (
            "outages.partition_image needs sh, sleep, grep and nft; the namespace must admit hostNetwork and NET_ADMIN"
        )
        return jobs.wait_for_pods(api, namespace, name, len(nodes), remedy=remedy, image_key="outages.partition_image")


def partition_template(fleet: Fleet, name: str) -> KubeObject:
    """Build the template of the pods that run nft on the nodes."""
    container = {
        "image": fleet.partition_image,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {
            "runAsUser": 0,
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]},
        },
    }
    return jobs.pod_template(
        fleet,
        name,
        hostNetwork=True,
        affinity=supported_nodes_affinity(),
        automountServiceAccountToken=False,
        tolerations=[{"operator": "Exists"}],
        initContainers=[container | {"name": "check", "command": ["sh", "-c", _CHECK]}],
        containers=[container | {"name": CONTAINER, "command": ["sh", "-c", _IDLE, name]}],
    )


def _run_nft(pods: Sequence[tuple[NftPartition, KubeObject]], script: str) -> None:
    """Run an nft script in all pods concurrently; one failure does not stop the others. Raises OutageError."""

    def run(partition: NftPartition, pod: KubeObject) -> None:
        name, command = pod["metadata"]["name"], ["sh", "-c", _RUN_NFT, script]
        with connected(partition.handle, OutageError) as api:
            process = api.exec(partition.namespace, name, command, container=CONTAINER, read_only=False)
        if process.exit_code:
            output = " ".join(process.stderr.decode(errors="replace").split())
            where = f"{partition.region}: node {pod['spec']['nodeName']}"
            raise OutageError("nft failed", where=where, observed=output or f"exit code {process.exit_code}")

    for _, error in map_concurrently(lambda pair: run(*pair), pods, limit=64, catch=Exception):
        if error:  # only now, so that one failing node does not keep the others from healing
            raise error
