"""Define the OpenAPI schemas of Cilium's network policy CRDs (`cilium.io/v2`)."""

from typing import Any

from meshproof.lab.cilium.policy.parser import ENTITIES

_Schema = dict[str, Any]

_STRING: _Schema = {"type": "string"}
_BOOLEAN: _Schema = {"type": "boolean"}
_CIDR = r"^[0-9a-fA-F.:]+(/[0-9]{1,3})?$"
_PORT = r"^([0-9]{1,5}|[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?)$"
_MAX_PORTS, _MAX_ICMP_FIELDS = 40, 40
_MAX_PORT_NUMBER = 65535


def _object(**properties: _Schema) -> _Schema:
    return {"type": "object", "properties": properties}


def _requiring(schema: _Schema, *properties: str) -> _Schema:
    return schema | {"required": list(properties)}


def _list(items: _Schema, **bounds: int) -> _Schema:
    return {"type": "array", "items": items, **bounds}


def _opaque() -> _Schema:
    """Return an unvalidated object, for L7 rules and other fields that the lab ignores."""
    return {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


def _selector() -> _Schema:
    operator = {"type": "string", "enum": ["In", "NotIn", "Exists", "DoesNotExist"]}
    expression = _requiring(_object(key=_STRING, operator=operator, values=_list(_STRING)), "key", "operator")
    labels = {"type": "object", "additionalProperties": _STRING}
    return _object(matchLabels=labels, matchExpressions=_list(expression))


def _cidr_rule() -> _Schema:
    cidr = {"type": "string", "pattern": _CIDR}
    return _object(cidr=cidr, cidrGroupRef=_STRING, cidrGroupSelector=_selector(), **{"except": _list(cidr)})


def _ports(*, deny: bool) -> _Schema:
    port = _object(
        port={"type": "string", "pattern": _PORT},
        endPort={"type": "integer", "minimum": 0, "maximum": _MAX_PORT_NUMBER},
        protocol={"type": "string", "enum": ["TCP", "UDP", "SCTP", "ICMP", "ICMPv6", "ANY"]},
    )
    ports = _list(port, maxItems=_MAX_PORTS)
    if deny:
        return _list(_object(ports=ports))
    return _list(
        _object(
            ports=ports,
            rules=_opaque(),
            serverNames=_list(_STRING),
            listener=_opaque(),
            terminatingTLS=_opaque(),
            originatingTLS=_opaque(),
        )
    )


def _icmps() -> _Schema:
    family = {"type": "string", "enum": ["IPv4", "IPv6"]}
    field = _requiring(_object(family=family, type={"x-kubernetes-int-or-string": True}), "type")
    return _list(_object(fields=_list(field, maxItems=_MAX_ICMP_FIELDS)))


def _rule(prefix: str, *, deny: bool) -> _Schema:
    peers: dict[str, _Schema] = {
        "Endpoints": _list(_selector()),
        "Requires": _list(_selector()),
        "Entities": _list({"type": "string", "enum": sorted(ENTITIES)}),
        "CIDR": _list({"type": "string", "pattern": _CIDR}),
        "CIDRSet": _list(_cidr_rule()),
        "Nodes": _list(_selector()),
        "Groups": _list(_opaque()),
    }
    if prefix == "to":
        peers["Services"] = _list(_opaque())
        if not deny:
            peers["FQDNs"] = _list(_object(matchName=_STRING, matchPattern=_STRING))
    authentication = {} if deny else {"authentication": _requiring(_object(mode=_STRING), "mode")}
    peer_fields = {f"{prefix}{kind}": schema for kind, schema in peers.items()}
    return _object(**peer_fields, toPorts=_ports(deny=deny), icmps=_icmps(), **authentication)


def _spec(*, clusterwide: bool) -> _Schema:
    label = _requiring(_object(key=_STRING, source=_STRING, value=_STRING), "key")
    node_selector = {"nodeSelector": _selector()} if clusterwide else {}
    schema = _object(
        endpointSelector=_selector(),
        **node_selector,
        ingress=_list(_rule("from", deny=False)),
        ingressDeny=_list(_rule("from", deny=True)),
        egress=_list(_rule("to", deny=False)),
        egressDeny=_list(_rule("to", deny=True)),
        enableDefaultDeny=_object(ingress=_BOOLEAN, egress=_BOOLEAN),
        description=_STRING,
        labels=_list(label),
        log=_object(value=_STRING),
    )
    subjects = ("endpointSelector", "nodeSelector") if clusterwide else ("endpointSelector",)
    return schema | {"oneOf": [{"required": [subject]} for subject in subjects]}


def policy_schema(*, clusterwide: bool) -> _Schema:
    """Return the schema of CiliumClusterwideNetworkPolicy or CiliumNetworkPolicy."""
    spec = _spec(clusterwide=clusterwide)
    return _object(spec=spec, specs=_list(spec), status=_opaque())
