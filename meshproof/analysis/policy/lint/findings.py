"""Define the linter's rule ids, severities and finding type."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum


class LintLevel(str, Enum):
    """The severity of a finding, in descending order."""

    ERROR = "error"
    WARNING = "warning"
    NOTE = "note"


@dataclass(frozen=True)
class LintFinding:
    """A problem in a manifest.

    Attributes:
        check: rule id, a key of `CHECKS`.
        object: kind and name of the object.
        location: location in the object, such as "ingress rule 1"; "" for the entire object.
        detail: further explanation, in complete sentences.
        rule: the section and 1-based number of a rule that can never match.
    """

    check: str
    level: LintLevel
    file: str
    line: int
    object: str
    message: str
    location: str = ""
    detail: str = ""
    remedy: str = ""
    rule: tuple[str, int] | None = None


CHECKS: Mapping[str, tuple[LintLevel, str]] = {
    "not-yaml": (LintLevel.ERROR, "The file is not valid YAML."),
    "no-object": (LintLevel.ERROR, "The document is not a Kubernetes object."),
    "unknown-version": (LintLevel.ERROR, "The kind does not exist in this API version."),
    "repeated-field": (LintLevel.ERROR, "Duplicate field; only the last value is used."),
    "unknown-field": (LintLevel.ERROR, "Unknown field; the API server may prune it silently."),
    "invalid": (LintLevel.ERROR, "The API server or the policy engine rejects the object."),
    "unsatisfiable-selector": (LintLevel.ERROR, "No label set can match the selector."),
    "unsatisfiable-by-implicit-labels": (LintLevel.WARNING, "The selector conflicts with labels that Calico sets."),
    "contradictory-ports": (LintLevel.ERROR, "The rule excludes all of its ports."),
    "contradictory-nets": (LintLevel.ERROR, "The rule excludes all of its CIDRs."),
    "contradictory-protocol": (LintLevel.ERROR, "The rule excludes its own protocol."),
    "contradictory-ip-version": (LintLevel.ERROR, "The rule mixes IPv4 and IPv6 criteria."),
    "catch-all-in-not-nets": (LintLevel.ERROR, "A /0 CIDR in notNets makes Calico ignore the rule."),
    "cidr-covers-only-managed-endpoints": (LintLevel.ERROR, "Cilium does not match pods by CIDR."),
    "shadowed": (LintLevel.WARNING, "Earlier rules or tiers decide all traffic that the rule matches."),
    "covered-by-deny": (LintLevel.WARNING, "A deny rule matches all traffic that the rule allows."),
    "direction-not-in-types": (LintLevel.WARNING, "The direction of the rules is not in the policy's types."),
    "empty-peer-list": (LintLevel.WARNING, "In Cilium, an empty peer list matches nothing."),
    "empty-rule": (LintLevel.NOTE, "In Cilium, an empty rule matches nothing."),
    "entity-none": (LintLevel.NOTE, 'The entity "none" matches nothing.'),
    "staged-not-enforced": (LintLevel.NOTE, "Staged policies are not enforced."),
    "unsupported": (LintLevel.WARNING, "The CNI does not implement the kind or field."),
    "same-priority": (LintLevel.WARNING, "The order of two policies with the same priority is undefined."),
    "selects-other-namespace": (LintLevel.WARNING, "A namespaced policy selects pods only in its own namespace."),
    "named-port-undefined": (LintLevel.WARNING, "No container defines the named port."),
    "no-matching-peers": (LintLevel.NOTE, "The rule matches no existing endpoint."),
    "selects-no-endpoints": (LintLevel.WARNING, "The policy selects no existing endpoint."),
    "denies-everything": (
        LintLevel.WARNING,
        "No effective rule allows traffic, so the default deny applies to all of it.",
    ),
    "dns-blocked": (LintLevel.WARNING, "The selected pods cannot send DNS queries."),
    "selects-host-endpoints": (
        LintLevel.WARNING,
        "Without a namespaceSelector, the policy also selects host endpoints.",
    ),
    "matches-non-namespaced": (
        LintLevel.WARNING,
        "A negated namespace selector also matches peers without a namespace.",
    ),
    "impossible-value": (LintLevel.WARNING, "The value is not a valid Kubernetes label value."),
}
"""(severity, description) by rule id."""


def create_finding(check: str, file: str, line: int, title: str, message: str) -> LintFinding:
    """Create a lint finding with the severity of the lint rule `check`. `title` names the object."""
    return LintFinding(check, CHECKS[check][0], file, line, title, message)
