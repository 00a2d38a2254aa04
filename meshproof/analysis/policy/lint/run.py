"""Run all lint checks on a set of manifests: schema, API validation, dead rules and unintended effects."""

import json
import re
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from difflib import get_close_matches
from typing import Any

from meshproof.analysis.policy.cilium import parse_cilium_policies
from meshproof.analysis.policy.decide import dead_rules
from meshproof.analysis.policy.identity import CLUSTER, Identities
from meshproof.analysis.policy.lint import calico, cilium, kubernetes
from meshproof.analysis.policy.lint.effects import UnintendedEffect, find_unintended_effects
from meshproof.analysis.policy.lint.findings import LintFinding, LintLevel, create_finding
from meshproof.analysis.policy.lint.manifests import PodInventory, PolicyManifest
from meshproof.analysis.policy.lint.validators import is_dns_subdomain
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    DeadRule,
    Direction,
    Engine,
    FieldIssue,
    FieldPath,
    Policy,
    PolicyKind,
    PolicySnapshot,
    format_field_path,
)
from meshproof.analysis.policy.read import CALICO_GROUPS, CILIUM_GROUP, ENFORCED, ApiObject, snapshot_from
from meshproof.analysis.policy.schema import KINDS, validate_fields
from meshproof.analysis.policy.selectors.endpoint_labels import NAME, NAMESPACE
from meshproof.analysis.policy.selectors.label_index import required_labels
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, equals, find_conflict
from meshproof.analysis.policy.selectors.syntax import Equal, Selector, SelectorError, conjuncts, parse_selector
from meshproof.model.formatting import format_list, grouped

_GROUPS = {version.rpartition("/")[0] for version, _ in KINDS}
_KINDS = {kind for _, kind in KINDS}
_FORMER_GROUPS = {"", "extensions"}
"""API groups that NetworkPolicy used to be in or is mistakenly put in. Other groups may define unrelated kinds."""

_CALICO_KINDS = (PolicyKind.GLOBAL_NETWORK_POLICY, PolicyKind.NETWORK_POLICY)
_REPORTED_PER_OBJECT = {"direction-not-in-types", "staged-not-enforced"}
"""Dead rule reasons that the per-object checks already report."""

_RULE_PATH = re.compile(r"(?P<policy>[a-z]+/[^\s,]+?)/(?P<section>(?:in|e)gress(?:Deny)?)/(?P<number>\d+)")
"""A rule path in an explanation, such as "gnp/name/ingress/0"."""

_DENY_ONLY_REMEDY = "Selected pods are in default deny: add a rule that allows the remaining traffic."

_DIRECTION_PHRASES = {
    (Direction.INGRESS,): ("ingress", "accept"),
    (Direction.EGRESS,): ("egress", "open"),
    (Direction.INGRESS, Direction.EGRESS): ("ingress and egress", "accept or open"),
}

_ENTITY_FIELDS = ("source", "destination")


@dataclass(frozen=True)
class LintResult:
    """The result of a lint run.

    Attributes:
        objects: number of objects checked.
        skipped: number of objects of other kinds, which were skipped.
        ignored: number of findings that `without` removed.
    """

    findings: tuple[LintFinding, ...]
    objects: int
    skipped: int = 0
    ignored: int = 0

    def count(self, level: LintLevel) -> int:
        """Return the number of findings of a severity."""
        return sum(finding.level is level for finding in self.findings)

    def reaches(self, threshold: LintLevel) -> bool:
        """Return whether a finding has this severity or a higher one."""
        levels = list(LintLevel)
        return any(map(self.count, levels[: levels.index(threshold) + 1]))

    def without(self, checks: Container[str]) -> LintResult:
        """Return the result without the findings of these rule ids."""
        kept = tuple(finding for finding in self.findings if finding.check not in checks)
        return replace(self, findings=kept, ignored=self.ignored + len(self.findings) - len(kept))


