"""Verify that policies are accepted, and that their selectors can match and have the right scope (NET-POL).

A Cilium peer selector that names no cluster selects the local one from Cilium 1.19, and every cluster before. One that
names no namespace selects that of its policy, or every namespace if the policy is clusterwide.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from itertools import product
from typing import Any

from meshproof import Finding, ObjectRef, Plan, Verdict, conclude, gap_findings, not_applicable, requirement
from meshproof.analysis.policy.cilium import parse_cilium_selector
from meshproof.analysis.policy.conformance.idle_rules import IdleRules
from meshproof.analysis.policy.conformance.observed import database_endpoints, database_pods, intent_of
from meshproof.analysis.policy.decide import dead_rules
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED, Identities
from meshproof.analysis.policy.model import DeadRule, Endpoint, EndpointKind, PolicySnapshot
from meshproof.analysis.policy.read import ApiObject, snapshot_of
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, Selector, matches
from meshproof.model.availability import quoted
from meshproof.model.facts import Admission, Policies, PolicyObject
from meshproof.model.formatting import format_list, grouped
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import DATABASE, regions_by_mesh_name
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Findings, Unplanned

_UNSATISFIABLE = frozenset({"unsatisfiable-selector", "unsatisfiable-by-implicit-labels"})
"""Dead rule reasons: no label set can match."""

_UNMATCHED = frozenset({"no-matching-peers", "selects-no-endpoints"})
"""Dead rule reasons: no existing endpoint matches."""

_OPERATOR_TIERS = ("calico-system", "allow-tigera")
"""The tier that Calico's operator creates for its own policies, and its former name."""

_RULE_SUFFIX = re.compile(r"/(ingress|egress)(Deny)?/.*")
_PROBE_LABEL = "meshproof/probe"
_PLACEHOLDER_BASE = IPv4Address("192.0.2.0")
"""Base address for placeholder pods (RFC 5737)."""

LOCAL_BY_DEFAULT = "policy-default-local-cluster"
_KINDS = ("CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy")
_SECTIONS = {
    "ingress": "fromEndpoints",
    "ingressDeny": "fromEndpoints",
    "egress": "toEndpoints",
    "egressDeny": "toEndpoints",
}


@requirement("NET-POL-003", needs=["policy"])
def test_selectors_are_satisfiable(plan: Plan, policies: Policies) -> Verdict:
    """Verify that no selector contradicts itself (NET-POL-003)."""
    snapshot = snapshot_of(policies, plan)
    dead = dead_rules(snapshot)
    return conclude(
        expected="every selector is satisfiable",
        examined=len(snapshot.policies),
        what="policies",
        measured=format_groups((policy.cluster, policy.name) for policy in snapshot.policies),
        violations=_findings(
            plan, policies, (rule for rule in dead if rule.reason in _UNSATISFIABLE), "a selector that can match"
        ),
        gaps=[*gap_findings(policies.gaps, "objects"), *_evaluation_gaps(plan, policies, dead)],
        remarks=[
            f"{rule.cluster}: {rule.rule} has no effect: {rule.explanation}"
            for rule in dead
            if rule.reason not in _UNSATISFIABLE | _UNMATCHED | {"invalid"}
        ],
    )


