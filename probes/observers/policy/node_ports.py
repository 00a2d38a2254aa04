"""Ports of nodes that lead to a pod of ours: the way around policy that a Service of type NodePort opens.

Each such Service is for one pod and goes with it.
"""

from __future__ import annotations

from collections.abc import Sequence

from kube.cluster import Cluster, KubeObject
from probes.runtime.deploy import owned_service
from probes.runtime.probe_pods import ProbePod

SELECTED = "meshproof/pod"
"""The label by which the Service knows its pod: nobody else wears it with that value."""

NodePorts = tuple[tuple[int, int], ...]
"""Ports of the pod, each with the port of every node that leads there."""


def open_node_ports(cluster: Cluster, pod: ProbePod, created: KubeObject, ports: Sequence[int]) -> NodePorts:
    """Have every node of the cluster send what comes to some port of its own on to that pod.

    Args:
        cluster: where the pod is.
        pod: wears the label `SELECTED`.
        created: the pod, as the API has it.
        ports: TCP ports of the pod.

    Raises:
        ApiError: the cluster does not let us.
    """
    spec = {
        "type": "NodePort",
        "publishNotReadyAddresses": True,  # the pod has a readiness gate
        "selector": {SELECTED: pod.name},
        "ports": [{"name": f"tcp-{port}", "protocol": "TCP", "port": port, "targetPort": port} for port in ports],
    }
    opened = cluster.create(f"/api/v1/namespaces/{pod.namespace}/services", owned_service(created, pod.name, spec))
    return tuple((int(port["port"]), int(port["nodePort"])) for port in opened["spec"]["ports"])
