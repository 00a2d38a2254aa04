"""Decide whether the policy objects prove that a flow is denied. What cannot be evaluated proves nothing."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache

from meshproof.analysis.policy.calico.rules import CalicoAction
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.identity import same_node
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    Flow,
    PolicySnapshot,
)
from meshproof.analysis.policy.selectors.satisfiable import UndecidedError, selector_keys, solve
from meshproof.analysis.policy.selectors.syntax import Selector
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.allowed import build_chains, describe_rejected, describe_unmodelled
from meshproof.analysis.policy.undeclared.witness import PACKETS, PeerClasses
from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import Gap, Policies
from meshproof.model.plan import Plan

_LABEL_PARTS = ("endpoints", "namespaces", "accounts")
_RULE_PARTS = ("objects", "services", "settings")
_RUN_TIME_KEYS = frozenset({flows.UNRESOLVED.key, flows.NAME})
_ACCOUNT_LABEL_KEYS = ('"serviceAccounts"', '"serviceAccountSelector"', "pcsa.")
"""The strings by which a Calico policy refers to the labels of a ServiceAccount. No other engine can."""


def relevant_gaps(policies: Policies, parts: Sequence[str] = (*_LABEL_PARTS, *_RULE_PARTS)) -> list[Gap]:
    """Return what could not be read (`Gap`) of the fields `parts` of the policy facts.

    Unread ServiceAccounts count only if a policy selects by their labels.
    """
    gaps = policies.gaps_in(*parts)
    return [gap for gap in gaps if gap.parts != ("accounts",) or _uses_account_labels(policies)]


@cached_on_facts
def _uses_account_labels(policies: Policies) -> bool:
    return any(key in policy.document for policy in policies.objects for key in _ACCOUNT_LABEL_KEYS)


@dataclass(frozen=True)
class Denial:
    """A flow that policy certainly denies, with the direction (egress or ingress) and the decision that denies it."""

    flow: Flow
    direction: Direction
    decision: DirectionDecision

    @property
    def pod(self) -> Endpoint:
        """The pod whose policies deny the flow."""
        return self.flow.subject(self.direction)


class DenialFinder:
    """Finds the flows that policy certainly denies. What was not read or is not modelled never counts as a denial."""

    def __init__(self, plan: Plan, policies: Policies, snapshot: PolicySnapshot) -> None:
        self._plan = plan
        self._policies = policies
        self._snapshot = snapshot
        self._evaluator = Evaluator(snapshot)
        self._pods = {(pod.cluster, pod.namespace, pod.name): pod for pod in snapshot.endpoints}
        self._cached_chains = cache(self._build_exact_chains)

    def find(self, flow: Flow, directions: Iterable[Direction]) -> Denial | None:
        """Return the denial in the first of `directions` in which policy certainly denies a flow; or None.

        Each direction is judged alone: a certain denial of egress counts even if the ingress decision is unknown.
        """
        for direction in directions:
            if flow.subject(direction).kind is not EndpointKind.POD:
                continue
            decision = self._evaluator.decide_direction(flow, direction)
            if not decision.allowed and not decision.unresolved and self._is_certain(flow, direction):
                return Denial(flow, direction, decision)
        return None

    def find_for_all(self, peers: Selector, example: Flow, direction: Direction) -> Denial | None:
        """Return a denial if policy denies a pod's traffic with every peer that `peers` selects; otherwise None.

        `example` is one such flow. It supplies the pod, the protocol and the port, and is the flow of the result.
        """
        pod = example.subject(direction)
        chains = self._exact_chains(pod, direction)
        decision = self._evaluator.decide_direction(example, direction)
        if chains is None or decision.allowed:
            return None
        allowed = flows.all_of(peers, _same_port(example), flows.any_of(*flows.allowed_by_rule(chains).values()))
        classes = PeerClasses(self._plan, self._snapshot).classes(selector_keys(allowed), pod.cluster)
        if any(_may_hold(peer_class, allowed) for peer_class in classes):
            return None
        return Denial(example, direction, decision)

    def _is_certain(self, flow: Flow, direction: Direction) -> bool:
        pod = flow.subject(direction)
        peer = flow.source if direction is Direction.INGRESS else flow.target
        chains = self._exact_chains(pod, direction)
        if chains is None or self._is_unread(peer.cluster, *_LABEL_PARTS):
            return False
        if self._knows_identity(pod, peer):
            return True
        if self._is_unread(pod.cluster, "remotes") or self._has_unlisted_backends(pod.cluster, flow):
            return False
        if direction is Direction.INGRESS and self._admits_after_snat(flow):
            return False
        return not _may_allow_at_run_time(chains, flow)

    def _exact_chains(self, pod: Endpoint, direction: Direction) -> Sequence[flows.RuleChain] | None:
        """Return a pod's rules; None if some that may apply to it were not read or are not modelled."""
        return self._cached_chains((pod.cluster, pod.namespace, pod.name), direction)

    def _build_exact_chains(self, key: tuple[str, str, str], direction: Direction) -> Sequence[flows.RuleChain] | None:
        pod = self._pods[key]
        if self._is_unread(pod.cluster, *_LABEL_PARTS, *_RULE_PARTS):
            return None
        if any(describe_rejected(self._snapshot, pod, direction)):
            return None
        chains = build_chains(self._evaluator, pod, direction)
        return None if any(describe_unmodelled(self._evaluator, pod, direction, chains)) else chains

    def _is_unread(self, cluster: str, *parts: str) -> bool:
        return any(gap.region in (cluster, "") for gap in relevant_gaps(self._policies, parts))

    def _knows_identity(self, pod: Endpoint, peer: Endpoint) -> bool:
        """Return whether the policy engine knows a peer by its pod identity, and not just by its address."""
        is_cluster_mesh = self._snapshot.engine is Engine.CILIUM and self._snapshot.options.meshed
        return peer.kind is EndpointKind.POD and (peer.cluster == pod.cluster or is_cluster_mesh)

    def _has_unlisted_backends(self, cluster: str, flow: Flow) -> bool:
        """Return whether a Service without a selector has the flow's port. Its EndpointSlices are not read."""
        for service in self._snapshot.services:
            ports = {port for _, _, port in service.backends}
            if service.cluster == cluster and service.selector is None and flow.port in ports:
                return True
        return False

    def _admits_after_snat(self, flow: Flow) -> bool:
        """Return whether the target's ingress policy would allow a flow after SNAT to the source node's address.

        Native CNIs apply that SNAT by default to traffic between VPCs.
        """
        source = flow.source
        if self._snapshot.options.meshed or source.kind is not EndpointKind.POD:
            return False
        hosts = (endpoint for endpoint in self._snapshot.endpoints if endpoint.kind is EndpointKind.HOST_POD)
        any_node = self._plan.region(source.cluster).node_cidrs[0][-1]
        address = next((host.address for host in hosts if same_node(host, source)), any_node)
        node = Endpoint(source.node, EndpointKind.NODE, address, source.cluster, node=source.node)
        translated = Flow(node, flow.target, flow.protocol, flow.port)
        return self._evaluator.decide_direction(translated, Direction.INGRESS).allowed


def _may_allow_at_run_time(chains: Sequence[flows.RuleChain], flow: Flow) -> bool:
    """Return whether a rule for the flow's port has peers that only the policy engine resolves, such as DNS names."""
    for chain in chains:
        for match in chain.matches:
            if match.action is CalicoAction.DENY or _RUN_TIME_KEYS.isdisjoint(selector_keys(match.flows)):
                continue
            if _may_hold(match.flows, _same_port(flow)):
                return True
    return False


def _same_port(flow: Flow) -> Selector:
    return flows.all_of(flows.with_protocol(flow.protocol), flows.among(flows.PORT, [flow.port]))


def _may_hold(*conditions: Selector) -> bool:
    try:
        return bool(solve(*conditions, PACKETS))
    except UndecidedError:
        return True
