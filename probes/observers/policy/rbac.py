"""The permissions to read the policies of every engine, and to submit them again as a dry run."""

from collections.abc import Iterable, Iterator
from itertools import product

from meshproof.model.fleet import Capability
from meshproof.model.plan import Cni
from meshproof.probes.runtime.permissions import (
    BUILT_IN_POLICIES,
    CALICO_GROUPS,
    CALICO_POLICY_RESOURCES,
    CILIUM_CONFIG,
    CILIUM_GROUP,
    CILIUM_POLICY_RESOURCES,
    CNI_GROUPS,
    OTHER_POLICIES,
    RbacRule,
    RbacScope,
)

TIER_PREFIX = "tier."
"""Prefix of Calico's per-tier pseudo-resources. Since 3.29, its API server lists a policy only if the client can `get`
the tier and has access to the pseudo-resource.
"""


def policy_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the rules of the family "policies". The engine need not be the CNI."""
    if scope.policy_namespace is None:
        return
    purpose = "to read network policy, and the objects that it selects"
    resources = (
        *BUILT_IN_POLICIES,
        *product(CALICO_GROUPS, CALICO_POLICY_RESOURCES),
        *product([CILIUM_GROUP], CILIUM_POLICY_RESOURCES),
        *((version.partition("/")[0], resource) for version, resource, _ in OTHER_POLICIES),
        *product([""], ("namespaces", "serviceaccounts")),
    )
    yield from _with_tiers("list", resources, purpose)
    yield RbacRule("get", CALICO_GROUPS[1], "tiers", None, purpose)
    settings = "to read the settings of the policy engine"
    if scope.cni is Cni.CALICO_BGP:
        yield RbacRule("get", "", "pods/log", scope.cni_namespace, "to read remote cluster status from Typha's log")
    else:
        yield RbacRule("list", CILIUM_GROUP, "ciliumnodeconfigs", None, settings)
    if scope.cni is Cni.NATIVE:
        yield from (RbacRule("list", group, "felixconfigurations", None, settings) for group in CALICO_GROUPS)
        yield RbacRule("get", "", "configmaps", None, settings, CILIUM_CONFIG)
    if scope.has(Capability.POLICY_UPDATES):
        groups = {group for cni, served in CNI_GROUPS.items() if scope.cni in (cni, Cni.NATIVE) for group in served}
        own = [(group, kind) for group, kind in resources if group in groups and _is_resubmitted(kind)]
        yield from _with_tiers("update", [*BUILT_IN_POLICIES, *own], "to validate policies with a server-side dry run")


def _is_resubmitted(kind: str) -> bool:
    return kind.endswith("policies") or kind == "globalnetworksets"


def _with_tiers(verb: str, resources: Iterable[tuple[str, str]], purpose: str) -> Iterator[RbacRule]:
    for group, kind in resources:
        yield RbacRule(verb, group, kind, None, purpose)
        if group == CALICO_GROUPS[1] and kind.endswith("policies"):
            yield RbacRule(verb, group, f"{TIER_PREFIX}{kind}", None, purpose)
