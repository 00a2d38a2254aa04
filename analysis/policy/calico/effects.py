"""Summarize the net effect of a cluster's Calico policies on ingress, egress and DNS."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum

from analysis.policy.calico.cluster_view import ClusterView
from analysis.policy.calico.dead_rules import find_dead_calico_rules
from analysis.policy.calico.evaluation import CalicoEngine
from analysis.policy.calico.rules import CalicoAction
from analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol, World
from analysis.policy.selectors.label_index import bit_positions

DNS_PORT = 53
DNS_LABEL = ("k8s-app", "kube-dns")


class TrafficEffect(str, Enum):
    """The effect of policies on one traffic direction of the selected pods."""

    UNCHANGED = "unchanged"
    """No policy applies."""

    RESTRICTED = "restricted"
    """Some traffic is allowed."""

    DENY_ALL = "deny-all"
    """No effective rule allows traffic, and the tier denies by default."""


class DnsEffect(str, Enum):
    """Whether the selected pods can reach their cluster's DNS servers over UDP."""

    OPEN = "open"
    PARTIAL = "partial"
    BLOCKED = "blocked"
    UNKNOWN = "unknown"
    """No DNS server is known, or no pod is selected."""


@dataclass(frozen=True)
class PolicyEffects:
    """The net effect of policies on the selected pods."""

    ingress: TrafficEffect
    egress: TrafficEffect
    dns: DnsEffect

    @property
    def isolates(self) -> bool:
        """Whether all ingress and egress is denied."""
        return self.ingress is TrafficEffect.DENY_ALL and self.egress is TrafficEffect.DENY_ALL


def summarize_effects(world: World, cluster: str) -> PolicyEffects:
    """Return the net effect on the pods that any policy of the cluster selects."""
    engine = CalicoEngine(world)
    view = engine.view(cluster)
    dead = {each.rule for each in find_dead_calico_rules(world, engine) if each.cluster == cluster}
    return PolicyEffects(
        ingress=_effect(view, Direction.INGRESS, dead),
        egress=_effect(view, Direction.EGRESS, dead),
        dns=_dns_effect(engine, view),
    )


def _effect(view: ClusterView, direction: Direction, dead: Collection[str]) -> TrafficEffect:
    selected = dropped = 0
    for tier in view.tiers:
        for policy in tier.policies:
            if not policy.is_normal or policy.is_staged or direction not in policy.types:
                continue
            members = view.selected(policy)
            selected |= members
            dropped |= members if tier.default_deny else 0
            allows = any(
                rule.action in (CalicoAction.ALLOW, CalicoAction.PASS) and rule.name not in dead
                for rule in policy.rules[direction]
            )
            if members and allows:
                return TrafficEffect.RESTRICTED
    if not selected:
        return TrafficEffect.UNCHANGED
    return TrafficEffect.DENY_ALL if dropped == selected else TrafficEffect.RESTRICTED


def _dns_effect(engine: CalicoEngine, view: ClusterView) -> DnsEffect:
    pods = _pods(view, view.index.universe)
    key, value = DNS_LABEL
    servers = [pod for pod in pods if pod.cluster == view.cluster and pod.labels.get(key) == value]
    selected = 0
    for tier in view.tiers:
        for policy in tier.policies:
            selected |= view.selected(policy)
    outcomes = {
        all(
            engine.decide_direction(Flow(pod, server, Protocol.UDP, DNS_PORT), direction).allowed
            for direction in Direction
        )
        for pod in _pods(view, selected)
        for server in servers
        if pod is not server
    }
    if not outcomes:
        return DnsEffect.UNKNOWN
    if len(outcomes) > 1:
        return DnsEffect.PARTIAL
    return DnsEffect.OPEN if outcomes == {True} else DnsEffect.BLOCKED


def _pods(view: ClusterView, members: int) -> list[Endpoint]:
    resources = (view.resources[number] for number in bit_positions(members))
    return [each for each in resources if isinstance(each, Endpoint) and each.kind is EndpointKind.POD]
