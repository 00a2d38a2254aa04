"""Build a Calico lab's policy CRD schemas, and its initial policy, which limits database pods to DNS and the plan.

The schemas have the fields of Calico's resource reference.
As the reference environment intends, each cluster has a policy for its own region that allows peers in all regions.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.calico.policy import addon
from meshproof.lab.calico.policy.objects import DEFAULT_TIER, builtin_tiers
from meshproof.lab.calico.resources import cluster_object
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import DCS_ROLE, LabRegion, LabTopology
from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan
from meshproof.provision.lab_options import PolicyPeers

NAME = "crdb-geography-isolation"
_ORDER = 100
_DEFAULT_DENY_ORDER = 5000

Schema = Mapping[str, Any]

_STRING: Schema = {"type": "string"}
_SELECTOR: Schema = {"type": "string", "maxLength": 1024}
_BOOLEAN: Schema = {"type": "boolean"}
_NUMBER: Schema = {"type": "number"}
_INT_OR_STRING: Schema = {"anyOf": [{"type": "integer"}, {"type": "string"}], "x-kubernetes-int-or-string": True}
_STRINGS: Schema = {"type": "array", "items": _STRING}
_PORTS: Schema = {"type": "array", "items": _INT_OR_STRING, "maxItems": 50}
_ANNOTATIONS: Schema = {"type": "object", "additionalProperties": _STRING}


def objects(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return the default Tier and the network policy for the region's database pods.

    If the lab selects remote pods by network sets, the policy and the sets are those of meshproof's policy add-on.
    """
    if topology.policy_peers is PolicyPeers.NETWORK_SETS:
        return [_default_tier(), *addon.objects(topology.plan, region.plan)]
    return [_default_tier(), isolation_policy(topology, region)]


def isolation_policy(topology: LabTopology, region: LabRegion) -> KubeObject:
    """Return the GlobalNetworkPolicy that limits a region's database pods to DNS and the plan's allowed flows."""
    plan = topology.plan.policy or PolicyPlan()
    regions = ", ".join(f'"{peer.name}"' for peer in topology.regions)
    members = f"{plan.region_label} in {{{regions}}} && {_role_selector(plan, DATABASE)}"
    ports = {(flow.source, flow.target): list(flow.ports) for flow in plan.allow}
    namespace = database_of(topology.plan).namespace(region.name)
    # With federation, labels and namespace names match pods of every cluster: only the CIDR keeps a rule local.
    local_dcs = {
        "selector": _role_selector(plan, DCS_ROLE),
        "namespaceSelector": f'projectcalico.org/name == "{namespace}"',
        "nets": [str(region.plan.pod_cidr)],
    }
    spec = {
        "order": _ORDER,
        "selector": f'{_role_selector(plan, DATABASE)} && {plan.region_label} == "{region.name}"',
        "types": ["Ingress", "Egress"],
        "ingress": [
            _allow("TCP", {"selector": members}, {"ports": ports[DATABASE, DATABASE]}),
            _allow("TCP", {"selector": _role_selector(plan, CLIENT)}, {"ports": ports[CLIENT, DATABASE]}),
        ],
        "egress": [
            *_allow_dns(region),
            _allow("TCP", {}, {"selector": members, "ports": ports[DATABASE, DATABASE]}),
            _allow("TCP", {}, local_dcs | {"ports": ports[DATABASE, DCS_ROLE]}),
        ],
    }
    return cluster_object("GlobalNetworkPolicy", NAME, spec)


def default_deny(region: LabRegion, exempt: Sequence[str]) -> KubeObject:
    """Return a policy that denies all pod traffic except egress to cluster DNS, outside the `exempt` namespaces."""
    names = ", ".join(f'"{name}"' for name in exempt)
    spec = {
        "order": _DEFAULT_DENY_ORDER,
        "namespaceSelector": f"has(projectcalico.org/name) && projectcalico.org/name not in {{{names}}}",
        "types": ["Ingress", "Egress"],
        "egress": _allow_dns(region),
    }
    return cluster_object("GlobalNetworkPolicy", "default-deny", spec)


