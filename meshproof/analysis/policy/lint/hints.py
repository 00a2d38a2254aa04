"""Suggest corrections for unsatisfiable Calico selectors."""

import json
from collections.abc import Iterator, Mapping
from typing import Any

from meshproof.analysis.policy.selectors.endpoint_labels import NAME, NAMESPACE
from meshproof.analysis.policy.selectors.overlaps import required_labels
from meshproof.analysis.policy.selectors.parser import SelectorError, parse_selector
from meshproof.analysis.policy.selectors.terms import And, Equal, Selector

_ENTITY_FIELDS = ("source", "destination")


def suggest_selector(rule: Mapping[str, Any], namespace: str) -> str:
    """Suggest `||` for conflicting values or a namespaceSelector for another namespace; "" for other mistakes.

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
    required: dict[str, list[str]] = {}
    terms = selector.terms if isinstance(selector, And) else ()
    for term in terms:
        if isinstance(term, Equal):
            required.setdefault(term.key, []).append(term.text)
        elif isinstance(term, And):
            for key, values in _conflicting_values(term).items():
                required.setdefault(key, []).extend(values)
    return {key: list(dict.fromkeys(values)) for key, values in required.items() if len(set(values)) > 1}
