"""Select the mesh control plane pods that a routing outage restarts."""

from meshproof.kube.cluster import Cluster
from meshproof.model.fleet import Fleet
from meshproof.model.plan import BgpTopology, Cni, RegionPlan
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.pods import TargetPods, find_targets

SELECTORS = {Cni.CALICO_BGP: "k8s-app=calico-node", Cni.CILIUM_CLUSTERMESH: "k8s-app=clustermesh-apiserver"}


def routing_pods(fleet: Fleet, region: str) -> TargetPods:
    """Return calico-node on the region's route reflectors, or its clustermesh-apiserver pods. Raises OutageError."""
    handle, cni = fleet.cluster(region), fleet.plan.cni
    with connected(handle, OutageError) as api:
        pods = api.items("/api/v1/pods", labelSelector=SELECTORS[cni])
        namespaces = {str(pod["metadata"]["namespace"]) for pod in pods}
        reflectors = _reflectors(api, fleet.plan.region(region)) if cni is Cni.CALICO_BGP else frozenset()
    if not namespaces:
        raise OutageError("the region has no mesh control plane pods", where=region, expected=SELECTORS[cni])
    if fleet.plan.bgp is not BgpTopology.ROUTE_REFLECTORS:  # no node has a special role, so any one will do
        reflectors = frozenset({max(pod["spec"].get("nodeName", "") for pod in pods)})
    return find_targets(
        handle,
        min(namespaces),
        SELECTORS[cni],
        lambda pod: cni is not Cni.CALICO_BGP or pod["spec"].get("nodeName") in reflectors,
    )


def _reflectors(api: Cluster, region: RegionPlan) -> frozenset[str]:
    if region.route_reflector_nodes or not region.route_reflector_selector:
        return frozenset(region.route_reflector_nodes)
    nodes = api.items("/api/v1/nodes", labelSelector=region.route_reflector_selector)
    return frozenset(str(node["metadata"]["name"]) for node in nodes)
