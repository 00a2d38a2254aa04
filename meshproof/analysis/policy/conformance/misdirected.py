"""Name the selector of a policy that is meant for the database pods but misses them."""

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from meshproof.analysis.policy.conformance.deciders import policy_setting
from meshproof.analysis.policy.conformance.observed import database_endpoints, planned_pod
from meshproof.analysis.policy.conformance.scope import SUBJECT_FIELDS, misdirected_policies
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Policy, PolicyKind, PolicySnapshot
from meshproof.analysis.policy.read import snapshot_of
from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import Policies
from meshproof.model.plan import Plan
from meshproof.model.verdict import Setting

_FIELDS = (*SUBJECT_FIELDS, "namespaceSelector", "serviceAccountSelector")
_ALL_PODS: Mapping[str, Any] = {"podSelector": {}, "endpointSelector": {}, "subject": {"namespaces": {}}}
"""The values that select every pod. Calico's fields do so if they are absent."""


def wrong_subjects(plan: Plan, policies: Policies, region: str) -> Iterator[tuple[Policy, Setting]]:
    """Yield a region's enforced policies that miss its database pods, with their selectors.

    There are none if the pods are mislabelled.
    """
    if not (misdirected := [policy for policy in _misdirected(policies, plan) if policy.cluster == region]):
        return
    planned = planned_pod(plan, region).labels.items()
    if not any(planned <= pod.labels.items() for pod in database_endpoints(plan, policies, region)):
        return
    for policy in misdirected:
        if policy.kind is not PolicyKind.STAGED_GLOBAL_NETWORK_POLICY and (subject := _subject_fields(policy)):
            (path, value), *others = subject
            effect = " and ".join([f"is {value}", *(f"{other} is {text}" for other, text in others)])
            yield policy, policy_setting(policy, path, effect=f"{effect}, which matches no database pod", is_root=True)


def denying_subject(
    plan: Plan, policies: Policies, snapshot: PolicySnapshot, region: str, allows: Callable[[Evaluator], bool]
) -> Setting | None:
    """Return the selector of a policy that would allow a denied flow if it selected the region's database pods.

    `allows` evaluates the flow at the database pod. The policy that isolates the pod is then not the one to change.
    """
    for policy, setting in wrong_subjects(plan, policies, region):
        corrected = tuple(
            _for_all_pods(other) if (other.cluster, other.path) == (region, policy.path) else other
            for other in snapshot.policies
        )
        if allows(Evaluator(replace(snapshot, policies=corrected))):
            return setting
    return None


@cached_on_facts
def _misdirected(policies: Policies, plan: Plan) -> list[Policy]:
    return misdirected_policies(plan, policies, snapshot_of(policies, plan))


def _for_all_pods(policy: Policy) -> Policy:
    specs = (
        {key: _ALL_PODS.get(key, value) for key, value in spec.items() if key in _ALL_PODS or key not in _FIELDS}
        for spec in policy.specs
    )
    return replace(policy, specs=tuple(specs))


def _subject_fields(policy: Policy) -> list[tuple[str, str]]:
    """Return (path, value) of the fields by which a policy selects its pods."""
    prefix = "spec" if len(policy.specs) == 1 else "specs[*]"
    return [
        (f"{prefix}.{field}", f"`{value if isinstance(value, str) else json.dumps(value)}`")
        for spec in policy.specs
        for field in _FIELDS
        if (value := spec.get(field))
    ]
