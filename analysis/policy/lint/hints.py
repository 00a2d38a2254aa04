"""What was probably meant by a rule that can never match.

One label had to have several values at once; or a rule of a namespaced policy spoke of another namespace by a label.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from analysis.policy.selectors.endpoint_labels import NAME, NAMESPACE
from analysis.policy.selectors.overlaps import demands_of
from analysis.policy.selectors.parser import SelectorError, parse_selector
from analysis.policy.selectors.terms import And, Equal, Selector

_SIDES = ("source", "destination")


def meant_instead(rule: Mapping[str, Any], namespace: str) -> str:
    """How to say that one of several values will do, or that another namespace is meant; "" for other mistakes.

    Args:
        rule: of any product, as in its policy.
        namespace: of the policy, "" for one of the whole cluster.
    """
    for text in _calico_selectors(rule):
        try:
            selector = parse_selector(text)
        except SelectorError:
            continue
        others = sorted(demands_of(selector).get(NAMESPACE, frozenset()) - {namespace})
        if namespace and others:
            return f"`namespaceSelector: {NAME} == {json.dumps(others[0])}` leads out of the policy's own namespace"
        values = _values_at_once(selector)
        for key, wanted in values.items():
            alternatives = " || ".join(f"{key} == {json.dumps(value)}" for value in wanted)
            among = ", ".join(map(json.dumps, wanted))
            return f"`{alternatives}` was meant, or shorter: `{key} in {{{among}}}`"
    return ""


def _calico_selectors(rule: Mapping[str, Any]) -> Iterator[str]:
    for side in _SIDES:
        fields = rule.get(side) or {}
        yield from (str(fields[key]) for key in ("selector", "namespaceSelector") if fields.get(key))


def _values_at_once(selector: Selector) -> dict[str, list[str]]:
    """Values of labels that must hold all together although one label has one value."""
    found: dict[str, list[str]] = {}
    terms = selector.terms if isinstance(selector, And) else ()
    for term in terms:
        if isinstance(term, Equal):
            found.setdefault(term.key, []).append(term.text)
        elif isinstance(term, And):
            for key, values in _values_at_once(term).items():
                found.setdefault(key, []).extend(values)
    return {key: list(dict.fromkeys(values)) for key, values in found.items() if len(set(values)) > 1}
