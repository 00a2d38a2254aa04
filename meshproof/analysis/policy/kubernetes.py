"""Parse and evaluate NetworkPolicy (networking.k8s.io) and the tiered kinds of policy.networking.k8s.io.

The Admin tier comes first, in ascending priority; the first matching rule accepts, denies or passes the flow.
NetworkPolicy then applies to isolated pods, and the Baseline tier to all others.

A pod is non-isolated in a direction until a policy selects it; then only the union of the rules is allowed. Selectors
match pods in the local cluster only; remote pods match by ipBlock.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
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
    SpecIndex,
    parse_port,
    parse_specs,
)
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE, Identities, build_pod_selector, same_node
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    EngineOptions,
    Flow,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
)
from meshproof.analysis.policy.selectors.label_selector import (
    Selector,
    equals,
    find_conflict,
    matches,
    parse_label_selector,
)
from meshproof.analysis.policy.sets import parse_cidr

ADMIN, BASELINE = "Admin", "Baseline"
MAX_PRIORITY = 1000

_PEER_FIELDS = {Direction.INGRESS: "from", Direction.EGRESS: "to"}
_RUN_TIME_PEERS = ("nodes", "domainNames")
_KNOWN_PEERS = {"namespaces", "pods", "networks", *_RUN_TIME_PEERS}

type _PeerScope = Callable[[Mapping[str, Any]], Selector]
"""Returns the cluster requirement that applies to a peer of a rule."""


def to_cluster_spec(policy: Policy) -> Mapping[str, Any]:
    """Return an Admin or Baseline policy's `spec` in ClusterNetworkPolicy form; KeyError or ValueError if invalid."""
    spec = policy.specs[0]
    if policy.kind is PolicyKind.CLUSTER_NETWORK_POLICY:
        return spec
    rules = {direction.value: list(map(_convert_rule, spec.get(direction.value) or ())) for direction in Direction}
    if policy.kind is PolicyKind.ADMIN_NETWORK_POLICY:
        return {**spec, **rules, "tier": ADMIN}
    return {**spec, **rules, "tier": BASELINE, "priority": MAX_PRIORITY}


def precedence(spec: Mapping[str, Any]) -> tuple[str, int]:
    """Return the (tier, priority) of a v1alpha2 `spec`. Raises KeyError or ValueError if either is invalid."""
    if spec["tier"] not in (ADMIN, BASELINE):
        raise ValueError(f"unknown tier {spec['tier']!r}")
    return spec["tier"], int(spec["priority"])


def _convert_rule(rule: Mapping[str, Any]) -> Mapping[str, Any]:
    action = "Accept" if rule["action"] == "Allow" else rule["action"]
    return {**rule, "action": action, "protocols": list(map(_convert_port, rule.get("ports") or ()))}


def _convert_port(port: Mapping[str, Any]) -> Mapping[str, Any]:
    if name := port.get("namedPort"):
        return {"destinationNamedPort": name}
    fields = port.get("portRange") or port["portNumber"]
    protocol = fields.get("protocol") or "TCP"
    if protocol not in PORT_PROTOCOLS:
        raise ValueError(f"unknown protocol {protocol!r}")
    destination = {"range": fields} if port.get("portRange") else {"number": fields["port"]}
    return {protocol.lower(): {"destinationPort": destination}}


def is_in_tier(snapshot: PolicySnapshot, policy: Policy) -> bool:
    """Return whether a policy is evaluated in the Admin or Baseline tier."""
    if snapshot.engine is not Engine.CILIUM:
        return policy.kind in TIERED_KINDS
    unmodelled = {
        (policy.cluster, policy.name) for policy in snapshot.unmodelled if policy.kind == "ClusterNetworkPolicy"
    }
    return policy.kind is PolicyKind.CLUSTER_NETWORK_POLICY and (policy.cluster, policy.name) not in unmodelled


