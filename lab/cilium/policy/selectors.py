"""Parse Cilium endpoint selectors and match them against identity labels."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import Any

from lab.cilium.state import Labels

ANY, K8S, RESERVED = "any", "k8s", "reserved"
"""Label sources."""

NAMESPACE_KEY = "io.kubernetes.pod.namespace"
CLUSTER_KEY = "io.cilium.k8s.policy.cluster"
NAMESPACE_LABELS = "io.cilium.k8s.namespace.labels."


class SelectorError(ValueError):
    """A label selector is invalid."""


class LabelOperator(str, Enum):
    """A `matchExpressions` operator."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    DOES_NOT_EXIST = "DoesNotExist"


@dataclass(frozen=True)
class LabelRequirement:
    """One requirement of a selector. The source `any` matches labels of every source."""

    source: str
    key: str
    operator: LabelOperator
    values: frozenset[str] = frozenset()

    def matches(self, labels: Labels) -> bool:
        """Return whether the labels satisfy the requirement. A missing label satisfies NotIn."""
        values = [value for source, key, value in map(split_label, labels) if key == self.key and self._is_from(source)]
        match self.operator:
            case LabelOperator.IN:
                return any(value in self.values for value in values)
            case LabelOperator.NOT_IN:
                return not any(value in self.values for value in values)
            case LabelOperator.EXISTS:
                return bool(values)
            case LabelOperator.DOES_NOT_EXIST:
                return not values

    def _is_from(self, source: str) -> bool:
        return self.source in (ANY, source)


@dataclass(frozen=True)
class EndpointSelector:
    """A conjunction of requirements. An empty selector matches everything."""

    requirements: tuple[LabelRequirement, ...] = ()

    def matches(self, labels: Labels) -> bool:
        """Return whether an identity with these labels is selected."""
        return _match_all(self.requirements, labels)

    def has_key(self, key: str) -> bool:
        """Return whether a requirement uses this Kubernetes label key."""
        return any(term.key == key and term.source in (ANY, K8S) for term in self.requirements)

    def has_key_prefix(self, prefix: str) -> bool:
        """Return whether a requirement uses a Kubernetes label key with this prefix."""
        return any(term.key.startswith(prefix) and term.source in (ANY, K8S) for term in self.requirements)

    @property
    def is_reserved(self) -> bool:
        """Whether a requirement uses a `reserved:` label."""
        return any(term.source == RESERVED for term in self.requirements)

    def with_requirements(self, *requirements: LabelRequirement) -> EndpointSelector:
        """Return a copy with additional requirements."""
        return EndpointSelector((*self.requirements, *requirements))

    def without_key(self, key: str) -> EndpointSelector:
        """Return a copy without the requirements on this key."""
        return EndpointSelector(tuple(term for term in self.requirements if term.key != key))


@lru_cache(maxsize=4096)
def _match_all(requirements: tuple[LabelRequirement, ...], labels: Labels) -> bool:
    """Match all requirements. Cached, because every agent re-evaluates every identity on each pod change."""
    return all(requirement.matches(labels) for requirement in requirements)


def has_value(key: str, value: str) -> LabelRequirement:
    """Return the requirement that a Kubernetes label has this value."""
    return LabelRequirement(K8S, key, LabelOperator.IN, frozenset({value}))


def exists(key: str) -> LabelRequirement:
    """Return the requirement that a Kubernetes label exists."""
    return LabelRequirement(K8S, key, LabelOperator.EXISTS)


def split_label(label: str) -> tuple[str, str, str]:
    """Split a label such as "k8s:app=web" or "reserved:host" into (source, key, value)."""
    source, _, rest = label.partition(":")
    key, _, value = rest.partition("=")
    return source, key, value


def cilium_key(key: str) -> tuple[str, str]:
    """Split a selector key such as "k8s:app" or "app" into (source, key)."""
    source, colon, rest = key.partition(":")
    return (source, rest) if colon else (ANY, key)


def read_selector(selector: Any, split_key: Callable[[str], tuple[str, str]] = cilium_key) -> EndpointSelector:
    """Parse `matchLabels` and `matchExpressions`. `split_key` maps a selector key to (source, key).

    Raises:
        SelectorError: the selector is invalid.
    """
    if not isinstance(selector, Mapping):
        raise SelectorError(f"invalid label selector {selector!r}")
    requirements = [
        LabelRequirement(*split_key(key), LabelOperator.IN, frozenset({str(value)}))
        for key, value in sorted((selector.get("matchLabels") or {}).items())
    ]
    return EndpointSelector(
        (*requirements, *(_expression(expression, split_key) for expression in selector.get("matchExpressions") or ()))
    )


def _expression(expression: Mapping[str, Any], split_key: Callable[[str], tuple[str, str]]) -> LabelRequirement:
    try:
        operator = LabelOperator(expression["operator"])
        values = frozenset(map(str, expression.get("values") or ()))
    except (KeyError, ValueError, TypeError) as error:
        raise SelectorError(f"invalid match expression {expression!r}") from error
    if bool(values) is not (operator in (LabelOperator.IN, LabelOperator.NOT_IN)):
        raise SelectorError(f"{operator.value} on {expression['key']} has {'values' if values else 'no values'}")
    return LabelRequirement(*split_key(str(expression["key"])), operator, values)
