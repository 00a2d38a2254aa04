"""Check Calico policy manifests for API validation errors and common mistakes."""

from collections.abc import Iterator, Mapping
from ipaddress import ip_network
from typing import Any

from meshproof.analysis.policy.lint.validators import (
    LABEL_SYNTAX,
    check_cidr,
    check_enum,
    check_policy_types,
    check_port,
    is_cidr,
    is_label_value,
)
from meshproof.analysis.policy.model import FieldIssue, FieldPath
from meshproof.analysis.policy.selectors.syntax import (
    Equal,
    Global,
    LabelTest,
    Membership,
    NotEqual,
    Selector,
    SelectorError,
    leaves,
    parse_selector,
)

_ACTIONS = ("Allow", "Deny", "Log", "Pass")
_PROTOCOLS = ("TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite")
_PORT_PROTOCOLS = {"TCP", "UDP", "SCTP", "6", "17", "132"}
_ICMP = {"ICMP", "ICMPv6", "1", "58"}
_MAX_SELECTOR_LENGTH = 1024
_MAX_RULES = 1024
_MAX_NETS = 256
_HAS_NAMESPACE = "has(projectcalico.org/name)"


def check_policy(spec: Mapping[str, Any], kind: str) -> Iterator[FieldIssue]:
    """Validate the `spec` of a NetworkPolicy or GlobalNetworkPolicy, staged or not."""
    is_global, is_staged = "Global" in kind, kind.startswith("Staged")
    for key in ("selector", "namespaceSelector", "serviceAccountSelector"):
        yield from _check_selector(("spec", key), spec.get(key), global_allowed=False)
    types = spec.get("types") or []
    yield from check_policy_types(spec, "types")
    if len(set(types)) < len(types):
        yield FieldIssue(("spec", "types"), "duplicate entry in types")
    yield from _check_host_options(spec)
    scoped = spec.get("namespaceSelector") or spec.get("serviceAccountSelector") or _requires_label(spec)
    if is_global and not is_staged and not scoped:
        yield FieldIssue(
            ("spec", "selector"),
            "without a namespaceSelector, this policy also applies to host endpoints",
            "add `namespaceSelector: all()` to select only pods",
            check="selects-host-endpoints",
        )
    for direction in ("ingress", "egress"):
        rules = spec.get(direction) or ()
        if len(rules) > _MAX_RULES:
            yield FieldIssue(("spec", direction), f"more than {_MAX_RULES} rules")
        for index, rule in enumerate(rules):
            yield from _check_rule(("spec", direction, index), rule or {}, direction, is_global)
    if is_staged:
        yield FieldIssue(("kind",), "staged policies are not enforced", check="staged-not-enforced")


def check_addresses(spec: Mapping[str, Any]) -> Iterator[FieldIssue]:
    """Validate the `spec` of a network set or host endpoint."""
    for index, net in enumerate(spec.get("nets") or ()):
        yield from check_cidr(("spec", "nets", index), net, require_prefix=False)
    for index, address in enumerate(spec.get("expectedIPs") or ()):
        if not is_cidr(address) or "/" in address:
            yield FieldIssue(("spec", "expectedIPs", index), f"{address!r} is not a valid IP address")


def _check_host_options(spec: Mapping[str, Any]) -> Iterator[FieldIssue]:
    enabled = [key for key in ("doNotTrack", "preDNAT") if spec.get(key)]
    if len(enabled) == 2:
        yield FieldIssue(("spec", "preDNAT"), "preDNAT and doNotTrack are mutually exclusive")
    for key in enabled:
        if not spec.get("applyOnForward"):
            yield FieldIssue(("spec", key), f"{key} requires applyOnForward: true")
    if spec.get("preDNAT") and (spec.get("egress") or "Egress" in (spec.get("types") or ())):
        yield FieldIssue(("spec", "preDNAT"), "a preDNAT policy cannot apply to egress")


def _check_rule(path: FieldPath, rule: Mapping[str, Any], direction: str, is_global: bool) -> Iterator[FieldIssue]:
    yield from check_enum((*path, "action"), rule.get("action"), _ACTIONS)
    for key in ("protocol", "notProtocol"):
        if (protocol := rule.get(key)) is not None and not _is_protocol(protocol):
            yield FieldIssue((*path, key), f"invalid {key} {protocol!r}: expected {', '.join(_PROTOCOLS)} or 1 to 255")
    protocol = str(rule.get("protocol", ""))
    for key in ("icmp", "notICMP"):
        if rule.get(key) and protocol not in _ICMP:
            yield FieldIssue((*path, key), f"`{key}` requires protocol ICMP or ICMPv6")
    families = set()
    for entity in ("source", "destination"):
        fields = rule.get(entity) or {}
        yield from _check_entity((*path, entity), fields, protocol)
        families |= {ip_network(str(net), strict=False).version for net in fields.get("nets") or () if is_cidr(net)}
        if fields.get("services"):
            yield from _check_services((*path, entity, "services"), fields, (direction, entity), is_global)
    if len(families) > 1:
        yield FieldIssue(path, "a rule cannot mix IPv4 and IPv6 CIDRs")
    if rule.get("http") and (direction, rule.get("action")) != ("ingress", "Allow"):
        yield FieldIssue((*path, "http"), "`http` is only valid in ingress Allow rules")


