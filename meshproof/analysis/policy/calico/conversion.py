"""Convert the Kubernetes policy kinds to Calico policies.

NetworkPolicy gets order 1000 in the `default` tier, whose default action provides isolation. The other kinds go
to the `CALICO_TIERS`. A rule expands to one Calico rule per peer and protocol, all with the same name.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import product
from typing import Any

from meshproof.analysis.policy.calico.rules import (
    DEFAULT_TIER,
    CalicoPolicy,
    CalicoRule,
    parse_calico_rule,
    policy_selector,
)
from meshproof.analysis.policy.kubernetes import precedence, to_cluster_spec
from meshproof.analysis.policy.model import Direction, Policy
from meshproof.analysis.policy.selectors.endpoint_labels import KUBERNETES, ORCHESTRATOR
from meshproof.analysis.policy.selectors.syntax import All, Equal, Has, In, Not, NotIn, Selector, conjoin
from meshproof.analysis.policy.settings import CALICO_TIERS

NETWORK_POLICY_ORDER = 1000.0
_ACTIONS = {"Accept": "Allow", "Deny": "Deny", "Pass": "Pass"}
_KNOWN_PEERS = {"namespaces", "pods", "networks"}
_PEER_FIELDS = {Direction.INGRESS: "from", Direction.EGRESS: "to"}
_ENTITY_FIELDS = {Direction.INGRESS: "source", Direction.EGRESS: "destination"}


def convert_network_policy(policy: Policy) -> CalicoPolicy:
    """Convert a Kubernetes NetworkPolicy to the equivalent Calico policy.

    Raises:
        ValueError: the policy is invalid.
    """
    spec = policy.specs[0]
    types = spec.get("policyTypes") or ["Ingress", *(["Egress"] if spec.get("egress") else [])]
    return CalicoPolicy(
        policy=policy,
        tier=DEFAULT_TIER,
        order=NETWORK_POLICY_ORDER,
        selector=policy_selector({"selector": _pod_selector(spec.get("podSelector"))}, policy.namespace),
        types=frozenset(Direction(name.lower()) for name in types),
        rules={
            direction: tuple(
                rule
                for index, fields in enumerate(spec.get(direction.value) or ())
                for rule in _expand_rule(
                    f"{policy.path}/{direction.value}/{index}",
                    direction,
                    policy.namespace,
                    "Allow",
                    [_peer(peer) for peer in fields.get(_PEER_FIELDS[direction]) or ()],
                    list(_ports(fields.get("ports") or ())),
                )
            )
            for direction in Direction
        },
    )


def convert_cluster_policy(policy: Policy) -> CalicoPolicy:
    """Convert a ClusterNetworkPolicy or (Baseline)AdminNetworkPolicy to the equivalent Calico policy.

    The result applies only in the directions that have rules.

    Raises:
        ValueError: the policy is invalid.
    """
    spec = to_cluster_spec(policy)
    tier, priority = precedence(spec)
    return CalicoPolicy(
        policy=policy,
        tier=CALICO_TIERS[policy.kind, tier],
        order=priority,
        selector=policy_selector(_workloads(spec["subject"]), ""),
        types=frozenset(direction for direction in Direction if spec.get(direction.value)),
        rules={
            direction: tuple(
                rule
                for index, fields in enumerate(spec.get(direction.value) or ())
                for rule in _cluster_rules(f"{policy.path}/{direction.value}/{index}", direction, fields)
            )
            for direction in Direction
        },
    )


def _expand_rule(
    name: str,
    direction: Direction,
    namespace: str,
    action: str,
    peers: list[dict[str, Any]],
    ports: list[dict[str, Any]],
) -> Iterator[CalicoRule]:
    """Yield a Calico rule for each combination of `peers` and `ports`. An empty list matches all peers or ports."""
    for peer, port in product(peers or [{}], ports or [{}]):
        fields: dict[str, Any] = {"action": action, _ENTITY_FIELDS[direction]: peer}
        if port:
            fields["protocol"] = port["protocol"]
            fields["destination"] = fields.get("destination", {}) | {"ports": port["ports"]}
        yield parse_calico_rule(fields, name, direction, namespace)


def _cluster_rules(name: str, direction: Direction, fields: Mapping[str, Any]) -> Iterator[CalicoRule]:
    """Yield the Calico rules for an Admin or Baseline rule.

    A rule that Calico cannot convert fails closed: Accept matches nothing, and Deny and Pass deny all traffic.
    """
    action = _ACTIONS[fields["action"]]
    peers, protocols = fields.get(_PEER_FIELDS[direction]) or (), fields.get("protocols") or ()
    if any(map(_KNOWN_PEERS.isdisjoint, peers)) or any(map(_has_reversed_range, protocols)):
        if action != "Allow":
            yield from _expand_rule(name, direction, "", "Deny", [], [])
    elif peers:
        ports = list(_cluster_ports(protocols))
        yield from _expand_rule(name, direction, "", action, list(map(_cluster_peer, peers)), ports)


def _has_reversed_range(protocol: Mapping[str, Any]) -> bool:
    match list(protocol.values()):
        case [{"destinationPort": {"range": {"start": int(start), "end": int(end)}}}]:
            return end < start
    return False


def _peer(peer: Mapping[str, Any]) -> dict[str, Any]:
    if block := peer.get("ipBlock"):
        return {"nets": [block["cidr"]], "notNets": list(block.get("except") or ())}
    return _workloads(peer)


def _cluster_peer(peer: Mapping[str, Any]) -> dict[str, Any]:
    if networks := peer.get("networks"):
        return {"nets": list(networks)}
    if "namespaces" in peer:  # no pod selector, so the NetworkSets of these namespaces match too
        return {"namespaceSelector": _namespace_selector(peer["namespaces"])}
    return _workloads(peer)


def _workloads(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the pod and namespace selectors of a Kubernetes policy to Calico's `selector` and `namespaceSelector`."""
    if "namespaces" in fields:
        return {"selector": _pod_selector(None), "namespaceSelector": _namespace_selector(fields["namespaces"])}
    fields = fields.get("pods", fields)
    entity = {"selector": _pod_selector(fields.get("podSelector"))}
    if fields.get("namespaceSelector") is not None:
        entity["namespaceSelector"] = _namespace_selector(fields["namespaceSelector"])
    return entity


