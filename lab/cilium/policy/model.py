"""Define endpoint selectors, and the common form of Cilium and Kubernetes policies before these are resolved."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from ipaddress import IPv4Network
from typing import Any

from meshproof.lab.cilium.state import Labels

ANY, K8S, RESERVED = "any", "k8s", "reserved"
"""Label sources."""

NAMESPACE_KEY = "io.kubernetes.pod.namespace"
CLUSTER_KEY = "io.cilium.k8s.policy.cluster"
NAMESPACE_LABELS = "io.cilium.k8s.namespace.labels."


class EndpointSelectorError(ValueError):
    """A label selector is invalid."""


class MatchOperator(str, Enum):
    """A `matchExpressions` operator."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    DOES_NOT_EXIST = "DoesNotExist"


@dataclass(frozen=True)
class MatchExpression:
    """One term of a label selector. A term with the label source `any` matches labels of every source."""

    source: str
    key: str
    operator: MatchOperator
    values: frozenset[str] = frozenset()

    def matches(self, labels: Labels) -> bool:
        """Return whether the labels satisfy this selector term. A missing label satisfies NotIn."""
        values = [value for source, key, value in map(split_label, labels) if key == self.key and self._is_from(source)]
        match self.operator:
            case MatchOperator.IN:
                return any(value in self.values for value in values)
            case MatchOperator.NOT_IN:
                return not any(value in self.values for value in values)
            case MatchOperator.EXISTS:
                return bool(values)
            case MatchOperator.DOES_NOT_EXIST:
                return not values

    def _is_from(self, source: str) -> bool:
        return self.source in (ANY, source)


@dataclass(frozen=True)
class EndpointSelector:
    """A label selector, all of whose terms must match. An empty selector matches everything."""

    requirements: tuple[MatchExpression, ...] = ()

    def matches(self, labels: Labels) -> bool:
        """Return whether an identity with these labels is selected."""
        return _match_all(self.requirements, labels)

    def has_key(self, key: str) -> bool:
        """Return whether a term of the selector uses this Kubernetes label key."""
        return any(term.key == key and term.source in (ANY, K8S) for term in self.requirements)

    def has_key_prefix(self, prefix: str) -> bool:
        """Return whether a term of the selector uses a Kubernetes label key with this prefix."""
        return any(term.key.startswith(prefix) and term.source in (ANY, K8S) for term in self.requirements)

    @property
    def is_reserved(self) -> bool:
        """Whether a term of the selector uses a `reserved:` label."""
        return any(term.source == RESERVED for term in self.requirements)

    def with_requirements(self, *requirements: MatchExpression) -> EndpointSelector:
        """Return a copy of the selector that also has the given terms."""
        return EndpointSelector((*self.requirements, *requirements))

    def without_key(self, key: str) -> EndpointSelector:
        """Return a copy of the selector without its terms on the label key `key`."""
        return EndpointSelector(tuple(term for term in self.requirements if term.key != key))


@lru_cache(maxsize=4096)
def _match_all(requirements: tuple[MatchExpression, ...], labels: Labels) -> bool:
    """Return whether the labels satisfy all terms of a selector.

    Cached, because every Cilium agent re-evaluates every identity on each pod change.
    """
    return all(requirement.matches(labels) for requirement in requirements)


def has_value(key: str, value: str) -> MatchExpression:
    """Return a selector term that matches if the Kubernetes label `key` has this value."""
    return MatchExpression(K8S, key, MatchOperator.IN, frozenset({value}))


