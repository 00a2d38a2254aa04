"""Parse Calico tiers, network policies and network sets, and Kubernetes NetworkPolicies.

Selectors are combined as in Calico: a namespaced policy is restricted to its namespace, and an entity rule is the
conjunction of its endpoint, namespace and ServiceAccount selectors. Invalid resources raise `BadObjectError`.

A Kubernetes NetworkPolicy becomes an allow-only Calico policy with order 1000 in the default tier.
Isolation comes from the end-of-tier drop, so a later Calico policy can still allow what the NetworkPolicy does not.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Network, ip_network
from typing import Any

from meshproof.lab.calico.resources import GROUP, wrap_parse_errors
from meshproof.lab.calico.selector import Predicate, parse_selector
from meshproof.lab.kube.objects import KubeObject, Resource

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
_PROTOCOLS_BY_NUMBER = {1: "icmp", 6: "tcp", 17: "udp", 132: "sctp"}

PortSpec = tuple[int, int] | str
"""An inclusive port range or a named port."""

NETWORK_POLICIES = Resource("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy")
_KUBERNETES_ORDER = 1000.0


class RuleAction(str, Enum):
    """The `action` of a rule."""

    ALLOW = "Allow"
    DENY = "Deny"
    PASS = "Pass"  # noqa: S105 - a verdict
    LOG = "Log"


@dataclass(frozen=True)
class FelixEntityRule:
    """The `source` or `destination` of a rule. All criteria must match.

    Attributes:
        selector: selects endpoints and network sets; None matches any address.
        not_selector: excludes endpoints and network sets; set only if `selector` is None.
        nets: the CIDRs to match; None matches any address.
    """

    selector: Predicate | None = None
    not_selector: Predicate | None = None
    nets: frozenset[IPv4Network] | None = None
    not_nets: frozenset[IPv4Network] = frozenset()
    ports: tuple[PortSpec, ...] | None = None
    not_ports: tuple[PortSpec, ...] = ()


@dataclass(frozen=True)
class FelixRule:
    """A policy rule. `protocol` is the nftables name, or None for any; `icmp` is (type, code)."""

    action: RuleAction
    source: FelixEntityRule = FelixEntityRule()
    target: FelixEntityRule = FelixEntityRule()
    protocol: str | None = None
    not_protocol: str | None = None
    icmp: tuple[int | None, int | None] = (None, None)


@dataclass(frozen=True)
class FelixTier:
    """A policy tier. Unmatched traffic is dropped if `drops` is set, and passed to the next tier otherwise."""

    name: str
    order: float
    drops: bool = True


@dataclass(frozen=True)
class FelixPolicy:
    """A Calico or Kubernetes policy in Felix's common form.

    Attributes:
        path: the prefix of its rule comments: "gnp/deny-all", "np/web/allow-front", "knp/web/front".
        sort_key: (order, name), its position within the tier.
        selects: matches the pods that it applies to.
        ingress: the ingress rules, or None if the policy does not apply to ingress; likewise `egress`.
    """

    path: str
    tier: str
    sort_key: tuple[float, str]
    selects: Predicate
    ingress: tuple[FelixRule, ...] | None
    egress: tuple[FelixRule, ...] | None


@dataclass(frozen=True)
class FelixNetworkSet:
    """A labeled set of CIDRs. `namespace` is "" for a GlobalNetworkSet."""

    nets: tuple[IPv4Network, ...]
    labels: Mapping[str, str] = field(default_factory=dict)
    namespace: str = ""


def builtin_tiers() -> dict[str, FelixTier]:
    """Return the tiers that exist without a Tier object, by name."""
    return {name: FelixTier(name, order, drops=name == DEFAULT_TIER) for name, order in _TIER_ORDERS.items()}


def read_tier(obj: KubeObject) -> FelixTier:
    """Parse a Tier. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec, name = obj.get("spec") or {}, obj["metadata"]["name"]
        order = _TIER_ORDERS.get(name, _order(spec))
        drops = builtin_tiers()[name].drops if name in _TIER_ORDERS else spec.get("defaultAction") != "Pass"
        return FelixTier(name, order, drops)


