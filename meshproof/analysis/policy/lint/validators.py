"""Field validations that the linters of several policy kinds share."""

import re
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_network
from typing import Any

from meshproof.analysis.policy.model import FieldIssue, FieldPath
from meshproof.analysis.policy.selectors.label_selector import LabelOperator

LABEL_SYNTAX = "at most 63 characters from A-Z a-z 0-9 . _ -, starting and ending with a letter or digit"


def check_enum(path: FieldPath, value: Any, choices: Iterable[str]) -> Iterator[FieldIssue]:
    """Check that the value is one of the choices (case-sensitive)."""
    choices = tuple(choices)
    if value not in choices:
        field = next(part for part in reversed(path) if isinstance(part, str))
        yield FieldIssue(path, f"invalid {field} value {value!r}: expected one of {', '.join(choices)}")


def check_policy_types(spec: Mapping[str, Any], field: str) -> Iterator[FieldIssue]:
    """Yield an issue for each invalid entry of `types` or `policyTypes` (`field`), and each direction that it omits.

    An omitted direction is reported only if the spec has rules for it, and the list is not empty.
    """
    types = spec.get(field) or ()
    for index, name in enumerate(types):
        yield from check_enum(("spec", field, index), name, ("Ingress", "Egress"))
    for direction in ("ingress", "egress"):
        if types and spec.get(direction) and direction.capitalize() not in types:
            yield FieldIssue(
                ("spec", direction),
                f"{direction} rules are ignored because `{field}` does not list {direction.capitalize()}",
                check="direction-not-in-types",
            )


def check_port(path: FieldPath, value: Any, minimum: int = 1) -> Iterator[FieldIssue]:
    """Check the range of a numeric port. Named ports pass."""
    text = str(value)
    if text.lstrip("-").isdecimal() and not minimum <= int(text) <= 65535:
        yield FieldIssue(path, f"invalid port {text}: expected {minimum} to 65535")


def is_cidr(text: Any) -> bool:
    """Return whether the value is an IP address or a CIDR."""
    try:
        ip_network(str(text), strict=False)
    except ValueError:
        return False
    return True


def check_cidr(path: FieldPath, text: Any, *, require_prefix: bool = True) -> Iterator[FieldIssue]:
    """Check a CIDR. Only Calico accepts one without a prefix length."""
    if not is_cidr(text):
        yield FieldIssue(path, f"invalid CIDR {text!r}: expected a value such as 10.0.0.0/8")
    elif require_prefix and "/" not in str(text):
        yield FieldIssue(path, f"CIDR {text} has no prefix length", f"use {ip_network(str(text))} for a single address")


def check_ip_block(path: FieldPath, cidr: Any, exceptions: Iterable[Any]) -> Iterator[FieldIssue]:
    """Check a CIDR and its exceptions, which must be strict subnets of it."""
    if issues := list(check_cidr((*path, "cidr"), cidr)):
        yield from issues
        return
    supernet = ip_network(str(cidr), strict=False)
    for index, exception in enumerate(exceptions):
        item_path = (*path, "except", index)
        if issues := list(check_cidr(item_path, exception)):
            yield from issues
            continue
        subnet = ip_network(str(exception), strict=False)
        if subnet.version != supernet.version or not subnet.subnet_of(supernet) or subnet == supernet:  # type: ignore[arg-type]
            yield FieldIssue(item_path, f"{exception} is not a strict subnet of {cidr}")


def is_dns_subdomain(text: str) -> bool:
    """Return whether the text is a valid object name or label prefix (Kubernetes, "Object Names and IDs")."""
    return len(text) <= 253 and all(re.fullmatch(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?", part) for part in text.split("."))


def is_label_value(text: str) -> bool:
    """Return whether the text is a valid label value (Kubernetes, "Labels and Selectors")."""
    return re.fullmatch(r"([A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?)?", text) is not None


def _check_label(path: FieldPath, key: str, values: Iterable[Any], sources: bool) -> Iterator[FieldIssue]:
    prefix, slash, name = key.rpartition("/")
    if not sources and not (name and is_label_value(name) and (is_dns_subdomain(prefix) or not slash)):
        yield FieldIssue(path, f"{key!r} is not a valid label key: optional DNS subdomain and /, then {LABEL_SYNTAX}")
    for value in values:
        if not is_label_value(str(value)):
            yield FieldIssue(path, f"{value!r} is not a valid label value: {LABEL_SYNTAX}")


def check_label_selector(path: FieldPath, document: Any, *, sources: bool = False) -> Iterator[FieldIssue]:
    """Check a LabelSelector. With `sources`, accept Cilium's source-prefixed keys, such as "k8s:app"."""
    if not isinstance(document, Mapping):
        yield FieldIssue(path, "a selector must be a map with matchLabels or matchExpressions; {} selects everything")
        return
    if not isinstance(document.get("matchLabels") or {}, Mapping):
        yield FieldIssue((*path, "matchLabels"), "matchLabels must be a map of label keys to values")
    else:
        for key, value in (document.get("matchLabels") or {}).items():
            yield from _check_label((*path, "matchLabels", str(key)), str(key), [value], sources)
    for index, expression in enumerate(document.get("matchExpressions") or ()):
        item_path = (*path, "matchExpressions", index)
        operator, values = expression.get("operator"), expression.get("values") or ()
        if not expression.get("key"):
            yield FieldIssue(item_path, "an expression requires a key")
        else:
            yield from _check_label(item_path, expression["key"], values, sources)
        if issues := list(check_enum((*item_path, "operator"), operator, [known.value for known in LabelOperator])):
            yield from issues
        elif bool(values) is not (operator in ("In", "NotIn")):
            problem = "requires values" if not values else "takes no values"
            yield FieldIssue(item_path, f"the operator {operator} {problem}")
