"""Parse Calico NetworkPolicy and GlobalNetworkPolicy objects into match criteria.

`selector`, `serviceAccounts`, `namespaceSelector` and `notSelector` form one condition on an endpoint or network set. A
`notSelector` on its own negates the packet match instead, so it also matches IPs that are unknown to Calico.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Any

from meshproof.analysis.policy.model import TIERED_KINDS, Direction, Policy, PolicyKind, Protocol
from meshproof.analysis.policy.selectors.endpoint_labels import (
    ACCOUNT_PREFIX,
    NAMESPACE,
    NAMESPACE_PREFIX,
    SERVICE_ACCOUNT,
)
from meshproof.analysis.policy.selectors.syntax import (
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
    parse_selector,
)
from meshproof.analysis.policy.sets import (
    ALL_IPV4,
    ALL_IPV6,
    EVERY_PORT,
    IntervalSet,
    PortSet,
    dual_stack_set,
    ipv4_set,
    parse_calico_ports,
    parse_cidr,
)

DEFAULT_TIER = "default"
PROTOCOL_NUMBERS = {"ICMP": 1, "TCP": 6, "UDP": 17, "ICMPv6": 58, "SCTP": 132, "UDPLite": 136}
ALL_PROTOCOLS = (1 << 256) - 1
"""A bitset indexed by IP protocol number."""

ALL_ICMP = IntervalSet(((0, 65535),))
"""ICMP messages are numbered by type * 256 + code."""

_IPV4 = 4
_IPV6 = 6
_EMPTY: Mapping[str, Any] = {}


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
        terms = [_replace_all(term, Has(NAMESPACE)) for term in (base, _prefix_keys(selector, NAMESPACE_PREFIX))]
    if selector := _parse_field(spec, "serviceAccountSelector"):
        account = _replace_all(_prefix_keys(selector, ACCOUNT_PREFIX), Has(SERVICE_ACCOUNT))
        terms = [*(_replace_all(term, Has(SERVICE_ACCOUNT)) for term in terms), account]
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


class CalicoAction(str, Enum):
    """The action of a Calico rule."""

    ALLOW = "Allow"
    DENY = "Deny"
    LOG = "Log"
    PASS = "Pass"  # noqa: S105


@dataclass(frozen=True)
class EntityRule:
    """The match criteria of a rule's `source` or `destination` (Calico's EntityRule).

    Attributes:
        nets: IPv4 `nets` minus `notNets`; `nets_v6` is the IPv6 equivalent.
        ports: None matches any port.
        service: (namespace, name) of the referenced Service.
        domains: external DNS names (Calico Enterprise). They never match a known endpoint.
    """

    selector: EntitySelector = EntitySelector()
    nets: IntervalSet = ALL_IPV4
    ports: PortSet | None = None
    not_ports: PortSet = PortSet()  # noqa: RUF009  it is frozen
    service: tuple[str, str] | None = None
    domains: frozenset[str] = frozenset()
    nets_v6: IntervalSet = ALL_IPV6

    @property
    def port_numbers(self) -> IntervalSet:
        """The numeric `ports` minus `notPorts`."""
        return (self.ports or EVERY_PORT).numbers - self.not_ports.numbers


@dataclass(frozen=True)
class CalicoRule:
    """A Calico rule. A packet must match all criteria.

    Attributes:
        name: identifier, such as "gnp/name/ingress/0".
        protocols: bitset of IP protocol numbers.
        families: IP versions.
        icmp: ICMP messages, numbered as in `ALL_ICMP`; None without ICMP criteria.
        ignored: Felix skips the rule because `notNets` has a /0 CIDR.
        layer_7: the rule has HTTP criteria, which Felix's data plane does not enforce.
    """

    name: str
    direction: Direction
    action: CalicoAction
    source: EntityRule = EntityRule()
    destination: EntityRule = EntityRule()
    protocols: int = ALL_PROTOCOLS
    families: frozenset[int] = frozenset({_IPV4, _IPV6})
    icmp: IntervalSet | None = None
    ignored: bool = False
    layer_7: bool = False

    @property
    def matches_all(self) -> bool:
        """Whether the rule has no match criteria."""
        return self == CalicoRule(self.name, self.direction, self.action)

    @property
    def peer(self) -> EntityRule:
        """The source of an ingress rule or the destination of an egress rule."""
        return self.source if self.direction is Direction.INGRESS else self.destination


@dataclass(frozen=True)
class CalicoPolicy:
    """A policy in Felix's data model.

    Attributes:
        order: the policy's position in its tier, lowest first; infinity if unset.
        rules: by direction, including directions that are not in `types`.
        untracked: `doNotTrack`. Untracked and pre-DNAT policies apply to host endpoints only.
    """

    policy: Policy
    tier: str
    order: float
    selector: Selector
    types: frozenset[Direction]
    rules: Mapping[Direction, tuple[CalicoRule, ...]] = field(hash=False)
    untracked: bool = False
    pre_dnat: bool = False
    apply_on_forward: bool = False

    @property
    def is_normal(self) -> bool:
        """Whether the policy is neither untracked nor pre-DNAT."""
        return not self.untracked and not self.pre_dnat

    @property
    def is_staged(self) -> bool:
        """Whether the policy is staged, and so not enforced."""
        return self.policy.kind is PolicyKind.STAGED_GLOBAL_NETWORK_POLICY

    @property
    def sort_key(self) -> tuple[float, str, str, str]:
        """The key that orders the policies of a tier. It breaks ties like Calico 3.32; earlier releases differ."""
        return self.order, self.policy.name, self.policy.namespace, self.policy.kind.value

    @property
    def precedence(self) -> tuple[float, str]:
        """The part of the evaluation order that all Calico releases share: `order` and, in admin tiers, the name."""
        return self.order, self.policy.name if self.policy.kind in TIERED_KINDS else ""


def parse_calico_policy(policy: Policy) -> CalicoPolicy:
    """Parse a policy of a projectcalico.org kind.

    Raises:
        ValueError: a selector, CIDR, protocol or action is invalid.
    """
    spec = policy.specs[0]
    rules = {
        direction: tuple(
            parse_calico_rule(fields, f"{policy.path}/{direction.value}/{index}", direction, policy.namespace)
            for index, fields in enumerate(spec.get(direction.value) or ())
        )
        for direction in Direction
    }
    order = spec.get("order")
    return CalicoPolicy(
        policy=policy,
        tier=spec.get("tier") or DEFAULT_TIER,
        order=inf if order is None else float(order),
        selector=policy_selector(spec, policy.namespace),
        types=_types(spec),
        rules=rules,
        untracked=bool(spec.get("doNotTrack")),
        pre_dnat=bool(spec.get("preDNAT")),
        apply_on_forward=bool(spec.get("applyOnForward")),
    )


def parse_calico_rule(fields: Mapping[str, Any], name: str, direction: Direction, namespace: str) -> CalicoRule:
    """Parse one rule; `namespace` is "" for a global policy.

    Raises:
        ValueError: the rule is invalid.
    """
    entities = [fields.get("source") or _EMPTY, fields.get("destination") or _EMPTY]
    source, destination = (_parse_entity(entity, namespace) for entity in entities)
    protocols = _protocols(fields)
    excluded = [net for entity in entities for net in entity.get("notNets") or ()]
    return CalicoRule(
        name=name,
        direction=direction,
        action=CalicoAction(fields.get("action", "")),
        source=source,
        destination=destination,
        protocols=protocols,
        families=_families(fields, entities, protocols),
        icmp=_icmp(fields),
        ignored=any(parse_cidr(net).prefixlen == 0 for net in excluded),
        layer_7=bool(fields.get("http")),
    )


def protocol_bits(*protocols: str | int) -> int:
    """Return the bitset of protocols given by name or number.

    Raises:
        ValueError: a protocol is unknown.
    """
    bitset = 0
    for protocol in protocols:
        text = str(protocol)
        number = int(text) if text.isdigit() else PROTOCOL_NUMBERS.get(text)
        if number is None or number > 255:
            raise ValueError(f"invalid protocol {text!r}: expected {', '.join(PROTOCOL_NUMBERS)} or 1 to 255")
        bitset |= 1 << number
    return bitset


def protocol_bit(protocol: Protocol) -> int:
    """Return the bitset of a single protocol."""
    return 1 << protocol.number


def _types(spec: Mapping[str, Any]) -> frozenset[Direction]:
    """Return `types`, which defaults to the directions that have rules, or to ingress if there are none."""
    if types := spec.get("types"):
        return frozenset(Direction(str(name).lower()) for name in types)
    if not spec.get("egress"):
        return frozenset({Direction.INGRESS})
    return frozenset(Direction) if spec.get("ingress") else frozenset({Direction.EGRESS})


def _parse_entity(fields: Mapping[str, Any], namespace: str) -> EntityRule:
    nets, not_nets = fields.get("nets"), fields.get("notNets")
    service = fields.get("services")
    ports = fields.get("ports")
    return EntityRule(
        selector=entity_selector(fields, namespace),
        nets=(ipv4_set(nets) if nets else ALL_IPV4) - ipv4_set(not_nets or ()),
        nets_v6=(dual_stack_set(nets) & ALL_IPV6 if nets else ALL_IPV6) - dual_stack_set(not_nets or ()),
        ports=parse_calico_ports(ports) if ports else None,
        not_ports=parse_calico_ports(fields.get("notPorts") or ()),
        service=(service.get("namespace") or namespace, service["name"]) if service else None,
        domains=frozenset(fields.get("domains") or ()),
    )


def _protocols(fields: Mapping[str, Any]) -> int:
    protocol, excluded = fields.get("protocol"), fields.get("notProtocol")
    included = ALL_PROTOCOLS if protocol is None else protocol_bits(protocol)
    return included if excluded is None else included & ~protocol_bits(excluded)


def _families(fields: Mapping[str, Any], entities: list[Mapping[str, Any]], protocols: int) -> frozenset[int]:
    families = {_IPV4, _IPV6}
    if version := fields.get("ipVersion"):
        families &= {int(version)}
    for entity in entities:
        # Felix skips a rule for an IP version if either list has CIDRs of the other version only.
        for nets in filter(None, (entity.get("nets"), entity.get("notNets"))):
            families &= {parse_cidr(net).version for net in nets}
    if protocols == protocol_bits("ICMP"):
        families &= {_IPV4}
    if protocols == protocol_bits("ICMPv6"):
        families &= {_IPV6}
    return frozenset(families)


def _icmp(fields: Mapping[str, Any]) -> IntervalSet | None:
    included, excluded = fields.get("icmp"), fields.get("notICMP")
    if not included and not excluded:
        return None
    return (_icmp_messages(included) if included else ALL_ICMP) - (
        _icmp_messages(excluded) if excluded else IntervalSet()
    )


def _icmp_messages(fields: Mapping[str, Any]) -> IntervalSet:
    if fields.get("type") is None:
        return ALL_ICMP
    first = int(fields["type"]) * 256
    if fields.get("code") is not None:
        first += int(fields["code"])
        return IntervalSet(((first, first),))
    return IntervalSet(((first, first + 255),))
