"""The resources of every policy engine, and the permissions to read them and to submit them again as a dry run."""

from collections.abc import Iterable, Iterator
from itertools import product

from meshproof.model.fleet import Capability
from meshproof.model.plan import Cni
from meshproof.probes.runtime.permissions import (
    CALICO_GROUPS,
    CILIUM_CONFIG,
    CILIUM_GROUP,
    CNI_GROUPS,
    OTHER_POLICIES,
    RbacRule,
    RbacScope,
)

BUILT_IN_KINDS = (
    ("networking.k8s.io/v1", "networkpolicies", "NetworkPolicy"),
    ("policy.networking.k8s.io/v1alpha2", "clusternetworkpolicies", "ClusterNetworkPolicy"),
    ("policy.networking.k8s.io/v1alpha1", "adminnetworkpolicies", "AdminNetworkPolicy"),
    ("policy.networking.k8s.io/v1alpha1", "baselineadminnetworkpolicies", "BaselineAdminNetworkPolicy"),
)
CALICO_KINDS = {
    "globalnetworkpolicies": "GlobalNetworkPolicy",
    "networkpolicies": "NetworkPolicy",
    "stagedglobalnetworkpolicies": "StagedGlobalNetworkPolicy",
    "stagednetworkpolicies": "StagedNetworkPolicy",
    "tiers": "Tier",
    "globalnetworksets": "GlobalNetworkSet",
    "networksets": "NetworkSet",
    "hostendpoints": "HostEndpoint",
}
CILIUM_KINDS = {
    "ciliumnetworkpolicies": "CiliumNetworkPolicy",
    "ciliumclusterwidenetworkpolicies": "CiliumClusterwideNetworkPolicy",
    "ciliumcidrgroups": "CiliumCIDRGroup",
}

RESUBMITTED = {
    kind: plural
    for plural, kind in (*(each[1:] for each in BUILT_IN_KINDS), *CALICO_KINDS.items(), *CILIUM_KINDS.items())
    if plural.endswith("policies") or plural == "globalnetworksets"
}
"""Resource names by kind, for the dry run. Staged policies are included because they will be enforced later."""

TIER_PREFIX = "tier."
"""Prefix of Calico's per-tier pseudo-resources. Since 3.29, its API server lists a policy only if the client can `get`
the tier and has access to the pseudo-resource.
"""


def policy_rules(scope: RbacScope) -> Iterator[RbacRule]:
    """Yield the rules of the family "policies". The engine need not be the CNI."""
    if scope.policy_namespace is None and not scope.has(Capability.FLOWS):
        return
    purpose = "to read network policy, and the objects that it selects"
    built_in, others = (
        [(each[0].partition("/")[0], each[1]) for each in kinds] for kinds in (BUILT_IN_KINDS, OTHER_POLICIES)
    )
    of_cnis = [*product(CALICO_GROUPS, CALICO_KINDS), *product([CILIUM_GROUP], CILIUM_KINDS)]
    resources = [*built_in, *of_cnis, *others, ("", "namespaces"), ("", "serviceaccounts")]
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
        own = [(group, kind) for group, kind in of_cnis if group in groups and kind in RESUBMITTED.values()]
        yield from _with_tiers("update", [*built_in, *own], "to validate policies with a server-side dry run")


def _with_tiers(verb: str, resources: Iterable[tuple[str, str]], purpose: str) -> Iterator[RbacRule]:
    for group, kind in resources:
        yield RbacRule(verb, group, kind, None, purpose)
        if group == CALICO_GROUPS[1] and kind.endswith("policies"):
            yield RbacRule(verb, group, f"{TIER_PREFIX}{kind}", None, purpose)
