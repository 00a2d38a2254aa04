"""Find the Deny rules over which an allow-only policy of the default tier takes precedence.

Those are Calico's rules that are evaluated later and, with any engine, those of Kubernetes' baseline tier. Cilium's own
deny rules always win.
"""

from collections.abc import Iterator

from meshproof.analysis.policy.calico.cluster_view import ClusterView, EnforcementStage
from meshproof.analysis.policy.calico.rules import CalicoAction, CalicoPolicy, CalicoRule
from meshproof.analysis.policy.model import Direction, Endpoint


def overridden_rules(view: ClusterView, pod: Endpoint, path: str) -> Iterator[tuple[str, str]]:
    """Yield (policy path, rule path) of each Deny rule that the policy at `path` may override for a pod of the view."""
    position = view.position_of(pod)
    assert position is not None
    for direction in Direction:
        tiers = view.applicable_policies(position, direction, EnforcementStage.NORMAL)
        ordered = [policy for _, policies in tiers for policy in policies]
        own = next((policy for policy in ordered if policy.policy.path == path), None)
        if own is None:
            continue
        for other in _not_before(own, ordered):
            for rule in other.rules.get(direction, ()):
                if rule.action is CalicoAction.DENY and any(
                    _may_overlap(rule, other) for other in own.rules[direction]
                ):
                    yield other.policy.path, rule.name


def _not_before(own: CalicoPolicy, ordered: list[CalicoPolicy]) -> list[CalicoPolicy]:
    """Return the policies that Calico may evaluate after `own`: later ones, and all with the same tier and order.

    Those with the same tier and order are included because Calico's releases break such ties differently.
    """
    ranks = [(policy.tier, policy.order) for policy in ordered]
    return ordered[ranks.index((own.tier, own.order)) :]


def _may_overlap(deny: CalicoRule, allow: CalicoRule) -> bool:
    """Return whether two rules share a protocol, address and port.

    Selectors are ignored, because the pods that they match can change.
    """
    addresses = deny.peer.nets & allow.peer.nets or deny.peer.nets_v6 & allow.peer.nets_v6
    named_ports = deny.destination.ports and deny.destination.ports.names
    ports = named_ports or deny.destination.port_numbers & allow.destination.port_numbers
    return bool(deny.protocols & allow.protocols and addresses and ports)
