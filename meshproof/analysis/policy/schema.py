"""Validate the field names and value types of network policy objects.

A misspelled field may be pruned, which can leave a rule that matches everything. API servers do not coerce numbers to
strings, so a label value such as `1.10` must be quoted.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from enum import Enum
from typing import Any

from meshproof.analysis.policy.model import FieldIssue, FieldPath, format_field_path
from meshproof.analysis.policy.read import CALICO_GROUPS, CILIUM_GROUP, CLUSTER_POLICY_GROUP, KUBERNETES_GROUP


class FieldType(Enum):
    """The type of a leaf field. The value is used in messages."""

    STRING = "a string"
    INTEGER = "an integer"
    FLOAT = "a number"
    BOOLEAN = "a boolean"
    INT_OR_STRING = "an integer or a string"
    STRING_MAP = "a map of strings"
    ANY = "anything"


@dataclass(frozen=True)
class RequiredField:
    """Marks a field as required."""

    schema: Schema


type Schema = "Mapping[str, Schema | RequiredField] | list[Schema] | FieldType"
"""The fields of an object, a one-element list with the item schema, or a leaf type."""

type Fields = "Mapping[str, Schema | RequiredField]"

_STRING_LIST: Schema = [FieldType.STRING]


def _strings(names: str) -> dict[str, Schema | RequiredField]:
    return _fields(names, FieldType.STRING)


def _fields(names: str, schema: Schema | RequiredField) -> dict[str, Schema | RequiredField]:
    return dict.fromkeys(names.split(), schema)


_SELECTOR: Fields = {
    "matchLabels": FieldType.STRING_MAP,
    "matchExpressions": [{**_strings("key operator"), "values": _STRING_LIST}],
}

_ICMP: Fields = _fields("type code", FieldType.INTEGER)
_ENTITY_RULE: Fields = {
    **_strings("selector notSelector namespaceSelector"),
    **_fields("nets notNets domains", _STRING_LIST),
    **_fields("ports notPorts", [FieldType.INT_OR_STRING]),
    "serviceAccounts": {"names": _STRING_LIST, "selector": FieldType.STRING},
    "services": {"name": RequiredField(FieldType.STRING), "namespace": FieldType.STRING},
}
_CALICO_RULE: Fields = {
    "action": RequiredField(FieldType.STRING),
    **_fields("protocol notProtocol", FieldType.INT_OR_STRING),
    "ipVersion": FieldType.INTEGER,
    **_fields("icmp notICMP", _ICMP),
    **_fields("source destination", _ENTITY_RULE),
    "http": {"methods": _STRING_LIST, "paths": [_strings("exact prefix")], "headers": [FieldType.ANY]},
    "metadata": {"annotations": FieldType.STRING_MAP},
}
_NETWORK_POLICY: Fields = {
    **_strings("tier selector serviceAccountSelector"),
    "order": FieldType.FLOAT,
    **_fields("types performanceHints", _STRING_LIST),
    **_fields("ingress egress", [_CALICO_RULE]),
}
_GLOBAL_POLICY: Fields = {
    **_NETWORK_POLICY,
    **_fields("doNotTrack preDNAT applyOnForward", FieldType.BOOLEAN),
    "namespaceSelector": FieldType.STRING,
}
_STAGED = _strings("stagedAction")

_KUBERNETES_PEER: Fields = {
    **_fields("podSelector namespaceSelector", _SELECTOR),
    "ipBlock": {"cidr": FieldType.STRING, "except": _STRING_LIST},
}
_KUBERNETES_PORTS: Schema = [
    {"protocol": FieldType.STRING, "port": FieldType.INT_OR_STRING, "endPort": FieldType.INTEGER}
]
_KUBERNETES_POLICY: Fields = {
    "podSelector": _SELECTOR,
    "policyTypes": _STRING_LIST,
    "ingress": [{"from": [_KUBERNETES_PEER], "ports": _KUBERNETES_PORTS}],
    "egress": [{"to": [_KUBERNETES_PEER], "ports": _KUBERNETES_PORTS}],
}

_WORKLOADS: Fields = {"namespaces": _SELECTOR, "pods": _fields("namespaceSelector podSelector", _SELECTOR)}
_DESTINATION: Schema = {
    "destinationPort": {"number": FieldType.INTEGER, "range": _fields("start end", RequiredField(FieldType.INTEGER))}
}
_PROTOCOLS: Schema = [{**_fields("tcp udp sctp", _DESTINATION), "destinationNamedPort": FieldType.STRING}]
_ADMIN_PORTS: Schema = [
    {
        "portNumber": {"protocol": FieldType.STRING, "port": RequiredField(FieldType.INTEGER)},
        "portRange": {"protocol": FieldType.STRING, **_fields("start end", RequiredField(FieldType.INTEGER))},
        "namedPort": FieldType.STRING,
    }
]
_ADMIN_WORKLOADS: Fields = {**_WORKLOADS, "pods": _fields("namespaceSelector podSelector", RequiredField(_SELECTOR))}


def _tiered_policy(workloads: Fields, ports: Fields, destinations: str, **required: Schema) -> Fields:
    rule: Fields = {"name": FieldType.STRING, "action": RequiredField(FieldType.STRING), **ports}
    egress_peer: Fields = {**workloads, "nodes": _SELECTOR, **_fields(destinations, _STRING_LIST)}
    spec: Fields = {
        **{name: RequiredField(schema) for name, schema in required.items()},
        "subject": RequiredField(workloads),
        "ingress": [{**rule, "from": RequiredField([workloads])}],
        "egress": [{**rule, "to": RequiredField([egress_peer])}],
    }
    return {"spec": RequiredField(spec)}


_CIDR_SET: Schema = [{**_strings("cidr cidrGroupRef"), "except": _STRING_LIST, "cidrGroupSelector": _SELECTOR}]
_CILIUM_RULE: Fields = {
    "toPorts": [
        {
            "ports": [{**_strings("port protocol"), "endPort": FieldType.INTEGER}],
            "rules": _fields("http dns kafka l7proto l7", FieldType.ANY),
            **_fields("terminatingTLS originatingTLS listener", FieldType.ANY),
            "serverNames": _STRING_LIST,
        }
    ],
    "icmps": [{"fields": [{"type": RequiredField(FieldType.INT_OR_STRING), "family": FieldType.STRING}]}],
    "authentication": _strings("mode"),
}


def _cilium_peers(prefix: str) -> dict[str, Schema | RequiredField]:
    return {
        **_fields(f"{prefix}Endpoints {prefix}Requires {prefix}Nodes", [_SELECTOR]),
        f"{prefix}CIDRSet": _CIDR_SET,
        **_fields(f"{prefix}CIDR {prefix}Entities", _STRING_LIST),
        f"{prefix}Groups": [FieldType.ANY],
    }


_CILIUM_INGRESS: Fields = {**_CILIUM_RULE, **_cilium_peers("from")}
_CILIUM_EGRESS: Fields = {
    **_CILIUM_RULE,
    **_cilium_peers("to"),
    "toServices": [
        {
            "k8sService": _strings("serviceName namespace"),
            "k8sServiceSelector": {"selector": _SELECTOR, "namespace": FieldType.STRING},
        }
    ],
    "toFQDNs": [_strings("matchName matchPattern")],
}
_CILIUM_POLICY: Fields = {
    "description": FieldType.STRING,
    **_fields("labels log", FieldType.ANY),
    **_fields("endpointSelector nodeSelector", _SELECTOR),
    "enableDefaultDeny": _fields("ingress egress", FieldType.BOOLEAN),
    **_fields("ingress ingressDeny", [_CILIUM_INGRESS]),
    **_fields("egress egressDeny", [_CILIUM_EGRESS]),
}

_CALICO_KINDS: Mapping[str, Fields] = {
    "GlobalNetworkPolicy": _GLOBAL_POLICY,
    "NetworkPolicy": _NETWORK_POLICY,
    "StagedGlobalNetworkPolicy": {**_GLOBAL_POLICY, **_STAGED},
    "StagedNetworkPolicy": {**_NETWORK_POLICY, **_STAGED},
    "Tier": {"order": FieldType.FLOAT, "defaultAction": FieldType.STRING},
    "GlobalNetworkSet": _fields("nets allowedEgressDomains", _STRING_LIST),
    "NetworkSet": _fields("nets allowedEgressDomains", _STRING_LIST),
    "HostEndpoint": {
        **_strings("node interfaceName"),
        **_fields("expectedIPs profiles", _STRING_LIST),
        "ports": [
            {
                "name": RequiredField(FieldType.STRING),
                "protocol": RequiredField(FieldType.INT_OR_STRING),
                "port": RequiredField(FieldType.INTEGER),
            }
        ],
    },
}
KINDS: Mapping[tuple[str, str], Fields] = {
    **{
        (version, kind): {"spec": spec}
        for version in (f"{CALICO_GROUPS[0]}/v3", f"{CALICO_GROUPS[1]}/v1")
        for kind, spec in _CALICO_KINDS.items()
    },
    (f"{KUBERNETES_GROUP}/v1", "NetworkPolicy"): {"spec": _KUBERNETES_POLICY},
    (f"{CLUSTER_POLICY_GROUP}/v1alpha2", "ClusterNetworkPolicy"): _tiered_policy(
        _WORKLOADS, {"protocols": _PROTOCOLS}, "networks domainNames", tier=FieldType.STRING, priority=FieldType.INTEGER
    ),
    (f"{CLUSTER_POLICY_GROUP}/v1alpha1", "AdminNetworkPolicy"): _tiered_policy(
        _ADMIN_WORKLOADS, {"ports": _ADMIN_PORTS}, "networks domainNames", priority=FieldType.INTEGER
    ),
    (f"{CLUSTER_POLICY_GROUP}/v1alpha1", "BaselineAdminNetworkPolicy"): _tiered_policy(
        _ADMIN_WORKLOADS, {"ports": _ADMIN_PORTS}, "networks"
    ),
    **{
        (f"{CILIUM_GROUP}/v2", kind): {"spec": _CILIUM_POLICY, "specs": [_CILIUM_POLICY]}
        for kind in ("CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy")
    },
    **{
        (f"{CILIUM_GROUP}/{version}", "CiliumCIDRGroup"): {"spec": {"externalCIDRs": _STRING_LIST}}
        for version in ("v2", "v2alpha1")
    },
}
"""Kind-specific top-level fields by (apiVersion, kind)."""

_COMMON_FIELDS: Fields = {
    **_strings("apiVersion kind"),
    "metadata": {
        **_strings("name generateName namespace selfLink uid resourceVersion"),
        **_fields("labels annotations", FieldType.STRING_MAP),
        **_fields("creationTimestamp deletionTimestamp ownerReferences managedFields", FieldType.ANY),
        **_fields("generation deletionGracePeriodSeconds", FieldType.INTEGER),
        "finalizers": _STRING_LIST,
    },
    "status": FieldType.ANY,
}
_PYTHON_TYPES: Mapping[FieldType, type | tuple[type, ...]] = {
    FieldType.STRING: str,
    FieldType.INTEGER: int,
    FieldType.FLOAT: (int, float),
    FieldType.INT_OR_STRING: (int, str),
    FieldType.STRING_MAP: Mapping,
    FieldType.ANY: object,
}


def validate_fields(document: Mapping[str, Any]) -> Iterator[FieldIssue]:
    """Yield an issue for each unknown, missing or wrongly typed field.

    Raises:
        KeyError: the apiVersion and kind are not in `KINDS`.
    """
    kind = document["kind"]
    yield from _check_object(document, {**_COMMON_FIELDS, **KINDS[document["apiVersion"], kind]}, (), kind)


def _check_object(value: Mapping[Any, Any], fields: Fields, path: FieldPath, kind: str) -> Iterator[FieldIssue]:
    for key, child in value.items():
        schema, child_path = fields.get(key), (*path, str(key))
        if schema is None:
            closest = next(iter(get_close_matches(str(key), fields, 1, cutoff=0.6)), "")
            remedy = f"use {closest!r}" if closest else "put labels under matchLabels" if fields is _SELECTOR else ""
            yield FieldIssue(
                child_path, f"{kind} has no field {format_field_path(child_path)}", remedy, "unknown-field"
            )
        elif child is not None:
            yield from _check_value(
                child, schema.schema if isinstance(schema, RequiredField) else schema, child_path, kind
            )
    for key, schema in fields.items():
        if isinstance(schema, RequiredField) and value.get(key) is None:
            yield FieldIssue(path, f"required field {format_field_path((*path, key))} is missing")


def _check_value(value: Any, schema: Schema, path: FieldPath, kind: str) -> Iterator[FieldIssue]:
    if isinstance(schema, Mapping) and isinstance(value, Mapping):
        yield from _check_object(value, schema, path, kind)
    elif isinstance(schema, list) and isinstance(value, list):
        for index, entry in enumerate(value):
            yield from _check_value(entry, schema[0], (*path, index), kind)
    elif not isinstance(schema, FieldType) or not _has_type(value, schema):
        yield FieldIssue(
            path,
            f"{format_field_path(path)} must be {_describe_type(schema)}, got {_describe_value(value)}",
            _remedy(value, schema),
        )
    elif schema is FieldType.STRING_MAP:
        for key, child in value.items():
            yield from _check_value(child, FieldType.STRING, (*path, str(key)), kind)


def _has_type(value: Any, schema: FieldType) -> bool:
    if schema is FieldType.BOOLEAN or (isinstance(value, bool) and schema is not FieldType.ANY):
        return isinstance(value, bool) and schema is FieldType.BOOLEAN
    return isinstance(value, _PYTHON_TYPES[schema])


def _describe_type(schema: Schema) -> str:
    return schema.value if isinstance(schema, FieldType) else "a list" if isinstance(schema, list) else "an object"


def _describe_value(value: Any) -> str:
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


def _remedy(value: Any, schema: Schema) -> str:
    if isinstance(schema, list):
        return "start the item with `- `" if isinstance(value, Mapping) else f"write [{value}]" if value != "" else ""
    if schema is FieldType.STRING and value is not None and not isinstance(value, list | Mapping):
        return "quote the value"
    if schema in (FieldType.INTEGER, FieldType.FLOAT) and isinstance(value, str) and value.isdecimal():
        return "remove the quotes"
    return ""
