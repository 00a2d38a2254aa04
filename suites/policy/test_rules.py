"""Verify that policy selectors are satisfiable and match an endpoint (NET-POL-003, 004)."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import product

from meshproof import Finding, ObjectRef, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.policy.conformance.intent import database_pods, intent_of
from meshproof.analysis.policy.decide import dead_rules
from meshproof.analysis.policy.model import DeadRule, Endpoint, EndpointKind, World
from meshproof.analysis.policy.read import world_of
from meshproof.model.facts import (
    Policies,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_groups
from meshproof.model.plan import DATABASE

_UNSATISFIABLE = frozenset({"unsatisfiable-selector", "unsatisfiable-by-implicit-labels"})
"""Dead rule reasons: no label set can match."""

_UNMATCHED = frozenset({"no-matching-peers", "selects-no-endpoints"})
"""Dead rule reasons: no existing endpoint matches."""

_RULE_SUFFIX = re.compile(r"/(ingress|egress)(Deny)?/.*")
_PROBE_LABEL = "meshproof/probe"
_PLACEHOLDER_BASE = IPv4Address("192.0.2.0")
"""Base address for placeholder pods (RFC 5737)."""


@requirement("NET-POL-003", needs=["policy"])
def test_selectors_are_satisfiable(plan: Plan, policies: Policies) -> Verdict:
    """Verify that no selector contradicts itself (NET-POL-003)."""
    world = world_of(policies, plan)
    dead = dead_rules(world)
    return conclude(
        expected="every selector is satisfiable",
        examined=len(world.policies),
        what="policies",
        measured=format_groups((policy.cluster, policy.name) for policy in world.policies),
        violations=_findings((each for each in dead if each.reason in _UNSATISFIABLE), "a selector that can match"),
        gaps=[*gap_findings(policies.gaps, "objects"), *_evaluation_gaps(dead)],
        warnings=[
            f"{each.cluster}: {each.rule} has no effect: {each.explanation}"
            for each in dead
            if each.reason not in _UNSATISFIABLE | _UNMATCHED | {"invalid"}
        ],
    )


@requirement("NET-POL-004", needs=["policy"])
def test_every_selector_matches_something(plan: Plan, policies: Policies) -> Verdict:
    """Verify that every selector matches an endpoint, a network set or a declared role (NET-POL-004)."""
    world = world_of(policies, plan)
    pods = tuple(_placeholder_pods(plan, policies))
    planned = {(pod.cluster, pod.namespace): {"kubernetes.io/metadata.name": pod.namespace} for pod in pods}
    world = replace(world, endpoints=(*world.endpoints, *pods), namespaces={**planned, **world.namespaces})
    dead = dead_rules(world) if policies.endpoints else ()
    unmatched = _without_test_copies(plan, world, [each for each in dead if each.reason in _UNMATCHED])
    inputs = ("objects", "endpoints", "namespaces", "accounts", "services", "settings", "remotes")
    return conclude(
        expected="every selector of a policy and of its rules matches an endpoint or a network set",
        examined=len(world.policies) if policies.endpoints else 0,
        what="policies",
        measured=f"evaluated against {len(policies.endpoints)} pods in {len(policies.namespaces)} namespaces",
        violations=_findings(unmatched, "selectors that match something"),
        gaps=[*gap_findings(policies.gaps, "objects", "endpoints", "namespaces"), *_evaluation_gaps(dead)],
        reference_gaps=gap_findings(policies.gaps, *inputs) if unmatched else (),
    )


def _without_test_copies(plan: Plan, world: World, unmatched: list[DeadRule]) -> list[DeadRule]:
    """Drop the rules in the test namespace that match while test pods exist.

    A namespaced policy has to be copied there to be tested, and selects nothing between runs.
    """
    intent = intent_of(plan)
    namespace = intent.namespace or next((pod.namespace for pod in world.endpoints if _PROBE_LABEL in pod.labels), None)
    copies = {policy.path for policy in world.policies if policy.namespace == namespace}
    if not (namespace and copies and unmatched):
        return unmatched
    pods = (
        Endpoint("test pod", EndpointKind.POD, each.pod_cidrs[0][-1], each.name, namespace, labels=labels)
        for each in plan.regions
        for labels in (intent.labels(DATABASE, each.name),)
    )
    during_test = dead_rules(replace(world, endpoints=(*world.endpoints, *pods)))
    return [
        *(each for each in unmatched if _split_path(each.rule)[0] not in copies),
        *(each for each in during_test if _split_path(each.rule)[0] in copies and each.reason in _UNMATCHED),
    ]


def _evaluation_gaps(dead: Iterable[DeadRule]) -> Iterator[Finding]:
    return _findings((each for each in dead if each.reason == "invalid"), "a policy that can be evaluated")


def _findings(dead: Iterable[DeadRule], expected: str) -> Iterator[Finding]:
    """Yield one finding per policy and explanation."""
    by_policy: defaultdict[tuple[str, str, str], list[str]] = defaultdict(list)
    for each in dead:
        policy, rule = _split_path(each.rule)
        by_policy[each.cluster, policy, each.explanation].append(rule)
    for (cluster, policy, explanation), rules in by_policy.items():
        prefix = f"{format_list(rules)}: " if all(rules) else ""
        cause = "the rule never matches, so its traffic falls to other rules or the default deny" if prefix else None
        yield Finding(ObjectRef(cluster, policy), expected, f"{prefix}{explanation}", cause)


def _split_path(rule: str) -> tuple[str, str]:
    """Split a path into (policy, rule); the rule is "" for the path of a policy."""
    suffix = _RULE_SUFFIX.search(rule)
    return (rule[: suffix.start()], suffix[0].lstrip("/")) if suffix else (rule, "")


def _placeholder_pods(plan: Plan, policies: Policies) -> Iterator[Endpoint]:
    """Yield a placeholder pod per role and region: a rule for clients is valid before any client runs.

    The database role gets one only in regions without database pods.
    """
    intent = intent_of(plan)
    deployed = {pod.region for pod in database_pods(plan, policies)}
    for number, (region, role) in enumerate(product(plan.regions, intent.roles), 1):
        if role.name == DATABASE and region.name in deployed:
            continue
        usual = {plan.database.namespace(region.name) if plan.database else "", intent.namespace or ""} - {""}
        for namespace in role.namespaces or sorted(usual):
            yield Endpoint(
                f"{role.name} of {region.name}",
                EndpointKind.POD,
                _PLACEHOLDER_BASE + number,
                region.name,
                namespace,
                service_account=role.service_account or "",
                labels=intent.labels(role.name, region.name),
            )