def read_network_set(obj: KubeObject) -> FelixNetworkSet:
    """Parse a GlobalNetworkSet or NetworkSet. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        metadata = obj["metadata"]
        return FelixNetworkSet(
            nets=tuple(parse_nets((obj.get("spec") or {}).get("nets")) or ()),
            labels=metadata.get("labels") or {},
            namespace=metadata.get("namespace", ""),
        )


def read_policy(obj: KubeObject) -> FelixPolicy | None:
    """Parse a Calico policy, or return None if it applies only to host endpoints. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec, metadata = obj.get("spec") or {}, obj["metadata"]
        if spec.get("preDNAT") or spec.get("doNotTrack"):
            return None
        namespace = metadata.get("namespace", "")
        directions = spec.get("types") or _default_types(spec)
        return FelixPolicy(
            path="/".join(filter(None, ("np" if namespace else "gnp", namespace, metadata["name"]))),
            tier=spec.get("tier") or DEFAULT_TIER,
            sort_key=(_order(spec), metadata["name"]),
            selects=_policy_selector(spec, namespace),
            ingress=_rules(spec.get("ingress"), namespace) if "Ingress" in directions else None,
            egress=_rules(spec.get("egress"), namespace) if "Egress" in directions else None,
        )


def all_of(*terms: Predicate | None) -> Predicate | None:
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
        return _PROTOCOLS_BY_NUMBER.get(int(protocol), str(int(protocol)))
    if protocol not in _PROTOCOLS:
        raise ValueError(f"invalid protocol {protocol!r}: expected a number or one of {', '.join(_PROTOCOLS)}")
    return _PROTOCOLS[protocol]


def _order(spec: Mapping[str, Any]) -> float:
    order = spec.get("order")
    return _LAST if order is None else float(order)


def _default_types(spec: Mapping[str, Any]) -> list[str]:
    ingress, egress = bool(spec.get("ingress")), bool(spec.get("egress"))
    return [name for name, applies in (("Ingress", ingress or not egress), ("Egress", egress)) if applies]


def _policy_selector(spec: Mapping[str, Any], namespace: str) -> Predicate:
    namespaces, accounts = spec.get("namespaceSelector"), spec.get("serviceAccountSelector")
    # With a namespace or ServiceAccount selector, `all()` matches only endpoints that have one.
    scope_label = NAMESPACE_LABEL if namespaces and not namespace else ACCOUNT_LABEL if accounts else ""
    predicate = all_of(
        parse_selector(spec.get("selector") or "", scope_label=scope_label),
        parse_selector(namespaces, prefix=NAMESPACE_PREFIX, scope_label=scope_label)
        if namespaces and not namespace
        else None,
        parse_selector(accounts, prefix=ACCOUNT_PREFIX, scope_label=scope_label) if accounts else None,
        in_namespace(namespace) if namespace else None,
    )
    assert predicate is not None
    return predicate


def _rules(rules: Iterable[Mapping[str, Any]] | None, namespace: str) -> tuple[FelixRule, ...]:
    return tuple(_rule(rule, namespace) for rule in rules or () if _is_for_ipv4(rule))


def _is_for_ipv4(rule: Mapping[str, Any]) -> bool:
    """Return whether a Calico policy rule applies to IPv4 traffic.

    IPv6 rules do not, nor do rules that Felix ignores because `notNets` excludes every address.
    """
    entities = [rule.get(name) or {} for name in ("source", "destination")]
    excludes_all = any(ip_network(net).prefixlen == 0 for entity in entities for net in entity.get("notNets") or ())
    other_family = any(entity.get("nets") and not parse_nets(entity["nets"]) for entity in entities)
    return rule.get("ipVersion") != 6 and not excludes_all and not other_family


