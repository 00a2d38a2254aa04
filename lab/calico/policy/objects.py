"""Parse Calico tiers, network policies and network sets.

Selectors are combined as in Calico: a namespaced policy is restricted to its namespace, and an entity rule is the
conjunction of its endpoint, namespace and ServiceAccount selectors. Invalid resources raise `BadObjectError`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Network, ip_network
from typing import Any

from lab.calico.resources import GROUP, naming
from lab.calico.selector import Labels, Predicate, parse_selector
from lab.kube.objects import KubeObject, Resource

NAMESPACE_LABEL = "projectcalico.org/namespace"
ACCOUNT_LABEL = "projectcalico.org/serviceaccount"
ORCHESTRATOR_LABEL = "projectcalico.org/orchestrator"
NAME_LABEL = "projectcalico.org/name"
NAMESPACE_PREFIX, ACCOUNT_PREFIX = "pcns.", "pcsa."

GLOBAL_POLICIES = Resource(GROUP, "v1", "globalnetworkpolicies", "GlobalNetworkPolicy", namespaced=False)
POLICIES = Resource(GROUP, "v1", "networkpolicies", "NetworkPolicy")
GLOBAL_SETS = Resource(GROUP, "v1", "globalnetworksets", "GlobalNetworkSet", namespaced=False)
SETS = Resource(GROUP, "v1", "networksets", "NetworkSet")
TIERS = Resource(GROUP, "v1", "tiers", "Tier", namespaced=False)

DEFAULT_TIER = "default"
_TIER_ORDERS: Mapping[str, float] = {"kube-admin": 1_000, DEFAULT_TIER: 1_000_000, "kube-baseline": 10_000_000}
"""The built-in tiers. The default action of kube-admin and kube-baseline is Pass."""

_LAST = float("inf")
_PROTOCOLS = {"TCP": "tcp", "UDP": "udp", "SCTP": "sctp", "ICMP": "icmp", "ICMPv6": "58", "UDPLite": "136"}
_NUMBERS = {1: "icmp", 6: "tcp", 17: "udp", 132: "sctp"}

Port = tuple[int, int] | str
"""An inclusive port range or a named port."""


class Verb(str, Enum):
    """The `action` of a rule."""

    ALLOW = "Allow"
    DENY = "Deny"
    PASS = "Pass"  # noqa: S105 - a verdict
    LOG = "Log"


@dataclass(frozen=True)
class Side:
    """The `source` or `destination` of a rule. All criteria must match.

    Attributes:
        selector: selects endpoints and network sets; None matches any address.
        not_selector: excludes endpoints and network sets; set only if `selector` is None.
        nets: None matches any address.
    """

    known: Predicate | None = None
    not_known: Predicate | None = None
    nets: frozenset[IPv4Network] | None = None
    not_nets: frozenset[IPv4Network] = frozenset()
    ports: tuple[Port, ...] | None = None
    not_ports: tuple[Port, ...] = ()


@dataclass(frozen=True)
class PolicyRule:
    """A policy rule. `protocol` is the nftables name, or None for any; `icmp` is (type, code)."""

    verb: Verb
    source: Side = Side()
    target: Side = Side()
    protocol: str | None = None
    not_protocol: str | None = None
    icmp: tuple[int | None, int | None] = (None, None)


@dataclass(frozen=True)
class Tier:
    """A policy tier. Unmatched traffic is dropped if `drops` is set, and passed to the next tier otherwise."""

    name: str
    order: float
    drops: bool = True


@dataclass(frozen=True)
class Policy:
    """A Calico or Kubernetes policy in Felix's common form.

    Attributes:
        path: the prefix of its rule comments: "gnp/deny-all", "np/web/allow-front", "knp/web/front".
        sort_key: (order, name), its position within the tier.
        selects: matches the pods that it applies to.
        ingress: None if the policy does not apply to that direction; likewise `egress`.
    """

    path: str
    tier: str
    place: tuple[float, str]
    selects: Predicate
    ingress: tuple[PolicyRule, ...] | None
    egress: tuple[PolicyRule, ...] | None


@dataclass(frozen=True)
class NetworkSet:
    """A labeled set of CIDRs. `namespace` is "" for a GlobalNetworkSet."""

    nets: tuple[IPv4Network, ...]
    labels: Mapping[str, str] = field(default_factory=dict)
    namespace: str = ""


def standing_tiers() -> dict[str, Tier]:
    """Return the tiers that exist without a Tier object, by name."""
    return {name: Tier(name, order, drops=name == DEFAULT_TIER) for name, order in _TIER_ORDERS.items()}


def read_tier(obj: KubeObject) -> Tier:
    """Parse a Tier. Raises BadObjectError."""
    with naming(obj):
        spec, name = obj.get("spec") or {}, obj["metadata"]["name"]
        order = _TIER_ORDERS.get(name, _order(spec))
        drops = standing_tiers()[name].drops if name in _TIER_ORDERS else spec.get("defaultAction") != "Pass"
        return Tier(name, order, drops)


def read_network_set(obj: KubeObject) -> NetworkSet:
    """Parse a GlobalNetworkSet or NetworkSet. Raises BadObjectError."""
    with naming(obj):
        metadata = obj["metadata"]
        return NetworkSet(
            nets=tuple(nets_of((obj.get("spec") or {}).get("nets")) or ()),
            labels=metadata.get("labels") or {},
            namespace=metadata.get("namespace", ""),
        )


def read_policy(obj: KubeObject) -> Policy | None:
    """Parse a Calico policy, or return None if it applies only to host endpoints. Raises BadObjectError."""
    with naming(obj):
        spec, metadata = obj.get("spec") or {}, obj["metadata"]
        if spec.get("preDNAT") or spec.get("doNotTrack"):
            return None
        namespace = metadata.get("namespace", "")
        directions = spec.get("types") or _default_types(spec)
        return Policy(
            path="/".join(filter(None, ("np" if namespace else "gnp", namespace, metadata["name"]))),
            tier=spec.get("tier") or DEFAULT_TIER,
            place=(_order(spec), metadata["name"]),
            selects=_selects(spec, namespace),
            ingress=_rules(spec.get("ingress"), namespace) if "Ingress" in directions else None,
            egress=_rules(spec.get("egress"), namespace) if "Egress" in directions else None,
        )


def both(*terms: Predicate | None) -> Predicate | None:
    """Return the conjunction of the predicates that are not None, or None if there are none."""
    predicates = [term for term in terms if term is not None]
    if len(predicates) < 2:
        return predicates[0] if predicates else None
    return lambda labels: all(term(labels) for term in predicates)


def in_namespace(namespace: str) -> Predicate:
    """Return a predicate that matches the endpoints and network sets of a namespace."""
    return lambda labels: labels.get(NAMESPACE_LABEL) == namespace


def protocol_name(protocol: str | int | None) -> str | None:
    """Return the nftables name of a protocol. Raises ValueError if Calico does not accept it."""
    if protocol is None:
        return None
    if isinstance(protocol, int) or protocol.isdigit():
        return _NUMBERS.get(int(protocol), str(int(protocol)))
    if protocol not in _PROTOCOLS:
        raise ValueError(f"invalid protocol {protocol!r}: expected a number or one of {', '.join(_PROTOCOLS)}")
    return _PROTOCOLS[protocol]


def _order(spec: Mapping[str, Any]) -> float:
    order = spec.get("order")
    return _LAST if order is None else float(order)


def _default_types(spec: Mapping[str, Any]) -> list[str]:
    ingress, egress = bool(spec.get("ingress")), bool(spec.get("egress"))
    return [name for name, applies in (("Ingress", ingress or not egress), ("Egress", egress)) if applies]


def _selects(spec: Mapping[str, Any], namespace: str) -> Predicate:
    namespaces, accounts = spec.get("namespaceSelector"), spec.get("serviceAccountSelector")
    # With a namespace or ServiceAccount selector, `all()` matches only endpoints that have one.
    scope_label = NAMESPACE_LABEL if namespaces and not namespace else ACCOUNT_LABEL if accounts else ""
    predicate = both(
        parse_selector(spec.get("selector") or "", within=scope_label),
        parse_selector(namespaces, prefix=NAMESPACE_PREFIX, within=scope_label)
        if namespaces and not namespace
        else None,
        parse_selector(accounts, prefix=ACCOUNT_PREFIX, within=scope_label) if accounts else None,
        in_namespace(namespace) if namespace else None,
    )
    assert predicate is not None
    return predicate


def _rules(rules: Iterable[Mapping[str, Any]] | None, namespace: str) -> tuple[PolicyRule, ...]:
    return tuple(_rule(rule, namespace) for rule in rules or () if _is_for_ipv4(rule))


def _is_for_ipv4(rule: Mapping[str, Any]) -> bool:
    """Return False for IPv6 rules, and for rules that Felix ignores because `notNets` excludes every address."""
    entities = [rule.get(name) or {} for name in ("source", "destination")]
    excludes_all = any(ip_network(net).prefixlen == 0 for entity in entities for net in entity.get("notNets") or ())
    other_family = any(entity.get("nets") and not nets_of(entity["nets"]) for entity in entities)
    return rule.get("ipVersion") != 6 and not excludes_all and not other_family


def _rule(rule: Mapping[str, Any], namespace: str) -> PolicyRule:
    icmp = rule.get("icmp") or {}
    if rule.get("notICMP"):
        raise ValueError("notICMP is not supported by the lab")
    return PolicyRule(
        verb=Verb(rule["action"]),
        source=_side(rule.get("source") or {}, namespace),
        target=_side(rule.get("destination") or {}, namespace),
        protocol=protocol_name(rule.get("protocol")),
        not_protocol=protocol_name(rule.get("notProtocol")),
        icmp=(icmp.get("type"), icmp.get("code")),
    )


def _side(entity: Mapping[str, Any], namespace: str) -> Side:
    if entity.get("services"):
        raise ValueError("services in a rule are not supported by the lab")
    selector, not_selector = entity.get("selector"), entity.get("notSelector")
    accounts, namespaces = entity.get("serviceAccounts") or {}, entity.get("namespaceSelector")
    scope: Predicate | None = None
    if namespaces:
        scope = parse_selector(namespaces, prefix=NAMESPACE_PREFIX, within=NAMESPACE_LABEL)
        if namespaces.strip() == "global()":
            scope = parse_selector("global()", within=NAMESPACE_LABEL)
    elif namespace and (selector or not_selector or accounts):
        scope = in_namespace(namespace)
    included = both(_account_term(accounts), parse_selector(selector) if selector else None, scope)
    excluded = parse_selector(not_selector) if not_selector else None
    ports, not_ports = entity.get("ports"), tuple(map(_port, entity.get("notPorts") or ()))
    if any(isinstance(port, str) for port in not_ports):
        raise ValueError("named ports in notPorts are not supported by the lab")
    return Side(
        known=included if included is None or excluded is None else both(included, negated(excluded)),
        not_known=excluded if included is None else None,
        nets=nets_of(entity.get("nets")),
        not_nets=nets_of(entity.get("notNets")) or frozenset(),
        ports=tuple(map(_port, ports)) if ports else None,
        not_ports=not_ports,
    )


def negated(term: Predicate) -> Callable[[Labels], bool]:
    """Return the negation of a predicate."""
    return lambda labels: not term(labels)


def _account_term(accounts: Mapping[str, Any]) -> Predicate | None:
    names, selector = accounts.get("names"), accounts.get("selector")
    return both(
        (lambda labels: labels.get(ACCOUNT_LABEL) in names) if names else None,
        parse_selector(selector, prefix=ACCOUNT_PREFIX) if selector else None,
    )


def nets_of(nets: Iterable[str] | None) -> frozenset[IPv4Network] | None:
    """Parse CIDRs and keep the IPv4 ones. Return None for a missing or empty list."""
    if not nets:
        return None
    return frozenset(
        network for network in (ip_network(net, strict=False) for net in nets) if isinstance(network, IPv4Network)
    )


def _port(port: int | str) -> Port:
    if isinstance(port, int) or port.isdigit():
        first = last = int(port)
    elif ":" in port:
        first, last = map(int, port.split(":"))
    else:
        return port
    if not 0 < first <= last < 1 << 16:
        raise ValueError(f"invalid port or port range {port}")
    return (first, last)
