"""Decide whether a policy applies to a pod."""

from dataclasses import replace
from ipaddress import IPv4Address

from meshproof.analysis.policy.decide import Evaluator, subject_may_select
from meshproof.analysis.policy.kubernetes import is_in_tier
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Flow,
    Policy,
    PolicySnapshot,
    Protocol,
)

_DEFAULT_DECIDERS = ("not-policed", "non-isolated", "default-allow", "itself")
_PROFILE = "profile/"
_EXTERNAL_PEER = Endpoint("external", EndpointKind.EXTERNAL, IPv4Address("192.0.2.1"))
_PORT = 1


def selected_directions(snapshot: PolicySnapshot, policy: Policy, pod: Endpoint) -> frozenset[Direction]:
    """Return the directions in which a policy selects a pod, regardless of the enforcement mode."""
    if policy.kind in TIERED_KINDS:  # these kinds have no default deny
        spec = policy.specs[0]
        selected = is_in_tier(snapshot, policy) and subject_may_select(spec, snapshot, pod)
        rules = ((direction, rule) for direction in Direction for rule in spec.get(direction.value) or ())
        return frozenset(direction for direction, rule in rules if selected and rule.get("action") == "Deny")
    options = replace(snapshot.options_of(pod.cluster), enforcement_mode="default", settings={})
    snapshot = replace(snapshot, policies=(policy,), endpoints=(pod, _EXTERNAL_PEER), host_endpoints=())
    evaluator = Evaluator(replace(snapshot, options=options, options_by_cluster={}))
    egress = evaluator.decide(Flow(pod, _EXTERNAL_PEER, Protocol.TCP, _PORT)).egress
    ingress = evaluator.decide(Flow(_EXTERNAL_PEER, pod, Protocol.TCP, _PORT)).ingress
    decisions = ((Direction.EGRESS, egress), (Direction.INGRESS, ingress))
    return frozenset(direction for direction, end in decisions if not _decided_by_default(end))


def _decided_by_default(end: DirectionDecision) -> bool:
    return end.decider in _DEFAULT_DECIDERS or end.decider.startswith(_PROFILE)