@requirement("NET-POL-004", needs=["policy"])
def test_every_selector_matches_something(plan: Plan, policies: Policies) -> Verdict:
    """Verify that every selector matches an endpoint, a network set or a declared role (NET-POL-004)."""
    snapshot = snapshot_of(policies, plan)
    pods = tuple(_placeholder_pods(plan, policies))
    planned = {(pod.cluster, pod.namespace): {"kubernetes.io/metadata.name": pod.namespace} for pod in pods}
    snapshot = replace(snapshot, endpoints=(*snapshot.endpoints, *pods), namespaces={**planned, **snapshot.namespaces})
    dead = dead_rules(snapshot) if policies.endpoints else ()
    unmatched = _without_test_copies(plan, snapshot, [rule for rule in dead if rule.reason in _UNMATCHED])
    of_operator = _policies_of_operator(plan, policies, snapshot)
    unmatched = [rule for rule in unmatched if (rule.cluster, _split_path(rule.rule)[0]) not in of_operator]
    inputs = ("objects", "endpoints", "namespaces", "accounts", "services", "settings", "remotes")
    return conclude(
        expected="every selector of a policy and of its rules matches an endpoint or a network set",
        examined=len(snapshot.policies) if policies.endpoints else 0,
        what="policies",
        measured=f"evaluated against {len(policies.endpoints)} pods in {len(policies.namespaces)} namespaces",
        violations=_findings(plan, policies, unmatched, "selectors that match something"),
        gaps=[
            *gap_findings(policies.gaps, "objects", "endpoints", "namespaces"),
            *_evaluation_gaps(plan, policies, dead),
        ],
        reference_gaps=gap_findings(policies.gaps, *inputs) if unmatched else (),
        remarks=_describe_omitted(policies),
    )


def _policies_of_operator(plan: Plan, policies: Policies, snapshot: PolicySnapshot) -> set[tuple[str, str]]:
    """Return (cluster, policy path) of the policies that Calico's operator manages in unrelated namespaces.

    Unrelated means that the policy can select no pod of a declared role. The rules of these policies name optional
    components, and the operator reverts any edit.
    """
    managed = {
        (policy.region, policy.namespace, policy.name)
        for policy in policies.objects
        if _is_of_operator(json.loads(policy.document))
    }
    of_roles = _namespaces_of_roles(plan, policies)
    return {
        (policy.cluster, policy.path)
        for policy in snapshot.policies
        if (policy.cluster, policy.namespace, policy.name) in managed and policy.namespace not in of_roles
    }


def _namespaces_of_roles(plan: Plan, policies: Policies) -> set[str]:
    """Return the namespaces of the database and of the workloads that the design names, and "" for global policies."""
    roles = intent_of(plan).roles
    pods = (*database_pods(plan, policies), *(pod for pod in policies.endpoints if any(map(pod.has_role, roles))))
    return {"", *(pod.namespace for pod in pods), *(name for role in roles for name in role.namespaces)}


def _is_of_operator(document: Mapping[str, Any]) -> bool:
    policy = ApiObject("", document)
    is_labelled = policy.labels.get("app.kubernetes.io/managed-by") == "tigera-operator"
    return is_labelled or policy.spec.get("tier") in _OPERATOR_TIERS


def _describe_omitted(policies: Policies) -> list[str]:
    counts = [f"{scope.omitted_objects} in {scope.region}" for scope in policies.scopes if scope.omitted_objects]
    remark = "policy objects that affect no declared role, no flow and no pod of the mesh were not examined"
    return [f"{remark}: {format_list(counts)}"] if counts else []


def _without_test_copies(plan: Plan, snapshot: PolicySnapshot, unmatched: list[DeadRule]) -> list[DeadRule]:
    """Return the policy rules that match no pod, evaluating those in the test namespace as if test pods were running.

    `unmatched` has the rules that match no pod now. A namespaced policy has to be copied to the test namespace to be
    tested, and selects nothing there between runs.
    """
    namespace = _namespace_of_test_pods(plan, snapshot)
    copies = {policy.path for policy in snapshot.policies if policy.namespace == namespace}
    if not (namespace and copies and unmatched):
        return unmatched
    during_test = _unmatched_with_test_pods(plan, snapshot, namespace)
    return [
        *(rule for rule in unmatched if _split_path(rule.rule)[0] not in copies),
        *(rule for rule in during_test if _split_path(rule.rule)[0] in copies),
    ]


def _namespace_of_test_pods(plan: Plan, snapshot: PolicySnapshot) -> str | None:
    of_probes = (pod.namespace for pod in snapshot.endpoints if _PROBE_LABEL in pod.labels)
    return intent_of(plan).namespace or next(of_probes, None)


