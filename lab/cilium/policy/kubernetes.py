"""Parse Kubernetes NetworkPolicy objects with Cilium's semantics."""

from collections.abc import Mapping
from ipaddress import IPv4Network
from typing import Any

from meshproof.lab.cilium.policy.model import (
    AgentRule,
    CidrPeer,
    InvalidPolicyError,
    PolicySemantics,
    PolicySpec,
    PortProtocol,
    RuleDirection,
    RulePeer,
)
from meshproof.lab.cilium.policy.parser import with_default_cluster
from meshproof.lab.cilium.policy.selectors import (
    K8S,
    NAMESPACE_KEY,
    NAMESPACE_LABELS,
    EndpointSelector,
    EndpointSelectorError,
    exists,
    has_value,
    read_selector,
)

_PEER_FIELDS = {RuleDirection.INGRESS: "from", RuleDirection.EGRESS: "to"}


def read_network_policy(obj: Mapping[str, Any], semantics: PolicySemantics) -> PolicySpec:
    """Parse a NetworkPolicy. Raises InvalidPolicyError."""
    meta, spec = obj["metadata"], obj.get("spec") or {}
    name, namespace = f"knp/{meta['namespace']}/{meta['name']}", str(meta["namespace"])
    types = spec.get("policyTypes") or ["Ingress", *(["Egress"] if spec.get("egress") else [])]
    try:
        subject = _pod_selector(spec.get("podSelector") or {}).with_requirements(has_value(NAMESPACE_KEY, namespace))
        directions = [direction for direction in RuleDirection if direction.value.title() in types]
        rules = [
            AgentRule(
                direction,
                deny=False,
                peers=_peers(entry.get(_PEER_FIELDS[direction]), namespace, semantics),
                ports=tuple(map(_port, entry["ports"])) if entry.get("ports") else None,
                icmp_types=None,
                name=f"{name}/{direction.value}/{index}",
            )
            for direction in directions
            for index, entry in enumerate(spec.get(direction.value) or ())
        ]
    except (EndpointSelectorError, TypeError, AttributeError, KeyError, ValueError) as error:
        raise InvalidPolicyError(f"{name} is invalid: {error}") from error
    return PolicySpec(name, subject, tuple(rules), frozenset(directions))


def _peers(entries: Any, namespace: str, semantics: PolicySemantics) -> tuple[RulePeer, ...] | None:
    """Parse a peer list. A missing or empty list matches all peers, and yields None."""
    return tuple(_peer(entry, namespace, semantics) for entry in entries) if entries else None


def _peer(entry: Mapping[str, Any], namespace: str, semantics: PolicySemantics) -> RulePeer:
    if block := entry.get("ipBlock"):
        return CidrPeer(IPv4Network(block["cidr"]), tuple(map(IPv4Network, block.get("except") or ())))
    if entry.get("podSelector") is None and entry.get("namespaceSelector") is None:
        raise InvalidPolicyError(f"peer {entry!r} has no ipBlock, podSelector or namespaceSelector")
    pods = _pod_selector(entry.get("podSelector") or {})
    if entry.get("namespaceSelector") is None:
        pods = pods.with_requirements(has_value(NAMESPACE_KEY, namespace))
    else:
        namespaces = read_selector(entry["namespaceSelector"], lambda key: (K8S, NAMESPACE_LABELS + key))
        pods = pods.with_requirements(*(namespaces.requirements or (exists(NAMESPACE_KEY),)))
    return with_default_cluster(pods, semantics)


def _pod_selector(selector: Mapping[str, Any]) -> EndpointSelector:
    return read_selector(selector, lambda key: (K8S, key))


def _port(entry: Mapping[str, Any]) -> PortProtocol:
    protocol, port = str(entry.get("protocol") or "TCP").lower(), entry.get("port")
    if port is None:
        return PortProtocol(protocol)
    if isinstance(port, str) and not port.isdigit():
        return PortProtocol(protocol, name=port)
    return PortProtocol(protocol, int(port), int(entry.get("endPort") or port))