def _rule(rule: Mapping[str, Any], namespace: str) -> FelixRule:
    icmp = rule.get("icmp") or {}
    if rule.get("notICMP"):
        raise ValueError("notICMP is not supported by the lab")
    return FelixRule(
        action=RuleAction(rule["action"]),
        source=_entity_rule(rule.get("source") or {}, namespace),
        target=_entity_rule(rule.get("destination") or {}, namespace),
        protocol=protocol_name(rule.get("protocol")),
        not_protocol=protocol_name(rule.get("notProtocol")),
        icmp=(icmp.get("type"), icmp.get("code")),
    )


def _entity_rule(entity: Mapping[str, Any], namespace: str) -> FelixEntityRule:
    if entity.get("services"):
        raise ValueError("services in a rule are not supported by the lab")
    selector, not_selector = entity.get("selector"), entity.get("notSelector")
    accounts, namespaces = entity.get("serviceAccounts") or {}, entity.get("namespaceSelector")
    scope: Predicate | None = None
    if namespaces:
        scope = parse_selector(namespaces, prefix=NAMESPACE_PREFIX, scope_label=NAMESPACE_LABEL)
        if namespaces.strip() == "global()":
            scope = parse_selector("global()", scope_label=NAMESPACE_LABEL)
    elif namespace and (selector or not_selector or accounts):
        scope = in_namespace(namespace)
    included = all_of(_account_term(accounts), parse_selector(selector) if selector else None, scope)
    excluded = parse_selector(not_selector) if not_selector else None
    ports, not_ports = entity.get("ports"), tuple(map(_port, entity.get("notPorts") or ()))
    if any(isinstance(port, str) for port in not_ports):
        raise ValueError("named ports in notPorts are not supported by the lab")
    if included is not None and excluded is not None:
        included = all_of(included, lambda labels: not excluded(labels))
    return FelixEntityRule(
        selector=included,
        not_selector=excluded if included is None else None,
        nets=parse_nets(entity.get("nets")),
        not_nets=parse_nets(entity.get("notNets")) or frozenset(),
        ports=tuple(map(_port, ports)) if ports else None,
        not_ports=not_ports,
    )


def _account_term(accounts: Mapping[str, Any]) -> Predicate | None:
    names, selector = accounts.get("names"), accounts.get("selector")
    return all_of(
        (lambda labels: labels.get(ACCOUNT_LABEL) in names) if names else None,
        parse_selector(selector, prefix=ACCOUNT_PREFIX) if selector else None,
    )


def parse_nets(nets: Iterable[str] | None) -> frozenset[IPv4Network] | None:
    """Parse CIDRs and keep the IPv4 ones. Return None for a missing or empty list."""
    if not nets:
        return None
    return frozenset(
        network for network in (ip_network(net, strict=False) for net in nets) if isinstance(network, IPv4Network)
    )


def _port(port: int | str) -> PortSpec:
    if isinstance(port, int) or port.isdigit():
        first = last = int(port)
    elif ":" in port:
        first, last = map(int, port.split(":"))
    else:
        return port
    if not 0 < first <= last < 1 << 16:
        raise ValueError(f"invalid port or port range {port}")
    return (first, last)


