"""Convert AdminNetworkPolicy and BaselineAdminNetworkPolicy (v1alpha1) to their successor, ClusterNetworkPolicy."""

from collections.abc import Mapping
from typing import Any

from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.model import Direction, Policy, PolicyKind

ADMIN, BASELINE = "Admin", "Baseline"
MAX_PRIORITY = 1000


def to_cluster_spec(policy: Policy) -> Mapping[str, Any]:
    """Return the v1alpha2 `spec` of a policy of the `TIERED_KINDS`. Raises KeyError or ValueError if it is invalid."""
    spec = policy.specs[0]
    if policy.kind is PolicyKind.CLUSTER_NETWORK_POLICY:
        return spec
    rules = {each.value: list(map(_convert_rule, spec.get(each.value) or ())) for each in Direction}
    if policy.kind is PolicyKind.ADMIN_NETWORK_POLICY:
        return {**spec, **rules, "tier": ADMIN}
    return {**spec, **rules, "tier": BASELINE, "priority": MAX_PRIORITY}


def precedence(spec: Mapping[str, Any]) -> tuple[str, int]:
    """Return the (tier, priority) of a v1alpha2 `spec`. Raises KeyError or ValueError if either is invalid."""
    if spec["tier"] not in (ADMIN, BASELINE):
        raise ValueError(f"unknown tier {spec['tier']!r}")
    return spec["tier"], int(spec["priority"])


def _convert_rule(rule: Mapping[str, Any]) -> Mapping[str, Any]:
    action = "Accept" if rule["action"] == "Allow" else rule["action"]
    return {**rule, "action": action, "protocols": list(map(_convert_port, rule.get("ports") or ()))}


def _convert_port(port: Mapping[str, Any]) -> Mapping[str, Any]:
    if name := port.get("namedPort"):
        return {"destinationNamedPort": name}
    fields = port.get("portRange") or port["portNumber"]
    protocol = fields.get("protocol") or "TCP"
    if protocol not in PORT_PROTOCOLS:
        raise ValueError(f"unknown protocol {protocol!r}")
    destination = {"range": fields} if port.get("portRange") else {"number": fields["port"]}
    return {protocol.lower(): {"destinationPort": destination}}
