"""The permissions for the resources of every policy engine, and their server-side dry run.

Each policy is submitted again to detect rejected or pruned fields. The last-applied configuration is used if present,
since the stored object no longer has the pruned fields.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from http import HTTPStatus
from itertools import product
from typing import Any, assert_never

from meshproof.analysis.drift.kinds import BUILT_IN_POLICIES, CALICO_POLICIES, CILIUM_POLICIES, OTHER_POLICIES
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ApiError
from meshproof.model.cni import Cni
from meshproof.model.facts import Admission, Gap, Policies, PolicyObject
from meshproof.model.fleet import Capability
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import (
    CALICO_GROUPS,
    CILIUM_CONFIG,
    CILIUM_GROUP,
    RbacRule,
    RbacScope,
)

RESUBMITTED = {
    kind.name: kind.resource
    for kind in (*BUILT_IN_POLICIES, *CALICO_POLICIES, *CILIUM_POLICIES)
    if kind.name.endswith(("Policy", "GlobalNetworkSet"))
}
"""Resource names by kind, for the dry run. Staged policies are included because they will be enforced later."""

TIER_PREFIX = "tier."
"""Prefix of Calico's per-tier pseudo-resources. Since 3.29, its API server lists a policy only if the client can `get`
the tier and has access to the pseudo-resource.
"""

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
_VALIDATION_ERRORS = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY})


def policy_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the RBAC rules for reading network policies, for the family "policies" and for the preflight check."""
    if scope.policy_namespace is not None or scope.has(Capability.FLOWS):
        yield from _all_rules(scope)
    elif scope.has(Capability.PROBE_PODS) or scope.has(Capability.DATABASE_PODS):
        subject = "allows the probes" if scope.has(Capability.PROBE_PODS) else "selects the database"
        purpose = f"to check that network policy {subject}"
        yield from (replace(rule, purpose=purpose) for rule in _all_rules(scope) if rule.verb != "update")


def _all_rules(scope: RbacScope) -> Iterator[RbacRule]:
    purpose = "to read network policy, and the objects that it selects"
    built_in, others = (
        [(kind.group, kind.resource) for kind in kinds] for kinds in (BUILT_IN_POLICIES, OTHER_POLICIES)
    )
    by_group = (*product(CALICO_GROUPS, CALICO_POLICIES), *product([CILIUM_GROUP], CILIUM_POLICIES))
    of_cnis = [(group, kind.resource) for group, kind in by_group]
    resources = [*built_in, *of_cnis, *others, ("", "namespaces"), ("", "serviceaccounts")]
    yield from _with_tiers("list", resources, purpose)
    yield RbacRule("get", CALICO_GROUPS[1], "tiers", None, purpose)
    settings = "to read the settings of the policy engine"
    node_configs = RbacRule("list", CILIUM_GROUP, "ciliumnodeconfigs", None, settings)
    match scope.cni:
        case Cni.CALICO_BGP:
            groups = CALICO_GROUPS
            yield RbacRule("get", "", "pods/log", scope.cni_namespace, "to read remote cluster status from Typha's log")
        case Cni.CILIUM_CLUSTERMESH:
            groups = (CILIUM_GROUP,)
            yield node_configs
        case Cni.NATIVE:  # either may enforce policy
            groups = (*CALICO_GROUPS, CILIUM_GROUP)
            yield node_configs
            yield from (RbacRule("list", group, "felixconfigurations", None, settings) for group in CALICO_GROUPS)
            yield RbacRule("get", "", "configmaps", None, settings, CILIUM_CONFIG)
        case _:
            assert_never(scope.cni)
    if scope.has(Capability.POLICY_UPDATES):
        own = [(group, kind) for group, kind in of_cnis if group in groups and kind in RESUBMITTED.values()]
        yield from _with_tiers("update", [*built_in, *own], "to validate policies with a server-side dry run")


def _with_tiers(verb: str, resources: Iterable[tuple[str, str]], purpose: str) -> Iterator[RbacRule]:
    for group, kind in resources:
        yield RbacRule(verb, group, kind, None, purpose)
        if group == CALICO_GROUPS[1] and kind.endswith("policies"):
            yield RbacRule(verb, group, f"{TIER_PREFIX}{kind}", None, purpose)


def dry_run_policies(clusters: Clusters, objects: Iterable[PolicyObject]) -> Policies:
    """Submit each policy of a supported kind to its API server as a dry run; return the verdicts in `admissions`.

    An error other than a validation failure becomes a gap.
    """
    unmodelled = {version for kind in OTHER_POLICIES for version in kind.versions}
    submitted = [policy for policy in objects if policy.kind in RESUBMITTED and policy.api_version not in unmodelled]
    results = clusters.each(submitted, lambda policy: policy.region, _dry_run)
    gaps = {}
    admissions = []
    for policy, result in results:
        if isinstance(result, Admission):
            admissions.append(result)
        else:
            admissions.append(
                Admission(policy.region, policy.kind, policy.namespace, policy.name, None, message=str(result))
            )
            gaps[policy.region, policy.kind] = Gap.of(
                policy.region, f"dry runs of {policy.kind}", result, ("admissions",)
            )
    return Policies((), (), admissions=tuple(admissions), gaps=tuple(gaps.values()))


def policy_path(policy: PolicyObject) -> str:
    """Return the object's API path."""
    namespace = f"/namespaces/{policy.namespace}" if policy.namespace else ""
    return f"/apis/{policy.api_version}{namespace}/{RESUBMITTED[policy.kind]}/{policy.name}"


def _dry_run(cluster: Cluster, policy: PolicyObject) -> Admission:
    stored: KubeObject = json.loads(policy.document)
    # A policy that was applied through Calico's API server may have been read from its custom resource.
    submitted = _last_applied(stored) | {"apiVersion": policy.api_version}
    try:
        returned = cluster.update(policy_path(policy), submitted, dryRun="All", fieldValidation="Strict")
    except ApiError as error:
        if error.status not in _VALIDATION_ERRORS:
            raise
        return Admission(
            policy.region, policy.kind, policy.namespace, policy.name, accepted=False, message=error.reason
        )
    dropped = tuple(
        path for key in ("spec", "specs") for path in pruned_fields(submitted.get(key), returned.get(key), key)
    )
    return Admission(policy.region, policy.kind, policy.namespace, policy.name, accepted=True, dropped=dropped)


def _last_applied(stored: KubeObject) -> KubeObject:
    metadata = stored["metadata"]
    try:
        applied = json.loads((metadata.get("annotations") or {})[LAST_APPLIED])
    except KeyError, ValueError:
        return stored
    return {**applied, "metadata": metadata}


def pruned_fields(submitted: object, returned: object, path: str) -> Iterator[str]:
    """Yield the dotted paths of the non-empty submitted fields that the response lacks."""
    if isinstance(submitted, Mapping):
        fields: Mapping[str, Any] = returned if isinstance(returned, Mapping) else {}
        for key, value in submitted.items():
            if key not in fields:
                if value not in (None, [], {}, ""):
                    yield f"{path}.{key}"
            else:
                yield from pruned_fields(value, fields[key], f"{path}.{key}")
    elif isinstance(submitted, list) and isinstance(returned, list):
        for index, (item, returned_item) in enumerate(zip(submitted, returned, strict=False)):
            yield from pruned_fields(item, returned_item, f"{path}[{index}]")
