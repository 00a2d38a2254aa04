"""Check Calico policy manifests for API validation errors and common mistakes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import ip_network
from typing import Any

from analysis.policy.field_path import Complaint, FieldPath
from analysis.policy.lint.problem import (
    LABEL_SYNTAX,
    directions,
    is_label_value,
    is_network,
    network,
    one_of,
    port_number,
)
from analysis.policy.selectors.parser import SelectorError, parse_selector
from analysis.policy.selectors.terms import Equal, Global, Group, LabelTest, Membership, Not, Selector, Unequal

_ACTIONS = ("Allow", "Deny", "Log", "Pass")
_PROTOCOLS = ("TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite")
_WITH_PORTS = {"TCP", "UDP", "SCTP", "6", "17", "132"}
_ICMP = {"ICMP", "ICMPv6", "1", "58"}
_LONGEST_SELECTOR = 1024
_MOST_RULES = 1024
_MOST_NETS = 256
_IN_SOME_NAMESPACE = "has(projectcalico.org/name)"


def check_policy(spec: Mapping[str, Any], kind: str) -> Iterator[Complaint]:
    """Validate the `spec` of a NetworkPolicy or GlobalNetworkPolicy, staged or not."""
    is_global, is_staged = "Global" in kind, kind.startswith("Staged")
    for key in ("selector", "namespaceSelector", "serviceAccountSelector"):
        yield from _selector(("spec", key), spec.get(key), global_allowed=False)
    types = spec.get("types") or []
    yield from directions(spec, "types")
    if len(set(types)) < len(types):
        yield Complaint(("spec", "types"), "duplicate entry in types")
    yield from _host_options(spec)
    scoped = spec.get("namespaceSelector") or spec.get("serviceAccountSelector") or _needs_a_label(spec)
    if is_global and not is_staged and not scoped:
        yield Complaint(
            ("spec", "selector"),
            "without a namespaceSelector, this policy also applies to host endpoints",
            "add `namespaceSelector: all()` to select only pods",
            check="selects-host-endpoints",
        )
    for direction in ("ingress", "egress"):
        rules = spec.get(direction) or ()
        if len(rules) > _MOST_RULES:
            yield Complaint(("spec", direction), f"more than {_MOST_RULES} rules")
        for index, rule in enumerate(rules):
            yield from _rule(("spec", direction, index), rule or {}, direction, is_global)
    if is_staged:
        yield Complaint(("kind",), "staged policies are not enforced", check="staged-not-enforced")


def check_addresses(spec: Mapping[str, Any]) -> Iterator[Complaint]:
    """Validate the `spec` of a network set or host endpoint."""
    for index, net in enumerate(spec.get("nets") or ()):
        yield from network(("spec", "nets", index), net, length_needed=False)
    for index, address in enumerate(spec.get("expectedIPs") or ()):
        if not is_network(address) or "/" in address:
            yield Complaint(("spec", "expectedIPs", index), f"{address!r} is not a valid IP address")


def _host_options(spec: Mapping[str, Any]) -> Iterator[Complaint]:
    enabled = [key for key in ("doNotTrack", "preDNAT") if spec.get(key)]
    if len(enabled) == 2:
        yield Complaint(("spec", "preDNAT"), "preDNAT and doNotTrack are mutually exclusive")
    for key in enabled:
        if not spec.get("applyOnForward"):
            yield Complaint(("spec", key), f"{key} requires applyOnForward: true")
    if spec.get("preDNAT") and (spec.get("egress") or "Egress" in (spec.get("types") or ())):
        yield Complaint(("spec", "preDNAT"), "a preDNAT policy cannot apply to egress")


def _rule(path: FieldPath, rule: Mapping[str, Any], direction: str, is_global: bool) -> Iterator[Complaint]:
    yield from one_of((*path, "action"), rule.get("action"), _ACTIONS)
    for key in ("protocol", "notProtocol"):
        if (protocol := rule.get(key)) is not None and not _is_protocol(protocol):
            yield Complaint((*path, key), f"invalid {key} {protocol!r}: expected {', '.join(_PROTOCOLS)} or 1 to 255")
    protocol = str(rule.get("protocol", ""))
    for key in ("icmp", "notICMP"):
        if rule.get(key) and protocol not in _ICMP:
            yield Complaint((*path, key), f"`{key}` requires protocol ICMP or ICMPv6")
    families = set()
    for entity in ("source", "destination"):
        fields = rule.get(entity) or {}
        yield from _side((*path, entity), fields, protocol)
        families |= {ip_network(str(net), strict=False).version for net in fields.get("nets") or () if is_network(net)}
        if fields.get("services"):
            yield from _services((*path, entity, "services"), fields, (direction, entity), is_global)
    if len(families) > 1:
        yield Complaint(path, "a rule cannot mix IPv4 and IPv6 CIDRs")
    if rule.get("http") and (direction, rule.get("action")) != ("ingress", "Allow"):
        yield Complaint((*path, "http"), "`http` is only valid in ingress Allow rules")


def _side(path: FieldPath, entity: Mapping[str, Any], protocol: str) -> Iterator[Complaint]:
    accounts = entity.get("serviceAccounts") or {}
    for key in ("selector", "notSelector", "namespaceSelector"):
        yield from _selector((*path, key), entity.get(key), global_allowed=key == "namespaceSelector")
    yield from _selector((*path, "serviceAccounts", "selector"), accounts.get("selector"), global_allowed=False)
    yield from _outsiders((*path, "namespaceSelector"), entity.get("namespaceSelector"))
    for key in ("ports", "notPorts"):
        for index, port in enumerate(entity.get(key) or ()):
            yield from _port((*path, key, index), port, protocol)
    for key in ("nets", "notNets"):
        nets = entity.get(key) or ()
        if len(nets) > _MOST_NETS:
            yield Complaint((*path, key), f"more than {_MOST_NETS} CIDRs")
        for index, net in enumerate(nets):
            yield from network((*path, key, index), net, length_needed=False)
            if key == "notNets" and is_network(net) and ip_network(str(net), strict=False).prefixlen == 0:
                yield Complaint(
                    (*path, key, index),
                    f"{net} in notNets makes Calico ignore the rule; newer releases reject it",
                    check="catch-all-in-not-nets",
                )


def _port(path: FieldPath, port: Any, protocol: str) -> Iterator[Complaint]:
    first, colon, last = str(port).partition(":")
    if not first.isdecimal():
        return
    yield from port_number(path, first)
    if colon:
        yield from port_number(path, last)
        if not last.isdecimal() or int(last) < int(first):
            yield Complaint(path, f"invalid port range {port!r}: expected MIN:MAX, such as 8000:9000")
    if protocol not in _WITH_PORTS:
        yield Complaint(path, "numeric ports require protocol TCP, UDP or SCTP", "add `protocol: TCP` to the rule")


def _services(
    path: FieldPath, entity: Mapping[str, Any], location: tuple[str, str], is_global: bool
) -> Iterator[Complaint]:
    if location not in (("egress", "destination"), ("ingress", "source")):
        yield Complaint(path, "`services` is only valid in an egress rule's destination or an ingress rule's source")
    if others := sorted(set(entity) - {"services"} - ({"ports"} if location[1] == "source" else set())):
        yield Complaint(path, f"`services` cannot be combined with {', '.join(others)}")
    if is_global and not entity["services"].get("namespace"):
        yield Complaint(path, "services.namespace is required in a GlobalNetworkPolicy")


def _selector(path: FieldPath, text: Any, *, global_allowed: bool) -> Iterator[Complaint]:
    if text is None:
        return
    try:
        selector = parse_selector(str(text))
    except SelectorError as error:
        line_break = "\n" in str(text)
        yield Complaint(
            path, str(error), "a folded YAML block ends with a line break: use `>-` or quotes" if line_break else ""
        )
        return
    if len(str(text)) > _LONGEST_SELECTOR:
        yield Complaint(path, f"the selector has {len(str(text))} characters; the limit is {_LONGEST_SELECTOR}")
    only_global = isinstance(selector, Global)
    if not (only_global and global_allowed) and any(isinstance(each, Global) for each in leaves(selector)):
        yield Complaint(path, "global() is only valid as the entire namespaceSelector of a rule")
    for value in sorted({value for each in leaves(selector) for value in _compared(each) if not is_label_value(value)}):
        yield Complaint(
            path,
            f"{value!r} is not a valid Kubernetes label value: {LABEL_SYNTAX}",
            check="impossible-value",
        )


def _outsiders(path: FieldPath, text: Any) -> Iterator[Complaint]:
    """Warn about a namespaceSelector that also matches non-namespaced resources."""
    try:
        selector = parse_selector(str(text or ""))
    except SelectorError:
        return
    if any(isinstance(each, Global) for each in leaves(selector)) or not any(map(_is_test, leaves(selector))):
        return
    if selector.matches({}):
        yield Complaint(
            path,
            "the namespaceSelector also matches host endpoints and global network sets, which have no namespace",
            f"add `&& {_IN_SOME_NAMESPACE}`",
            check="matches-non-namespaced",
        )


def leaves(selector: Selector) -> Iterator[Selector]:
    """Yield the leaf terms of a selector."""
    if isinstance(selector, Group):
        for term in selector.terms:
            yield from leaves(term)
    elif isinstance(selector, Not):
        yield from leaves(selector.term)
    else:
        yield selector


def _is_test(selector: Selector) -> bool:
    return isinstance(selector, LabelTest)


def _compared(selector: Selector) -> tuple[str, ...]:
    """Return the exact label values that a term refers to."""
    if isinstance(selector, Equal | Unequal):
        return (selector.text,)
    return tuple(selector.texts) if isinstance(selector, Membership) else ()


def _is_protocol(value: Any) -> bool:
    text = str(value)
    return text in _PROTOCOLS or (text.isdecimal() and 1 <= int(text) <= 255)


def _needs_a_label(spec: Mapping[str, Any]) -> bool:
    """Return whether the selector requires a label, and so excludes unlabelled host endpoints."""
    try:
        return not parse_selector(str(spec.get("selector") or "")).matches({})
    except SelectorError:
        return True
