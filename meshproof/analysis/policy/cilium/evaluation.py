"""Evaluate a flow as Cilium does: deny rules, then allow rules, then default deny.

Pods and nodes match by security identity and not by CIDR, unless `policy-cidr-match-mode` includes them.
"""

from collections.abc import Iterable
from dataclasses import replace

from meshproof.analysis.policy.additive import (
    EffectiveRules,
    InvalidPolicies,
    ParsedSpec,
    RuleMatcher,
    SpecIndex,
    parse_specs,
)
from meshproof.analysis.policy.cilium.rules import parse_cilium_specs
from meshproof.analysis.policy.identity import Identities, same_node
from meshproof.analysis.policy.kubernetes import network_policy
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    EndpointKind,
    EngineOptions,
    Flow,
    Policy,
    PolicyKind,
    World,
)
from meshproof.analysis.policy.settings import why_unenforced

_CILIUM_KINDS = (PolicyKind.CILIUM_NETWORK_POLICY, PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY)


class CiliumEngine:
    """Evaluates flows under Cilium.

    Host policies (`nodeSelector`) and ClusterNetworkPolicy are not evaluated; `World.unmodelled` lists the latter.
    """

    def __init__(self, world: World) -> None:
        identities = Identities(world)
        self._world = world
        specs, self.invalid_policies = parse_cilium_policies(world, identities)
        self.index = SpecIndex(specs, identities)

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Evaluate egress at the source or ingress at the target."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        options = self._world.options_of(pod.cluster)
        if pod.kind is not EndpointKind.POD or why_unenforced(self._world, pod):
            return DirectionDecision(True, "not-policed")
        if peer is pod:
            return DirectionDecision(True, "itself")
        rules = self.index.effective_rules(pod, direction)
        matcher = RuleMatcher(self.index.identities, options.cidrs_match("pods"), options.cidrs_match("nodes"))
        if rule := matcher.first_match(rules.deny_rules, flow, direction):
            return DirectionDecision(False, rule.path)
        decision = self._evaluate_allow(rules, matcher, options, flow, direction)
        unresolved = matcher.first_unresolved(
            rules.deny_rules if decision.allowed else rules.allow_rules, flow, direction
        )
        return replace(decision, unresolved=unresolved.path) if unresolved else decision

    def _evaluate_allow(
        self, rules: EffectiveRules, matcher: RuleMatcher, options: EngineOptions, flow: Flow, direction: Direction
    ) -> DirectionDecision:
        """Evaluate a flow that matches no deny rule."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        if (
            direction is Direction.INGRESS
            and peer.kind is not EndpointKind.POD
            and same_node(pod, peer)
            and options.allow_localhost != "policy"
        ):
            return DirectionDecision(True, "localhost")
        if not rules.isolated_by and options.enforcement_mode != "always":
            return DirectionDecision(True, "default-allow")
        if rule := matcher.first_match(rules.allow_rules, flow, direction):
            return DirectionDecision(True, rule.path, layer_7=rule.layer_7)
        return DirectionDecision(False, "default-deny", isolated_by=rules.isolated_by)


def parse_cilium_policies(world: World, identities: Identities) -> tuple[tuple[ParsedSpec, ...], InvalidPolicies]:
    """Parse the policies that Cilium enforces on pods and return (specs, invalid policies)."""

    def parse(policy: Policy) -> Iterable[ParsedSpec]:
        cluster = identities.cluster_name(policy.cluster)
        if policy.kind in _CILIUM_KINDS:
            return parse_cilium_specs(policy, cluster, world)
        local_peers = world.options_of(policy.cluster).default_local_cluster
        return (network_policy.parse_network_policy(policy, cluster, local_peers=local_peers, meshed=True),)

    kinds = (*_CILIUM_KINDS, PolicyKind.KUBERNETES_NETWORK_POLICY)
    return parse_specs((policy for policy in world.policies if policy.kind in kinds), parse)
