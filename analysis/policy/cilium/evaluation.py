"""Cilium's verdict: denials first, then allowances, then default deny where some rule turned it on.

Whoever Cilium knows as a pod or a node is matched by identity, never by address: a CIDR means the outside alone.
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
    """Decides as Cilium's agents do, each with the policies of its own cluster.

    Not evaluated: host policies (`nodeSelector`), which act on nodes and are off unless enabled, and
    ClusterNetworkPolicy, which `World.unmodelled` lists.
    """

    def __init__(self, world: World) -> None:
        identities = Identities(world)
        self._world = world
        read, self.refused = read_policies(world, identities)
        self.index = UnitIndex(read, identities)
        self._matchers = {
            by_node: Matcher(identities, blocks_mean_pods=False, blocks_mean_nodes=by_node) for by_node in (False, True)
        }

    def end(self, flow: Flow, direction: Direction) -> EndDecision:
        """What the policies of one end's cluster say."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        options = self._world.options_of(pod.cluster)
        if pod.kind is not EndpointKind.POD or options.enforcement_mode == "never":
            return EndDecision(True, "not-policed")
        if peer is pod:
            return EndDecision(True, "itself")
        standing = self.index.standing(pod, direction)
        matcher = self._matchers["nodes" in options.cidr_match_mode.split(",")]
        if rule := matcher.first(standing.denials, flow, direction):
            return EndDecision(False, rule.path)
        decision = self._undenied(standing, matcher, options, flow, direction)
        doubtful = matcher.perhaps(standing.denials if decision.allowed else standing.allowances, flow, direction)
        return replace(decision, unresolved=doubtful.path) if doubtful else decision

    def _undenied(
        self, standing: Standing, matcher: Matcher, options: EngineOptions, flow: Flow, direction: Direction
    ) -> EndDecision:
        """What becomes of a flow that no rule denies."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        if (
            direction is Direction.INGRESS
            and peer.kind is not EndpointKind.POD
            and same_node(pod, peer)
            and options.allow_localhost != "policy"
        ):
            return EndDecision(True, "localhost")
        if not standing.isolated and options.enforcement_mode != "always":
            return EndDecision(True, "default-allow")
        if rule := matcher.first(standing.allowances, flow, direction):
            return EndDecision(True, rule.path, layer_7=rule.layer_7)
        return EndDecision(False, "default-deny")


def units(world: World, identities: Identities) -> tuple[Unit, ...]:
    """All policies that Cilium enforces on pods, as rules."""
    return read_policies(world, identities)[0]


def read_policies(world: World, identities: Identities) -> tuple[tuple[Unit, ...], Refusals]:
    """Likewise, and those that cannot be read as such."""

    def read(policy: Policy) -> Iterable[Unit]:
        cluster = identities.cluster_name(policy.cluster)
        if policy.kind in _OWN_KINDS:
            return units_of(policy, cluster, world)
        local_peers = world.options_of(policy.cluster).default_local_cluster
        return (network_policy.unit_of(policy, cluster, local_peers=local_peers, meshed=True),)

    kinds = (*_OWN_KINDS, PolicyKind.KUBERNETES_NETWORK_POLICY)
    return read_units((policy for policy in world.policies if policy.kind in kinds), read)
