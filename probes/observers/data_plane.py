"""Identify each node's data plane from the agents that run on it. The plan does not show a chained policy engine."""

from collections.abc import Iterator

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.model.facts.quality import DataPlane
from meshproof.model.formatting import grouped
from meshproof.probes.runtime.cni_api import calico_group, calico_objects

_BY_CONTAINER = {
    "cilium-agent": DataPlane.CILIUM,  # also in GKE Dataplane V2 and Azure CNI powered by Cilium
    "vpp": DataPlane.VPP,
    **dict.fromkeys(("antrea-ovs", "openvswitch", "ovn-controller"), DataPlane.OVS),
    **dict.fromkeys(("azure-npm", "kube-router"), DataPlane.NETFILTER),
}
_FALSE = ("false", "f", "no", "n", "0")
_API_ENDPOINT = "kubernetes-services-endpoint"
"""The ConfigMap from which Calico's manifests take the address of the API server."""


def read_data_planes(cluster: Cluster) -> dict[str, DataPlane]:
    """Return the data plane by node name, for the nodes that run a known agent. Raises ApiError."""
    found = grouped(_agents(cluster))
    return {node: next(plane for plane in DataPlane if plane in planes) for node, planes in found.items()}


def _agents(cluster: Cluster) -> Iterator[tuple[str, DataPlane]]:
    containers = [
        (pod["spec"]["nodeName"], container)
        for pod in cluster.items("/api/v1/pods")
        if pod["spec"].get("hostNetwork") and pod["spec"].get("nodeName")
        for container in pod["spec"]["containers"]
    ]
    has_calico = any(container["name"] == "calico-node" for _, container in containers)
    felix = calico_objects(cluster, calico_group(cluster), "felixconfigurations") if has_calico else []
    for node, container in containers:
        name = container["name"]
        if name == "calico-node":
            yield node, _calico_data_plane(node, container, felix)
        elif name == "aws-eks-nodeagent" and "--enable-network-policy=false" not in container.get("args", ()):
            yield node, DataPlane.AWS_EBPF
        elif name in _BY_CONTAINER:
            yield node, _BY_CONTAINER[name]


def _calico_data_plane(node: str, container: KubeObject, configurations: list[KubeObject]) -> DataPlane:
    """Return a Calico node's data plane: eBPF if a Felix setting enables it, otherwise netfilter or unknown.

    It is unknown if some settings cannot be read, or if Felix uses an external data plane driver.
    """
    specs = [
        item.get("spec") or {}
        for item in configurations
        if item["metadata"]["name"] == f"node.{node}" or not item["metadata"]["name"].startswith("node.")
    ]
    variables = {variable["name"].upper(): variable.get("value") for variable in container.get("env") or ()}
    variable = variables.get("FELIX_BPFENABLED", "false")
    if any(spec.get("bpfEnabled") for spec in specs) or (variable and variable.lower() not in _FALSE):
        return DataPlane.CALICO_EBPF
    sources = {source.get("configMapRef", {}).get("name") for source in container.get("envFrom") or ()}
    has_unread_settings = variable is None or sources - {_API_ENDPOINT}
    has_external_driver = any(spec.get("useInternalDataplaneDriver") is False for spec in specs)
    return DataPlane.UNKNOWN if has_unread_settings or has_external_driver else DataPlane.NETFILTER