def _check_entity(path: FieldPath, entity: Mapping[str, Any], protocol: str) -> Iterator[FieldIssue]:
    accounts = entity.get("serviceAccounts") or {}
    for key in ("selector", "notSelector", "namespaceSelector"):
        yield from _check_selector((*path, key), entity.get(key), global_allowed=key == "namespaceSelector")
    yield from _check_selector((*path, "serviceAccounts", "selector"), accounts.get("selector"), global_allowed=False)
    yield from _check_namespace_scope((*path, "namespaceSelector"), entity.get("namespaceSelector"))
    for key in ("ports", "notPorts"):
        for index, port in enumerate(entity.get(key) or ()):
            yield from _check_port((*path, key, index), port, protocol)
    for key in ("nets", "notNets"):
        nets = entity.get(key) or ()
        if len(nets) > _MAX_NETS:
            yield FieldIssue((*path, key), f"more than {_MAX_NETS} CIDRs")
        for index, net in enumerate(nets):
            yield from check_cidr((*path, key, index), net, require_prefix=False)
            if key == "notNets" and is_cidr(net) and ip_network(str(net), strict=False).prefixlen == 0:
                yield FieldIssue(
                    (*path, key, index),
                    f"{net} in notNets makes Calico ignore the rule; newer releases reject it",
                    check="catch-all-in-not-nets",
                )


def _check_port(path: FieldPath, port: Any, protocol: str) -> Iterator[FieldIssue]:
    first, colon, last = str(port).partition(":")
    if not first.isdecimal():
        return
    yield from check_port(path, first)
    if colon:
        yield from check_port(path, last)
        if not last.isdecimal() or int(last) < int(first):
            yield FieldIssue(path, f"invalid port range {port!r}: expected MIN:MAX, such as 8000:9000")
    if protocol not in _PORT_PROTOCOLS:
        yield FieldIssue(path, "numeric ports require protocol TCP, UDP or SCTP", "add `protocol: TCP` to the rule")


def _check_services(
    path: FieldPath, entity: Mapping[str, Any], location: tuple[str, str], is_global: bool
) -> Iterator[FieldIssue]:
    if location not in (("egress", "destination"), ("ingress", "source")):
        yield FieldIssue(path, "`services` is only valid in an egress rule's destination or an ingress rule's source")
    if others := sorted(set(entity) - {"services"} - ({"ports"} if location[1] == "source" else set())):
        yield FieldIssue(path, f"`services` cannot be combined with {', '.join(others)}")
    if is_global and not entity["services"].get("namespace"):
        yield FieldIssue(path, "services.namespace is required in a GlobalNetworkPolicy")


def _check_selector(path: FieldPath, text: Any, *, global_allowed: bool) -> Iterator[FieldIssue]:
    if text is None:
        return
    try:
        selector = parse_selector(str(text))
    except SelectorError as error:
        line_break = "\n" in str(text)
        yield FieldIssue(
            path, str(error), "a folded YAML block ends with a line break: use `>-` or quotes" if line_break else ""
        )
        return
    if len(str(text)) > _MAX_SELECTOR_LENGTH:
        yield FieldIssue(path, f"the selector has {len(str(text))} characters; the limit is {_MAX_SELECTOR_LENGTH}")
    only_global = isinstance(selector, Global)
    if not (only_global and global_allowed) and any(isinstance(leaf, Global) for leaf in leaves(selector)):
        yield FieldIssue(path, "global() is only valid as the entire namespaceSelector of a rule")
    for value in sorted(
        {value for leaf in leaves(selector) for value in _exact_values(leaf) if not is_label_value(value)}
    ):
        yield FieldIssue(
            path,
            f"{value!r} is not a valid Kubernetes label value: {LABEL_SYNTAX}",
            check="impossible-value",
        )


def _check_namespace_scope(path: FieldPath, text: Any) -> Iterator[FieldIssue]:
    """Warn about a namespaceSelector that also matches non-namespaced resources."""
    try:
        selector = parse_selector(str(text or ""))
    except SelectorError:
        return
    terms = list(leaves(selector))
    if Global() in terms or not any(isinstance(term, LabelTest) for term in terms):
        return
    if selector.matches({}):
        yield FieldIssue(
            path,
            "the namespaceSelector also matches host endpoints and global network sets, which have no namespace",
            f"add `&& {_HAS_NAMESPACE}`",
            check="matches-non-namespaced",
        )


def _exact_values(selector: Selector) -> tuple[str, ...]:
    """Return the exact label values that a term refers to."""
    if isinstance(selector, Equal | NotEqual):
        return (selector.text,)
    return tuple(selector.values) if isinstance(selector, Membership) else ()


def _is_protocol(value: Any) -> bool:
    text = str(value)
    return text in _PROTOCOLS or (text.isdecimal() and 1 <= int(text) <= 255)


def _requires_label(spec: Mapping[str, Any]) -> bool:
    """Return whether the selector requires a label, and so excludes unlabelled host endpoints."""
    try:
        return not parse_selector(str(spec.get("selector") or "")).matches({})
    except SelectorError:
        return True
