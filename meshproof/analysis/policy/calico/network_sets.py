"""Find the network sets through which Calico policies admit peers."""

from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.calico.rules import CalicoAction
from meshproof.analysis.policy.model import Direction, Endpoint, NetworkSet, PolicySnapshot
from meshproof.analysis.policy.selectors.endpoint_labels import network_set_labels, pod_labels


def admitted_sets(snapshot: PolicySnapshot, pod: Endpoint, port: int) -> list[NetworkSet]:
    """Return the network sets that an ingress Allow rule admits to a pod's port. Other rules may still deny them."""
    labels = pod_labels(pod, snapshot)
    sources = [
        rule.source.selector.included
        for tier in ClusterView(snapshot, pod.cluster).tiers
        for policy in tier.policies
        if not policy.is_staged and Direction.INGRESS in policy.types and policy.selector.matches(labels)
        for rule in policy.rules.get(Direction.INGRESS, ())
        if rule.action is CalicoAction.ALLOW and rule.source.selector.included is not None
        if port in rule.destination.port_numbers or (rule.destination.ports and rule.destination.ports.names)
    ]
    local = (netset for netset in snapshot.network_sets if netset.cluster == pod.cluster)
    return [
        netset for netset in local if any(source.matches(network_set_labels(netset, snapshot)) for source in sources)
    ]
