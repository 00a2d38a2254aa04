"""Build a Cilium lab's policy CRD schemas, and its initial policy, which limits database pods to DNS and the plan.

Peer selectors name their namespaces and clusters, because Cilium 1.19 and later defaults to the local cluster.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.cilium.policy.parser import ENTITIES
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.plan import DATABASE, Plan, PolicyPlan

NAME = "crdb-geography-isolation"
PROBE_NAMESPACE = "meshproof"
"""The default namespace of the probe pods that carry the roles' labels."""

NAMESPACE_KEY = "k8s:io.kubernetes.pod.namespace"
CLUSTER_KEY = "io.cilium.k8s.policy.cluster"
_DNS_PORTS = [{"port": "53", "protocol": protocol} for protocol in ("UDP", "TCP")]

_Schema = dict[str, Any]

_STRING: _Schema = {"type": "string"}
_BOOLEAN: _Schema = {"type": "boolean"}
_CIDR = r"^[0-9a-fA-F.:]+(/[0-9]{1,3})?$"
_PORT = r"^([0-9]{1,5}|[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?)$"
_MAX_PORTS, _MAX_ICMP_FIELDS = 40, 40
_MAX_PORT_NUMBER = 65535


def isolation_policy(topology: LabTopology, region: LabRegion) -> KubeObject | None:
    """Return the policy that isolates a region's database pods, or None if the plan has no policy section."""
    plan = topology.plan
    if plan.policy is None:
        return None
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumClusterwideNetworkPolicy",
        "metadata": {"name": NAME},
        "spec": {
            "description": f"database pods of {region.name}: what the plan lists, and nothing else",
            "endpointSelector": {"matchLabels": plan.policy.labels(DATABASE, region.name)},
            "ingress": list(_section(plan, plan.policy, region, "from")),
            "egress": [
                {"toEndpoints": [_dns(region)], "toPorts": [{"ports": _DNS_PORTS}]},
                *_section(plan, plan.policy, region, "to"),
            ],
        },
    }


def default_deny(region: LabRegion, exempt: Sequence[str]) -> KubeObject:
    """Return a policy that denies all pod traffic except egress to cluster DNS, outside the `exempt` namespaces."""
    not_exempt = {"key": NAMESPACE_KEY, "operator": "NotIn", "values": list(exempt)}
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumClusterwideNetworkPolicy",
        "metadata": {"name": "default-deny"},
        "spec": {
            "endpointSelector": {"matchExpressions": [{"key": NAMESPACE_KEY, "operator": "Exists"}, not_exempt]},
            "ingress": [{}],
            "egress": [{"toEndpoints": [_dns(region)], "toPorts": [{"ports": _DNS_PORTS}]}],
        },
    }


def _section(plan: Plan, policy: PolicyPlan, region: LabRegion, side: str) -> Iterable[dict[str, Any]]:
    """Yield a Cilium rule for each flow of the database pods that the plan allows.

    `side` is "from" for the ingress rules, and "to" for the egress rules.
    """
    for flow in policy.allow:
        ends = {"from": (flow.target, flow.source), "to": (flow.source, flow.target)}
        local, peer = ends[side]
        if local == DATABASE:
            regions = [region.name] if flow.same_region else [planned.name for planned in plan.regions]
            ports = [{"port": str(port), "protocol": "TCP"} for port in flow.ports]
            yield {f"{side}Endpoints": [_peer(plan, policy, peer, regions)], "toPorts": [{"ports": ports}]}


def _peer(plan: Plan, policy: PolicyPlan, role: str, regions: list[str]) -> dict[str, Any]:
    """Build a Cilium endpoint selector for the pods in `regions` that have a policy role, such as the database."""
    database = database_of(plan)
    label = policy.role(role)
    conditions = {
        **({policy.region_label: regions} if role == DATABASE and policy.region_label else {}),
        NAMESPACE_KEY: [*map(database.namespace, regions), policy.namespace or PROBE_NAMESPACE],
        CLUSTER_KEY: [str(plan.region(name).cluster_name) for name in regions],
    }
    return _selector({label.key: label.value}, conditions)