def _unmatched_with_test_pods(plan: Plan, snapshot: PolicySnapshot, namespace: str) -> list[DeadRule]:
    """Return the rules that match nothing even if each region has a database test pod."""
    intent = intent_of(plan)
    pods = (
        Endpoint("test pod", EndpointKind.POD, region.pod_cidrs[0][-1], region.name, namespace, labels=labels)
        for region in plan.regions
        for labels in (intent.labels(DATABASE, region.name),)
    )
    dead = dead_rules(replace(snapshot, endpoints=(*snapshot.endpoints, *pods)))
    return [rule for rule in dead if rule.reason in _UNMATCHED]


def _evaluation_gaps(plan: Plan, policies: Policies, dead: Iterable[DeadRule]) -> Iterator[Finding]:
    return _findings(
        plan, policies, (rule for rule in dead if rule.reason == "invalid"), "a policy that can be evaluated"
    )


def _findings(plan: Plan, policies: Policies, dead: Iterable[DeadRule], expected: str) -> Iterator[Finding]:
    """Yield findings for the `dead` policy rules, which have no effect: one per policy and explanation."""
    idle = IdleRules(plan, policies)
    by_policy = grouped(((rule.cluster, _split_path(rule.rule)[0], rule.explanation), rule) for rule in dead)
    for (cluster, policy, explanation), group in by_policy.items():
        rules = [_split_path(rule.rule)[1] for rule in group]
        prefix = f"{format_list(rules)}: " if all(rules) else ""
        cause = "the rule never matches, so its traffic falls to other rules or the default deny" if prefix else None
        # A policy that selects nothing may have been meant for any pod and any flow.
        effects = idle.effects(group) if prefix else None
        yield Finding(ObjectRef(cluster, policy), expected, f"{prefix}{explanation}", cause=cause, effects=effects)


def _split_path(rule: str) -> tuple[str, str]:
    """Split the path of a policy rule into (policy, rule); the rule is "" if the path names only a policy."""
    suffix = _RULE_SUFFIX.search(rule)
    return (rule[: suffix.start()], suffix[0].lstrip("/")) if suffix else (rule, "")