def lint(parsed: Iterable[PolicyManifest | LintFinding], inventory: PodInventory | None = None) -> LintResult:
    """Lint manifests and return the findings sorted by file and line.

    Args:
        parsed: output of `read_manifests`. An object with a repeated name is assigned to another cluster.
        inventory: existing pods. Without it, the checks that depend on endpoints are skipped.
    """
    findings: list[LintFinding] = []
    valid: list[PolicyManifest] = []
    objects = skipped = 0
    for manifest in parsed:
        if isinstance(manifest, LintFinding):
            findings.append(manifest)
            continue
        object_findings = list(_check_object(manifest))
        findings += object_findings
        known = _version(manifest) in KINDS
        objects += known
        skipped += not known
        if known and not any(_prevents_analysis(manifest, finding.check) for finding in object_findings):
            valid.append(manifest)
    findings += dict.fromkeys(_check_rules(valid, inventory or PodInventory()))
    order = {level: number for number, level in enumerate(LintLevel)}
    return LintResult(
        tuple(sorted(findings, key=lambda finding: (finding.file, finding.line, order[finding.level]))),
        objects,
        skipped,
    )


def _prevents_analysis(manifest: PolicyManifest, check: str) -> bool:
    """Return whether a finding of the lint rule `check` excludes its object from further analysis.

    An invalid value does, as does an unknown field in a policy of the Admin or Baseline tier.
    """
    return check == "invalid" or (check == "unknown-field" and manifest.object.policy_kind in TIERED_KINDS)


def _version(manifest: PolicyManifest) -> tuple[str, str]:
    return str(manifest.document.get("apiVersion") or ""), str(manifest.document.get("kind") or "")


def _check_object(manifest: PolicyManifest) -> Iterator[LintFinding]:
    version, kind = _version(manifest)
    for path in manifest.duplicates:
        message = f"duplicate field {format_field_path(path)}; only the last value is used"
        yield _to_finding(manifest, FieldIssue(path, message, check="repeated-field"))
    if (version, kind) not in KINDS:
        if version or kind or {"metadata", "spec"} & manifest.document.keys():  # else not a Kubernetes manifest
            yield from (_to_finding(manifest, issue) for issue in _check_api_version(version, kind))
        return
    issues = list(validate_fields(manifest.document))
    if not any(_prevents_analysis(manifest, issue.check) for issue in issues):
        issues += _check_spec(manifest.document, manifest.object)
    yield from (_to_finding(manifest, issue) for issue in issues)


def _check_api_version(version: str, kind: str) -> Iterator[FieldIssue]:
    """Report a missing or misspelled apiVersion or kind; ignore unrelated kinds."""
    if not version or not kind:
        missing = format_list([name for name, value in (("apiVersion", version), ("kind", kind)) if not value])
        versions = sorted(api_version for api_version, name in KINDS if name == kind)
        hint = f"for {kind}: {' or '.join(versions)}" if versions else ""
        yield FieldIssue((), f"the object is missing {missing}", hint, "no-object")
        return
    group = version.rpartition("/")[0]
    if kind in _KINDS and (group in _FORMER_GROUPS or get_close_matches(group, _GROUPS, 1, cutoff=0.7)):
        closest = get_close_matches(version, [api_version for api_version, name in KINDS if name == kind], 1, cutoff=0)
        yield FieldIssue(("apiVersion",), f"{version} has no kind {kind}", f"use {closest[0]!r}", "unknown-version")
    elif closest := get_close_matches(
        kind, [name for api_version, name in KINDS if api_version == version], 1, cutoff=0.8
    ):
        yield FieldIssue(("kind",), f"{version} has no kind {kind}", f"use {closest[0]!r}", "unknown-version")