def _dns(region: LabRegion) -> dict[str, Any]:
    labels = {"k8s-app": "kube-dns", NAMESPACE_KEY: "kube-system", CLUSTER_KEY: str(region.plan.cluster_name)}
    return {"matchLabels": labels}


def _selector(labels: Mapping[str, str], conditions: Mapping[str, list[str]]) -> dict[str, Any]:
    expressions = [{"key": key, "operator": "In", "values": values} for key, values in conditions.items()]
    return {"matchLabels": dict(labels), "matchExpressions": expressions}


def _object(**properties: _Schema) -> _Schema:
    return {"type": "object", "properties": properties}


def _requiring(schema: _Schema, *properties: str) -> _Schema:
    return schema | {"required": list(properties)}


def _list(items: _Schema, **bounds: int) -> _Schema:
    return {"type": "array", "items": items, **bounds}


def _opaque() -> _Schema:
    """Return the schema of an object that accepts any field, for L7 rules and other fields that the lab ignores."""
    return {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


def _selector_schema() -> _Schema:
    operator = {"type": "string", "enum": ["In", "NotIn", "Exists", "DoesNotExist"]}
    expression = _requiring(_object(key=_STRING, operator=operator, values=_list(_STRING)), "key", "operator")
    labels = {"type": "object", "additionalProperties": _STRING}
    return _object(matchLabels=labels, matchExpressions=_list(expression))


def _cidr_rule() -> _Schema:
    cidr = {"type": "string", "pattern": _CIDR}
    return _object(cidr=cidr, cidrGroupRef=_STRING, cidrGroupSelector=_selector_schema(), **{"except": _list(cidr)})


def _ports_schema(*, deny: bool) -> _Schema:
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


def _rule_schema(prefix: str, *, deny: bool) -> _Schema:
    peers: dict[str, _Schema] = {
        "Endpoints": _list(_selector_schema()),
        "Requires": _list(_selector_schema()),
        "Entities": _list({"type": "string", "enum": sorted(ENTITIES)}),
        "CIDR": _list({"type": "string", "pattern": _CIDR}),
        "CIDRSet": _list(_cidr_rule()),
        "Nodes": _list(_selector_schema()),
        "Groups": _list(_opaque()),
    }
    if prefix == "to":
        peers["Services"] = _list(_opaque())
        if not deny:
            peers["FQDNs"] = _list(_object(matchName=_STRING, matchPattern=_STRING))
    authentication = {} if deny else {"authentication": _requiring(_object(mode=_STRING), "mode")}
    peer_fields = {f"{prefix}{kind}": schema for kind, schema in peers.items()}
    return _object(**peer_fields, toPorts=_ports_schema(deny=deny), icmps=_icmps(), **authentication)


def _spec_schema(*, clusterwide: bool) -> _Schema:
    label = _requiring(_object(key=_STRING, source=_STRING, value=_STRING), "key")
    node_selector = {"nodeSelector": _selector_schema()} if clusterwide else {}
    schema = _object(
        endpointSelector=_selector_schema(),
        **node_selector,
        ingress=_list(_rule_schema("from", deny=False)),
        ingressDeny=_list(_rule_schema("from", deny=True)),
        egress=_list(_rule_schema("to", deny=False)),
        egressDeny=_list(_rule_schema("to", deny=True)),
        enableDefaultDeny=_object(ingress=_BOOLEAN, egress=_BOOLEAN),
        description=_STRING,
        labels=_list(label),
        log=_object(value=_STRING),
    )
    subjects = ("endpointSelector", "nodeSelector") if clusterwide else ("endpointSelector",)
    return schema | {"oneOf": [{"required": [subject]} for subject in subjects]}


def policy_schema(*, clusterwide: bool) -> _Schema:
    """Return the schema of CiliumClusterwideNetworkPolicy or CiliumNetworkPolicy."""
    spec = _spec_schema(clusterwide=clusterwide)
    return _object(spec=spec, specs=_list(spec), status=_opaque())