def _placeholder_pods(plan: Plan, policies: Policies) -> Iterator[Endpoint]:
    """Yield a placeholder pod for each declared role and region, so that selectors match before real pods run.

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
        """Return the label values that the selector lists for `key` with the `In` operator.

        The set is empty if the selector uses `key` only with other operators. None means that it does not use `key`.
        """
        named = [requirement for requirement in self.selector if requirement.key == key]
        if not named:
            return None
        return frozenset(
            value for expression in named if expression.operator is LabelOperator.IN for value in expression.values
        )

    def has_prefix(self, prefix: str) -> bool:
        """Return whether the selector tests a label with this prefix."""
        return any(requirement.key.startswith(prefix) for requirement in self.selector)


@requirement("NET-POL-019", needs=["policy"])
def test_selectors_name_their_cluster_and_namespace(plan: Plan, policies: Policies) -> Verdict:
    """Verify that peer selectors name existing clusters and namespaces, wherever they need to (NET-POL-019)."""
    expected = f"peer selectors name their namespaces ({NAMESPACE}) and, for remote database pods, clusters ({CLUSTER})"
    snapshot = snapshot_of(policies, plan)
    found = Findings(gaps=gap_findings(policies.gaps, "objects"))
    peers = list(_peers(plan, policies))
    if policies.objects and not peers and not found.gaps:
        return not_applicable(expected, "no Cilium policy selects peers of the database by label")
    unread = gap_findings(policies.gaps, "namespaces")
    namespaces = _known_namespaces(plan, policies) if policies.namespaces and not unread else None
    for peer in peers:
        found.violations += _namespace_violations(peer, namespaces)
        found.add(_check_cluster_label(plan, policies, snapshot, peer, peers))
    return conclude(
        expected=expected,
        examined=len(peers),
        what="peer selectors",
        measured=format_values((name for peer in peers for name in peer.values(CLUSTER) or ()), "clusters"),
        violations=found.violations,
        gaps=found.gaps + unread,
        remarks=found.remarks,
    )


def _known_namespaces(plan: Plan, policies: Policies) -> set[str]:
    namespaces = {namespace.name for namespace in policies.namespaces}
    for role in intent_of(plan).roles:
        namespaces.update(role.namespaces)
    return namespaces


def _namespace_violations(peer: _PeerSelector, namespaces: set[str] | None) -> Iterator[Finding]:
    """Report a selector that allows every namespace or names an unknown one. `namespaces` is None if unread."""
    named = peer.values(NAMESPACE)
    implied = peer.policy.namespace or peer.has_prefix(NAMESPACE_LABELS)
    if named is None and not implied and not peer.section.endswith("Deny"):
        cause = "a pod in any namespace can set the selected labels"
        observed = "no namespace label; selects every namespace"
        yield Finding(peer.subject, f"a match on {NAMESPACE}", observed, cause=cause)
    elif named and namespaces and (unknown := sorted(named - namespaces)):
        guesses = format_list(f"{name}{did_you_mean(name, namespaces)}" for name in unknown)
        yield Finding(peer.subject, "namespaces that exist in some cluster", guesses, unplanned=Unplanned())


def _check_cluster_label(
    plan: Plan, policies: Policies, snapshot: PolicySnapshot, peer: _PeerSelector, peers: list[_PeerSelector]
) -> Findings:
    """Check that a Cilium peer selector names only known clusters or, if it names none, still selects remote pods.

    The latter is checked only if the policy relies on the selector to allow remote database pods.
    """
    if peer.values(CLUSTER) is not None:
        return Findings(violations=list(_unknown_clusters(plan, peer)))
    if _relies_on_default(plan, policies, snapshot, peer, peers):
        return _check_default_cluster(snapshot, peer)
    return Findings()


def _unknown_clusters(plan: Plan, peer: _PeerSelector) -> Iterator[Finding]:
    known = sorted(regions_by_mesh_name(plan))
    values = peer.values(CLUSTER)
    if values and (unknown := sorted(values.difference(known))):
        guesses = format_list(f"{name}{did_you_mean(name, known)}" for name in unknown)
        yield Finding(peer.subject, f"clusters of the mesh: {format_list(known)}", guesses, unplanned=Unplanned())


def _check_default_cluster(snapshot: PolicySnapshot, peer: _PeerSelector) -> Findings:
    """Check that a selector without a cluster label selects remote pods under its cluster's settings."""
    options = snapshot.options_of(peer.policy.region)
    default = f"{options.settings.get('version', 'unknown version')}, {LOCAL_BY_DEFAULT}"
    found = Findings()
    if not options.settings:
        found.gaps.append(Finding(peer.subject, f"a match on {CLUSTER}", "no cluster label, and unknown settings"))
    elif options.default_local_cluster:
        observed = f"no cluster label; selects the local cluster only ({default}=true)"
        found.violations.append(Finding(peer.subject, f"a match on {CLUSTER}", observed))
    else:
        found.remarks.append(f"{peer.subject} needs {default}=false, which is not the default from Cilium 1.19")
    return found


def _relies_on_default(
    plan: Plan, policies: Policies, snapshot: PolicySnapshot, peer: _PeerSelector, peers: list[_PeerSelector]
) -> bool:
    """Return whether `peer` allows a remote database pod that no selector with a cluster label allows.

    The selectors compared are those of `peers` from any policy in the same region, in the same kind of rule list.
    """
    explicit = _sibling_selectors_with_cluster(peer, peers)
    pods = (
        pod for region in plan.others(peer.policy.region) for pod in database_endpoints(plan, policies, region.name)
    )
    remote = map(Identities(snapshot).pod_labels, pods)
    return not peer.section.endswith("Deny") and any(
        matches(peer.selector, labels) and not any(matches(selector, labels) for selector in explicit)
        for labels in remote
    )


