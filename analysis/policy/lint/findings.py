"""Define the linter's rule ids, severities and finding type."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum


class Level(str, Enum):
    """The severity of a finding. Errors and warnings cause exit code 1."""

    ERROR = "error"
    WARNING = "warning"
    NOTE = "note"


@dataclass(frozen=True)
class Finding:
    """A problem in a manifest.

    Attributes:
        check: rule id, a key of `CHECKS`.
        object: kind and name of the object.
        place: location in the object, such as "ingress rule 1"; "" for the entire object.
        detail: further explanation, in complete sentences.
    """

    check: str
    level: Level
    file: str
    line: int
    object: str
    message: str
    place: str = ""
    detail: str = ""
    remedy: str = ""


CHECKS: Mapping[str, tuple[Level, str]] = {
    "not-yaml": (Level.ERROR, "The file is not valid YAML."),
    "no-object": (Level.ERROR, "The document is not a Kubernetes object."),
    "unknown-version": (Level.ERROR, "The kind does not exist in this API version."),
    "repeated-field": (Level.ERROR, "Duplicate field; only the last value is used."),
    "unknown-field": (Level.ERROR, "Unknown field; the API server may prune it silently."),
    "invalid": (Level.ERROR, "The API server or the policy engine rejects the object."),
    "unsatisfiable-selector": (Level.ERROR, "No label set can match the selector."),
    "unsatisfiable-by-implicit-labels": (Level.WARNING, "The selector conflicts with labels that Calico sets."),
    "contradictory-ports": (Level.ERROR, "The rule excludes all of its ports."),
    "contradictory-nets": (Level.ERROR, "The rule excludes all of its CIDRs."),
    "contradictory-protocol": (Level.ERROR, "The rule excludes its own protocol."),
    "contradictory-ip-version": (Level.ERROR, "The rule mixes IPv4 and IPv6 criteria."),
    "catch-all-in-not-nets": (Level.ERROR, "A /0 CIDR in notNets makes Calico ignore the rule."),
    "cidr-covers-only-managed-endpoints": (Level.ERROR, "Cilium does not match pods by CIDR."),
    "shadowed": (Level.WARNING, "Earlier rules or tiers decide all traffic that the rule matches."),
    "covered-by-deny": (Level.WARNING, "A deny rule matches all traffic that the rule allows."),
    "direction-not-in-types": (Level.WARNING, "The direction of the rules is not in the policy's types."),
    "empty-peer-list": (Level.WARNING, "In Cilium, an empty peer list matches nothing."),
    "empty-rule": (Level.NOTE, "In Cilium, an empty rule matches nothing."),
    "entity-none": (Level.NOTE, 'The entity "none" matches nothing.'),
    "staged-not-enforced": (Level.NOTE, "Staged policies are not enforced."),
    "named-port-undefined": (Level.WARNING, "No container defines the named port."),
    "no-matching-peers": (Level.NOTE, "The rule matches no existing endpoint."),
    "selects-no-endpoints": (Level.WARNING, "The policy selects no existing endpoint."),
    "denies-everything": (Level.WARNING, "No effective rule allows traffic, so the default deny applies to all of it."),
    "dns-blocked": (Level.WARNING, "The selected pods cannot send DNS queries."),
    "selects-host-endpoints": (Level.WARNING, "Without a namespaceSelector, the policy also selects host endpoints."),
    "matches-non-namespaced": (Level.WARNING, "A negated namespace selector also matches peers without a namespace."),
    "impossible-value": (Level.WARNING, "The value is not a valid Kubernetes label value."),
}
"""(severity, description) by rule id."""


def finding(check: str, file: str, line: int, title: str, message: str) -> Finding:
    """Create a finding with the severity of its rule."""
    return Finding(check, CHECKS[check][0], file, line, title, message)