class ClusterPolicies:
    """The policies of the Admin and Baseline tiers. `specs` has them in evaluation order."""

    def __init__(self, snapshot: PolicySnapshot, identities: Identities) -> None:
        self._identities = identities
        is_cilium = snapshot.engine is Engine.CILIUM

        def parse(policy: Policy) -> tuple[ParsedSpec]:
            options = snapshot.options_of(policy.cluster) if is_cilium else None
            return (parse_cluster_policy(policy, identities.cluster_name(policy.cluster), cilium=options),)

        specs, self.invalid_policies = parse_specs(
            (policy for policy in snapshot.policies if is_in_tier(snapshot, policy)), parse
        )
        self.specs = sorted(specs, key=lambda spec: (spec.tier != ADMIN, spec.priority))
        self.ties = list(_find_ties(self.specs))

    def decide(self, tier: str, matcher: RuleMatcher, flow: Flow, direction: Direction) -> DirectionDecision | None:
        """Return the decision of the Admin or Baseline tier on a flow; None if no rule matches, or a Pass rule does."""
        rule = matcher.first_match(self.rules(tier, flow.subject(direction), direction), flow, direction)
        return None if rule is None or rule.passes else DirectionDecision(not rule.deny, rule.path)

    def rules(self, tier: str, pod: Endpoint, direction: Direction) -> Iterator[AdditiveRule]:
        """Yield the rules of a tier that apply to a pod, in evaluation order."""
        for spec in self.specs:
            if spec.tier == tier and self._selects(spec, pod):
                yield from (rule for rule in spec.rules if rule.direction is direction)

    def unresolved(self, matcher: RuleMatcher, flow: Flow, direction: Direction) -> str:
        """Name a priority tie, or a `nodes` or `domainNames` rule, that may change a flow's decision; "" if none."""
        pod = flow.subject(direction)
        rules = (rule for tier in (ADMIN, BASELINE) for rule in self.rules(tier, pod, direction))
        rule = matcher.first_unresolved(rules, flow, direction)
        return rule.path if rule else next(self.describe_ties(pod, direction), "")

    def describe_ties(self, pod: Endpoint, direction: Direction) -> Iterator[str]:
        """Describe the pairs of a pod's policies whose order the API leaves to the implementation."""
        for first, second, tied in self.ties:
            if tied is direction and self._selects(first, pod) and self._selects(second, pod):
                yield f"{first.path} and {second.path} have the same priority, so their order is undefined"

    def _selects(self, spec: ParsedSpec, pod: Endpoint) -> bool:
        return matches(spec.subject, self._identities.pod_labels(pod))


def _find_ties(specs: Sequence[ParsedSpec]) -> Iterator[tuple[ParsedSpec, ParsedSpec, Direction]]:
    """Yield (spec, spec, direction) for policies of equal priority that may select one pod and differ in action."""
    for first, second in combinations(specs, 2):
        tied = (first.tier, first.priority) == (second.tier, second.priority)
        for direction in Direction if tied and not find_conflict((*first.subject, *second.subject)) else ():
            left, right = (
                {(rule.deny, rule.passes) for rule in spec.rules if rule.direction is direction}
                for spec in (first, second)
            )
            if left and right and len(left | right) > 1:
                yield first, second, direction


def parse_cluster_policy(policy: Policy, cluster: str, *, cilium: EngineOptions | None = None) -> ParsedSpec:
    """Parse a ClusterNetworkPolicy or (Baseline)AdminNetworkPolicy. Raises KeyError or ValueError if it is invalid.

    If `cilium` has the options of a Cilium cluster, peers can be in other clusters (pkg/k8s/cluster_network_policy.go
    of Cilium 1.20). A `namespaces` peer always can. A `pods` peer can if its selector tests the cluster label, or if
    `policy-default-local-cluster` is off.
    """
    spec, local = to_cluster_spec(policy), (equals(CLUSTER, cluster),)

    def scope(peer: Mapping[str, Any]) -> Selector:
        if cilium is None:
            return local
        pods = peer.get("pods")
        if pods is None or any(term.key == CLUSTER for term in parse_label_selector(pods.get("podSelector"))):
            return ()
        return local if cilium.default_local_cluster else ()

    rules = tuple(
        _tiered_rule(rule, f"{policy.path}/{direction.value}/{index}", direction, scope)
        for direction in Direction
        for index, rule in enumerate(spec.get(direction.value) or ())
    )
    subject = parse_pod_selection(spec["subject"], local)
    return ParsedSpec(policy, policy.path, subject, rules, frozenset(), *precedence(spec))


def _tiered_rule(fields: Mapping[str, Any], path: str, direction: Direction, scope: _PeerScope) -> AdditiveRule:
    action, items = fields["action"], fields.get(_PEER_FIELDS[direction]) or ()
    if action not in ("Accept", "Deny", "Pass"):
        raise ValueError(f"unknown action {action!r}")
    if any(_KNOWN_PEERS.isdisjoint(entry) for entry in items):
        # The API fails closed on an unknown peer type: Accept matches nothing, Deny and Pass deny all traffic.
        return AdditiveRule(path, direction, action != "Accept", RulePeers() if action == "Accept" else None, None)
    ports = tuple(port for entry in fields.get("protocols") or () for port in _parse_protocol(entry))
    return AdditiveRule(
        path, direction, action == "Deny", _tiered_peers(items, scope), ports or None, passes=action == "Pass"
    )


