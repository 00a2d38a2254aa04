"""Verify that peer selectors in Cilium policies state their cluster and namespace (NET-POL-019, 020).

The default scope of a selector depends on the Cilium version and the policy kind. An explicit scope does not.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from analysis.core.formatting import format_list
from analysis.core.measurements import format_values
from analysis.core.plan import Cni, Plan, regions_by_mesh_name
from analysis.core.suggestions import did_you_mean
from analysis.core.verdict import Finding, Verdict, conclude, not_applicable
from analysis.facts import Policies, PolicyObject
from analysis.facts.findings import gap_findings
from analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED, Identities
from analysis.policy.judges.coverage import planned_pod
from analysis.policy.judges.labels import database_pods
from analysis.policy.model import Endpoint
from analysis.policy.read import world_of
from analysis.policy.selectors.label_selector import LabelOperator, Selector, matches, parse_label_selector

_NOT_CILIUM = "only Cilium selectors have a default scope that varies by version and policy kind"
LOCAL_BY_DEFAULT = "policy-default-local-cluster"
_NAMESPACED_KIND = "CiliumNetworkPolicy"
_KINDS = (_NAMESPACED_KIND, "CiliumClusterwideNetworkPolicy")
_SECTIONS = {
    section: side
    for direction, side in (("ingress", "fromEndpoints"), ("egress", "toEndpoints"))
    for section, side in ((direction, side), (f"{direction}Deny", side))
}


@dataclass(frozen=True)
class _PeerSelector:
    """A peer selector in a policy that selects database pods."""

    policy: PolicyObject
    location: str
    selector: Selector

    @property
    def subject(self) -> str:
        return f"{self.policy.region}: {self.policy.kind} {self.policy.name}, {self.location}"

    def values(self, key: str) -> frozenset[str] | None:
        """Return the values listed for a label: empty if it is tested without `In`, None if it is not tested."""
        named = [requirement for requirement in self.selector if requirement.key == key]
        if not named:
            return None
        return frozenset(value for each in named if each.operator is LabelOperator.IN for value in each.values)

    def has_prefix(self, prefix: str) -> bool:
        """Return whether the selector tests a label with this prefix."""
        return any(requirement.key.startswith(prefix) for requirement in self.selector)


def judge_cluster_scope(plan: Plan, policies: Policies) -> Verdict:
    """Verify that every peer selector has an explicit, valid cluster scope (NET-POL-019)."""
    expected = f"peer selectors in the database's policies name their clusters ({CLUSTER})"
    if plan.cni is not Cni.CILIUM_CLUSTERMESH:
        return not_applicable(expected, _NOT_CILIUM)
    known = sorted(regions_by_mesh_name(plan))
    settings = {(region, key): value for region, key, value in policies.settings}
    violations = []
    peers = list(_peers(plan, policies))
    for peer in peers:
        values = peer.values(CLUSTER)
        if values is None:
            local = settings.get((peer.policy.region, LOCAL_BY_DEFAULT))
            version = settings.get((peer.policy.region, "version"), "unknown version")
            scope = {
                "true": f"the local cluster only ({version}, {LOCAL_BY_DEFAULT}=true)",
                "false": f"every cluster ({version}, {LOCAL_BY_DEFAULT}=false)",
            }.get(local or "", "every cluster up to Cilium 1.18, and the local cluster from 1.19")
            violations.append(Finding(peer.subject, f"a match on {CLUSTER}", f"no cluster label; selects {scope}"))
        elif unknown := sorted(values.difference(known)):
            guesses = format_list(f"{name}{did_you_mean(name, known)}" for name in unknown)
            violations.append(Finding(peer.subject, f"clusters of the mesh: {format_list(known)}", guesses))
    return conclude(
        expected=expected,
        examined=len(peers),
        what="peer selectors",
        measured=format_values((name for peer in peers for name in peer.values(CLUSTER) or ()), "clusters"),
        violations=violations,
        gaps=gap_findings(policies.gaps, "objects"),
        remedy=f"add {{key: {CLUSTER}, operator: In, values: [{', '.join(known)}]}} to matchExpressions, "
        "keeping only the intended clusters",
    )


def judge_namespace_scope(plan: Plan, policies: Policies) -> Verdict:
    """Verify that every peer selector has an explicit, valid namespace scope (NET-POL-020)."""
    expected = f"peer selectors in the database's policies name their namespaces ({NAMESPACE})"
    if plan.cni is not Cni.CILIUM_CLUSTERMESH:
        return not_applicable(expected, _NOT_CILIUM)
    namespaces = sorted({namespace.name for namespace in policies.namespaces})
    violations = []
    peers = list(_peers(plan, policies))
    for peer in peers:
        values = peer.values(NAMESPACE)
        if values is None and not peer.has_prefix(NAMESPACE_LABELS):
            namespaced = peer.policy.kind == _NAMESPACED_KIND
            observed = (
                f"no namespace label; selects {f'only {peer.policy.namespace}' if namespaced else 'every namespace'}"
            )
            cause = (
                "the regions' namespaces differ" if namespaced else "a pod in any namespace can set the selected labels"
            )
            violations.append(Finding(peer.subject, f"a match on {NAMESPACE}", observed, cause))
        elif values and namespaces and (unknown := sorted(values.difference(namespaces))):
            guesses = format_list(f"{name}{did_you_mean(name, namespaces)}" for name in unknown)
            violations.append(Finding(peer.subject, "namespaces that exist in some cluster", guesses))
    return conclude(
        expected=expected,
        examined=len(peers),
        what="peer selectors",
        measured=format_values((name for peer in peers for name in peer.values(NAMESPACE) or ()), "named namespaces:"),
        violations=violations,
        gaps=gap_findings(policies.gaps, "objects"),
        reference_gaps=gap_findings(policies.gaps, "namespaces"),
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
                peer = _PeerSelector(item, f"{section} rule {number + 1}", _parse_selector(selector))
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
