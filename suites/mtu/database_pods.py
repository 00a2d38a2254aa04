"""Compare the MTUs of the real database pods with those of new pods on the same nodes (NET-MTU-002)."""

from __future__ import annotations

from collections.abc import Iterator

from meshproof import Finding, PodRef
from meshproof.model.facts import Mtu
from meshproof.model.facts.mtu import DatabasePodMtu
from meshproof.model.formatting import format_list


def database_pod_findings(mtu: Mtu, *, failing_paths: bool) -> Iterator[Finding]:
    """Yield a violation for each database pod with another MTU, or else for each that loses full-size segments.

    With `failing_paths`, the probe pods have shown a fault of the path, which explains any lost segments.
    """
    new_pods = {
        (path.source.region, path.source.node): path.effective_mtu for path in mtu.paths if not path.source.on_host
    }
    deviating = False
    for pod in mtu.database_pods:
        if (expected := new_pods.get((pod.region, pod.node))) and (observed := _deviation(pod, expected)):
            deviating = True
            cause = "the pod predates a change of the CNI's MTU, or its interface was changed: recreate the pod"
            yield Finding(_name(pod), f"an MTU of {expected}, as in new pods on node {pod.node}", observed, cause)
    for pod in () if deviating or failing_paths else mtu.database_pods:
        if peers := [PodRef(each.pair.target[0], each.pod) for each in pod.exchanges if each.size_dependent]:
            observed = f"full-size segments to or from {format_list(peers)} are lost; small ones arrive"
            cause = "a filter on the packet length, or a path MTU black hole between these pods"
            yield Finding(_name(pod), "a complete exchange", observed, cause)


def _name(pod: DatabasePodMtu) -> str:
    return PodRef(pod.region, pod.name)


def _deviation(pod: DatabasePodMtu, expected: int) -> str:
    """Cilium gives both ends of the pair the underlay's MTU, and limits the pod by that of its route."""
    if (pod.route_mtu or pod.interface_mtu) != expected:
        return f"its {'route' if pod.route_mtu else 'interface'} has the MTU {pod.route_mtu or pod.interface_mtu}"
    if pod.interface_mtu < expected:
        return f"its interface has the MTU {pod.interface_mtu}"
    if pod.node_interface and pod.node_interface[1] < expected:
        return "the node's end of its interface, {}, has the MTU {}".format(*pod.node_interface)
    return ""