def _check_spec(document: Mapping[str, Any], api_object: ApiObject) -> Iterator[FieldIssue]:
    if not api_object.name and not api_object.metadata.get("generateName"):
        yield FieldIssue(("metadata",), "the object has no name")
    elif api_object.name and api_object.kind.endswith("Policy") and not is_dns_subdomain(api_object.name):
        message = f"invalid name {api_object.name!r}: expected a DNS subdomain of up to 253 characters from a-z 0-9 - ."
        yield FieldIssue(("metadata", "name"), message)
    if api_object.policy_kind in TIERED_KINDS:
        yield from kubernetes.check_tiered_policy(api_object.spec, api_object.kind, api_object.name)
    elif api_object.kind == "CiliumCIDRGroup":
        yield from cilium.check_cidr_group(api_object.spec)
    elif api_object.group == CILIUM_GROUP:
        yield from cilium.check_policy(document, clusterwide="Clusterwide" in api_object.kind)
    elif api_object.group in CALICO_GROUPS and api_object.kind.endswith("NetworkPolicy"):
        yield from calico.check_policy(api_object.spec, api_object.kind)
    elif api_object.group in CALICO_GROUPS:
        yield from calico.check_addresses(api_object.spec)
    elif api_object.kind == "NetworkPolicy":
        yield from kubernetes.check_policy(api_object.spec)


def _check_rules(manifests: list[PolicyManifest], inventory: PodInventory) -> Iterator[LintFinding]:
    objects = list(_assign_clusters(manifests))
    snapshots = (
        snapshot_from(engine, members)
        for engine, members in _group_by_engine([api_object for api_object, _ in objects]).items()
    )
    for snapshot, other_cluster_specs in (
        variant for original in snapshots for variant in expand_cluster_names(original)
    ):
        policies = {(policy.cluster, policy.path): policy for policy in snapshot.policies}
        by_source = {api_object.source: manifest for api_object, manifest in objects}
        static = {(dead.cluster, dead.rule): dead for dead in dead_rules(snapshot)}
        with_pods = dead_rules(_with_inventory(snapshot, inventory)) if inventory.endpoints else ()
        current = {(dead.cluster, dead.rule): dead for dead in with_pods}
        titles = {policy.path: by_source[policy.source].title for policy in snapshot.policies}
        for key, dead in (current | static).items():
            policy = _find_policy(key, policies)
            if dead.reason not in _REPORTED_PER_OBJECT and key not in other_cluster_specs:
                yield _dead_rule_finding(dead, policy, by_source[policy.source], titles)
        for policy, issue in kubernetes.check_enforcement(snapshot):
            yield _to_finding(by_source[policy.source], issue)
        invalid = {key for key, dead in static.items() if dead.reason == "invalid"}
        valid = tuple(policy for policy in snapshot.policies if (policy.cluster, policy.path) not in invalid)
        for effect in find_unintended_effects(replace(snapshot, policies=valid), static):
            yield from _effect_findings(effect, by_source[effect.policy.source])


def _with_inventory(snapshot: PolicySnapshot, inventory: PodInventory) -> PolicySnapshot:
    return replace(
        snapshot,
        endpoints=inventory.endpoints,
        namespaces=inventory.namespaces,
        service_accounts=inventory.service_accounts,
    )


def _assign_clusters(manifests: list[PolicyManifest]) -> Iterator[tuple[ApiObject, PolicyManifest]]:
    """Yield (object, its manifest), with each object put in a made-up cluster in which its name is unique.

    The object's `source` is set to the manifest's index in `manifests`.
    """
    seen: Counter[tuple[object, ...]] = Counter()
    for number, manifest in enumerate(manifests):
        api_object = manifest.object
        name = (api_object.group, api_object.kind, api_object.metadata.get("namespace"), api_object.name)
        cluster = str(seen[name] or "")
        seen[name] += 1
        yield replace(api_object, cluster=cluster, source=str(number)), manifest


