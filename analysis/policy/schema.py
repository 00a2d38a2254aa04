"""The fields that policy kinds have, and what may stand in them.

One that a kind lacks is a mistake: one letter too few opens a rule to everybody. And an API server takes no number for
a text: a label's value `1.10` needs quotes.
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
    """What stands in a field without fields of its own, as a reader calls it."""

    TEXT = "a text"
    NUMBER = "a whole number"
    AMOUNT = "a number"
    SWITCH = "true or false"
    NAME_OR_NUMBER = "a number or a text"
    LABELS = "an object with texts for values"
    ANYTHING = "anything"


@dataclass(frozen=True)
class Needed:
    """A field without which the API refuses the object."""

    shape: Shape


Shape: TypeAlias = "Mapping[str, Shape | Needed] | list[Shape] | Value"
"""Fields of an object, what the entries of a list are, or a value."""

Fields: TypeAlias = "Mapping[str, Shape | Needed]"

_TEXTS: Shape = [Value.TEXT]


def _texts(names: str) -> dict[str, Shape | Needed]:
    return _all(names, Value.TEXT)


def _all(names: str, shape: Shape | Needed) -> dict[str, Shape | Needed]:
    return dict.fromkeys(names.split(), shape)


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


def _cilium_peers(side: str) -> dict[str, Shape | Needed]:
    return {
        **_all(f"{side}Endpoints {side}Requires {side}Nodes", [_SELECTOR]),
        f"{side}CIDRSet": _CIDR_SET,
        **_all(f"{side}CIDR {side}Entities", _TEXTS),
        f"{side}Groups": [Value.ANYTHING],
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
"""What is in the kinds, by apiVersion and kind, besides what every object has."""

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
    """Fields that the object's kind does not have, those that it lacks, and those with something else in them.

    Raises:
        KeyError: the kind is none that is known.
    """
    kind = document["kind"]
    yield from _of_object(document, {**_EVERY_OBJECT, **KINDS[document["apiVersion"], kind]}, (), kind)


def _of_object(value: Mapping[Any, Any], fields: Fields, path: FieldPath, kind: str) -> Iterator[Complaint]:
    for key, inner in value.items():
        shape, where = fields.get(key), (*path, str(key))
        if shape is None:
            meant = next(iter(get_close_matches(str(key), fields, 1, cutoff=0.6)), "")
            remedy = f"{meant!r} was meant" if meant else "labels stand in matchLabels" if fields is _SELECTOR else ""
            yield Complaint(where, f"{kind} has no field {dotted(where)}", remedy, "unknown-field")
        elif inner is not None:
            yield from _of_value(inner, shape.shape if isinstance(shape, Needed) else shape, where, kind)
    for key, shape in fields.items():
        if isinstance(shape, Needed) and value.get(key) is None:
            yield Complaint(path, f"{dotted(path)} needs the field {key}")


def _of_value(value: Any, shape: Shape, path: FieldPath, kind: str) -> Iterator[Complaint]:
    if isinstance(shape, Mapping) and isinstance(value, Mapping):
        yield from _of_object(value, shape, path, kind)
    elif isinstance(shape, list) and isinstance(value, list):
        for number, entry in enumerate(value):
            yield from _of_value(entry, shape[0], (*path, number), kind)
    elif not isinstance(shape, Value) or not _fits(value, shape):
        yield Complaint(
            path, f"{dotted(path)} has to be {_called(shape)}, and is {_told(value)}", _remedy(value, shape)
        )
    elif shape is Value.LABELS:
        for key, inner in value.items():
            yield from _of_value(inner, Value.TEXT, (*path, str(key)), kind)


def _fits(value: Any, shape: Value) -> bool:
    if shape is Value.SWITCH or (isinstance(value, bool) and shape is not Value.ANYTHING):
        return isinstance(value, bool) and shape is Value.SWITCH
    return isinstance(value, _OF_VALUES[shape])


def _called(shape: Shape) -> str:
    return shape.value if isinstance(shape, Value) else "a list" if isinstance(shape, list) else "an object"


def _told(value: Any) -> str:
    """A value in the words of a reader."""
    match value:
        case None:
            return "empty"
        case bool():
            return str(value).lower()
        case str():
            return f"the text {value!r}"
        case int() | float():
            return f"the number {value}"
    return "a list" if isinstance(value, list) else "an object" if isinstance(value, Mapping) else f"the date {value}"


def _remedy(value: Any, shape: Shape) -> str:
    if isinstance(shape, list):
        return "begin it with `- `" if isinstance(value, Mapping) else f"write [{value}]" if value != "" else ""
    if shape is Value.TEXT and value is not None and not isinstance(value, list | Mapping):
        return "put it in quotes"
    if shape in (Value.NUMBER, Value.AMOUNT) and isinstance(value, str) and value.isdecimal():
        return "leave the quotes out"
    return ""
