"""Field validations that the linters of several policy kinds share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_network
from typing import Any

from analysis.policy.field_path import Complaint, FieldPath
from analysis.policy.selectors.label_selector import Operator

LABEL_SYNTAX = "at most 63 characters from A-Z a-z 0-9 . _ -, starting and ending with a letter or digit"


def one_of(path: FieldPath, value: Any, choices: Iterable[str]) -> Iterator[Complaint]:
    """Check that the value is one of the choices (case-sensitive)."""
    choices = tuple(choices)
    if value not in choices:
        field = next(subnet for subnet in reversed(path) if isinstance(subnet, str))
        yield Complaint(path, f"invalid {field} value {value!r}: expected one of {', '.join(choices)}")


def directions(spec: Mapping[str, Any], field: str) -> Iterator[Complaint]:
    """Check `types` or `policyTypes`, and that it lists every direction that has rules."""
    types = spec.get(field) or ()
    for index, each in enumerate(types):
        yield from one_of(("spec", field, index), each, ("Ingress", "Egress"))
    for direction in ("ingress", "egress"):
        if types and spec.get(direction) and direction.capitalize() not in types:
            yield Complaint(
                ("spec", direction),
                f"{direction} rules are ignored because `{field}` does not list {direction.capitalize()}",
                check="direction-not-in-types",
            )


def port_number(path: FieldPath, value: Any, lowest: int = 1) -> Iterator[Complaint]:
    """Check the range of a numeric port. Named ports pass."""
    text = str(value)
    if text.lstrip("-").isdecimal() and not lowest <= int(text) <= 65535:
        yield Complaint(path, f"invalid port {text}: expected {lowest} to 65535")


def is_network(text: Any) -> bool:
    """Return whether the value is an IP address or a CIDR."""
    try:
        ip_network(str(text), strict=False)
    except ValueError:
        return False
    return True


def network(path: FieldPath, text: Any, *, length_needed: bool = True) -> Iterator[Complaint]:
    """Check a CIDR. Only Calico accepts one without a prefix length."""
    if not is_network(text):
        yield Complaint(path, f"invalid CIDR {text!r}: expected a value such as 10.0.0.0/8")
    elif length_needed and "/" not in str(text):
        yield Complaint(path, f"CIDR {text} has no prefix length", f"use {ip_network(str(text))} for a single address")


def block(path: FieldPath, cidr: Any, exceptions: Iterable[Any]) -> Iterator[Complaint]:
    """Check a CIDR and its exceptions, which must be strict subnets of it."""
    if issues := list(network((*path, "cidr"), cidr)):
        yield from issues
        return
    supernet = ip_network(str(cidr), strict=False)
    for index, each in enumerate(exceptions):
        item_path = (*path, "except", index)
        if issues := list(network(item_path, each)):
            yield from issues
            continue
        subnet = ip_network(str(each), strict=False)
        if subnet.version != supernet.version or not subnet.subnet_of(supernet) or subnet == supernet:  # type: ignore[arg-type]
            yield Complaint(item_path, f"{each} is not a strict subnet of {cidr}")


def is_label_value(text: str) -> bool:
    """Return whether the text is a valid label value (Kubernetes, "Labels and Selectors")."""
    return re.fullmatch(r"([A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?)?", text) is not None


def _label(path: FieldPath, key: str, values: Iterable[Any], sources: bool) -> Iterator[Complaint]:
    prefix, slash, name = key.rpartition("/")
    subdomain = len(prefix) <= 253 and all(
        re.fullmatch(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?", segment) for segment in prefix.split(".")
    )
    if not sources and not (name and is_label_value(name) and (subdomain or not slash)):
        yield Complaint(path, f"{key!r} is not a valid label key: optional DNS subdomain and /, then {LABEL_SYNTAX}")
    for value in values:
        if not is_label_value(str(value)):
            yield Complaint(path, f"{value!r} is not a valid label value: {LABEL_SYNTAX}")


def label_selector(path: FieldPath, document: Any, *, sources: bool = False) -> Iterator[Complaint]:
    """Check a LabelSelector. With `sources`, accept Cilium's source-prefixed keys, such as "k8s:app"."""
    if not isinstance(document, Mapping):
        yield Complaint(path, "a selector must be a map with matchLabels or matchExpressions; {} selects everything")
        return
    if not isinstance(document.get("matchLabels") or {}, Mapping):
        yield Complaint((*path, "matchLabels"), "matchLabels must be a map of label keys to values")
    else:
        for key, value in (document.get("matchLabels") or {}).items():
            yield from _label((*path, "matchLabels", str(key)), str(key), [value], sources)
    for index, each in enumerate(document.get("matchExpressions") or ()):
        item_path = (*path, "matchExpressions", index)
        operator, values = each.get("operator"), each.get("values") or ()
        if not each.get("key"):
            yield Complaint(item_path, "an expression requires a key")
        else:
            yield from _label(item_path, each["key"], values, sources)
        if issues := list(one_of((*item_path, "operator"), operator, [each.value for each in Operator])):
            yield from issues
        elif bool(values) is not (operator in ("In", "NotIn")):
            problem = "requires values" if not values else "takes no values"
            yield Complaint(item_path, f"the operator {operator} {problem}")
