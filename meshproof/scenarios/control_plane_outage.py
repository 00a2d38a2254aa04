"""Stop one cluster's Typha or clustermesh-apiserver, and query the state of Cilium agents."""

from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from http import HTTPStatus
from ipaddress import IPv4Network
from typing import TypeVar

from meshproof.analysis.parsers.cilium import parse_ipcache, parse_status
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.plan import Cni
from meshproof.probes.observers.cilium.api import find_agent, ipcache_lookup_command, query_agent
from meshproof.probes.preflight import agents_namespace
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import CONTROL_PLANES, TIGERA_OPERATOR
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.provision.outages.replicas import deployment_scaled_to_zero
from meshproof.scenarios.pod_churn import Condition

T = TypeVar("T")


class ControlPlaneOutage:
    """Scales a cluster's Typha or clustermesh-apiserver Deployment."""

    def __init__(self, clusters: Clusters) -> None:
        self._clusters = clusters

    def stopped(self, region: str) -> AbstractContextManager[None]:
        """Return a context that scales the Deployment to zero, then restores it and waits for readiness.

        The Tigera operator is paused meanwhile if it owns Typha; version 1.40 restores the replicas otherwise.

        Raises:
            ProbeError: the Deployment could not be looked up.
            RequirementInconclusive: the Deployment does not exist.
            OutageError: scaling was rejected or timed out.
        """
        fleet = self._clusters.fleet
        cluster, name = self._clusters.cluster(region), CONTROL_PLANES[fleet.plan.cni]
        namespace = agents_namespace(cluster, fleet.plan.cni)
        try:
            deployment = cluster.get(f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}")
        except ApiError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            advice = "; if the design has no Typha, set cni.typha: false" if fleet.plan.cni is Cni.CALICO_BGP else ""
            raise RequirementInconclusive(f"{region} has no Deployment {namespace}/{name}{advice}") from None
        managed = any(owner["kind"] == "Installation" for owner in deployment["metadata"].get("ownerReferences", ()))
        return deployment_scaled_to_zero(fleet, region, namespace, name, TIGERA_OPERATOR if managed else None)


def in_ipcache(pod: ProbePod) -> Condition:
    """Return a condition: the ipcache on the observer's node contains the pod's address."""
    address = pod.address
    assert address is not None, "a ready probe pod has an address"

    def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
        entries = _query_agent(cluster, observer, ipcache_lookup_command([address]), parse_ipcache)
        known = any(entry.prefix == IPv4Network(address) for entry in entries)
        return known, "" if known else f"{address} is not in the ipcache"

    return condition


def connected_to(clusters: Collection[str]) -> Condition:
    """Return a condition: the agent on the observer's node reports all `clusters` as connected and ready."""

    def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
        status = _query_agent(cluster, observer, '"$cilium" status -o json', parse_status)
        ready = {remote.name for remote in status.remotes if remote.connected and remote.ready}
        missing = sorted(set(clusters) - ready)
        return not missing, f"not connected to {', '.join(missing)}" if missing else ""

    return condition


def _query_agent(cluster: Cluster, observer: ProbePod, command: str, parse: Callable[[str], T]) -> T:
    return query_agent(cluster, find_agent(cluster, observer.node), {"output": command})["output"].read(parse)
