"""Evaluate ClusterNetworkPolicy, AdminNetworkPolicy and BaselineAdminNetworkPolicy (policy.networking.k8s.io).

The Admin tier comes first, in ascending priority; the first matching rule accepts, denies or passes the flow.
NetworkPolicy then applies to isolated pods, and the Baseline tier to all others.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from typing import Any

from meshproof.analysis.policy.additive import (
    PORT_PROTOCOLS,
    AdditiveRule,
    IpBlock,
    ParsedSpec,
    PortMatch,
    RuleMatcher,
    RulePeers,
    parse_port,
    parse_specs,
)
from meshproof.analysis.policy.identity import CLUSTER, Identities, build_pod_selector
from meshproof.analysis.policy.kubernetes.admin_network_policy import ADMIN, BASELINE, precedence, to_cluster_spec
from meshproof.analysis.policy.model import TIERED_KINDS, Direction, DirectionDecision, Endpoint, Flow, Policy, World
from meshproof.analysis.policy.selectors.label_selector import Selector, equals, find_conflict, matches
from meshproof.analysis.policy.sets.cidrs import parse_cidr

_PEER_FIELDS = {Direction.INGRESS: "from", Direction.EGRESS: "to"}
_RUN_TIME_PEERS = ("nodes", "domainNames")
_KNOWN_PEERS = {"namespaces", "pods", "networks", *_RUN_TIME_PEERS}


class ClusterPolicies:
    """The policies of the Admin and Baseline tiers. `specs` has them in evaluation order."""

    def __init__(self, world: World, identities: Identities, matcher: RuleMatcher) -> None:
        self._identities, self._matcher = identities, matcher
        specs, self.invalid_policies = parse_specs(
            (each for each in world.policies if each.kind in TIERED_KINDS),
            lambda policy: (parse_cluster_policy(policy, identities.cluster_name(policy.cluster)),),
        )
        self.specs = sorted(specs, key=lambda spec: (spec.tier != ADMIN, spec.priority))
        self.ties = list(_find_ties(self.specs))

    def decide(self, tier: str, flow: Flow, direction: Direction) -> DirectionDecision | None:
        """Return the decision of a tier; None on Pass or without a match."""
        rule = self._matcher.first_match(self.rules(tier, flow.subject(direction), direction), flow, direction)
        return None if rule is None or rule.passes else DirectionDecision(not rule.deny, rule.path)

    def rules(self, tier: str, pod: Endpoint, direction: Direction) -> Iterator[AdditiveRule]:
        """Yield the rules of a tier that apply to a pod, in evaluation order."""
        for spec in self.specs:
            if spec.tier == tier and self._selects(spec, pod):
                yield from (rule for rule in spec.rules if rule.direction is direction)

    def unresolved(self, flow: Flow, direction: Direction) -> str:
        """Name a tie, or a rule with `nodes` or `domainNames`, that may change the decision; "" if there is none."""
        pod = flow.subject(direction)
        rules = (rule for tier in (ADMIN, BASELINE) for rule in self.rules(tier, pod, direction))
        rule = self._matcher.first_unresolved(rules, flow, direction)
        return rule.path if rule else next(self.describe_ties(pod, direction), "")

    def describe_ties(self, pod: Endpoint, direction: Direction) -> Iterator[str]:
        """Describe the pairs of a pod's policies whose order the API leaves to the implementation."""
        for first, second, tied in self.ties:
            if tied is direction and self._selects(first, pod) and self._selects(second, pod):
                yield f"{first.path} and {second.path} have the same priority, so their order is undefined"

    def _selects(self, spec: ParsedSpec, pod: Endpoint) -> bool:
        return matches(spec.subject, self._identities.pod_labels(pod))


def _find_ties(specs: Sequence[ParsedSpec]) -> Iterator[tuple[ParsedSpec, ParsedSpec, Direction]]:
    """Yield the pairs with the same priority that may select the same pod and have different actions."""
    for first, second in combinations(specs, 2):
        tied = (first.tier, first.priority) == (second.tier, second.priority)
        for direction in Direction if tied and not find_conflict((*first.subject, *second.subject)) else ():
            left, right = (
                {(rule.deny, rule.passes) for rule in spec.rules if rule.direction is direction}
                for spec in (first, second)
            )
            if left and right and len(left | right) > 1:
                yield first, second, direction


def parse_cluster_policy(policy: Policy, cluster: str) -> ParsedSpec:
    """Parse a policy of one of the `TIERED_KINDS`. Raises KeyError or ValueError if it is invalid."""
    spec, local = to_cluster_spec(policy), (equals(CLUSTER, cluster),)
    rules = tuple(
        _rule(rule, f"{policy.path}/{direction.value}/{index}", direction, local)
        for direction in Direction
        for index, rule in enumerate(spec.get(direction.value) or ())
    )
    subject = parse_pod_selection(spec["subject"], local)
    return ParsedSpec(policy, policy.path, subject, rules, frozenset(), *precedence(spec))


def _rule(fields: Mapping[str, Any], path: str, direction: Direction, scope: Selector) -> AdditiveRule:
    action, items = fields["action"], fields.get(_PEER_FIELDS[direction]) or ()
    if action not in ("Accept", "Deny", "Pass"):
        raise ValueError(f"unknown action {action!r}")
    if any(_KNOWN_PEERS.isdisjoint(item) for item in items):
        # The API fails closed on an unknown peer type: Accept matches nothing, Deny and Pass deny all traffic.
        return AdditiveRule(path, direction, action != "Accept", RulePeers() if action == "Accept" else None, None)
    ports = tuple(each for item in fields.get("protocols") or () for each in _parse_protocol(item))
    return AdditiveRule(path, direction, action == "Deny", _peers(items, scope), ports or None, passes=action == "Pass")


def _peers(items: Sequence[Mapping[str, Any]], scope: Selector) -> RulePeers:
    return RulePeers(
        selectors=tuple(parse_pod_selection(item, scope) for item in items if "namespaces" in item or "pods" in item),
        blocks=tuple(IpBlock(parse_cidr(each)) for item in items for each in item.get("networks") or ()),
        unresolved=", ".join(field for field in _RUN_TIME_PEERS if any(field in item for item in items)),
        domains=tuple(name for item in items for name in item.get("domainNames") or ()),
    )


def parse_pod_selection(item: Mapping[str, Any], scope: Selector = ()) -> Selector:
    """Parse the `namespaces` or `pods` field of a subject or peer into a selector."""
    namespaces, pods = item.get("namespaces"), None
    if (selectors := item.get("pods")) is not None:
        namespaces, pods = selectors.get("namespaceSelector"), selectors.get("podSelector")
    return (*scope, *build_pod_selector(namespaces, pods))


def _parse_protocol(item: Mapping[str, Any]) -> Iterator[PortMatch]:
    for protocol in PORT_PROTOCOLS:
        if name := item.get("destinationNamedPort"):
            yield PortMatch(protocol, name=name)
        if (fields := item.get(protocol.value.lower())) is not None:
            port = fields.get("destinationPort") or {}
            numbers = port.get("range") or {"start": port.get("number"), "end": None}
            yield parse_port(protocol, numbers["start"], numbers["end"])
