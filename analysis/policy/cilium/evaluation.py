"""Evaluate a flow as Cilium does: deny rules, then allow rules, then default deny.

Pods match by security identity, never by CIDR. So do nodes, unless `policy-cidr-match-mode` includes them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from analysis.policy.additive import Matcher, Refusals, Standing, Unit, UnitIndex, read_units
from analysis.policy.cilium.rules import units_of
from analysis.policy.identity import Identities, same_node
from analysis.policy.kubernetes import network_policy
from analysis.policy.model import Direction, EndDecision, EndpointKind, EngineOptions, Flow, Policy, PolicyKind, World

_OWN_KINDS = (PolicyKind.CILIUM_NETWORK_POLICY, PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY)


class CiliumEngine:
    """Evaluates flows under Cilium.

    Host policies (`nodeSelector`) and ClusterNetworkPolicy are not evaluated; `World.unmodelled` lists the latter.
    """

    def __init__(self, world: World) -> None:
        identities = Identities(world)
        self._world = world
        specs, self.refused = read_policies(world, identities)
        self.index = UnitIndex(specs, identities)
        self._matchers = {
            match_nodes: Matcher(identities, blocks_mean_pods=False, blocks_mean_nodes=match_nodes)
            for match_nodes in (False, True)
        }

    def end(self, flow: Flow, direction: Direction) -> EndDecision:
        """Evaluate egress at the source or ingress at the target."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        options = self._world.options_of(pod.cluster)
        if pod.kind is not EndpointKind.POD or options.enforcement_mode == "never":
            return EndDecision(True, "not-policed")
        if peer is pod:
            return EndDecision(True, "itself")
        rules = self.index.standing(pod, direction)
        matcher = self._matchers["nodes" in options.cidr_match_mode.split(",")]
        if rule := matcher.first(rules.denials, flow, direction):
            return EndDecision(False, rule.path)
        decision = self._undenied(rules, matcher, options, flow, direction)
        unresolved = matcher.perhaps(rules.denials if decision.allowed else rules.allowances, flow, direction)
        return replace(decision, unresolved=unresolved.path) if unresolved else decision

    def _undenied(
        self, rules: Standing, matcher: Matcher, options: EngineOptions, flow: Flow, direction: Direction
    ) -> EndDecision:
        """Evaluate a flow that matches no deny rule."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        if (
            direction is Direction.INGRESS
            and peer.kind is not EndpointKind.POD
            and same_node(pod, peer)
            and options.allow_localhost != "policy"
        ):
            return EndDecision(True, "localhost")
        if not rules.isolated and options.enforcement_mode != "always":
            return EndDecision(True, "default-allow")
        if rule := matcher.first(rules.allowances, flow, direction):
            return EndDecision(True, rule.path, layer_7=rule.layer_7)
        return EndDecision(False, "default-deny")


def read_policies(world: World, identities: Identities) -> tuple[tuple[Unit, ...], Refusals]:
    """Parse the policies that Cilium enforces on pods and return (specs, invalid policies)."""

    def parse(policy: Policy) -> Iterable[Unit]:
        cluster = identities.cluster_name(policy.cluster)
        if policy.kind in _OWN_KINDS:
            return units_of(policy, cluster, world)
        local_peers = world.options_of(policy.cluster).default_local_cluster
        return (network_policy.unit_of(policy, cluster, local_peers=local_peers, meshed=True),)

    kinds = (*_OWN_KINDS, PolicyKind.KUBERNETES_NETWORK_POLICY)
    return read_units((policy for policy in world.policies if policy.kind in kinds), parse)