def _group_by_engine(objects: list[ApiObject]) -> dict[Engine, list[ApiObject]]:
    """Group objects by engine. Kubernetes policies join Calico's or Cilium's if only one of the two is present."""
    native = {
        Engine.CALICO: [policy for policy in objects if policy.group in CALICO_GROUPS],
        Engine.CILIUM: [policy for policy in objects if policy.group == CILIUM_GROUP],
    }
    by_engine = {engine: members for engine, members in native.items() if members}
    built_in = [policy for policy in objects if policy.policy_kind in ENFORCED[Engine.KUBERNETES]]
    if len(by_engine) == 1:
        (members,) = by_engine.values()
        members += built_in
    elif built_in:
        # Only Cilium interprets its cluster label.
        meshed = any(CLUSTER in str(policy.spec) for policy in built_in)
        by_engine.setdefault(Engine.CILIUM if meshed else Engine.KUBERNETES, []).extend(built_in)
    return by_engine


def _find_policy(rule: tuple[str, str], policies: Mapping[tuple[str, str], Policy]) -> Policy:
    """Return the policy that contains the rule given as (cluster, path)."""
    cluster, path = rule
    while (cluster, path) not in policies:
        path = path.rpartition("/")[0]
    return policies[cluster, path]


def _dead_rule_finding(
    dead: DeadRule, policy: Policy, manifest: PolicyManifest, titles: Mapping[str, str]
) -> LintFinding:
    path = _field_path(dead.rule[len(policy.path) :], manifest.document)
    if path[-1:] == () or not isinstance(path[-1], int) or path[-2] == "specs":
        return _to_finding(manifest, FieldIssue(path, dead.explanation, check=dead.reason))
    rule: Any = manifest.document
    for part in path:
        rule = rule[part]
    remedy = suggest_selector(rule or {}, policy.namespace) if dead.reason == "unsatisfiable-selector" else ""
    # Only the conflict, so that source and destination findings with the same cause are grouped.
    message = dead.conflict or dead.explanation

    def format_rule(rule: re.Match[str]) -> str:
        """Format a rule path with a 1-based index, naming the policy if it is a different one."""
        owner = "" if rule["policy"] == policy.path else f" of {titles.get(rule['policy'], rule['policy'])}"
        return f"{rule['section']} rule {int(rule['number']) + 1}{owner}"

    result = _to_finding(manifest, FieldIssue(path, _RULE_PATH.sub(format_rule, message), remedy, dead.reason))
    return replace(result, location=f"{path[-2]} rule {path[-1] + 1}", rule=(str(path[-2]), path[-1] + 1))


def _field_path(suffix: str, document: Mapping[str, Any]) -> FieldPath:
    """Convert the suffix of a rule path, such as "/specs/1/ingress/0", to a field path in the document."""
    path: list[str | int] = [int(part) if part.isdecimal() else part for part in suffix.split("/")[1:]]
    if path[:1] != ["specs"]:
        return ("spec", *path) if document.get("spec") else ("specs", 0, *path)
    return ("specs", int(path[1]) - bool(document.get("spec")), *path[2:])


def _effect_findings(effect: UnintendedEffect, manifest: PolicyManifest) -> Iterator[LintFinding]:
    if effect.denied:
        directions, verbs = _DIRECTION_PHRASES[effect.denied]
        dns = " DNS is blocked too." if Direction.EGRESS in effect.denied else ""
        qualifier = ", not only the traffic that its rules match" if effect.deny_only else ""
        issue = FieldIssue(
            (),
            f"the policy effectively denies all {directions}{qualifier}",
            _DENY_ONLY_REMEDY if effect.deny_only else _missing_rules_remedy(effect),
            "denies-everything",
            f"The selected pods cannot {verbs} new connections.{dns}",
        )
        yield _to_finding(manifest, issue)
    elif effect.dns_blocked:
        issue = FieldIssue(
            ("spec", "egress"),
            "DNS is blocked",
            "Add an egress rule that allows UDP and TCP port 53 to kube-dns.",
            "dns-blocked",
            "The selected pods can open connections but cannot resolve names.",
        )
        yield _to_finding(manifest, issue)