def _sibling_selectors_with_cluster(peer: _PeerSelector, peers: list[_PeerSelector]) -> list[Selector]:
    """Return the selectors that name a cluster, from `peer`'s region and kind of rule list, such as `ingress`."""
    same_section = (
        other for other in peers if (other.policy.region, other.section) == (peer.policy.region, peer.section)
    )
    return [other.selector for other in same_section if other.values(CLUSTER) is not None]


def _peers(plan: Plan, policies: Policies) -> Iterator[_PeerSelector]:
    """Yield the peer selectors of policies that select database pods, except those for reserved identities."""
    snapshot = snapshot_of(policies, plan)
    identities = Identities(snapshot)
    pods = [pod for region in plan.regions for pod in database_endpoints(plan, policies, region.name)]
    for policy in policies.objects:
        if policy.kind not in _KINDS:
            continue
        document = json.loads(policy.document)
        for spec in [*filter(None, [document.get("spec")]), *(document.get("specs") or ())]:
            if any(_selects(policy, spec, pod, identities.pod_labels(pod)) for pod in pods):
                yield from _peers_of(policy, spec)


def _peers_of(item: PolicyObject, spec: Mapping[str, Any]) -> Iterator[_PeerSelector]:
    for section, side in _SECTIONS.items():
        for number, rule in enumerate(spec.get(section) or ()):
            for selector in (rule or {}).get(side) or ():
                peer = _PeerSelector(item, section, number + 1, parse_cilium_selector(selector))
                if not peer.has_prefix(RESERVED):
                    yield peer


def _selects(item: PolicyObject, spec: Mapping[str, Any], pod: Endpoint, labels: Mapping[str, str]) -> bool:
    selector = spec.get("endpointSelector")
    in_scope = item.region == pod.cluster and item.namespace in ("", pod.namespace)
    return in_scope and selector is not None and matches(parse_cilium_selector(selector), labels)


@requirement("NET-POL-022", needs=["policy"])
def test_policies_pass_dry_run(policies: Policies) -> Verdict:
    """Verify that every policy passes a strict server-side dry run (NET-POL-022)."""
    found = Findings(gaps=gap_findings(policies.gaps, "admissions", "objects"))
    for admission in policies.admissions:
        found.add(_check_admission(admission))
    found.gaps += _policies_without_dry_run(policies)
    return conclude(
        expected="the API accepts every policy object and drops none of its fields",
        examined=sum(admission.accepted is not None for admission in policies.admissions),
        what="policy objects",
        measured=format_counts((admission.kind for admission in policies.admissions if admission.accepted), "accepted"),
        violations=found.violations,
        gaps=found.gaps,
    )


def _check_admission(admission: Admission) -> Findings:
    name = f"{admission.namespace}/{admission.name}" if admission.namespace else admission.name
    subject = ObjectRef(admission.region, f"{admission.kind} {name}")
    if admission.accepted is None:
        return Findings(gaps=[Finding(subject, "a server-side dry run", admission.message or "not run")])
    if not admission.accepted:
        cause = "the manifest is not valid for this API version"
        return Findings(
            violations=[Finding(subject, "to be accepted", f"rejected: {quoted(admission.message)}", cause=cause)]
        )
    if admission.dropped:
        cause = "the API server silently prunes unknown or misspelt fields"
        dropped = f"{format_list(admission.dropped)} dropped"
        return Findings(violations=[Finding(subject, "all fields to be preserved", dropped, cause=cause)])
    return Findings()


def _policies_without_dry_run(policies: Policies) -> Iterator[Finding]:
    # Counted, because a Kubernetes and a Calico NetworkPolicy can have the same name.
    unchecked = Counter(
        (policy.region, policy.kind, policy.namespace, policy.name)
        for policy in policies.objects
        if policy.kind.endswith("Policy")
    )
    unchecked.subtract(
        (admission.region, admission.kind, admission.namespace, admission.name) for admission in policies.admissions
    )
    for region, kind, _, name in unchecked.elements():
        yield Finding(ObjectRef(region, f"{kind} {name}"), "a server-side dry run", "not run")
