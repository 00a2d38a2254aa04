"""Verify that each cluster has a policy that selects its database pods (NET-POL-014)."""

from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address

from meshproof import ClusterRef, Finding, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.policy.conformance.intent import planned_pod
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    Flow,
    Policy,
    PolicyKind,
    Protocol,
    World,
)
from meshproof.analysis.policy.read import world_of
from meshproof.analysis.policy.remainder.allowed import find_validation_error
from meshproof.analysis.policy.unmodelled import subject_may_select, unmodelled_policies
from meshproof.model.facts import (
    Policies,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_groups

STAGED = frozenset({PolicyKind.STAGED_GLOBAL_NETWORK_POLICY})
"""Kinds that preview a policy without enforcing it."""

_DEFAULT_DECIDERS = ("not-policed", "non-isolated", "default-allow", "itself")
_PROFILE = "profile/"
_EXTERNAL_PEER = Endpoint("external", EndpointKind.EXTERNAL, IPv4Address("192.0.2.1"))
_PORT = 1


@requirement("NET-POL-014", needs=["policy"])
def test_every_cluster_has_its_policy(plan: Plan, policies: Policies) -> Verdict:
    """Verify that each region's database labels are selected for ingress and egress (NET-POL-014)."""
    world = world_of(policies, plan)
    gaps = gap_findings(policies.gaps, "objects", "namespaces")
    unread = {gap.region for gap in policies.gaps if gap.concerns("objects", "namespaces")}
    violations: list[Finding] = []
    for region in plan.regions:
        if region.name in unread:
            continue
        local = [policy for policy in world.policies if policy.cluster == region.name and policy.kind not in STAGED]
        selecting = [(policy, selected_directions(world, policy, planned_pod(plan, region.name))) for policy in local]
        covered = {direction for _, directions in selecting for direction in directions}
        errors = [(policy, each, find_validation_error(world, policy)) for policy, each in selecting if each]
        valid = {direction for _, directions, error in errors if not error for direction in directions}
        gaps += (
            Finding(ClusterRef(region.name) + f": {policy.path}", "a valid policy", error)
            for policy, directions, error in errors
            if directions - valid
        )
        missing = [direction for direction in Direction if direction not in covered]
        unmodelled = [next(unmodelled_policies(world, planned_pod(plan, region.name), each), None) for each in missing]
        if missing and all(unmodelled):
            gaps.append(Finding(ClusterRef(region.name), "policies of modelled kinds", f"{unmodelled[0]} may apply"))
        elif missing:
            uncovered = format_list(direction.value for direction in missing)
            violations.append(
                Finding(
                    ClusterRef(region.name),
                    f"ingress and egress policy that selects the database pods of {region.name}",
                    _describe_mismatch(plan, world, local, region.name)
                    or f"none of {len(local)} policies selects them for {uncovered}",
                    "policies are not replicated between clusters" if not local and not world.ignored else None,
                )
            )
    return conclude(
        expected="every cluster has ingress and egress policy that selects its database pods",
        examined=len(plan.regions) - len(unread) if policies.objects or not gaps else 0,
        what="clusters",
        measured=format_groups(((policy.cluster, policy.name) for policy in world.policies), "evaluated"),
        violations=violations,
        gaps=gaps,
    )


def selected_directions(world: World, policy: Policy, pod: Endpoint) -> frozenset[Direction]:
    """Return the directions in which a policy selects a pod, regardless of the enforcement mode."""
    if policy.kind in TIERED_KINDS:  # these kinds have no default deny
        spec = policy.specs[0]
        selected = world.engine is not Engine.CILIUM and subject_may_select(spec, world, pod)
        rules = ((each, rule) for each in Direction for rule in spec.get(each.value) or ())
        return frozenset(direction for direction, rule in rules if selected and rule.get("action") == "Deny")
    options = replace(world.options_of(pod.cluster), enforcement_mode="default", settings={})
    world = replace(world, policies=(policy,), endpoints=(pod, _EXTERNAL_PEER), host_endpoints=())
    evaluator = Evaluator(replace(world, options=options, options_by_cluster={}))
    egress = evaluator.decide(Flow(pod, _EXTERNAL_PEER, Protocol.TCP, _PORT)).egress
    ingress = evaluator.decide(Flow(_EXTERNAL_PEER, pod, Protocol.TCP, _PORT)).ingress
    decisions = ((Direction.EGRESS, egress), (Direction.INGRESS, ingress))
    return frozenset(direction for direction, end in decisions if not _decided_by_default(end))


def _decided_by_default(end: DirectionDecision) -> bool:
    return end.decider in _DEFAULT_DECIDERS or end.decider.startswith(_PROFILE)


def _describe_mismatch(plan: Plan, world: World, local: list[Policy], region: str) -> str:
    """Describe a cluster that has no policies or those of another region; otherwise return ""."""
    if ignored := [f"{each.rule}: {each.explanation}" for each in world.ignored if each.cluster == region]:
        return f"no enforced policy selects them; not enforced: {format_list(ignored, limit=3)}"
    if not local:
        return "the cluster has no enforced policy"
    return format_list(sorted(set(_misplaced_policies(plan, world, local, region))))


def _misplaced_policies(plan: Plan, world: World, local: list[Policy], region: str) -> Iterator[str]:
    for other in plan.others(region):
        pod = replace(planned_pod(plan, other.name), cluster=region)
        for policy in local:
            if selected_directions(world, policy, pod):
                yield f"{policy.path} selects the labels of {other.name}"
