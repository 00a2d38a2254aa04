"""Expose a test pod through a NodePort Service, which is garbage-collected with the pod."""

from collections.abc import Sequence

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.probes.runtime.deploy import owned_service
from meshproof.probes.runtime.probe_pods import ProbePod

POD_NAME_LABEL = "meshproof/pod"
"""A label whose value is unique to each test pod."""

NodePorts = tuple[tuple[int, int], ...]
"""(pod port, NodePort) pairs."""


def open_node_ports(cluster: Cluster, pod: ProbePod, created: KubeObject, ports: Sequence[int]) -> NodePorts:
    """Create a NodePort Service for TCP ports of a pod. `created` is the pod's API object. Raises ApiError."""
    spec = {
        "type": "NodePort",
        "publishNotReadyAddresses": True,  # the pod has a readiness gate
        "selector": {POD_NAME_LABEL: pod.name},
        "ports": [{"name": f"tcp-{port}", "protocol": "TCP", "port": port, "targetPort": port} for port in ports],
    }
    service = cluster.create(f"/api/v1/namespaces/{pod.namespace}/services", owned_service(created, pod.name, spec))
    return tuple((int(port["port"]), int(port["nodePort"])) for port in service["spec"]["ports"])
