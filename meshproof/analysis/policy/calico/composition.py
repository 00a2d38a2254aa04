"""Combine the selector fields of a Calico policy or rule into one selector.

`selector`, `serviceAccounts`, `namespaceSelector` and `notSelector` form one condition on an endpoint or network set. A
`notSelector` on its own negates the packet match instead, so it also matches IPs that are unknown to Calico.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from meshproof.analysis.policy.selectors.endpoint_labels import (
    ACCOUNT_PREFIX,
    NAMESPACE,
    NAMESPACE_PREFIX,
    SERVICE_ACCOUNT,
)
from meshproof.analysis.policy.selectors.parser import parse_selector
from meshproof.analysis.policy.selectors.terms import (
    All,
    Comparison,
    Equal,
    Global,
    Has,
    In,
    Membership,
    Not,
    Selector,
    conjoin,
)


@dataclass(frozen=True)
class EntitySelector:
    """The combined selectors of a rule's source or destination.

    Attributes:
        included: must match an endpoint or network set with the packet's IP; None matches any IP.
        excluded: must match no endpoint or network set with that IP.
    """

    included: Selector | None = None
    excluded: Selector | None = None


def policy_selector(spec: Mapping[str, Any], namespace: str) -> Selector:
    """Return the effective selector of a policy; `namespace` is "" for a global policy.

    With a namespaceSelector, `all()` matches only namespaced endpoints; with a serviceAccountSelector, only endpoints
    that have a service account.

    Raises:
        SelectorError: a selector is invalid.
    """
    base = _parse_field(spec, "selector") or All()
    terms = [base]
    if namespace:
        terms.append(Equal(NAMESPACE, namespace))
    elif selector := _parse_field(spec, "namespaceSelector"):
        terms = [_replace_all(each, Has(NAMESPACE)) for each in (base, _prefix_keys(selector, NAMESPACE_PREFIX))]
    if selector := _parse_field(spec, "serviceAccountSelector"):
        account = _replace_all(_prefix_keys(selector, ACCOUNT_PREFIX), Has(SERVICE_ACCOUNT))
        terms = [*(_replace_all(each, Has(SERVICE_ACCOUNT)) for each in terms), account]
    return conjoin(*terms)


def entity_selector(entity: Mapping[str, Any], namespace: str) -> EntitySelector:
    """Return the effective selectors of a rule's `source` or `destination`; `namespace` is "" for a global policy.

    In a namespaced policy, selectors are scoped to that namespace unless the rule has a namespaceSelector.

    Raises:
        SelectorError: a selector is invalid.
    """
    accounts: Mapping[str, Any] = entity.get("serviceAccounts") or {}
    terms: list[Selector] = []
    if names := accounts.get("names"):
        terms.append(In(SERVICE_ACCOUNT, frozenset(names)))
    if selector := _parse_field(accounts, "selector"):
        terms.append(_prefix_keys(selector, ACCOUNT_PREFIX))
    if selector := _parse_field(entity, "selector"):
        terms.append(selector)
    excluded = _parse_field(entity, "notSelector")
    if selector := _parse_field(entity, "namespaceSelector"):
        terms.append(_namespace_selector(selector))
    elif namespace and (terms or excluded):
        terms.append(Equal(NAMESPACE, namespace))
    if not terms:
        return EntitySelector(excluded=excluded)
    return EntitySelector(conjoin(*terms, Not(excluded)) if excluded else conjoin(*terms))


def _parse_field(fields: Mapping[str, Any], name: str) -> Selector | None:
    text = fields.get(name)
    return parse_selector(text) if text else None


def _namespace_selector(selector: Selector) -> Selector:
    """Translate a rule's namespaceSelector: `all()` matches namespaced resources, `global()` all others."""

    def rewrite(leaf: Selector) -> Selector:
        return Not(Has(NAMESPACE)) if isinstance(leaf, Global) else leaf

    return _replace_all(_prefix_keys(selector, NAMESPACE_PREFIX), Has(NAMESPACE)).map_leaves(rewrite)


def _replace_all(selector: Selector, replacement: Selector) -> Selector:
    return selector.map_leaves(lambda leaf: replacement if isinstance(leaf, All) else leaf)


def _prefix_keys(selector: Selector, prefix: str) -> Selector:
    def rewrite(leaf: Selector) -> Selector:
        match leaf:
            case Comparison(key, value):
                return type(leaf)(prefix + key, value)
            case Membership(key, values):
                return type(leaf)(prefix + key, values)
            case Has(key):
                return Has(prefix + key)
        return leaf

    return selector.map_leaves(rewrite)