def _missing_rules_remedy(effect: UnintendedEffect) -> str:
    """Return advice for a policy that denies all traffic: the rules it may still lack once its selectors are fixed."""
    if Direction.EGRESS in effect.denied and effect.dns_rule_missing:
        remedy = (
            "Fixing the rules is not enough: add a rule for DNS (UDP and TCP 53 to kube-dns), and rules for "
            "same-region pods and clients if they need access."
        )
    else:
        remedy = "Fixing the rules may not be enough: add rules for same-region pods and clients if they need access."
    if effect.policy.kind in _CALICO_KINDS:
        remedy += " Calico matches pods in other clusters only through federation or a labelled GlobalNetworkSet."
    return remedy


def _to_finding(manifest: PolicyManifest, issue: FieldIssue) -> LintFinding:
    line = manifest.line(*issue.path)
    result = create_finding(issue.check, manifest.file, line, manifest.title, issue.message)
    return replace(result, location=format_field_path(issue.path), detail=issue.detail, remedy=issue.remedy)


def expand_cluster_names(snapshot: PolicySnapshot) -> Iterator[tuple[PolicySnapshot, set[tuple[str, str]]]]:
    """Yield (snapshot, specs to ignore) once for each Cilium cluster name that the policies select.

    Each snapshot has the policies as if applied in that cluster. The specs to ignore, given as (cluster, path), target
    another cluster and are expected to select nothing. Without any cluster name, the snapshot is yielded unchanged.
    """
    specs = parse_cilium_policies(snapshot, Identities(snapshot))[0] if snapshot.engine is Engine.CILIUM else ()
    # Skip the first requirement, which is the implicit local cluster.
    explicit = {
        (spec.policy.cluster, spec.path): spec.subject[1:] for spec in specs if not find_conflict(spec.subject[1:])
    }
    requirements = (term for subject in explicit.values() for term in subject if term.key == CLUSTER)
    names = sorted({name for term in requirements if term.operator is LabelOperator.IN for name in term.values})
    if not names:
        yield snapshot, set()
    for name in names:
        options = replace(snapshot.options, cluster_names={policy.cluster: name for policy in snapshot.policies})
        other_cluster_specs = {
            key for key, subject in explicit.items() if find_conflict((equals(CLUSTER, name), *subject))
        }
        yield replace(snapshot, options=options), other_cluster_specs


def suggest_selector(rule: Mapping[str, Any], namespace: str) -> str:
    """Return a correction for an unsatisfiable Calico rule selector, with `||` or a namespaceSelector; "" if none.

    `rule` is the rule as in the manifest, and `namespace` is "" for a global policy.
    """
    for text in _calico_selectors(rule):
        try:
            selector = parse_selector(text)
        except SelectorError:
            continue
        others = sorted(required_labels(selector).get(NAMESPACE, frozenset()) - {namespace})
        if namespace and others:
            return f"use `namespaceSelector: {NAME} == {json.dumps(others[0])}` to match another namespace"
        conflicts = _conflicting_values(selector)
        for key, values in conflicts.items():
            alternatives = " || ".join(f"{key} == {json.dumps(value)}" for value in values)
            members = ", ".join(map(json.dumps, values))
            return f"use `{alternatives}` or `{key} in {{{members}}}`"
    return ""


def _calico_selectors(rule: Mapping[str, Any]) -> Iterator[str]:
    for entity in _ENTITY_FIELDS:
        fields = rule.get(entity) or {}
        yield from (str(fields[key]) for key in ("selector", "namespaceSelector") if fields.get(key))


def _conflicting_values(selector: Selector) -> dict[str, list[str]]:
    """Return the labels that must equal more than one value, with those values."""
    required = grouped((term.key, term.text) for term in conjuncts(selector) if isinstance(term, Equal))
    return {key: list(dict.fromkeys(values)) for key, values in required.items() if len(set(values)) > 1}
