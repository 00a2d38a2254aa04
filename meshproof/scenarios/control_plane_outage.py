"""Stop one cluster's Typha or clustermesh-apiserver, restart a CNI agent, and query the state of Cilium agents."""

from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from ipaddress import IPv4Network

from meshproof.analysis.parsers.cilium import parse_ipcache, parse_status
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ApiError, DeadlineExceeded, PodGone
from meshproof.model import disruption
from meshproof.model.cni import Cni
from meshproof.model.disruption import TIGERA_OPERATOR
from meshproof.model.errors import RequirementInconclusive
from meshproof.polling import poll
from meshproof.probes.observers.cilium.api import cilium_pods, find_agent, ipcache_lookup_command, query_agent
from meshproof.probes.preflight import agents_namespace
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import calico_node_pods
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.provision.outages.components import plan_pod_deletion, plan_scale_down
from meshproof.scenarios.disruptor import Disruptor
from meshproof.scenarios.pod_churn import Condition


class ControlPlaneOutage:
    """Scales a cluster's Typha or clustermesh-apiserver Deployment, and restarts CNI agents."""

    def __init__(self, clusters: Clusters, disruptor: Disruptor) -> None:
        self._clusters = clusters
        self._disruptor = disruptor

    def stopped(self, region: str) -> AbstractContextManager[None]:
        """Return a context that scales the Deployment to zero, then restores it and waits for readiness.

        The Tigera operator is paused meanwhile if it owns Typha; version 1.40 restores the replicas otherwise.

        Raises:
            ProbeError: the Deployment could not be looked up.
            RequirementInconclusive: the Deployment does not exist, or scaling was refused or failed.
        """
        fleet = self._clusters.fleet
        cluster, name = self._clusters.cluster(region), fleet.plan.cni.mesh.control_plane
        namespace = agents_namespace(cluster, fleet.plan.cni)
        assert namespace is not None, "a CNI with a control plane has agents"
        try:
            deployment = cluster.get(f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}")
        except ApiError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            problem = f"{region} has no Deployment {namespace}/{name}"
            if fleet.plan.cni is Cni.CALICO_BGP:  # only Calico can do without its control plane
                problem += "; if the design has no Typha, set cni.typha: false"
            raise RequirementInconclusive(problem) from None
        managed = any(owner["kind"] == "Installation" for owner in deployment["metadata"].get("ownerReferences", ()))
        steps = partial(plan_scale_down, fleet, region, namespace, name, TIGERA_OPERATOR if managed else None)
        return self._disruptor.applied(disruption.STOP_MESH_CONTROL_PLANE, [region], steps)

    def restart_agent(self, region: str, node: str, within: timedelta) -> None:
        """Delete the node's calico-node or Cilium agent pod and wait for its replacement.

        Raises:
            ProbeError: the node has no agent, an API request failed, or the replacement timed out.
            RequirementInconclusive: the deletion was refused or failed.
        """
        fleet = self._clusters.fleet

        def agents() -> dict[str, KubeObject]:
            pods = _agent_pods(self._clusters.cluster(region), fleet.plan.cni)
            return {pod["metadata"]["uid"]: pod for pod in pods if pod["spec"]["nodeName"] == node}

        before = agents()
        if not before:
            raise PodGone(f"{region}: no routing agent runs on node {node}")
        steps = partial(plan_pod_deletion, fleet.cluster(region), list(before.values()), grace_seconds=1)
        self._disruptor.apply(disruption.DELETE_CNI_AGENT, [region], steps)
        if not poll(lambda: agents().keys() - before.keys(), within=within):
            raise DeadlineExceeded(f"{region}: no new routing agent runs on {node} after {within.total_seconds():g} s")


def _agent_pods(cluster: Cluster, cni: Cni) -> list[KubeObject]:
    match cni:
        case Cni.CALICO_BGP:
            return calico_node_pods(cluster)
        case Cni.CILIUM_CLUSTERMESH:
            return cilium_pods(cluster)
        case Cni.NATIVE:
            return []


def in_ipcache(pod: ProbePod) -> Condition:
    """Return a condition to test at a probe pod: Cilium's ipcache on that node contains the address of `pod`."""
    address = pod.address
    assert address is not None, "a ready probe pod has an address"

    def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
        entries = _query_agent(cluster, observer, ipcache_lookup_command([address]), parse_ipcache)
        known = any(entry.prefix == IPv4Network(address) for entry in entries)
        return known, "" if known else f"{address} is not in the ipcache"

    return condition


def connected_to(clusters: Collection[str]) -> Condition:
    """Return a condition to test at a probe pod: its node's Cilium agent has all `clusters` connected and ready."""

    def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
        status = _query_agent(cluster, observer, '"$cilium" status -o json', parse_status)
        ready = {remote.name for remote in status.remotes if remote.connected and remote.ready}
        missing = sorted(set(clusters) - ready)
        return not missing, f"not connected to {', '.join(missing)}" if missing else ""

    return condition


def _query_agent[T](cluster: Cluster, observer: ProbePod, command: str, parse: Callable[[str], T]) -> T:
    return query_agent(cluster, find_agent(cluster, observer.node), {"output": command})["output"].read(parse)
