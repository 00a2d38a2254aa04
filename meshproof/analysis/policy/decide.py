"""Evaluate flows and find dead rules with the clusters' policy engine, and detect what it does not model."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from meshproof.analysis.policy.calico.dead_rules import find_dead_calico_rules
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.cilium import CiliumEngine
from meshproof.analysis.policy.dead_rules import find_dead_additive_rules
from meshproof.analysis.policy.identity import Identities
from meshproof.analysis.policy.kubernetes import KubernetesEngine, parse_pod_selection
from meshproof.analysis.policy.model import (
    DeadRule,
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    FieldPath,
    Flow,
    Policy,
    PolicyDecision,
    PolicySnapshot,
    UnmodelledPolicy,
)
from meshproof.analysis.policy.probe_policies import is_probe_policy
from meshproof.analysis.policy.read import CLUSTER_POLICY_GROUP, POLICY_KINDS
from meshproof.analysis.policy.schema import KINDS, validate_fields
from meshproof.analysis.policy.selectors.label_selector import matches

_API_TYPES = {POLICY_KINDS.get((version.rpartition("/")[0], kind)): (version, kind) for version, kind in KINDS}


class Evaluator:
    """Decides whether the network policies of a snapshot allow a flow. Reuse it: the policies are indexed once."""

    def __init__(self, snapshot: PolicySnapshot) -> None:
        self.snapshot = snapshot
        self.engine = _create_engine(snapshot)

    def decide(self, flow: Flow) -> PolicyDecision:
        """Return the policy decisions on a flow's egress at its source and on its ingress at its target."""
        return PolicyDecision(
            egress=self.decide_direction(flow, Direction.EGRESS), ingress=self.decide_direction(flow, Direction.INGRESS)
        )

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return the decision on a flow's egress or ingress, marked unresolved if an unmodelled policy may apply."""
        decision = self.engine.decide_direction(flow, direction)
        if not self.snapshot.unmodelled:
            return decision
        unmodelled = next(unmodelled_policies(self.snapshot, flow.subject(direction), direction), None)
        return replace(decision, unresolved=str(unmodelled)) if unmodelled else decision


def dead_rules(snapshot: PolicySnapshot) -> tuple[DeadRule, ...]:
    """Return the rules that never match, with reasons, except those for probe pods, which match only during a run."""
    find = find_dead_calico_rules if snapshot.engine is Engine.CALICO else find_dead_additive_rules
    return tuple(dead for dead in (*find(snapshot), *snapshot.ignored) if not is_probe_policy(dead.rule))


def _create_engine(snapshot: PolicySnapshot) -> CalicoEngine | CiliumEngine | KubernetesEngine:
    if snapshot.engine is Engine.CILIUM:
        return CiliumEngine(snapshot)
    if snapshot.engine is Engine.KUBERNETES:
        return KubernetesEngine(snapshot)
    return CalicoEngine(snapshot)


def unmodelled_policies(snapshot: PolicySnapshot, pod: Endpoint, direction: Direction) -> Iterator[UnmodelledPolicy]:
    """Yield each unmodelled policy that may apply to a pod in one direction."""
    for policy in snapshot.unmodelled:
        in_scope = policy.cluster == pod.cluster and policy.namespace in ("", pod.namespace)
        if not in_scope or pod.kind is not EndpointKind.POD:
            continue
        has_subject = (CLUSTER_POLICY_GROUP, policy.kind) in POLICY_KINDS
        if not has_subject or (policy.spec.get(direction.value) and subject_may_select(policy.spec, snapshot, pod)):
            yield policy


def unmodelled_fields(policy: Policy) -> Iterator[FieldPath]:
    """Yield the paths, relative to `spec`, of fields that are unknown or that the evaluator ignores."""
    version, kind = _API_TYPES[policy.kind]
    for spec in policy.specs:
        issues = validate_fields({"apiVersion": version, "kind": kind, "spec": spec})
        yield from (issue.path[1:] for issue in issues if issue.check == "unknown-field")
        yield from _ignored(spec, ())


def subject_may_select(spec: Mapping[str, Any], snapshot: PolicySnapshot, pod: Endpoint) -> bool:
    """Return whether the `subject` of a policy.networking.k8s.io policy may select a pod."""
    try:
        return matches(parse_pod_selection(spec["subject"]), Identities(snapshot).pod_labels(pod))
    except ValueError, KeyError, TypeError, AttributeError:  # an unreadable subject may select any pod
        return True


def _ignored(value: Any, path: FieldPath) -> Iterator[FieldPath]:
    """Yield the paths of Cilium's `fromRequires` and `toRequires`, which the evaluator ignores."""
    match path:
        case (_, _, "fromRequires" | "toRequires") if value:
            yield path
        case _ if isinstance(value, Mapping | list):
            for key, child in value.items() if isinstance(value, Mapping) else enumerate(value):
                yield from _ignored(child, (*path, key))
