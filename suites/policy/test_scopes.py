"""Verify the cluster and namespace scope of the peer selectors in Cilium policies (NET-POL-019).

A selector that names no cluster selects the local one from Cilium 1.19, and every cluster before. One that names no
namespace selects that of its policy, or every namespace if the policy is clusterwide.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from meshproof import Finding, ObjectRef, Plan, Verdict, conclude, gap_findings, not_applicable, requirement
from meshproof.analysis.policy.conformance.intent import database_pods, intent_of, planned_pod
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED, Identities
from meshproof.analysis.policy.model import Endpoint, World
from meshproof.analysis.policy.read import world_of
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, Selector, matches, parse_label_selector
from meshproof.model.facts import (
    Policies,
    PolicyObject,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_values
from meshproof.model.plan import regions_by_mesh_name
from meshproof.model.suggestions import did_you_mean

LOCAL_BY_DEFAULT = "policy-default-local-cluster"
_KINDS = ("CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy")
_SECTIONS = {
    "ingress": "fromEndpoints",
    "ingressDeny": "fromEndpoints",
    "egress": "toEndpoints",
    "egressDeny": "toEndpoints",
}


@dataclass(frozen=True)
class _PeerSelector:
    """A peer selector in a policy that selects database pods."""

    policy: PolicyObject
    section: str
    number: int
    selector: Selector

    @property
    def subject(self) -> str:
        return ObjectRef(
            self.policy.region, f"{self.policy.kind} {self.policy.name}, {self.section} rule {self.number}"
        )

    def values(self, key: str) -> frozenset[str] | None:
        """Return the values listed for a label: empty if it is tested without `In`, None if it is not tested."""
        named = [requirement for requirement in self.selector if requirement.key == key]
        if not named:
            return None
        return frozenset(value for each in named if each.operator is LabelOperator.IN for value in each.values)

    def has_prefix(self, prefix: str) -> bool:
        """Return whether the selector tests a label with this prefix."""
        return any(requirement.key.startswith(prefix) for requirement in self.selector)


@requirement("NET-POL-019", needs=["policy"])
def test_selectors_name_their_cluster_and_namespace(plan: Plan, policies: Policies) -> Verdict:
    """Verify that peer selectors name existing clusters and namespaces, wherever they need to (NET-POL-019)."""
    expected = f"peer selectors name their namespaces ({NAMESPACE}) and, for remote database pods, clusters ({CLUSTER})"
    known, world = sorted(regions_by_mesh_name(plan)), world_of(policies, plan)
    violations, warnings = [], []
    gaps = gap_findings(policies.gaps, "objects")
    peers = list(_peers(plan, policies))
    if policies.objects and not peers and not gaps:
        return not_applicable(expected, "no Cilium policy selects peers of the database by label")
    unread = gap_findings(policies.gaps, "namespaces")
    namespaces = {each.name for each in policies.namespaces}.union(*(role.namespaces for role in intent_of(plan).roles))
    for peer in peers:
        named, implied = peer.values(NAMESPACE), peer.policy.namespace or peer.has_prefix(NAMESPACE_LABELS)
        if named is None and not implied and not peer.section.endswith("Deny"):
            cause = "a pod in any namespace can set the selected labels"
            observed = "no namespace label; selects every namespace"
            violations.append(Finding(peer.subject, f"a match on {NAMESPACE}", observed, cause))
        elif named and policies.namespaces and not unread and (unknown := sorted(named - namespaces)):
            guesses = format_list(f"{name}{did_you_mean(name, namespaces)}" for name in unknown)
            violations.append(Finding(peer.subject, "namespaces that exist in some cluster", guesses))
        values, options = peer.values(CLUSTER), world.options_of(peer.policy.region)
        if values is None and _relies_on_default(plan, world, peer, peers):
            default = f"{options.settings.get('version', 'unknown version')}, {LOCAL_BY_DEFAULT}"
            if not options.settings:
                gaps.append(Finding(peer.subject, f"a match on {CLUSTER}", "no cluster label, and unknown settings"))
            elif options.default_local_cluster:
                observed = f"no cluster label; selects the local cluster only ({default}=true)"
                violations.append(Finding(peer.subject, f"a match on {CLUSTER}", observed))
            else:
                warnings.append(f"{peer.subject} needs {default}=false, which is not the default from Cilium 1.19")
        elif values and (unknown := sorted(values.difference(known))):
            guesses = format_list(f"{name}{did_you_mean(name, known)}" for name in unknown)
            violations.append(Finding(peer.subject, f"clusters of the mesh: {format_list(known)}", guesses))
    return conclude(
        expected=expected,
        examined=len(peers),
        what="peer selectors",
        measured=format_values((name for peer in peers for name in peer.values(CLUSTER) or ()), "clusters"),
        violations=violations,
        gaps=gaps + unread,
        warnings=warnings,
    )


def _relies_on_default(plan: Plan, world: World, peer: _PeerSelector, peers: list[_PeerSelector]) -> bool:
    """Return whether a selector allows the labels of remote database pods that no selector with a cluster allows."""
    same_section = (each for each in peers if (each.policy.region, each.section) == (peer.policy.region, peer.section))
    explicit = [each.selector for each in same_section if each.values(CLUSTER) is not None]
    remote = (Identities(world).pod_labels(planned_pod(plan, each.name)) for each in plan.others(peer.policy.region))
    return not peer.section.endswith("Deny") and any(
        matches(peer.selector, labels) and not any(matches(each, labels) for each in explicit) for labels in remote
    )


def _peers(plan: Plan, policies: Policies) -> Iterator[_PeerSelector]:
    """Yield the peer selectors of policies that select database pods, except those for reserved identities."""
    world = world_of(policies, plan)
    identities, members = Identities(world), {pod.address for pod in database_pods(plan, policies)}
    pods = [planned_pod(plan, region.name) for region in plan.regions]
    pods += (pod for pod in world.endpoints if pod.address in members)
    for item in policies.objects:
        if item.kind not in _KINDS:
            continue
        document = json.loads(item.document)
        for spec in [*filter(None, [document.get("spec")]), *(document.get("specs") or ())]:
            if any(_selects(item, spec, pod, identities.pod_labels(pod)) for pod in pods):
                yield from _peers_of(item, spec)


def _peers_of(item: PolicyObject, spec: Mapping[str, Any]) -> Iterator[_PeerSelector]:
    for section, side in _SECTIONS.items():
        for number, rule in enumerate(spec.get(section) or ()):
            for selector in (rule or {}).get(side) or ():
                peer = _PeerSelector(item, section, number + 1, _parse_selector(selector))
                if not peer.has_prefix(RESERVED):
                    yield peer


def _selects(item: PolicyObject, spec: Mapping[str, Any], pod: Endpoint, labels: Mapping[str, str]) -> bool:
    selector = spec.get("endpointSelector")
    in_scope = item.region == pod.cluster and item.namespace in ("", pod.namespace)
    return in_scope and selector is not None and matches(_parse_selector(selector), labels)


def _parse_selector(document: Mapping[str, Any]) -> Selector:
    """Parse a selector without Cilium's label source prefixes."""
    plain = {
        "matchLabels": {_strip_source(key): value for key, value in (document.get("matchLabels") or {}).items()},
        "matchExpressions": [
            each | {"key": _strip_source(each["key"])} for each in document.get("matchExpressions") or ()
        ],
    }
    return parse_label_selector(plain)


def _strip_source(key: str) -> str:
    return key.removeprefix("k8s:").removeprefix("any:")
