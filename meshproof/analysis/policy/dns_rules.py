"""Apply Cilium's layer 7 rules for DNS, under which its proxy refuses the queries for all other names.

Source: "DNS Policy and IP Discovery" in Cilium's manual.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from meshproof.analysis.policy.model import PolicySnapshot


def for_queries(snapshot: PolicySnapshot, names: Collection[str]) -> PolicySnapshot:
    """Return a copy of the snapshot for evaluating DNS queries for `names`.

    The copy lacks the egress port entries whose Cilium DNS rules refuse all of these names.
    """
    policies = (
        replace(policy, specs=tuple(_narrow_spec(spec, names) for spec in policy.specs)) for policy in snapshot.policies
    )
    return replace(snapshot, policies=tuple(policies))


def _narrow_spec(spec: Mapping[str, Any], names: Collection[str]) -> Mapping[str, Any]:
    if not spec.get("egress"):
        return spec
    return {**spec, "egress": [_narrow_rule(rule, names) for rule in spec["egress"]]}


def _narrow_rule(rule: Mapping[str, Any], names: Collection[str]) -> Mapping[str, Any]:
    if not (rule and rule.get("toPorts")):
        return rule
    ports = [port_rule for port_rule in rule["toPorts"] if _allows_any(port_rule, names)]
    # Without ports, it would allow all. An empty rule allows nothing, and still isolates the pod.
    return {**rule, "toPorts": ports} if ports else {}


def _allows_any(ports: Mapping[str, Any], names: Collection[str]) -> bool:
    rules = (ports.get("rules") or {}).get("dns") or ()
    patterns = [text for rule in rules for text in rule.values() if text]
    return not patterns or any(_matches(pattern, name) for pattern in patterns for name in names)


def _matches(pattern: str, name: str) -> bool:
    """Return whether a DNS name matches a pattern. `*` matches within one label; `**` and a lone `*` match dots too."""
    pattern = pattern.strip().lower().removesuffix(".")
    expression = re.escape(pattern).replace(r"\*\*", ".*").replace(r"\*", "[^.]*")
    return pattern == "*" or re.fullmatch(expression, name) is not None
