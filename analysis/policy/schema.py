"""Validate the field names and value types of network policy objects.

A misspelled field may be pruned, which can leave a rule that matches everything. API servers do not coerce numbers to
strings, so a label value such as `1.10` must be quoted.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from enum import Enum
from typing import Any, TypeAlias

from analysis.policy.field_path import Complaint, FieldPath, dotted
from analysis.policy.read import CALICO_GROUPS, CILIUM_GROUP, CLUSTER_POLICY_GROUP, KUBERNETES_GROUP


class Value(Enum):
    """The type of a leaf field. The value is used in messages."""

    TEXT = "a string"
    NUMBER = "an integer"
    AMOUNT = "a number"
    SWITCH = "a boolean"
    NAME_OR_NUMBER = "an integer or a string"
    LABELS = "a map of strings"
    ANYTHING = "anything"


@dataclass(frozen=True)
class Needed:
    """Marks a field as required."""

    shape: Shape


Shape: TypeAlias = "Mapping[str, Shape | Needed] | list[Shape] | Value"
"""The fields of an object, a one-element list with the item schema, or a leaf type."""

Fields: TypeAlias = "Mapping[str, Shape | Needed]"

_TEXTS: Shape = [Value.TEXT]


def _texts(names: str) -> dict[str, Shape | Needed]:
    return _all(names, Value.TEXT)


def _all(names: str, schema: Shape | Needed) -> dict[str, Shape | Needed]:
    return dict.fromkeys(names.split(), schema)


_SELECTOR: Fields = {
    "matchLabels": Value.LABELS,
    "matchExpressions": [{**_texts("key operator"), "values": _TEXTS}],
}

_ICMP: Fields = _all("type code", Value.NUMBER)
_SIDE: Fields = {
    **_texts("selector notSelector namespaceSelector"),
    **_all("nets notNets domains", _TEXTS),
    **_all("ports notPorts", [Value.NAME_OR_NUMBER]),
    "serviceAccounts": {"names": _TEXTS, "selector": Value.TEXT},
    "services": {"name": Needed(Value.TEXT), "namespace": Value.TEXT},
}
_CALICO_RULE: Fields = {
    "action": Needed(Value.TEXT),
    **_all("protocol notProtocol", Value.NAME_OR_NUMBER),
    "ipVersion": Value.NUMBER,
    **_all("icmp notICMP", _ICMP),
    **_all("source destination", _SIDE),
    "http": {"methods": _TEXTS, "paths": [_texts("exact prefix")]},
    "metadata": {"annotations": Value.LABELS},
}
_NETWORK_POLICY: Fields = {
    **_texts("tier selector serviceAccountSelector"),
    "order": Value.AMOUNT,
    **_all("types performanceHints", _TEXTS),
    **_all("ingress egress", [_CALICO_RULE]),
}
_GLOBAL_POLICY: Fields = {
    **_NETWORK_POLICY,
    **_all("doNotTrack preDNAT applyOnForward", Value.SWITCH),
    "namespaceSelector": Value.TEXT,
}
_STAGED = _texts("stagedAction")

_KUBERNETES_PEER: Fields = {
    **_all("podSelector namespaceSelector", _SELECTOR),
    "ipBlock": {"cidr": Value.TEXT, "except": _TEXTS},
}
_KUBERNETES_PORTS: Shape = [{"protocol": Value.TEXT, "port": Value.NAME_OR_NUMBER, "endPort": Value.NUMBER}]
_KUBERNETES_POLICY: Fields = {
    "podSelector": _SELECTOR,
    "policyTypes": _TEXTS,
    "ingress": [{"from": [_KUBERNETES_PEER], "ports": _KUBERNETES_PORTS}],
    "egress": [{"to": [_KUBERNETES_PEER], "ports": _KUBERNETES_PORTS}],
}

_WORKLOADS: Fields = {"namespaces": _SELECTOR, "pods": _all("namespaceSelector podSelector", _SELECTOR)}
_DESTINATION: Shape = {"destinationPort": {"number": Value.NUMBER, "range": _all("start end", Needed(Value.NUMBER))}}
_CLUSTER_RULE: Fields = {
    "name": Value.TEXT,
    "action": Needed(Value.TEXT),
    "protocols": [{**_all("tcp udp sctp", _DESTINATION), "destinationNamedPort": Value.TEXT}],
}
_CLUSTER_POLICY: Fields = {
    "tier": Needed(Value.TEXT),
    "priority": Needed(Value.NUMBER),
    "subject": Needed(_WORKLOADS),
    "ingress": [{**_CLUSTER_RULE, "from": [_WORKLOADS]}],
    "egress": [{**_CLUSTER_RULE, "to": [{**_WORKLOADS, "nodes": _SELECTOR, **_all("networks domainNames", _TEXTS)}]}],
}

_CIDR_SET: Shape = [{**_texts("cidr cidrGroupRef"), "except": _TEXTS, "cidrGroupSelector": _SELECTOR}]
_CILIUM_RULE: Fields = {
    "toPorts": [
        {
            "ports": [{**_texts("port protocol"), "endPort": Value.NUMBER}],
            "rules": _all("http dns kafka l7proto l7", Value.ANYTHING),
            **_all("terminatingTLS originatingTLS listener", Value.ANYTHING),
            "serverNames": _TEXTS,
        }
    ],
    "icmps": [{"fields": [{"type": Needed(Value.NAME_OR_NUMBER), "family": Value.TEXT}]}],
    "authentication": _texts("mode"),
}


def _cilium_peers(prefix: str) -> dict[str, Shape | Needed]:
    return {
        **_all(f"{prefix}Endpoints {prefix}Requires {prefix}Nodes", [_SELECTOR]),
        f"{prefix}CIDRSet": _CIDR_SET,
        **_all(f"{prefix}CIDR {prefix}Entities", _TEXTS),
        f"{prefix}Groups": [Value.ANYTHING],
    }


_CILIUM_INGRESS: Fields = {**_CILIUM_RULE, **_cilium_peers("from")}
_CILIUM_EGRESS: Fields = {
    **_CILIUM_RULE,
    **_cilium_peers("to"),
    "toServices": [
        {
            "k8sService": _texts("serviceName namespace"),
            "k8sServiceSelector": {"selector": _SELECTOR, "namespace": Value.TEXT},
        }
    ],
    "toFQDNs": [_texts("matchName matchPattern")],
}
_CILIUM_POLICY: Fields = {
    "description": Value.TEXT,
    **_all("labels log", Value.ANYTHING),
    **_all("endpointSelector nodeSelector", _SELECTOR),
    "enableDefaultDeny": _all("ingress egress", Value.SWITCH),
    **_all("ingress ingressDeny", [_CILIUM_INGRESS]),
    **_all("egress egressDeny", [_CILIUM_EGRESS]),
}

_CALICO_KINDS: Mapping[str, Fields] = {
    "GlobalNetworkPolicy": _GLOBAL_POLICY,
    "NetworkPolicy": _NETWORK_POLICY,
    "StagedGlobalNetworkPolicy": {**_GLOBAL_POLICY, **_STAGED},
    "StagedNetworkPolicy": {**_NETWORK_POLICY, **_STAGED},
    "Tier": {"order": Value.AMOUNT, "defaultAction": Value.TEXT},
    "GlobalNetworkSet": _all("nets allowedEgressDomains", _TEXTS),
    "NetworkSet": _all("nets allowedEgressDomains", _TEXTS),
    "HostEndpoint": {
        **_texts("node interfaceName"),
        **_all("expectedIPs profiles", _TEXTS),
        "ports": [{"name": Needed(Value.TEXT), "protocol": Needed(Value.NAME_OR_NUMBER), "port": Needed(Value.NUMBER)}],
    },
}
KINDS: Mapping[tuple[str, str], Fields] = {
    **{
        (version, kind): {"spec": spec}
        for version in (f"{CALICO_GROUPS[0]}/v3", f"{CALICO_GROUPS[1]}/v1")
        for kind, spec in _CALICO_KINDS.items()
    },
    (f"{KUBERNETES_GROUP}/v1", "NetworkPolicy"): {"spec": _KUBERNETES_POLICY},
    (f"{CLUSTER_POLICY_GROUP}/v1alpha2", "ClusterNetworkPolicy"): {"spec": Needed(_CLUSTER_POLICY)},
    **{
        (f"{CILIUM_GROUP}/v2", kind): {"spec": _CILIUM_POLICY, "specs": [_CILIUM_POLICY]}
        for kind in ("CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy")
    },
    **{
        (f"{CILIUM_GROUP}/{version}", "CiliumCIDRGroup"): {"spec": {"externalCIDRs": _TEXTS}}
        for version in ("v2", "v2alpha1")
    },
}
"""Kind-specific top-level fields by (apiVersion, kind)."""

_EVERY_OBJECT: Fields = {
    **_texts("apiVersion kind"),
    "metadata": {
        **_texts("name generateName namespace selfLink uid resourceVersion"),
        **_all("labels annotations", Value.LABELS),
        **_all("creationTimestamp deletionTimestamp ownerReferences managedFields", Value.ANYTHING),
        **_all("generation deletionGracePeriodSeconds", Value.NUMBER),
        "finalizers": _TEXTS,
    },
    "status": Value.ANYTHING,
}
_OF_VALUES: Mapping[Value, type | tuple[type, ...]] = {
    Value.TEXT: str,
    Value.NUMBER: int,
    Value.AMOUNT: (int, float),
    Value.NAME_OR_NUMBER: (int, str),
    Value.LABELS: Mapping,
    Value.ANYTHING: object,
}


def wrong_fields(document: Mapping[str, Any]) -> Iterator[Complaint]:
    """Yield an issue for each unknown, missing or wrongly typed field.

    Raises:
        KeyError: the apiVersion and kind are not in `KINDS`.
    """
    kind = document["kind"]
    yield from _of_object(document, {**_EVERY_OBJECT, **KINDS[document["apiVersion"], kind]}, (), kind)


def _of_object(value: Mapping[Any, Any], fields: Fields, path: FieldPath, kind: str) -> Iterator[Complaint]:
    for key, child in value.items():
        schema, child_path = fields.get(key), (*path, str(key))
        if schema is None:
            closest = next(iter(get_close_matches(str(key), fields, 1, cutoff=0.6)), "")
            remedy = f"use {closest!r}" if closest else "put labels under matchLabels" if fields is _SELECTOR else ""
            yield Complaint(child_path, f"{kind} has no field {dotted(child_path)}", remedy, "unknown-field")
        elif child is not None:
            yield from _of_value(child, schema.shape if isinstance(schema, Needed) else schema, child_path, kind)
    for key, schema in fields.items():
        if isinstance(schema, Needed) and value.get(key) is None:
            yield Complaint(path, f"required field {dotted((*path, key))} is missing")


def _of_value(value: Any, schema: Shape, path: FieldPath, kind: str) -> Iterator[Complaint]:
    if isinstance(schema, Mapping) and isinstance(value, Mapping):
        yield from _of_object(value, schema, path, kind)
    elif isinstance(schema, list) and isinstance(value, list):
        for index, entry in enumerate(value):
            yield from _of_value(entry, schema[0], (*path, index), kind)
    elif not isinstance(schema, Value) or not _fits(value, schema):
        yield Complaint(path, f"{dotted(path)} must be {_called(schema)}, got {_told(value)}", _remedy(value, schema))
    elif schema is Value.LABELS:
        for key, child in value.items():
            yield from _of_value(child, Value.TEXT, (*path, str(key)), kind)


def _fits(value: Any, schema: Value) -> bool:
    if schema is Value.SWITCH or (isinstance(value, bool) and schema is not Value.ANYTHING):
        return isinstance(value, bool) and schema is Value.SWITCH
    return isinstance(value, _OF_VALUES[schema])


def _called(schema: Shape) -> str:
    return schema.value if isinstance(schema, Value) else "a list" if isinstance(schema, list) else "an object"


def _told(value: Any) -> str:
    match value:
        case None:
            return "null"
        case bool():
            return str(value).lower()
        case str():
            return f"the string {value!r}"
        case int() | float():
            return f"the number {value}"
    return "a list" if isinstance(value, list) else "an object" if isinstance(value, Mapping) else f"the date {value}"


def _remedy(value: Any, schema: Shape) -> str:
    if isinstance(schema, list):
        return "start the item with `- `" if isinstance(value, Mapping) else f"write [{value}]" if value != "" else ""
    if schema is Value.TEXT and value is not None and not isinstance(value, list | Mapping):
        return "quote the value"
    if schema in (Value.NUMBER, Value.AMOUNT) and isinstance(value, str) and value.isdecimal():
        return "remove the quotes"
    return ""