def read_network_policy(obj: KubeObject) -> FelixPolicy:
    """Parse a Kubernetes NetworkPolicy. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec, metadata = obj.get("spec") or {}, obj["metadata"]
        namespace, name = metadata["namespace"], metadata["name"]
        types = spec.get("policyTypes") or ["Ingress", *(["Egress"] if spec.get("egress") else [])]
        selects = all_of(in_namespace(namespace), _pod_selector(spec.get("podSelector") or {}))
        assert selects is not None
        return FelixPolicy(
            path=f"knp/{namespace}/{name}",
            tier=DEFAULT_TIER,
            sort_key=(_KUBERNETES_ORDER, f"knp.default.{name}"),
            selects=selects,
            ingress=tuple(_kubernetes_rules(spec.get("ingress"), "from", namespace)) if "Ingress" in types else None,
            egress=tuple(_kubernetes_rules(spec.get("egress"), "to", namespace)) if "Egress" in types else None,
        )


def _kubernetes_rules(
    rules: Iterable[Mapping[str, Any]] | None, peer_field: str, namespace: str
) -> Iterator[FelixRule]:
    for rule in rules or ():
        for peer in rule.get(peer_field) or [None]:
            for protocol, ports in _kubernetes_ports(rule.get("ports")):
                entity = _kubernetes_peer(peer, namespace) if peer else FelixEntityRule()
                if peer_field == "from":
                    yield FelixRule(
                        RuleAction.ALLOW, source=entity, target=FelixEntityRule(ports=ports), protocol=protocol
                    )
                else:
                    target = FelixEntityRule(entity.selector, None, entity.nets, entity.not_nets, ports)
                    yield FelixRule(RuleAction.ALLOW, target=target, protocol=protocol)


def _kubernetes_ports(
    ports: Iterable[Mapping[str, Any]] | None,
) -> Iterator[tuple[str | None, tuple[PortSpec, ...] | None]]:
    """Yield (protocol, ports) for each protocol in a NetworkPolicy rule's `ports`; None means any protocol or port."""
    if not ports:
        yield None, None
        return
    by_protocol: dict[str | None, list[PortSpec] | None] = {}
    for entry in ports:
        protocol, port = protocol_name(entry.get("protocol") or "TCP"), entry.get("port")
        collected = by_protocol.setdefault(protocol, [])
        if port is None:
            by_protocol[protocol] = None
        elif collected is not None:
            collected.append(port if isinstance(port, str) else (port, entry.get("endPort") or port))
    for protocol, ranges in by_protocol.items():
        yield protocol, None if ranges is None else tuple(ranges)


def _kubernetes_peer(peer: Mapping[str, Any], namespace: str) -> FelixEntityRule:
    block, namespaces = peer.get("ipBlock"), peer.get("namespaceSelector")
    if block:
        return FelixEntityRule(
            nets=parse_nets([block["cidr"]]), not_nets=parse_nets(block.get("except")) or frozenset()
        )
    scope = in_namespace(namespace) if namespaces is None else _namespace_selector(namespaces)
    pods = peer.get("podSelector")
    return FelixEntityRule(selector=all_of(scope, _pod_selector(pods) if pods is not None else _is_pod))


def _is_pod(labels: Mapping[str, str]) -> bool:
    return labels.get(ORCHESTRATOR_LABEL) == "k8s"


def _pod_selector(selector: Mapping[str, Any]) -> Predicate:
    predicate = all_of(_is_pod, *_terms(selector, ""))
    assert predicate is not None
    return predicate


def _namespace_selector(selector: Mapping[str, Any]) -> Predicate:
    return all_of(*_terms(selector, NAMESPACE_PREFIX)) or (lambda labels: NAMESPACE_LABEL in labels)


def _terms(selector: Mapping[str, Any], prefix: str) -> Iterator[Predicate]:
    for key, value in (selector.get("matchLabels") or {}).items():
        yield _term(prefix + key, "In", [value])
    for expression in selector.get("matchExpressions") or ():
        yield _term(prefix + expression["key"], expression["operator"], expression.get("values") or [])


def _term(key: str, operator: str, values: list[str]) -> Predicate:
    match operator:
        case "In":
            return lambda labels: labels.get(key) in values
        case "NotIn":
            return lambda labels: labels.get(key) not in values
        case "Exists":
            return lambda labels: key in labels
        case "DoesNotExist":
            return lambda labels: key not in labels
    raise ValueError(f"unknown label selector operator {operator!r}")