def _pod_selector(selector: Mapping[str, Any] | None) -> str:
    return conjoin(Equal(ORCHESTRATOR, KUBERNETES), *_terms(selector)).canonical


def _namespace_selector(selector: Mapping[str, Any] | None) -> str:
    return conjoin(*_terms(selector)).canonical if selector else All().canonical


def _terms(selector: Mapping[str, Any] | None) -> Iterator[Selector]:
    selector = selector or {}
    for key, value in (selector.get("matchLabels") or {}).items():
        yield Equal(key, str(value))
    for expression in selector.get("matchExpressions") or ():
        key, values = expression["key"], frozenset(map(str, expression.get("values") or ()))
        match expression["operator"]:
            case "In":
                yield In(key, values)
            case "NotIn":
                yield NotIn(key, values)
            case "Exists":
                yield Has(key)
            case "DoesNotExist":
                yield Not(Has(key))
            case operator:
                raise ValueError(f"invalid operator {operator!r}: expected In, NotIn, Exists or DoesNotExist")


def _ports(items: Any) -> Iterator[dict[str, Any]]:
    """Yield Calico's `protocol` and `ports` for each protocol in a NetworkPolicy rule's ports; [] means all ports."""
    by_protocol: defaultdict[str, list[Any]] = defaultdict(list)
    for entry in items:
        port, last = entry.get("port"), entry.get("endPort")
        by_protocol[entry.get("protocol", "TCP")].append(f"{port}:{last}" if last else port)
    for protocol, ports in by_protocol.items():
        yield {"protocol": protocol, "ports": [] if None in ports else ports}


def _cluster_ports(items: Any) -> Iterator[dict[str, Any]]:
    for entry in items:
        for protocol in ("tcp", "udp", "sctp"):
            if protocol in entry:
                port = (entry[protocol] or {}).get("destinationPort") or {}
                port_range = port.get("range")
                ports = (
                    [f"{port_range['start']}:{port_range['end']}"]
                    if port_range
                    else [port["number"]]
                    if "number" in port
                    else []
                )
                yield {"protocol": protocol.upper(), "ports": ports}
        if name := entry.get("destinationNamedPort"):
            yield {"protocol": None, "ports": [name]}
