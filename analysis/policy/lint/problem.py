"""Field validations that the linters of several policy kinds share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_network
from typing import Any

from analysis.policy.field_path import Complaint, FieldPath
from analysis.policy.selectors.label_selector import Operator


def one_of(path: FieldPath, value: Any, choices: Iterable[str]) -> Iterator[Complaint]:
    """A complaint when the value is none of the choices, which are spelt exactly so."""
    choices = tuple(choices)
    if value not in choices:
        field = next(part for part in reversed(path) if isinstance(part, str))
        yield Complaint(path, f"{field}: {value!r} is none of {', '.join(choices)}")


def directions(spec: Mapping[str, Any], field: str) -> Iterator[Complaint]:
    """Complaints of the directions that a policy takes part in, by the field that says so, and of rules for others."""
    types = spec.get(field) or ()
    for number, each in enumerate(types):
        yield from one_of(("spec", field, number), each, ("Ingress", "Egress"))
    for direction in ("ingress", "egress"):
        if types and spec.get(direction) and direction.capitalize() not in types:
            yield Complaint(
                ("spec", direction),
                f"these rules are never used: {field} does not have {direction.capitalize()}",
                check="direction-not-in-types",
            )


def port_number(path: FieldPath, value: Any, lowest: int = 1) -> Iterator[Complaint]:
    """A complaint when a port is a number that there is not; names pass."""
    text = str(value)
    if text.lstrip("-").isdecimal() and not lowest <= int(text) <= 65535:
        yield Complaint(path, f"there is no port {text}: ports are {lowest} to 65535")


def is_network(text: Any) -> bool:
    """Whether it is an address or a network in CIDR notation."""
    try:
        ip_network(str(text), strict=False)
    except ValueError:
        return False
    return True


def network(path: FieldPath, text: Any, *, length_needed: bool = True) -> Iterator[Complaint]:
    """A complaint when it is no network; Calico alone takes an address for one."""
    if not is_network(text):
        yield Complaint(path, f"{text!r} is no network in CIDR notation, like 10.0.0.0/8")
    elif length_needed and "/" not in str(text):
        single = ip_network(str(text))
        yield Complaint(path, f"{text} is an address, and a network is needed", f"write {single} for it alone")


def block(path: FieldPath, cidr: Any, exceptions: Iterable[Any]) -> Iterator[Complaint]:
    """Complaints of a network and of what is taken out of it, which must lie inside."""
    if complaints := list(network((*path, "cidr"), cidr)):
        yield from complaints
        return
    whole = ip_network(str(cidr), strict=False)
    for number, each in enumerate(exceptions):
        where = (*path, "except", number)
        if complaints := list(network(where, each)):
            yield from complaints
            continue
        part = ip_network(str(each), strict=False)
        if part.version != whole.version or not part.subnet_of(whole) or part == whole:  # type: ignore[arg-type]
            yield Complaint(where, f"{each} is not strictly inside {cidr}")


def is_label_value(text: str) -> bool:
    """Whether the Kubernetes API accepts the text as a label value ("Labels and Selectors", syntax)."""
    return re.fullmatch(r"([A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?)?", text) is not None


def _label(path: FieldPath, key: str, values: Iterable[Any], sources: bool) -> Iterator[Complaint]:
    syntax = "at most 63 of A-Z a-z 0-9 . _ -, the first and last a letter or digit"
    prefix, slash, name = key.rpartition("/")
    subdomain = len(prefix) <= 253 and all(
        re.fullmatch(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?", part) for part in prefix.split(".")
    )
    if not sources and not (name and is_label_value(name) and (subdomain or not slash)):
        yield Complaint(path, f"{key!r} is not a valid label key: an optional DNS subdomain and /, then {syntax}")
    for value in values:
        if not is_label_value(str(value)):
            yield Complaint(path, f"{value!r} is not a valid label value: {syntax}")


def label_selector(path: FieldPath, document: Any, *, sources: bool = False) -> Iterator[Complaint]:
    """Complaints of a selector with matchLabels and matchExpressions; `sources` admits Cilium's keys ("k8s:app")."""
    if not isinstance(document, Mapping):
        yield Complaint(path, "a selector is an object with matchLabels or matchExpressions; {} selects everything")
        return
    if not isinstance(document.get("matchLabels") or {}, Mapping):
        yield Complaint((*path, "matchLabels"), "matchLabels is an object of labels and their values")
    else:
        for key, value in (document.get("matchLabels") or {}).items():
            yield from _label((*path, "matchLabels", str(key)), str(key), [value], sources)
    for number, each in enumerate(document.get("matchExpressions") or ()):
        where = (*path, "matchExpressions", number)
        operator, values = each.get("operator"), each.get("values") or ()
        if not each.get("key"):
            yield Complaint(where, "an expression needs a key")
        else:
            yield from _label(where, each["key"], values, sources)
        if complaints := list(one_of((*where, "operator"), operator, [each.value for each in Operator])):
            yield from complaints
        elif bool(values) is not (operator in ("In", "NotIn")):
            need = "needs values" if not values else "takes no values"
            yield Complaint(where, f"the operator {operator} {need}")