def _allow_dns(region: LabRegion) -> list[dict[str, Any]]:
    local_dns = {
        "selector": 'k8s-app == "kube-dns"',
        "namespaceSelector": 'projectcalico.org/name == "kube-system"',
        "nets": [str(region.plan.pod_cidr)],
        "ports": [53],
    }
    return [_allow("UDP", {}, local_dns), _allow("TCP", {}, local_dns)]


def _role_selector(plan: PolicyPlan, name: str) -> str:
    role = plan.role(name)
    return f'{role.key} == "{role.value}"'


def _allow(protocol: str, source: dict[str, Any], destination: dict[str, Any]) -> dict[str, Any]:
    entities = {"source": source, "destination": destination}
    return {"action": "Allow", "protocol": protocol, **{name: entity for name, entity in entities.items() if entity}}


def _default_tier() -> KubeObject:
    return cluster_object("Tier", DEFAULT_TIER, {"order": builtin_tiers()[DEFAULT_TIER].order})


def _object(properties: Mapping[str, Schema], *required: str) -> Schema:
    return {"type": "object", "properties": dict(properties), **({"required": list(required)} if required else {})}


def _enumeration(*values: str) -> Schema:
    return {"type": "string", "enum": list(values)}


_ICMP = _object({"code": {"type": "integer"}, "type": {"type": "integer"}})
_PATH = _object({"exact": _STRING, "prefix": _STRING})
_ENTITY_RULE = _object(
    {
        "namespaceSelector": _SELECTOR,
        "nets": _STRINGS,
        "notNets": _STRINGS,
        "notPorts": _PORTS,
        "notSelector": _SELECTOR,
        "ports": _PORTS,
        "selector": _SELECTOR,
        "serviceAccounts": _object({"names": _STRINGS, "selector": _SELECTOR}),
        "services": _object({"name": _STRING, "namespace": _STRING}),
    }
)
_RULE = _object(
    {
        "action": _enumeration("Allow", "Deny", "Log", "Pass"),
        "destination": _ENTITY_RULE,
        "http": _object({"methods": _STRINGS, "paths": {"type": "array", "items": _PATH}}),
        "icmp": _ICMP,
        "ipVersion": {"type": "integer", "enum": [4, 6]},
        "metadata": _object({"annotations": _ANNOTATIONS}),
        "notICMP": _ICMP,
        "notProtocol": _INT_OR_STRING,
        "protocol": _INT_OR_STRING,
        "source": _ENTITY_RULE,
    },
    "action",
)
_RULES: Schema = {"type": "array", "items": _RULE, "maxItems": 1024}
_POLICY: Mapping[str, Schema] = {
    "egress": _RULES,
    "ingress": _RULES,
    "order": _NUMBER,
    "performanceHints": _STRINGS,
    "selector": _SELECTOR,
    "serviceAccountSelector": _SELECTOR,
    "tier": _STRING,
    "types": {"type": "array", "items": _enumeration("Ingress", "Egress"), "maxItems": 2},
}
_HOST_ENDPOINT_FIELDS: Mapping[str, Schema] = {"applyOnForward": _BOOLEAN, "doNotTrack": _BOOLEAN, "preDNAT": _BOOLEAN}
_SET = _object({"nets": _STRINGS})

_SPECS: Mapping[str, Schema] = {
    "GlobalNetworkPolicy": _object({**_POLICY, **_HOST_ENDPOINT_FIELDS, "namespaceSelector": _SELECTOR}),
    "GlobalNetworkSet": _SET,
    "NetworkPolicy": _object(_POLICY),
    "NetworkSet": _SET,
    "Tier": _object({"defaultAction": _enumeration("Deny", "Pass"), "order": _NUMBER}),
}


def schema_of(kind: str) -> Schema | None:
    """Return the schema of a policy, network set or tier kind, or None for any other kind."""
    spec = _SPECS.get(kind)
    return None if spec is None else _object({"apiVersion": _STRING, "kind": _STRING, "spec": spec})
