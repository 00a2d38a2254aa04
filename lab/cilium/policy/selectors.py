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


class Operator(str, Enum):
    """A `matchExpressions` operator."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    DOES_NOT_EXIST = "DoesNotExist"


@dataclass(frozen=True)
class Requirement:
    """One requirement of a selector. The source `any` matches labels of every source."""

    source: str
    key: str
    operator: Operator
    values: frozenset[str] = frozenset()

    def holds(self, labels: Labels) -> bool:
        """Return whether the labels satisfy the requirement. A missing label satisfies NotIn."""
        values = [value for source, key, value in map(split_label, labels) if key == self.key and self._is_from(source)]
        match self.operator:
            case Operator.IN:
                return any(value in self.values for value in values)
            case Operator.NOT_IN:
                return not any(value in self.values for value in values)
            case Operator.EXISTS:
                return bool(values)
            case Operator.DOES_NOT_EXIST:
                return not values

    def _is_from(self, source: str) -> bool:
        return self.source in (ANY, source)


@dataclass(frozen=True)
class Selector:
    """A conjunction of requirements. An empty selector matches everything."""

    requirements: tuple[Requirement, ...] = ()

    def matches(self, labels: Labels) -> bool:
        """Return whether an identity with these labels is selected."""
        return _all_hold(self.requirements, labels)

    def names(self, key: str) -> bool:
        """Return whether a requirement uses this Kubernetes label key."""
        return any(term.key == key and term.source in (ANY, K8S) for term in self.requirements)

    def names_any(self, prefix: str) -> bool:
        """Return whether a requirement uses a Kubernetes label key with this prefix."""
        return any(term.key.startswith(prefix) and term.source in (ANY, K8S) for term in self.requirements)

    @property
    def is_reserved(self) -> bool:
        """Whether a requirement uses a `reserved:` label."""
        return any(term.source == RESERVED for term in self.requirements)

    def also(self, *requirements: Requirement) -> Selector:
        """Return a copy with additional requirements."""
        return Selector((*self.requirements, *requirements))

    def without(self, key: str) -> Selector:
        """Return a copy without the requirements on this key."""
        return Selector(tuple(term for term in self.requirements if term.key != key))


@lru_cache(maxsize=4096)
def _all_hold(requirements: tuple[Requirement, ...], labels: Labels) -> bool:
    """Match all requirements. Cached, because every agent re-evaluates every identity on each pod change."""
    return all(requirement.holds(labels) for requirement in requirements)


def has_value(key: str, value: str) -> Requirement:
    """Return the requirement that a Kubernetes label has this value."""
    return Requirement(K8S, key, Operator.IN, frozenset({value}))


def exists(key: str) -> Requirement:
    """Return the requirement that a Kubernetes label exists."""
    return Requirement(K8S, key, Operator.EXISTS)


def split_label(label: str) -> tuple[str, str, str]:
    """Split a label such as "k8s:app=web" or "reserved:host" into (source, key, value)."""
    source, _, rest = label.partition(":")
    key, _, value = rest.partition("=")
    return source, key, value


def cilium_key(key: str) -> tuple[str, str]:
    """Split a selector key such as "k8s:app" or "app" into (source, key)."""
    source, colon, rest = key.partition(":")
    return (source, rest) if colon else (ANY, key)


def read_selector(selector: Any, name: Callable[[str], tuple[str, str]] = cilium_key) -> Selector:
    """Parse `matchLabels` and `matchExpressions`. `split_key` maps a selector key to (source, key).

    Raises:
        SelectorError: the selector is invalid.
    """
    if not isinstance(selector, Mapping):
        raise SelectorError(f"invalid label selector {selector!r}")
    requirements = [
        Requirement(*name(key), Operator.IN, frozenset({str(value)}))
        for key, value in sorted((selector.get("matchLabels") or {}).items())
    ]
    return Selector(
        (*requirements, *(_expression(expression, name) for expression in selector.get("matchExpressions") or ()))
    )


def _expression(expression: Mapping[str, Any], name: Callable[[str], tuple[str, str]]) -> Requirement:
    try:
        operator = Operator(expression["operator"])
        values = frozenset(map(str, expression.get("values") or ()))
    except (KeyError, ValueError, TypeError) as error:
        raise SelectorError(f"invalid match expression {expression!r}") from error
    if bool(values) is not (operator in (Operator.IN, Operator.NOT_IN)):
        raise SelectorError(f"{operator.value} on {expression['key']} has {'values' if values else 'no values'}")
    return Requirement(*name(str(expression["key"])), operator, values)
