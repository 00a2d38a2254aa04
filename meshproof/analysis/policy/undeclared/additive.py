"""Translate Kubernetes and Cilium policy rules into flow sets; the symbolic form of `policy.additive.RuleMatcher`."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from meshproof.analysis.policy import identity
from meshproof.analysis.policy.additive import AdditiveRule, PortMatch, RulePeers
from meshproof.analysis.policy.calico.rules import CalicoAction
from meshproof.analysis.policy.cilium import CiliumEngine
from meshproof.analysis.policy.kubernetes import ADMIN, BASELINE, KubernetesEngine
from meshproof.analysis.policy.model import Direction, Endpoint, PolicySnapshot, Protocol
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, LabelRequirement
from meshproof.analysis.policy.selectors.syntax import Equal, Has, In, Selector
from meshproof.analysis.policy.sets import IntervalSet
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.flows import (
    ALL_FLOWS,
    KIND,
    RuleChain,
    RuleMatch,
    all_of,
    any_of,
    constant,
    none_of,
    with_protocol,
    within,
)

_ATTRIBUTES = {
    identity.NAMESPACE: flows.NAMESPACE,
    identity.CLUSTER: flows.CLUSTER,
    identity.SERVICE_ACCOUNT: flows.ACCOUNT,
}
_WORLD = Equal(KIND, flows.WORLD)
_PODS = Equal(KIND, flows.POD)
_NODES = In(KIND, frozenset({flows.HOST, flows.NODE}))


def kubernetes_chains(
    snapshot: PolicySnapshot, engine: KubernetesEngine, pod: Endpoint, direction: Direction
) -> Iterator[RuleChain]:
    """Yield the rule lists that apply to a pod, in evaluation order: Admin tier, NetworkPolicy, Baseline tier."""
    translator = _Translator(snapshot, pod, ALL_FLOWS)
    applied = engine.index.effective_rules(pod, direction)
    yield translator.chain(engine.cluster_policies.rules(ADMIN, pod, direction))
    yield translator.chain(applied.allow_rules, drops=bool(applied.isolated_by))
    yield translator.chain(engine.cluster_policies.rules(BASELINE, pod, direction))


def cilium_chains(
    snapshot: PolicySnapshot, engine: CiliumEngine, pod: Endpoint, direction: Direction
) -> Iterator[RuleChain]:
    """Yield the rule lists that Cilium applies to a pod, in order: Admin tier, deny, allow, Baseline tier, default."""
    options = snapshot.options_of(pod.cluster)
    local = Equal(flows.CLUSTER, engine.index.identities.cluster_name(pod.cluster))
    external = _WORLD if options.meshed else any_of(_WORLD, all_of(_PODS, none_of(local)))
    by_cidr = any_of(
        external, *(peers for kind, peers in (("nodes", _NODES), ("pods", _PODS)) if options.cidrs_match(kind))
    )
    translator, applied = _Translator(snapshot, pod, by_cidr, external), engine.index.effective_rules(pod, direction)
    yield translator.chain(engine.cluster_policies.rules(ADMIN, pod, direction))
    yield translator.chain(applied.deny_rules)
    yield translator.chain(applied.allow_rules, drops=bool(applied.isolated_by))
    yield translator.chain(engine.cluster_policies.rules(BASELINE, pod, direction))
    yield translator.chain((), drops=options.enforcement_mode == "always")


@dataclass(frozen=True)
class _Translator:
    """Translates a pod's Kubernetes or Cilium rules to conditions on flows.

    Attributes:
        by_cidr: the only peers that a rule's CIDRs can match.
        external: the peers that have no Cilium identity, so that no pod or namespace label matches them.
    """

    snapshot: PolicySnapshot
    pod: Endpoint
    by_cidr: Selector
    external: Selector = _WORLD

    def chain(self, rules: Iterable[AdditiveRule], *, drops: bool = False) -> RuleChain:
        return RuleChain(tuple(map(self.rule, rules)), drops)

    def rule(self, rule: AdditiveRule) -> RuleMatch:
        action = CalicoAction.DENY if rule.deny else CalicoAction.PASS if rule.passes else CalicoAction.ALLOW
        peers = ALL_FLOWS if rule.peers is None else any_of(*self._peers(rule.peers, action))
        ports = ALL_FLOWS if rule.ports is None else any_of(*(self._ports(port, rule.direction) for port in rule.ports))
        return RuleMatch(rule.path, action, all_of(peers, ports))

    def _peers(self, peers: RulePeers, action: CalicoAction) -> Iterator[Selector]:
        yield from (all_of(*map(self._requirement, selector)) for selector in peers.selectors)
        yield all_of(self.by_cidr, within(flows.ADDRESS, peers.addresses))
        for field in filter(None, peers.unresolved.split(", ")):
            kind = _NODES if field.lower().endswith("nodes") else _WORLD
            if action is CalicoAction.ALLOW and field.endswith(("FQDNs", "Nodes", "Groups", "nodes", "domainNames")):
                # These never resolve to pods, so the intent can list them only by name.
                named = flows.with_names(peers.domains) if peers.domains else Equal(flows.NAME, f"selected by {field}")
                yield all_of(kind, named)
            else:
                yield all_of(kind, flows.unresolved(action))

    def _ports(self, span: PortMatch, direction: Direction) -> Selector:
        if span.name and direction is Direction.INGRESS:
            ports = flows.own_port(span.name, self.pod)
        elif span.name:
            ports = flows.peer_port(span.name, self.snapshot.endpoints)
        elif span.protocol in (Protocol.ICMP, Protocol.ICMPV6):
            ports = within(flows.ICMP, IntervalSet.of([(span.first * 256, span.last * 256 + 255)]))
        else:
            ports = within(flows.PORT, IntervalSet.of([(span.first, span.last)]))
        return all_of(with_protocol(span.protocol), ports)

    def _requirement(self, requirement: LabelRequirement) -> Selector:
        key = requirement.key
        if requirement.operator in (LabelOperator.NOT_IN, LabelOperator.DOES_NOT_EXIST):
            return none_of(self._requirement(requirement.negation))
        if key.startswith(identity.RESERVED):
            return all_of(self._reserved(key.removeprefix(identity.RESERVED)), constant(requirement.matches({key: ""})))
        visible = self._with_visible_label(key)
        if key.startswith(identity.NAMESPACE_LABELS):
            key = flows.namespace_label(key.removeprefix(identity.NAMESPACE_LABELS))
        else:
            key = _ATTRIBUTES.get(key, flows.LABEL + key)
        return all_of(
            visible, Has(key) if requirement.operator is LabelOperator.EXISTS else In(key, requirement.values)
        )

    def _reserved(self, name: str) -> Selector:
        return {
            flows.WORLD: self.external,
            "world-ipv4": all_of(self.external, flows.IPV4),
            "world-ipv6": all_of(self.external, flows.IPV6),
            "kube-apiserver": all_of(any_of(_NODES, _WORLD), Has(flows.API_SERVER)),
        }.get(name, Equal(KIND, name))

    def _with_visible_label(self, key: str) -> Selector:
        """Return a condition for the peers whose cluster's settings let a Cilium identity include the label `key`.

        A cluster without known settings is assumed to have those of the local cluster.
        """
        identities = identity.Identities(self.snapshot)
        locally = identities.is_visible(key, self.pod.cluster)
        differing = (
            Equal(flows.CLUSTER, identities.cluster_name(cluster))
            for cluster in self.snapshot.options_by_cluster
            if identities.is_visible(key, cluster) != locally
        )
        identified = ALL_FLOWS if self.external is _WORLD else none_of(self.external)
        return all_of(identified, none_of(*differing) if locally else any_of(*differing))