def _tiered_peers(items: Sequence[Mapping[str, Any]], scope: _PeerScope) -> RulePeers:
    return RulePeers(
        selectors=tuple(
            parse_pod_selection(peer, scope(peer)) for peer in items if "namespaces" in peer or "pods" in peer
        ),
        blocks=tuple(IpBlock(parse_cidr(cidr)) for peer in items for cidr in peer.get("networks") or ()),
        unresolved=", ".join(field for field in _RUN_TIME_PEERS if any(field in peer for peer in items)),
        domains=tuple(name for peer in items for name in peer.get("domainNames") or ()),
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


class KubernetesEngine:
    """Evaluates flows as the Kubernetes API specifies, without CNI-specific behaviour."""

    def __init__(self, snapshot: PolicySnapshot) -> None:
        identities = Identities(snapshot)
        specs, self.invalid_policies = parse_specs(
            (policy for policy in snapshot.policies if policy.kind is PolicyKind.KUBERNETES_NETWORK_POLICY),
            lambda policy: (parse_network_policy(policy, identities.cluster_name(policy.cluster)),),
        )
        self.index = SpecIndex(specs, identities)
        self._matcher = RuleMatcher(identities, cidrs_match_pods=True, cidrs_match_nodes=True)
        self.cluster_policies = ClusterPolicies(snapshot, identities)
        self.invalid_policies += self.cluster_policies.invalid_policies

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return whether policy allows a flow's egress at its source or ingress at its target, and by which rule."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        if pod.kind is not EndpointKind.POD:
            return DirectionDecision(True, "not-policed")
        if peer is pod:
            return DirectionDecision(True, "itself")
        if direction is Direction.INGRESS and peer.kind is not EndpointKind.POD and same_node(pod, peer):
            return DirectionDecision(True, "node-to-local-pod")
        decision = self._evaluate_tiers(flow, direction)
        unresolved = self.cluster_policies.unresolved(self._matcher, flow, direction)
        return replace(decision, unresolved=unresolved) if unresolved else decision

    def _evaluate_tiers(self, flow: Flow, direction: Direction) -> DirectionDecision:
        if (admin := self.cluster_policies.decide(ADMIN, self._matcher, flow, direction)) is not None:
            return admin
        rules = self.index.effective_rules(flow.subject(direction), direction)
        if rules.isolated_by:
            rule = self._matcher.first_match(rules.allow_rules, flow, direction)
            return DirectionDecision(bool(rule), rule.path if rule else "isolated", isolated_by=rules.isolated_by)
        baseline = self.cluster_policies.decide(BASELINE, self._matcher, flow, direction)
        return baseline or DirectionDecision(True, "non-isolated")


def parse_network_policy(policy: Policy, cluster: str, *, local_peers: bool = True, meshed: bool = False) -> ParsedSpec:
    """Parse a NetworkPolicy.

    Args:
        policy: the object.
        cluster: the Cluster Mesh name of its cluster.
        local_peers: peer selectors match only pods in the local cluster.
        meshed: a podSelector that tests Cilium's cluster label overrides `local_peers`.
    """
    spec = policy.specs[0]
    types = spec.get("policyTypes") or ["Ingress", *(["Egress"] if spec.get("egress") else [])]
    directions = [direction for direction in Direction if direction.value.capitalize() in types]
    local = equals(CLUSTER, cluster)
    scope = (local,) if local_peers else ()
    return ParsedSpec(
        policy=policy,
        path=policy.path,
        subject=(local, equals(NAMESPACE, policy.namespace), *parse_label_selector(spec.get("podSelector"))),
        rules=tuple(
            AdditiveRule(
                path=f"{policy.path}/{direction.value}/{index}",
                direction=direction,
                deny=False,
                peers=_peers((rule or {}).get(_PEER_FIELDS[direction]), policy.namespace, scope, meshed),
                ports=_parse_ports((rule or {}).get("ports")),
            )
            for direction in directions
            for index, rule in enumerate(spec.get(direction.value) or ())
        ),
        isolates=frozenset(directions),
    )


def _parse_ports(items: Sequence[Mapping[str, Any]] | None) -> tuple[PortMatch, ...] | None:
    """Parse a rule's `ports`; None (all ports) if the list is absent or empty."""
    if not items:
        return None
    return tuple(
        parse_port(Protocol(port.get("protocol") or "TCP"), port.get("port"), port.get("endPort")) for port in items
    )


def _peers(
    items: Sequence[Mapping[str, Any]] | None, namespace: str, local: Selector, meshed: bool
) -> RulePeers | None:
    if not items:
        return None
    selectors, blocks = [], []
    for peer in items:
        has_cluster = any(term.key == CLUSTER for term in parse_label_selector(peer.get("podSelector")))
        scope = () if meshed and has_cluster else local
        if (block := peer.get("ipBlock")) is not None:
            blocks.append(IpBlock(parse_cidr(block["cidr"]), tuple(map(parse_cidr, block.get("except") or ()))))
        elif peer.get("namespaceSelector") is not None:
            selectors.append((*scope, *build_pod_selector(peer["namespaceSelector"], peer.get("podSelector"))))
        elif peer.get("podSelector") is not None:
            selectors.append((*scope, equals(NAMESPACE, namespace), *parse_label_selector(peer["podSelector"])))
    return RulePeers(tuple(selectors), tuple(blocks))