def exists(key: str) -> MatchExpression:
    """Return a selector term that matches if the Kubernetes label `key` exists."""
    return MatchExpression(K8S, key, MatchOperator.EXISTS)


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
        EndpointSelectorError: the selector is invalid.
    """
    if not isinstance(selector, Mapping):
        raise EndpointSelectorError(f"invalid label selector {selector!r}")
    requirements = [
        MatchExpression(*split_key(key), MatchOperator.IN, frozenset({str(value)}))
        for key, value in sorted((selector.get("matchLabels") or {}).items())
    ]
    return EndpointSelector(
        (*requirements, *(_expression(expression, split_key) for expression in selector.get("matchExpressions") or ()))
    )


def _expression(expression: Mapping[str, Any], split_key: Callable[[str], tuple[str, str]]) -> MatchExpression:
    try:
        operator = MatchOperator(expression["operator"])
        values = frozenset(map(str, expression.get("values") or ()))
    except (KeyError, ValueError, TypeError) as error:
        raise EndpointSelectorError(f"invalid match expression {expression!r}") from error
    if bool(values) is not (operator in (MatchOperator.IN, MatchOperator.NOT_IN)):
        raise EndpointSelectorError(
            f"{operator.value} on {expression['key']} has {'values' if values else 'no values'}"
        )
    return MatchExpression(*split_key(str(expression["key"])), operator, values)


class InvalidPolicyError(ValueError):
    """The agent rejects a policy."""


class RuleDirection(str, Enum):
    """The direction of traffic, relative to the selected pod."""

    INGRESS = "ingress"
    EGRESS = "egress"


@dataclass(frozen=True)
class EntityPeer:
    """A Cilium entity, such as "host", "world" or "cluster"."""

    name: str


@dataclass(frozen=True)
class CidrPeer:
    """A CIDR with exceptions. It never matches pods, which Cilium matches only by identity."""

    network: IPv4Network
    excluded: tuple[IPv4Network, ...] = ()


RulePeer = EndpointSelector | EntityPeer | CidrPeer


@dataclass(frozen=True)
class PortProtocol:
    """An inclusive port range or a named port.

    Attributes:
        protocol: "tcp", "udp" or "sctp".
        first: the first port of the range; 0 matches all ports.
        name: the container port name, or "" for a numeric range.
    """

    protocol: str
    first: int = 0
    last: int = 0
    name: str = ""


@dataclass(frozen=True)
class AgentRule:
    """One entry of a policy's ingress, ingressDeny, egress or egressDeny list.

    Attributes:
        peers: the sources (ingress) or destinations (egress) to match; None matches all peers.
        ports: the destination ports to match; None matches all ports and protocols.
        icmp_types: the ICMP types to match instead of `ports`, or None to use `ports`.
        name: the rule's path, such as "ccnp/NAME/ingressDeny/0".
    """

    direction: RuleDirection
    deny: bool
    peers: tuple[RulePeer, ...] | None
    ports: tuple[PortProtocol, ...] | None
    icmp_types: tuple[int, ...] | None
    name: str


@dataclass(frozen=True)
class PolicySpec:
    """A policy's `spec`, or one element of its `specs`.

    Attributes:
        name: kind, namespace and name, such as "cnp/eastus/NAME".
        subject: selects the local endpoints that it applies to.
        isolates: the directions in which it enables default deny.
        notes: warnings about features that the lab does not enforce.
    """

    name: str
    subject: EndpointSelector
    rules: tuple[AgentRule, ...]
    isolates: frozenset[RuleDirection]
    notes: tuple[str, ...] = ()


@dataclass(frozen=True)
class PolicySemantics:
    """The properties of an agent that change how it interprets policies.

    Attributes:
        cluster: the name of the agent's cluster.
        version: the agent's (major, minor) version.
        local_cluster: peer selectors default to the local cluster (`policy-default-local-cluster`).
    """

    cluster: str
    version: tuple[int, int]
    local_cluster: bool

    @classmethod
    def from_settings(cls, cluster: str, version: tuple[int, int], settings: dict[str, str]) -> PolicySemantics:
        """Read cilium-config. `policy-default-local-cluster` exists since 1.18 and is off if absent."""
        local = version >= (1, 18) and settings.get("policy-default-local-cluster") == "true"
        return cls(cluster, version, local)
