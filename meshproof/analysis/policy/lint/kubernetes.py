"""Check manifests of NetworkPolicy and of the tiered Kubernetes kinds for API validation errors."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from meshproof.analysis.policy.kubernetes import ADMIN, BASELINE, MAX_PRIORITY, KubernetesEngine
from meshproof.analysis.policy.lint.validators import (
    check_cidr,
    check_enum,
    check_ip_block,
    check_label_selector,
    check_policy_types,
    check_port,
)
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Engine,
    FieldIssue,
    FieldPath,
    Policy,
    PolicyKind,
    PolicySnapshot,
)
from meshproof.analysis.policy.settings import NOT_IN_CILIUM, unsupported_by_calico

_PROTOCOLS = ("TCP", "UDP", "SCTP")
_PORT_NAME = re.compile(r"(?=.{1,15}$)(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")  # RFC 6335, 5.1
_PEERS = {"ingress": "from", "egress": "to"}

_KINDS = {
    "AdminNetworkPolicy": (("Allow", "Deny", "Pass"), 100),
    "BaselineAdminNetworkPolicy": (("Allow", "Deny"), 100),
    "ClusterNetworkPolicy": (("Accept", "Deny", "Pass"), 25),
}
"""The actions of each kind, and its limit on rules, peers and ports."""
_ADDRESS_PEERS = {"networks", "nodes", "domainNames"}
_NAMED_PORTS = {"namedPort", "destinationNamedPort"}


def check_policy(spec: Mapping[str, Any]) -> Iterator[FieldIssue]:
    """Validate the `spec` of a NetworkPolicy."""
    yield from check_label_selector(("spec", "podSelector"), spec.get("podSelector") or {})
    yield from check_policy_types(spec, "policyTypes")
    for direction, peers in _PEERS.items():
        for rule_index, rule in enumerate(spec.get(direction) or ()):
            path = ("spec", direction, rule_index)
            for index, peer in enumerate((rule or {}).get(peers) or ()):
                yield from _check_peer((*path, peers, index), peer or {})
            for index, port in enumerate((rule or {}).get("ports") or ()):
                yield from _check_port((*path, "ports", index), port or {})


def _check_peer(path: FieldPath, peer: Mapping[str, Any]) -> Iterator[FieldIssue]:
    selectors = [key for key in ("podSelector", "namespaceSelector") if peer.get(key) is not None]
    for key in selectors:
        yield from check_label_selector((*path, key), peer[key])
    if (ip_block := peer.get("ipBlock")) is not None:
        if selectors:
            yield FieldIssue(path, "ipBlock cannot be combined with a selector", "use separate peers, which are ORed")
        yield from check_ip_block((*path, "ipBlock"), ip_block.get("cidr"), ip_block.get("except") or ())
    elif not selectors:
        yield FieldIssue(path, "a peer requires podSelector, namespaceSelector or ipBlock", "{} selects everything")


def _check_port(path: FieldPath, port: Mapping[str, Any]) -> Iterator[FieldIssue]:
    if port.get("protocol") is not None:
        yield from check_enum((*path, "protocol"), port["protocol"], _PROTOCOLS)
    if isinstance(name := port.get("port"), str) and not _PORT_NAME.fullmatch(name):
        message = f"invalid port name {name!r}: expected up to 15 characters from a-z 0-9 -, with at least one letter"
        yield FieldIssue((*path, "port"), message, "remove the quotes" if name.isdecimal() else "")
    elif port.get("port") is not None:
        yield from check_port((*path, "port"), port["port"])
    if (end := port.get("endPort")) is not None:
        if not str(port.get("port", "")).isdecimal():
            yield FieldIssue((*path, "endPort"), "endPort requires a numeric port")
        elif int(str(end)) < int(str(port["port"])):
            yield FieldIssue((*path, "endPort"), f"endPort {end} is below port {port['port']}")


def check_tiered_policy(spec: Mapping[str, Any], kind: str, name: str) -> Iterator[FieldIssue]:
    """Validate the `spec` of a ClusterNetworkPolicy or (Baseline)AdminNetworkPolicy, after its field types passed."""
    actions, limit = _KINDS[kind]
    if kind == "BaselineAdminNetworkPolicy" and name != "default":
        yield FieldIssue(("metadata", "name"), f"a cluster has one {kind}, which must be named default")
    if kind == "ClusterNetworkPolicy":
        yield from check_enum(("spec", "tier"), spec["tier"], (ADMIN, BASELINE))
    if spec.get("priority", 0) not in range(MAX_PRIORITY + 1):
        yield FieldIssue(("spec", "priority"), f"invalid priority {spec['priority']}: expected 0 to {MAX_PRIORITY}")
    yield from _check_tiered_peer(("spec", "subject"), spec["subject"])
    ports = "protocols" if kind == "ClusterNetworkPolicy" else "ports"
    for direction, peers in (("ingress", "from"), ("egress", "to")):
        if len(rules := spec.get(direction) or ()) > limit:
            yield FieldIssue(("spec", direction), f"more than {limit} rules")
        for index, rule in enumerate(rules):
            yield from check_enum(("spec", direction, index, "action"), rule["action"], actions)
            yield from _check_tiered_rule(("spec", direction, index), rule, peers, ports, limit)


def check_enforcement(snapshot: PolicySnapshot) -> Iterator[tuple[Policy, FieldIssue]]:
    """Yield (policy, issue) for Admin and Baseline policies that may not be enforced as written.

    The issues are equal priorities, and kinds or fields that the manifests' policy engine does not implement.
    """
    policies = [policy for policy in snapshot.policies if policy.kind in TIERED_KINDS]
    for policy in policies:
        if snapshot.engine is Engine.CILIUM and policy.kind is not PolicyKind.CLUSTER_NETWORK_POLICY:
            yield policy, FieldIssue(("kind",), NOT_IN_CILIUM, "use CiliumClusterwideNetworkPolicy", "unsupported")
        for path in unsupported_by_calico(policy.specs[0]) if snapshot.engine is Engine.CALICO else ():
            message = f"Calico does not implement {path[-1]}, so the rule is not enforced as written"
            yield policy, FieldIssue(("spec", *path), message, "use CIDRs and port numbers", "unsupported")
    for first, second, _ in KubernetesEngine(snapshot).cluster_policies.ties if policies else ():
        message = f"policy {first.policy.name} has the same priority and may select the same pods"
        yield second.policy, FieldIssue(("spec", "priority"), message, "use distinct priorities", "same-priority")


def _check_tiered_rule(
    path: FieldPath, rule: Mapping[str, Any], peers: str, ports: str, limit: int
) -> Iterator[FieldIssue]:
    used: set[str] = set()
    for key, check in ((peers, _check_tiered_peer), (ports, _check_tiered_port)):
        if rule.get(key) is not None and not 1 <= len(rule[key]) <= limit:
            yield FieldIssue((*path, key), f"`{key}` must have 1 to {limit} entries")
        for index, peer in enumerate(rule.get(key) or ()):
            used.update(peer)
            yield from check((*path, key, index), peer)
    if used & _ADDRESS_PEERS and used & _NAMED_PORTS:
        yield FieldIssue(path, "a named port cannot be combined with networks, nodes or domainNames")
    if "domainNames" in used and rule["action"] in ("Deny", "Pass"):
        yield FieldIssue(path, f"a {rule['action']} rule cannot have domainNames")


def _check_one_field(path: FieldPath, item: Mapping[str, Any]) -> Iterator[FieldIssue]:
    fields = [str(key) for key, value in item.items() if value is not None]
    if len(fields) != 1:
        yield FieldIssue(path, f"exactly one field must be set, got {', '.join(fields) or 'none'}")


def _check_tiered_peer(path: FieldPath, peer: Mapping[str, Any]) -> Iterator[FieldIssue]:
    yield from _check_one_field(path, peer)
    for key in ("namespaces", "nodes"):
        yield from check_label_selector((*path, key), peer.get(key) or {})
    for key in ("namespaceSelector", "podSelector"):
        yield from check_label_selector((*path, "pods", key), (peer.get("pods") or {}).get(key) or {})
    for index, cidr in enumerate(peer.get("networks") or ()):
        yield from check_cidr((*path, "networks", index), cidr)


def _check_tiered_port(path: FieldPath, item: Mapping[str, Any]) -> Iterator[FieldIssue]:
    yield from _check_one_field(path, item)
    yield from _check_port_fields(path, item)


def _check_port_fields(path: FieldPath, fields: Mapping[str, Any]) -> Iterator[FieldIssue]:
    """Check the numbers, ranges and protocols of a port in either API version."""
    for key, value in fields.items():
        if isinstance(value, Mapping):
            yield from _check_port_fields((*path, key), value)
        elif key == "protocol" and value is not None:
            yield from check_enum((*path, key), value, ("TCP", "UDP", "SCTP"))
        elif isinstance(value, int):
            yield from check_port((*path, key), value)
    if "start" in fields and fields["end"] < fields["start"]:
        yield FieldIssue(path, f"end {fields['end']} is below start {fields['start']}")
