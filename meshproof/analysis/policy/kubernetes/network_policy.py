"""Parse and evaluate Kubernetes NetworkPolicy (networking.k8s.io/v1).

A pod is non-isolated in a direction until a policy selects it; then only the union of the rules is allowed. Selectors
match pods in the local cluster only; remote pods match by ipBlock.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from meshproof.analysis.policy.additive import (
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
from meshproof.analysis.policy.kubernetes.admin_network_policy import ADMIN, BASELINE
from meshproof.analysis.policy.kubernetes.cluster_network_policy import ClusterPolicies
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    EndpointKind,
    Flow,
    Policy,
    PolicyKind,
    Protocol,
    World,
)
from meshproof.analysis.policy.selectors.label_selector import Selector, equals, parse_label_selector
from meshproof.analysis.policy.sets.cidrs import parse_cidr

_PEER_FIELDS = {Direction.INGRESS: "from", Direction.EGRESS: "to"}


class KubernetesEngine:
    """Evaluates flows as the Kubernetes API specifies, without CNI-specific behaviour."""

    def __init__(self, world: World) -> None:
        identities = Identities(world)
        specs, self.invalid_policies = parse_specs(
            (each for each in world.policies if each.kind is PolicyKind.KUBERNETES_NETWORK_POLICY),
            lambda policy: (parse_network_policy(policy, identities.cluster_name(policy.cluster)),),
        )
        self.index = SpecIndex(specs, identities)
        self._matcher = RuleMatcher(identities, cidrs_match_pods=True, cidrs_match_nodes=True)
        self.cluster_policies = ClusterPolicies(world, identities, self._matcher)
        self.invalid_policies += self.cluster_policies.invalid_policies

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Evaluate egress at the source or ingress at the target."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        if pod.kind is not EndpointKind.POD:
            return DirectionDecision(True, "not-policed")
        if peer is pod:
            return DirectionDecision(True, "itself")
        if direction is Direction.INGRESS and peer.kind is not EndpointKind.POD and same_node(pod, peer):
            return DirectionDecision(True, "node-to-local-pod")
        decision, unresolved = self._evaluate_tiers(flow, direction), self.cluster_policies.unresolved(flow, direction)
        return replace(decision, unresolved=unresolved) if unresolved else decision

    def _evaluate_tiers(self, flow: Flow, direction: Direction) -> DirectionDecision:
        if (admin := self.cluster_policies.decide(ADMIN, flow, direction)) is not None:
            return admin
        rules = self.index.effective_rules(flow.subject(direction), direction)
        if rules.isolated_by:
            rule = self._matcher.first_match(rules.allow_rules, flow, direction)
            return DirectionDecision(bool(rule), rule.path if rule else "isolated", isolated_by=rules.isolated_by)
        return self.cluster_policies.decide(BASELINE, flow, direction) or DirectionDecision(True, "non-isolated")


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
        parse_port(Protocol(each.get("protocol") or "TCP"), each.get("port"), each.get("endPort")) for each in items
    )


def _peers(
    items: Sequence[Mapping[str, Any]] | None, namespace: str, local: Selector, meshed: bool
) -> RulePeers | None:
    if not items:
        return None
    selectors, blocks = [], []
    for item in items:
        has_cluster = any(each.key == CLUSTER for each in parse_label_selector(item.get("podSelector")))
        scope = () if meshed and has_cluster else local
        if (block := item.get("ipBlock")) is not None:
            blocks.append(IpBlock(parse_cidr(block["cidr"]), tuple(map(parse_cidr, block.get("except") or ()))))
        elif item.get("namespaceSelector") is not None:
            selectors.append((*scope, *build_pod_selector(item["namespaceSelector"], item.get("podSelector"))))
        elif item.get("podSelector") is not None:
            selectors.append((*scope, equals(NAMESPACE, namespace), *parse_label_selector(item["podSelector"])))
    return RulePeers(tuple(selectors), tuple(blocks))
