"""Collect the rule chains of a pod for any policy engine, and the features that they do not model."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.cilium import CiliumEngine
from meshproof.analysis.policy.decide import Evaluator, subject_may_select, unmodelled_fields, unmodelled_policies
from meshproof.analysis.policy.lint import calico, cilium
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Direction,
    Endpoint,
    EndpointKind,
    Policy,
    PolicyKind,
    PolicySnapshot,
    format_field_path,
)
from meshproof.analysis.policy.settings import describe_unknown_settings, why_unenforced
from meshproof.analysis.policy.undeclared.additive import cilium_chains, kubernetes_chains
from meshproof.analysis.policy.undeclared.calico import calico_chains
from meshproof.analysis.policy.undeclared.flows import RuleChain


def build_chains(evaluator: Evaluator, pod: Endpoint, direction: Direction) -> tuple[RuleChain, ...]:
    """Return a pod's ordered policy rule lists for one direction; none if it has hostNetwork or no enforcement."""
    snapshot, engine = evaluator.snapshot, evaluator.engine
    if pod.kind is not EndpointKind.POD or why_unenforced(snapshot, pod):
        return ()
    if isinstance(engine, CalicoEngine):
        return tuple(calico_chains(snapshot, engine.view(pod.cluster), pod, direction))
    if isinstance(engine, CiliumEngine):
        return tuple(cilium_chains(snapshot, engine, pod, direction))
    return tuple(kubernetes_chains(snapshot, engine, pod, direction))


def describe_unmodelled(
    evaluator: Evaluator, pod: Endpoint, direction: Direction, chains: tuple[RuleChain, ...]
) -> Iterator[str]:
    """Describe each policy kind, field or setting that may affect a pod, but that its rule lists (`chains`) omit."""
    snapshot, engine = evaluator.snapshot, evaluator.engine
    yield from (f"{policy} {policy.reason}" for policy in unmodelled_policies(snapshot, pod, direction))
    if not isinstance(engine, CalicoEngine):
        yield from engine.cluster_policies.describe_ties(pod, direction)
    refused = _unparsed(evaluator, pod)
    rules = [match.rule for chain in chains for match in chain.matches]
    yield from describe_unknown_settings(snapshot, pod)
    for policy in snapshot.policies:
        in_scope = policy.cluster == pod.cluster and policy.namespace in ("", pod.namespace)
        if not in_scope or policy.kind is PolicyKind.STAGED_GLOBAL_NETWORK_POLICY:
            continue
        yield from (f"{policy.path} cannot be evaluated: {reason}" for other, reason in refused if other is policy)
        applies = any(rule.startswith(f"{policy.path}/") for rule in rules)
        if policy.kind in TIERED_KINDS:  # its rules vanish if all their peers are unknown
            applies = subject_may_select(policy.specs[0], snapshot, pod)
        if (error := find_validation_error(snapshot, policy)) and _may_apply(snapshot, policy, pod, direction):
            yield f"{policy.path} may not be enforced: {error}"
        for path in unmodelled_fields(policy):
            # A field outside the rules may change which pods the policy selects.
            section = str(path[0]).removesuffix("Deny")
            if section not in ("ingress", "egress") or (applies and section == direction.value):
                yield f"the field {format_field_path(path)} of {policy.path} is not modelled"


def describe_rejected(snapshot: PolicySnapshot, pod: Endpoint, direction: Direction) -> Iterator[str]:
    """Describe a pod's policies that the CNI rejected. Agents keep the last accepted version, which cannot be read."""
    for policy in snapshot.rejected:
        if policy.cluster == pod.cluster and _may_apply(snapshot, policy, pod, direction):
            yield f"{policy.path} was rejected, and an earlier version may be in force: {policy.rejection}"


def _may_apply(snapshot: PolicySnapshot, policy: Policy, pod: Endpoint, direction: Direction) -> bool:
    """Return whether a policy has rules for a pod or isolates it, or cannot be parsed to tell."""
    evaluator = Evaluator(replace(snapshot, policies=(policy,), endpoints=(pod,)))
    return policy.namespace in ("", pod.namespace) and (
        bool(_unparsed(evaluator, pod))
        or any(
            chain.drops or any(match.rule.startswith(policy.path) for match in chain.matches)
            for chain in build_chains(evaluator, pod, direction)
        )
    )


def _unparsed(evaluator: Evaluator, pod: Endpoint) -> Sequence[tuple[Policy, str]]:
    engine = evaluator.engine
    return engine.view(pod.cluster).invalid_policies if isinstance(engine, CalicoEngine) else engine.invalid_policies


def find_validation_error(snapshot: PolicySnapshot, policy: Policy) -> str:
    """Return an error for which Felix or the Cilium agent ignores a policy that the API server has stored, or ""."""
    match policy.kind:
        case PolicyKind.CILIUM_NETWORK_POLICY | PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY:
            if snapshot.options_of(policy.cluster).settings.get("enable-l7-proxy") == "false" and _has_l7_rules(policy):
                return "it has L7 rules, and Cilium runs with enable-l7-proxy=false"
            issues = cilium.check_policy({"specs": policy.specs}, clusterwide=not policy.namespace)
        case PolicyKind.NETWORK_POLICY | PolicyKind.GLOBAL_NETWORK_POLICY:
            issues = calico.check_policy(
                policy.specs[0], "NetworkPolicy" if policy.namespace else "GlobalNetworkPolicy"
            )
        case _:
            return ""
    return next((issue.message for issue in issues if issue.check == "invalid"), "")


def _has_l7_rules(policy: Policy) -> bool:
    rules = (rule or {} for spec in policy.specs for direction in Direction for rule in spec.get(direction.value) or ())
    return any(ports.get("rules") for rule in rules for ports in rule.get("toPorts") or ())
