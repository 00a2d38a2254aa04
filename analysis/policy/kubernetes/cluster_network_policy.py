"""Evaluate Kubernetes ClusterNetworkPolicy (policy.networking.k8s.io/v1alpha2).

The Admin tier comes first, in ascending priority; the first matching rule accepts, denies or passes the flow.
NetworkPolicy then applies to isolated pods, and the Baseline tier to all others.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from analysis.policy.additive import (
    AdditiveRule,
    IpBlock,
    PortMatch,
    RuleMatcher,
    RulePeers,
    parse_port,
    parse_rule_cidr,
)
from analysis.policy.identity import CLUSTER, Identities, build_pod_selector
from analysis.policy.model import Direction, DirectionDecision, Endpoint, Flow, Policy, PolicyKind, Protocol, World
from analysis.policy.selectors.label_selector import Selector, equals, matches

_PEER_FIELDS = {Direction.INGRESS: "from", Direction.EGRESS: "to"}
_KNOWN_PEERS = {"namespaces", "pods", "networks"}


@dataclass(frozen=True)
class _Entry:
    subject: Selector
    action: str
    rule: AdditiveRule


class ClusterPolicies:
    """The rules of the Admin and Baseline tiers."""

    def __init__(self, world: World, identities: Identities, matcher: RuleMatcher) -> None:
        self._identities, self._matcher = identities, matcher
        policies = sorted(
            (each for each in world.policies if each.kind is PolicyKind.CLUSTER_NETWORK_POLICY),
            key=lambda policy: policy.specs[0].get("priority", 0),
        )
        self._tiers = {
            tier: [
                entry
                for policy in policies
                if policy.specs[0].get("tier") == tier
                for entry in _entries(policy, identities.cluster_name(policy.cluster))
            ]
            for tier in ("Admin", "Baseline")
        }

    def admin(self, flow: Flow, direction: Direction) -> DirectionDecision | None:
        """Return the decision of the Admin tier; None on Pass or without a match."""
        return self._decide("Admin", flow, direction)

    def baseline(self, flow: Flow, direction: Direction) -> DirectionDecision | None:
        """Return the decision of the Baseline tier; None on Pass or without a match."""
        return self._decide("Baseline", flow, direction)

    def rules(self, tier: str, pod: Endpoint, direction: Direction) -> Iterator[tuple[str, AdditiveRule]]:
        """Yield (action, rule) for the rules of a tier that apply to a pod, in evaluation order."""
        labels = self._identities.pod_labels(pod)
        for entry in self._tiers[tier]:
            if entry.rule.direction is direction and matches(entry.subject, labels):
                yield entry.action, entry.rule

    def _decide(self, tier: str, flow: Flow, direction: Direction) -> DirectionDecision | None:
        pod = flow.target if direction is Direction.INGRESS else flow.source
        for action, rule in self.rules(tier, pod, direction):
            if self._matcher.first_match((rule,), flow, direction):
                return None if action == "Pass" else DirectionDecision(action == "Accept", rule.path)
        return None


def _entries(policy: Policy, cluster: str) -> Iterator[_Entry]:
    spec = policy.specs[0]
    local = equals(CLUSTER, cluster)
    subject = parse_pod_selection(spec.get("subject") or {}, (local,))
    for direction in Direction:
        for index, rule in enumerate(spec.get(direction.value) or ()):
            action = rule.get("action", "")
            items = rule.get(_PEER_FIELDS[direction]) or ()
            peers: RulePeers | None = _peers(items, (local,))
            if any(not _KNOWN_PEERS.intersection(item) for item in items) and action != "Accept":
                # Fail closed: a Deny or Pass rule with an unknown peer type denies all peers.
                action, peers = "Deny", None
            path = f"{policy.path}/{direction.value}/{index}"
            yield _Entry(
                subject, action, AdditiveRule(path, direction, action == "Deny", peers, _ports(rule.get("protocols")))
            )


def _peers(items: Sequence[Mapping[str, Any]], scope: Selector) -> RulePeers:
    return RulePeers(
        selectors=tuple(parse_pod_selection(item, scope) for item in items if "namespaces" in item or "pods" in item),
        blocks=tuple(IpBlock(parse_rule_cidr(each)) for item in items for each in item.get("networks") or ()),
    )


def parse_pod_selection(item: Mapping[str, Any], scope: Selector = ()) -> Selector:
    """Parse the `namespaces` or `pods` field of a subject or peer into a selector."""
    namespaces, pods = item.get("namespaces"), None
    if (selectors := item.get("pods")) is not None:
        namespaces, pods = selectors.get("namespaceSelector"), selectors.get("podSelector")
    return (*scope, *build_pod_selector(namespaces, pods))


def _ports(items: Sequence[Mapping[str, Any]] | None) -> tuple[PortMatch, ...] | None:
    if not items:
        return None
    return tuple(each for item in items for each in _parse_protocol(item))


def _parse_protocol(item: Mapping[str, Any]) -> Iterator[PortMatch]:
    if name := item.get("destinationNamedPort"):
        yield from (PortMatch(protocol, name=name) for protocol in (Protocol.TCP, Protocol.UDP, Protocol.SCTP))
    for protocol in (Protocol.TCP, Protocol.UDP, Protocol.SCTP):
        if (fields := item.get(protocol.value.lower())) is not None:
            port = fields.get("destinationPort") or {}
            numbers = port.get("range") or {"start": port.get("number"), "end": None}
            yield parse_port(protocol, numbers["start"], numbers["end"])
