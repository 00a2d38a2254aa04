"""Summarize the net effect of a cluster's Calico policies on ingress, egress and DNS."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum

from analysis.policy.calico.cluster_view import ClusterView
from analysis.policy.calico.dead_rules import dead_rules_of_calico
from analysis.policy.calico.evaluation import CalicoEngine
from analysis.policy.calico.rules import Action
from analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol, World
from analysis.policy.selectors.label_index import numbers_of

DNS_PORT = 53
DNS_LABEL = ("k8s-app", "kube-dns")


class Effect(str, Enum):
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
    PARTLY = "partial"
    BLOCKED = "blocked"
    UNKNOWN = "unknown"
    """No DNS server is known, or no pod is selected."""


@dataclass(frozen=True)
class Effects:
    """The net effect of policies on the selected pods."""

    ingress: Effect
    egress: Effect
    dns: DnsEffect

    @property
    def isolates(self) -> bool:
        """Whether all ingress and egress is denied."""
        return self.ingress is Effect.DENY_ALL and self.egress is Effect.DENY_ALL


def effects_of(world: World, cluster: str) -> Effects:
    """Return the net effect on the pods that any policy of the cluster selects."""
    engine = CalicoEngine(world)
    view = engine.view(cluster)
    dead = {each.rule for each in dead_rules_of_calico(world, engine) if each.cluster == cluster}
    return Effects(
        ingress=_effect(view, Direction.INGRESS, dead),
        egress=_effect(view, Direction.EGRESS, dead),
        dns=_dns(engine, view),
    )


def _effect(view: ClusterView, direction: Direction, dead: Collection[str]) -> Effect:
    selected = dropped = 0
    for tier in view.tiers:
        for policy in tier.policies:
            if not policy.is_normal or policy.is_staged or direction not in policy.types:
                continue
            members = view.selected(policy)
            selected |= members
            dropped |= members if tier.drops else 0
            allows = any(
                rule.action in (Action.ALLOW, Action.PASS) and rule.name not in dead for rule in policy.rules[direction]
            )
            if members and allows:
                return Effect.RESTRICTED
    if not selected:
        return Effect.UNCHANGED
    return Effect.DENY_ALL if dropped == selected else Effect.RESTRICTED


def _dns(engine: CalicoEngine, view: ClusterView) -> DnsEffect:
    pods = _pods(view, view.index.everything)
    key, value = DNS_LABEL
    servers = [pod for pod in pods if pod.cluster == view.cluster and pod.labels.get(key) == value]
    selected = 0
    for tier in view.tiers:
        for policy in tier.policies:
            selected |= view.selected(policy)
    outcomes = {
        all(engine.end(Flow(pod, server, Protocol.UDP, DNS_PORT), direction).allowed for direction in Direction)
        for pod in _pods(view, selected)
        for server in servers
        if pod is not server
    }
    if not outcomes:
        return DnsEffect.UNKNOWN
    if len(outcomes) > 1:
        return DnsEffect.PARTLY
    return DnsEffect.OPEN if outcomes == {True} else DnsEffect.BLOCKED


def _pods(view: ClusterView, members: int) -> list[Endpoint]:
    resources = (view.known[number] for number in numbers_of(members))
    return [each for each in resources if isinstance(each, Endpoint) and each.kind is EndpointKind.POD]
